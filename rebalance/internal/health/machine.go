package health

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// maxInterval is the longest time between two checks of a node that answers.
	maxInterval = time.Second
	// minBackoff is the initial time between two attempts to connect. After a failed attempt, the
	// time doubles up to maxBackoff, but it doesn't grow if the connection was refused. If the node
	// refuses the login, the time doubles up to maxLoginBackoff, because no attempt can succeed
	// until the password is changed, and each attempt is expensive for the node.
	minBackoff      = 250 * time.Millisecond
	maxBackoff      = time.Second
	maxLoginBackoff = 10 * time.Second
	// maxConnecting is how many attempts to connect start at once. A login keeps a core busy for
	// some milliseconds.
	maxConnecting = 32
	// bucketInterval is the time between two checks of a node's buckets. maxBucketChecks is how
	// many nodes may begin a routine check at once: see [machine.inspect].
	bucketInterval  = 2 * time.Second
	maxBucketChecks = 16
	// bucketDelay offsets the checks of a node's buckets, so that each runs just after the
	// janitor's poll of the vbuckets, which has the same interval. A check can then use that poll's
	// fresh results to tell which buckets are idle.
	bucketDelay = 100 * time.Millisecond
	// loadTime is how long a bucket may be missing before the node counts as down. New buckets take
	// a moment to load.
	loadTime = 3 * time.Second
	// minFreeDisk is the free space, in bytes, below which a disk can't take a bucket.
	minFreeDisk = 1 << 20
)

// machine decides which nodes are up. Its inputs are answers, failures, and when nodes last sent
// anything. It also decides which node is checked when.
type machine struct {
	// frozen is how long a node may send nothing during a check before it counts as frozen.
	frozen time.Duration
	// interval is the time between two checks of a node that answers.
	interval time.Duration
	nodes    map[string]*node
	// order has the names of the nodes, in the order in which they were last passed to
	// [machine.tick].
	order []string
	// running is when the manager was last known to be running, as opposed to suspended.
	running time.Time
	// collected is when the nodes' last-heard times were last collected.
	collected time.Time
}

// node is the state of one node.
type node struct {
	Node
	// connected means that there is a connection for health checks. since is when it was opened.
	connected bool
	since     time.Time
	// The field asking means that a check, or an attempt to connect, is in progress. The field
	// asked is when the oldest unanswered check or attempt began.
	asking bool
	asked  time.Time
	// heard is when the node last sent a byte on any connection.
	heard time.Time
	// next is when the node is checked again.
	next time.Time
	// failure is why the last attempt to connect failed, and failures counts the consecutive
	// failures.
	failure  Trouble
	failures int
	buckets  bucketCheck
	outages  outages
	crashes  crashLoop
	restarts restartDetector
	// stopped is when the engine last exited cleanly, as far as its agent knows.
	stopped time.Time
	// stopDate is the agent's date of that exit, and measured is when its last report was
	// requested.
	stopDate, measured time.Time
	// shown is the last published state.
	shown Node
}

// bucketCheck is the state of the checks of a node's buckets.
type bucketCheck struct {
	running bool
	// done means that the buckets were checked at least once on this connection.
	done bool
	next time.Time
	// unready has an entry for each bucket that the node does not serve, with the time since which
	// it hasn't served the bucket.
	unready map[string]unready
	// unloadable is set if a bucket could not be loaded completely.
	unloadable Trouble
	// signs has the failure counters of each bucket.
	signs map[string]failureCounters
}

type unready struct {
	Loading bool
	since   time.Time
}

// isSilent reports whether the node is merely unresponsive, and so may still be running.
func (e Trouble) isSilent() bool {
	return e.Problem == cluster.NodeUnreachable || e.Problem == cluster.NodeFrozen || e.Problem == cluster.NodeNoAgent
}

type effect interface{ effect() }

type (
	// ask checks a node.
	ask struct{ Name string }
	// inspect checks a node's buckets. Usage also asks for their memory and disk usage, which is
	// more expensive for the node.
	inspect struct {
		Name  string
		Usage bool
	}
	// show publishes the current state of a node.
	show struct{ Node }
	// changed says that a node's state or problem has changed.
	changed struct{ Change }
)

func (ask) effect()     {}
func (inspect) effect() {}
func (show) effect()    {}
func (changed) effect() {}

func newMachine(frozen time.Duration) *machine {
	return &machine{frozen: frozen, interval: min(maxInterval, frozen/5), nodes: map[string]*node{}}
}

// tick updates the state of all nodes and returns the checks that are due. names are
// all current nodes.
func (m *machine) tick(names []string, now time.Time) (effects []effect) {
	m.discountSuspension(now)
	m.follow(names, now)
	for _, name := range names {
		effects = append(effects, m.updateState(m.nodes[name], now)...)
	}
	return append(append(effects, m.ask(now)...), m.inspect(now)...)
}

// ask returns an [ask] effect for each health check or attempt to connect that should start now.
func (m *machine) ask(now time.Time) (effects []effect) {
	var away []*node
	begin := func(n *node) {
		n.asking = true
		if n.asked.IsZero() {
			n.asked = now
		}
		effects = append(effects, ask{n.Name})
	}
	for _, name := range m.order {
		switch n := m.nodes[name]; {
		case n.asking || now.Before(n.next):
		case n.connected:
			begin(n)
		default:
			away = append(away, n)
		}
	}
	// Start with the nodes whose attempts to connect have been due for longest, so that many dead
	// nodes do not hold up the others.
	slices.SortStableFunc(away, func(a, b *node) int { return a.next.Compare(b.next) })
	for _, n := range away[:min(len(away), maxConnecting)] {
		begin(n)
	}
	return effects
}

// checkNow returns immediate checks for the named nodes, if they are connected and not already
// being checked.
func (m *machine) checkNow(names []string, now time.Time) []effect {
	for _, name := range names {
		if n := m.nodes[name]; n != nil && n.connected {
			n.next = now
		}
	}
	return m.ask(now)
}

// inspect returns the bucket checks to start now. Nodes that are loading buckets are exempt from
// maxBucketChecks, so their checks are never delayed.
func (m *machine) inspect(now time.Time) (effects []effect) {
	begun := 0
	for _, name := range m.order {
		n := m.nodes[name]
		urgent := !n.buckets.done || len(n.buckets.unready) > 0
		if !n.connected || n.buckets.running || now.Before(n.buckets.next) || (!urgent && begun == maxBucketChecks) {
			continue
		}
		if !urgent {
			begun++
		}
		n.buckets.running = true
		effects = append(effects, inspect{name, !urgent})
	}
	return effects
}

// discountSuspension keeps time in which the manager itself was suspended from counting as silence
// of the nodes, since the manager could not receive anything then. Call it before handling any
// other input, because requests that have timed out during the suspension may fail before the next
// tick.
func (m *machine) discountSuspension(now time.Time) {
	if gap := now.Sub(m.running); !m.running.IsZero() && gap > m.frozen/2 {
		for _, n := range m.nodes {
			n.heard = n.heard.Add(gap)
			if !n.asked.IsZero() {
				n.asked = n.asked.Add(gap)
			}
		}
	}
	m.running = now
}

// follow adds new nodes and removes those that are gone.
func (m *machine) follow(names []string, now time.Time) {
	known := make(map[string]*node, len(names))
	for _, name := range names {
		n := m.nodes[name]
		if n == nil {
			n = &node{Name: name, State: cluster.NodeUnknown, Since: now}
		}
		known[name] = n
	}
	m.nodes, m.order = known, names
}

// needsLastHeard reports whether to call [Options].Heard now, because recent traffic could decide
// whether a node counts as down. The call is avoided otherwise, since it is slow when there are
// many replication connections.
func (m *machine) needsLastHeard(now time.Time) bool {
	m.discountSuspension(now)
	again := now.Sub(m.collected) >= m.interval
	for _, n := range m.nodes {
		if !n.asked.IsZero() &&
			((n.State == cluster.NodeDown && again) || (n.State != cluster.NodeDown && now.Sub(m.silentSince(n)) >= m.frozen-tickTime)) {
			m.collected = now
			return true
		}
	}
	return false
}

// recordTraffic records that a node has sent something.
func (m *machine) recordTraffic(name string, at time.Time) {
	if n := m.nodes[name]; n != nil && at.After(n.heard) {
		n.heard = at
	}
}

// handleOpened handles a new connection and the node's first answer.
func (m *machine) handleOpened(name, version string, now time.Time) []effect {
	n := m.nodes[name]
	if n.State == cluster.NodeUp { // a new connection is the only sign of a quick restart
		n.interrupted = n.heard
	}
	if n.Machine.Stop.ID != "" { // the engine was about to be stopped, and may have restarted already
		n.crashes.handleExit(true, now)
	}
	n.restarts.hasReconnected = !n.crashes.isStopped
	n.crashes.handleStart(now)
	n.connected, n.withoutTraffic = true, ""
	n.since = now
	n.Version = version
	n.failure, n.failures = Trouble{}, 0
	n.buckets, n.Machine = bucketCheck{next: now}, Machine{}
	n.buckets.running = true
	return append(m.handleAnswer(name, now), inspect{Name: name})
}

// handleAnswer handles the answer to a check.
func (m *machine) handleAnswer(name string, now time.Time) []effect {
	m.discountSuspension(now)
	n := m.nodes[name]
	if n == nil || !n.connected {
		return nil
	}
	n.asking, n.asked = false, time.Time{}
	n.heard, n.next = now, now.Add(m.interval)
	return m.updateState(n, now)
}

// handleDisconnect handles the end of a connection, and schedules the next attempt to connect.
//
// That attempt must come soon, because a refused connection is what distinguishes a crash from a
// network fault, and a crashed engine may be back quickly. There is only a brief delay after a very
// short-lived connection.
func (m *machine) handleDisconnect(name string, now time.Time) {
	n := m.nodes[name]
	if n == nil || !n.connected {
		return
	}
	n.connected = false
	n.asking = false
	n.next = now
	if earliest := n.since.Add(minBackoff); now.Before(earliest) {
		n.next = earliest
	}
}

// handleConnectFailure handles a failed attempt to connect.
func (m *machine) handleConnectFailure(name string, f Trouble, now time.Time) []effect {
	m.discountSuspension(now)
	n := m.nodes[name]
	if n == nil {
		return nil
	}
	longest := maxBackoff
	switch f.Problem {
	case cluster.NodeRefused:
		longest = minBackoff // retrying is cheap, and the node may be back at any moment
		n.crashes.handleExit(f.Stopping || n.Machine.Stop.ID != "", now)
	case cluster.NodeLogin:
		longest = maxLoginBackoff
	}
	n.connected = false
	n.asking = false
	n.failure = f
	n.next = now.Add(min(minBackoff<<min(n.failures, 10), longest))
	n.failures++
	if !f.isSilent() {
		n.asked = time.Time{}
	}
	return m.updateState(n, now)
}

// handleInspection handles the result of checking a node's buckets. The first map has an entry for
// each bucket that the node doesn't serve: true if the node is loading the bucket, and false
// otherwise. The usage map is nil if the check didn't ask for usage.
func (m *machine) handleInspection(name string, found map[string]bool, usage map[string]Usage, err error, now time.Time) []effect {
	m.discountSuspension(now)
	n := m.nodes[name]
	if n == nil {
		return nil
	}
	first := !n.buckets.done
	n.buckets.running = false
	n.buckets.done = true
	n.buckets.next = timing.NextTick(now, bucketInterval, bucketDelay)
	if failure := new(Trouble); errors.As(err, &failure) && failure.Problem == cluster.NodeWarmupOOM {
		n.buckets.unloadable = *failure
	}
	if err != nil {
		return m.updateState(n, now)
	}
	if n.restarts.observe(found) {
		n.crashes.handleExit(n.stopped.After(n.crashes.started), n.since)
		n.crashes.handleStart(n.since)
	}
	n.buckets.unloadable = Trouble{}
	was := n.buckets.unready
	n.buckets.unready = map[string]unready{}
	for bucket, loading := range found {
		since := now
		if before, ok := was[bucket]; ok {
			since = before.since
		} else if first {
			since = now.Add(-loadTime) // the condition began before the first check
		}
		n.buckets.unready[bucket] = unready{loading, since}
	}
	switch {
	case len(found) > 0:
		n.buckets.next = now.Add(m.interval / 2)
	case usage == nil:
		n.buckets.next = now
	}
	if usage != nil {
		n.Resources = total(usage)
		n.buckets.signs, n.Full, n.Unreadable = readSigns(n.buckets.signs, usage, now)
		n.withoutTraffic = withoutTraffic(n.buckets.signs)
		n.DiskFails, n.OpsPerSecond = activity(n.buckets.signs)
		n.DiskFails = n.DiskFails || n.Machine.Unwritable != ""
		n.DiskWasFull = writesFail(n.buckets.signs, now) || (n.DiskWasFull && len(usage) == 0 && n.Machine.Disk.Size == 0)
	}
	return m.updateState(n, now)
}

// handleMeasurement handles a report of a node's agent.
func (m *machine) handleMeasurement(name string, r reading) {
	n := m.nodes[name]
	if n == nil || r.asked.Before(n.measured) { // an older report may lack the request to stop
		return
	}
	offset := clocks.Offset(r.Time, r.asked, r.answered)
	n.Machine = Machine{Reported: true, Memory: r.Memory, Disk: r.Disk, ClockOffset: offset, Problem: r.Problem}
	n.Machine.Lookups, n.Machine.Unwritable = r.Lookups, printable.Line(r.Unwritable)
	n.Machine.FewFiles = r.ProblemKind == hoststat.FewFiles
	n.Machine.HasUsers, n.Machine.LacksUsers = r.HasUsers, r.LacksUsers
	if len(r.Expiring) > 0 {
		n.Machine.expiring = &r.Expiring
	}
	if r.Stop.ID != "" {
		n.Machine.Stop = r.Stop
		n.Machine.Stop.Deadline = r.asked.Add(r.Stop.Deadline.Sub(r.Time))
	}
	// The machine's clock may have been set since it dated the stop. So only a new date counts as a
	// stop, and that must lie between the previous report and this one.
	if !r.Stopped.IsZero() && !r.Stopped.Equal(n.stopDate) {
		n.stopDate, n.stopped = r.Stopped, r.answered.Add(r.Stopped.Sub(r.Time))
		if n.stopped.Before(n.measured) || n.stopped.After(r.answered) {
			n.stopped = n.measured
		}
		n.crashes.handleCleanStop(n.stopped.Add(m.frozen)) // an exit may be noticed a little later
	}
	n.measured = r.asked
}

// handleUrgentMeasurement handles a report that was fetched without a check of the node's buckets.
func (m *machine) handleUrgentMeasurement(name string, r reading, now time.Time) []effect {
	m.discountSuspension(now)
	n := m.nodes[name]
	if n == nil {
		return nil
	}
	m.handleMeasurement(name, r)
	return m.updateState(n, now)
}

// updateState updates the state of a node, and returns an effect if it has changed.
func (m *machine) updateState(n *node, now time.Time) []effect {
	before := n.Node
	if n.State == cluster.NodeDown && n.stopped.After(n.Since.Add(-m.frozen)) { // an outage may be noticed a little after the stop
		n.outages.dropCurrent(n.Since)
	}
	node := m.verdict(n, now)
	if node.State != before.State {
		n.Since = node.Since
	}
	if before.State == cluster.NodeUp && node.State == cluster.NodeDown && n.Machine.Stop.ID == "" {
		n.outages.add(now)
	}
	if !node.Gone() {
		n.LastHeard = time.Time{}
	} else if before.State == cluster.NodeUp {
		n.LastHeard, n.interrupted = n.heard, n.heard
	}
	n.CrashingSince, n.IsFlapping = n.crashes.since(now), n.outages.whyFlapping(now) != ""
	n.State = node.State
	n.Problem = node.Problem
	n.Reason = node.Reason
	n.WasShutDown = node.State == cluster.NodeDown && (n.WasShutDown || n.failure.Stopping)
	n.WasRefused = node.Problem == cluster.NodeRefused || (n.WasRefused && node.Silent())
	n.Exited, n.FullBuckets = node.Problem == cluster.NodeRefused && n.failure.Exited, ""
	if node.Problem == cluster.NodeFull && n.Refuses+n.Machine.Unwritable+n.Unreadable+n.outages.whyFlapping(now) == "" {
		n.FullBuckets = outOfMemory(n.buckets.signs)
	}
	n.unserved = ""
	if node.Starting() {
		n.unserved = strings.Join(slices.Sorted(maps.Keys(n.buckets.unready)), " ")
	}
	if n.Node == n.shown {
		return nil
	}
	n.shown = n.Node
	if n.State == before.State && n.Problem == before.Problem {
		return []effect{show{n.Node}}
	}
	return []effect{changed{Change{before, n.Node}}}
}

// silentSince returns when a node became unresponsive. That is normally when it last sent
// something. But if the monitor asked nothing for a long time after that, the silence only counts
// from the first unanswered check, since the node had no reason to send anything.
func (m *machine) silentSince(n *node) time.Time {
	if n.heard.After(n.asked.Add(-2 * m.interval)) {
		return n.heard
	}
	return n.asked
}

// untilTick returns the time until the next tick. The tick comes early if a node may count as
// frozen before the regular one.
func (m *machine) untilTick(now time.Time) time.Duration {
	if len(m.nodes) == 0 {
		return maxInterval
	}
	pause := tickTime
	for _, n := range m.nodes {
		if n.asked.IsZero() {
			continue
		}
		if left := m.silentSince(n).Add(m.frozen).Sub(now); left > 0 {
			pause = min(pause, left)
		}
	}
	return pause
}

// verdict returns a node's state, when it began, and the reason.
func (m *machine) verdict(n *node, now time.Time) Node {
	down := func(f Trouble, since time.Time) Node {
		return Node{State: cluster.NodeDown, Problem: f.Problem, Reason: f.Reason, Since: since}
	}
	if n.failure.Problem == cluster.NodeUnresolved {
		return Node{State: cluster.NodeUnknown, Problem: n.failure.Problem, Reason: n.failure.Reason, Since: now}
	}
	if !n.asked.IsZero() {
		last := m.silentSince(n)
		refused := n.failure.Problem != "" && !n.failure.isSilent()
		switch {
		case now.Sub(last) < m.frozen && now.Sub(n.asked) >= m.frozen && n.failure.Problem == cluster.NodeNoAgent:
			return Node{State: cluster.NodeUp, Problem: cluster.NodeNoAgent, Reason: n.failure.Reason +
				". Other nodes still receive traffic from its engine", Since: now}
		case now.Sub(last) < m.frozen && now.Sub(n.asked) >= m.frozen && !refused:
			return Node{State: cluster.NodeUp, Problem: cluster.NodeSlow, Reason: "it has not answered since " +
				formatTime(n.asked) + ", but still sends data", Since: now}
		case now.Sub(last) < m.frozen: // it may still answer in time
		case n.failure.Problem == cluster.NodeUnreachable:
			return down(n.failure, last)
		case n.failure.Problem == cluster.NodeNoAgent:
			return down(Trouble{
				Problem: cluster.NodeNoAgent, Reason: n.failure.Reason + ", and no other node receives traffic from its engine",
			}, last)
		default:
			return down(Trouble{Problem: cluster.NodeFrozen, Reason: "it has sent nothing since " +
				formatTime(last) + " on any connection: its process or machine is frozen"}, last)
		}
	}
	if f := n.failure; f.Problem != "" && !f.isSilent() {
		if !n.crashes.since(now).IsZero() {
			f.Reason = n.crashes.describe() + ". Now " + f.Reason
		}
		return down(f, now)
	}
	if (!n.connected && n.State != cluster.NodeUp) || (n.connected && !n.buckets.done) {
		return n.Node // unchanged until the next answer
	}
	if f := n.buckets.trouble(now); f.Problem != "" {
		if f.Problem == cluster.NodeNoBucket && n.Machine.Unwritable != "" {
			f.Reason = "its buckets can't be created again, because " + n.Machine.Unwritable
		}
		if disk := n.Machine.Disk; f.Problem == cluster.NodeWarmingUp && disk.Size > 0 && disk.Free < minFreeDisk {
			f.Reason += "; its disk is full, and after a clean stop the warm-up waits for free space"
		}
		return down(f, now)
	}
	if reason := strings.Trim(cmp.Or(n.Refuses, n.Full)+"; "+n.Machine.Unwritable, "; "); reason != "" {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeFull, Reason: reason + guardrailNote(n.buckets.signs), Since: now}
	}
	// A full disk normally shows as failed writes in a bucket. If the node has no bucket, check the
	// free space instead.
	if disk := n.Machine.Disk; len(n.buckets.signs) == 0 && disk.Size > 0 && disk.Free < minFreeDisk {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeFull, Reason: "its disk is full", Since: now}
	}
	if n.Unreadable != "" {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeDiskFailing, Reason: n.Unreadable, Since: now}
	}
	if reason := whyNotPersisting(n.stalledBuckets, n.buckets.signs); reason != "" {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeNotPersisting, Reason: reason, Since: now}
	}
	if !n.crashes.since(now).IsZero() {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeFlapping, Reason: n.crashes.describe(), Since: now}
	}
	if reason := n.outages.whyFlapping(now); reason != "" {
		return Node{State: cluster.NodeUp, Problem: cluster.NodeFlapping, Reason: reason, Since: now}
	}
	return Node{State: cluster.NodeUp, Since: now}
}

// trouble returns the node's [Trouble] if a bucket can't be loaded, or has been loading or missing
// for at least [loadTime]. Otherwise it returns the zero value.
func (c bucketCheck) trouble(now time.Time) Trouble {
	var loading, missing []string
	for _, bucket := range slices.Sorted(maps.Keys(c.unready)) {
		switch state := c.unready[bucket]; {
		case now.Sub(state.since) < loadTime:
		case state.Loading:
			loading = append(loading, strconv.Quote(bucket))
		default:
			missing = append(missing, strconv.Quote(bucket))
		}
	}
	switch {
	case c.unloadable.Problem != "":
		return c.unloadable
	case loading != nil:
		return Trouble{Problem: cluster.NodeWarmingUp, Reason: "it is loading from disk: " + strings.Join(loading, ", ")}
	case missing != nil:
		return Trouble{Problem: cluster.NodeNoBucket, Reason: "it has no bucket " +
			strings.Join(missing, ", ") + " at the moment: the manager has yet to create it again"}
	}
	return Trouble{}
}

// formatTime formats a time like the logs.
func formatTime(t time.Time) string { return t.Format("15:04:05Z07:00") }
