package healing

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
)

func failedMove(vb uint16, cause error) error {
	return &cluster.RebalanceError{Bucket: "a", Err: &cluster.MoveError{VB: vb, From: "n0", To: "n1", Err: cause}}
}

// skippedAfter returns what a rebuild leaves out after some failures in one round.
func skippedAfter(errs ...error) failure {
	m, s := newMemory(), &step{kind: rebuildStep, order: rebalancer.Rebuild.Order("", []string{"a", "b"})}
	for _, err := range errs {
		m.handleEnd(s, err, true, start)
		s.skipsFailed = true
	}
	return m.failures[s.subject()]
}

func TestWhichCopyAFailedRebuildLeavesOut(t *testing.T) {
	refused := errors.New("refused")
	for name, c := range map[string]struct {
		cause error
		want  []planner.Copy
	}{
		"the first new replica":  {refused, []planner.Copy{{Bucket: "a", VB: 7, Node: "n1"}}},
		"the second new replica": {&cluster.NodeError{Node: "n2", Err: refused}, []planner.Copy{{Bucket: "a", VB: 7, Node: "n2"}}},
		"the active":             {&cluster.NodeError{Node: "n0", Err: refused}, []planner.Copy{{Bucket: "a", VB: 7, Node: "n1"}}},
		"a node that is down":    {&cluster.NodeDownError{Node: "n1"}, nil},
	} {
		assert.Equal(t, c.want, skippedAfter(failedMove(7, c.cause)).copies, name)
	}
}

func TestRebuildSkipsABucketAfterRepeatedCopyFailures(t *testing.T) {
	errs := slices.Repeat([]error{failedMove(7, errors.New("refused"))}, maxFailed+1)
	assert.Empty(t, skippedAfter(errs[1:]...).buckets)
	assert.Equal(t, []string{"a"}, skippedAfter(errs...).buckets)
	assert.Equal(t, start.Add(30*time.Second), skippedAfter(errs...).retry, "the backoff only doubles with each round")
}

func TestARebuildContinuesDespiteDivergedCopies(t *testing.T) {
	err := &cluster.DivergedCopies{Bucket: "a", Copies: cluster.Divergence{{VB: 3, Node: "n0"}, {VB: 5, Node: "n1"}}}
	assert.Equal(t, []planner.Copy{{Bucket: "a", VB: 3, Node: "n0"}, {Bucket: "a", VB: 5, Node: "n1"}}, skippedAfter(err).copies)
}

func TestAFailedRebalanceDelaysAllNodesThatReturnWithIt(t *testing.T) {
	m := newMemory()
	m.handleEnd(&step{kind: returnStep, nodes: []string{"n1", "n2"}}, errors.New("refused"), true, start)
	assert.Equal(t, start.Add(30*time.Second), m.retryAt(&step{kind: returnStep, nodes: []string{"n2", "n1"}}))
}

func TestASlowWarmUpDoesNotMakeANodeWaitForTheRebuild(t *testing.T) {
	timeout := errors.New("timed out")
	for cause, interrupts := range map[error]bool{&bucketError{warmUpError{timeout}, "a"}: true, timeout: false} {
		d := &decision{facts: &facts{}, memory: newMemory()}
		s := &step{kind: addBackStep, nodes: []string{"n1"}}
		d.memory.handleEnd(s, cause, false, start)
		d.offerUrgently(s)
		assert.Equal(t, interrupts, s.interrupts)
	}
}
