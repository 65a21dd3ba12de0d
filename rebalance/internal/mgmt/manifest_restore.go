package mgmt

import (
	"encoding/json"
	"strings"
)

// This file has the edits of manifests that restores need. Each returns the manifest's next
// version, or the same text if there is nothing to do.

// ScopeNames returns the scopes of a manifest.
func ScopeNames(text []byte) (names []string, err error) {
	m, _, err := parseManifest(text)
	for _, s := range m.Scopes {
		names = append(names, s.Name)
	}
	return names, err
}

// CopyCollection adds a collection to the manifest in the parameter to. The parameter as is the new
// collection's name. Its maximum TTL is copied from the source collection, if that exists: from is
// the source manifest, and name is the collection's name there. If the new collection's scope is
// missing, CopyCollection only adds the scope. A name that is reserved for the system is only
// accepted if it is the source collection's.
func CopyCollection(to, from []byte, name, as string) ([]byte, error) {
	source, _, err := parseManifest(from)
	if err != nil {
		return nil, err
	}
	m, uid, err := parseManifest(to)
	if err != nil {
		return nil, err
	}
	var created collection
	keepsName := false
	inside, own, _ := strings.Cut(name, ".")
	if s, at, missing := source.collection(inside, own); missing == nil {
		created.MaxTTL = s.Collections[at].MaxTTL
		keepsName = as == name && own != defaultName // the default collection can't be created again
	}
	inside, created.Name, _ = strings.Cut(as, ".")
	switch at, noScope := m.scope(inside); {
	case noScope == nil && m.Scopes[at].find(created.Name) >= 0:
		return to, nil
	case noScope == nil && keepsName:
		err = m.addCollection(m.advance(uid), inside, created)
	case noScope == nil:
		err = m.createCollection(m.advance(uid), inside, created)
	case keepsName:
		err = m.addScope(m.advance(uid), inside)
	default:
		if err = checkName(created.Name); err == nil {
			err = m.createScope(m.advance(uid), inside)
		}
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(m)
}

// WithScope adds a scope, whose name may be reserved for the system.
func WithScope(text []byte, name string) ([]byte, error) {
	m, uid, err := parseManifest(text)
	if err != nil {
		return nil, err
	}
	if _, missing := m.scope(name); missing == nil {
		return text, nil
	}
	if err := m.addScope(m.advance(uid), name); err != nil {
		return nil, err
	}
	return json.Marshal(m)
}

// Without drops a scope such as shop, or a collection such as shop.orders.
func Without(text []byte, name string) ([]byte, error) {
	m, uid, err := parseManifest(text)
	if err != nil {
		return nil, err
	}
	m.advance(uid)
	inside, own, isCollection := strings.Cut(name, ".")
	if (isCollection && m.dropCollection(inside, own) == nil) || (!isCollection && m.dropScope(inside) == nil) {
		return json.Marshal(m)
	}
	return text, nil
}
