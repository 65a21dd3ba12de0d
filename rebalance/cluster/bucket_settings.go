package cluster

import (
	"errors"
	"reflect"
	"strings"
)

// BucketSettings are a bucket's rules for documents and writes. Since 0.8.
//
// When a bucket is created, an empty field gets the default, or the engines' value if the bucket
// already exists on them. In an edit, an empty field changes nothing. In a status, it means that
// the store has no value yet.
//
// Values other than the defaults keep older releases from opening the store. So they are refused
// while a standby manager is older than 0.8.
type BucketSettings struct {
	// MaxTTL limits the expiry of documents whose collection has no limit of its own: a duration,
	// or none (the default). Engines also apply it to older documents when they build a new copy.
	MaxTTL Lifetime `json:"max_ttl,omitempty"`
	// MinDurability raises every write to at least this level: none (the default), majority,
	// majority_and_persist_active or persist_to_majority. Ephemeral buckets only support the first
	// two. With any level but none, plain writes fail whenever durable writes would.
	MinDurability string `json:"min_durability,omitempty"`
	// Compression says which values are compressed in memory: those that arrive compressed
	// (passive, the default), all (active) or none (off).
	Compression string `json:"compression,omitempty"`
	// TombstoneAge is how long the records of deletions are kept: a duration, or "default", which
	// is three days. An ephemeral bucket's default is one day, or less in a full cache; "none"
	// keeps the records for ever.
	TombstoneAge Lifetime `json:"tombstone_age,omitempty"`
	// ConflictResolution decides between versions of a document from different clusters: seqno (the
	// default) or lww. It cannot be changed once it is recorded in the store.
	ConflictResolution string `json:"conflict_resolution,omitempty"`
}

// Lifetime is a whole number of seconds, written as for [time.ParseDuration] or in days: "90m",
// "30d". Some settings also accept "none" or "default".
type Lifetime string

// ErrExpiryNotConfirmed means that a maximum TTL was not set or lowered, because the bucket may
// have documents and [BucketEdit].Confirm is not set, or that a rebalance needs
// [Request].AllowExpiry.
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
