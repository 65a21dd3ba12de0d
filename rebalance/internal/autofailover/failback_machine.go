package autofailover

import (
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// failbackOrigin is the origin of a rebalance that gives a crashed engine its actives back.
const failbackOrigin = "automatic failback"

// failbackMachine decides when to move actives back to an engine that crashed and returned before
// it was failed over. These are the vbuckets whose replicas the janitor has promoted. The machine's
// timers restart with each new manager.
type failbackMachine struct {
	// healthySince records when each node that awaits a failback became healthy. Unhealthy nodes
	// have no entry.
	healthySince map[string]time.Time
	// running are the failbacks of the rebalance that is starting or running.
	running []catalog.Failback
	// failures counts consecutive failed rebalances, and retry is the earliest time for the next
	// one. failed is the bucket that most recently caused a failure; it is tried last.
	failures int
	retry    time.Time
	failed   string
}

// observe processes the next snapshot. It returns the nodes that have gone down again
// while waiting.
func (m *failbackMachine) observe(f *facts) (crashed []string) {
	before := m.healthySince
	m.healthySince = map[string]time.Time{}
	for _, name := range f.FailbackNodes() {
		since, wasHealthy := before[name]
		switch n := f.member(name); {
		case n.isHealthy() && wasHealthy:
			m.healthySince[name] = since
		case n.isHealthy():
			m.healthySince[name] = f.At
		case wasHealthy && n.isSuspect():
			crashed = append(crashed, name)
		}
	}
	return crashed
}

// obsoleteFailbacks returns the failbacks that are no longer wanted, or have nothing left to move.
func (f *facts) obsoleteFailbacks() []catalog.Failback {
	return slices.DeleteFunc(slices.Clone(f.Failbacks), func(p catalog.Failback) bool {
		docs := named(f.Buckets, []string{p.Bucket})
		return addsBack(f.Settings) && !slices.Contains(f.Leaving.Nodes, p.Node) &&
			len(docs) > 0 && len(vbmap.Diff(docs[0].Map, planner.FailbackTarget(docs[0], p))) > 0
	})
}

// start returns the rebalance to start now, or nil. Call it after observe, if no failback is
// obsolete.
func (m *failbackMachine) start(f *facts) *rebalancer.Order {
	if len(f.Failbacks) == 0 || m.running != nil || f.At.Before(m.retry) || f.rebuildObstacle() != nil {
		return nil
	}
	var buckets []string
	for _, p := range f.Failbacks {
		if m.isDue(f, p) {
			m.running, buckets = append(m.running, p), lists.Union(buckets, []string{p.Bucket})
		}
	}
	if m.running == nil {
		return nil
	}
	buckets = lists.Union(lists.Exclude(buckets, m.failed), buckets)
	request := cluster.Request{Who: failbackOrigin, Reason: "to give a restarted node its actives back", Buckets: buckets}
	return &rebalancer.Order{Kind: rebalancer.Failback, Request: request, Failbacks: m.running}
}

func (m *failbackMachine) isDue(f *facts, p catalog.Failback) bool {
	since, healthy := m.healthySince[p.Node]
	switch {
	case !healthy, f.At.Sub(since) < delayOf(f.Settings, f.CrashesOf(p.Node)-1), f.member(p.Node).IsFullFor(p.Bucket):
		return false
	case slices.Contains(f.FailedOver, p.Node), slices.Contains(f.OutOfSync, p.Bucket), slices.Contains(f.Conflicts, p.Bucket):
		return false
	}
	_, err := unobstructed(named(f.Buckets, []string{p.Bucket}), f.bucketObstacle)
	return err == nil
}

// handleEnd handles the report of the rebalance, and returns the failbacks that are over: those
// that it has completed, or that an operator has stopped.
func (m *failbackMachine) handleEnd(r *cluster.Report) (over []catalog.Failback) {
	over, m.running = m.running, nil
	switch {
	case hasYielded(r):
		return nil
	case r.Outcome == cluster.Failed:
		m.retry, m.failed = r.Ended.Add(firstRetry<<min(m.failures, retryDoublings)), failedBucket(r.Err)
		m.failures++
		return nil
	}
	m.failures = 0
	return over
}

// endFailbacks returns an edit that removes the failbacks in over, but keeps any that have been
// recorded since.
func endFailbacks(over []catalog.Failback) func(*catalog.Healing) {
	return func(h *catalog.Healing) {
		h.EndFailbacks(func(p catalog.Failback) bool {
			return slices.ContainsFunc(over, func(other catalog.Failback) bool { return reflect.DeepEqual(p, other) })
		})
	}
}

// endFailbacksIn drops the failbacks of buckets for which a rebalance has chosen the actives.
func endFailbacksIn(h *catalog.Healing, buckets []cluster.BucketReport) {
	for _, b := range buckets {
		h.EndFailbacks(func(p catalog.Failback) bool { return p.Bucket == b.Name })
	}
}
