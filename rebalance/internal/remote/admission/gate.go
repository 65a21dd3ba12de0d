package admission

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

const (
	// pollInterval is the time between two queries of the engine while a bucket is closed.
	pollInterval = time.Second
	// queryTimeout limits a query of the engine.
	queryTimeout = 3 * time.Second
	// installTimeout limits a change of the users that no request waits for. It is as long as the
	// manager waits for one, or a bucket could be closed but never opened again.
	installTimeout = 5 * time.Second
)

// Gate stands between an agent and its function that sets the engine's users. Its methods may be
// called from any goroutine.
//
// An SDK that loses a privilege on an open connection fails its requests, so a bucket is only
// closed while the engine doesn't serve it anyway:
//
//   - before the engine loads it. That is enough for safety, because a real engine starts without
//     buckets, and only the agent makes it load one;
//   - when the engine has exited, or a new connection finds that the bucket admits no clients. SDKs
//     then can't select the bucket at all, and keep trying. This also covers an embedded node that
//     loads its buckets by itself.
//
// A Gate stores nothing. After a restart of the agent, it asks the engine again.
type Gate struct {
	endpoint func() kv.Endpoint
	setUsers func(ctx context.Context, passwords, privileges []byte) error
	log      *slog.Logger
	// changed tells [Gate.Run] to look at the fields below again.
	changed chan struct{}
	// problem is the result of [Gate.Problem].
	problem atomic.Value

	// lock is a semaphore that guards the other fields, and keeps calls of setUsers from
	// overlapping.
	lock chan struct{}
	// hashes and privileges are the manager's. They are nil until it has sent any.
	hashes, privileges []byte
	// installed has the privileges that the engine uses, or nil if those are unknown.
	installed    []byte
	closed, open []string
	// isListed means that closed and open have been compared with the engine's buckets at least
	// once.
	isListed bool
	engine   *kv.Client
	// isStopped means that [Gate.Run] has returned, so that nothing would close a new connection.
	isStopped bool
}

// NewGate returns a gate that uses the engine at an endpoint. It needs a call of [Gate.Run].
func NewGate(endpoint func() kv.Endpoint, setUsers func(ctx context.Context, passwords, privileges []byte) error, log *slog.Logger) *Gate {
	return &Gate{endpoint: endpoint, setUsers: setUsers, log: log, changed: make(chan struct{}, 1), lock: make(chan struct{}, 1)}
}

// SetUsers installs the users, without their privileges for the closed buckets.
func (g *Gate) SetUsers(ctx context.Context, passwords, privileges []byte) error {
	return g.change(ctx, func() error {
		g.hashes, g.privileges, g.installed = passwords, privileges, nil
		if !g.isListed {
			// With no bucket closed, the users are right as they are, and Run asks the engine
			// again.
			if err := g.survey(ctx); err != nil && len(g.closed) > 0 {
				return err
			}
		}
		return g.install(ctx)
	})
}

// BeforeLoad closes a bucket. The engine must not load the bucket unless it succeeds.
func (g *Gate) BeforeLoad(ctx context.Context, bucket string) error {
	err := g.change(ctx, func() error {
		g.closed, g.open = lists.Union(g.closed, []string{bucket}), lists.Exclude(g.open, bucket)
		if g.privileges == nil {
			return nil
		}
		if err := g.survey(ctx); err != nil {
			return err
		}
		return g.install(ctx)
	})
	if err != nil {
		return fmt.Errorf("keeping applications out of the bucket until it has been checked: %w", err)
	}
	return nil
}

// AfterAdmission opens the buckets that admit clients. If that fails, [Gate.Run] tries again, and
// [Gate.Problem] returns the error.
func (g *Gate) AfterAdmission(ctx context.Context, bucket string) {
	_ = g.change(ctx, func() error {
		if g.privileges == nil {
			g.closed = lists.Exclude(g.closed, bucket)
		}
		return g.update(ctx)
	})
}

// Run closes the buckets when the engine exits, and opens those that admit clients. It returns when
// ctx ends.
func (g *Gate) Run(ctx context.Context) error {
	defer func() {
		g.lock <- struct{}{} // its holders have timeouts
		defer func() { <-g.lock }()
		g.isStopped = true
		g.disconnect()
	}()
	for logged := ""; ctx.Err() == nil; {
		var lost <-chan struct{}
		var again <-chan time.Time
		err := g.locked(ctx, func() error {
			g.isStopped = false
			err := task.Guard(g.log, func() error { return g.update(ctx) })
			if g.engine != nil {
				lost = g.engine.Done()
			}
			if g.privileges != nil && (err != nil || len(g.closed) > 0) {
				again = time.After(pollInterval)
			}
			if g.engine == nil { // others report an engine that is down, and its users can't be set
				return nil
			}
			return err
		})
		if err == nil {
			logged = ""
		} else if err.Error() != logged && ctx.Err() == nil {
			logged = err.Error()
			g.log.Warn("privileges_not_updated", "err", err)
		}
		g.problem.Store(logged)
		select {
		case <-lost:
		case <-again:
		case <-g.changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// Problem says why the privileges don't match the state of the engine's buckets, or returns "".
func (g *Gate) Problem() string {
	if cause, _ := g.problem.Load().(string); cause != "" {
		return "its agent can't update the privileges, so applications may be kept out: " + cause
	}
	return ""
}

func (g *Gate) locked(ctx context.Context, do func() error) error {
	select {
	case g.lock <- struct{}{}:
		defer func() { <-g.lock }()
		return do()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// change is [Gate.locked] for anything but [Gate.Run], which it wakes afterwards.
func (g *Gate) change(ctx context.Context, do func() error) error {
	defer func() {
		select {
		case g.changed <- struct{}{}:
		default:
		}
	}()
	return g.locked(ctx, do)
}

// update makes the privileges match the state of the engine's buckets.
func (g *Gate) update(ctx context.Context) error {
	if g.privileges == nil {
		return nil
	}
	err := g.survey(ctx)
	if !g.isListed {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, installTimeout)
	defer cancel()
	return errors.Join(err, g.install(ctx))
}

// survey asks the engine which buckets should be closed.
func (g *Gate) survey(ctx context.Context) (err error) {
	if g.isStopped {
		return net.ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if g.engine != nil {
		select {
		case <-g.engine.Done():
			g.disconnect()
		default:
			if len(g.closed) == 0 {
				return nil
			}
		}
	}
	mayHaveRestarted := g.engine == nil
	if mayHaveRestarted {
		if g.engine, err = kv.Connect(ctx, g.endpoint(), ""); errors.Is(err, syscall.ECONNREFUSED) {
			g.closed, g.open = lists.Union(g.closed, g.open), nil
		}
	}
	if err == nil {
		err = g.sortBuckets(ctx, mayHaveRestarted)
	}
	if err != nil {
		g.disconnect()
		return fmt.Errorf("asking the engine which buckets admit clients: %w", err)
	}
	return nil
}

// sortBuckets opens the closed buckets that admit clients. If the engine may have restarted, it
// also closes all others.
func (g *Gate) sortBuckets(ctx context.Context, mayHaveRestarted bool) error {
	present, err := g.engine.Buckets(ctx)
	if err != nil {
		return err
	}
	doubtful := g.closed
	if mayHaveRestarted {
		doubtful = lists.Union(lists.Union(g.closed, g.open), present)
	}
	var closed []string
	for _, bucket := range doubtful {
		admits := false
		if slices.Contains(present, bucket) {
			if admits, err = AdmitsClients(ctx, g.engine, bucket); err != nil {
				return err
			}
		}
		if !admits {
			closed = append(closed, bucket)
		}
	}
	g.closed, g.open, g.isListed = closed, lists.Exclude(present, closed...), true
	return nil
}

func (g *Gate) disconnect() {
	if g.engine != nil {
		_ = g.engine.Close() // it may be broken already
		g.engine = nil
	}
}

// install sets the engine's users, unless it has them already.
func (g *Gate) install(ctx context.Context) error {
	wanted, err := g.restricted()
	if err != nil || bytes.Equal(wanted, g.installed) {
		return err
	}
	g.installed = nil
	if err := g.setUsers(ctx, g.hashes, wanted); err != nil {
		return err
	}
	g.installed = wanted
	return nil
}

// restricted returns the privileges without those for the closed buckets.
func (g *Gate) restricted() ([]byte, error) {
	if len(g.closed) == 0 {
		return g.privileges, nil
	}
	var entries map[string]any
	if err := json.Unmarshal(g.privileges, &entries); err != nil {
		return nil, err
	}
	for _, entry := range entries {
		Restrict(entry, g.closed, g.open)
	}
	return json.Marshal(entries)
}
