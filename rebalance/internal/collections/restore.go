package collections

import (
	"encoding/json"
	"maps"
	"strings"
)

// Restore is a change that a restore needs. It can be repeated: whatever is already as requested is
// skipped. Its JSON is sent to the management port.
type Restore struct {
	// Whole is a manifest for a bucket that has never had a change, and is ignored otherwise.
	Whole json.RawMessage `json:"whole,omitempty"`
	Drop  []string        `json:"drop,omitempty"`
	Add   []Addition      `json:"add,omitempty"`
	// Limits are new maximum TTLs by collection ID; 0 removes a collection's limit.
	Limits map[uint32]int64 `json:"limits,omitempty"`
}

// Addition is a scope, or a collection with its scope, that is created unless it exists.
type Addition struct {
	Name   string `json:"name"`
	MaxTTL int64  `json:"max_ttl,omitempty"`
	// IsOriginal means that the backup has this name, so it may be one of the system's.
	IsOriginal bool `json:"original,omitempty"`
}

// Apply is the [Edit]. It skips the additions that are not allowed, and returns them by name.
func (r Restore) Apply(m *Manifest) (refused map[string]error, err error) {
	if r.Whole != nil && m.Equal(Default(0).Successor()) {
		whole, err := Parse(r.Whole)
		if err != nil {
			return nil, &RefusedError{Reason: err.Error()}
		}
		for k, s := range whole.Entries {
			s.flushUID = "" // it refers to the uids of the other bucket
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

// restore makes one addition, or changes nothing.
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
