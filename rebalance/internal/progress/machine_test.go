package progress

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	_ "github.com/shearpin/shearpin/test/seeds" // seeds rapid
	"github.com/shearpin/shearpin/test/support/progresstest"
)

func TestTheFractionDoesNotFallWhenANearlyDoneMoveFails(t *testing.T) {
	h := harnessOf(4)
	h.Began(0, h.at)
	h.Stepped(0, cluster.StepPersist, "", h.at)
	before := h.View(h.at).Fraction
	assert.InDelta(t, 0.2, before, 1e-9)
	h.Ended(0, cluster.ErrStopped, h.at)
	assert.InDelta(t, before, h.View(h.at).Fraction, 1e-9)
	h.Began(1, h.at)
	h.Stepped(1, cluster.StepPersist, "", h.at)
	h.Moved(move.Progress{Done: 1}, h.at)
	assert.InDelta(t, 0.45, h.View(h.at).Fraction, 1e-9)
}

// harness is a machine with a fake clock.
type harness struct {
	*Machine
	at time.Time
}

func newHarness(stuckAfter time.Duration) *harness {
	at := time.Date(2026, 11, 27, 3, 0, 0, 0, time.UTC)
	return &harness{New(stuckAfter, at), at}
}

// harnessOf returns the machine of a rebalance of one bucket with this many moves, none of which
// has begun.
func harnessOf(moves int) *harness {
	h := newHarness(time.Hour)
	h.Listed(1, h.at)
	h.BucketBegan("orders", h.at)
	h.PlannedMoves(plansOf(moves), h.at)
	return h
}

// wait lets time pass as the rebalancer does, second by second.
func (h *harness) wait(d time.Duration) (changes int) {
	for end := h.at.Add(d); h.at.Before(end); {
		h.at = h.at.Add(min(time.Second, end.Sub(h.at)))
		if h.Tick(h.at) {
			changes++
		}
	}
	return changes
}

// plansOf returns n moves of actives from n0 to n1. Every other one also builds a replica on n2.
func plansOf(n int) []move.Plan {
	plans := make([]move.Plan, n)
	for vb := range plans {
		plans[vb], _ = move.NewPlan(uint16(vb), vbmap.Chain{"n0", "n1"}, vbmap.Chain{"n1", "n2"}[:1+vb%2])
	}
	return plans
}

// Progress stays between 0 and 1, never falls, and has no NaN.
func TestProgressIsPlausibleForAnyOrderOfEvents(t *testing.T) {
	steps := []cluster.Step{
		cluster.StepReplica, cluster.StepStream, cluster.StepBackfill, cluster.StepPersist,
		cluster.StepTopology, cluster.StepTakeover, cluster.StepCommit, cluster.StepDelete,
	}
	rapid.Check(t, func(t *rapid.T) {
		h := newHarness(time.Duration(rapid.IntRange(1, 100).Draw(t, "stuck after")) * time.Second)
		vb := func() uint16 { return uint16(rapid.IntRange(0, 4).Draw(t, "vb")) }
		items := func() uint64 { return rapid.Uint64Range(0, 1<<40).Draw(t, "items") }
		buckets := rapid.IntRange(0, 3).Draw(t, "buckets")
		node := rapid.SampledFrom([]string{"n0", "n1", "n2"})
		before, done, planned := 0.0, 0, 0
		check := func() {
			p := h.View(h.at)
			progresstest.Plausible(t, p)
			require.GreaterOrEqual(t, p.Fraction, before)
			before = p.Fraction
		}
		check()
		h.Listed(buckets, h.at)
		t.Repeat(map[string]func(*rapid.T){
			"bucket": func(*rapid.T) {
				if h.number == buckets {
					return
				}
				h.BucketBegan("b", h.at)
				done, planned = 0, 0
			},
			"planned": func(*rapid.T) {
				if h.stage != cluster.StagePreparing {
					return
				}
				planned = rapid.IntRange(0, 5).Draw(t, "planned")
				h.PlannedMoves(plansOf(planned), h.at)
			},
			"counted": func(*rapid.T) { h.Counted([]CopyNeed{{vb(), node.Draw(t, "node"), items()}}) },
			"began":   func(*rapid.T) { h.Began(vb(), h.at) },
			"stepped": func(*rapid.T) { h.Stepped(vb(), rapid.SampledFrom(steps).Draw(t, "step"), "", h.at) },
			"told":    func(*rapid.T) { v := vb(); h.Waiting(v, "", map[string]uint64{node.Draw(t, "node"): items()}, h.at) },
			"seqnos":  func(*rapid.T) { h.Seqnos(map[uint16]workercmd.Seqnos{vb(): {High: items()}}, h.at) },
			"ended": func(*rapid.T) {
				h.Ended(vb(), rapid.SampledFrom([]error{nil, cluster.ErrStopped}).Draw(t, "err"), h.at)
			},
			"done": func(*rapid.T) {
				if done == planned {
					return
				}
				done++
				h.Moved(move.Progress{Done: done}, h.at)
			},
			"finishing": func(*rapid.T) {
				if h.stage == cluster.StageMoving {
					h.Finishing(h.at)
				}
			},
			"pause": func(*rapid.T) { h.Pause(rapid.Bool().Draw(t, "paused"), h.at) },
			"stop":  func(*rapid.T) { h.Stop(h.at) },
			"bytes": func(*rapid.T) { h.Carry(items()) },
			"wait":  func(*rapid.T) { h.wait(time.Duration(rapid.IntRange(1, 300_000).Draw(t, "ms")) * time.Millisecond) },
			"":      func(*rapid.T) { check() },
		})
		report := cluster.BucketReport{}
		h.Describe(&report, errors.New("broken"), h.at)
		require.LessOrEqual(t, len(report.VBuckets), planned)
	})
}

// run simulates a rebalance of equal moves that take length each, a few at a time. Every second, it
// calls a function with the progress and the time that is really left.
func (h *harness) run(moves, atATime int, length time.Duration, poll func(left time.Duration, p cluster.Progress)) {
	h.Listed(1, h.at)
	h.BucketBegan("orders", h.at)
	h.PlannedMoves(plansOf(moves), h.at)
	began := h.at
	total := length * time.Duration(moves/atATime)
	for first := 0; first < moves; first += atATime {
		for vb := first; vb < first+atATime; vb++ {
			h.Began(uint16(vb), h.at)
		}
		for end := h.at.Add(length); h.at.Before(end); {
			h.wait(time.Second)
			poll(total-h.at.Sub(began), h.View(h.at))
		}
		for vb := first; vb < first+atATime; vb++ {
			h.Moved(move.Progress{Done: vb + 1}, h.at)
			h.Ended(uint16(vb), nil, h.at)
		}
	}
}

// There is an estimate before a tenth of the moves are done, and even the first one is close.
func TestTheEstimateComesEarlyAndIsAccurate(t *testing.T) {
	for _, length := range []time.Duration{time.Second, 7 * time.Second, 40 * time.Second} {
		first := time.Duration(0)
		h := newHarness(time.Hour)
		all := length * 100
		h.run(400, 4, length, func(left time.Duration, p cluster.Progress) {
			if !p.RemainingKnown {
				assert.Zero(t, p.Remaining)
				return
			}
			if first == 0 {
				first = all - left
			}
			// Nothing is reported between the ends of two moves, so the error may be the length of
			// one move per rate window.
			off := (p.Remaining - left).Abs()
			assert.LessOrEqual(t, off, left*2/5+3*length, "%v are left, %v are estimated", left, p.Remaining)
		})
		assert.NotZero(t, first)
		assert.LessOrEqual(t, first, max(all/10, 2*length))
	}
}

// There is no estimate at the start, while a bucket is not planned, while nothing advances, and
// during a pause.
func TestThereIsNoEstimateWithoutData(t *testing.T) {
	unknown := func(h *harness) {
		t.Helper()
		p := h.View(h.at)
		assert.False(t, p.RemainingKnown)
		assert.Zero(t, p.Remaining)
	}
	begin := func(buckets int) *harness {
		h := newHarness(time.Hour)
		unknown(h)
		h.Listed(buckets, h.at)
		h.BucketBegan("orders", h.at)
		h.wait(time.Minute)
		unknown(h)
		h.PlannedMoves(plansOf(100), h.at)
		unknown(h)
		h.Began(0, h.at)
		h.wait(30 * time.Second)
		unknown(h)
		h.Moved(move.Progress{Done: 1}, h.at)
		h.Ended(0, nil, h.at)
		h.wait(time.Second)
		return h
	}
	h := begin(1)
	p := h.View(h.at)
	assert.True(t, p.RemainingKnown)
	assert.InDelta(t, 99*30-1, p.Remaining.Seconds(), 1)
	assert.InDelta(t, 1.0/31, p.Rate.Moves, 0.001)
	h.wait(rateWindow + 10*time.Second)
	unknown(h)
	assert.Zero(t, h.View(h.at).Rate)

	h = begin(1)
	h.Pause(true, h.at)
	h.wait(time.Minute)
	unknown(h)
	h = begin(1)
	h.Stop(h.at)
	unknown(h)
	unknown(begin(2))

	h = begin(1)
	h.Finishing(h.at)
	p = h.View(h.at)
	assert.True(t, p.RemainingKnown)
	assert.Zero(t, p.Remaining)
}

// An aborted move counts as finished work, even if nothing else has been done yet.
func TestEstimateIsAvailableAfterAbortedMove(t *testing.T) {
	h := harnessOf(4)
	h.Began(0, h.at)
	h.wait(10 * time.Second)
	h.Ended(0, cluster.ErrMoveAborted, h.at)
	h.Moved(move.Progress{Aborted: 1}, h.at)
	p := h.View(h.at)
	assert.True(t, p.RemainingKnown)
	assert.Equal(t, 30*time.Second, p.Remaining)
}

// The slower of moves and items decides: many small vbuckets are done, and a large one is left.
func TestTheEstimateFollowsTheSlowerOfMovesAndItems(t *testing.T) {
	h := harnessOf(11)
	for _, plan := range plansOf(11) {
		for _, node := range plan.Build {
			need := CopyNeed{plan.VB, node, 10}
			if plan.VB == 10 {
				need.Items = 10_000
			}
			h.Counted([]CopyNeed{need})
		}
	}
	for vb := range uint16(10) {
		h.Began(vb, h.at)
		h.wait(time.Second)
		h.Moved(move.Progress{Done: int(vb) + 1}, h.at)
		h.Ended(vb, nil, h.at)
	}
	p := h.View(h.at)
	require.True(t, p.RemainingKnown)
	assert.Greater(t, p.Remaining, 5*time.Minute, "10 000 items are left, of which 10 to 20 came in a second")
	assert.Equal(t, cluster.Amount{Done: 150, Total: 10_150, Known: cluster.Counted}, p.Items)
}

// A partial count is a lower bound.
func TestItemsAreUncountedPartlyCountedOrCounted(t *testing.T) {
	h := harnessOf(4) // six copies: 1, 1 2, 1, 1 2
	items := func() cluster.Amount { return h.View(h.at).Items }
	assert.Equal(t, cluster.Amount{Known: cluster.Uncounted}, items())
	h.Counted([]CopyNeed{{0, "n1", 100}, {1, "n1", 50}})
	assert.Equal(t, cluster.Amount{Done: 0, Total: 150, Known: cluster.PartlyCounted}, items())
	h.Counted([]CopyNeed{{1, "n2", 60}, {2, "n1", 0}, {3, "n1", 7}, {3, "n2", 3}, {9, "n1", 1}, {0, "n2", 1}})
	assert.Equal(t, cluster.Amount{Done: 0, Total: 220, Known: cluster.Counted}, items())

	h.Began(0, h.at)
	h.Stepped(0, cluster.StepBackfill, "", h.at)
	h.Waiting(0, "", map[string]uint64{"n1": 40}, h.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 220, Known: cluster.Counted}, items())
	h.Waiting(0, "", map[string]uint64{"n1": 90}, h.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 220, Known: cluster.Counted}, items(), "writes come; what is there does not go away")
	h.Waiting(0, "", map[string]uint64{"n1": 120}, h.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 240, Known: cluster.Counted}, items())
	h.Stepped(0, cluster.StepPersist, "", h.at)
	assert.Equal(t, cluster.Amount{Done: 120, Total: 240, Known: cluster.Counted}, items())
	h.Waiting(0, "", map[string]uint64{"n1": 500}, h.at)
	assert.Equal(t, cluster.Amount{Done: 120, Total: 240, Known: cluster.Counted}, items(), "a late event")
	h.Ended(0, nil, h.at)
	h.Counted([]CopyNeed{{0, "n1", 130}})
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.Counted}, items(), "a count that comes late is of what is done")

	h.BucketBegan("more", h.at)
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.Counted}, items())
	h.PlannedMoves(plansOf(1), h.at)
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.PartlyCounted}, items())
}

func TestDocumentsToCopyExcludeThoseAlreadyOnTarget(t *testing.T) {
	plans := plansOf(2)
	copies := func(items ...uint64) workercmd.Copies {
		a := workercmd.Copies{Copies: map[uint16]workercmd.Copy{}}
		for vb, n := range items {
			a.Copies[uint16(vb)] = workercmd.Copy{Items: n}
		}
		return a
	}
	answers := map[string]workercmd.Copies{"n0": copies(100, 200), "n1": copies(30, 250), "n2": {}}
	assert.Equal(t, []CopyNeed{{0, "n1", 70}, {1, "n1", 0}, {1, "n2", 200}}, CopyNeeds(plans, answers))
	delete(answers, "n2")
	assert.Equal(t, []CopyNeed{{0, "n1", 70}, {1, "n1", 0}}, CopyNeeds(plans, answers), "it did not answer")
	delete(answers, "n0")
	assert.Empty(t, CopyNeeds(plans, answers))
}

// A rebalance is stuck when nothing has advanced for the threshold, and until something does.
func TestHistory_30_ARebalanceWithoutProgressIsReportedAsStuck(t *testing.T) {
	const threshold = 30 * time.Minute
	begin := func() *harness {
		h := newHarness(threshold)
		h.Listed(1, h.at)
		h.BucketBegan("orders", h.at)
		h.PlannedMoves(plansOf(4), h.at)
		for vb := range uint16(2) {
			h.Began(vb, h.at)
			h.Stepped(vb, cluster.StepBackfill, fmt.Sprintf("n1: backfill of %d", vb), h.at)
		}
		return h
	}
	for what, advance := range map[string]func(h *harness){
		"a move begins":         func(h *harness) { h.Began(2, h.at) },
		"a move ends":           func(h *harness) { h.Ended(1, nil, h.at) },
		"a move's next step":    func(h *harness) { h.Stepped(0, cluster.StepPersist, "", h.at) },
		"a copy is less behind": func(h *harness) { h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 8}}, h.at) },
		"a disk goes on":        func(h *harness) { h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7, Persisted: 3}}, h.at) },
		"less is left":          func(h *harness) { h.Waiting(0, "", map[string]uint64{"n1": 4}, h.at) },
	} {
		t.Run(what, func(t *testing.T) {
			h := begin()
			h.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, h.at)
			h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}}, h.at)
			last := h.at
			assert.Zero(t, h.wait(threshold-time.Second))
			assert.Nil(t, h.View(h.at).Stuck)
			assert.Equal(t, 1, h.wait(time.Second))
			for range 3 { // it stays stuck if the nodes repeat their answers
				stuck := h.View(h.at).Stuck
				require.NotNil(t, stuck)
				assert.Equal(t, last, stuck.Since)
				require.Len(t, stuck.Moves, 2)
				assert.Equal(t, "vb 0 n0→n1 at backfill: n1: backfill of 0; vb 1 n0→n1 at backfill: n1: backfill of 1", stuck.String())
				h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}, 3: {High: 9}}, h.at)
				h.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, h.at)
				h.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 50}, h.at)
				h.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, h.at)
				assert.Zero(t, h.wait(threshold))
			}
			advance(h)
			assert.Equal(t, 1, h.wait(time.Second))
			assert.Nil(t, h.View(h.at).Stuck)
			assert.Equal(t, 1, h.wait(threshold))
		})
	}
	t.Run("a copy that begins anew", func(t *testing.T) {
		h := begin()
		h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}}, h.at)
		h.wait(threshold - time.Second)
		h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 2}}, h.at)
		assert.Equal(t, 1, h.wait(time.Second), "it has only lost something")
		h.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 3}}, h.at)
		assert.Equal(t, 1, h.wait(time.Second))
	})
	t.Run("a pause", func(t *testing.T) {
		h := begin()
		h.Pause(true, h.at)
		assert.Zero(t, h.wait(2*threshold))
		h.Pause(false, h.at)
		assert.Zero(t, h.wait(threshold-time.Second))
		assert.Equal(t, 1, h.wait(time.Second))
	})
	t.Run("without moves", func(t *testing.T) {
		h := newHarness(threshold)
		h.Listed(1, h.at)
		h.BucketBegan("orders", h.at)
		assert.Equal(t, 1, h.wait(threshold))
		assert.Equal(t, `preparing "orders"`, h.View(h.at).Stuck.String())
	})
}

func TestABucketsReportDescribesEachMove(t *testing.T) {
	h := harnessOf(7)
	for vb := range uint16(6) {
		h.Began(vb, h.at)
		h.Stepped(vb, cluster.StepReplica, "", h.at)
	}
	h.wait(2 * time.Second)
	h.Stepped(0, cluster.StepBackfill, "", h.at)
	h.Counted([]CopyNeed{{0, "n1", 9}})
	h.wait(3 * time.Second)
	h.Ended(0, nil, h.at)
	h.Ended(1, &cluster.MoveError{VB: 1, Err: cluster.ErrStopped}, h.at)
	cause := &cluster.MoveError{VB: 2, From: "n0", To: "n1", Step: cluster.StepReplica, Err: errors.New("broken")}
	h.Ended(2, cause, h.at)
	h.Ended(5, &cluster.MoveError{VB: 5, Err: cluster.ErrMoveAborted}, h.at)
	h.wait(4 * time.Second)

	var b cluster.BucketReport
	h.Describe(&b, cause, h.at)
	require.Len(t, b.VBuckets, 6, "one has not begun")
	var outcomes []cluster.MoveOutcome
	for i, v := range b.VBuckets {
		assert.Equal(t, uint16(i), v.VB)
		outcomes = append(outcomes, v.Outcome)
	}
	assert.Equal(t, []cluster.MoveOutcome{
		cluster.MoveDone, cluster.MoveStopped, cluster.MoveFailed, cluster.MoveUnfinished, cluster.MoveUnfinished, cluster.MoveAborted,
	}, outcomes)
	done := b.VBuckets[0]
	assert.Equal(t, vbmap.Chain{"n0", "n1"}, done.Before)
	assert.Equal(t, vbmap.Chain{"n1"}, done.After)
	assert.InDelta(t, 5, float64(done.Took), 1e-9)
	assert.Equal(t, []cluster.Seconds{2, 3}, []cluster.Seconds{done.Steps[0].Took, done.Steps[1].Took})
	assert.Equal(t, []cluster.CopyReport{{Node: "n1", Items: cluster.Amount{Done: 9, Total: 9, Known: cluster.Counted}}}, done.Copies)
	assert.Equal(t, []string{"move of vb 2 n0→n1", "broken"}, b.VBuckets[2].Cause)
	assert.Zero(t, b.VBuckets[3].Ended)
	assert.InDelta(t, 9, float64(b.VBuckets[3].Steps[0].Took), 1e-9, "up to the end")
	assert.Equal(t, cluster.StepSummary{Count: 6, Total: 35, Average: 35.0 / 6, Longest: 9}, b.Steps[cluster.StepReplica])
	assert.Equal(t, cluster.StepSummary{Count: 1, Total: 3, Average: 3, Longest: 3}, b.Steps[cluster.StepBackfill])
	assert.Equal(t, cluster.StepSummary{Count: 1, Total: 5, Average: 5, Longest: 5}, b.Move)
}

// If there are too many moves, a report lists the failed and the slowest ones, across all buckets.
func TestAReportIsBounded(t *testing.T) {
	const each = listedMoves/2 + 50
	report := cluster.Report{Buckets: make([]cluster.BucketReport, 2)}
	for i := range report.Buckets {
		h := harnessOf(each)
		for vb := range uint16(each) {
			h.Began(vb, h.at)
		}
		for vb := range uint16(each - 1) {
			h.at = h.at.Add(time.Millisecond)
			h.Ended(vb, nil, h.at)
		}
		h.Describe(&report.Buckets[i], nil, h.at)
	}
	FinishReport(&report)
	for _, b := range report.Buckets {
		require.Len(t, b.VBuckets, listedMoves/2)
		assert.Equal(t, 50, b.Omitted)
		assert.Equal(t, each-1, b.Move.Count)
		assert.Equal(t, uint16(50), b.VBuckets[0].VB, "the quickest are left out")
		assert.Equal(t, cluster.MoveUnfinished, b.VBuckets[listedMoves/2-1].Outcome)
	}
}

// The moves that started before the throttle's limit was reached are much faster than
// the later ones.
func TestEstimateOfThrottledRebalanceFollowsRateLimit(t *testing.T) {
	h := harnessOf(10)
	h.Throttle = cluster.Throttle{BytesPerSecond: 100}
	for vb := range uint16(5) {
		h.Began(vb, h.at)
		h.wait(time.Second)
		h.Ended(vb, nil, h.at)
		h.Moved(move.Progress{Done: int(vb) + 1}, h.at)
		h.Carry(uint64(vb+1) * 60_000)
	}
	p := h.View(h.at)
	assert.Equal(t, &cluster.Throttle{BytesPerSecond: 100}, p.Throttle)
	assert.True(t, p.RemainingKnown)
	assert.Equal(t, 5*600*time.Second, p.Remaining)
	h.wait(time.Hour)
	assert.True(t, h.View(h.at).RemainingKnown, "nothing has moved, as is to be expected")
}
