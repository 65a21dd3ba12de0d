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
	// pollInterval is the usual interval between snapshots. If two snapshots are more than
	// suspendGap apart, the manager was probably suspended, and doesn't know what happened in
	// between.
	pollInterval = time.Second
	suspendGap   = 3 * time.Second
	// firstWait is the initial interval for gathering the [facts] while a failover is waiting to
	// learn the health of other nodes. The interval then doubles, up to pollInterval.
	firstWait = 10 * time.Millisecond
	// steady is how long the set of down nodes must be stable, so that nodes that fail together are
	// handled together.
	steady = 5 * time.Second
	// maxCheckInterval is the longest interval between two checks of whether the same nodes can be
	// failed over. The interval starts at pollInterval, and doubles after each check.
	maxCheckInterval = 10 * time.Second
	// restartTime is how long an engine is given to restart. A node counts as stopping for this
	// long after its stop is recorded. That period is called its restart window.
	//
	// [machine.deadline] also uses it to delay the failover of an engine that seems to be
	// restarting.
	restartTime = 2 * time.Minute
)

// machine decides which nodes have been down for long enough, and when to check whether they can be
// failed over.
type machine struct {
	// last is the latest snapshot.
	last facts
	// began is when the downtime timers were last reset. No node's downtime counts from before that
	// time.
	began time.Time
	// since has the start of each suspect node's downtime, which is usually when the node last
	// worked.
	since map[string]time.Time
	// loadTogether names the suspect nodes during whose outage another node has been loading its
	// buckets. It survives a reset of the timers.
	loadTogether []string
	// down names the members that are confirmed down, but haven't been failed over. It only lists
	// those that hold copies or are being added back. Each of them is a key of the since map.
	down []string
	// changed is when the set of down nodes last changed.
	changed time.Time
	// returned is the last time that a node came back after its failover had become due.
	returned time.Time
	// cutOff means that a failover was refused because too few nodes seemed to be up, so the
	// manager itself may be cut off from them. Once a majority is up again, every node's downtime
	// is counted from zero.
	cutOff bool
	disks  disks
	// evacuation lets the failover of a node with a bad disk wait while the node's vbuckets move.
	evacuation evacuation

	// checking means that a check is running. A check asks the remaining copies whether a failover
	// would be safe, and carries the failover out if the mode is "on". At most one check runs at a
	// time.
	checking bool
	// checked names the nodes whose failover was most recently checked for safety. It is reset to
	// nil when no failover is due, or when one is refused without such a check.
	checked []string
	// next is the earliest time to check again whether those nodes can be failed over safely. The
	// field interval is the backoff between such checks.
	next     time.Time
	interval time.Duration
	// decision is the latest decision to fail nodes over, or to refuse that. It is nil if no node
	// has been down for too long.
	decision *cluster.AutoFailoverDecision
}

// observe processes the next snapshot, and sets BadDisk on the nodes in it. It returns the nodes
// whose failover must be checked now, or nil. Pass the result of the check to
// [machine.handleCheckResult].
func (m *machine) observe(f *facts) (check []string) {
	if m.mustReset(f) {
		*m = machine{began: f.At, checking: m.checking, loadTogether: m.loadTogether}
	}
	m.followLoading(f)
	m.disks.observe(f)
	m.evacuation.observe(f)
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
	if nodes == nil && !f.hasMajority() {
		// Most nodes seem to be down, so a failover will be refused for lack of a majority. Attempt
		// one anyway, so that the refusal is reported. Mere suspects count here, because there may
		// be no node left to confirm that they are down.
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
	case onlyWaiting && f.whyBusy() != nil && m.decision != nil:
		// These nodes are already failed over, except in some buckets where that was unsafe. Keep
		// the previous decision, which explains why. A new one would replace that explanation with
		// "the manager is busy".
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

// mustReset reports whether the downtime timers must start again from zero. A failover of some
// nodes doesn't reset them, because it doesn't change how long the other nodes have been down.
func (m *machine) mustReset(f *facts) bool {
	all := func(node) bool { return true }
	joined := len(lists.Exclude(f.names(all), m.last.names(all)...)) > 0
	return f.At.Sub(m.last.At) > suspendGap || joined || !reflect.DeepEqual(f.Settings, m.last.Settings) ||
		(m.last.Maintenance && !f.Maintenance) || f.Count < m.last.Count
}

// follow updates two things from a new snapshot: when the downtime of each failing node began
// (m.since), and which nodes are confirmed to be down (m.down).
func (m *machine) follow(f *facts) {
	since := map[string]time.Time{}
	for _, n := range f.Nodes {
		at, known := m.since[n.Name]
		switch {
		case !n.isSuspect(): // it has no downtime
		case n.isInCrashLoop(): // count from its first crash, or it would never be down for long enough
			since[n.Name] = latest(m.began, n.CrashingSince)
		case known:
			since[n.Name] = at
		case n.Silent(): // silence is only detected after f.Frozen, so the downtime began earlier
			since[n.Name] = latest(m.began, n.Since, f.At.Add(-f.Frozen))
		case !n.LastHeard.IsZero():
			since[n.Name] = latest(m.began, n.LastHeard, f.At.Add(-f.Frozen))
		default:
			since[n.Name] = f.At
		}
	}
	down := lists.Exclude(f.names(node.isDown), f.FailedOver...)
	if len(down) > 0 {
		// There is no point in failing over a node that holds no copies. The exception is a node
		// that is being added back: until a failover removes it from the bucket's server list, its
		// outage blocks the rebuilding of replicas.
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

// followLoading updates m.loadTogether from a new snapshot.
func (m *machine) followLoading(f *facts) {
	loading := f.names(node.Starting)
	m.loadTogether = lists.Keep(f.names(node.isSuspect), func(name string) bool {
		return slices.Contains(m.loadTogether, name) || len(lists.Exclude(loading, name)) > 0
	})
}

// deadline returns the time at which the named suspect node will have been down for long enough to
// be failed over.
//
// A node that is loading after a crash gets no extra time, because its vbuckets are as offline as
// if it had stayed dead. But if several nodes load together, as after a power failure, the first to
// finish would fail the others over, only because their disks are a little slower.
func (m *machine) deadline(name string) time.Time {
	after := m.last.Settings.After.Duration()
	n := m.last.member(name)
	isLoadingWithOthers := n.Starting() && !n.isInCrashLoop() && slices.Contains(m.loadTogether, name)
	isBackSoon := isLoadingWithOthers || n.WasShutDown || n.InRestartWindow
	if m.last.Settings.AddBackAfter > 0 && isBackSoon {
		after = max(after, restartTime)
	}
	return latest(m.since[name].Add(after), m.evacuation.delaysUntil(name))
}

func (m *machine) isOverdue(name string) bool { return !m.last.At.Before(m.deadline(name)) }

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// dueAt returns when to decide on failing over the nodes that are down. Nodes that fail at about
// the same time should be failed over together. So the decision waits until all of them have been
// down for long enough, and the set of down nodes has stopped changing.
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
	// A series of failures could postpone the failover for ever. So limit the wait to one extra
	// failover delay after the earliest node's deadline, plus a short pause if a node has just come
	// back.
	if cutoff := first.Add(after); cutoff.Before(all) {
		return latest(cutoff, m.returned.Add(min(steady, after)))
	}
	return all
}

// awaitedNodes returns the nodes that may have gone down too, without that being known yet. A due
// failover waits to learn their health, so that nodes that fail together are handled together.
// Nodes without vbuckets are ignored.
//
// Outages are detected at different speeds: a killed engine is noticed at once, but an unresponsive
// one only after a timeout.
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

// dueNodes returns the nodes whose failover has to be decided now, or nil.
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

// handleCheckResult records the outcome of checking whether the given nodes can be failed over
// safely. If automatic failover is on, the check also carries out the failover, and the outcome
// includes its result. The outcome is ignored if the nodes' downtime timers were reset during the
// check.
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

// decide records the decision to fail nodes over, or the refusal to do so. If the outcome is the
// same as last time, it keeps the existing record, so that the outcome isn't reported as new.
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
