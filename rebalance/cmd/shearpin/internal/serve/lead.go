package serve

import (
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
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// With etcd there are several managers, and the one that holds the store leads. The others are standbys, which answer probes and refuse commands. A former
// leader never becomes a standby again: it exits, so that none of its state is left over.

const (
	// closeSoon is how long a manager may take to exit after it has lost its store or stopped working. Another manager should be leading by then.
	closeSoon = time.Second
	// openAgain is how long a leader that cannot open the cluster keeps the others from trying.
	openAgain = 10 * time.Second
)

// startWaiting answers on the control API at once, and opens the cluster as soon as this manager leads.
func (m *Manager) startWaiting(ctx context.Context, log *slog.Logger) error {
	options, err := m.config.EtcdOptions(log)
	if err != nil {
		return err
	}
	options.URL, options.Fitness = ownURL(ctx, m.config, net.InterfaceAddrs, log), m.fitness
	options.Waiting = func(w etcd.Wait) {
		now := &obstacle{text: w.Leader + " leads the cluster", leader: w.URL}
		if w.Err != nil {
			now = &obstacle{text: "the store is unavailable", since: w.Since, err: w.Err}
		}
		m.obstacle.Store(now)
	}
	doors, err := m.listen(ctx)
	if err != nil {
		closeDoors(doors)
		return err
	}
	for _, d := range doors {
		m.serve(d)
	}
	m.leading.Go(func() { //nolint:contextcheck // it goes on afterwards
		if err := m.lead(options, log); err != nil && m.life.Err() == nil {
			m.fail(err)
		}
	})
	return nil
}

// obstacle is a reason why a manager doesn't lead.
type obstacle struct {
	text  string
	since time.Time
	// err has details for those who may read the status; nil if there are none.
	err error
	// leader is the URL of the manager that leads, if that is known.
	leader string
}

// lead waits for the store, and then opens the cluster. It returns an error if that fails.
func (m *Manager) lead(o etcd.Options, log *slog.Logger) error {
	kept, err := etcd.Open(m.life, o)
	if err != nil {
		return fmt.Errorf("store: %w", err)
	}
	m.obstacle.Store(nil)
	ctx, cancel := context.WithCancel(m.life)
	defer cancel()
	m.work.Go(func() {
		select {
		case <-kept.Lost():
			m.giveUp(kept.Err())
			cancel()
		case <-m.life.Done():
		}
	})
	m.lost = func() bool { return kept.Err() != nil || time.Now().After(kept.Until()) }
	if err := m.openLeased(ctx, kept, client.Manager{Name: o.Name, URL: o.URL}, log); err != nil {
		if errors.Is(err, nodes.ErrForeignStore) { // release the store at once, for the managers that it belongs to
			return errors.Join(err, kept.Close())
		}
		m.log.Error("cluster_not_opened", "err", err)
		m.obstacle.Store(&obstacle{text: "it could not open the cluster", since: time.Now(), err: err})
		select {
		case <-time.After(openAgain):
		case <-ctx.Done():
		}
		return errors.Join(err, kept.Close())
	}
	return nil
}

// openLeased opens the cluster with the latest configuration.
func (m *Manager) openLeased(ctx context.Context, kept *etcd.Store, self client.Manager, log *slog.Logger) error {
	m.configuration.reloading.Lock()
	defer m.configuration.reloading.Unlock()
	file, _ := m.configuration.look()
	options, err := file.Cluster(log)
	if err != nil {
		return err
	}
	if err := nodes.CheckOwner(ctx, kept, options.Name, options.Nodes); err != nil {
		return err
	}
	untouched, err := store.Untouched(ctx, kept)
	if err != nil {
		return err
	}
	buckets := file.BucketConfigs()
	if !untouched {
		m.grown, options.Nodes, buckets = true, nil, nil
	} else if err := store.SetFilling(ctx, kept, len(buckets) > 0); err != nil {
		return err
	}
	options.Store, options.Metrics = kept, m.registry
	cluster, err := rebalance.Open(ctx, options)
	if err != nil {
		return err
	}
	m.cluster, m.closeCluster = cluster, closer(cluster, kept)
	m.filled = func(ctx context.Context) error { return store.SetFilling(ctx, kept, false) }
	m.managers.Store(&surveyed{client.Managers{Leader: self, Standbys: []client.Manager{}, Etcd: []client.EtcdMember{}}, time.Now()})
	m.manage(ctx, buckets)
	m.work.Go(func() { m.watchManagers(kept) })
	m.work.Go(func() { m.watchLostMachines(kept) })
	m.work.Go(func() {
		if err := (proof{m.cluster.State, m.cluster.NodeStatuses, m.fitness, m.hasRelief}).watch(m.life); err != nil {
			m.giveUp(err)
		}
	})
	return nil
}

// giveUp makes this manager step down.
func (m *Manager) giveUp(why error) {
	m.over.Store(true)
	m.fail(why)
}

// TimeToClose returns how long Close may take: the usual time, or less if this manager is stepping down.
func (m *Manager) TimeToClose(usual time.Duration) time.Duration {
	if m.over.Load() {
		return closeSoon
	}
	return usual
}

// ofAnyManager are the parts of a bug report that need no cluster.
var ofAnyManager = []string{"version", "configuration", "log", "goroutines"}

// onlyLeader refuses requests about the cluster while this manager does not lead.
func (m *Manager) onlyLeader(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if closed(m.leads) || slices.Contains(ofAnyManager, r.PathValue("part")) {
			next(w, r)
			return
		}
		refuse(w, m.notLeader(true))
	}
}

// notLeader says why this manager does not lead. Details may have addresses, which are not for everybody.
func (m *Manager) notLeader(details bool) error {
	text, leader := "this manager is about to lead the cluster", ""
	if h := m.obstacle.Load(); h != nil {
		text = "this manager does not lead: " + h.text
		if !h.since.IsZero() {
			text += ", since " + h.since.Format(time.TimeOnly)
		}
		if details && h.err != nil {
			text += ": " + h.err.Error()
		}
		if file, _ := m.configuration.look(); details && slices.Contains(file.Managers, h.leader) { // only name configured URLs, because the page sends its token there
			leader = h.leader
		}
	}
	if unfit := m.fitness(); unfit != nil {
		text += "; it is not fit to lead"
		if details {
			text += ": " + unfit.Error()
		}
	}
	return &client.Problem{Code: client.CodeNotLeader, Text: text, Leader: leader}
}
