package faults

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// This file judges what the manager says and does about crash loops, stopped flushers and the ports
// for clients.

// These times are from the manual.
const (
	// stableUptime is how long an engine must run before its crash is no part of a crash loop.
	stableUptime = time.Minute
	// stallTimeout is how long a node must persist nothing before that is a problem.
	stallTimeout = time.Minute
	// pollTime is the interval at which the manager polls the copies.
	pollTime = 2 * time.Second
)

var crashCount = regexp.MustCompile(`has crashed (\d+) times`)

// checkDiagnoses judges each status that a story reads. No story keeps clients from connecting to
// an engine that runs, or disables its traffic, so any client problem is false.
func (w *world) checkDiagnoses(status rebalance.Status) {
	if w.t.Failed() { // once is enough
		return
	}
	if len(status.ClientProblems) > 0 {
		w.accusef("the status has the client problems %+v", status.ClientProblems)
	}
	for _, n := range status.Nodes {
		m := w.machines[n.Node]
		if m == nil {
			continue
		}
		hasStalled := time.Since(m.stall.from) >= stallTimeout-noticeTime && time.Since(m.stall.until) <= noticeTime
		if n.Problem == rebalance.NodeNotPersisting && !hasStalled {
			w.accusef("%s is said to persist nothing, but its disk last stalled from %v until %v", n.Node, m.stall.from, m.stall.until)
		}
		if found := crashCount.FindStringSubmatch(n.Reason); found != nil {
			claimed, err := strconv.ParseInt(found[1], 10, 64)
			require.NoError(w.t, err)
			if claimed > m.earlyCrashes.Load() {
				w.accusef("%s has had %d crashes soon after a start, but %s", n.Node, m.earlyCrashes.Load(), n.Reason)
			}
		}
	}
}

// vigil is what [world.endure] remembers about one machine. Each time is zero while its condition
// doesn't hold.
type vigil struct {
	// safe is since when nothing has stood in the way of the node's automatic failover.
	safe time.Time
	// promised is when the status first advised waiting for that failover.
	promised time.Time
	// stalled is since when the manager could have seen that the node persists nothing.
	stalled time.Time
}

// since returns the start of a condition: began if it is set, now if the condition has just begun,
// and zero if the condition doesn't hold.
func since(began time.Time, holds bool) time.Time {
	switch {
	case !holds:
		return time.Time{}
	case began.IsZero():
		return time.Now()
	}
	return began
}

// endure lets time pass without new faults. It reads the status about once a second, and requires
// that the manager acts on crash loops and stopped flushers in time.
func (w *world) endure(d time.Duration) {
	const interval = 900 * time.Millisecond // so that it doesn't keep in step with a loop
	vigils := make([]vigil, len(w.names))
	for end := time.Now().Add(d); time.Now().Before(end); {
		elapse(min(interval, time.Until(end)))
		status := w.status()
		for i, name := range w.names {
			v, m := &vigils[i], w.machines[name]
			v.safe = since(v.safe, w.mayFailOver(m, status))
			if !w.t.Failed() { // once is enough
				w.checkLoop(m, v, status)
				w.checkPromise(m, v, status)
				w.checkStall(m, v, status)
			}
		}
	}
	// A write that waits for a stopped flusher holds up its vbucket's later durable writes, and the
	// manual gives the manager a minute to notice.
	isStalled := func(name string) bool { return w.machines[name].flusherHasStopped }
	if d >= settleTime && !slices.ContainsFunc(w.names, isStalled) {
		w.checkHealthy()
	}
}

// mayFailOver reports whether m is the only machine with a fault among the servers of some bucket,
// and could be failed over in that bucket within all limits.
func (w *world) mayFailOver(m *machine, status rebalance.Status) bool {
	active := w.activeExcept(nil)
	if !slices.Contains(active, m.name) || !w.reaches(m.name) || w.wiring.side[m.name] != "" {
		return false
	}
	// An engine may take writes and crash before a poll has found its replicas in sync again.
	if l := m.loop; l != nil && l.uptime.least < pollTime && w.isRefusedAsStale(status) {
		return false
	}
	for _, applies := range w.clusterWideRefusals(status) {
		if applies {
			return false
		}
	}
	return slices.ContainsFunc(w.buckets, func(b bucket) bool {
		others := slices.DeleteFunc(slices.Clone(w.serversOf(b.Name)), func(node string) bool { return node == m.name })
		chains := slices.DeleteFunc(vbucketsOf(b.Name), func(at vbucket) bool { return !w.chainOf(at).Contains(m.name) })
		hasOnlyCopy := func(at vbucket) bool { return len(w.chainOf(at).Members()) == 1 }
		return len(chains) > 0 && !slices.ContainsFunc(chains, hasOnlyCopy) && len(w.nodesThatAre(working, others)) == len(others)
	})
}

// isRefusedAsStale reports whether a failover has just been refused for lack of replicas that are
// in sync. In a crash loop, the status may only show that for a moment.
func (w *world) isRefusedAsStale(status rebalance.Status) bool {
	d, last := status.AutoFailover.Decision, w.refusedAsStale.Load()
	return (d != nil && d.Refused == cluster.RefusedStaleCopy) || (last != nil && time.Since(*last) < pollTime)
}

// checkLoop requires that a node in a crash loop is failed over in time.
//
// The manager may not have seen the start before the first crash. So the second crash starts the
// timer, and the fourth makes the loop. The node must then be failed over after the first crash
// that finds the timer expired. The manager may miss some crashes that are less than a second
// apart, so only one crash in each second counts.
func (w *world) checkLoop(m *machine, v *vigil, status rebalance.Status) {
	crashes := slices.CompactFunc(m.loop.crashesSince(v.safe), func(a, b time.Time) bool { return a.Unix() == b.Unix() })
	if v.safe.IsZero() || len(crashes) < 4 {
		return
	}
	due := crashes[1].Add(status.AutoFailover.After.Duration())
	if i := slices.IndexFunc(crashes[3:], due.Before); i >= 0 && time.Since(crashes[3+i]) > noticeTime {
		w.accusef("%s is still a member, although it could be failed over since %s, and has crashed %d times since then: %s",
			m.name, v.safe.Format(time.TimeOnly), len(crashes), w.statusJSON())
	}
}

// checkPromise requires that the status doesn't keep advising to wait for a failover that doesn't
// come. The manager can't foresee a crash loop, so it has four crashes to change its advice.
func (w *world) checkPromise(m *machine, v *vigil, status rebalance.Status) {
	isPromised := slices.ContainsFunc(status.Advice, func(r rebalance.Remedy) bool {
		return strings.Contains(r.Text, "wait for automatic failover") && strings.Contains(r.Text, m.name)
	})
	if !slices.Contains(w.activeExcept(nil), m.name) {
		v.promised = time.Time{}
	}
	if !isPromised {
		return
	}
	w.counts.claims.add("waiting ends")
	v.promised = since(v.promised, true)
	patience := 2*status.AutoFailover.After.Duration() + noticeTime // a second outage may delay the failover once
	for _, other := range w.machines {
		if l := other.loop; l != nil {
			patience = max(patience, 4*(l.uptime.most+l.downtime.most))
		}
	}
	if time.Since(v.promised) > patience {
		w.accusef("the status has advised waiting for the failover of %s since %s: %s",
			m.name, v.promised.Format(time.TimeOnly), w.statusJSON())
	}
}

// checkStall requires that a stopped flusher is reported, and that its node is failed over if and
// only if disk_period says so.
func (w *world) checkStall(m *machine, v *vigil, status rebalance.Status) {
	hasWrites := slices.ContainsFunc(vbucketsOf(firstBucket), func(at vbucket) bool {
		chain := w.chainOf(at)
		return chain.Contains(m.name) && len(w.nodesThatAre(gone, chain.Members())) == 0
	})
	if v.stalled = since(v.stalled, m.flusherHasStopped && hasWrites); v.stalled.IsZero() {
		return
	}
	period, isActive := status.AutoFailover.DiskPeriod, slices.Contains(w.activeExcept(nil), m.name)
	isReported := slices.ContainsFunc(status.Nodes, func(n rebalance.NodeStatus) bool { return n.Node == m.name && n.Problem != "" })
	limit := max(stallTimeout, period.Duration()) + status.AutoFailover.After.Duration() + settleTime
	switch {
	case time.Since(v.stalled) > stallTimeout+settleTime && !isReported:
		w.accusef("the flusher of %s has stopped, but it has no problem: %s", m.name, w.statusJSON())
	case period == cluster.Never && !isActive && !w.intervened:
		w.accusef("%s has been failed over without disk_period", m.name)
	case period != cluster.Never && !v.safe.IsZero() && min(time.Since(v.safe), time.Since(v.stalled)) > limit:
		w.accusef("the flusher of %s has stopped, but it isn't failed over: %s", m.name, w.statusJSON())
	}
}
