// Package users keeps the accounts of applications in the store, and gives them to the engines
// through their agents.
package users

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// List is the stored document: the accounts by name. Its methods don't modify it.
//
// If the store is replaced with an older copy, the agents give it the newest list back: see package
// mirror.
type List map[string]account

type account struct {
	Roles  []cluster.Role `json:"roles"`
	Hashes Hashes         `json:"hashes"`
}

// maxUsers and maxSize keep the list below etcd's limit for one value.
const (
	maxUsers = 500
	maxSize  = 1 << 20
)

var validName = regexp.MustCompile(`^[A-Za-z0-9][\w.+-]*(@[\w.+-]+)?$`)

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", cluster.ErrInvalidSetting, fmt.Sprintf(format, args...))
}

// checkNew refuses a name that can't be added.
func (l List) checkNew(name string) error {
	switch _, exists := l[name]; {
	case len(name) > 128 || !validName.MatchString(name):
		return invalid("the name of a user must begin with a letter or digit, " +
			"and may have up to 128 ASCII letters, digits, - _ . + and one @")
	case exists:
		return fmt.Errorf("%w: %s", cluster.ErrUserExists, name)
	case len(l) >= maxUsers:
		return invalid("there can be at most %d users", maxUsers)
	}
	return nil
}

// merge returns l with the accounts in others added. They replace any accounts with the same names.
func (l List) merge(others List) (List, error) {
	next := List{}
	maps.Copy(next, l)
	for name, a := range others {
		delete(next, name)
		if err := cmp.Or(next.checkNew(name), checkRoles(a.Roles)); err != nil {
			return nil, err
		}
		if !a.Hashes.isWellFormed() { // an engine would refuse the whole file
			return nil, invalid("the password hashes of %s are malformed", name)
		}
		next[name] = account{Canonical(a.Roles), a.Hashes}
	}
	return next.ifItFits()
}

// Add returns the list with a user added.
func (l List) Add(u cluster.NewUser) (List, error) {
	if len(u.Roles) == 0 {
		return nil, invalid("a user needs at least one role")
	}
	if err := cmp.Or(l.checkNew(u.Name), checkRoles(u.Roles), checkPassword(u.Password)); err != nil {
		return nil, err
	}
	hashes, err := Seeded(rand.Text()).With(u.Password)
	if err != nil {
		return nil, err
	}
	return l.with(u.Name, account{u.Roles, hashes})
}

// checkPassword checks a new password. Its errors never quote it.
func checkPassword(password string) error {
	if len(password) < 8 || len(password) > 256 || !utf8.ValidString(password) || strings.ContainsFunc(password, unicode.IsControl) {
		return invalid("a password must have 8 to 256 bytes of UTF-8, without control characters")
	}
	return nil
}

func (l List) edit(name string, e cluster.UserEdit) (_ List, err error) {
	a, exists := l[name]
	switch {
	case !exists:
		return nil, fmt.Errorf("%w: %q", cluster.ErrUnknownUser, name)
	case e.KeepOld && e.Password == "":
		return nil, invalid("keeping the old password needs a new one")
	case e.DropOld && e.Password != "":
		return nil, invalid("dropping the old password cannot be combined with a new one")
	case e.KeepOld && a.Hashes.newest().accepts(e.Password): // the edit is being repeated
	case e.KeepOld && a.Hashes.count() > 1:
		return nil, invalid("%s already has two passwords: drop the old one first", name)
	case e.DropOld:
		a.Hashes = a.Hashes.newest()
	case e.Password != "":
		if !e.KeepOld {
			a.Hashes = Seeded(rand.Text())
		}
		if err = checkPassword(e.Password); err == nil {
			a.Hashes, err = a.Hashes.With(e.Password)
		}
	}
	if err == nil && len(e.Roles) > 0 {
		a.Roles, err = e.Roles, checkRoles(e.Roles)
	}
	if err != nil {
		return nil, err
	}
	return l.with(name, a)
}

func (l List) with(name string, a account) (List, error) {
	a.Roles = Canonical(a.Roles)
	next := List{}
	maps.Copy(next, l)
	next[name] = a
	return next.ifItFits()
}

// ifItFits returns l, or an error if it is too big for the store.
func (l List) ifItFits() (List, error) {
	text, err := json.Marshal(l)
	if len(text) > maxSize {
		return nil, invalid("all users and their roles together must fit into %d MiB", maxSize>>20)
	}
	return l, err
}

func (l List) remove(name string) (List, error) {
	if _, exists := l[name]; !exists {
		return nil, fmt.Errorf("%w: %q", cluster.ErrUnknownUser, name)
	}
	next := maps.Clone(l)
	delete(next, name)
	return next, nil
}

var errNoSuchRoles = errors.New("no role names the bucket")

// withoutBucket returns the list without the roles that name a bucket. A user that is left without
// roles keeps its password. It fails if nothing changes, so that a store without a list gets none.
func (l List) withoutBucket(bucket string) (List, error) {
	next, err := maps.Clone(l), errNoSuchRoles
	for name, a := range l {
		kept := slices.DeleteFunc(slices.Clone(a.Roles), func(role cluster.Role) bool { _, its := split(role); return its == bucket })
		if len(kept) < len(a.Roles) {
			next[name], err = account{kept, a.Hashes}, nil
		}
	}
	return next, err
}

// Public returns the users without their passwords, sorted by name.
func (l List) Public() []cluster.User {
	all := []cluster.User{}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		all = append(all, cluster.User{Name: name, Roles: append([]cluster.Role{}, l[name].Roles...), Rotating: l[name].Hashes.count() > 1})
	}
	return all
}

// Files returns the users in the formats of an engine's password file and RBAC file.
func (l List) Files() (hashes, rbac []byte, err error) {
	allHashes, allPrivileges := map[string]Hashes{}, map[string]Privileges{}
	for name, a := range l {
		allHashes[name], allPrivileges[name] = a.Hashes, privileges(a.Roles)
	}
	if hashes, err = json.Marshal(allHashes); err == nil {
		rbac, err = json.Marshal(allPrivileges)
	}
	return hashes, rbac, err
}
