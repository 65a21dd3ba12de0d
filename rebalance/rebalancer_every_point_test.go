package rebalance

import (
	"context"
	"flag"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/orchestrator"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// These tests interrupt a rebalance at its operations, one after another: every state change,
// stream, query, takeover and publication that it makes. The flag -points chooses among them.
// Afterwards the janitor must have repaired what it can, no vbucket may have lost data or ever had
// two actives, and another rebalance must complete.

// everyPoint calls interrupt for all or a sample of a rebalance's operations, with a gate that lets
// it act at that operation.
func everyPoint(t *testing.T, interrupt func(t *testing.T, fc *fakeCluster, at int)) {
	t.Helper()
	t.Parallel()
	var operations []fakeOp
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		defer fc.close()
		done := fc.journal()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		operations = done()
	})
	require.Greater(t, len(operations), 50)
	for _, at := range pointsOf(t, operations) {
		synctest.Test(t, func(t *testing.T) {
			defer logPoint(t, at)
			fc := newFakeCluster(t, 3)
			defer func() { fc.close() }()
			interrupt(t, fc, at)
		})
		if t.Failed() {
			return
		}
	}
}

func TestARebalanceThatFailsAtAnyPoint(t *testing.T) {
	race.Never(t)
	failed := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				return errInjected
			}
			return nil
		})
		began := time.Now()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 10*time.Second)
		if report.Outcome == Failed {
			failed++
			assert.Contains(t, report.Cause[len(report.Cause)-1], errInjected.Error())
		}
		fc.requireRecovery()
	})
	assertOften(t, failed)
}

// An operation that is never answered ends in a failure that says what was waited for,
// and is fenced.
func TestARebalanceThatHangsAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			<-ctx.Done()
			return context.Cause(ctx)
		})
		began := time.Now()
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		assert.Less(t, time.Since(began), 15*time.Minute)
		if report.Outcome == Failed {
			assert.NotEmpty(t, report.Cause)
		}
		fc.requireRecovery()
	})
}

func TestARebalanceThatIsStoppedAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		stopAt(t, fc, at, func(ctx context.Context) error { return after(ctx, time.Millisecond) })
	})
}

// A rebalance that hangs, for example in a takeover, also stops in time.
func TestARebalanceThatHangsIsStoppedAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		stopAt(t, fc, at, func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		})
	})
}

// stopAt stops the rebalance while it is at an operation that takes as long as hold does.
func stopAt(t *testing.T, fc *fakeCluster, at int, hold func(ctx context.Context) error) {
	reached := make(chan struct{})
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Number == at {
			close(reached)
			return hold(ctx)
		}
		return nil
	})
	run := fc.start()
	reaches(t, run, reached)
	began := time.Now()
	require.NoError(t, run.Stop(t.Context()))
	assert.LessOrEqual(t, time.Since(began), 10*time.Second)
	report, err := run.Wait(t.Context())
	require.NoError(t, err)
	assert.NotEqual(t, Failed, report.Outcome)
	fc.requireRecovery()
}

// hangAt lets a rebalance or failover hang at one of its operations, and at all that come after it.
func (fc *fakeCluster) hangAt(at int) (reached <-chan struct{}) {
	hit := make(chan struct{})
	fc.world.setGate(func(ctx context.Context, op fakeOp) error {
		if op.Number < at {
			return nil
		}
		if op.Number == at {
			close(hit)
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
	return hit
}

// reaches waits until a rebalance has reached a point. It returns false if the rebalance ends
// first, since it may take fewer operations this time. ended is closed when Run.Wait returns.
func reaches(t *testing.T, run *Run, reached <-chan struct{}) (did bool, ended <-chan struct{}) {
	t.Helper()
	answered := make(chan struct{})
	go func() {
		_, _ = run.Wait(t.Context())
		close(answered)
	}()
	select {
	case <-reached:
		return true, answered
	case <-answered:
		return false, answered
	}
}

// The manager dies and another one takes over its store.
func TestAManagerThatDiesAtAnyPoint(t *testing.T) {
	race.Never(t)
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		reached := fc.hangAt(at)
		_, ended := reaches(t, fc.start(), reached)
		fc.close()
		<-ended
		fc.world.setGate(nil)
		fc.open(4)
		fc.requireRecovery()
	})
}

// A process dies while it is needed. Its supervisor starts it again; the rebalance fails and its
// waiters get the error, unless the process was not needed.
func TestAProcessThatDiesAtAnyPoint(t *testing.T) {
	long.Only(t)
	race.Never(t)
	t.Parallel()
	for _, name := range []string{orchestrator.Name, "members", "agent/orders/n1"} {
		t.Run(name, func(t *testing.T) {
			everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
				var victim *actors.PID
				fc.world.setGate(func(ctx context.Context, op fakeOp) error {
					if op.Number == at {
						victim = fc.cluster.system.Whereis(name)
						victim.Exit(errInjected)
						victim.Kill() // of those that trap exits
					}
					return ctx.Err()
				})
				began := time.Now()
				run, err := fc.cluster.Rebalance(t.Context(), request)
				if err == nil {
					_, err = run.Wait(t.Context())
				}
				assert.Less(t, time.Since(began), time.Minute)
				if name == "agent/orders/n1" {
					require.NoError(t, err)
				}
				require.NoError(t, after(t.Context(), time.Second), "let the supervisor restart it")
				fc.requireRecovery()
			})
		})
	}
}

// A replication's crash ends the rebalance as soon as it is published, whatever the
// moves are doing.
func TestAReplicationThatCrashesAtAnyPoint(t *testing.T) {
	race.Never(t)
	failed := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		crash := dcp.ReplicationCrashed{
			Bucket: "orders", Producer: "n1", Consumer: "n2",
			Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
		}
		var reported time.Time
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				reported = time.Now()
				fc.cluster.ReplicationEvents().Publish(crash)
			}
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		if report.Outcome == Failed {
			failed++
			assert.Equal(t, reported, report.Ended)
			assert.ErrorIs(t, report.Err, errInjected)
			assert.Contains(t, report.Err.Error(), "replication n1→n2/0: consumer connection crashed: injected")
		}
		fc.requireRecovery()
	})
	assertOften(t, failed)
}

// points says where the tests named "at any point" interrupt their operation. A rebalance of three
// vbuckets has about a hundred operations, many of them alike.
var points = flag.String("points", long.Choose("two", "sample"),
	"operations at which rebalances and failovers are interrupted: all, "+
		"a sample with one of each kind, two, or their numbers, separated by commas")

// pointsOf returns the numbers of the operations that -points chooses.
func pointsOf(t *testing.T, operations []fakeOp) []int {
	t.Helper()
	var chosen []int
	switch *points {
	case "all":
		for _, op := range operations {
			chosen = append(chosen, op.Number)
		}
	case "sample":
		seen := map[string]bool{}
		for _, i := range seeds.Rand().Perm(len(operations)) {
			if op := operations[i]; !seen[op.What] {
				seen[op.What] = true
				chosen = append(chosen, op.Number)
			}
		}
	case "two":
		for _, i := range seeds.Rand().Perm(len(operations))[:2] {
			chosen = append(chosen, operations[i].Number)
		}
	default:
		for number := range strings.SplitSeq(*points, ",") {
			at, err := strconv.Atoi(number)
			require.NoError(t, err, "-points")
			chosen = append(chosen, at)
		}
	}
	slices.Sort(chosen)
	t.Logf("%d of %d operations", len(chosen), len(operations))
	return chosen
}

// logPoint says how to reproduce a failure.
func logPoint(t *testing.T, at int) {
	t.Helper()
	if t.Failed() {
		t.Logf("interrupted at operation %d: -points %d", at, at)
	}
}

// assertOften checks that the interesting case came up at many operations, or at some of a sample.
func assertOften(t *testing.T, times int) {
	t.Helper()
	switch *points {
	case "all":
		assert.Greater(t, times, 10)
	case "sample":
		assert.Positive(t, times)
	}
}

// Another operation claims the bucket between a check and the action that is based on it.
func TestHistory_24_ASupersededRebalanceNoLongerChangesTheMap(t *testing.T) {
	overtaken := 0
	everyPoint(t, func(t *testing.T, fc *fakeCluster, at int) {
		var mu sync.Mutex
		var claimed vbmap.Map
		fc.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			mu.Lock() // before the claim, which ends the rebalance
			defer mu.Unlock()
			buckets := fc.cluster.buckets
			epoch, err := buckets.NextEpoch(ctx)
			require.NoError(t, err)
			require.NoError(t, buckets.Claim(ctx, "orders", epoch))
			doc, err := buckets.Get(ctx, "orders")
			require.NoError(t, err)
			claimed = doc.Map
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		mu.Lock()
		defer mu.Unlock()
		var stale *store.StaleEpochError
		if report.Outcome == Failed && assert.ErrorAs(t, report.Err, &stale) {
			overtaken++
			doc, err := fc.cluster.buckets.Get(t.Context(), "orders")
			require.NoError(t, err)
			if doc.Epoch == stale.Current { // the janitor, with an epoch of its own, has not been here yet
				assert.Equal(t, claimed, doc.Map)
			}
		}
		fc.requireRecovery()
	})
	assertOften(t, overtaken)
}
