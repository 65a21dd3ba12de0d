package serve

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/recovery"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store/etcd"
)

// surveyInterval is the interval between checks of the standbys and etcd, and of this
// manager's own files.
const surveyInterval = 2 * time.Second

// surveyResult is the result of a check of the standbys and etcd, and when that check began.
type surveyResult struct {
	client.Managers

	began time.Time
}

// withAge returns the result of the check, with Age set to the time since the check began. It
// returns nil if s is nil.
func (s *surveyResult) withAge() *client.Managers {
	if s == nil {
		return nil
	}
	result := s.Managers
	result.Age = time.Since(s.began)
	return &result
}

// watchManagers keeps m.managers up to date while this manager leads, and logs new problems.
func (m *Manager) watchManagers(etcdStore *etcd.Store) {
	ticker := time.NewTicker(surveyInterval)
	defer ticker.Stop()
	var logged []string
	for {
		began := time.Now()
		now := m.survey(m.life, etcdStore)
		if m.life.Err() != nil {
			return
		}
		m.managers.Store(&surveyResult{*now, began})
		problems := trouble.Managers(now).Texts()
		for _, problem := range problems {
			if !slices.Contains(logged, problem) {
				m.log.Warn("managers_have_problem", "problem", problem)
			}
		}
		logged = problems
		select {
		case <-ticker.C:
		case <-m.life.Done():
			return
		}
	}
}

func (m *Manager) survey(ctx context.Context, etcdStore *etcd.Store) *client.Managers {
	before := m.managers.Load()
	file := m.configuration.current()
	now := &client.Managers{Leader: client.Manager{Name: before.Leader.Name, URL: before.Leader.URL}, Standbys: before.Standbys}
	if unfit := m.checkFitness(); unfit != nil {
		now.Leader.Unfit = unfit.Error()
	}
	now.Strays = before.Strays
	// Errors from etcd are ignored here. The check of its members below reports their cause.
	if waiting, err := etcdStore.Standbys(ctx); err == nil {
		if retired, err := etcdStore.RetiredManagers(ctx); err == nil {
			running := roster{leader: m.profile(), listed: file.Managers, waiting: waiting, retired: retired}
			now.Standbys, now.Strays = running.classify()
			m.standbyCertificates.Store(new(expiringOf(waiting)))
		}
	}
	now.Missing = max(0, len(file.Managers)-1-len(now.Standbys))
	now.MissingURLs = missingURLs(file.Managers, now)
	now.EtcdPeers, _ = etcdStore.Peers(ctx) // if this fails, the members say why
	for _, member := range etcdStore.Members(ctx) {
		etcdMember := client.EtcdMember{Endpoint: member.Endpoint, Version: member.Version, Full: member.Full, Outdated: member.Outdated()}
		if member.Err != nil {
			etcdMember.Problem = member.Err.Error()
		}
		now.Etcd = append(now.Etcd, etcdMember)
	}
	if answering := m.lostButAnswering.Load(); answering != nil {
		now.LostButAnswering = *answering
	}
	if allRefuse(m.cluster.NodeStatuses()) {
		status, err := m.cluster.Status(ctx)
		now.EmptyStore = err == nil && len(status.Buckets) == 0
	}
	return now
}

// watchLostMachines keeps m.lostButAnswering up to date. It runs separately from the periodic check
// of the standbys and etcd, so that this check never waits for machines that are switched off.
func (m *Manager) watchLostMachines(etcdStore *etcd.Store) {
	lost, err := recovery.ReadLost(m.life, etcdStore)
	if err != nil {
		m.log.Warn("managers_have_problem", "problem", "lost machines are not watched: "+err.Error())
	}
	defer m.lostButAnswering.Store(nil)
	for lost != nil && time.Now().Before(lost.WatchUntil) {
		m.lostButAnswering.Store(new(recovery.Answering(m.life, resolve.System, lost.Nodes, m.cluster.Nodes())))
		if !timing.Sleep(m.life, surveyInterval) {
			return
		}
	}
}

// allRefuse reports whether at least one agent responds, and all agents that respond
// refuse this manager.
func allRefuse(all []rebalance.NodeStatus) bool {
	return !nodes.ReachesAgent(all) && slices.ContainsFunc(all, func(n rebalance.NodeStatus) bool {
		return n.Agent != nil && n.Agent.State == rebalance.AgentRefused
	})
}

// managerMetrics returns the metrics about the managers. They are 0 unless this manager is the
// leader and its store is in etcd.
func (m *Manager) managerMetrics() (all []prometheus.Collector) {
	gauge := func(name, help string, count func(*client.Managers) int) {
		all = append(all, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			if now := m.managers.Load(); now != nil {
				return float64(count(&now.Managers))
			}
			return 0
		}))
	}
	gauge("shearpin_standbys_lost", "Managers that are missing, or not fit to lead.", func(now *client.Managers) int {
		return now.Missing + len(slices.DeleteFunc(slices.Clone(now.Standbys), func(s client.Manager) bool { return s.Unfit == "" }))
	})
	gauge("shearpin_stray_managers", "Managers that are running, but are retired or not listed.", func(now *client.Managers) int {
		return len(now.Strays)
	})
	gauge("shearpin_etcd_members_failing", "Endpoints of etcd that can't be used.", func(now *client.Managers) int {
		return len(slices.DeleteFunc(slices.Clone(now.Etcd), func(e client.EtcdMember) bool { return e.Problem == "" }))
	})
	gauge("shearpin_lost_machines_answering",
		"Machines that a recovery has declared lost, but whose addresses answer.", func(now *client.Managers) int {
			return len(now.LostButAnswering)
		})
	return all
}

// ownFiles is the result of the last check of the passwords and certificates that the
// configuration names.
type ownFiles struct {
	mu       sync.Mutex
	read     time.Time
	expiries []cluster.CertificateExpiry
	unfit    error
	profile  etcd.Profile
}

func (m *Manager) checkOwnFiles() ([]cluster.CertificateExpiry, error) {
	f := &m.files
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.read) < surveyInterval {
		return f.expiries, f.unfit
	}
	file := m.configuration.current()
	f.read, f.expiries = time.Now(), file.Expiries()
	var callers []config.Caller
	if access := m.access.Load(); access != nil {
		callers = access.callers
	}
	f.profile = file.Profile()
	f.profile.Settings = m.config.SharedSettings(file, callers)
	f.profile.Expiring = encodeExpiring(f.expiries, f.read)
	_, f.unfit = file.Cluster(slog.New(slog.DiscardHandler))
	for _, e := range f.expiries {
		// A leader needs the peer_tls and tls certificates to reach agents and engines.
		if needed := strings.HasPrefix(e.Key, "peer_tls.") ||
			strings.HasPrefix(e.Key, "tls."); needed && f.unfit == nil && f.read.After(e.At) {
			f.unfit = errors.New(e.Key + " " + e.Describe(f.read))
		}
	}
	return f.expiries, f.unfit
}

// checkFitness returns an error if this manager would be unable to work as the leader.
func (m *Manager) checkFitness() error {
	_, unfit := m.checkOwnFiles()
	return unfit
}

// profile implements [etcd.Options].Profile.
func (m *Manager) profile() etcd.Profile {
	_, _ = m.checkOwnFiles() // fitness reports the error
	m.files.mu.Lock()
	defer m.files.mu.Unlock()
	return m.files.profile
}
