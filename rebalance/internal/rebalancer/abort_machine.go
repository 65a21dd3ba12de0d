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

// abortMachine decides whether a rebalance has to be aborted when a node fails or restarts, and
// which error to report. ([crashVerdict] does the same when a replication crashes.) It doesn't
// abort a rebalance that is already stopping, because stopping has its own timeout.
type abortMachine struct {
	// skips is true if the rebalance goes on with the next bucket, instead of ending, when a bucket
	// has to be left alone to protect its data: see [isRefusal].
	skips bool
	// bucket is the bucket that is being prepared, moved or finished. moving means that its
	// vbuckets are being moved.
	bucket string
	moving bool
	// stopping means that the rebalance has been asked to stop.
	stopping bool
	// blaming means that the rebalance has failed, and is finding out which node is to blame.
	blaming bool
	// If a node restarts while a bucket is being prepared for its moves, the preparation is
	// repeated. The field restarted names a node that has restarted since the last preparation
	// began. restarts counts how many preparations of this bucket in a row were disturbed by a
	// restart.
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

// beginPreparation is called whenever the rebalancer starts to prepare a bucket for its moves. It
// reports whether a node has restarted since the previous call. In that case the janitor has to
// repair all buckets, and not just the current one.
func (m *abortMachine) beginPreparation() (afterRestart bool) {
	afterRestart, m.restarted = m.restarted != "", ""
	return afterRestart
}

// handlePrepared decides what to do after a bucket has been prepared for its moves, successfully or
// not. The zero verdict means that the moves may begin.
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

// skip returns the verdict to skip the current bucket. It saves the reason, with which the
// rebalance will fail once it has done the other buckets.
func (m *abortMachine) skip(refusal error) verdict {
	if failure := (&cluster.RebalanceError{Bucket: m.bucket, Err: refusal}); m.refused == nil {
		m.refused = failure
	} else {
		m.refused.Err = fmt.Errorf("%w; %w", m.refused.Err, failure)
	}
	return verdict{skipBucket, refusal}
}

// isRefusal reports whether an error means that a bucket must be left alone, to protect its data
// until an operator decides what to do. Such an error only concerns that bucket, so the rebalance
// can go on with the others. The failure of a node or of the store doesn't qualify, because it
// would affect them too.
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

// handleNodeRestarted decides what to do when a node has restarted. The janitor must check such a
// node's copies before they are used, so any moves in progress are aborted. If the moves haven't
// begun, the restart is only noted: see [abortMachine.beginPreparation].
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

// handleNodeFailed decides what to do when the health of a node that the rebalance needs has
// changed. An unhealthy node aborts the rebalance with the given error. A node that may just be
// restarting first gets some time to return; the last argument is true once that time is up.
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

// outcome translates the error that ended a rebalance, or nil, into the outcome and the error for
// its report.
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

// crashVerdict decides whether a crashed replication aborts the moves of a bucket. It does if the
// replication belongs to that bucket, and its consumer is one of the bucket's servers. Crashes on
// other nodes are harmless: a failed-over node, for example, reports its old crashes when it
// becomes reachable again.
//
// crashVerdict is only called during the moves. At other times, a crashed replication is simply
// restarted.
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
	if _, ok := errors.AsType[*dcp.ReplicationError](cause); !ok {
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
