package healing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
)

// memory holds the past events that [decide] needs in addition to the current [facts].
//
// It isn't stored, so a new manager restarts the delays that are kept here, and retries most failed
// steps at once. A new manager may also ask an operator to accept a possible loss that its
// predecessor had ruled out.
type memory struct {
	// last has the [facts] from the previous call of [memory.observe]. Before the first call,
	// last.At is zero.
	last facts
	// running has the steps that have begun and not ended. A step that starts a rebalance lasts
	// until that rebalance ends.
	//
	// Invariant: at most one step of each kind is running.
	running map[kind]*step
	// failures holds the retry backoff of each [step] that has failed. An entry lasts until the
	// whole step succeeds, or until [memory.observe] finds that it no longer matters. The steps
	// that prepare a node's stop have no backoff.
	failures map[subject]failure
	// stops has the progress of each stop, by node.
	//
	// Invariant: after [memory.observe], there is exactly one entry for each node in the snapshot's
	// field Marked.
	stops map[string]*stopProgress
	// membersChanged is when this manager last noticed a change of the members. It may be one of a
	// series, as when machines are replaced one by one, so it delays permission to stop an engine:
	// see [quietTime].
	membersChanged time.Time
	// situation is a fingerprint of the members and the goal. When it changes, a step towards the
	// goal that has failed before may now succeed, so the backoffs of those steps are forgotten.
	situation string
	flaps     flaps
}

func newMemory() *memory { return &memory{running: map[kind]*step{}, failures: map[subject]failure{}} }

func (m *memory) isRunning(k kind, node string) bool {
	return m.running[k] != nil && slices.Contains(m.running[k].nodes, node)
}

// subject identifies the attempts that share a backoff.
type subject struct {
	kind kind
	id   string
}

func (s *step) subject() subject {
	if s.kind.isAutomatic() {
		return subject{s.kind, cmp.Or(s.nodes...)}
	}
	return subject{s.kind, fmt.Sprint(s.nodes, s.order.Remove, s.save)}
}

// failure is the retry state of a [step] that has failed.
//
// If an automatic step has only failed for some copies or buckets, it is repeated at once for the
// rest. The failed ones are retried after a backoff.
type failure struct {
	// cause is the error of the latest failed attempt.
	cause error
	// rounds counts the consecutive rounds with a failure. It determines the length of the backoff.
	rounds int
	// retry is when the next round may begin.
	retry time.Time
	// isPaused means that an operator had paused the step's rebalance when it failed. The next
	// attempt then begins paused.
	isPaused bool
	round
}

// round is the state of one pass of a [step] over all its work. It lists the copies and buckets
// that have failed in this pass. They are skipped until the next pass, so that the others can make
// progress.
type round struct {
	copies  []planner.Copy
	buckets []string
	// isCounted means that this round has been added to [failure.rounds]. A round counts once,
	// however many of its attempts fail.
	isCounted bool
}

// maxFailed is how many replicas a rebuild skips individually after failing to build them. That
// many failures suggest a common cause, so after that it skips whole buckets.
const maxFailed = 16

// backoff returns how long to wait before retrying a [step] that has failed the given number of
// times in a row, counting each [round] once. There is no limit on the number of retries.
// Rebalances are expensive, so the steps that start one have a higher maximum delay. The exception
// is a [flapStep]. The node's next outage often ends it, and it must not miss the time after that.
func (k kind) backoff(rounds int) time.Duration {
	switch {
	case k.isAutomatic() && k != flapStep:
		return doubled(30*time.Second, rounds-1, 8*time.Minute)
	case k == rebalanceStep:
		return doubled(2*time.Second, rounds-1, 8*time.Minute)
	}
	return doubled(2*time.Second, rounds-1, 32*time.Second)
}

func doubled(delay time.Duration, times int, maxDelay time.Duration) time.Duration {
	for range times {
		delay = min(2*delay, maxDelay)
	}
	return delay
}

// nextAttempt builds the next attempt at a [step]. It skips the copies and buckets that have failed
// in the current [round], so that they don't hold up the rest. Once no other work is left, it
// includes them again.
//
// The callback constructs the step without the copies and buckets that are passed to it. It returns
// nil if that leaves no work.
func (m *memory) nextAttempt(of subject, build func(failed round) *step) *step {
	if failed := m.failures[of].round; len(failed.copies)+len(failed.buckets) > 0 {
		if s := build(failed); s != nil {
			s.skipsFailed = true
			return s
		}
	}
	return build(round{})
}

func (m *memory) retryAt(s *step) time.Time {
	if s.skipsFailed {
		return time.Time{}
	}
	return m.failures[s.subject()].retry
}

func (m *memory) handleBegin(s *step) {
	m.running[s.kind] = s
	if s.kind.isForStop() {
		m.stops[s.nodes[0]].handleBegin(s)
	}
}

// handleEnd records the result of a [step], and updates its backoff. The boolean is true if the
// step got as far as starting a rebalance.
func (m *memory) handleEnd(s *step, err error, hasRun bool, now time.Time) {
	delete(m.running, s.kind)
	if s.kind.isForStop() {
		m.stops[s.nodes[0]].handleEnd(s, err, hasRun, now)
		return
	}
	if err == nil && !s.skipsFailed {
		delete(m.failures, s.subject())
	}
	if err == nil || errors.Is(err, errPreempted) {
		return
	}
	last := m.failures[s.subject()]
	last.cause = err
	if !s.skipsFailed {
		last.round = round{}
	}
	switch copies, bucket := failedCopies(err), failedBucket(err); {
	case s.kind == rebuildStep && len(copies) > 0 && len(last.copies) < maxFailed:
		last.copies = append(last.copies, copies...)
	case slices.Contains(s.order.Buckets, bucket):
		last.buckets = append(last.buckets, bucket)
	default:
		last.buckets = append(last.buckets, s.order.Buckets...)
	}
	switch {
	case s.kind == rebuildStep && !hasRun:
		// The rebuild has failed before it started, usually in the check for room. Retry soon,
		// because that check is cheap, and durable writes may be waiting for the replicas.
		last.retry = latest(last.retry, now.Add(maxCheckInterval))
	case !last.isCounted:
		last.isCounted = true
		last.rounds++
		fallthrough
	default:
		last.retry = now.Add(s.kind.backoff(last.rounds))
	}
	m.failures[s.subject()] = last
	if s.kind == returnStep && hasRun {
		// One rebalance was bringing all these nodes back, so apply the backoff to each of them.
		// Otherwise the same rebalance would be retried at once on behalf of the next node.
		for _, name := range s.nodes[1:] {
			last.buckets = slices.Clone(last.buckets)
			m.failures[subject{returnStep, name}] = last
		}
	}
}

// keepPause records whether the rebalance of a [step] has failed during a pause. It follows
// [memory.handleEnd].
func (m *memory) keepPause(s *step, isPaused bool) {
	if last, hasFailed := m.failures[s.subject()]; hasFailed {
		last.isPaused = isPaused
		m.failures[s.subject()] = last
	}
}

// warmUpError marks a [step] that failed while a node was still loading its data from disk.
//
// Adding a node back may interrupt a rebuild of replicas, but normally only on the first attempt.
// An attempt that fails with this error doesn't count, because it hasn't interrupted anything yet.
type warmUpError struct{ error }

func (e warmUpError) Unwrap() error { return e.error }

// errPreempted ends a step without counting as a failure: something more urgent has come up, or an
// operator has intervened.
var errPreempted = errors.New("the step was preempted")

// resultOf returns the error of a rebalance, or [errPreempted] if the rebalance only ended to make
// way for something else. Examples are the next manager, a failover, an operator's rebalance, and
// the restart of a node that had been failed over.
func resultOf(r *cluster.Report) error {
	restarted, ok := errors.AsType[*cluster.NodeRestartedError](r.Err)
	if r.Outcome == cluster.Interrupted || errors.As(r.Err, new(*cluster.StoppedByFailover)) ||
		errors.Is(r.Err, orchestrator.ErrYielded) || errors.Is(r.Err, orchestrator.ErrNodeStopping) ||
		(ok && slices.Contains(r.Nodes.Failed, restarted.Node)) {
		return errPreempted
	}
	return r.Err
}

// failedBucket returns the bucket in which err occurred, or "" if the failure would affect other
// buckets too.
func failedBucket(err error) string {
	if short, ok := errors.AsType[*cluster.NoRoomError](err); ok {
		return short.Short[0].Bucket
	}
	if down, ok := errors.AsType[*cluster.NodeDownError](err); ok && down.Problem != cluster.NodeFull {
		return ""
	}
	if failed, ok := errors.AsType[*cluster.RebalanceError](err); ok {
		return failed.Bucket
	}
	if failed, ok := errors.AsType[*bucketError](err); ok {
		return failed.bucket
	}
	return ""
}

// failedCopies returns the new copies that a rebuild has failed to build, according to its error.
// It returns nil if the error isn't about single copies, for example because a whole node is down.
func failedCopies(err error) (copies []planner.Copy) {
	if kept, ok := errors.AsType[*cluster.DivergedCopies](err); ok {
		for _, c := range kept.Copies {
			copies = append(copies, planner.Copy{Bucket: kept.Bucket, VB: c.VB, Node: c.Node})
		}
		return copies
	}
	bucket, inBucket := errors.AsType[*cluster.RebalanceError](err)
	move, inMove := errors.AsType[*cluster.MoveError](err)
	if !inBucket || !inMove || errors.As(err, new(*cluster.NodeDownError)) {
		return nil
	}
	failed := planner.Copy{Bucket: bucket.Bucket, VB: move.VB, Node: move.To}
	// A move may build several copies, so the copy that has failed may be on another node than
	// move.To.
	if on, named := errors.AsType[*cluster.NodeError](move); named && on.Node != move.From {
		failed.Node = on.Node
	}
	return []planner.Copy{failed}
}

// hasFailed reports whether a step of the given kind has failed with an error that matches.
func (m *memory) hasFailed(k kind, matches func(error) bool) bool {
	for of, last := range m.failures {
		if of.kind == k && matches(last.cause) {
			return true
		}
	}
	return false
}

// observe updates the [memory] from new [facts], and must be called before they are passed to
// [decide]. It also fills in their [history].
//
// It returns the nodes that have gone down again before a [failbackStep] could move their actives
// back to them.
func (m *memory) observe(f *facts) (crashed []string) {
	isSameReturn := func(name string) bool { return f.Return(name).Since.Equal(m.last.Return(name).Since) }
	f.history = m.last.history
	f.HealthySince = map[string]time.Time{}
	for _, n := range slices.Concat(f.Nodes, f.Away) {
		awaitsFailback := slices.Contains(f.FailbackNodes(), n.Name)
		switch since, wasHealthy := m.last.HealthySince[n.Name]; {
		case !addsBack(f.Settings), !awaitsFailback && !f.Expects(n.Name): // nothing depends on how long it has been healthy
		case n.isHealthy() && wasHealthy && isSameReturn(n.Name) && f.At.Sub(m.last.At) <= suspendGap:
			f.HealthySince[n.Name] = since
		case n.isHealthy():
			f.HealthySince[n.Name] = f.At
		case awaitsFailback && wasHealthy && n.isSuspect():
			crashed = append(crashed, n.Name)
		}
	}
	m.flaps.observe(f)
	m.observeMarks(f)
	m.observeMembers(f)
	before := m.situation
	if f.Goal != nil {
		f.observeCopies()
		m.situation = f.Goal.situation()
	}
	maps.DeleteFunc(m.failures, func(of subject, _ failure) bool {
		switch {
		case of.kind == returnStep:
			return !isSameReturn(of.id)
		case of.kind == clockStep:
			return f.member(of.id).WrongClock == 0
		case of.kind == diskStep:
			return !f.member(of.id).BadDisk
		case of.kind == flapStep:
			return !slices.Contains(f.Flapping, of.id)
		case of.kind == failbackStep:
			return len(f.Failbacks) == 0
		case of.kind == rebuildStep && f.Rebuild != nil:
			return false
		}
		return m.situation != before || (f.Goal != nil && f.Goal.isReached())
	})
	if r := f.Rebuild; r != nil && (m.last.Rebuild == nil || (r.Failures == 0 && !r.Since.Equal(m.last.Rebuild.Since))) {
		m.failures[subject{kind: rebuildStep}] = failure{rounds: r.Failures}
	}
	m.last = *f
	return crashed
}
