package rebalance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// childCloseTimeout is how long the manager of a [Child] may take to close.
	childCloseTimeout = 30 * time.Second
	// childShutdown is longer, so that the supervisor doesn't kill a child that is still closing.
	childShutdown = childCloseTimeout + 5*time.Second
)

// Child returns a child spec that runs a manager under your own supervisor. It fails if the
// configuration is invalid.
//
// Each start calls [Open], and passes the new [Cluster] to ready before the next sibling starts.
// The function ready runs in the supervisor's process, so it must return soon. If the manager stops
// by itself, the child exits with [Cluster.Err] as its reason. The restarted child has a new
// Cluster, and the old one fails with [ErrClosed]. So list the children that use the manager after
// this one, under the strategy [supervisor.RestForOne].
//
// To stop the child, the supervisor calls [Cluster.Close], which gets 30 s. Don't call it yourself.
//
// All starts use the same store. Close it after the supervisor has exited. If [Config].Store is
// nil, the state is kept in memory across restarts. [Config].Supersede only applies until the first
// start has succeeded. A store in etcd is useless once its manager has lost the lease, so a program
// with standby managers has to call Open itself.
//
// Child refuses [Management].Listener, because a restart would find that listener closed.
func Child(id string, config Config, ready func(*Cluster)) (supervisor.ChildSpec, error) {
	if config.Management.Listener != nil {
		reason := errors.New("can't be used again after a restart: set Listen")
		return supervisor.ChildSpec{}, &ManagementError{Field: "Listener", Err: reason}
	}
	config, err := checkChild(config)
	if err != nil {
		return supervisor.ChildSpec{}, err
	}
	m := &managerChild{id: id, config: config, ready: ready, running: make(chan struct{}, 1)}
	return supervisor.ChildSpec{ID: id, Start: m.start, Shutdown: supervisor.After(childShutdown)}, nil
}

// checkChild checks the configuration of a [Child], and returns the one to open. It leaves the
// defaults to [Open], which treats some limits differently if they aren't set.
func checkChild(config Config) (Config, error) {
	withoutPeers := config
	withoutPeers.Peers = nil // checking it means calling it, which may block
	checked, err := settings.Check(withoutPeers)
	config.Nodes, config.Mechanisms, config.DiskSpace = checked.Nodes, checked.Mechanisms, checked.DiskSpace // these are copies
	if config.Store == nil {
		config.Store = volatileStore{store.NewMemory()}
	}
	return config, err
}

// volatileStore is a store that the library has made because the configuration has none.
type volatileStore struct{ store.Store }

// managerChild opens a manager for each start of a [Child].
type managerChild struct {
	id    string
	ready func(*Cluster)
	// running is a semaphore that is held while a manager is open, and guards config. A child that
	// was killed may still be closing its manager when the supervisor restarts it.
	running chan struct{}
	config  Config
}

func (m *managerChild) start(parent *actors.Context) (pid *actors.PID, err error) {
	select {
	case m.running <- struct{}{}:
	case <-parent.Ctx().Done():
		return nil, context.Cause(parent.Ctx())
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
	if manager, err = Open(parent.Ctx(), m.config); err != nil {
		return nil, err
	}
	m.config.Supersede = false
	m.ready(manager)
	return supervisor.Func(m.id, func(ctx context.Context) error {
		select {
		case <-ctx.Done():
		case <-manager.Done():
		}
		closing := release()
		return cmp.Or(manager.Err(), closing)
	}, actors.WithKind("manager")).Start(parent)
}
