package collections

import (
	"fmt"
	"maps"
	"math"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Edit changes the contents of a manifest, which already has its new uid. It may be called more
// than once, with different manifests.
type Edit func(*Manifest) error

// RefusedError means that a change was not made.
type RefusedError struct {
	Kind Kind
	// Field names the invalid setting, if there is one.
	Field string
	// Reason says why the change was refused. SDKs recognise some errors by their text, so those
	// errors have the same wording as in Couchbase Server.
	Reason string
	// Cause is the error that Reason describes, if callers may need its type.
	Cause error
}

// Kind says why a change was refused.
type Kind int

// The kinds of [RefusedError].
const (
	Invalid   Kind = iota // the manager or a node doesn't allow the change
	Exists                // the name is taken
	Missing               // there is no such scope or collection
	Temporary             // the same change may succeed later
)

func (e *RefusedError) Error() string {
	if e.Field == "" {
		return e.Reason
	}
	return e.Field + ": " + e.Reason
}

func (e *RefusedError) Unwrap() error { return e.Cause }

// Is makes a missing scope or collection match [store.ErrNotFound].
func (e *RefusedError) Is(target error) bool { return e.Kind == Missing && target == store.ErrNotFound }

func refusef(kind Kind, format string, args ...any) error {
	return &RefusedError{Kind: kind, Reason: fmt.Sprintf(format, args...)}
}

const (
	// maxEntries is the most scopes, and also the most collections, that a bucket may have. There
	// is a limit because every vbucket stores all of them.
	maxEntries = 1200
	maxNameLen = 251
)

// CheckName checks the name of a new scope or collection. A collection's name is given without its
// scope. CheckName returns a *[RefusedError] if engines would refuse the name, or if the name is
// reserved for the system.
func CheckName(name string) error {
	const first = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-"
	var why string
	switch {
	case name == "" || len(name) > maxNameLen:
		why = fmt.Sprintf("Length must be in range from 1 to %d", maxNameLen)
	case strings.Trim(name, first+"_%") != "":
		why = "Can only contain characters A-Z, a-z, 0-9 and the following symbols _ - %"
	case !strings.Contains(first, name[:1]):
		why = "First character must not be _ or %"
	default:
		return nil
	}
	return &RefusedError{Field: "name", Reason: why}
}

// ErrMaxTTLRange refuses a maximum TTL that is not a number within the engines' range.
var ErrMaxTTLRange = &RefusedError{Field: "maxTTL", Reason: fmt.Sprintf("The value must be in range from -1 to %d", math.MaxInt32)}

func checkMaxTTL(name string, seconds int64) error {
	switch {
	case seconds < NoLimit || seconds > math.MaxInt32:
		return ErrMaxTTLRange
	case seconds != 0 && !strings.Contains(name, "."):
		return errScopeHasNoLimit
	}
	return nil
}

var errScopeHasNoLimit = &RefusedError{Reason: "a scope has no maximum TTL; name a collection as SCOPE.COLLECTION"}

// describe names a scope or a collection at the start of an error.
func describe(name string) string {
	if scope, own, isCollection := strings.Cut(name, "."); isCollection {
		return fmt.Sprintf("Collection with name %q in scope %q", own, scope)
	}
	return fmt.Sprintf("Scope with name %q", name)
}

// Find looks up a scope such as shop, or a collection such as shop.carts.
func (m Manifest) Find(name string) (Key, error) {
	for k := range m.Entries {
		if k.Name == name {
			return k, nil
		}
	}
	return Key{}, m.notFound(name)
}

func (m Manifest) notFound(name string) error {
	if scope, _, isCollection := strings.Cut(name, "."); isCollection {
		if _, err := m.Find(scope); err != nil {
			return err
		}
	}
	return refusef(Missing, "%s is not found", describe(name))
}

// Create adds a scope, or a collection to an existing scope.
func (m *Manifest) Create(name string, maxTTL int64) error {
	if err := checkMaxTTL(name, maxTTL); err != nil {
		return err
	}
	scope, own, isCollection := strings.Cut(name, ".")
	if !isCollection {
		own = scope
	}
	if err := CheckName(own); err != nil {
		return err
	}
	if _, missing := m.Find(scope); missing == nil && scope != defaultName && scope[0] == '_' {
		return refusef(Invalid, "Creating collections in the system's scope %q is not allowed", scope)
	}
	return m.add(name, maxTTL)
}

// add is like [Manifest.Create], but doesn't check the name, so it also accepts names that are
// reserved for the system.
func (m *Manifest) add(name string, maxTTL int64) error {
	id := m.nextID()
	added, kind := Key{name, uint32(id), uint32(id)}, "scopes"
	if !added.IsScope() {
		scope, err := m.Find(added.scope().Name)
		if err != nil {
			return err
		}
		added.ScopeID, kind = scope.ID, "collections"
	}
	count := 0
	for k := range m.Entries {
		if k.Name == name {
			return refusef(Exists, "%s already exists", describe(name))
		}
		if k.IsScope() == added.IsScope() {
			count++
		}
	}
	switch {
	case count >= maxEntries:
		return refusef(Invalid, "Maximum number of %s (%d) for this bucket has been reached", kind, maxEntries)
	case id > math.MaxUint32:
		return refusef(Invalid, "the bucket has no IDs left for new %s", kind)
	}
	m.Entries[added] = Settings{MaxTTL: maxTTL}
	return nil
}

// SetMaxTTL changes the maximum TTL of a collection.
func (m *Manifest) SetMaxTTL(name string, maxTTL int64) error {
	if !strings.Contains(name, ".") {
		return errScopeHasNoLimit
	}
	if err := checkMaxTTL(name, maxTTL); err != nil {
		return err
	}
	k, err := m.Find(name)
	if err == nil {
		m.setMaxTTL(k, maxTTL)
	}
	return err
}

func (m *Manifest) setMaxTTL(k Key, maxTTL int64) {
	s := m.Entries[k]
	s.MaxTTL = maxTTL
	m.Entries[k] = s
}

// WithID returns the entry's name together with its ID, such as shop.carts@9. [Manifest.Drop]
// accepts this form, which is needed if a conflict has given one name to two entries.
func (k Key) WithID() string { return fmt.Sprintf("%s@%x", k.Name, k.ID) }

// Drop removes a collection, or a scope with its collections. The argument name is either a plain
// name, or the result of [Key.WithID].
func (m *Manifest) Drop(name string) error {
	isNamed := func(k Key) bool { return k.Name == name || k.WithID() == name }
	if isNamed(Key{Name: defaultName}) {
		return refusef(Invalid, "Deleting _default scope is not allowed")
	}
	before := len(m.Entries)
	maps.DeleteFunc(m.Entries, func(k Key, _ Settings) bool { return isNamed(k) || isNamed(k.scope()) })
	if len(m.Entries) == before {
		return m.notFound(name)
	}
	return nil
}
