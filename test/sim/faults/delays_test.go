package faults

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file judges how long outages last. Once a second, it finds the vbuckets that are offline
// although the true state would let them serve without weakening a guarantee.

const (
	// reactionTime is how long a vbucket may stay offline beyond the setting "after".
	reactionTime = 10 * time.Second
	// usualAfter stands in for that setting while automatic failover is off. It is the value that
	// "shearpin init" writes.
	usualAfter = 15 * time.Second
	// restartGrace is how long the manager may wait for an engine that it expects back.
	restartGrace = 2 * time.Minute
)

// delays has the vbuckets that could serve but don't, each with the time since when. A step that
// changes the world starts these times again.
type delays map[vbucket]time.Time

// judgeDelays watches the vbuckets until the caller calls the result. The caller must not change
// the world meanwhile.
func (w *world) judgeDelays() (stop func()) {
	if w.manager == nil || w.halted || w.armed.Load() != nil {
		return func() {}
	}
	done := make(chan struct{})
	var judge sync.WaitGroup
	judge.Go(func() {
		clients := map[vbucket]*client{}
		for _, at := range w.allVBuckets() {
			clients[at] = w.newClient()
			clients[at].timeout = time.Second / 3 // so that all requests fit into each second
			defer clients[at].close()
		}
		ticker := time.NewTicker(time.Second)
		defer ticker.Stop()
		for {
			select {
			case <-done:
				return
			case <-ticker.C:
				w.noteDelays(offline(clients))
			}
		}
	})
	return sync.OnceFunc(func() {
		close(done)
		judge.Wait()
	})
}

// offline returns the vbuckets that their clients can't read.
func offline(clients map[vbucket]*client) (vbs []vbucket) {
	var mu sync.Mutex
	var all sync.WaitGroup
	for at, c := range clients {
		all.Go(func() {
			if !c.reads(at) {
				mu.Lock()
				defer mu.Unlock()
				vbs = append(vbs, at)
			}
		})
	}
	all.Wait()
	return vbs
}

// noteDelays counts one second for each offline vbucket that could serve, and fails the test if one
// of them has waited too long.
func (w *world) noteDelays(vbs []vbucket) {
	before := w.delays
	if w.delays = (delays{}); len(vbs) == 0 {
		return
	}
	status, err := w.manager.Status(w.t.Context()) // unlike w.status, this records nothing
	if !assert.NoError(w.t, err) {
		return
	}
	limit := usualAfter + reactionTime
	if auto := status.AutoFailover; auto != nil && auto.Mode == rebalance.AutoFailoverOn {
		limit = auto.After.Duration() + reactionTime
	}
	for _, at := range vbs {
		if !w.couldServe(at, status) {
			continue
		}
		since, isOld := before[at]
		if rule := w.ruleForDelay(at); rule != "" {
			w.counts.delays.add("by a rule: " + rule)
			continue
		} else if !isOld {
			since = time.Now()
		}
		w.delays[at] = since
		w.counts.delays.add("in all")
		if time.Since(since) > limit {
			w.counts.delays.add("beyond the limit")
			w.reportDelay.Do(func() {
				w.t.Errorf("needless wait at %s: %v has been offline for %v, with the chain %q",
					time.Now().Format(time.TimeOnly), at, time.Since(since), w.chainOf(at))
			})
		}
	}
}

// couldServe reports whether an offline vbucket could serve without weakening a guarantee.
func (w *world) couldServe(at vbucket, status rebalance.Status) bool {
	hasWrongClock := func(node string) bool { return w.around.engines.of(node).ahead != 0 }
	chain := w.chainOf(at)
	left := w.nodesThatAre(working, chain.Members())
	switch {
	case w.isDamaged(at.bucket, at.vb), len(left) > 0 && len(slices.DeleteFunc(left, hasWrongClock)) == 0:
		return false // the copies that are left may be wrong
	case w.hasIntactActive(at) && !hasWrongClock(chain.Active()):
		return true
	}
	return w.causeOf(outage{vbucket: at}, status) == "" && !w.hasCopiesOutsideChains(at.bucket) && !w.mayServeUnfenced(at.bucket)
}

// mayServeUnfenced reports whether one of a bucket's nodes was already out of reach when the fences
// were last turned on. For all that the manager can know, it still serves clients.
func (w *world) mayServeUnfenced(bucket string) bool {
	return slices.ContainsFunc(w.nodesThatAre(gone, w.serversOf(bucket)), func(node string) bool {
		return !w.reaches(node) && !w.machines[node].failed.After(w.fencesChanged)
	})
}

// hasIntactActive reports whether a vbucket's active has every write, and a replica is there to
// confirm that, whatever has become of the other replicas.
func (w *world) hasIntactActive(at vbucket) bool {
	doc, err := w.maps.Get(w.t.Context(), at.bucket)
	assert.NoError(w.t, err)
	chain := doc.Map[at.vb]
	up := w.nodesThatAre(working, chain.Members())
	return !w.cleanSince.IsZero() && w.bucket(at.bucket).Kind != rebalance.Ephemeral && doc.Target == nil &&
		len(up) > 1 && up[0] == chain.Active() && w.manager.Maintenance() == nil &&
		w.fences.Load() == 0 // a copy that was fenced before its stop looks as if a silent node had taken it over
}

// hasCopiesOutsideChains reports whether a bucket's failover may be unsafe because of a copy that
// is gone, and that no chain names. A move may have made that copy active. Or it was being failed
// over when another node went, and had gone on confirming that node's writes.
func (w *world) hasCopiesOutsideChains(bucket string) bool {
	doc, err := w.maps.Get(w.t.Context(), bucket)
	assert.NoError(w.t, err)
	failover := w.lastFailover.Load()
	return slices.ContainsFunc(w.nodesThatAre(gone, doc.Servers), func(node string) bool {
		failed := w.machines[node].failed
		isTarget := slices.ContainsFunc(doc.Target, func(c vbmap.Chain) bool { return c.Active() == node })
		return isTarget || (failover != nil && !failed.Before(*failover) && failed.Sub(*failover) < catchUpTime)
	})
}

// ruleForDelay names the rule by which the manager puts off a safe failover, or returns "".
func (w *world) ruleForDelay(at vbucket) string {
	if w.hasIntactActive(at) {
		return ""
	}
	for _, node := range w.nodesThatAre(gone, w.serversOf(at.bucket)) {
		m := w.machines[node]
		startedTogether := func(other string) bool { return other != node && w.machines[other].started.After(m.failed) }
		switch {
		case time.Since(m.failed) > restartGrace:
		case m.isExpectedBack:
			return "an engine that was stopped cleanly gets 2 min"
		case w.isLoading(m) && slices.ContainsFunc(w.names, startedTogether):
			return "engines that load together get 2 min"
		}
	}
	return ""
}

// isLoading reports whether a slow disk keeps a restarted engine from serving.
func (w *world) isLoading(m *machine) bool {
	embedded, isEmbedded := m.engine.(*kvnode.Node)
	if !isEmbedded || m.diskRate.Load() == 0 {
		return false
	}
	if len(embedded.Buckets()) == 0 {
		return time.Since(m.started) < noticeTime
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Microsecond)
	defer cancel()
	return errors.Is(embedded.Warm(ctx), context.DeadlineExceeded)
}
