package autofailover

import (
	"cmp"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
)

// schedule decides when background work starts: probes of engines, and attempts to rebuild the replicas.
type schedule struct {
	// probes has the nodes whose agent is silent, and that at most one other node replicates from.
	probes map[string]*probe
	// nextRebuild is when a rebuild may be tried again. starting means that an attempt is under way.
	nextRebuild time.Time
	starting    bool
	// failed are the copies that the rebuild has failed to build since its last pause, and cause is the latest error. They aren't stored: the
	// next manager finds them by trying.
	failed []planner.Copy
	cause  error
}

// probe is what other agents have found when they tried the engine of a node.
type probe struct {
	running   bool
	witnesses []string
}

// probeOrder asks for the engine of a node to be tried by the agents of others. The result goes to [probe.answered].
type probeOrder struct {
	probe  *probe
	node   string
	agents []string
}

// findWitnesses sets the witnesses of nodes whose agents are silent, and returns the probes to start. Probes begin before such a node counts as
// down, because they take time.
func (s *schedule) findWitnesses(f *frame) (start []probeOrder) {
	probes := map[string]*probe{}
	for i, n := range f.Nodes {
		if n.Connected && n.Problem != cluster.NodeNoAgent || !n.HasAgent {
			continue
		}
		// A single witness may have a fault in its own network.
		if f.Nodes[i].Witnesses = f.hearers(n.Name); len(f.Nodes[i].Witnesses) > 1 || f.Buckets == nil {
			continue
		}
		is := cmp.Or(s.probes[n.Name], new(probe))
		probes[n.Name], f.Nodes[i].Witnesses = is, is.witnesses
		if !is.running {
			is.running = true
			start = append(start, probeOrder{is, n.Name, f.names(func(other node) bool { return other.Connected && other.Name != n.Name })})
		}
	}
	s.probes = probes
	return start
}

// answered takes the agents that have reached the engine, and reports whether they differ from last time.
func (p *probe) answered(witnesses []string) (changed bool) {
	changed = !slices.Equal(p.witnesses, witnesses)
	*p = probe{witnesses: witnesses}
	return changed
}

// rebuildStep is what to do about the rebuild.
type rebuildStep int

const (
	noRebuild rebuildStep = iota
	keepWaiting
	hindered // by [frame.rebuildObstacle]
	startRebuild
)

// nextStep decides about the rebuild. checking means that a failover is being checked, which goes first.
func (s *schedule) nextStep(f *frame, checking bool) rebuildStep {
	switch {
	case f.Rebuild == nil:
		s.failed = nil
		return noRebuild
	case !f.rebuildDue():
		return noRebuild
	case s.starting || checking || f.At.Before(s.nextRebuild):
		return keepWaiting
	case f.rebuildObstacle() != nil:
		return hindered
	}
	s.starting = true
	return startRebuild
}

// rebuildTried takes the result of an attempt to start the rebuild.
func (s *schedule) rebuildTried(err error, now time.Time) {
	if s.starting = false; err != nil {
		s.postpone(now)
	}
}

// mostFailed is how many copies may fail before the rebuild pauses. With that many, the cause is unlikely to be in single vbuckets.
const mostFailed = 16

// ended takes the report of any rebalance. It reports whether that is a failed rebuild which goes on at once, without the copy that has failed.
func (s *schedule) ended(r *cluster.Report) (goesOn bool) {
	if r.Who != who || r.Outcome != cluster.Failed {
		return false
	}
	failed, found := failedCopy(r.Err)
	if !found || len(s.failed) == mostFailed {
		s.failed = nil
		return false
	}
	s.failed, s.cause = append(s.failed, failed), r.Err
	return true
}

// exhausted takes [errOnlyFailedLeft] as the result of an attempt, and returns why copies have failed. After the pause, all are tried again.
func (s *schedule) exhausted() (cause error) {
	s.starting, s.failed = false, nil
	return s.cause
}

// postpone delays the next attempt.
func (s *schedule) postpone(now time.Time) { s.nextRebuild = now.Add(checkAgain) }
