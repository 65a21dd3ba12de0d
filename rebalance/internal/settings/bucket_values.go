package settings

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// values is the set of values that a setting can have.
type values interface {
	// check returns the canonical spelling of value. If value is invalid, it returns a WrongKey
	// whose Key is left empty.
	check(value string) (string, *WrongKey)
	// toEngine and fromEngine translate to and from the engines' spelling. Unknown
	// values pass through.
	toEngine(value string) string
	fromEngine(value string) string
}

// anyText allows every value.
type anyText struct{}

func (anyText) check(value string) (string, *WrongKey) { return value, nil }
func (anyText) toEngine(value string) string           { return value }
func (anyText) fromEngine(value string) string         { return value }

// count describes a setting whose value is an integer from count.least to count.most, inclusive.
// The check accepts values up to count.tolerated, because an existing bucket may have such a value.
type count struct{ least, most, tolerated int }

func (c count) check(value string) (string, *WrongKey) {
	if n, err := strconv.Atoi(value); err != nil || n < c.least || n > c.tolerated {
		return value, new(wrongCount("", n, c.least, c.most))
	}
	return value, nil
}

func (count) toEngine(value string) string   { return value }
func (count) fromEngine(value string) string { return value }

// size is a positive number of bytes.
type size struct{ anyText }

func (size) check(value string) (string, *WrongKey) {
	if n, err := strconv.ParseInt(value, 10, 64); err != nil || n <= 0 {
		return value, &WrongKey{Value: "of " + value + " bytes", Allowed: "more than 0"}
	}
	return value, nil
}

// choice allows one of a list of words. A word that engines spell differently is listed as
// "ours=theirs".
type choice []string

// fold makes spellings such as full_eviction, fullEviction and FULL_EVICTION equal.
func fold(word string) string { return strings.ToLower(strings.ReplaceAll(word, "_", "")) }

// synonyms translates the names that Couchbase's API, tools and SDKs use for setting values into
// ours. Keys and values are in lower case, without underscores: see [fold].
var synonyms = map[string]string{
	"couchbase": "persistent", "membase": "persistent", "noeviction": "failnewdata", "nrueviction": "autodelete",
	"sequence": "seqno", "timestamp": "lww",
	"majorityandpersistonmaster": "majorityandpersistactive", "majorityandpersisttoactive": "majorityandpersistactive",
}

func (c choice) check(value string) (string, *WrongKey) {
	var words []string
	for _, entry := range c {
		word, _, _ := strings.Cut(entry, "=")
		if word == value || (word != "" && fold(word) == cmp.Or(synonyms[fold(value)], fold(value))) {
			return word, nil
		}
		words = append(words, cmp.Or(word, "empty"))
	}
	allowed := words[len(words)-1]
	if len(words) > 1 {
		allowed = strings.Join(words[:len(words)-1], ", ") + " or " + allowed
	}
	return value, &WrongKey{Value: strconv.Quote(value), Allowed: allowed}
}

func (c choice) toEngine(value string) string {
	for _, entry := range c {
		if theirs, ok := strings.CutPrefix(entry, value+"="); ok {
			return theirs
		}
	}
	return value
}

func (c choice) fromEngine(value string) string {
	for _, entry := range c {
		if ours, ok := strings.CutSuffix(entry, "="+value); ok {
			return ours
		}
	}
	return value
}

// lifetime describes a setting whose value is either a duration or a keyword, such as "none". The
// struct has the shortest allowed duration, in seconds, and the allowed keywords. Engines take the
// value in seconds.
type lifetime struct {
	least int64
	words choice
	// bare means that a number without a unit is accepted, and counts seconds, as in Couchbase's
	// TTLs. It is false for the tombstone age, where such a number would be ambiguous: Couchbase
	// counts that age in days, but its engines count it in seconds.
	bare bool
}

const secondsPerDay = 24 * 60 * 60

func (l lifetime) check(value string) (string, *WrongKey) {
	if _, err := strconv.ParseUint(value, 10, 31); err == nil && l.bare {
		value = l.fromEngine(value)
	}
	if seconds, ok := parseSeconds(value); ok && seconds >= l.least && seconds <= math.MaxInt32 {
		return formatSeconds(seconds), nil
	}
	value, wrong := l.words.check(value)
	if wrong != nil {
		wrong.Allowed += fmt.Sprintf(", or a duration with a unit, such as 90m or 30d, in whole seconds from %s to 68 years",
			formatSeconds(l.least))
	}
	return value, wrong
}

func (l lifetime) toEngine(value string) string {
	if seconds, ok := parseSeconds(value); ok {
		return strconv.FormatInt(seconds, 10)
	}
	return l.words.toEngine(value)
}

func (l lifetime) fromEngine(value string) string {
	value = l.words.fromEngine(value)
	if seconds, err := strconv.ParseInt(value, 10, 64); err == nil {
		return formatSeconds(seconds)
	}
	return value
}

func parseSeconds(text string) (seconds int64, ok bool) {
	d, err := timing.ParseDuration(text)
	return int64(d / time.Second), err == nil && d%time.Second == 0
}

// formatSeconds uses the largest unit that gives a whole number.
func formatSeconds(seconds int64) string {
	units := []int64{secondsPerDay, 60 * 60, 60, 1}
	i := slices.IndexFunc(units, func(unit int64) bool { return unit == 1 || (seconds != 0 && seconds%unit == 0) })
	return fmt.Sprintf("%d%c", seconds/units[i], "dhms"[i])
}
