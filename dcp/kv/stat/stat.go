// Package stat has the names of a KV engine's statistics, and says what their values mean. It is
// for Shearpin's own packages, and may change in any release.
package stat

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Set has the statistics that an engine has reported, by name.
type Set map[string]string

// Source is a connection to an engine.
type Source interface {
	Stats(ctx context.Context, group string, each func(key, value string)) error
}

// Read asks an engine for a group of statistics. If any names are given, it only keeps those. After
// an error, the set has the statistics that had arrived.
func Read(ctx context.Context, from Source, group string, only ...string) (Set, error) {
	set := Set{}
	err := from.Stats(ctx, group, func(name, value string) {
		if len(only) == 0 || slices.Contains(only, name) {
			set[name] = value
		}
	})
	return set, err
}

// Parse returns a statistic that is a number, or 0 if the engine doesn't report it.
func (s Set) Parse(name string) (uint64, error) {
	text, isReported := s[name]
	if !isReported {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return n, fmt.Errorf("the node's %s: %w", name, err)
	}
	return n, nil
}

// Uint is like [Set.Parse], but also returns 0 for a value that is no number.
func (s Set) Uint(name string) uint64 {
	n, _ := strconv.ParseUint(s[name], 10, 64)
	return n
}

// Int is [Set.Uint] for signed numbers.
func (s Set) Int(name string) int64 {
	n, _ := strconv.ParseInt(s[name], 10, 64)
	return n
}

// AdmitsClients reports whether the engine says that the bucket serves clients.
func (s Set) AdmitsClients() bool { return s[Degraded] == "false" || s[Degraded] == "0" }

// RefusesClients reports whether the engine says that the bucket doesn't serve clients. A node that
// doesn't report [Degraded] neither admits nor refuses them.
func (s Set) RefusesClients() bool { return s[Degraded] != "" && !s.AdmitsClients() }

// IsDiskless reports whether the engine keeps the bucket in memory alone. That is true of an
// ephemeral bucket, and of every bucket of an embedded node that has no disk.
func (s Set) IsDiskless() bool { return s[BucketType] == "ephemeral" }

// IsEphemeral reports whether the bucket was created as an ephemeral one. Only such a bucket has a
// policy for when it is full.
func (s Set) IsEphemeral() bool { return s.IsDiskless() && s[FullPolicy] != "" }

// IsCache reports whether the bucket is ephemeral, and deletes documents to make room.
func (s Set) IsCache() bool { return s.IsDiskless() && s[FullPolicy] == "auto_delete" }

// IsPersistent reports whether the engine keeps the bucket on disk.
func (s Set) IsPersistent() bool { return s[BucketType] == "persistent" }

// IsCouchstore reports whether the bucket's storage backend is Couchstore, the only one that
// doesn't compact its files automatically.
func (s Set) IsCouchstore() bool { return s[Backend] == "couchdb" }

// HasFullEviction reports whether the engine ejects keys from memory, and not just values.
func (s Set) HasFullEviction() bool { return s[EvictionPolicy] == "full_eviction" }

// TombstoneAge returns how long the bucket keeps tombstones. The age is negative if it keeps them
// for ever, and ok is false if the engine doesn't report it.
func (s Set) TombstoneAge() (age time.Duration, ok bool) {
	name := persistentPurgeAge
	if s.IsEphemeral() {
		name = ephemeralPurgeAge
	}
	seconds, err := strconv.ParseInt(s[name], 10, 32)
	return time.Duration(seconds) * time.Second, err == nil
}

// Clock returns the time by which the engine expires documents, in whole seconds, or the zero time
// if the engine doesn't report it.
func (s Set) Clock() (time.Time, error) {
	if s[Time] == "" {
		return time.Time{}, nil
	}
	seconds, err := strconv.ParseInt(s[Time], 10, 64)
	if err != nil {
		return time.Time{}, fmt.Errorf("the engine's time: %w", err)
	}
	return time.Unix(seconds, 0), nil
}

// OfParameter returns the name of the statistic that reports a parameter of the bucket.
func OfParameter(key string) string { return "ep_" + key }

const vbucketPrefix = "vb_"

// OfVBucket returns the full name of one vbucket's statistic, such as vb_7:high_seqno.
func OfVBucket(vb uint16, name string) string {
	return vbucketPrefix + strconv.Itoa(int(vb)) + ":" + name
}

// CutVBucket is the reverse of [OfVBucket]. It also accepts vb_7, for which the name is empty.
func CutVBucket(key string) (vb uint16, name string, ok bool) {
	number, ok := strings.CutPrefix(key, vbucketPrefix)
	number, name, _ = strings.Cut(number, ":")
	n, err := strconv.ParseUint(number, 10, 16)
	return uint16(n), name, ok && err == nil
}
