package autofailover

import (
	"cmp"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// schedule decides when background work starts: probes of engines, and attempts to rebuild the
// replicas.
type schedule struct {
	// probes has an entry for each node whose agent is unresponsive, unless at least two
	// replicating nodes can serve as witnesses.
	probes map[string]*probe
	// nextRebuild is when a rebuild may be tried again. starting means that an attempt is in
	// progress.
	nextRebuild time.Time
	starting    bool
	// failed lists the copies that the rebuild has failed to build since its last backoff, and
	// cause is the latest error. Neither is stored: a new manager just tries again.
	failed failures
	cause  error
}

// probe tracks the attempts of other agents to reach a node's engine.
type probe struct {
	running   bool
	witnesses []string
}

// probeOrder asks agents to contact a node's engine. Pass the result to [probe.recordWitnesses].
type probeOrder struct {
	probe  *probe
	node   string
	agents []string
}

// findWitnesses sets the witnesses of nodes whose agents are unresponsive, and returns the probes
// to start. Probes take time, so they begin before such a node counts as down.
func (s *schedule) findWitnesses(f *facts) (start []probeOrder) {
	probes := map[string]*probe{}
	for i, n := range f.Nodes {
		if n.Connected && n.Problem != cluster.NodeNoAgent || !n.HasAgent {
			continue
		}
		// A single witness may have a fault in its own network.
		if f.Nodes[i].Witnesses = f.replicaWitnesses(n.Name); len(f.Nodes[i].Witnesses) > 1 || f.Buckets == nil {
			continue
		}
		probe := cmp.Or(s.probes[n.Name], new(probe))
		probes[n.Name], f.Nodes[i].Witnesses = probe, probe.witnesses
		if !probe.running {
			probe.running = true
			start = append(start, probeOrder{
				probe, n.Name, f.names(func(other node) bool { return other.Connected && other.Name != n.Name }),
			})
		}
	}
	s.probes = probes
	return start
}

// recordWitnesses records the agents that could not reach the engine, and reports whether they
// differ from last time.
func (p *probe) recordWitnesses(witnesses []string) (changed bool) {
	changed = !slices.Equal(p.witnesses, witnesses)
	*p = probe{witnesses: witnesses}
	return changed
}

// rebuildStep is the next action for the rebuild.
type rebuildStep int

const (
	noRebuild rebuildStep = iota
	keepWaiting
	rebuildBlocked // blocked by [facts.rebuildObstacle]
	startRebuild
)

// nextStep decides what to do about the rebuild. checking means that a failover is being checked,
// which takes priority.
func (s *schedule) nextStep(f *facts, checking bool) rebuildStep {
	switch {
	case f.Rebuild == nil:
		s.failed = failures{}
		return noRebuild
	case !f.rebuildDue():
		return noRebuild
	case s.starting || checking || f.At.Before(s.nextRebuild):
		return keepWaiting
	case f.rebuildObstacle() != nil:
		return rebuildBlocked
	}
	s.starting = true
	return startRebuild
}

// handleRebuildAttempt records the result of an attempt to start the rebuild.
func (s *schedule) handleRebuildAttempt(err error, now time.Time) {
	if s.starting = false; err != nil {
		s.postpone(now)
	}
}

// maxFailed is how many copies may fail before the rebuild skips whole buckets. That many failures
// suggest a common cause.
const maxFailed = 16

// handleRebalanceEnd handles the end of any rebalance; buckets is the number of buckets in the
// cluster. It reports whether the rebalance was a failed rebuild that should continue at once,
// skipping the failed copy or bucket.
func (s *schedule) handleRebalanceEnd(r *cluster.Report, buckets int) (continues bool) {
	if r.Who != automaticOrigin || r.Outcome != cluster.Failed || hasYielded(r) {
		return false
	}
	failed := failedCopies(r.Err)
	switch bucket := failedBucket(r.Err); {
	case len(failed) > 0 && len(s.failed.copies) < maxFailed:
		s.failed.copies = append(s.failed.copies, failed...)
	case bucket != "" && len(s.failed.buckets)+1 < buckets:
		s.failed.buckets = append(s.failed.buckets, bucket)
	default:
		s.failed = failures{}
		return false
	}
	s.cause = r.Err
	return true
}

// handleExhausted handles [errOnlyFailedLeft]. It returns the last error, and clears the failed
// copies so that they are retried after the backoff.
func (s *schedule) handleExhausted() (cause error) {
	s.starting, s.failed = false, failures{}
	return s.cause
}

// postpone delays the next attempt.
func (s *schedule) postpone(now time.Time) { s.nextRebuild = now.Add(maxCheckInterval) }
