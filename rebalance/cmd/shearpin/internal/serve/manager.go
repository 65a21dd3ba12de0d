// Package serve runs a manager: it opens the store and the cluster, which brings up replication and
// the janitor, and serves the control API over HTTP.
package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/page"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Manager is a running manager, from [Start] to [Manager.Close].
type Manager struct {
	// config is the file as it was at the start; configuration has the result of the latest reload.
	config        *config.Config
	configuration *configuration
	// level is the log level; nil if it cannot change.
	level    *slog.LevelVar
	log      *slog.Logger
	tail     *tail
	registry *prometheus.Registry

	cluster *rebalance.Cluster
	store   store.Store
	live    *page.Live
	// The channel leads is closed once this manager has become the leader, and has set the three
	// fields above. Until then, only the code that waits for leadership may access those fields.
	leads   chan struct{}
	leading sync.WaitGroup
	// obstacle is the reason why this manager is not the leader; nil if it is about to
	// become the leader.
	obstacle atomic.Pointer[obstacle]
	// steppingDown means that another manager leads or should lead.
	steppingDown atomic.Bool
	// seeded means that an earlier leader has populated the store in etcd, so the configuration's
	// nodes and buckets are ignored.
	seeded bool
	// relisted maps the name of a deleted bucket to its UUID, if a reload has since found the name
	// newly listed in the configuration.
	relisted sync.Map
	// managers is the latest survey of the standbys and etcd. It is nil unless this manager is the
	// leader and its store is in etcd.
	managers atomic.Pointer[surveyResult]
	files    ownFiles
	// lostButAnswering lists the machines that a recovery has declared lost, but whose addresses
	// still accept connections. It is nil while no lost machines are being watched.
	lostButAnswering atomic.Pointer[[]rebalance.Node]
	// standbyCertificates lists the standby managers' certificate chains that expire soon.
	// etcdCertificates lists the chains that etcd's members have presented, whatever their expiry.
	// Both are nil unless this manager is the leader and its store is in etcd.
	standbyCertificates atomic.Pointer[[]client.ManagerCertificate]
	etcdCertificates    atomic.Pointer[[]cluster.CertificateExpiry]

	// throttling is held while a request edits the throttle.
	throttling sync.Mutex
	// diagnosing is a semaphore that limits concurrent requests for diagnostics, because each can
	// use a lot of memory.
	diagnosing chan struct{}
	// access holds the tokens and the TLS configuration for callers over TCP.
	access      atomic.Pointer[access]
	wrongTokens wrongTokenLog
	servers     []*http.Server
	// addr is the address of the TCP listener, if there is one.
	addr string
	// life is cancelled when the manager closes, which also cancels every request.
	life       context.Context
	end        context.CancelFunc
	background sync.WaitGroup
	failed     chan error

	// closing is closed when Close begins. ready is closed when all configured buckets exist, and
	// the state of each node is known.
	closing, ready chan struct{}
	// creating is the configured bucket that is being created; nil if none is left.
	creating   atomic.Pointer[pendingBucket]
	allCreated sync.Once
	// starts and streams let Close wait for work in progress. The first counts the calls that are
	// reloading the configuration or starting a rebalance. The second counts the clients that are
	// receiving a rebalance's progress.
	starts, streams sync.WaitGroup

	mu        sync.Mutex // keeps the wait groups from growing once closing is closed
	followers map[string]*follower
	// stopCreating cancels the goroutine that creates buckets. creationDone is closed when that
	// goroutine has exited.
	stopCreating context.CancelFunc
	creationDone chan struct{}
}

// Start opens everything in the configuration and returns when the control API is up. It does not
// wait for the nodes. With etcd the manager may not lead yet. If another manager has the store
// open, the error wraps store.ErrInUse. level is the log level, which a reload may change; it may
// be nil.
func Start(ctx context.Context, c *config.Config, log *slog.Logger, level *slog.LevelVar) (*Manager, error) {
	log, tail := keepTail(ctx, log)
	m := &Manager{
		config: c, configuration: newConfiguration(c), log: log.With("part", "serve"),
		registry: prometheus.NewRegistry(), failed: make(chan error, 3),
		level: level, tail: tail, diagnosing: make(chan struct{}, 4),
		leads: make(chan struct{}), closing: make(chan struct{}), ready: make(chan struct{}), followers: map[string]*follower{},
	}
	m.life, m.end = context.WithCancel(context.WithoutCancel(ctx))
	if err := m.start(ctx, log); err != nil {
		return nil, errors.Join(err, m.release(ctx))
	}
	return m, nil
}

func (m *Manager) start(ctx context.Context, log *slog.Logger) error {
	m.registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), m.leaderMetric())
	m.registry.MustRegister(append(m.managerMetrics(), config.ExpiryMetric(m.expiries))...)
	if m.config.Etcd != nil {
		return m.startStandby(ctx, log)
	}
	options, err := openStore(ctx, m.config, log)
	if err != nil {
		return err
	}
	guards, err := m.listen(ctx)
	if err == nil { // open the cluster last, so that a second manager fails before it touches a node
		options.Metrics, m.store = m.registry, options.Store
		m.cluster, err = rebalance.Open(ctx, options)
	}
	if err != nil {
		closeListeners(guards)
		return errors.Join(err, options.Store.Close())
	}
	m.manage(ctx, m.config.BucketConfigs())
	m.serve(guards)
	return nil
}

// manage starts serving requests about the newly opened cluster, and starts creating buckets.
func (m *Manager) manage(ctx context.Context, buckets []rebalance.BucketConfig) {
	m.live = m.newLive()
	m.cluster.Events().Hear(m.live.Recent.RecordEvent) // subscribed for the cluster's lifetime
	m.cluster.ReplicationEvents().Hear(m.live.Recent.RecordReplication)
	m.cluster.Events().Hear(m.live.History.RecordEvent)
	m.background.Go(func() { m.live.History.Record(m.life, m.cluster.Status, m.cluster.NodeStatuses) })
	close(m.leads)
	m.logDifferences(ctx)
	m.startCreating(buckets) //nolint:contextcheck // the work outlasts this call
	m.background.Go(m.watchCluster)
}

// leaderMetric is 1 while this manager leads.
func (m *Manager) leaderMetric() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "shearpin_leader", Help: "Whether this manager leads the cluster.",
	}, func() float64 {
		if isClosed(m.leads) && !isClosed(m.closing) && !m.steppingDown.Load() {
			return 1
		}
		return 0
	})
}

// fail reports that the manager cannot continue.
func (m *Manager) fail(err error) {
	select {
	case m.failed <- err:
	default: // the first errors are enough
	}
}

// Failed delivers an error if the manager cannot continue. The caller must still close the manager.
func (m *Manager) Failed() <-chan error { return m.failed }

// Socket is the absolute path of the unix socket; empty if there is none.
func (m *Manager) Socket() string {
	path := m.config.Resolve(m.config.Control.Socket)
	if whole, err := filepath.Abs(path); err == nil && path != "" {
		return whole
	}
	return path
}

// Addr is the host:port of the TCP listener; empty if there is none.
func (m *Manager) Addr() string { return m.addr }

// watchCluster notices when the cluster's supervision tree ends by itself.
func (m *Manager) watchCluster() {
	select {
	case <-m.cluster.Done():
		if err := m.cluster.Err(); errors.Is(err, rebalance.ErrSteppingDown) {
			m.stepDown(err)
			return
		}
		m.fail(fmt.Errorf("the manager stopped because its top-level supervisor exited: %w", m.cluster.Err()))
	case <-m.closing:
	}
}

// Close stops a running rebalance unless the next manager will resume it, answers pending requests
// as far as possible, and closes everything. The nodes are left as they are. Whatever is still open
// when ctx ends is abandoned.
func (m *Manager) Close(ctx context.Context) error {
	m.beginClose(ctx)
	if m.config.Etcd != nil || m.cluster.ResumesRebalances() {
		return m.release(ctx) // clients that follow the rebalance switch to the next manager
	}
	m.stopRebalance(ctx)
	reporting, cancel := context.WithTimeout(ctx, lastReportTimeout)
	defer cancel()
	_ = wait(reporting, &m.streams) // clients that are too slow do not get the report
	return m.release(ctx)
}

// beginClose prevents new rebalances, and waits for those that are being started, or
// until ctx ends.
func (m *Manager) beginClose(ctx context.Context) {
	m.mu.Lock()
	if !isClosed(m.closing) {
		close(m.closing)
	}
	m.mu.Unlock()
	_ = wait(ctx, &m.starts) // if ctx ends first, they are cancelled with all other requests
}

// enter adds one to group, unless the manager is closing. After a true result, the
// caller must call Done.
func (m *Manager) enter(group *sync.WaitGroup) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if isClosed(m.closing) {
		return false
	}
	group.Add(1)
	return true
}

// lastReportTimeout is how long clients that follow a rebalance have to fetch its report when the
// manager closes.
const lastReportTimeout = 5 * time.Second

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

// release closes all open resources.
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
		errs = append(errs, m.cluster.Close(ctx), m.store.Close()) // the store last, because another manager may then open it
	}
	errs = append(errs, wait(ctx, &m.background))
	return errors.Join(errs...)
}
