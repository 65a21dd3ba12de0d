package settings

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file reads, copies and checks the settings of a bucket. The store, the API, the
// configuration file and the flags each have their own struct for these settings, because each has
// its own compatibility promise. A "carrier" is any of these structs, or a pointer to one. A
// carrier supports a setting if it has the field that is named in the settings table.

// fieldIn returns the setting's field in a struct of bucket settings, or the zero Value if the
// struct has no such field.
func (s Setting) fieldIn(carrier any) reflect.Value {
	all := reflect.Indirect(reflect.ValueOf(carrier))
	if field := all.FieldByName(s.field); field.IsValid() {
		return field
	}
	return all.FieldByName(strings.TrimSuffix(s.field, "Bytes")) // files and flags have sizes with units
}

// lookup returns the setting's value in a struct of bucket settings, and reports whether the
// setting is set there.
func (s Setting) lookup(carrier any) (value string, given bool) {
	field := s.fieldIn(carrier)
	if !field.IsValid() || (field.IsZero() && (s.initial != "0" || field.Kind() == reflect.Pointer)) {
		return "", false
	}
	if field = reflect.Indirect(field); field.CanInt() {
		return strconv.FormatInt(field.Int(), 10), true
	}
	return field.String(), true
}

// In returns the setting's value in a struct of bucket settings, such as a [cluster.BucketConfig].
// The value has its canonical spelling, and is "" if the setting isn't set.
func (s Setting) In(carrier any) string {
	value, _ := s.lookup(carrier)
	value, wrong := s.values.check(value)
	if wrong != nil && s.ephemeral != nil { // an edit doesn't say which kind it is for
		value, _ = s.ephemeral.values.check(value)
	}
	return value
}

// OrDefault is like [Setting.In], but returns the default if the setting isn't given.
func (s Setting) OrDefault(carrier any) string { return cmp.Or(s.In(carrier), s.initial) }

// IsDefault reports whether the setting is unset in carrier, or set to its default.
func (s Setting) IsDefault(carrier any) bool { return s.OrDefault(carrier) == s.initial }

// Set assigns value to the setting in carrier, which must be a pointer. It does nothing if carrier
// has no field for the setting.
func (s Setting) Set(carrier any, value string) {
	field := s.fieldIn(carrier)
	if field.Kind() == reflect.Pointer {
		field.Set(reflect.New(field.Type().Elem()))
		field = field.Elem()
	}
	if field.CanInt() {
		n, _ := strconv.ParseInt(value, 10, 64) // numbers come from other fields, or from the table
		field.SetInt(n)
	} else if field.IsValid() {
		field.SetString(value)
	}
}

// Merge returns a copy of the first struct of bucket settings, with every setting replaced that is
// set in the second. The two structs may have different types.
func Merge[Carrier any](base Carrier, from any) Carrier {
	for _, s := range table {
		if _, given := s.lookup(from); given {
			s.Set(&base, s.In(from))
		}
	}
	return base
}

func named(name string, kind cluster.BucketKind) Setting {
	return Table(kind)[slices.IndexFunc(table, func(s Setting) bool { return s.Name == name })]
}

// WrongBucketKeys lists the settings in carrier whose values are invalid for a bucket
// of the given kind.
func WrongBucketKeys(kind cluster.BucketKind, carrier any) (all []WrongKey) {
	for _, s := range Table(kind) {
		if value, given := s.lookup(carrier); given {
			if _, wrong := s.values.check(value); wrong != nil {
				wrong.Key = s.Name
				all = append(all, *wrong)
			}
		}
	}
	return all
}

// CheckBucket checks the settings of a bucket, and fills in the defaults for the number of
// vbuckets, the quota and the directory. It leaves the other unset settings empty. If engines
// already have the bucket, the manager may later take those values from them: see [Learn].
func CheckBucket(b cluster.BucketConfig) (cluster.BucketConfig, error) {
	usual := WithDefaults(b)
	b.VBuckets = usual.VBuckets
	b.QuotaBytes = usual.QuotaBytes
	b.Directory = usual.Directory
	if b.Name == "" {
		return b, invalidSetting("the bucket needs a name")
	}
	if wrong := WrongBucketKeys(b.Kind, b); len(wrong) > 0 {
		return b, wrong[0].in(b)
	}
	return Merge(b, b), checkNoReplicas(b) // in the usual spelling
}

// WithDefaults fills in all settings that aren't given.
func WithDefaults(b cluster.BucketConfig) cluster.BucketConfig {
	for _, s := range Table(b.Kind) {
		s.Set(&b, s.OrDefault(b))
	}
	return b
}

// WithoutDefaults clears every setting that has its default value.
func WithoutDefaults(b cluster.BucketSettings) cluster.BucketSettings {
	for _, s := range table {
		if s.IsDefault(b) {
			s.Set(&b, "")
		}
	}
	return b
}

// Unusual describes the settings that differ from their defaults, as in "max_ttl 1h". It returns ""
// if there are none.
func Unusual(b cluster.BucketSettings) string {
	return cluster.BucketEdit{BucketSettings: WithoutDefaults(b)}.String()
}

// CheckEdit rejects invalid values, and changes to settings that are immutable once
// they have been stored.
func CheckEdit(stored cluster.BucketConfig, e cluster.BucketEdit) error {
	if wrong := WrongBucketKeys(stored.Kind, e); len(wrong) > 0 {
		return wrong[0].in(stored)
	}
	if e.Compaction != nil && (e.Compaction.Threshold < 0 || e.Compaction.Threshold > 100) {
		return invalidSetting(fmt.Sprintf("compaction at %d %% fragmentation, must be 0 to 100", e.Compaction.Threshold))
	}
	for _, s := range Table(stored.Kind) {
		if old, asked := s.In(stored), s.In(e); !s.Changes && old != "" && asked != "" && asked != old {
			return invalidSetting(fmt.Sprintf("bucket %q has %s %s, which cannot be changed", stored.Name, s.Name, old))
		}
	}
	return nil
}

// Eviction returns a bucket's eviction policy, or the default for its kind.
func Eviction(b cluster.BucketConfig) cluster.Eviction {
	return cluster.Eviction(named(evictionPolicy, b.Kind).OrDefault(b))
}

// Backend returns a bucket's back end as it is stored, which is empty for Couchstore.
func Backend(b cluster.BucketConfig) string {
	if backend := named("backend", b.Kind).In(b); backend != Couchstore {
		return backend
	}
	return ""
}

// MaxTTL returns the maximum TTL, 0 if there is none.
func MaxTTL(b cluster.BucketSettings) time.Duration { return named(maxTTL, "").duration(b) }

// LowersMaxTTL reports whether a change sets or lowers the maximum TTL.
func LowersMaxTTL(from, to cluster.BucketSettings) bool {
	return MaxTTL(to) > 0 && (MaxTTL(from) == 0 || MaxTTL(to) < MaxTTL(from))
}

// TombstoneAge returns how long a bucket keeps tombstones. It is negative if they last for ever.
func TombstoneAge(b cluster.BucketConfig) time.Duration {
	return named(tombstoneAge, b.Kind).duration(b)
}

// HasOwnTombstoneAge reports whether the user has chosen how long tombstones last.
func HasOwnTombstoneAge(b cluster.BucketConfig) bool {
	return !named(tombstoneAge, b.Kind).IsDefault(b)
}

func (s Setting) duration(carrier any) time.Duration {
	seconds, _ := strconv.ParseInt(s.values.toEngine(s.OrDefault(carrier)), 10, 64) // it has been checked
	return time.Duration(seconds) * time.Second
}
