package collections

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// Manifest lists the scopes and collections of a bucket.
type Manifest struct {
	UID     uint64
	Entries map[Key]Settings
}

// Key identifies a scope or a collection. Its fields are the properties that engines don't allow to
// change.
type Key struct {
	// Name is a scope such as shop, or a collection such as shop.carts.
	Name string `json:"name"`
	// ID is the entry's number. Scopes and collections are numbered separately, so a scope and a
	// collection may have the same ID. ScopeID is the ID of a collection's scope. For a scope,
	// ScopeID equals ID.
	ID      uint32 `json:"id"`
	ScopeID uint32 `json:"scope_id"`
}

// IsScope reports whether k is a scope, and not a collection.
func (k Key) IsScope() bool { return !strings.Contains(k.Name, ".") }

// scope returns the scope of a collection, or k if it is a scope.
func (k Key) scope() Key {
	name, _, _ := strings.Cut(k.Name, ".")
	return Key{name, k.ScopeID, k.ScopeID}
}

// Settings are the properties of a collection that may change.
type Settings struct {
	// MaxTTL is the collection's maximum TTL in seconds, as clients give it. 0 means that the
	// bucket's maximum TTL applies, and [NoLimit] means that no maximum applies.
	MaxTTL           int64
	history, metered bool
	flushUID         string
}

// NoLimit is the MaxTTL of a collection that has no maximum TTL, even if its bucket has one.
const NoLimit = -1

const (
	defaultName = "_default"
	// reservedIDs is the highest ID that only engines may use.
	reservedIDs = 7
)

// Default returns a manifest with only the default collection.
func Default(uid uint64) Manifest {
	return Manifest{uid, map[Key]Settings{{Name: defaultName}: {}, {Name: defaultName + "." + defaultName}: {}}}
}

// Keys returns the scopes and then the collections, each in the order of their IDs.
func (m Manifest) Keys() []Key { return slices.SortedFunc(maps.Keys(m.Entries), compareKeys) }

func compareKeys(a, b Key) int {
	dots := func(k Key) int { return strings.Count(k.Name, ".") }
	return cmp.Or(cmp.Compare(dots(a), dots(b)), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ScopeID, b.ScopeID))
}

func (m Manifest) has(k Key) bool {
	_, found := m.Entries[k]
	return found
}

// Equal reports whether two manifests have the same uid and contents.
func (m Manifest) Equal(other Manifest) bool { return m.UID == other.UID && m.HasContentsOf(other) }

// HasContentsOf reports whether two manifests differ at most in their uids.
func (m Manifest) HasContentsOf(other Manifest) bool { return maps.Equal(m.Entries, other.Entries) }

// differences returns the keys that only one of two manifests has, or whose settings differ.
func (m Manifest) differences(other Manifest) (keys []Key) {
	for k, own := range m.Entries {
		if its, found := other.Entries[k]; !found || its != own {
			keys = append(keys, k)
		}
	}
	for k := range other.Entries {
		if !m.has(k) {
			keys = append(keys, k)
		}
	}
	return keys
}

// Successor returns a copy of m with the next uid, ready for an [Edit].
//
// All programs that write manifests must compute the next uid in the same way. If two of them
// change the same manifest concurrently, their results then have the same uid, and the engine
// refuses the second instead of letting it overwrite the first.
func (m Manifest) Successor() Manifest { return Manifest{m.nextUID(), maps.Clone(m.Entries)} }

// nextUID returns the uid for the manifest that follows m, which is usually m's uid plus one.
//
// New scopes and collections get IDs that are derived from the uid: see [Manifest.nextID]. So if m
// contains unusually high IDs, the uid jumps far enough for all future IDs to be higher still. That
// keeps an ID from being reused after its scope or collection has been dropped.
func (m Manifest) nextUID() uint64 { return max(m.UID, m.highestID()-reservedIDs) + 1 }

// nextID returns the ID for a new entry of m.
func (m Manifest) nextID() uint64 { return max(m.UID+reservedIDs, m.highestID()+1) }

func (m Manifest) highestID() uint64 {
	highest := uint32(reservedIDs)
	for k := range m.Entries {
		highest = max(highest, k.ID)
	}
	return uint64(highest)
}

// Names returns the collections by ID, with names such as shop.orders.
func (m Manifest) Names() map[uint32]string {
	names := map[uint32]string{}
	for k := range m.Entries {
		if !k.IsScope() {
			names[k.ID] = k.Name
		}
	}
	return names
}

// Names parses a manifest in the engines' format, and returns its [Manifest.Names].
func Names(text []byte) (map[uint32]string, error) {
	m, err := Parse(text)
	return m.Names(), err
}

// Limits returns the maximum TTL of each collection that doesn't inherit the bucket's, in seconds,
// by collection ID. As in the engines' format, 0 in the result means that no maximum applies.
func (m Manifest) Limits() map[uint32]int64 {
	limits := map[uint32]int64{}
	for k, s := range m.Entries {
		if s.MaxTTL != 0 {
			limits[k.ID] = max(s.MaxTTL, 0)
		}
	}
	return limits
}

// These types define a manifest's JSON, as engines and clients exchange it. IDs are strings of
// hexadecimal digits.
type (
	manifestJSON struct {
		Scopes []scopeJSON `json:"scopes"`
		UID    string      `json:"uid"`
	}
	scopeJSON struct {
		Collections []collectionJSON `json:"collections"`
		Name        string           `json:"name"`
		UID         string           `json:"uid"`
	}
	collectionJSON struct {
		FlushUID string `json:"flush_uid,omitempty"`
		History  bool   `json:"history,omitempty"`
		MaxTTL   *int64 `json:"maxTTL,omitempty"`
		Metered  bool   `json:"metered,omitempty"`
		Name     string `json:"name"`
		UID      string `json:"uid"`
	}
)

// Parse reads a manifest in the engines' format.
func Parse(text []byte) (Manifest, error) {
	var from manifestJSON
	if err := json.Unmarshal(text, &from); err != nil {
		return Manifest{}, fmt.Errorf("collections manifest: %w", err)
	}
	return from.parse()
}

func (from manifestJSON) parse() (m Manifest, err error) {
	number := func(text string, bits int) uint64 {
		n, malformed := strconv.ParseUint(text, 16, bits)
		if malformed != nil {
			err = fmt.Errorf("collections manifest: %w", malformed)
		}
		return n
	}
	m = Manifest{number(from.UID, 64), map[Key]Settings{}}
	for _, s := range from.Scopes {
		scopeID := uint32(number(s.UID, 32))
		m.Entries[Key{s.Name, scopeID, scopeID}] = Settings{}
		for _, c := range s.Collections {
			its := Settings{history: c.History, metered: c.Metered, flushUID: c.FlushUID}
			if c.MaxTTL != nil {
				its.MaxTTL = cmp.Or(*c.MaxTTL, NoLimit)
			}
			m.Entries[Key{s.Name + "." + c.Name, uint32(number(c.UID, 32)), scopeID}] = its
		}
	}
	return m, err
}

// Text returns the manifest in the engines' format, in which a maxTTL of 0 means no limit.
func (m Manifest) Text() []byte { return marshal(m.format(0)) }

// ForClients returns the manifest in the format of the management port.
func (m Manifest) ForClients() []byte { return marshal(m.format(NoLimit)) }

func (m Manifest) format(noLimit int64) manifestJSON {
	to := manifestJSON{UID: fmt.Sprintf("%x", m.UID)}
	at := map[uint32]int{}
	for _, k := range m.Keys() {
		id := fmt.Sprintf("%x", k.ID)
		_, name, isCollection := strings.Cut(k.Name, ".")
		if !isCollection {
			at[k.ID] = len(to.Scopes)
			to.Scopes = append(to.Scopes, scopeJSON{Collections: []collectionJSON{}, Name: k.Name, UID: id})
			continue
		}
		s := m.Entries[k]
		c := collectionJSON{FlushUID: s.flushUID, History: s.history, Metered: s.metered, Name: name, UID: id}
		if s.MaxTTL != 0 {
			c.MaxTTL = new(max(s.MaxTTL, noLimit))
		}
		in := &to.Scopes[at[k.ScopeID]]
		in.Collections = append(in.Collections, c)
	}
	return to
}

func marshal(v any) []byte {
	text, _ := json.Marshal(v) //nolint:errchkjson // this package's types have only text and numbers
	return text
}
