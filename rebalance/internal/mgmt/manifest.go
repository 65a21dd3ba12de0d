package mgmt

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store"
)

// manifest lists the scopes and collections of a bucket, in the format that nodes and clients use.
// Numbers are hexadecimal text.
type manifest struct {
	Scopes []scope `json:"scopes"`
	UID    string  `json:"uid"`
}

type scope struct {
	Collections []collection `json:"collections"`
	Name        string       `json:"name"`
	UID         string       `json:"uid"`
}

type collection struct {
	FlushUID string `json:"flush_uid,omitempty"`
	History  bool   `json:"history,omitempty"`
	MaxTTL   *int64 `json:"maxTTL,omitempty"`
	Metered  bool   `json:"metered,omitempty"`
	Name     string `json:"name"`
	UID      string `json:"uid"`
}

const (
	defaultName = "_default"
	// firstFreeID is the smallest id of a scope or collection that is not reserved.
	firstFreeID = 8
	// maxCollections limits both the scopes and the collections of a bucket, because every vbucket
	// stores all of them.
	maxCollections = 1200
	maxNameLen     = 251
)

// problem is an error that clients recognise by its text. field names the invalid form
// field, or is "_".
type problem struct {
	status      int
	field, text string
}

func (p *problem) Error() string { return p.text }

// Is makes a missing scope or collection match [store.ErrNotFound].
func (p *problem) Is(target error) bool {
	return p.status == http.StatusNotFound && target == store.ErrNotFound
}

func parseManifest(text []byte) (m manifest, uid uint64, err error) {
	if err = json.Unmarshal(text, &m); err == nil {
		uid, err = strconv.ParseUint(m.UID, 16, 64)
	}
	return m, uid, err
}

// forClients converts a manifest from the nodes' format to the clients'. For nodes, a maxTTL of 0
// means that documents never expire. Clients use -1 for that, and 0 for the bucket's setting.
func forClients(text []byte) ([]byte, error) {
	m, _, err := parseManifest(text)
	if err != nil {
		return nil, err
	}
	for _, s := range m.Scopes {
		for i := range s.Collections {
			if ttl := s.Collections[i].MaxTTL; ttl != nil && *ttl == 0 {
				s.Collections[i].MaxTTL = new(int64(-1))
			}
		}
	}
	return json.Marshal(m)
}

// advance gives the manifest a new uid and returns the ID for a new scope or collection. IDs are
// never reused: they grow with the uid, and start above all existing ones, which another manager
// may have chosen.
func (m *manifest) advance(uid uint64) (id string) {
	highest := uint64(firstFreeID - 1)
	note := func(id string) {
		if n, err := strconv.ParseUint(id, 16, 32); err == nil {
			highest = max(highest, n)
		}
	}
	for _, s := range m.Scopes {
		note(s.UID)
		for _, c := range s.Collections {
			note(c.UID)
		}
	}
	uid = max(uid+1, highest+1-(firstFreeID-1))
	m.UID = strconv.FormatUint(uid, 16)
	return strconv.FormatUint(uid+firstFreeID-1, 16)
}

func (m *manifest) scope(name string) (at int, err error) {
	at = slices.IndexFunc(m.Scopes, func(s scope) bool { return s.Name == name })
	if at < 0 {
		return at, &problem{http.StatusNotFound, "_", fmt.Sprintf("Scope with name %q is not found", name)}
	}
	return at, nil
}

func (m *manifest) collection(inside, name string) (s *scope, at int, err error) {
	where, err := m.scope(inside)
	if err != nil {
		return nil, 0, err
	}
	s = &m.Scopes[where]
	if at = s.find(name); at < 0 {
		return nil, 0, &problem{http.StatusNotFound, "_", fmt.Sprintf("Collection with name %q in scope %q is not found", name, inside)}
	}
	return s, at, nil
}

func (s *scope) find(name string) int {
	return slices.IndexFunc(s.Collections, func(c collection) bool { return c.Name == name })
}

// checkName refuses names that nodes refuse, and those that are reserved for the system.
func checkName(name string) error {
	const first = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-"
	switch {
	case name == "" || len(name) > maxNameLen:
		return &problem{http.StatusBadRequest, "name", fmt.Sprintf("Length must be in range from 1 to %d", maxNameLen)}
	case strings.Trim(name, first+"_%") != "":
		return &problem{http.StatusBadRequest, "name", "Can only contain characters A-Z, a-z, 0-9 and the following symbols _ - %"}
	case !strings.Contains(first, name[:1]):
		return &problem{http.StatusBadRequest, "name", "First character must not be _ or %"}
	}
	return nil
}

func (m *manifest) createScope(id, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	return m.addScope(id, name)
}

// addScope is like createScope, but also accepts the system's names.
func (m *manifest) addScope(id, name string) error {
	if _, err := m.scope(name); err == nil {
		return &problem{http.StatusBadRequest, "_", fmt.Sprintf("Scope with name %q already exists", name)}
	}
	if len(m.Scopes) >= maxCollections {
		return &problem{
			http.StatusBadRequest, "_", fmt.Sprintf("Maximum number of scopes (%d) for this bucket has been reached", maxCollections),
		}
	}
	m.Scopes = append(m.Scopes, scope{Collections: []collection{}, Name: name, UID: id})
	return nil
}

func (m *manifest) dropScope(name string) error {
	at, err := m.scope(name)
	switch {
	case err != nil:
		return err
	case name == defaultName:
		return &problem{http.StatusBadRequest, "_", "Deleting _default scope is not allowed"}
	}
	m.Scopes = slices.Delete(m.Scopes, at, at+1)
	return nil
}

func (m *manifest) createCollection(id, inside string, c collection) error {
	if err := checkName(c.Name); err != nil {
		return err
	}
	if _, missing := m.scope(inside); missing == nil && inside != defaultName && inside[0] == '_' {
		return &problem{http.StatusBadRequest, "_", fmt.Sprintf("Creating collections in the system's scope %q is not allowed", inside)}
	}
	return m.addCollection(id, inside, c)
}

// addCollection is like createCollection, but also accepts the system's names.
func (m *manifest) addCollection(id, inside string, c collection) error {
	at, err := m.scope(inside)
	if err != nil {
		return err
	}
	count := 0
	for _, s := range m.Scopes {
		count += len(s.Collections)
	}
	s := &m.Scopes[at]
	switch {
	case s.find(c.Name) >= 0:
		return &problem{http.StatusBadRequest, "_", fmt.Sprintf("Collection with name %q in scope %q already exists", c.Name, inside)}
	case count >= maxCollections:
		return &problem{
			http.StatusBadRequest, "_", fmt.Sprintf("Maximum number of collections (%d) for this bucket has been reached", maxCollections),
		}
	}
	c.UID = id
	s.Collections = append(s.Collections, c)
	return nil
}

func (m *manifest) dropCollection(inside, name string) error {
	s, at, err := m.collection(inside, name)
	if err != nil {
		return err
	}
	s.Collections = slices.Delete(s.Collections, at, at+1)
	return nil
}

// settings reads a collection's settings from a form: the maximum TTL of its documents in seconds.
// 0 means that they never expire, nil means the bucket's setting.
func settings(form map[string][]string) (ttl *int64, err error) {
	for name, values := range form {
		switch value := values[0]; name {
		case "name":
		case "maxTTL":
			seconds, err := strconv.ParseInt(value, 10, 64)
			if err != nil || seconds < -1 || seconds > math.MaxInt32 {
				return nil, &problem{http.StatusBadRequest, name, fmt.Sprintf("The value must be in range from -1 to %d", math.MaxInt32)}
			}
			if seconds != 0 {
				seconds = max(seconds, 0) // -1 means no limit, whatever the bucket's is
				ttl = &seconds
			}
		case "history":
			if value != "false" {
				return nil, &problem{http.StatusBadRequest, name, "Not supported on this storage backend"}
			}
		default:
			return nil, &problem{http.StatusBadRequest, name, "Unsupported key"}
		}
	}
	return ttl, nil
}

// CollectionNames returns the collections of a manifest by id, with names such as shop.orders.
func CollectionNames(text []byte) (map[uint32]string, error) {
	m, _, err := parseManifest(text)
	if err != nil {
		return nil, err
	}
	names := map[uint32]string{}
	for _, s := range m.Scopes {
		for _, c := range s.Collections {
			id, err := strconv.ParseUint(c.UID, 16, 32)
			if err != nil {
				return nil, err
			}
			names[uint32(id)] = s.Name + "." + c.Name
		}
	}
	return names, nil
}

// MaxTTLs returns the maximum TTLs of the collections that have one, in seconds, by collection id.
// A value of 0 means that no limit applies, not even the bucket's.
func MaxTTLs(text []byte) (map[uint32]int64, error) {
	m, _, err := parseManifest(text)
	limits := map[uint32]int64{}
	m.each(func(id uint32, c *collection) {
		if c.MaxTTL != nil {
			limits[id] = *c.MaxTTL
		}
	})
	return limits, err
}

// WithMaxTTLs returns the manifest with the maximum TTLs in limits, which is keyed by collection
// id; 0 removes a collection's limit. If advance is set, the result is the manifest's next version.
// If nothing changes, it returns text as it is.
func WithMaxTTLs(text []byte, limits map[uint32]int64, advance bool) ([]byte, error) {
	m, uid, err := parseManifest(text)
	changed := false
	m.each(func(id uint32, c *collection) {
		switch limit, given := limits[id]; {
		case given && limit == 0 && c.MaxTTL != nil:
			c.MaxTTL, changed = nil, true
		case limit != 0 && (c.MaxTTL == nil || *c.MaxTTL != limit):
			c.MaxTTL, changed = &limit, true
		}
	})
	if err != nil || !changed {
		return text, err
	}
	if advance {
		m.advance(uid)
	}
	return json.Marshal(m)
}

// each calls f for the collections that have a valid id.
func (m *manifest) each(f func(id uint32, c *collection)) {
	for _, s := range m.Scopes {
		for i := range s.Collections {
			if id, err := strconv.ParseUint(s.Collections[i].UID, 16, 32); err == nil {
				f(uint32(id), &s.Collections[i])
			}
		}
	}
}
