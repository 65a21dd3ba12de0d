// Package etcd keeps a manager's store in etcd, for clusters with several managers. To lead is to have the store open: [Open] waits until
// nobody else has it.
package etcd

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/wakeful"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options say where the store is, and who wants it.
type Options struct {
	Endpoints []string // such as https://10.0.2.1:2379
	Prefix    string   // of all keys, such as /shearpin/prod
	TLS       *tls.Config
	User      string // with a Password; or none, if certificates are enough
	Password  string
	// Secrets replaces TLS and Password if they may change. It is called for each new connection.
	Secrets func() (*tls.Config, string, error)
	Name    string // of this manager, for people
	URL     string // of this manager, for those who look for the leader; it may be empty
	Log     *slog.Logger
	// Waiting is called when what this manager waits for changes: another leader, or an etcd that can't be used.
	Waiting func(Wait)
	// Fitness returns why this manager could not do a leader's work, or nil. If it is set, the leader lists this manager among its
	// [Store.Standbys] while it waits, and an unfit one lets the others go first. It is called twice a second.
	Fitness func() error
}

// Format leaves out the password.
func (o Options) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "%s in etcd at %v", o.Prefix, o.Endpoints)
}

// Wait is what a manager waits for.
type Wait struct {
	Leader string    // name of the manager that leads, empty if none is known
	URL    string    // of that manager, if it has one
	Err    error     // why etcd can't be used now
	Since  time.Time // since when Err has been so
}

// Store is the store of the manager that leads.
//
// Whoever has lost it must end the process, and do so within a second: another manager leads or soon will. Close gives it back.
type Store struct {
	store.Store
	*lease
	prefix string
}

// Close implements [store.Store]. Another manager can lead at once.
func (s *Store) Close() error { return s.Store.Close() }

// Open waits until no other manager has the store, loads it, and keeps it. It ends early only with ctx, or with an error that no waiting
// mends.
func Open(ctx context.Context, o Options) (*Store, error) { return newWaiter(o, false).open(ctx) }

// OpenNow is [Open] for commands. If another manager has the store, it fails with a *[store.FileError] that wraps [store.ErrInUse]; it also
// fails if etcd can't be used.
func OpenNow(ctx context.Context, o Options) (*Store, error) { return newWaiter(o, true).open(ctx) }

const (
	// lookTime separates two looks at who leads.
	lookTime = 500 * time.Millisecond
	// maxFailures is how often in a row a call fails before anybody is told: one of several endpoints may be down.
	maxFailures = 3
)

// waiter opens a store.
type waiter struct {
	*Options
	dial   func(Options) (calls, func() error, error)
	hurry  bool
	calls  calls
	hangUp func() error

	candidate candidate
	failures  int       // in a row
	since     time.Time // of the first of them
	told      Wait
	// worked means that etcd has let us in once. A password that stops working later is probably being changed.
	worked bool
	// vacant is since when nobody leads, zero if somebody does.
	vacant       time.Time
	announcement announcement
}

// candidate is the last lease with which we have tried to lead. The answer may have been lost.
type candidate struct {
	id     int64
	leader string
	sent   time.Time
}

func newWaiter(o Options, hurry bool) *waiter {
	o.Prefix = strings.TrimSuffix(o.Prefix, "/") + "/"
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &waiter{Options: &o, dial: dial, hurry: hurry}
}

func (w *waiter) open(ctx context.Context) (*Store, error) {
	for {
		s, err := w.try(ctx)
		if s != nil || err != nil {
			if err != nil && w.hangUp != nil {
				w.withdraw(ctx)
				_ = w.hangUp()
			}
			return s, err
		}
		sleep(ctx, lookTime) // if ctx has ended, try says so
	}
}

// try opens the store if nobody has it. It returns neither store nor error if we have to wait.
func (w *waiter) try(ctx context.Context) (*Store, error) {
	var unfit error
	if w.Fitness != nil {
		unfit = w.Fitness()
	}
	leader, err := w.elect(ctx, unfit != nil)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		if w.failures++; w.failures == 1 {
			w.since = time.Now()
		}
		if hopeless(err) && !w.worked || w.hurry && w.failures == maxFailures {
			return nil, w.failed(err)
		}
		if w.failures >= maxFailures {
			w.tell(Wait{Err: err, Since: w.since})
		}
		return nil, nil
	}
	w.failures, w.worked = 0, true
	switch leader {
	case "":
		return nil, nil
	case w.candidate.leader:
		w.withdraw(ctx)
		return w.lead(ctx)
	}
	if w.hurry {
		return nil, w.failed(fmt.Errorf("%w: %s", store.ErrInUse, leaderOf(leader).Name))
	}
	w.tell(Wait{Leader: leaderOf(leader).Name, URL: leaderOf(leader).URL})
	if w.Fitness != nil {
		if err := w.announce(ctx, unfit); err != nil { // the leader misses this standby meanwhile, and says so
			w.Log.Debug("standby_not_announced", "err", err)
		}
	}
	return nil, nil
}

func (w *waiter) failed(err error) error { return &store.FileError{Path: "etcd " + w.Prefix, Err: err} }

// tell reports what we wait for, if it is something new.
func (w *waiter) tell(now Wait) {
	if now.Leader == w.told.Leader && (now.Err == nil) == (w.told.Err == nil) {
		return
	}
	w.told = now
	if now.Err != nil {
		w.Log.Warn("store_unavailable", "err", now.Err)
	} else {
		w.Log.Info("waiting", "leader", now.Leader)
	}
	if w.Waiting != nil {
		w.Waiting(now)
	}
}

// elect returns who leads. If nobody does, we try to, unless we are unfit and others may still come.
func (w *waiter) elect(ctx context.Context, unfit bool) (leader string, err error) {
	fresh := w.calls == nil
	if fresh {
		if w.calls, w.hangUp, err = w.dial(*w.Options); err != nil {
			return "", err
		}
	}
	if fresh || w.failures > 0 {
		if err := within(ctx, w.calls.Agree); err != nil {
			return "", err
		}
	}
	key := w.Prefix + leaderKey
	err = within(ctx, func(ctx context.Context) error {
		found, err := w.calls.Read(ctx, key, key+"\x00", 1)
		if len(found) > 0 {
			leader = found[0].value
		}
		return err
	})
	if err != nil || leader != "" {
		w.vacant = time.Time{}
		return leader, err
	}
	if w.vacant.IsZero() {
		w.vacant = time.Now()
	}
	if unfit && !w.hurry && time.Since(w.vacant) < courtesy {
		return "", nil
	}
	sent := wakeful.Now()
	err = within(ctx, func(ctx context.Context) error {
		id, err := w.calls.Grant(ctx, leaseTime)
		value, _ := json.Marshal(leaderDocument{ID: rand.Text(), Name: w.Name, URL: w.URL}) // texts never fail
		w.candidate = candidate{id: id, leader: string(value), sent: sent}
		return err
	})
	if err != nil {
		return "", err
	}
	err = within(ctx, func(ctx context.Context) error {
		put := change{pair: pair{key, w.candidate.leader}, lease: w.candidate.id}
		held, found, err := w.calls.Write(ctx, []pair{{key: key}}, []change{put})
		if leader = w.candidate.leader; err == nil && !held {
			leader = found[0]
		}
		return err
	})
	return leader, err
}

// within gives a call its time.
func within(ctx context.Context, call func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return call(ctx)
}

// lead loads the store. If we lose it meanwhile, there is an error only for those in a hurry.
func (w *waiter) lead(ctx context.Context) (*Store, error) {
	l := newLease(w.calls, w.candidate.id, w.candidate.leader, w.candidate.sent)
	stop := context.AfterFunc(ctx, func() { _ = l.lose(ctx.Err()) })
	s, err := store.New(&disk{lease: l, prefix: w.Prefix, close: w.hangUp})
	w.calls, w.hangUp = nil, nil // they belong to the store, which closes them
	switch {
	case !stop():
		if err == nil {
			_ = s.Close()
		}
		return nil, ctx.Err()
	case err == nil:
		w.Log.Info("leading", "name", w.Name)
		return &Store{Store: s, lease: l, prefix: w.Prefix}, nil
	case l.Err() != nil && !w.hurry:
		w.tell(Wait{Err: err, Since: time.Now()})
		return nil, nil
	}
	return nil, err
}

// leaderDocument is the value of the key leader.
type leaderDocument struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	URL  string `json:"url,omitempty"`
}

func leaderOf(leader string) (d leaderDocument) {
	_ = json.Unmarshal([]byte(leader), &d) // if somebody wrote something else, it has no name
	return d
}

func replacedBy(leader string) error {
	if leader == "" {
		return errors.New("this manager is no longer the leader")
	}
	return fmt.Errorf("manager %q leads", leaderOf(leader).Name)
}
