package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// RemoteError takes the place of an error that has come from another process, such as an agent, if
// the error's original type could not be preserved.
type RemoteError struct {
	// Text is the whole error text, including the causes.
	Text   string
	Causes []error
}

func (e *RemoteError) Error() string { return e.Text }

// Unwrap returns the causes.
func (e *RemoteError) Unwrap() []error { return e.Causes }

// Sentinels that errors.Is finds in the errors of this package.
var (
	// ErrRebalanceRunning means that a rebalance has to end first.
	ErrRebalanceRunning = errors.New("a rebalance is running")
	// ErrFailoverRunning means that a failover has to end first.
	ErrFailoverRunning = errors.New("a failover is running")
	// ErrMembersChanging means that the call can't proceed until a membership change has finished.
	// The same error is used while a bucket is being flushed or deleted, or a copy is being
	// promoted. All these operations are usually short, so a call waits for up to a minute before
	// it fails with this error.
	ErrMembersChanging = errors.New("a change of cluster membership is in progress")
	// ErrExists means that the name of a new node, bucket, user, scope or collection is taken. Such
	// an error always matches a second sentinel too: [ErrUserExists] for a user, store.ErrConflict
	// for a bucket, and [ErrInvalidSetting] for a node, scope or collection.
	ErrExists = errors.New("already exists")
	// ErrNoNodesLeft means that a failover or a removal would leave no node that can hold data.
	ErrNoNodesLeft = errors.New("no node would be left")
	// ErrStopped is the cause in the report of a rebalance that was stopped on request.
	ErrStopped = errors.New("stopped on request")
	// ErrNotRunning means that the rebalance has ended or is being stopped.
	ErrNotRunning = errors.New("the rebalance is no longer running")
	// ErrClosed means that the cluster or agent has been closed, or has stopped by itself.
	ErrClosed = errors.New("cluster is closed")
	// ErrForeignStore means that the store seems to belong to another cluster: the cluster that it
	// describes has neither the configured name nor any of the configured nodes.
	ErrForeignStore = errors.New("the store belongs to another cluster")
	// ErrSteppingDown means that the manager has stopped because it can't do a leader's work, and
	// wants a standby to take over. To rejoin as a standby, close the manager and its store, and
	// open both again.
	ErrSteppingDown = errors.New("stepping down")
	// ErrUnknownNode means that the cluster has no such node.
	ErrUnknownNode = errors.New("unknown node")
	// ErrMayBeServing means that a bucket wasn't flushed or deleted on all nodes, because one that
	// may be serving it to clients doesn't answer. The error's text says whether the others have
	// deleted their documents.
	ErrMayBeServing = errors.New("can't be reached, and may be serving")
	// ErrMapChanged means that an operation could not change a vbucket's chain, because something
	// else has changed that chain in the meantime.
	ErrMapChanged = errors.New("the map has changed in the meantime")
)

// describedProblems is how many problems an error text lists.
const describedProblems = 4

// RebalanceError is the error of a failed rebalance, and says in which bucket it failed.
//
// A rebalance may refuse to move a bucket in order to protect that bucket's data, as with
// [LostVBuckets]. It then still rebalances the other buckets. In that case, the error names the
// first bucket that was refused, and wraps the errors of all refused buckets.
type RebalanceError struct {
	// Bucket is empty if the rebalance failed outside of any bucket.
	Bucket string
	Err    error
}

func (e *RebalanceError) Error() string {
	if e.Bucket == "" {
		return fmt.Sprintf("rebalance aborted: %v", e.Err)
	}
	return fmt.Sprintf("rebalance of %q aborted: %v", e.Bucket, e.Err)
}

func (e *RebalanceError) Unwrap() error { return e.Err }

// MoveError says which vbucket could not be moved.
type MoveError struct {
	VB uint16
	// From is the node that had the active before the move, and To is the node that should have it
	// afterwards. If the move only changes replicas, To is the node of the first new replica.
	From, To string
	Step     Step
	Err      error
}

func (e *MoveError) Error() string {
	from := e.From
	if from == "" {
		from = "-"
	}
	return fmt.Sprintf("move of vb %d %s→%s: %v", e.VB, from, e.To, e.Err)
}

func (e *MoveError) Unwrap() error { return e.Err }

// StepTimeout means that a step of a move made no progress within its timeout.
type StepTimeout struct {
	VB   uint16
	Step Step
	// WaitedFor says what the step was waiting for, and from which node.
	WaitedFor string
	// Limit is the timeout that has expired: the step made no progress for this long.
	Limit time.Duration
}

func (e *StepTimeout) Error() string {
	return fmt.Sprintf("step %s of vb %d made no progress for %v: waited for %s", e.Step, e.VB, e.Limit, e.WaitedFor)
}

// StepUnanswered means that a node, or the store, did not answer in time during a step of a move.
type StepUnanswered struct {
	VB   uint16
	Step Step
	// WaitedFor says what the step was waiting for, and from which node.
	WaitedFor string
	Err       error
}

func (e *StepUnanswered) Error() string {
	return fmt.Sprintf("step %s of vb %d was not answered: waited for %s: %v", e.Step, e.VB, e.WaitedFor, e.Err)
}

func (e *StepUnanswered) Unwrap() error { return e.Err }

// NodeError says which node something failed on.
type NodeError struct {
	Node string
	Err  error
}

func (e *NodeError) Error() string {
	if namesNode(e.Err, e.Node) {
		return e.Err.Error()
	}
	return fmt.Sprintf("node %s: %v", e.Node, e.Err)
}

// namesNode reports whether the error's message already mentions the given node. Some of this
// package's errors have a namedNode method that returns the node they mention.
func namesNode(err error, node string) bool {
	switch e := err.(type) { //nolint:errorlint // a wrapped error's node may not be in the text
	case *kv.ConnectError:
		return e.Node == node
	case interface{ namedNode() string }:
		return e.namedNode() == node
	}
	return false
}

func (e *NodeError) Unwrap() error { return e.Err }

// AgentError means that a node's agent did not do what it was asked to do.
type AgentError struct {
	Node string
	// Problem describes the agent's failure in a few words, such as "does not answer".
	Problem string
	// Refused means that the agent rejects this manager's commands, and will keep doing so until
	// the cause is fixed.
	Refused bool
	// Err is the cause, if there is one.
	Err error
}

func (e *AgentError) Error() string {
	text := fmt.Sprintf("the agent of node %s %s", e.Node, e.Problem)
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

func (e *AgentError) Unwrap() error { return e.Err }

// namedNode returns the node that the error's text names; see [namesNode].
func (e *AgentError) namedNode() string { return e.Node }

// AgentRestartedError means that a node's agent was restarted, which also restarted all
// replications into the node.
type AgentRestartedError struct{ Node string }

func (e *AgentRestartedError) Error() string {
	return fmt.Sprintf("the agent of node %s was restarted", e.Node)
}

// namedNode returns the node that the error's text names; see [namesNode].
func (e *AgentRestartedError) namedNode() string { return e.Node }

// ReplacedError means that the agents now follow another manager. This manager has stopped and
// makes no more changes.
type ReplacedError struct {
	// Node is the node whose agent has reported that it follows another manager.
	Node string
	// Copied means that the other manager's store is a duplicate of this manager's store.
	Copied bool
}

func (e *ReplacedError) Error() string {
	store := ""
	if e.Copied {
		store = ", using a copy of this manager's store"
	}
	return fmt.Sprintf("another manager leads the cluster%s: the agent of node %s follows it; "+
		"if no other manager is running, this store is out of date, so run: %s",
		store, e.Node, advice.Replaced().Command)
}

// NodesError lists the nodes on which something failed.
type NodesError struct {
	// Doing is the operation that the nodes were asked to perform.
	Doing string
	// Failed is sorted by node, and is never empty.
	Failed []*NodeError
}

func (e *NodesError) Error() string {
	if len(e.Failed) == 1 {
		return fmt.Sprintf("%s failed: %v", e.Doing, e.Failed[0])
	}
	nodes, texts := make([]string, len(e.Failed)), make([]string, len(e.Failed))
	for i, failed := range e.Failed {
		nodes[i], texts[i] = failed.Node, failed.Error()
	}
	return fmt.Sprintf("%s failed on %d nodes: %s", e.Doing, len(e.Failed), strings.Join(advice.Once(nodes, texts), "; "))
}

// Unwrap returns the causes, by node.
func (e *NodesError) Unwrap() []error {
	errs := make([]error, len(e.Failed))
	for i, failed := range e.Failed {
		errs[i] = failed
	}
	return errs
}

// EstimateError means that a move failed because it couldn't track its backfill. A move polls the
// DCP producer for the number of items left. Here the producer replied with a status, such as
// "stream_does_not_exist", that gives no usable estimate.
type EstimateError struct {
	Producer, Consumer string
	// Status is as the producer reported it.
	Status string
	// Waited is how long the move kept polling the producer for an estimate. It is 0 if Status
	// isn't a temporary condition, in which case the move failed at once.
	Waited time.Duration
}

func (e *EstimateError) Error() string {
	text := fmt.Sprintf("backfill %s→%s: status %q", e.Producer, e.Consumer, e.Status)
	if e.Waited > 0 {
		text += fmt.Sprintf(" for %v", e.Waited)
	}
	return text
}

// StreamLost means that a stream ended on its own while a move needed it.
type StreamLost struct {
	Producer, Consumer string
	Err                error
}

func (e *StreamLost) Error() string {
	return fmt.Sprintf("replication %s→%s: %v", e.Producer, e.Consumer, e.Err)
}

func (e *StreamLost) Unwrap() error { return e.Err }

// NoActive means that a vbucket cannot be moved: it has copies, but none of them can become active
// without losing data.
type NoActive struct {
	VB    uint16
	Chain vbmap.Chain
}

func (e *NoActive) Error() string {
	return fmt.Sprintf("vb %d has no active in its chain %v", e.VB, e.Chain)
}

// ActiveCopy is the error for an attempt to delete an active copy. A rebalance never
// makes such an attempt.
type ActiveCopy struct{ VB uint16 }

func (e *ActiveCopy) Error() string {
	return fmt.Sprintf("refused to delete the copy of vb %d: it is active", e.VB)
}

// Leftovers means that the check at the end of a rebalance has failed: the copies or streams that
// the nodes have for a bucket don't match the bucket's map.
type Leftovers struct {
	// Problems has one line for each mismatch between the nodes and the map, sorted.
	Problems []string
}

func (e *Leftovers) Error() string {
	shown := e.Problems[:min(len(e.Problems), describedProblems)]
	text := fmt.Sprintf("%d differences from the map: %s", len(e.Problems), strings.Join(shown, "; "))
	if len(shown) < len(e.Problems) {
		text += "; …"
	}
	return text
}

// ErrMoveAborted is the error of a move that was aborted on request.
var ErrMoveAborted = errors.New("aborted on request")

// These are the reasons why a request to abort a move can be refused. An [AbortRefused] wraps one
// of them, so test for them with errors.Is.
var (
	// ErrNotMoving means that the vbucket is neither being moved nor waiting for its turn in the
	// current bucket.
	ErrNotMoving = errors.New("it is not being moved")
	// ErrSwitchBegun means that the move is already switching to the new chain, so the new copy may
	// be active. The move has to finish, which will not take long.
	ErrSwitchBegun = errors.New("its switch to the new chain has begun")
)

// AbortRefused is returned by rebalance.Run.AbortMove if it did not abort the move.
type AbortRefused struct {
	Bucket string
	VB     uint16
	// Err is ErrNotMoving or ErrSwitchBegun.
	Err error
}

func (e *AbortRefused) Error() string {
	return fmt.Sprintf("cannot abort the move of vb %d of %q: %v", e.VB, e.Bucket, e.Err)
}

func (e *AbortRefused) Unwrap() error { return e.Err }

// MovesAborted is the error of a rebalance that ended as [Partial]. It lists the moves
// that were aborted.
type MovesAborted struct {
	// ByBucket lists the vbuckets whose moves were aborted, sorted.
	ByBucket map[string][]uint16
}

func (e *MovesAborted) Error() string {
	count := 0
	var texts []string
	for _, bucket := range slices.Sorted(maps.Keys(e.ByBucket)) {
		vbs := e.ByBucket[bucket]
		count += len(vbs)
		shown := vbs[:min(len(vbs), describedProblems)]
		text := fmt.Sprintf("vb %s of %q", strings.Trim(fmt.Sprint(shown), "[]"), bucket)
		if len(shown) < len(vbs) {
			text += ", …"
		}
		texts = append(texts, text)
	}
	return fmt.Sprintf("%d moves were %v: %s", count, ErrMoveAborted, strings.Join(texts, "; "))
}

func (e *MovesAborted) Unwrap() error { return ErrMoveAborted }

// Causes returns the message of each error in err's chain, outermost first. Each message leaves out
// the text of the error that it wraps. If an error wraps several others, only the first is
// followed; in this module's errors, that is the error of the first node or vbucket. The result is
// empty for nil.
func Causes(err error) []string {
	var causes []string
	for err != nil {
		cause := firstCause(err)
		if own := ownText(err, cause); own != "" {
			causes = append(causes, own)
		}
		if cause != nil && coversCauses(err, cause) {
			break
		}
		err = cause
	}
	return causes
}

// coversCauses reports whether err's message is a summary of the errors that it wraps, so that they
// needn't be listed separately. A summary ends with the text of the innermost error, but not with
// the full text of the direct cause.
//
// For example, "can't connect: connection refused" is a summary of "dial tcp: connect: connection
// refused".
func coversCauses(err, cause error) bool {
	if strings.HasSuffix(err.Error(), cause.Error()) {
		return false
	}
	for next := cause; next != nil; next = errors.Unwrap(next) {
		cause = next
	}
	return strings.HasSuffix(err.Error(), cause.Error())
}

func firstCause(err error) error {
	switch err.(type) { //nolint:errorlint // only this layer matters
	case *net.OpError, *os.SyscallError, *fs.PathError, *os.LinkError:
		return nil // an operating system error counts as a single cause
	case *NodeDownError:
		return nil // the remaining errors are consequences of this one
	}
	if cause := errors.Unwrap(err); cause != nil {
		return cause
	}
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		for _, cause := range several.Unwrap() {
			if cause != nil {
				return cause
			}
		}
	}
	return nil
}

// ownText returns err's text without the text of cause at its end. The result is empty if err adds
// no text of its own.
func ownText(err, cause error) string {
	text := err.Error()
	if cause == nil {
		return text
	}
	before, found := strings.CutSuffix(text, cause.Error())
	if !found {
		return text
	}
	return strings.TrimRight(before, ": ")
}

// allProblems returns errs, followed by the errors in vbs in vbucket order.
func allProblems(errs []error, vbs map[uint16]error) []error {
	all := slices.Clone(errs)
	for _, vb := range slices.Sorted(maps.Keys(vbs)) {
		all = append(all, vbs[vb])
	}
	return all
}

// listProblems formats the first few problems in full, followed by a count of the rest.
func listProblems[T any](problems []T, text func(T) string) string {
	var texts []string
	for _, problem := range problems[:min(len(problems), describedProblems)] {
		texts = append(texts, text(problem))
	}
	if len(problems) > describedProblems {
		texts = append(texts, fmt.Sprintf("… (%d in all)", len(problems)))
	}
	return strings.Join(texts, "; ")
}

// VerifyError means that a new copy differs from its active. The vbucket has not switched to the
// new chain, so nothing is lost.
type VerifyError struct {
	VB uint16
	// Active is the node that has the vbucket's active copy. Copied is the node that has the new
	// copy.
	Active, Copied string
	// Why says what differs.
	Why string
}

func (e *VerifyError) Error() string {
	return fmt.Sprintf("vb %d on %s differs from its active on %s: %s", e.VB, e.Copied, e.Active, e.Why)
}

// ErrInterrupted is the cause in the report of a rebalance whose manager stopped while
// it was running.
var ErrInterrupted = errors.New("the manager stopped during the rebalance")

// NodeRestartedError means that a KV engine was restarted during a rebalance. The engine serves no
// clients until the janitor has checked its vbuckets, and the janitor cannot do that until the
// rebalance has ended.
type NodeRestartedError struct{ Node string }

func (e *NodeRestartedError) Error() string {
	return fmt.Sprintf("the engine of node %q was restarted", e.Node)
}

// LostVBuckets means that a rebalance refused to move a bucket. Some of the bucket's vbuckets have
// no copy left, and the rebalance would have had to recreate them empty. If FailedOver lists nodes,
// those may still have the data, so add them back. To accept the loss, set [Request].AllowLoss.
type LostVBuckets struct {
	Bucket string
	// VBs lists the lost vbuckets. It is sorted, and never empty.
	VBs        []uint16
	FailedOver []string
}

func (e *LostVBuckets) Error() string {
	lost := fmt.Sprintf("%d vbuckets of %q are lost (the first is vb %d)", len(e.VBs), e.Bucket, e.VBs[0])
	if len(e.FailedOver) == 0 {
		return lost + ", and no node has their data: to recreate them empty, rebalance with --allow-loss"
	}
	return fmt.Sprintf("%s, but %s may still have their data: add these nodes back, or rebalance with --allow-loss to recreate them empty",
		lost, strings.Join(e.FailedOver, ", "))
}

// ErrLossNotAllowed means that a call was refused, because it could lose data. Either a node to be
// removed may have data that no other node has and that couldn't be saved, or a new bucket's
// existing files lack some vbuckets. To accept the loss, set [Removal].AllowLoss or
// [BucketConfig].AllowLoss.
var ErrLossNotAllowed = errors.New("to accept the loss, add --allow-loss")

// StoppedByFailover is the cause in the report of a rebalance that was stopped to make way for a
// failover. errors.Is finds [ErrStopped] in it.
type StoppedByFailover struct {
	// Nodes are the nodes that were failed over.
	Nodes []string
}

func (e *StoppedByFailover) Error() string {
	return fmt.Sprintf("stopped for the failover of %s", strings.Join(e.Nodes, ", "))
}

// Unwrap returns [ErrStopped].
func (e *StoppedByFailover) Unwrap() error { return ErrStopped }

// NodeInUseError means that a node cannot be removed because a bucket still needs it.
type NodeInUseError struct {
	Node string
	// Bucket is the first bucket, by name, that the node serves or whose map includes it.
	Bucket string
}

func (e *NodeInUseError) Error() string {
	return fmt.Sprintf("node %q is in use by bucket %q: first rebalance it out or fail it over", e.Node, e.Bucket)
}
