package settings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// An engine doesn't remember a bucket's settings, so the manager passes them each time the engine
// starts. This file decides what happens if the store and the running engines disagree about a
// setting for which [Setting].Tracked is true.
//
// If the store has a value, the manager changes the engines to match it, and reports those that it
// can't change.
//
// If the store has no value, and all of the bucket's servers report the same one, the manager
// stores that value. This is called learning the setting. If the servers disagree, the operator
// must choose a value. Until then, the manager neither stores the setting nor changes it on the
// engines.

// Stats are the statistics of one engine's group "config".
type Stats = stat.Set

// Reports has the statistics of the engines that have answered, by node.
type Reports map[string]Stats

// The engines' parameters for purging the tombstones of an ephemeral bucket, in seconds.
const (
	PurgeAgeKey      = "ephemeral_metadata_purge_age"
	PurgeIntervalKey = "ephemeral_metadata_purge_interval"
)

// StatNames lists the engine statistics that report a bucket's settings.
func StatNames() []string {
	names := []string{stat.Directory, stat.DurabilityFallback, stat.OfParameter(PurgeIntervalKey)}
	for _, s := range append(Table(cluster.Persistent), Table(cluster.Ephemeral)...) {
		if s.key != "" {
			names = append(names, stat.OfParameter(s.key))
		}
	}
	return lists.Union(names)
}

func tracked(kind cluster.BucketKind) []Setting {
	return slices.DeleteFunc(Table(kind), func(s Setting) bool { return !s.Tracked })
}

// Parameter returns the setting's name and its value in b, both as engines spell them.
func (s Setting) Parameter(b cluster.BucketConfig) (key, value string) {
	return s.key, s.values.toEngine(s.OrDefault(b))
}

// EngineParameters returns a bucket's settings for CREATE_BUCKET, each followed by a semicolon.
func EngineParameters(b cluster.BucketConfig) string {
	var text strings.Builder
	for _, s := range Table(b.Kind) {
		if key, value := s.Parameter(b); key != "" && (!s.implied || !s.IsDefault(b)) {
			text.WriteString(key + "=" + kv.EscapeConfig(value) + ";")
		}
	}
	return text.String()
}

// CacheAges are the tombstone ages that the manager chooses from for a cache, which is an ephemeral
// bucket that evicts documents. The first is the default. The more memory the tombstones take up,
// the shorter the age that the manager picks. It never overrides an age that the user has set.
var CacheAges = [...]time.Duration{24 * time.Hour, 4000 * time.Second, 500 * time.Second, 50 * time.Second, 10 * time.Second, time.Second}

// ExtendedQuota returns a memory quota plus a quarter. The manager briefly raises a node's quota to
// this value if an evicting ephemeral bucket is so full that replication into the node has paused.
// The extra room lets in the replicated deletions that will free memory.
func ExtendedQuota(quota uint64) uint64 { return quota + quota/4 }

// cacheAge returns an engine's tombstone age, or -1 if it has none or the bucket isn't a cache.
func cacheAge(stats Stats) time.Duration {
	age, isReported := stats.TombstoneAge()
	if !isReported || age < 0 || !stats.IsCache() {
		return -1
	}
	return age
}

// reportedValue returns the value that an engine reports in stats, or "" if it reports none. If the
// value is equivalent to b's, as "3d" is to "default", the result uses b's spelling.
func (s Setting) reportedValue(b cluster.BucketConfig, stats Stats) string {
	key, value := s.Parameter(b)
	if stats[stat.OfParameter(key)] == value {
		return s.OrDefault(b)
	}
	if s.Name == tombstoneAge && s.In(b) == s.initial && slices.Contains(CacheAges[:], cacheAge(stats)) {
		return s.initial
	}
	return printable.Line(s.values.fromEngine(stats[stat.OfParameter(key)]))
}

// isMetBy reports whether an engine runs with the bucket's value.
func (s Setting) isMetBy(b cluster.BucketConfig, stats Stats) bool {
	if s.Name == evictionPolicy && stats[stat.Directory] == "" {
		return true // an embedded node has opened the bucket by itself, and evicts nothing anyway
	}
	if age := cacheAge(stats); s.Name == tombstoneAge && s.IsDefault(b) && age >= 0 && age < CacheAges[0] {
		return true // it is raised step by step, as far as there is room
	}
	value := s.reportedValue(b, stats)
	return value == s.OrDefault(b) || (value == "" && s.IsDefault(b))
}

// tally maps each value of a setting to the nodes that report it.
type tally map[string][]string

func (s Setting) tally(b cluster.BucketConfig, reports Reports) tally {
	t := tally{}
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		if value := s.reportedValue(b, reports[node]); value != "" {
			t[value] = append(t[value], node)
		}
	}
	return t
}

func (t tally) values() []string { return slices.Sorted(maps.Keys(t)) }

func (t tally) String() string {
	var parts []string
	for _, value := range t.values() {
		parts = append(parts, value+" on "+strings.Join(t[value], ", "))
	}
	return strings.Join(parts, ", but ")
}

// consensus returns the value that all engines report for the setting, or "" if they disagree or
// the value is invalid. If no engine reports a value, it returns the default.
func (s Setting) consensus(t tally) string {
	if len(t) == 0 {
		return s.initial
	}
	if value, wrong := s.values.check(t.values()[0]); len(t) == 1 && wrong == nil {
		return value
	}
	return ""
}

// Learn fills in each tracked setting that is unset in b, if the engines agree on its value. Don't
// store the result unless all of the bucket's servers have reported their settings.
func Learn(b cluster.BucketConfig, reports Reports) cluster.BucketConfig {
	for _, s := range tracked(b.Kind) {
		if s.In(b) == "" {
			s.Set(&b, s.consensus(s.tally(b, reports)))
		}
	}
	return b
}

// TakeOver returns the settings for a bucket that is new to the manager, but that some engines may
// already have. For each tracked setting, it combines what the user has asked for with what the
// engines report:
//   - If the user hasn't given the setting, it gets the engines' value. It is an error if they
//     disagree.
//   - If the user has given the setting, that value wins. But it is an error if the setting is
//     immutable, and no engine uses that value.
func TakeOver(asked cluster.BucketConfig, reports Reports) (cluster.BucketConfig, error) {
	b := Learn(asked, reports)
	for _, s := range tracked(b.Kind) {
		if s.In(b) == "" {
			return b, invalidSetting(fmt.Sprintf("bucket %q already has %s %v: specify which value it should have",
				b.Name, s.Name, s.tally(b, reports)))
		}
	}
	if len(reports) == 0 {
		return b, nil
	}
	return b, CheckChoice(cluster.BucketConfig{}, asked, reports)
}

// CheckChoice validates an edit that sets an immutable setting for the first time. It is given the
// bucket's settings before and after the edit. A running engine can't change such a setting, so the
// edit is refused unless at least one engine already uses the new value.
func CheckChoice(before, after cluster.BucketConfig, reports Reports) error {
	for _, s := range tracked(after.Kind) {
		if !s.Changes && s.In(before) != s.In(after) && !s.isMetByAny(after, reports) {
			return invalidSetting(fmt.Sprintf("bucket %q: %s cannot be changed, and no engine reports %s", after.Name, s.Name, s.In(after)))
		}
	}
	return nil
}

func (s Setting) isMetByAny(b cluster.BucketConfig, reports Reports) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(reports)), func(stats Stats) bool { return s.isMetBy(b, stats) })
}

// Adopt replaces a bucket's tracked settings, which come from an outdated store, with those that
// the engines report. If the engines disagree, Adopt normally leaves the setting unset, for the
// operator to decide.
//
// An ephemeral bucket's engines may report a tombstone age that the manager has shortened (see
// [CacheAges]). So the caller passes the configured age, as published with the bucket's map. It is
// empty if the map doesn't have it.
func Adopt(b cluster.BucketConfig, reports Reports, chosenAge cluster.Lifetime) cluster.BucketConfig {
	if b.Kind == cluster.Ephemeral {
		b.TombstoneAge = cmp.Or(chosenAge, b.TombstoneAge, "default")
	}
	for _, s := range tracked(b.Kind) {
		t := s.tally(b, reports)
		if stillTrue := !s.Changes && t[s.In(b)] != nil; len(t) > 0 && !stillTrue {
			s.Set(&b, s.consensus(t))
		}
	}
	return b
}

// Corrections returns the tracked settings that have to be sent to a running engine, because it
// reports different values than the bucket should have. Settings that can't change are left out. A
// setting that the user has just edited is sent unless the engine reports exactly the new value.
func Corrections(b cluster.BucketConfig, stats Stats, edited cluster.BucketSettings) []Setting {
	return slices.DeleteFunc(tracked(b.Kind), func(s Setting) bool {
		key, value := s.Parameter(b)
		return !s.Changes || s.In(b) == "" || stats[stat.OfParameter(key)] == value || (s.In(edited) == "" && s.isMetBy(b, stats))
	})
}

const byHand = "those engines by hand, one at a time: a rolling restart would wait for a healthy cluster"

// Differences compares the settings that a bucket's servers report with the stored ones, and
// returns a health problem for whatever is wrong. To explain a problem, it quotes the node's entry
// in failures: the error of the last attempt to learn (see [Learn]) or correct that node's
// settings.
func Differences(b cluster.BucketConfig, servers []string, reports Reports, failures map[string]error) (problems []cluster.HealthProblem) {
	answered := slices.Sorted(maps.Keys(reports))
	because := func(nodes []string) string {
		if i := slices.IndexFunc(nodes, func(node string) bool { return failures[node] != nil }); i >= 0 {
			return " (" + printable.Line(failures[nodes[i]].Error()) + ")"
		}
		return ""
	}
	for _, s := range tracked(b.Kind) {
		if s.In(b) == "" {
			for _, text := range s.describeUnlearned(b, reports, lists.Exclude(servers, answered...), because(answered)) {
				problems = append(problems, Problemf(servers, "%s", text))
			}
			continue
		}
		wrong := tally{}
		for _, node := range lists.Keep(answered, func(node string) bool { return !s.isMetBy(b, reports[node]) }) {
			value := s.reportedValue(b, reports[node])
			wrong[value] = append(wrong[value], node)
		}
		for _, value := range wrong.values() {
			problems = append(problems, Problemf(wrong[value], "%s", s.describeUncorrected(b, value, wrong[value], because(wrong[value]))))
		}
	}
	unsafe := lists.Keep(answered, func(node string) bool {
		return !slices.Contains([]string{"", "disabled"}, reports[node][stat.DurabilityFallback])
	})
	if len(unsafe) > 0 {
		problems = append(problems, Problemf(unsafe, "durability_impossible_fallback is set on %s, so a durable write may be acknowledged "+
			"without a replica, and lost in a failover. Disable it there, or restart %s", strings.Join(unsafe, ", "), byHand))
	}
	return problems
}

// Problemf returns a problem with the settings that a bucket has on some nodes.
func Problemf(nodes []string, format string, args ...any) cluster.HealthProblem {
	return cluster.HealthProblem{Kind: cluster.ProblemSettings, Nodes: nodes, Text: fmt.Sprintf(format, args...)}
}

// describeUnlearned warns that a restart would reset a setting to its default, because the store
// has no value for the setting yet (see [Learn]). It returns nil if all reported values are the
// default.
func (s Setting) describeUnlearned(b cluster.BucketConfig, reports Reports, silent []string, because string) []string {
	t := s.tally(b, reports)
	others := lists.Exclude(t.values(), s.initial)
	if len(others) == 0 {
		return nil
	}
	text := fmt.Sprintf("%s is %v", s.Name, t)
	if len(silent) > 0 {
		text += ", and unknown on " + strings.Join(silent, ", ")
	}
	text += fmt.Sprintf("; the store has no value yet%s, so a restarted engine gets %s", because, s.initial)
	if len(t) > 1 || len(silent) > 0 {
		text += ". " + advice.ChooseSetting(b.Name, s.Name, others[0]).String()
	}
	return []string{text}
}

// describeUncorrected describes the engines whose value differs from the stored one.
func (s Setting) describeUncorrected(b cluster.BucketConfig, value string, nodes []string, because string) string {
	where := strings.Join(nodes, ", ")
	if value == "" {
		return fmt.Sprintf("%s %s is not supported on %s. Upgrade those nodes", s.Name, s.In(b), where)
	}
	text := fmt.Sprintf("%s is %s on %s instead of %s", s.Name, value, where, s.In(b))
	switch {
	case !s.Changes:
		return text + ", and a running engine can't change it. Restart " + byHand
	case because != "":
		return text + ", and could not be corrected" + because
	}
	return text + ", and has not been corrected yet"
}

// DurabilityLimits returns a warning if b's minimum durability would let the outage of a single
// node stop all writes.
func DurabilityLimits(b cluster.BucketSettings, replicas int) []string {
	if !b.HasMinDurability() || replicas != 1 {
		return nil
	}
	return []string{"with a minimum durability and one replica, even plain writes to a vbucket fail while either copy is down, " +
		"and after a failover until the replica is rebuilt"}
}
