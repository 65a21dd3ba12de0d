package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// With etcd there are several managers, and the one that holds the store leads. The others are
// standbys, which answer probes and refuse commands. A former leader never becomes a standby again:
// it exits, so that none of its state is left over.

// openFailureDelay is how long a new leader waits before giving up its lease if it fails to open
// the cluster. Without the delay, one manager after another would take over and fail in quick
// succession.
const openFailureDelay = 10 * time.Second

// startStandby answers on the control API at once, and opens the cluster as soon as
// this manager leads.
func (m *Manager) startStandby(ctx context.Context, log *slog.Logger) error {
	options, err := m.config.EtcdOptions(log)
	if err != nil {
		return err
	}
	options.URL = ownURL(ctx, m.config, net.InterfaceAddrs, log)
	options.Fitness = m.checkFitness
	options.Profile = m.profile
	options.Waiting = func(w etcd.Wait) {
		now := &obstacle{text: w.Leader + " leads the cluster", leader: w.URL}
		switch listed := m.configuration.current().Managers; {
		case errors.Is(w.Err, etcd.ErrRetired):
			now.kind, now.text = client.ObstacleRetired, "its machine was retired"
		case w.Err != nil:
			now = &obstacle{kind: client.ObstacleStore, text: "the store is unavailable", since: w.Since, err: w.Err}
		case w.URL != "" && len(listed) > 0 && !slices.Contains(listed, w.URL): // commands won't find that leader
			now.err = fmt.Errorf("its URL %s is not listed under managers; if its machine was retired, stop its services", w.URL)
		}
		m.obstacle.Store(now)
	}
	guards, err := m.listen(ctx)
	if err != nil {
		closeListeners(guards)
		return err
	}
	m.serve(guards)
	m.leading.Go(func() { //nolint:contextcheck // the work outlasts this call
		if err := m.lead(options, log); err != nil && m.life.Err() == nil {
			m.fail(err)
		}
	})
	return nil
}

// obstacle describes what keeps this manager from being the cluster's leader.
type obstacle struct {
	// kind is one of the values of the Obstacle field in [client.Problem]. Empty means
	// ObstacleOther.
	kind  string
	text  string
	since time.Time
	// err gives details for callers that may read the status; nil if there are none.
	err error
	// leader is the URL of the manager that leads, if that is known.
	leader string
}

// lead waits until this manager holds the store's lease, and then opens the cluster. It returns an
// error if that fails.
func (m *Manager) lead(o etcd.Options, log *slog.Logger) error {
	etcdStore, err := etcd.Open(m.life, o)
	if err != nil {
		return fmt.Errorf("store: %w", err)
	}
	m.obstacle.Store(nil)
	ctx, cancel := context.WithCancel(m.life)
	defer cancel()
	m.background.Go(func() {
		select {
		case <-etcdStore.Lost():
			m.stepDown(etcdStore.Err())
			cancel()
		case <-m.life.Done():
		}
	})
	if err := m.openLeased(ctx, etcdStore, client.Manager{Name: o.Name, URL: o.URL}, log); err != nil {
		if errors.Is(err, rebalance.ErrForeignStore) { // release the store at once, for the managers that it belongs to
			return errors.Join(err, etcdStore.Close())
		}
		m.log.Error("cluster_not_opened", "err", err)
		m.obstacle.Store(&obstacle{text: "it could not open the cluster", since: time.Now(), err: err})
		timing.Sleep(ctx, openFailureDelay)
		return errors.Join(err, etcdStore.Close())
	}
	m.background.Go(func() { m.watchEtcdCertificates(o) })
	return nil
}

// openLeased opens the cluster, using the latest configuration, once this manager has won the lease
// in etcd and so has become the leader.
func (m *Manager) openLeased(ctx context.Context, etcdStore *etcd.Store, self client.Manager, log *slog.Logger) error {
	m.configuration.reloading.Lock()
	defer m.configuration.reloading.Unlock()
	file := m.configuration.current()
	options, err := file.Cluster(log)
	if err != nil {
		return err
	}
	options.Store, options.Metrics = etcdStore, m.registry
	if m.seeded, err = checkStore(ctx, file, &options); err != nil {
		return err
	}
	buckets := file.BucketConfigs()
	if m.seeded {
		buckets = nil
	} else if err := store.SetFilling(ctx, etcdStore, len(buckets) > 0); err != nil {
		return err
	}
	cluster, err := rebalance.Open(ctx, options)
	if err != nil {
		return err
	}
	m.cluster, m.store = cluster, etcdStore
	m.managers.Store(&surveyResult{client.Managers{Leader: self, Standbys: []client.Manager{}, Etcd: []client.EtcdMember{}}, time.Now()})
	m.manage(ctx, buckets)
	m.background.Go(func() { m.watchManagers(etcdStore) })
	m.background.Go(func() { m.watchLostMachines(etcdStore) })
	return nil
}

// isStoreLost reports whether the lease on the store has ended. A rebalance may fail for that
// reason before this manager steps down.
func (m *Manager) isStoreLost() bool {
	leased, ok := m.store.(store.Leased)
	return ok && (leased.Err() != nil || time.Now().After(leased.Until()))
}

// stepDown makes this manager exit quickly, so that another can lead.
func (m *Manager) stepDown(why error) {
	m.steppingDown.Store(true)
	m.fail(why)
}

// TimeToClose returns how long Close may take: the usual time, or less if this manager
// is stepping down.
func (m *Manager) TimeToClose(usual time.Duration) time.Duration {
	if m.steppingDown.Load() {
		return nodes.StepDownTimeout
	}
	return usual
}

// standbyDiagnostics are the parts of a bug report that need no cluster.
var standbyDiagnostics = []string{"version", "configuration", "log", "goroutines"}

// onlyLeader refuses requests about the cluster while this manager does not lead.
func (m *Manager) onlyLeader(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if isClosed(m.leads) || slices.Contains(standbyDiagnostics, r.PathValue("part")) {
			next(w, r)
			return
		}
		refuse(w, m.notLeader(true))
	}
}

// notLeader returns an error that explains why this manager is not the leader. Details may contain
// addresses, so they are only for callers with a token.
func (m *Manager) notLeader(details bool) error {
	text, leader, kind := "this manager is about to lead the cluster", "", client.ObstacleOther
	if h := m.obstacle.Load(); h != nil {
		text, kind = "this manager does not lead: "+h.text, cmp.Or(h.kind, kind)
		if !h.since.IsZero() {
			text += ", since " + h.since.Format(time.TimeOnly)
		}
		if details && h.err != nil {
			text += ": " + h.err.Error()
		}
		// The web page sends its token to the leader's URL, so only pass on a URL that the
		// configuration lists.
		if details && slices.Contains(m.configuration.current().Managers, h.leader) {
			leader = h.leader
		}
	}
	if unfit := m.checkFitness(); unfit != nil {
		text += "; it is not fit to lead"
		if details {
			text += ": " + unfit.Error()
		}
	}
	return &client.Problem{Code: client.CodeNotLeader, Text: text, Leader: leader, Obstacle: kind}
}
