package etcd

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/shearpin/shearpin/rebalance/store"
)

// fakeEtcd simulates the part of etcd's API that we use.
type fakeEtcd struct {
	mu     sync.Mutex
	values map[string]string
	// leases are the ends of leases, owned the leases of keys.
	leases map[int64]time.Time
	owned  map[string]int64
	last   int64
	// full means that there is no space, away that there is no quorum.
	full, away bool
	// filling means that the next write fills etcd. It is applied, and answered with an error.
	filling bool
}

func newFakeEtcd() *fakeEtcd {
	return &fakeEtcd{values: map[string]string{}, leases: map[int64]time.Time{}, owned: map[string]int64{}}
}

// edit changes etcd without the managers' knowledge.
func (e *fakeEtcd) edit(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expire()
	change()
}

func (e *fakeEtcd) renewAll() {
	for id := range e.leases {
		e.leases[id] = time.Now().Add(leaseTime)
	}
}

func (e *fakeEtcd) expire() {
	if e.away {
		return
	}
	for id, end := range e.leases {
		if !time.Now().Before(end) {
			e.revoke(id)
		}
	}
}

func (e *fakeEtcd) revoke(id int64) {
	delete(e.leases, id)
	for key, owner := range e.owned {
		if owner == id {
			delete(e.values, key)
			delete(e.owned, key)
		}
	}
}

func (e *fakeEtcd) write(conditions []pair, changes []change) (held bool, found []string, err error) {
	if e.full && slices.ContainsFunc(changes, func(c change) bool { return !c.delete }) {
		return false, nil, rpctypes.ErrNoSpace
	}
	put := map[string]bool{}
	for _, c := range changes {
		if put[c.key] {
			return false, nil, rpctypes.ErrDuplicateKey
		}
		put[c.key] = true
	}
	held = true
	for _, c := range conditions {
		held = held && e.values[c.key] == c.value
		found = append(found, e.values[c.key])
	}
	if !held {
		return false, found, nil
	}
	for _, c := range changes {
		if _, ok := e.leases[c.lease]; !ok && c.lease != 0 {
			return false, nil, rpctypes.ErrLeaseNotFound
		}
		delete(e.values, c.key)
		delete(e.owned, c.key)
		if !c.delete {
			e.values[c.key] = c.value
		}
		if c.lease != 0 {
			e.owned[c.key] = c.lease
		}
	}
	if e.filling {
		e.filling, e.full = false, true
		return false, nil, rpctypes.ErrNoSpace
	}
	return true, nil, nil
}

// callOutcome is the simulated outcome of a call.
type callOutcome int

const (
	answered callOutcome = iota
	unheard              // the request is lost
	unsaid               // the request is applied, but its answer is lost
	belated              // it arrives when the caller has given up
)

// link is how a manager reaches etcd.
type link struct {
	*fakeEtcd
	// outcome chooses the outcome of each write; writes are numbered from 1. Without it, all are
	// answered.
	outcome func(write int) callOutcome

	mu     sync.Mutex
	cut    bool
	writes int
	// frozen blocks all calls until it is closed.
	frozen chan struct{}
}

func (l *link) set(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
}

var _ calls = (*link)(nil)

// call runs an operation in etcd, unless the request is lost.
func (l *link) call(ctx context.Context, f callOutcome, do func() error) error {
	l.mu.Lock()
	cut, frozen := l.cut, l.frozen
	l.mu.Unlock()
	if frozen != nil {
		<-frozen
	}
	l.fakeEtcd.mu.Lock()
	defer l.fakeEtcd.mu.Unlock()
	l.expire()
	if f == answered && !cut && !l.away {
		return do()
	}
	if f == unsaid {
		_ = do()
	}
	l.fakeEtcd.mu.Unlock()
	<-ctx.Done()
	l.fakeEtcd.mu.Lock()
	if f == belated {
		_ = do()
	}
	return ctx.Err()
}

func (l *link) Read(ctx context.Context, from, before string, limit int) (found []pair, err error) {
	err = l.call(ctx, answered, func() error {
		for _, key := range slices.Sorted(maps.Keys(l.values)) {
			if key >= from && key < before && len(found) < limit {
				found = append(found, pair{key, l.values[key]})
			}
		}
		return nil
	})
	return found, err
}

func (l *link) Write(ctx context.Context, conditions []pair, changes []change) (held bool, found []string, err error) {
	l.mu.Lock()
	l.writes++
	f := answered
	if l.outcome != nil {
		f = l.outcome(l.writes)
	}
	l.mu.Unlock()
	err = l.call(ctx, f, func() (err error) {
		held, found, err = l.write(conditions, changes)
		return err
	})
	return held && err == nil, found, err
}

func (l *link) Grant(ctx context.Context, life time.Duration) (id int64, err error) {
	err = l.call(ctx, answered, func() error {
		if l.full {
			return rpctypes.ErrNoSpace
		}
		l.last++
		id = l.last
		l.leases[id] = time.Now().Add(life)
		return nil
	})
	return id, err
}

func (l *link) KeepAliveOnce(ctx context.Context, id int64) error {
	return l.call(ctx, answered, func() error {
		if _, ok := l.leases[id]; !ok {
			return rpctypes.ErrLeaseNotFound
		}
		l.leases[id] = time.Now().Add(leaseTime)
		return nil
	})
}

func (l *link) Revoke(ctx context.Context, id int64) error {
	return l.call(ctx, answered, func() error {
		l.revoke(id)
		return nil
	})
}

func (l *link) Agree(context.Context) error { return nil }

func (l *link) Members(context.Context) []Member { return nil }

func (l *link) Peers(context.Context) ([]string, error) { return nil, nil }

func (l *link) Voters(context.Context) ([]store.Voter, error) { return nil, nil }
