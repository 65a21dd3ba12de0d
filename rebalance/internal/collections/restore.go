package collections

import (
	"encoding/json"
	"maps"
	"strings"
)

// Restore describes the changes of a bucket's collections that are needed to restore a backup.
// Applying it twice is harmless, because whatever is already as requested is skipped. It is sent to
// the management port as JSON.
type Restore struct {
	// Whole is a complete manifest from the backup. It replaces the bucket's scopes and collections
	// if those have never been changed, and is ignored otherwise.
	Whole json.RawMessage `json:"whole,omitempty"`
	Drop  []string        `json:"drop,omitempty"`
	Add   []Addition      `json:"add,omitempty"`
	// Limits are new maximum TTLs by collection ID; 0 removes a collection's limit.
	Limits map[uint32]int64 `json:"limits,omitempty"`
}

// Addition is a scope or collection to create, unless it exists already. If a collection's scope is
// missing, the scope is created too.
type Addition struct {
	Name   string `json:"name"`
	MaxTTL int64  `json:"max_ttl,omitempty"`
	// IsOriginal means that Name is what the scope or collection was called in the backup.
	// [Restore.Apply] then allows even a name that is reserved for the system.
	IsOriginal bool `json:"original,omitempty"`
}

// Apply makes the changes that the restore needs in a manifest. Call it from an [Edit]. If a scope
// or collection can't be created, Apply skips it and carries on. The first result has the errors
// for these, by name.
func (r Restore) Apply(m *Manifest) (refused map[string]error, err error) {
	if r.Whole != nil && m.Equal(Default(0).Successor()) {
		whole, err := Parse(r.Whole)
		if err != nil {
			return nil, &RefusedError{Reason: err.Error()}
		}
		for k, s := range whole.Entries {
			s.flushUID = "" // it refers to a manifest uid of the bucket that was backed up
			whole.Entries[k] = s
		}
		m.Entries = whole.Entries
	}
	for _, name := range r.Drop {
		if _, missing := m.Find(name); missing == nil {
			if err := m.Drop(name); err != nil {
				return nil, err
			}
		}
	}
	refused = map[string]error{}
	for _, a := range r.Add {
		if err := m.restore(a); err != nil {
			refused[a.Name] = err
		}
	}
	for k := range m.Entries {
		if limit, given := r.Limits[k.ID]; given && !k.IsScope() {
			if err := checkMaxTTL(k.Name, limit); err != nil {
				return nil, err
			}
			m.setMaxTTL(k, limit)
		}
	}
	return refused, nil
}

// restore creates a scope or collection unless it exists. For a collection, it also creates the
// scope if that is missing. If it returns an error, m is unchanged.
func (m *Manifest) restore(a Addition) error {
	if _, missing := m.Find(a.Name); missing == nil {
		return nil
	}
	scope, own, isCollection := strings.Cut(a.Name, ".")
	create := (*Manifest).Create
	if a.IsOriginal && own != defaultName { // the default collection can't be created again
		create = (*Manifest).add
	}
	if _, missing := m.Find(scope); missing == nil || !isCollection {
		return create(m, a.Name, a.MaxTTL)
	}
	both := Manifest{m.UID, maps.Clone(m.Entries)}
	if err := create(&both, scope, 0); err != nil {
		return err
	}
	if err := create(&both, a.Name, a.MaxTTL); err != nil {
		return err
	}
	*m = both
	return nil
}
