package cluster

import (
	"errors"
	"reflect"
	"strings"
)

// BucketSettings are a bucket's rules for documents and writes.
//
// What an empty field means depends on where the settings are used:
//
//   - When you create a bucket, it selects the default. If the bucket already exists on the
//     engines, it selects the value that they use.
//   - When you edit a bucket, it leaves the setting unchanged.
//   - In a status, it means that the store has no value for the setting yet.
type BucketSettings struct {
	// MaxTTL is the longest time that a document may live, unless its collection has a limit of its
	// own. It is a duration, or "none", which is the default.
	//
	// Setting or lowering MaxTTL can also make existing documents expire. When an engine builds a
	// new copy of a vbucket, it applies the current limit to every document that it receives,
	// including old ones.
	MaxTTL Lifetime `json:"max_ttl,omitempty"`
	// MinDurability raises every write to at least this level: none (the default), majority,
	// majority_and_persist_active or persist_to_majority. Ephemeral buckets only support the first
	// two. With any level but none, plain writes fail whenever durable writes would.
	MinDurability string `json:"min_durability,omitempty"`
	// Compression says which values are compressed in memory: those that arrive compressed
	// (passive, the default), all (active) or none (off).
	Compression string `json:"compression,omitempty"`
	// TombstoneAge is how long engines keep tombstones, the records of deleted documents. It is a
	// duration, or "default". The default is three days for a persistent bucket. For an ephemeral
	// bucket it is one day, or less if the bucket is a cache and is full. The value "none" keeps
	// the tombstones for ever.
	TombstoneAge Lifetime `json:"tombstone_age,omitempty"`
	// ConflictResolution decides between versions of a document from different clusters: seqno (the
	// default) or lww. It cannot be changed once it is recorded in the store.
	ConflictResolution string `json:"conflict_resolution,omitempty"`
}

// Lifetime is a whole number of seconds, written as for [time.ParseDuration] or in days: "90m",
// "30d". Some settings also accept "none" or "default".
type Lifetime string

// ErrExpiryNotConfirmed means that a call was refused because it could make existing documents
// expire. To go ahead anyway, set:
//
//   - [BucketEdit].Confirm, to set or lower the maximum TTL of a bucket that may have documents;
//   - [Request].AllowExpiry, to run a rebalance whose moves would make documents expire early.
var ErrExpiryNotConfirmed = errors.New("this needs confirmation")

// describe lists the fields that are set, with their values.
func (s BucketSettings) describe() (given []string) {
	for field, value := range reflect.ValueOf(s).Fields() {
		if name, _, _ := strings.Cut(field.Tag.Get("json"), ","); !value.IsZero() {
			given = append(given, name+" "+value.String())
		}
	}
	return given
}

// HasMinDurability reports whether plain writes are turned into durable writes, and so fail
// whenever durable writes would.
func (s BucketSettings) HasMinDurability() bool {
	return s.MinDurability != "" && s.MinDurability != "none"
}
