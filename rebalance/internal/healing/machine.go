package healing

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

const (
	// pollInterval is the usual interval between snapshots. A gap longer than suspendGap suggests
	// that the manager was suspended.
	pollInterval = time.Second
	suspendGap   = 3 * time.Second
	// firstWait is the initial interval between snapshots while a decision waits for nodes to
	// answer. It doubles, up to pollInterval.
	firstWait = 10 * time.Millisecond
	// steady is how long the set of down nodes must be stable, so that nodes that fail together are
	// handled together.
	steady = 5 * time.Second
	// maxCheckInterval is the longest interval between checks of the same nodes. The interval
	// starts at pollInterval, and doubles.
	maxCheckInterval = 10 * time.Second
	// restartTime is the minimum downtime before the failover of an engine that is warming up or
	// shutting down, and so likely to be back soon. It only applies with automatic add-back, where
	// the After setting is usually short.
	restartTime = 2 * time.Minute
)

// machine decides which nodes have been down for long enough, and when to check whether they can be
// failed over.
type machine struct {
	last facts
	// began is when the downtime timers were last reset.
	began time.Time
	// since is when each suspect node last worked.
	since map[string]time.Time
	// down are the active members that are confirmed down and hold copies, and changed is when that
	// set last changed.
	down    []string
	changed time.Time
	// returned is the last time that a node came back after its failover had become due.
	returned time.Time
	// cutOff means that a failover was refused for lack of a majority. The timers are reset when
	// the majority is back.
	cutOff bool
	disks  disks

	// checking means that a check is running. checked lists the nodes of the last check, next is
	// when to repeat that check, and interval is the next backoff interval.
	checking bool
	checked  []string
	next     time.Time
	interval time.Duration
	// decision is nil if no node has been down for too long.
	decision *cluster.AutoFailoverDecision
}

// observe processes the next snapshot, and marks bad disks in it. It returns the nodes whose
// failover must be checked now, or nil. Pass the result of the check to
// [machine.handleCheckResult].
func (m *machine) observe(f *facts) (check []string) {
	if m.mustReset(f) {
		*m = machine{began: f.At, checking: m.checking}
	}
	m.disks.observe(f)
	m.last = *f
	if m.cutOff && !f.hasMajority() {
		return nil
	}
	if m.cutOff {
		m.began = f.At
		m.since = nil
		m.cutOff = false
	}
	m.follow(f)
	nodes := m.dueNodes()
	if nodes == nil && !f.hasMajority() { // there may be no witness left to confirm that they are down
		nodes = lists.Keep(f.suspects(), m.isOverdue)
	}
	if len(nodes) == 0 {
		nodes = f.Unfinished
	}
	onlyWaiting := len(nodes) == 0
	nodes = lists.Union(lists.Keep(lists.Intersect(f.names(node.isDown), f.FailedOver), m.isOverdue), nodes)
	switch {
	case m.checking:
		return nil
	case len(nodes) == 0:
		m.checked, m.decision = nil, nil
		return nil
	case onlyWaiting && f.whyBusy() != nil && m.decision != nil: // "busy" would hide why the buckets wait
		return nil
	}
	if err := cmp.Or(f.refusal(nodes), f.whyBusy()); err != nil {
		m.checked, m.cutOff = nil, kindOf(err) == cluster.RefusedNoMajority
		m.decide(plan{nodes: nodes}, err)
		return nil
	}
	switch {
	case !slices.Equal(nodes, m.checked):
		m.interval = pollInterval
	case f.At.Before(m.next):
		return nil
	}
	m.checking, m.checked = true, nodes
	return nodes
}

// mustReset reports whether the downtime timers must be reset. A failover doesn't reset them: other
// nodes that are down have been down all along.
func (m *machine) mustReset(f *facts) bool {
	all := func(node) bool { return true }
	joined := len(lists.Exclude(f.names(all), m.last.names(all)...)) > 0
	return f.At.Sub(m.last.At) > suspendGap || joined || !reflect.DeepEqual(f.Settings, m.last.Settings) ||
		(m.last.Maintenance && !f.Maintenance) || f.Count < m.last.Count
}

// follow updates when each suspect node last worked, and which nodes are down.
func (m *machine) follow(f *facts) {
	since := map[string]time.Time{}
	for _, n := range f.Nodes {
		at, known := m.since[n.Name]
		switch {
		case !n.isSuspect():
		case n.isInCrashLoop(): // it would never be down for long enough at a stretch
			since[n.Name] = latest(m.began, n.CrashingSince)
		case known:
			since[n.Name] = at
		case n.Silent(): // silence is detected late, so backdate it
			since[n.Name] = latest(m.began, n.Since, f.At.Add(-f.Frozen))
		case !n.LastHeard.IsZero():
			since[n.Name] = latest(m.began, n.LastHeard, f.At.Add(-f.Frozen))
		default:
			since[n.Name] = f.At
		}
	}
	down := lists.Exclude(f.names(node.isDown), f.FailedOver...)
	if len(down) > 0 {
		// Nothing is gained by failing over a node without copies, unless it is being added back:
		// it may have joined a bucket, and would block the rebuild.
		down = lists.Union(catalog.InChains(f.Buckets, down), lists.Intersect(down, f.addedBackNodes()))
	}
	for _, name := range lists.Exclude(m.down, down...) {
		if f.member(name).isInCrashLoop() {
			continue // it comes and goes all the time, so waiting for a steady state would never end
		}
		m.changed = f.At
		if f.At.Sub(m.since[name]) >= f.Settings.After.Duration() {
			m.returned = f.At
		}
	}
	for _, name := range lists.Exclude(down, m.down...) {
		m.changed = latest(m.changed, since[name])
	}
	m.since, m.down = since, down
}

// deadline returns the time at which the named suspect node will have been down for long enough to
// be failed over.
func (m *machine) deadline(name string) time.Time {
	after := m.last.Settings.After.Duration()
	if n := m.last.member(name); m.last.Settings.AddBackAfter > 0 && (n.Starting() || n.WasShutDown || n.InRestartWindow) {
		after = max(after, restartTime)
	}
	return m.since[name].Add(after)
}

func (m *machine) isOverdue(name string) bool { return !m.last.At.Before(m.deadline(name)) }

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// dueAt returns when to decide about the nodes that are down. It waits for nodes that went down
// later, but by at most one more After period.
func (m *machine) dueAt() time.Time {
	after := m.last.Settings.After.Duration()
	var first time.Time
	all := m.changed.Add(min(steady, after))
	for _, name := range m.down {
		at := m.deadline(name)
		all = latest(all, at)
		if first.IsZero() || at.Before(first) {
			first = at
		}
	}
	if cutoff := first.Add(after); cutoff.Before(all) {
		return latest(cutoff, m.returned.Add(min(steady, after)))
	}
	return all
}

// awaitedNodes returns the nodes that hold copies and may have gone down too. They delay a decision
// that is otherwise due. A killed engine is noticed at once, but an unresponsive one only after a
// timeout, and witnesses may then have to confirm the outage.
func (m *machine) awaitedNodes() []string {
	f, due := &m.last, m.dueAt()
	if len(m.down) == 0 || f.At.Before(due) || f.At.Sub(due) > 2*f.Frozen {
		return nil
	}
	names := f.names(func(n node) bool {
		if n.isSuspect() {
			return !n.isDown() && f.At.Sub(m.since[n.Name]) <= f.Frozen+probeTimeout
		}
		heard := n.Heard
		if n.Problem == cluster.NodeSlow || n.Problem == cluster.NodeNoAgent {
			heard = f.At.Add(-f.Frozen) // it has sent something within f.Frozen, or it would count as down
		}
		return n.State == cluster.NodeUp && heard.Before(due)
	})
	if len(names) == 0 {
		return nil
	}
	return catalog.InChains(f.Buckets, names)
}

// dueNodes returns the nodes to decide on, or nil.
func (m *machine) dueNodes() (nodes []string) {
	if len(m.awaitedNodes()) > 0 {
		return nil
	}
	for _, name := range m.down {
		if !m.last.At.Before(m.dueAt()) && m.isOverdue(name) {
			nodes = append(nodes, name)
		}
	}
	return nodes
}

// wait returns the time until the next snapshot is needed.
func (m *machine) wait() time.Duration {
	switch left := m.dueAt().Sub(m.last.At); {
	case len(m.down) > 0 && left > 0:
		return min(left, pollInterval)
	case len(m.awaitedNodes()) > 0:
		return min(max(-left, firstWait), pollInterval)
	}
	return pollInterval
}

// handleCheckResult records the result of a check, including the failover if the mode is "on". It
// ignores a check that began before a timer reset.
func (m *machine) handleCheckResult(nodes []string, p plan, err error, now time.Time) {
	m.checking = false
	if slices.Equal(nodes, m.checked) {
		m.next, m.interval = now.Add(m.interval), min(2*m.interval, maxCheckInterval)
		if err != nil {
			p = plan{nodes: nodes}
		}
		m.decide(p, err)
	}
}

// decide records a decision. A repeated decision is left unchanged, so that it is
// announced only once.
func (m *machine) decide(p plan, err error) {
	if waiting, found := errors.AsType[waitingBuckets](err); found {
		p.waiting = waiting
	}
	next := cluster.AutoFailoverDecision{Nodes: p.nodes, Refused: kindOf(err), Waiting: p.waiting.names(), At: m.last.At}
	if d := m.decision; d != nil && d.Refused == next.Refused &&
		slices.Equal(d.Nodes, next.Nodes) && slices.Equal(d.Waiting, next.Waiting) {
		return
	}
	if err != nil {
		next.Reason = strings.TrimPrefix(err.Error(), "rebalance: ")
	}
	m.decision = &next
}
