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
	a := diaryOf(4)
	a.Began(0, a.at)
	a.Stepped(0, cluster.StepPersist, "", a.at)
	before := a.View(a.at).Fraction
	assert.InDelta(t, 0.2, before, 1e-9)
	a.Ended(0, cluster.ErrStopped, a.at)
	assert.InDelta(t, before, a.View(a.at).Fraction, 1e-9)
	a.Began(1, a.at)
	a.Stepped(1, cluster.StepPersist, "", a.at)
	a.Moved(move.Progress{Done: 1}, a.at)
	assert.InDelta(t, 0.45, a.View(a.at).Fraction, 1e-9)
}

// diary is a machine with a fake clock.
type diary struct {
	*Machine
	at time.Time
}

func newDiary(stuckAfter time.Duration) *diary {
	at := time.Date(2026, 11, 27, 3, 0, 0, 0, time.UTC)
	return &diary{New(stuckAfter, at), at}
}

// diaryOf returns the machine of a rebalance of one bucket with this many moves, none of which has begun.
func diaryOf(moves int) *diary {
	a := newDiary(time.Hour)
	a.Listed(1, a.at)
	a.BucketBegan("orders", a.at)
	a.PlannedMoves(plansOf(moves), a.at)
	return a
}

// wait lets time pass as the rebalancer does, second by second.
func (a *diary) wait(d time.Duration) (changes int) {
	for end := a.at.Add(d); a.at.Before(end); {
		a.at = a.at.Add(min(time.Second, end.Sub(a.at)))
		if a.Tick(a.at) {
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
		a := newDiary(time.Duration(rapid.IntRange(1, 100).Draw(t, "stuck after")) * time.Second)
		vb := func() uint16 { return uint16(rapid.IntRange(0, 4).Draw(t, "vb")) }
		items := func() uint64 { return rapid.Uint64Range(0, 1<<40).Draw(t, "items") }
		buckets := rapid.IntRange(0, 3).Draw(t, "buckets")
		node := rapid.SampledFrom([]string{"n0", "n1", "n2"})
		before, done, planned := 0.0, 0, 0
		check := func() {
			p := a.View(a.at)
			progresstest.Plausible(t, p)
			require.GreaterOrEqual(t, p.Fraction, before)
			before = p.Fraction
		}
		check()
		a.Listed(buckets, a.at)
		t.Repeat(map[string]func(*rapid.T){
			"bucket": func(*rapid.T) {
				if a.number == buckets {
					return
				}
				a.BucketBegan("b", a.at)
				done, planned = 0, 0
			},
			"planned": func(*rapid.T) {
				if a.stage != cluster.StagePreparing {
					return
				}
				planned = rapid.IntRange(0, 5).Draw(t, "planned")
				a.PlannedMoves(plansOf(planned), a.at)
			},
			"counted": func(*rapid.T) { a.Counted([]CopyNeed{{vb(), node.Draw(t, "node"), items()}}) },
			"began":   func(*rapid.T) { a.Began(vb(), a.at) },
			"stepped": func(*rapid.T) { a.Stepped(vb(), rapid.SampledFrom(steps).Draw(t, "step"), "", a.at) },
			"told":    func(*rapid.T) { v := vb(); a.Waiting(v, "", map[string]uint64{node.Draw(t, "node"): items()}, a.at) },
			"seqnos":  func(*rapid.T) { a.Seqnos(map[uint16]workercmd.Seqnos{vb(): {High: items()}}, a.at) },
			"ended": func(*rapid.T) {
				a.Ended(vb(), rapid.SampledFrom([]error{nil, cluster.ErrStopped}).Draw(t, "err"), a.at)
			},
			"done": func(*rapid.T) {
				if done == planned {
					return
				}
				done++
				a.Moved(move.Progress{Done: done}, a.at)
			},
			"finishing": func(*rapid.T) {
				if a.stage == cluster.StageMoving {
					a.Finishing(a.at)
				}
			},
			"pause": func(*rapid.T) { a.Pause(rapid.Bool().Draw(t, "paused"), a.at) },
			"stop":  func(*rapid.T) { a.Stop(a.at) },
			"bytes": func(*rapid.T) { a.Carry(items()) },
			"wait":  func(*rapid.T) { a.wait(time.Duration(rapid.IntRange(1, 300_000).Draw(t, "ms")) * time.Millisecond) },
			"":      func(*rapid.T) { check() },
		})
		report := cluster.BucketReport{}
		a.Describe(&report, errors.New("broken"), a.at)
		require.LessOrEqual(t, len(report.VBuckets), planned)
	})
}

// run simulates a rebalance of equal moves that take length each, a few at a time. Every second, it calls a function with the progress and
// the time that is really left.
func (a *diary) run(moves, atATime int, length time.Duration, look func(left time.Duration, p cluster.Progress)) {
	a.Listed(1, a.at)
	a.BucketBegan("orders", a.at)
	a.PlannedMoves(plansOf(moves), a.at)
	began := a.at
	total := length * time.Duration(moves/atATime)
	for first := 0; first < moves; first += atATime {
		for vb := first; vb < first+atATime; vb++ {
			a.Began(uint16(vb), a.at)
		}
		for end := a.at.Add(length); a.at.Before(end); {
			a.wait(time.Second)
			look(total-a.at.Sub(began), a.View(a.at))
		}
		for vb := first; vb < first+atATime; vb++ {
			a.Moved(move.Progress{Done: vb + 1}, a.at)
			a.Ended(uint16(vb), nil, a.at)
		}
	}
}

// There is an estimate before a tenth of the moves are done, and even the first one is close.
func TestTheEstimateComesEarlyAndIsAccurate(t *testing.T) {
	for _, length := range []time.Duration{time.Second, 7 * time.Second, 40 * time.Second} {
		first := time.Duration(0)
		a := newDiary(time.Hour)
		all := length * 100
		a.run(400, 4, length, func(left time.Duration, p cluster.Progress) {
			if !p.RemainingKnown {
				assert.Zero(t, p.Remaining)
				return
			}
			if first == 0 {
				first = all - left
			}
			// Nothing is reported between the ends of two moves, so the error may be the length of one move per rate window.
			off := (p.Remaining - left).Abs()
			assert.LessOrEqual(t, off, left*2/5+3*length, "%v are left, %v are estimated", left, p.Remaining)
		})
		assert.NotZero(t, first)
		assert.LessOrEqual(t, first, max(all/10, 2*length))
	}
}

// There is no estimate at the start, while a bucket is not planned, while nothing advances, and during a pause.
func TestThereIsNoEstimateWithoutData(t *testing.T) {
	unknown := func(a *diary) {
		t.Helper()
		p := a.View(a.at)
		assert.False(t, p.RemainingKnown)
		assert.Zero(t, p.Remaining)
	}
	begin := func(buckets int) *diary {
		a := newDiary(time.Hour)
		unknown(a)
		a.Listed(buckets, a.at)
		a.BucketBegan("orders", a.at)
		a.wait(time.Minute)
		unknown(a)
		a.PlannedMoves(plansOf(100), a.at)
		unknown(a)
		a.Began(0, a.at)
		a.wait(30 * time.Second)
		unknown(a)
		a.Moved(move.Progress{Done: 1}, a.at)
		a.Ended(0, nil, a.at)
		a.wait(time.Second)
		return a
	}
	a := begin(1)
	p := a.View(a.at)
	assert.True(t, p.RemainingKnown)
	assert.InDelta(t, 99*30-1, p.Remaining.Seconds(), 1)
	assert.InDelta(t, 1.0/31, p.Rate.Moves, 0.001)
	a.wait(rateWindow + 10*time.Second)
	unknown(a)
	assert.Zero(t, a.View(a.at).Rate)

	a = begin(1)
	a.Pause(true, a.at)
	a.wait(time.Minute)
	unknown(a)
	a = begin(1)
	a.Stop(a.at)
	unknown(a)
	unknown(begin(2))

	a = begin(1)
	a.Finishing(a.at)
	p = a.View(a.at)
	assert.True(t, p.RemainingKnown)
	assert.Zero(t, p.Remaining)
}

// An aborted move counts as finished work, even if nothing else has been done yet.
func TestAnAbortedMoveLeavesAnEstimate(t *testing.T) {
	a := diaryOf(4)
	a.Began(0, a.at)
	a.wait(10 * time.Second)
	a.Ended(0, cluster.ErrMoveAborted, a.at)
	a.Moved(move.Progress{Aborted: 1}, a.at)
	p := a.View(a.at)
	assert.True(t, p.RemainingKnown)
	assert.Equal(t, 30*time.Second, p.Remaining)
}

// The slower of moves and items decides: many small vbuckets are done, and a large one is left.
func TestTheEstimateFollowsTheSlowerOfMovesAndItems(t *testing.T) {
	a := diaryOf(11)
	for _, plan := range plansOf(11) {
		for _, node := range plan.Build {
			need := CopyNeed{plan.VB, node, 10}
			if plan.VB == 10 {
				need.Items = 10_000
			}
			a.Counted([]CopyNeed{need})
		}
	}
	for vb := range uint16(10) {
		a.Began(vb, a.at)
		a.wait(time.Second)
		a.Moved(move.Progress{Done: int(vb) + 1}, a.at)
		a.Ended(vb, nil, a.at)
	}
	p := a.View(a.at)
	require.True(t, p.RemainingKnown)
	assert.Greater(t, p.Remaining, 5*time.Minute, "10 000 items are left, of which 10 to 20 came in a second")
	assert.Equal(t, cluster.Amount{Done: 150, Total: 10_150, Known: cluster.Counted}, p.Items)
}

// A partial count is a lower bound.
func TestItemsAreUncountedPartlyCountedOrCounted(t *testing.T) {
	a := diaryOf(4) // six copies: 1, 1 2, 1, 1 2
	items := func() cluster.Amount { return a.View(a.at).Items }
	assert.Equal(t, cluster.Amount{Known: cluster.Uncounted}, items())
	a.Counted([]CopyNeed{{0, "n1", 100}, {1, "n1", 50}})
	assert.Equal(t, cluster.Amount{Done: 0, Total: 150, Known: cluster.PartlyCounted}, items())
	a.Counted([]CopyNeed{{1, "n2", 60}, {2, "n1", 0}, {3, "n1", 7}, {3, "n2", 3}, {9, "n1", 1}, {0, "n2", 1}})
	assert.Equal(t, cluster.Amount{Done: 0, Total: 220, Known: cluster.Counted}, items())

	a.Began(0, a.at)
	a.Stepped(0, cluster.StepBackfill, "", a.at)
	a.Waiting(0, "", map[string]uint64{"n1": 40}, a.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 220, Known: cluster.Counted}, items())
	a.Waiting(0, "", map[string]uint64{"n1": 90}, a.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 220, Known: cluster.Counted}, items(), "writes come; what is there does not go away")
	a.Waiting(0, "", map[string]uint64{"n1": 120}, a.at)
	assert.Equal(t, cluster.Amount{Done: 60, Total: 240, Known: cluster.Counted}, items())
	a.Stepped(0, cluster.StepPersist, "", a.at)
	assert.Equal(t, cluster.Amount{Done: 120, Total: 240, Known: cluster.Counted}, items())
	a.Waiting(0, "", map[string]uint64{"n1": 500}, a.at)
	assert.Equal(t, cluster.Amount{Done: 120, Total: 240, Known: cluster.Counted}, items(), "a late event")
	a.Ended(0, nil, a.at)
	a.Counted([]CopyNeed{{0, "n1", 130}})
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.Counted}, items(), "a count that comes late is of what is done")

	a.BucketBegan("more", a.at)
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.Counted}, items())
	a.PlannedMoves(plansOf(1), a.at)
	assert.Equal(t, cluster.Amount{Done: 130, Total: 250, Known: cluster.PartlyCounted}, items())
}

func TestACopyNeedsTheActivesDocumentsMinusItsOwn(t *testing.T) {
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
	begin := func() *diary {
		a := newDiary(threshold)
		a.Listed(1, a.at)
		a.BucketBegan("orders", a.at)
		a.PlannedMoves(plansOf(4), a.at)
		for vb := range uint16(2) {
			a.Began(vb, a.at)
			a.Stepped(vb, cluster.StepBackfill, fmt.Sprintf("n1: backfill of %d", vb), a.at)
		}
		return a
	}
	for what, advance := range map[string]func(a *diary){
		"a move begins":         func(a *diary) { a.Began(2, a.at) },
		"a move ends":           func(a *diary) { a.Ended(1, nil, a.at) },
		"a move's next step":    func(a *diary) { a.Stepped(0, cluster.StepPersist, "", a.at) },
		"a copy is less behind": func(a *diary) { a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 8}}, a.at) },
		"a disk goes on":        func(a *diary) { a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7, Persisted: 3}}, a.at) },
		"less is left":          func(a *diary) { a.Waiting(0, "", map[string]uint64{"n1": 4}, a.at) },
	} {
		t.Run(what, func(t *testing.T) {
			a := begin()
			a.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, a.at)
			a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}}, a.at)
			last := a.at
			assert.Zero(t, a.wait(threshold-time.Second))
			assert.Nil(t, a.View(a.at).Stuck)
			assert.Equal(t, 1, a.wait(time.Second))
			for range 3 { // it stays stuck if the nodes repeat their answers
				stuck := a.View(a.at).Stuck
				require.NotNil(t, stuck)
				assert.Equal(t, last, stuck.Since)
				require.Len(t, stuck.Moves, 2)
				assert.Equal(t, "vb 0 n0→n1 at backfill: n1: backfill of 0; vb 1 n0→n1 at backfill: n1: backfill of 1", stuck.String())
				a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}, 3: {High: 9}}, a.at)
				a.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, a.at)
				a.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 50}, a.at)
				a.Waiting(0, "n1: backfill of 0", map[string]uint64{"n1": 5}, a.at)
				assert.Zero(t, a.wait(threshold))
			}
			advance(a)
			assert.Equal(t, 1, a.wait(time.Second))
			assert.Nil(t, a.View(a.at).Stuck)
			assert.Equal(t, 1, a.wait(threshold))
		})
	}
	t.Run("a copy that begins anew", func(t *testing.T) {
		a := begin()
		a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 7}}, a.at)
		a.wait(threshold - time.Second)
		a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 2}}, a.at)
		assert.Equal(t, 1, a.wait(time.Second), "it has only lost something")
		a.Seqnos(map[uint16]workercmd.Seqnos{1: {High: 3}}, a.at)
		assert.Equal(t, 1, a.wait(time.Second))
	})
	t.Run("a pause", func(t *testing.T) {
		a := begin()
		a.Pause(true, a.at)
		assert.Zero(t, a.wait(2*threshold))
		a.Pause(false, a.at)
		assert.Zero(t, a.wait(threshold-time.Second))
		assert.Equal(t, 1, a.wait(time.Second))
	})
	t.Run("without moves", func(t *testing.T) {
		a := newDiary(threshold)
		a.Listed(1, a.at)
		a.BucketBegan("orders", a.at)
		assert.Equal(t, 1, a.wait(threshold))
		assert.Equal(t, `preparing "orders"`, a.View(a.at).Stuck.String())
	})
}

func TestABucketsReportDescribesEachMove(t *testing.T) {
	a := diaryOf(7)
	for vb := range uint16(6) {
		a.Began(vb, a.at)
		a.Stepped(vb, cluster.StepReplica, "", a.at)
	}
	a.wait(2 * time.Second)
	a.Stepped(0, cluster.StepBackfill, "", a.at)
	a.Counted([]CopyNeed{{0, "n1", 9}})
	a.wait(3 * time.Second)
	a.Ended(0, nil, a.at)
	a.Ended(1, &cluster.MoveError{VB: 1, Err: cluster.ErrStopped}, a.at)
	cause := &cluster.MoveError{VB: 2, From: "n0", To: "n1", Step: cluster.StepReplica, Err: errors.New("broken")}
	a.Ended(2, cause, a.at)
	a.Ended(5, &cluster.MoveError{VB: 5, Err: cluster.ErrMoveAborted}, a.at)
	a.wait(4 * time.Second)

	var b cluster.BucketReport
	a.Describe(&b, cause, a.at)
	require.Len(t, b.VBuckets, 6, "one has not begun")
	var outcomes []cluster.MoveOutcome
	for i, v := range b.VBuckets {
		assert.Equal(t, uint16(i), v.VB)
		outcomes = append(outcomes, v.Outcome)
	}
	assert.Equal(t, []cluster.MoveOutcome{cluster.MoveDone, cluster.MoveStopped, cluster.MoveFailed, cluster.MoveUnfinished, cluster.MoveUnfinished, cluster.MoveAborted}, outcomes)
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
		a := diaryOf(each)
		for vb := range uint16(each) {
			a.Began(vb, a.at)
		}
		for vb := range uint16(each - 1) {
			a.at = a.at.Add(time.Millisecond)
			a.Ended(vb, nil, a.at)
		}
		a.Describe(&report.Buckets[i], nil, a.at)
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

// The moves that started before the throttle's limit was reached are much faster than the later ones.
func TestAThrottledRebalanceTakesAsLongAsItsThrottleSays(t *testing.T) {
	a := diaryOf(10)
	a.Throttle = cluster.Throttle{BytesPerSecond: 100}
	for vb := range uint16(5) {
		a.Began(vb, a.at)
		a.wait(time.Second)
		a.Ended(vb, nil, a.at)
		a.Moved(move.Progress{Done: int(vb) + 1}, a.at)
		a.Carry(uint64(vb+1) * 60_000)
	}
	p := a.View(a.at)
	assert.Equal(t, &cluster.Throttle{BytesPerSecond: 100}, p.Throttle)
	assert.True(t, p.RemainingKnown)
	assert.Equal(t, 5*600*time.Second, p.Remaining)
	a.wait(time.Hour)
	assert.True(t, a.View(a.at).RemainingKnown, "nothing has moved, as is to be expected")
}
