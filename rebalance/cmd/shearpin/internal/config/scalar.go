package config

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// This file defines values with their own text format, for files and flags. Their parse errors
// describe the expected format.

// Duration is a length of time in a configuration file or a flag. It uses Go's syntax, plus a unit
// for days: 500ms, 2m30s, 7d. The value must be positive. To get the default, omit the key instead
// of writing 0.
type Duration time.Duration

// UnmarshalText parses a positive duration.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := timing.ParseDuration(string(text))
	if err != nil || v <= 0 {
		return errors.New("must be a duration such as 500ms, 5s or 2m30s, and more than 0")
	}
	*d = Duration(v)
	return nil
}

// Interval is a [Duration], or 0 for "never".
type Interval Duration

// UnmarshalText parses an interval.
func (i *Interval) UnmarshalText(text []byte) error {
	if string(text) == "never" {
		*i = 0
	} else if (*Duration)(i).UnmarshalText(text) != nil {
		return errors.New("must be a duration such as 24h or 7d, or never")
	}
	return nil
}

// Bytes is a number of bytes, with or without a unit: 1048576, 512KiB, 1.5 GiB, 20MB.
type Bytes int64

// UnmarshalText parses a size.
func (b *Bytes) UnmarshalText(text []byte) error {
	v, ok := bytesOf(string(text))
	if !ok || v == 0 {
		return errors.New("must be a number of bytes such as 1048576, 512KiB or 256MiB, and more than 0")
	}
	*b = Bytes(v)
	return nil
}

// Quota is a flag value for a bucket's memory quota on each node.
type Quota Bytes

// MinQuota is the threshold, in bytes, below which a bucket's quota is taken for a mistake. Every
// bucket needs far more, so a smaller value almost certainly means that the unit was forgotten.
const MinQuota = 1 << 20

// UnmarshalText parses a size, and rejects one that is too small for a quota.
func (q *Quota) UnmarshalText(text []byte) error {
	var size Bytes
	if err := size.UnmarshalText(text); err != nil {
		return err
	}
	if size < MinQuota {
		if strings.Trim(string(text), "0123456789. ") != "" {
			return fmt.Errorf("%s is too small for a bucket: it needs 1MiB or more", text)
		}
		return fmt.Errorf("%s has no unit, so it means bytes; write %sMiB, for example", text, text)
	}
	*q = Quota(size)
	return nil
}

// byteUnits are the units of [Bytes], in lower case. The empty unit is last, because it is a suffix
// of every text.
var byteUnits = []struct {
	name  string
	bytes float64
}{
	{"kib", 1 << 10},
	{"mib", 1 << 20},
	{"gib", 1 << 30},
	{"tib", 1 << 40},
	{"kb", 1e3},
	{"mb", 1e6},
	{"gb", 1e9},
	{"tb", 1e12},
	{"b", 1},
	{"", 1},
}

// bytesOf parses a number of bytes, 0 included.
func bytesOf(text string) (int64, bool) {
	for _, unit := range byteUnits {
		number, found := strings.CutSuffix(strings.ToLower(text), unit.name)
		if !found {
			continue
		}
		number = strings.TrimRight(number, " ")
		if whole, err := strconv.ParseInt(number, 10, 64); err == nil && unit.bytes == 1 {
			return whole, whole >= 0
		}
		amount, err := strconv.ParseFloat(number, 64)
		bytes := amount * unit.bytes
		// ParseFloat also accepts forms such as 1e3 and NaN, so check that the number has only
		// digits and a decimal point. Without a larger unit, it must also be a whole number of
		// bytes.
		plain := strings.Trim(number, "0123456789.") == ""
		return int64(bytes), err == nil && plain && bytes < math.MaxInt64 && (unit.bytes > 1 || bytes == math.Trunc(bytes))
	}
	return 0, false
}

// Rate is a number of bytes per second: 20MiB/s, 20MiB or 20971520. 0 means no limit.
type Rate int64

// UnmarshalText parses a rate.
func (r *Rate) UnmarshalText(text []byte) error {
	v, ok := bytesOf(strings.TrimSuffix(string(text), "/s"))
	if !ok {
		return errors.New("must be a number of bytes per second such as 20MiB/s or 20971520, or 0 for no limit")
	}
	*r = Rate(v)
	return nil
}

// String formats the size as in a configuration file.
func (b Bytes) String() string {
	for i, unit := range []string{"TiB", "GiB", "MiB", "KiB"} {
		if size := Bytes(1) << (10 * (4 - i)); b >= size && b%size == 0 {
			return fmt.Sprintf("%d%s", b/size, unit)
		}
	}
	return strconv.FormatInt(int64(b), 10)
}

// Level is the lowest level that is logged.
type Level slog.Level

// UnmarshalText parses one of the four level names. It rejects the intermediate levels
// that slog accepts.
func (l *Level) UnmarshalText(text []byte) error {
	if err := (*slog.Level)(l).UnmarshalText(text); err != nil || bytes.ContainsAny(text, "+-") {
		return errors.New("must be debug, info, warn or error")
	}
	return nil
}

// MarshalYAML writes the duration in the form that the file uses.
func (d Duration) MarshalYAML() (any, error) { return time.Duration(d).String(), nil }

// MarshalYAML writes the interval in the form that the file uses.
func (i Interval) MarshalYAML() (any, error) { return Duration(i).MarshalYAML() }

// MarshalYAML writes the level in the form that the file uses.
func (l Level) MarshalYAML() (any, error) { return strings.ToLower(slog.Level(l).String()), nil }

// Slog converts the level.
func (l Level) Slog() slog.Level { return slog.Level(l) }

// Of returns d as a time.Duration.
func (d Duration) Of() time.Duration { return time.Duration(d) }
