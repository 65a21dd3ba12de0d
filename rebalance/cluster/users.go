package cluster

import (
	"errors"
	"fmt"
)

// A Role lets a user do certain things in a bucket. It is written NAME:BUCKET, such as
// "data_reader:orders"; Couchbase's NAME[BUCKET] is accepted too. The bucket * stands for all
// buckets. The names are:
//
//   - data_reader reads and scans documents.
//   - data_writer creates, changes and deletes documents, and cannot read them.
//   - data_dcp_reader reads documents and streams their changes.
//   - bucket_full_access does all of the above, reads statistics and changes system attributes.
//   - scope_admin creates and drops scopes and collections.
type Role string

// User is the account of an application.
type User struct {
	Name  string `json:"name"`
	Roles []Role `json:"roles"`
	// Rotating means that both an old and a new password are valid.
	Rotating bool `json:"rotating,omitempty"`
}

// Users are the accounts of applications, sorted by name.
type Users struct {
	Users []User `json:"users"`
	// Behind lists the nodes that haven't confirmed the latest change to the accounts, each with
	// the reason. These nodes may still accept old passwords and roles.
	//
	// Behind ignores a change while the call that makes it is still running. It omits failed-over
	// nodes, unless they still serve a bucket.
	Behind map[string]string `json:"behind,omitempty"`
}

// NewUser describes an account to create.
type NewUser struct {
	// Name has up to 128 ASCII letters, digits and the characters - _ . + @, and begins with a
	// letter or digit.
	Name  string `json:"name"`
	Roles []Role `json:"roles"`
	// Password has 8 to 256 bytes. Only its hashes are stored.
	Password string `json:"password"`
}

// Format prints everything but the password, for every verb.
func (u NewUser) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "user %q, roles %q", u.Name, u.Roles) }

// UserEdit changes an account. Empty fields change nothing.
type UserEdit struct {
	// Roles replace all roles of the user.
	Roles []Role `json:"roles,omitempty"`
	// Password replaces all passwords of the user. With KeepOld, the current one stays valid too,
	// so that applications can switch one by one.
	Password string `json:"password,omitempty"`
	KeepOld  bool   `json:"keep_old,omitempty"`
	// DropOld ends a password rotation that was started with KeepOld: only the newer
	// password stays valid.
	DropOld bool `json:"drop_old,omitempty"`
}

// Format prints everything but the password, for every verb.
func (e UserEdit) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "roles %q, new password %v, keep old %v, drop old %v", e.Roles, e.Password != "", e.KeepOld, e.DropOld)
}

var (
	// ErrUnknownUser means that there is no user with that name.
	ErrUnknownUser = errors.New("no such user")
	// ErrUserExists means that there already is a user with that name.
	ErrUserExists = fmt.Errorf("the user %w", ErrExists)
)
