package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

var (
	// ErrNotFound means that a key has no value.
	ErrNotFound = record.ErrNotFound
	// ErrConflict means that the value has changed since it was read. It comes in a
	// *[ConflictError].
	ErrConflict = record.ErrConflict
	// ErrTooLarge means that the store can't take a value of this size.
	ErrTooLarge = errors.New("store: too large")
	// ErrClosed means that the store is closed.
	ErrClosed = errors.New("store: closed")
)

// ConflictError is a failed compare-and-set.
type ConflictError struct {
	Key string
	// Expected and Found are revisions; 0 means that there is no value.
	Expected, Found uint64
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("%v: %q has revision %d, not %d", ErrConflict, e.Key, e.Found, e.Expected)
}

func (e *ConflictError) Unwrap() error { return ErrConflict }

// Entry is a key with its value.
type Entry struct {
	Key   string
	Value []byte
	// Revision is the revision of the write that stored the value.
	Revision uint64
}

// Change is a write, as reported by a watch.
type Change struct {
	Key string
	// Value is nil if the key was deleted.
	Value []byte
	// Revision is the revision of the write.
	Revision uint64
}

// Store keeps values under keys. Revisions increase across the whole store with every write, so a
// key that is deleted and written again never reuses a revision.
//
// It is safe for concurrent use. Values are copied in and out, so the caller and the store never
// share memory. On a closed store, calls fail with [ErrClosed]. If its context ends, a call fails
// with the context's error, and a write may or may not have happened.
type Store interface {
	// Get returns the value of key and its revision, or [ErrNotFound].
	Get(ctx context.Context, key string) (value []byte, revision uint64, err error)
	// CompareAndSet writes value only if the revision of key equals expected; 0 means that there
	// must be no value. It returns the new revision, or a *[ConflictError]. If several writers
	// expect the same revision, at most one succeeds.
	CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (revision uint64, err error)
	// Delete deletes the value of key only if its revision equals expected, which must not be 0. It
	// fails like CompareAndSet.
	Delete(ctx context.Context, key string, expected uint64) error
	// List returns all entries whose keys start with prefix, sorted by key, as a consistent
	// snapshot.
	List(ctx context.Context, prefix string) ([]Entry, error)
	// Watch reports every change of keys that start with prefix, from the moment Watch returns, in
	// revision order. A slow receiver gets only the last change of each key, so that memory is
	// bounded by the number of keys. The channel is closed when ctx ends or the store is closed.
	Watch(ctx context.Context, prefix string) (<-chan Change, error)
	// Close ends all watches and makes further calls fail. It may be called more than once.
	Close() error
}

// Leased is a store that a manager uses under a lease, and can lose to another manager.
type Leased interface {
	Store
	// Until returns the time at which the lease will expire unless it is renewed.
	Until() time.Time
	// Lost returns a channel that is closed when the lease is lost. Err then says why.
	Lost() <-chan struct{}
	Err() error
}

// Shared is a [Leased] store that can list the standby managers that are waiting to take over.
//
// With such a store, a leader that can't do its work steps down, so that a standby can lead. It
// does so in two cases:
//
//   - It has been hanging for 10 s.
//   - It has been unable to reach any agent for 10 s, and a standby is waiting that is fit to lead.
//     The wait is a minute instead if the leader has never reached an agent, and its own fitness
//     check finds nothing wrong.
//
// To step down, the manager stops and closes the store. So closing the store must release the
// lease.
type Shared interface {
	Leased
	// Standbys lists the managers that are waiting to become the leader.
	Standbys(ctx context.Context) ([]Standby, error)
}

// Replicated is a store that runs on several servers, called voters, and only works while a
// majority of them is up. The manager uses this interface to protect that majority. When a machine
// asks for permission to stop, the manager refuses while a voter on another machine isn't working.
type Replicated interface {
	Store
	// Voters asks each voter whether it works.
	Voters(ctx context.Context) ([]Voter, error)
}

// Voter is a server of a [Replicated] store.
type Voter struct {
	// Hosts are the host names and IP addresses of the machine that runs this server, without
	// ports. The manager uses them to tell whether a KV node runs on the same machine.
	Hosts []string
	Works bool
}

// Standby is a manager that is waiting to become the leader.
type Standby struct {
	Name string `json:"name"`
	URL  string `json:"url,omitempty"`
	// Unfit says why the standby could not act as leader. It is empty if the standby is fit.
	Unfit string `json:"unfit,omitempty"`
	// ID identifies the standby, even if a previous manager had the same name and address. Settings
	// summarises the standby's configuration, so that the leader can compare it with its own. Both
	// fields are optional.
	ID       string `json:"id,omitempty"`
	Settings string `json:"settings,omitempty"`
	// Expiring describes the standby's certificates that expire soon, for the leader to report. It
	// is optional, and the store doesn't interpret it.
	Expiring string `json:"expiring,omitempty"`
}
