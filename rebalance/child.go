package rebalance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// childOpenTimeout is how long the manager of a [Child] may take to open. The supervisor waits
	// for that, so the timeout is the same as for the start of any other child.
	childOpenTimeout = actors.DefaultInitTimeout
	// childCloseTimeout is how long the manager of a [Child] may take to close.
	childCloseTimeout = 30 * time.Second
	// childShutdown is longer, so that the supervisor doesn't kill a child that is still closing.
	childShutdown = childCloseTimeout + 5*time.Second
)

var errChildOpenTimeout = fmt.Errorf("the manager has not opened within %v: %w", childOpenTimeout, context.DeadlineExceeded)

// Child returns a child spec that runs a manager under your own supervisor. It fails if the
// configuration is invalid.
//
// Each start calls [Open], and passes the new [Cluster] to ready before the next sibling starts.
// The function ready runs in the supervisor's process, so it must return soon. The start fails if
// Open takes more than 1 min, or if the supervisor is asked to stop meanwhile.
//
// If the manager stops by itself, the child exits with [Cluster.Err] as its reason. The restarted
// child has a new Cluster, and the old one fails with [ErrClosed]. So list the children that use
// the manager after this one, under the strategy [supervisor.RestForOne].
//
// To stop the child, the supervisor calls [Cluster.Close], which gets 30 s. Don't call it yourself.
//
// A restarted manager continues as the previous one was. It has the configuration that
// [Cluster.Reconfigure] has last applied, and the members that the store lists: [Config].Nodes and
// [Config].Supersede only apply until the first start has succeeded.
//
// If [Config].Log or [Config].ActorSystem is nil, the manager uses the supervisor's.
// [supervisor.Tree] lists the manager's processes below the child.
//
// All starts use the same store. Close it after the supervisor has exited. If [Config].Store is
// nil, the state is kept in memory across restarts. A store in etcd is useless once its manager has
// lost the lease, so a program with standby managers has to call Open itself.
//
// Child refuses [Management].Listener, because a restart would find that listener closed.
func Child(id string, config Config, ready func(*Cluster)) (supervisor.ChildSpec, error) {
	if config.Management.Listener != nil {
		reason := errors.New("can't be used again after a restart: set Listen")
		return supervisor.ChildSpec{}, &ManagementError{Field: "Listener", Err: reason}
	}
	withoutPeers := config
	withoutPeers.Peers = nil // checking it means calling it, which may block
	// Leave the defaults to Open, which treats some limits differently if they aren't set.
	if _, err := settings.Check(withoutPeers); err != nil {
		return supervisor.ChildSpec{}, err
	}
	if config.Store == nil {
		config.Store = volatileStore{store.NewMemory()}
	}
	m := &managerChild{id: id, ready: ready, running: make(chan struct{}, 1)}
	m.config.Store(new(settings.Clone(config)))
	return supervisor.ChildSpec{ID: id, Start: m.start, Type: supervisor.TypeSupervisor, Shutdown: supervisor.After(childShutdown)}, nil
}

// volatileStore is a store that the library has made because the configuration has none.
type volatileStore struct{ store.Store }

// managerChild opens a manager for each start of a [Child].
type managerChild struct {
	id     string
	ready  func(*Cluster)
	config atomic.Pointer[Config]
	// running is a semaphore that is held while a manager is open, and guards hasOpened. A child
	// that was killed may still be closing its manager when the supervisor restarts it.
	running   chan struct{}
	hasOpened bool
}

func (m *managerChild) start(parent *actors.Context) (pid *actors.PID, err error) {
	ctx, cancel := parent.UntilStop()
	defer cancel()
	select {
	case m.running <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-time.After(childShutdown):
		return nil, fmt.Errorf("rebalance: the previous manager of the child %q is still open", m.id)
	}
	var manager *Cluster
	release := sync.OnceValue(func() error {
		defer func() { <-m.running }()
		if manager == nil {
			return nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), childCloseTimeout)
		defer cancel()
		return manager.Close(ctx)
	})
	defer func() { // ready may panic
		if pid == nil {
			err = errors.Join(err, release())
		}
	}()
	if manager, err = m.open(ctx, parent); err != nil {
		return nil, err
	}
	m.ready(manager)
	return parent.StartLink(&managerProcess{manager: manager, release: release, stop: make(chan struct{})}, actors.WithKind("manager"))
}

// open opens a manager for the given supervisor.
func (m *managerChild) open(ctx context.Context, parent *actors.Context) (*Cluster, error) {
	config := *m.config.Load()
	config.Log = cmp.Or(config.Log, supervisor.LogOf(parent))
	if config.ActorSystem == nil {
		config.ActorSystem = parent.System().ActorSystem()
	}
	configured := config.Nodes
	if m.hasOpened {
		// The list may have nodes that were removed since, or that Reconfigure has refused.
		config.Nodes, config.Supersede = nil, false
	}
	ctx, cancel := context.WithTimeoutCause(ctx, childOpenTimeout, errChildOpenTimeout)
	defer cancel()
	manager, err := Open(ctx, config)
	if err != nil {
		return nil, err
	}
	manager.owner.configured = configured // they still count as evidence of whose store it is
	manager.reconfigured, m.hasOpened = new(m.remember), true
	return manager, nil
}

// remember keeps a configuration that [Cluster.Reconfigure] has applied for the next start, except
// for the fields that Reconfigure ignores.
func (m *managerChild) remember(config Config) {
	was := m.config.Load()
	config.Store, config.Log, config.Metrics, config.ActorSystem = was.Store, was.Log, was.Metrics, was.ActorSystem
	config.Dial, config.LookupHost, config.Management.Listener = was.Dial, was.LookupHost, nil
	m.config.Store(new(settings.Clone(config)))
}

// managerProcess stands for an open manager in the program's tree.
type managerProcess struct {
	actors.Base
	manager *Cluster
	// release closes the manager.
	release func() error
	// stop is closed at the first request to stop, whose reason is stopReason.
	stop       chan struct{}
	stopReason error
}

// managerClosed says that the manager has been closed, and what went wrong.
type managerClosed struct{ err error }

func (p *managerProcess) Init(c *actors.Context) error {
	c.TrapExits()
	c.Go(func(life context.Context) any {
		select {
		case <-p.stop:
		case <-life.Done():
		case <-p.manager.Done():
		}
		closing := p.release()
		return managerClosed{cmp.Or(p.manager.Err(), closing)}
	})
	return nil
}

// HandleCall passes requests on to the manager's top supervisor, so that [supervisor.Tree] finds
// the manager's processes.
func (p *managerProcess) HandleCall(c *actors.Context, from actors.From, msg any) error {
	c.Go(func(life context.Context) any {
		if answer, err := p.manager.root.Call(life, msg); err != nil {
			from.Fail(err)
		} else {
			from.Reply(answer)
		}
		return nil
	})
	return nil
}

func (p *managerProcess) HandleStop(_ *actors.Context, reason error) error {
	if p.stopReason == nil {
		p.stopReason = reason
		close(p.stop)
	}
	return nil
}

func (p *managerProcess) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case managerClosed:
		return cmp.Or(msg.err, p.stopReason, actors.Normal)
	case actors.Exit:
		if errors.Is(msg.Reason, actors.Normal) {
			return nil
		}
		return p.HandleStop(c, msg.Reason)
	}
	return p.Base.HandleInfo(c, msg)
}
