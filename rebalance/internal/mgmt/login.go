package mgmt

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// maxChecks is the maximum number of logins being checked with the nodes at a time.
	maxChecks = 8
	// maxUnverified is the maximum number of requests whose login hasn't been verified yet. The
	// remaining request slots are reserved for users that have logged in.
	maxUnverified = maxRequests / 2
	// refusalDelay is how long the server waits before it rejects a wrong password. The request
	// still counts against maxChecks and maxUnverified during that wait, which slows down attempts
	// to guess passwords.
	refusalDelay = time.Second
	// loginLifetime is how long a successful login is cached, maxLogins the size of the cache.
	loginLifetime = time.Minute
	maxLogins     = 1024
)

// logins caches recent logins, so that not every request has to be checked with a node. It does not
// keep passwords.
type logins struct {
	source Source
	checks chan struct{}
	// These two semaphores limit how many requests may be waiting for their login to be checked.
	// The field unverifiedChanges is for requests that change collections, which have limits of
	// their own. The field unverified is for all other requests.
	unverified, unverifiedChanges chan struct{}
	salt                          [16]byte
	// generation is part of each cache key, so that a change of the users also invalidates the
	// results of checks that are still in progress.
	generation atomic.Uint64

	mu   sync.Mutex
	good map[[sha256.Size]byte]time.Time // expiry times
}

func (l *logins) init(source Source) {
	l.source = source
	l.checks = make(chan struct{}, maxChecks)
	l.good = map[[sha256.Size]byte]time.Time{}
	l.unverified = make(chan struct{}, maxUnverified)
	l.unverifiedChanges = make(chan struct{}, maxChanges)
	_, _ = rand.Read(l.salt[:]) // it never fails
}

// ForgetLogins makes the server check all logins again, because the users have changed.
func (s *Server) ForgetLogins() { s.logins.generation.Add(1) }

// errTooManyLogins means that there are too many concurrent logins.
var errTooManyLogins = errors.New("too many logins at the same time")

// check verifies a login. It tries the cache first, and calls [Source.Login] on a miss. A miss must
// first acquire the given semaphore, and fails with errTooManyLogins if the semaphore is full.
func (l *logins) check(ctx context.Context, room chan struct{}, user, password, bucket string) error {
	key := l.digest(user, password, bucket)
	if l.contains(key) {
		return nil
	}
	select {
	case room <- struct{}{}:
		defer func() { <-room }()
	default:
		return errTooManyLogins
	}
	select {
	case l.checks <- struct{}{}:
		defer func() { <-l.checks }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if l.contains(key) { // another request has had the same login checked
		return nil
	}
	err := l.source.Login(ctx, user, password, bucket)
	switch {
	case err == nil:
		l.remember(key)
	case errors.Is(err, ErrUnknownUser):
		timing.Sleep(ctx, refusalDelay)
	}
	return err
}

func (l *logins) digest(parts ...string) [sha256.Size]byte {
	text := binary.BigEndian.AppendUint64(l.salt[:], l.generation.Load())
	for _, part := range parts {
		text = binary.BigEndian.AppendUint64(text, uint64(len(part)))
		text = append(text, part...)
	}
	return sha256.Sum256(text)
}

func (l *logins) contains(key [sha256.Size]byte) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Now().Before(l.good[key])
}

func (l *logins) remember(key [sha256.Size]byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.good) >= maxLogins {
		clear(l.good) // evicted logins are simply checked again
	}
	l.good[key] = time.Now().Add(loginLifetime)
}
