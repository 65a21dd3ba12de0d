package cluster

import (
	"errors"
	"reflect"
	"strings"
)

// BucketSettings are a bucket's rules for documents and writes. Since 0.8.
//
// The meaning of an empty field depends on where the settings are used. When a bucket is created,
// an empty field gets its default, unless the bucket already exists on the engines, in which case
// it gets the value that they use. In an edit, an empty field changes nothing. In a status, an
// empty field means that the store has no value for that setting yet.
//
// Once any bucket has a value other than the default, releases before 0.8 can no longer open the
// store. So such values are refused while a standby manager runs one of those releases.
type BucketSettings struct {
	// MaxTTL is the longest time that a document may live, unless its collection has a limit of its
	// own. It is a duration, or "none", which is the default. Setting or lowering it can make
	// existing documents expire too, because engines apply it to all the documents that they
	// receive when they build a new copy.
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
// expire, and the caller has not accepted that. Setting or lowering the maximum TTL of a bucket
// that may have documents needs [BucketEdit].Confirm. A rebalance whose moves would make documents
// expire early needs [Request].AllowExpiry.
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
