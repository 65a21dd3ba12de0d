package rebalancer

import (
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
)

// abortMachine decides whether a node's failure or restart aborts a rebalance, and with which
// cause. [crashVerdict] makes the same decision for a crashed replication. A rebalance that is
// already being stopped isn't aborted, because the stop has a timeout anyway.
type abortMachine struct {
	// skips means that the rebalance goes on with the next bucket if it has to refuse one: see
	// [isRefusal].
	skips bool
	// bucket is the bucket that is being prepared, moved or finished. moving means that its
	// vbuckets are being moved.
	bucket string
	moving bool
	// stopping means that the rebalance has been asked to stop.
	stopping bool
	// blaming means that the rebalance has failed, and is finding out which node is to blame.
	blaming bool
	// restarted names a node that has restarted since the last preparation began. restarts counts
	// the consecutive preparations of this bucket during which a node restarted.
	restarted string
	restarts  int
	// refused is the error that the rebalance ends with if it has skipped buckets. It names the
	// first of them, and wraps the reasons for all of them.
	refused *cluster.RebalanceError
}

// verdict is the rebalancer's next action. The zero verdict lets it carry on.
type verdict struct {
	action action
	cause  error
}

type action int

const (
	carryOn      action = iota
	abortMoves          // end all moves, and then the rebalance
	abortWork           // cancel the preparation or the finish of the bucket, and end the rebalance
	reportNow           // write the report without waiting for a better cause
	awaitNode           // ask again when the node has had time to return
	prepareAgain        // repeat the preparation of the bucket
	skipBucket          // go on with the next bucket, and fail at the end
)

// preparations is the maximum number of times that a bucket is prepared if nodes keep restarting.
const preparations = 3

// nextBucket is called before a bucket is first prepared.
func (m *abortMachine) nextBucket(name string) { m.bucket, m.restarts = name, 0 }

// beginPreparation is called for each preparation. It reports whether a node has restarted since
// the previous preparation began. If so, the janitor has to repair all buckets, and not just the
// current one.
func (m *abortMachine) beginPreparation() (afterRestart bool) {
	afterRestart, m.restarted = m.restarted != "", ""
	return afterRestart
}

// handlePrepared handles the result of a preparation. If the rebalance carries on, the
// moves may begin.
func (m *abortMachine) handlePrepared(err error) verdict {
	switch {
	case m.restarted != "" && !m.stopping:
		m.restarts++
		if m.restarts == preparations {
			return verdict{abortWork, &cluster.NodeRestartedError{Node: m.restarted}}
		}
		return verdict{action: prepareAgain}
	case m.skips && !m.stopping && isRefusal(err):
		return m.skip(err)
	case err != nil:
		return verdict{abortWork, err}
	case m.stopping:
		return verdict{abortWork, cluster.ErrStopped}
	}
	return verdict{}
}

// skip goes on with the next bucket, but makes the rebalance fail in the end.
func (m *abortMachine) skip(refusal error) verdict {
	if failure := (&cluster.RebalanceError{Bucket: m.bucket, Err: refusal}); m.refused == nil {
		m.refused = failure
	} else {
		m.refused.Err = fmt.Errorf("%w; %w", m.refused.Err, failure)
	}
	return verdict{skipBucket, refusal}
}

// isRefusal reports whether an error only means that one bucket is left alone, to protect its data
// until an operator has decided. The rebalance can then go on with the other buckets. The failure
// of a node or of the store is no refusal, because it would affect those buckets too.
func isRefusal(err error) bool {
	switch e := err.(type) { //nolint:errorlint // a refusal may be wrapped together with a failure
	case *cluster.LostVBuckets, *cluster.DivergedCopies, *cluster.NoActive, *cluster.StoreOlderError,
		*cluster.Conflict, *cluster.OrphanedData, *cluster.HalfBuilt, *cluster.IncompleteCopies, *cluster.UnknownVBucket:
		return true
	case *cluster.JanitorError:
		return !slices.ContainsFunc(e.Errs, func(err error) bool { return !isRefusal(err) })
	}
	return errors.Is(err, cluster.ErrCopiesInDoubt)
}

// handleNodeRestarted handles the restart of a node. If vbuckets are being moved, it aborts the
// moves, because the restarted node may not serve clients until the janitor has compared its copies
// with their replicas. If no move has begun yet, the bucket's preparation is simply repeated.
func (m *abortMachine) handleNodeRestarted(node string) verdict {
	switch cause := (&cluster.NodeRestartedError{Node: node}); {
	case m.blaming:
		return verdict{reportNow, cause}
	case m.moving:
		return verdict{abortMoves, cause} // usually a replication has crashed before that, and given the reason
	}
	m.restarted = node
	return verdict{}
}

// handleNodeFailed handles a change in the health of a node that the rebalance needs. It is given
// the node's current state, which is fine, possibly returning or lost, and the cause of the node's
// failure. If overdue is true, the node has already had enough time to return.
func (m *abortMachine) handleNodeFailed(current nodes.Verdict, why error, overdue bool) verdict {
	switch {
	case current == nodes.Fine, m.stopping, m.blaming:
		return verdict{}
	case current == nodes.MayReturn && !overdue:
		return verdict{action: awaitNode}
	case m.moving:
		return verdict{abortMoves, why}
	}
	return verdict{abortWork, why}
}

// outcome returns the outcome and the error of a rebalance that has ended with err.
func (m *abortMachine) outcome(err error) (cluster.Outcome, error) {
	switch {
	case err == nil && m.refused != nil:
		return cluster.Failed, m.refused
	case err == nil:
		return cluster.Complete, nil
	case m.stopping || errors.Is(err, cluster.ErrStopped):
		return cluster.Stopped, cluster.ErrStopped
	}
	return cluster.Failed, &cluster.RebalanceError{Bucket: m.bucket, Err: err}
}

// crashVerdict decides whether the crash of a replication aborts the moves of the given bucket. The
// replication may belong to any bucket, but only a crash in the given one matters. servers lists
// that bucket's nodes.
//
// A crash on a node that is no longer a server of the bucket does no harm. Such a crash is reported
// late, when a failed-over node comes back and its agent can be reached again.
//
// Only crashes during the moves are considered. Before and after the moves, the crashed connection
// is simply restarted.
func crashVerdict(moves *move.Mover, bucket string, servers []string, e dcp.ReplicationCrashed) verdict {
	if moves.Stopping() || e.Bucket != bucket || !slices.Contains(servers, e.Consumer) {
		return verdict{}
	}
	return verdict{abortMoves, crashCause(moves, e)}
}

// crashCause returns the error with which a rebalance ends after a replication has crashed. If the
// crash can be attributed to one move, the error is reported as the failure of that move.
func crashCause(moves *move.Mover, e dcp.ReplicationCrashed) error {
	cause := e.Reason
	var replication *dcp.ReplicationError
	if !errors.As(cause, &replication) {
		cause = &dcp.ReplicationError{Producer: e.Producer, Consumer: e.Consumer, Conn: e.Conn, Err: cause}
	}
	named := e.VBs
	var unknown *dcp.UnknownOpaque
	if len(named) == 0 && errors.As(cause, &unknown) {
		named = unknown.VBs
	}
	if plan, ok := moves.Blame(e.Producer, e.Consumer, named); ok {
		return &cluster.MoveError{VB: plan.VB, From: plan.From, To: plan.Destination(), Err: cause}
	}
	return cause
}
