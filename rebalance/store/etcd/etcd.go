// Package etcd keeps a manager's store in etcd, for clusters with several managers. The manager
// that has the store open is the leader. [Open] waits until no other manager has the store open.
package etcd

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Options say where the store is in etcd, and identify the manager that opens it.
type Options struct {
	Endpoints []string // Endpoints are the URLs of etcd's members, such as https://10.0.2.1:2379.
	Prefix    string   // Prefix is put in front of all keys, such as /shearpin/prod.
	TLS       *tls.Config
	User      string // User and Password are the etcd login. Leave them empty if client certificates are enough.
	Password  string
	// Secrets can be set instead of TLS and Password, for credentials that may change. It is called
	// for each new connection.
	Secrets func() (*tls.Config, string, error)
	Name    string // Name is this manager's name, for display.
	URL     string // URL is where clients reach this manager when it is the leader. It may be empty.
	Log     *slog.Logger
	// Waiting is called whenever the reason for waiting changes. A manager waits while another
	// manager is the leader, or while etcd is unavailable.
	Waiting func(Wait)
	// Fitness returns an error if this manager is unfit to be the leader, and is called twice a
	// second. An unfit standby lets other standbys become leader first. Once this manager leads,
	// its cluster keeps calling the function, through [Store.Fitness]. If Fitness is nil, the
	// manager is always fit.
	Fitness func() error
	// Profile returns the information that this manager advertises to the others. It is called as
	// often as Fitness, and may be nil.
	//
	// If the profile's ID belongs to a manager that is barred from leading, [OpenNow] fails with
	// [ErrRetired]. [Open] blocks instead, so that the leader can see this manager and report it.
	Profile func() Profile
}

// Format prints only the prefix and the endpoints, because printing all fields would reveal the
// password.
func (o Options) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "%s in etcd at %v", o.Prefix, o.Endpoints)
}

// Wait describes why a manager is still waiting to become the leader.
type Wait struct {
	Leader string    // Leader is the name of the current leader, empty if none is known.
	URL    string    // URL is the leader's URL, if it has one.
	Err    error     // Err says why etcd is unavailable, if it is, or is [ErrRetired].
	Since  time.Time // Since is when the failure in Err began.
}

// Store is a store that keeps its data in etcd. Only the manager that is the leader has it open.
//
// A manager that loses the store's lease must exit within a second, because another manager is or
// will soon be the leader. Close gives up the lease.
type Store struct {
	store.Store
	*lease
	prefix  string
	options *Options
}

// Close implements [store.Store]. It releases the lease, so another manager can become
// the leader at once.
func (s *Store) Close() error { return s.Store.Close() }

// Open waits until no other manager has the store open, then loads the store and holds it as the
// leader. It gives up only if ctx ends, or on an error that waiting cannot fix.
func Open(ctx context.Context, o Options) (*Store, error) { return newWaiter(o, false).open(ctx) }

// OpenNow is like [Open], but does not wait, which suits one-off commands. If another manager has
// the store, it fails with a *[store.FileError] that wraps [store.ErrInUse]; it also fails if etcd
// can't be used.
func OpenNow(ctx context.Context, o Options) (*Store, error) {
	resolve.System.Await(ctx, o.Endpoints...)
	return newWaiter(o, true).open(ctx)
}

const (
	// pollInterval is the interval at which a standby checks who leads.
	pollInterval = 500 * time.Millisecond
	// maxFailures is how many calls must fail in a row before etcd is reported as unavailable. A
	// single failure may only mean that one of several endpoints is down.
	maxFailures = 3
)

// waiter opens a store. It polls etcd as a standby until this manager becomes the leader.
type waiter struct {
	*Options
	dial       func(Options) (calls, func() error, error)
	noWait     bool
	calls      calls
	timeouts   *timeouts
	disconnect func() error

	candidate candidate
	failures  int       // consecutive failures
	since     time.Time // time of the first of these failures
	reported  Wait
	// loggedIn means that etcd has accepted our login before. If the password stops working after
	// that, it is probably being changed, so we keep waiting instead of giving up.
	loggedIn bool
	// vacant is when we first saw that there is no leader; zero if there is one.
	vacant       time.Time
	announcement announcement
}

// candidate records our latest attempt to become the leader: the ID of its lease, and the value
// that we tried to write to the leader key. If etcd's reply is lost, we don't know whether the
// attempt has succeeded. The next poll finds out by comparing the leader key with this value.
type candidate struct {
	id     int64
	leader string
	sent   time.Time
}

func newWaiter(o Options, noWait bool) *waiter {
	o.Prefix = strings.TrimSuffix(o.Prefix, "/") + "/"
	o.Endpoints = slices.Clone(o.Endpoints)
	o.Log = task.GuardLog(o.Log)
	if o.Fitness == nil {
		o.Fitness = func() error { return nil }
	}
	if o.Profile == nil {
		o.Profile = func() Profile { return Profile{} }
	}
	w := &waiter{Options: &o, noWait: noWait, timeouts: &timeouts{}}
	w.dial = func(o Options) (calls, func() error, error) { return dial(o, w.timeouts) }
	return w
}

func (w *waiter) open(ctx context.Context) (*Store, error) {
	for {
		s, err := w.try(ctx)
		if s != nil || err != nil {
			if err != nil && w.disconnect != nil {
				w.withdraw(ctx)
				_ = w.disconnect()
			}
			return s, err
		}
		timing.Sleep(ctx, pollInterval) // if ctx has ended, try says so
	}
}

// try opens the store if no other manager holds it. It returns nil, nil if we have to keep waiting.
func (w *waiter) try(ctx context.Context) (*Store, error) {
	unfit, profile := w.Fitness(), w.Profile()
	leader, err := w.elect(ctx, profile, unfit != nil)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, ErrRetired) && w.noWait:
		return nil, w.handleFailure(err)
	case errors.Is(err, ErrRetired):
		w.failures = 0
		w.report(Wait{Err: err})
		w.announce(ctx, straysKey, profile, nil)
		return nil, nil
	case err != nil:
		w.failures++
		if w.failures == 1 {
			w.since = time.Now()
		}
		if (isPermanent(err) && !w.loggedIn) || (w.noWait && w.failures == maxFailures) {
			return nil, w.handleFailure(err)
		}
		if w.failures >= maxFailures {
			w.report(Wait{Err: err, Since: w.since})
		}
		return nil, nil
	}
	w.failures, w.loggedIn = 0, true
	switch leader {
	case "":
		return nil, nil
	case w.candidate.leader:
		return w.lead(ctx)
	}
	if w.noWait {
		return nil, w.handleFailure(fmt.Errorf("%w: %s", store.ErrInUse, leaderOf(leader).Name))
	}
	w.report(Wait{Leader: leaderOf(leader).Name, URL: leaderOf(leader).URL})
	w.announce(ctx, standbysKey, profile, unfit)
	return nil, nil
}

func (w *waiter) handleFailure(err error) error {
	return &store.FileError{Path: "etcd " + w.Prefix, Err: err}
}

// report reports the reason for waiting, if it has changed.
func (w *waiter) report(now Wait) {
	if now.Leader == w.reported.Leader && (now.Err == nil) == (w.reported.Err == nil) &&
		errors.Is(now.Err, ErrRetired) == errors.Is(w.reported.Err, ErrRetired) {
		return
	}
	w.reported = now
	if now.Err != nil {
		w.Log.Warn("store_unavailable", "err", now.Err)
	} else {
		w.Log.Info("waiting", "leader", now.Leader)
	}
	if w.Waiting != nil {
		w.Waiting(now)
	}
}

// elect finds out who the leader is, and returns the value of the leader key. If there is no
// leader, it tries to make this manager the leader.
//
// A manager whose [Options].Fitness check fails lets the other standbys go first. It only tries to
// become the leader once there has been none for [unfitDelay]. During that wait, elect returns "".
func (w *waiter) elect(ctx context.Context, profile Profile, unfit bool) (leader string, err error) {
	fresh := w.calls == nil
	if fresh {
		if w.calls, w.disconnect, err = w.dial(*w.Options); err != nil {
			return "", err
		}
	}
	if fresh || w.failures > 0 {
		if err := w.timeouts.run(ctx, w.calls.Agree); err != nil {
			return "", err
		}
	}
	if err := w.syncRetired(ctx, w.calls, w.timeouts, profile); err != nil {
		return "", err
	}
	key := w.Prefix + leaderKey
	err = w.timeouts.run(ctx, func(ctx context.Context) error {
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
	if unfit && !w.noWait && time.Since(w.vacant) < unfitDelay {
		return "", nil
	}
	return w.campaign(ctx, key)
}

// campaign tries to make this manager the leader, by creating the leader key with a new lease. It
// returns the key's value, which is another manager's if that manager was faster.
func (w *waiter) campaign(ctx context.Context, key string) (leader string, err error) {
	value, err := json.Marshal(leaderDocument{ID: rand.Text(), Name: w.Name, URL: w.URL})
	if err != nil {
		return "", err
	}
	sent := timing.BootTime()
	err = w.timeouts.run(ctx, func(ctx context.Context) error {
		id, err := w.calls.Grant(ctx, leaseTime)
		w.candidate = candidate{id: id, leader: string(value), sent: sent}
		return err
	})
	if err != nil {
		return "", err
	}
	// If etcd was slow to grant the lease, much of the lease's time may have passed already. Renew
	// it first, or it could expire during an equally slow write of the leader key.
	if now := timing.BootTime(); now.Sub(sent) > renewInterval {
		err := w.timeouts.runRenewal(ctx, func(ctx context.Context) error { return w.calls.KeepAliveOnce(ctx, w.candidate.id) })
		if err != nil {
			return "", err
		}
		w.candidate.sent = now
	}
	err = w.timeouts.run(ctx, func(ctx context.Context) error {
		put := change{pair: pair{key, w.candidate.leader}, lease: w.candidate.id}
		held, found, err := w.calls.Write(ctx, []pair{{key: key}}, []change{put})
		leader = w.candidate.leader
		if err == nil && !held {
			leader = found[0]
		}
		return err
	})
	return leader, err
}

// lead loads the store from etcd, after this manager has won the election.
//
// The lease may be lost during the load. If the caller is [Open], lead then returns nil, nil, so
// that Open goes back to waiting. If the caller is [OpenNow], lead returns the error.
func (w *waiter) lead(ctx context.Context) (*Store, error) {
	l := newLease(w.calls, w.timeouts, w.candidate, w.Log)
	w.withdraw(ctx)
	stop := context.AfterFunc(ctx, func() { _ = l.lose(ctx.Err()) })
	s, err := store.New(&disk{lease: l, prefix: w.Prefix, close: w.disconnect})
	w.calls, w.disconnect = nil, nil // they belong to the store, which closes them
	switch {
	case !stop():
		if err == nil {
			_ = s.Close()
		}
		return nil, ctx.Err()
	case err == nil:
		w.Log.Info("leading", "name", w.Name)
		opened := &Store{Store: s, lease: l, prefix: w.Prefix, options: w.Options}
		l.start(opened.watchRetirement)
		return opened, nil
	case l.Err() != nil && !w.noWait:
		w.report(Wait{Err: err, Since: time.Now()})
		return nil, nil
	}
	return nil, err
}

// leaderDocument is the value stored under the leader key.
type leaderDocument struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	URL  string `json:"url,omitempty"`
}

func leaderOf(leader string) (d leaderDocument) {
	_ = json.Unmarshal([]byte(leader), &d) // a value that doesn't parse has no name
	return d
}

func replacedBy(leader string) error {
	if leader == "" {
		return errors.New("this manager is no longer the leader")
	}
	return fmt.Errorf("manager %q leads", leaderOf(leader).Name)
}
