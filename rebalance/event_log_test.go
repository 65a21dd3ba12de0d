package rebalance

import (
	"context"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A follower gets every event once and in order, unless it falls behind by more than the log's
// capacity.
func TestEventLogFollowerGetsEveryEventInOrder(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		seen := make(chan LoggedEvent)
		go func() {
			defer close(seen)
			for e := range fc.cluster.FollowEventLog(ctx, 0) {
				select {
				case seen <- e:
				case <-ctx.Done():
				}
			}
		}()
		next := func() LoggedEvent {
			select {
			case e := <-seen:
				return e
			case <-t.Context().Done():
			case <-time.After(time.Minute):
			}
			require.Fail(t, "nothing more is yielded")
			return LoggedEvent{}
		}
		first := next()
		assert.Equal(t, uint64(1), first.Seq)
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		synctest.Wait() // the follower has not read any of these events
		events, err := fc.cluster.EventLog(t.Context(), 0)
		require.NoError(t, err)
		require.Greater(t, len(events), 50)
		for _, want := range events[1:] {
			require.Equal(t, want, next())
		}
		fc.cluster.Events().Publish(TargetReset{Bucket: "orders"})
		assert.Equal(t, "resetFastForwardMap", next().Type)
		cancel()
		assert.Zero(t, next(), "it is closed")
	})
}

// A follower ends with the cluster, after the last event; the log stays.
func TestEventLogFollowerStopsWhenClusterCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		last := make(chan uint64)
		go func() {
			seq := uint64(0)
			for e := range fc.cluster.FollowEventLog(t.Context(), 0) {
				seq = e.Seq
			}
			last <- seq
		}()
		synctest.Wait()
		fc.close()
		seq := <-last
		events, err := fc.cluster.EventLog(t.Context(), 0)
		require.NoError(t, err)
		assert.Equal(t, events[len(events)-1].Seq, seq)
	})
}

func TestAFollowerOfTheEventLogCanBeCancelledWhileEventsKeepComing(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		seen := 0
		for range fc.cluster.FollowEventLog(ctx, 0) {
			fc.cluster.Events().Publish(TargetReset{Bucket: "orders"})
			if seen++; seen == 3 {
				cancel()
			}
			require.Less(t, seen, 100)
		}
		assert.Equal(t, 3, seen)
	})
}

// The events have the names that ns_server uses.
func TestTheEventsOfAMoveAreLoggedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fc := newFakeCluster(t, 3)
		defer fc.close()
		fc.world.setGate(func(ctx context.Context, _ fakeOp) error { return after(ctx, time.Millisecond) })
		synctest.Wait() // for the janitor
		begun, err := fc.cluster.EventLog(t.Context(), 0)
		require.NoError(t, err)
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.NoError(t, report.Err)
		events, err := fc.cluster.EventLog(t.Context(), begun[len(begun)-1].Seq)
		require.NoError(t, err)

		// The move of the vbucket that n0 was the active of.
		vbuckets := report.Buckets[0].VBuckets
		moved := vbuckets[slices.IndexFunc(vbuckets, func(v VBucketReport) bool { return v.Before.Active() == "n0" })]
		var kinds []string
		for _, e := range events {
			if e.HasVB && e.VB == moved.VB && e.Type != "vbucketStateChange" {
				kinds = append(kinds, e.Type)
			}
			if e.Type == "vbucketMoveStart" && e.VB == moved.VB {
				assert.Equal(t, moved.Before, e.Before)
				assert.Equal(t, moved.After, e.After)
				assert.Equal(t, "n0", e.Node)
			}
			if e.Type == "takeoverStarted" && e.VB == moved.VB {
				assert.Equal(t, "n0", e.Producer)
				assert.Equal(t, moved.After.Active(), e.Node)
			}
			assert.LessOrEqual(t, e.At, time.Now())
		}
		assert.Equal(t, []string{
			"vbucketMoveStart", "backfillPhaseStarted", "backfillPhaseEnded", "seqnoWaitingStarted", "seqnoWaitingEnded",
			"seqnoWaitingStarted", "seqnoWaitingEnded", "takeoverStarted", "takeoverEnded", "updateMap", "vbucketMoveDone",
		}, kinds)

		var whole []string
		for _, e := range events {
			if !e.HasVB && !strings.HasPrefix(e.Type, "dcp") {
				whole = append(whole, e.Type)
			}
		}
		assert.Equal(t, []string{
			"rebalanceAccepted", "rebalanceStart", "bucketRebalanceStarted", "janitorRun", "updateFastForwardMap", "resetFastForwardMap",
			"bucketRebalanceEnded", "rebalanceEnd",
		}, whole)
		start := events[slices.IndexFunc(events, func(e LoggedEvent) bool { return e.Type == "rebalanceStart" })]
		assert.Equal(t, []string{"n1", "n2", "n3"}, start.Keep)
		assert.Equal(t, []string{"n0"}, start.Eject)
		assert.Equal(t, report.ID, start.Run)
	})
}

// A failure is in the log with its whole chain of causes.
func TestEventLogRecordsFailureCauses(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, fc *fakeCluster) {
		fc.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.What == "takeover" {
				return errInjected
			}
			return nil
		})
		report, err := fc.start().Wait(t.Context())
		require.NoError(t, err)
		require.Equal(t, Failed, report.Outcome)
		synctest.Wait() // the mover reports its moves only after the failure
		fc.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{
			Bucket: "orders", Producer: "n1", Consumer: "n2",
			Reason: &dcp.CrashError{Role: dcp.RoleConsumer, Err: errInjected},
		})
		events, err := fc.cluster.EventLog(t.Context(), 0)
		require.NoError(t, err)
		causes := map[string][]string{}
		for _, e := range events {
			if len(e.Cause) > 0 {
				causes[e.Type] = e.Cause
			}
		}
		assert.Equal(t, report.Cause, causes["rebalanceEnd"])
		assert.Equal(t, report.Cause[1:], causes["vbucketMoverTerminate"])
		assert.Equal(t, report.Cause[1:], causes["bucketRebalanceEnded"])
		assert.Equal(t, []string{"consumer connection crashed", "injected"}, causes["dcpReplicatorTerminate"])
		assert.True(t, slices.ContainsFunc(events, func(e LoggedEvent) bool {
			return e.Type == "dcpReplicatorTerminate" && e.Role == dcp.RoleConsumer
		}))
	})
}

// An event is one JSON object on one line, with a type and a time in seconds, and can be read back.
func TestLoggedEventsRoundTripThroughJSON(t *testing.T) {
	at := time.Date(2026, 11, 27, 3, 4, 5, 678901000, time.UTC)
	full := LoggedEvent{
		Seq: 7, Type: "vbucketMoveStart", At: at, Run: "r1", Bucket: "orders", HasVB: true, VB: 0, Node: "n0", Producer: "n1",
		Nodes: []string{"n2"}, Keep: []string{"n3"}, Eject: []string{"n4"}, Failed: []string{"n5"}, Delta: []string{"n6"},
		Before: vbmap.Chain{"n0", ""}, After: vbmap.Chain{"n1"}, Step: StepPersist, State: "active", Connection: "c", Reason: "why\nnot",
		Cause: []string{"a", "b"}, Count: 3,
	}
	for _, e := range []LoggedEvent{full, {Seq: 1, Type: "rebalanceEnd", At: at}} {
		text, err := json.Marshal(e)
		require.NoError(t, err)
		assert.NotContains(t, string(text), "\n")
		var fields map[string]any
		require.NoError(t, json.Unmarshal(text, &fields))
		assert.Equal(t, e.Type, fields["type"])
		assert.InDelta(t, 1795748645.678901, fields["ts"], 1e-6)
		_, has := fields["vbucket"]
		assert.Equal(t, e.HasVB, has)
		var again LoggedEvent
		require.NoError(t, json.Unmarshal(text, &again))
		assert.True(t, at.Equal(again.At))
		again.At = at
		assert.Equal(t, e, again)
	}
}

// The events in docs/monitoring.md are as the log writes them.
func TestTheDocumentedEventsMatchTheCode(t *testing.T) {
	page, err := os.ReadFile("../docs/monitoring.md")
	require.NoError(t, err)
	_, block, _ := strings.Cut(string(page), "```json\n")
	block, _, _ = strings.Cut(block, "```")
	require.NotEmpty(t, block)
	for line := range strings.Lines(block) {
		var e LoggedEvent
		require.NoError(t, json.Unmarshal([]byte(line), &e), line)
		text, err := json.Marshal(e)
		require.NoError(t, err)
		assert.Equal(t, strings.TrimSpace(line), string(text))
	}
}
