// Package serve runs a manager: it opens the store and the cluster, which brings up replication and the janitor, and
// serves the control API over HTTP.
package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/page"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// Manager is a running manager, from [Start] to [Manager.Close].
type Manager struct {
	// config is the file as it was at the start; configuration has it as it is now.
	config        *config.Config
	configuration *configuration
	// level is the log level; nil if it cannot change.
	level    *slog.LevelVar
	log      *slog.Logger
	tail     *tail
	registry *prometheus.Registry

	cluster      *rebalance.Cluster
	closeCluster func(ctx context.Context) error
	live         *page.Live
	// leads is closed when the cluster is open. Until then, only the code that waits for leadership may access the cluster.
	leads   chan struct{}
	leading sync.WaitGroup
	// obstacle is why this manager does not lead, nil if it is about to.
	obstacle atomic.Pointer[obstacle]
	// over means that another manager leads or should lead. grown means that nodes and buckets of the configuration are ignored from now on.
	over  atomic.Bool
	grown bool
	// lost reports whether this manager has lost its store. A rebalance may fail for that reason before the field over is set.
	lost func() bool
	// managers is nil unless this manager leads, with its store in etcd.
	managers atomic.Pointer[surveyed]
	files    ownFiles
	// lostButAnswering is as in client.Managers, or nil.
	lostButAnswering atomic.Pointer[[]rebalance.Node]
	// filled tells the next leader that the buckets of the configuration have all been created.
	filled func(ctx context.Context) error

	// diagnosing has an entry for each part of a bug report that is being written.
	diagnosing chan struct{}
	// access is for callers over TCP.
	access    atomic.Pointer[access]
	strangers strangers
	servers   []*http.Server
	listeners []net.Listener
	// life ends when the manager closes, and with it every request.
	life   context.Context //nolint:containedctx // of the background work and of all requests
	end    context.CancelFunc
	work   sync.WaitGroup
	failed chan error

	// closing is closed when Close begins, ready when all buckets of the configuration exist and all nodes have been asked.
	closing, ready chan struct{}
	// creating is nil if no bucket is left to be created.
	creating   atomic.Pointer[creating]
	allCreated sync.Once
	// starts counts rebalances being started, streams the clients that follow one. Neither grows once closing is
	// closed.
	starts, streams sync.WaitGroup

	mu        sync.Mutex // keeps the wait groups from growing once closing is closed
	followers map[string]*follower
	// stopCreating ends the creation of buckets, and creation is closed when it has ended.
	stopCreating context.CancelFunc
	creation     chan struct{}
}

// Start opens everything in the configuration and returns when the control API is up. It does not wait for the nodes. With etcd the manager may not lead
// yet. If another manager has the store open, the error wraps store.ErrInUse. level is the log level, which a reload may change; it may be nil.
func Start(ctx context.Context, c *config.Config, log *slog.Logger, level *slog.LevelVar) (*Manager, error) {
	log, tail := keepTail(ctx, log)
	m := &Manager{
		config: c, configuration: newConfiguration(c), log: log.With("part", "serve"), registry: prometheus.NewRegistry(), failed: make(chan error, 3),
		level: level, tail: tail, diagnosing: make(chan struct{}, 4),
		filled: func(context.Context) error { return nil }, lost: func() bool { return false },
		leads: make(chan struct{}), closing: make(chan struct{}), ready: make(chan struct{}), followers: map[string]*follower{},
	}
	m.life, m.end = context.WithCancel(context.WithoutCancel(ctx))
	if err := m.start(ctx, log); err != nil {
		return nil, errors.Join(err, m.release(ctx))
	}
	return m, nil
}

func (m *Manager) start(ctx context.Context, log *slog.Logger) error {
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), m.leaderMetric())
	m.registry.MustRegister(append(m.managerMetrics(), config.ExpiryMetric(m.expiries))...)
	if m.config.Etcd != nil {
		return m.startWaiting(ctx, log)
	}
	options, kept, err := openStore(ctx, m.config, log)
	if err != nil {
		return err
	}
	doors, err := m.listen(ctx)
	if err == nil { // open the cluster last, so that a second manager fails before it touches a node
		options.Metrics = m.registry
		m.cluster, m.closeCluster, err = openCluster(ctx, options, kept)
	} else {
		err = errors.Join(err, kept.Close())
	}
	if err != nil {
		closeDoors(doors)
		return err
	}
	m.manage(ctx, m.config.BucketConfigs())
	for _, d := range doors {
		m.serve(d)
	}
	return nil
}

// manage starts serving requests about the newly opened cluster, and starts creating buckets.
func (m *Manager) manage(ctx context.Context, buckets []rebalance.BucketConfig) {
	m.live = m.newLive()
	m.cluster.Events().Hear(m.live.Recent.Hear) // subscribed for the cluster's lifetime
	m.cluster.ReplicationEvents().Hear(m.live.Recent.HearReplication)
	m.cluster.Events().Hear(m.live.History.Hear)
	m.work.Go(func() { m.live.History.Record(m.life, m.cluster.Status, m.cluster.NodeStatuses) })
	close(m.leads)
	m.logDifferences(ctx)
	m.create(buckets) //nolint:contextcheck // it goes on afterwards
	m.work.Go(m.watchCluster)
}

// leaderMetric is 1 while this manager leads.
func (m *Manager) leaderMetric() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "shearpin_leader", Help: "Whether this manager leads the cluster.",
	}, func() float64 {
		if closed(m.leads) && !closed(m.closing) && !m.over.Load() {
			return 1
		}
		return 0
	})
}

// Open opens the configured cluster and its store; closeAll closes both. If another manager has the store open, the
// error wraps store.ErrInUse.
func Open(ctx context.Context, c *config.Config, log *slog.Logger, tune ...func(*rebalance.Config)) (
	cluster *rebalance.Cluster, closeAll func(ctx context.Context) error, err error,
) {
	options, kept, err := openStore(ctx, c, log)
	if err != nil {
		return nil, nil, err
	}
	for _, change := range tune {
		change(&options)
	}
	return openCluster(ctx, options, kept)
}

func openStore(ctx context.Context, c *config.Config, log *slog.Logger) (options rebalance.Config, kept store.Store, err error) {
	if options, err = c.Cluster(log); err != nil {
		return options, nil, err
	}
	if kept, err = OpenStore(ctx, c, log); err != nil {
		return options, nil, fmt.Errorf("store: %w", err)
	}
	if err := nodes.CheckOwner(ctx, kept, options.Name, options.Nodes); err != nil {
		return options, nil, errors.Join(err, kept.Close())
	}
	if c.Etcd != nil {
		untouched, err := store.Untouched(ctx, kept)
		if err != nil {
			return options, nil, errors.Join(err, kept.Close())
		}
		if !untouched {
			options.Nodes = nil
		}
	}
	return options, kept, nil
}

// OpenStore opens the configured store. If a manager has it open, the error wraps store.ErrInUse.
func OpenStore(ctx context.Context, c *config.Config, log *slog.Logger) (store.Store, error) {
	if c.Etcd == nil {
		return store.OpenFile(c.Resolve(c.Store))
	}
	options, err := c.EtcdOptions(log)
	if err != nil {
		return nil, err
	}
	kept, err := etcd.OpenNow(ctx, options)
	if err != nil { // a nil *etcd.Store would not be a nil Store
		return nil, err
	}
	return kept, nil
}

// openCluster opens the cluster on a store, and closes the store if that fails.
func openCluster(ctx context.Context, options rebalance.Config, kept store.Store) (
	cluster *rebalance.Cluster, closeAll func(ctx context.Context) error, err error,
) {
	options.Store = kept
	cluster, err = rebalance.Open(ctx, options)
	if err != nil {
		return nil, nil, errors.Join(err, kept.Close())
	}
	return cluster, closer(cluster, kept), nil
}

// closer closes a cluster, and then its store: only after that may another manager open it.
func closer(cluster *rebalance.Cluster, kept store.Store) func(context.Context) error {
	return func(ctx context.Context) error { return errors.Join(cluster.Close(ctx), kept.Close()) }
}

// entrance is a listener of the control API, with its handler.
type entrance struct {
	net.Listener
	door *door
}

// closeDoors closes listeners that have not been served yet.
func closeDoors(doors []entrance) {
	for _, d := range doors {
		_ = d.Close()
	}
}

// listen opens the listeners of the control API. Connections queue until they are served.
func (m *Manager) listen(ctx context.Context) (all []entrance, err error) {
	handler := m.handler()
	c := m.config.Control
	if c.Socket != "" {
		listener, err := listenSocket(ctx, m.config.Resolve(c.Socket))
		if err != nil {
			return all, err
		}
		m.work.Go(func() { listener.keep(m.life, m.log) })
		all = append(all, entrance{listener, newDoor(handler)})
	}
	if c.Listen != "" {
		if err := m.loadAccess(m.config); err != nil {
			return all, err
		}
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", c.Listen)
		if err != nil {
			return all, fmt.Errorf("control: %w", err)
		}
		door := newDoor(handler)
		door.access, door.anyHost = &m.access, c.Anywhere || c.TLS != nil
		all = append(all, entrance{m.encrypted(listener), door})
	}
	return all, nil
}

// serve serves one address until the manager closes.
func (m *Manager) serve(at entrance) {
	server := web.NewServer(at.door)
	server.ErrorLog = slog.NewLogLogger(serverLog{m.log.Handler()}, slog.LevelWarn)
	server.BaseContext = func(net.Listener) context.Context { return m.life }
	server.ConnContext = greet
	m.servers, m.listeners = append(m.servers, server), append(m.listeners, at.Listener)
	m.work.Go(func() {
		if err := server.Serve(at.Listener); !errors.Is(err, http.ErrServerClosed) {
			m.fail(fmt.Errorf("control: %w", err))
		}
	})
}

// fail reports that the manager cannot go on.
func (m *Manager) fail(err error) {
	select {
	case m.failed <- err:
	default: // the first errors are enough
	}
}

// Failed delivers an error if the manager cannot go on. It still has to be closed.
func (m *Manager) Failed() <-chan error { return m.failed }

// Ready is closed when all buckets of the configuration exist.
func (m *Manager) Ready() <-chan struct{} { return m.ready }

// Socket is the absolute path of the unix socket; empty if there is none.
func (m *Manager) Socket() string {
	path := m.config.Resolve(m.config.Control.Socket)
	if whole, err := filepath.Abs(path); err == nil && path != "" {
		return whole
	}
	return path
}

// Addr is the host:port of the TCP listener; empty if there is none.
func (m *Manager) Addr() string {
	for _, l := range m.listeners {
		if l.Addr().Network() == "tcp" {
			return l.Addr().String()
		}
	}
	return ""
}

// watchCluster notices when the cluster's supervision tree ends by itself.
func (m *Manager) watchCluster() {
	select {
	case <-m.cluster.Done():
		m.fail(fmt.Errorf("the manager stopped because its top-level supervisor exited: %w", m.cluster.Err()))
	case <-m.closing:
	}
}

// Pauses between attempts to create a bucket.
const (
	firstPause = 200 * time.Millisecond
	lastPause  = 5 * time.Second
)

// errMaintenance means that buckets aren't created automatically, because a maintenance window is open.
var errMaintenance = errors.New("there is a maintenance")

// createBucketOf creates a bucket of the configuration. One that exists is fine, even if it could not be created now.
func (m *Manager) createBucketOf(ctx context.Context, bucket rebalance.BucketConfig) error {
	obstacle := checkQuota(bucket.QuotaBytes)
	if m.cluster.Maintenance() != nil {
		obstacle = errMaintenance
	}
	if obstacle == nil {
		return m.cluster.CreateBucket(ctx, bucket)
	}
	_, err := m.cluster.Map(ctx, bucket.Name)
	if errors.Is(err, store.ErrNotFound) {
		return obstacle
	}
	return err
}

// create begins to create missing buckets. Those of an earlier call that are still missing are forgotten.
func (m *Manager) create(buckets []rebalance.BucketConfig) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopCreating != nil {
		m.stopCreating()
	}
	ctx, stop := context.WithCancel(m.life)
	before, ended := m.creation, make(chan struct{})
	m.stopCreating, m.creation = stop, ended
	m.work.Go(func() {
		defer close(ended)
		defer stop()
		if before != nil {
			<-before
		}
		if m.createBuckets(ctx, buckets) {
			m.creating.Store(nil)
			m.awaitNodes()
			m.allCreated.Do(func() { close(m.ready) })
		}
	})
}

// isCreating reports whether buckets of the configuration may still be missing.
func (m *Manager) isCreating() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !closed(m.creation)
}

// createBuckets creates missing buckets, each as soon as all nodes allow it. It reports whether all of them exist.
func (m *Manager) createBuckets(ctx context.Context, buckets []rebalance.BucketConfig) bool {
	for i, bucket := range buckets {
		said := ""
		m.creating.Store(&creating{bucket: bucket.Name})
		for pause := firstPause; ; pause = min(2*pause, lastPause) {
			err := m.createBucketOf(ctx, bucket)
			if errors.Is(err, store.ErrConflict) {
				err = nil
			}
			if err == nil && i == len(buckets)-1 {
				err = m.filled(ctx)
			}
			if err == nil {
				break
			}
			if ctx.Err() != nil {
				return false
			}
			var taken *rebalance.BucketTakenError
			if errors.As(err, &taken) && !closed(m.ready) {
				m.fail(err) // two managers must not manage the same nodes
				return false
			}
			m.creating.Store(&creating{bucket.Name, err})
			if text := err.Error(); text != said {
				said = text
				m.log.Warn("bucket_not_created", "bucket", bucket.Name, "err", err)
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return false
			}
		}
	}
	return true
}

// Close stops a running rebalance unless the next manager will resume it, answers pending requests as far as possible, and closes everything. The nodes
// are left as they are. Whatever is still open when ctx ends is abandoned.
func (m *Manager) Close(ctx context.Context) error {
	m.shut(ctx)
	if m.config.Etcd != nil || m.cluster.ResumesRebalances() {
		return m.release(ctx) // clients that follow the rebalance switch to the next manager
	}
	m.stopRebalance(ctx)
	telling, cancel := context.WithTimeout(ctx, tellLimit)
	defer cancel()
	_ = wait(telling, &m.streams) // clients that are too slow do not get the report
	return m.release(ctx)
}

// shut prevents new rebalances. One that is being started has started when shut returns, unless ctx ends first.
func (m *Manager) shut(ctx context.Context) {
	m.mu.Lock()
	if !closed(m.closing) {
		close(m.closing)
	}
	m.mu.Unlock()
	_ = wait(ctx, &m.starts) // if ctx ends first, it is cancelled with all other requests
}

// enter adds one to group, unless the manager is closing. After a true result, the caller must call Done.
func (m *Manager) enter(group *sync.WaitGroup) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if closed(m.closing) {
		return false
	}
	group.Add(1)
	return true
}

// tellLimit is how long clients that follow a rebalance have to fetch its report when the manager closes.
const tellLimit = 5 * time.Second

// wait waits for group or ctx.
func wait(ctx context.Context, group *sync.WaitGroup) error {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		group.Wait()
	}()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stopRebalance stops the running rebalance, if there is one.
func (m *Manager) stopRebalance(ctx context.Context) {
	run := m.cluster.CurrentRun()
	if run == nil {
		return
	}
	m.log.Info("rebalance_stopping", "rebalance", run.ID())
	if err := run.Stop(ctx); err != nil {
		m.log.Warn("rebalance_not_stopped", "rebalance", run.ID(), "err", err)
	}
}

// release closes whatever is open.
func (m *Manager) release(ctx context.Context) error {
	m.end()
	var errs []error
	for _, server := range m.servers {
		if err := server.Shutdown(ctx); err != nil {
			errs = append(errs, server.Close())
		}
	}
	if err := wait(ctx, &m.leading); err != nil {
		return errors.Join(append(errs, err)...)
	}
	if m.cluster != nil {
		errs = append(errs, m.closeCluster(ctx))
	}
	errs = append(errs, wait(ctx, &m.work))
	return errors.Join(errs...)
}
