package remote

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

var token = workercmd.Token{Epoch: 5, Owner: "rebalance"}

func TestCommandsReachTheAgent(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		w.agents["n1"].on("query", func(wire.Request) (any, error) { return workercmd.Copies{Admits: true}, nil })
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		answer := <-w.ask("orders", "n1", workercmd.Query{})
		require.NoError(t, answer.Err)
		assert.Equal(t, workercmd.Copies{Admits: true}, answer.Value)
		assert.Nil(t, w.Worker("orders", "n2"))
		peer, ok := w.Peer("n1")
		assert.True(t, ok)
		assert.Equal(t, Connected, peer.State)
		assert.Equal(t, []string{"orders"}, w.Buckets("n1"))
	})
}

// Without "arm", an agent with release 1.4 lifts its fence. Without "mirror", it voids its copy of
// the store's records.
func TestTheManagerAnnouncesTheFeaturesThatAgentsOfTheLastReleaseWaitFor(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		assert.Subset(t, w.agents["n1"].now().hello.Features, []string{"arm", "mirror"})
	})
}

// The agent may have ended the bucket by itself, for example to demote its copies.
func TestCommandsWaitForBucketRestart(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1, starts := w.agents["n1"], make(chan struct{}, 1)
		n1.on(wire.StartRequest, func(wire.Request) (any, error) {
			<-starts
			return nil, nil
		})
		starts <- struct{}{}
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Prepare{Epoch: 5})).Err)
		n1.log()
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		answered := w.ask("orders", "n1", workercmd.Prepare{Epoch: 6})
		assert.Equal(t, []string{"start orders"}, n1.log())
		starts <- struct{}{}
		require.NoError(t, (<-answered).Err)
		assert.Len(t, n1.log(), 1)
	})
}

// A janitor run can be interrupted at any point, and the polls of the copies must continue.
func TestCommandsDoNotWaitForCancelledBucketStart(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		require.ErrorIs(t, w.Start(cancelled, "orders", "n1"), context.Canceled)
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
	})
}

// The fake agent omits values that the manager already has.
func TestAnUnchangedAnswerIsNotSentAgain(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		admits, known := false, []string{}
		w.agents["n1"].on("query", func(r wire.Request) (any, error) {
			known = append(known, r.Known)
			return workercmd.Copies{Admits: admits}, nil
		})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		for _, admits = range []bool{true, true, false, false} {
			answer := <-w.ask("orders", "n1", workercmd.Query{})
			require.NoError(t, answer.Err)
			assert.Equal(t, workercmd.Copies{Admits: admits}, answer.Value)
		}
		assert.Empty(t, known[0])
		assert.Equal(t, known[1], known[2])
		assert.NotEqual(t, known[2], known[3])
	})
}

// Only queries in the exchange limit the size of their answer.
func TestOnlyPollsOfIdleBucketsUseTheExchange(t *testing.T) {
	small, large := workercmd.Copies{Admits: true}, workercmd.Copies{Wanted: map[uint16]string{1: strings.Repeat("n", maxShortValue)}}
	within(t, func(t *testing.T, w *world) {
		var copies workercmd.Copies
		var limited []bool
		w.agents["n1"].on("query", func(r wire.Request) (any, error) {
			limited = append(limited, r.MaxValue > 0)
			return copies, nil
		})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		for _, copies = range []workercmd.Copies{small, small, small, {}, small, small, large} {
			answer := <-w.ask("orders", "n1", workercmd.Query{})
			require.NoError(t, answer.Err)
			assert.Equal(t, copies, answer.Value)
		}
		assert.Equal(t, []bool{false, false, true, true, false, false, true, false}, limited)
	})
}

func TestAFrozenEngineGetsOnlyOnePollThatCannotBeCancelled(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		var limited atomic.Int64
		thawed := make(chan struct{})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		w.agents["n1"].on("query", func(wire.Request) (any, error) { return workercmd.Copies{}, nil })
		for range 2 {
			require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		}
		var answers []<-chan workercmd.Answer
		w.agents["n1"].on("query", func(r wire.Request) (any, error) {
			limited.Add(int64(min(1, r.MaxValue)))
			<-thawed
			return workercmd.Copies{}, nil
		})
		for range 3 {
			answers = append(answers, w.ask("orders", "n1", workercmd.Query{}))
			awaitOrders()
		}
		assert.EqualValues(t, 1, limited.Load())
		close(thawed)
		for _, answer := range answers {
			assert.NoError(t, (<-answer).Err)
		}
	})
}

func TestTheResultsOfABatchKeepTheirTypesAndErrors(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		results := workercmd.Results{
			{Order: 2, Value: workercmd.Seqnos{High: 42}}, {Order: 0, Err: &dcp.StaleEpoch{Got: 3}}, {Order: 1, Dropped: true},
		}
		w.agents["n1"].on("batch", func(wire.Request) (any, error) { return wire.EncodeResults(results, codecs), nil })
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		assert.Equal(t, workercmd.Answer{Value: results}, <-w.ask("orders", "n1", workercmd.Batch{ID: 1}))
	})
}

func TestAnAgentThatKnowsNoBatchesIsRecognised(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		w.agents["n1"].on("batch", func(wire.Request) (any, error) { return nil, &wire.UnknownRequest{Request: "batch"} })
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		assert.ErrorIs(t, (<-w.ask("orders", "n1", workercmd.Batch{ID: 1})).Err, workercmd.ErrNoBatches)
	})
}

// HTTP keeps no order: the agent may only see a change once the one before it on the same vbucket
// has been answered.
func TestChangesOfAVBucketKeepTheirOrder(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		answers := make(chan struct{})
		n1.on("set_stream", func(wire.Request) (any, error) {
			<-answers
			return nil, nil
		})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		n1.log()
		first := w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1, Producer: "n0"})
		second := w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1})
		other := w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 2})
		everything := w.ask("orders", "n1", workercmd.Release{Token: token})
		question := w.ask("orders", "n1", workercmd.Query{})
		prepare := w.ask("orders", "n1", workercmd.Prepare{Epoch: 6})
		assert.Equal(t, []string{
			`set_stream orders {"epoch":5,"owner":"rebalance","vb":1,"producer":"n0"}`,
			`set_stream orders {"epoch":5,"owner":"rebalance","vb":2,"producer":""}`,
			`query orders {}`,
			`prepare orders {"epoch":6}`,
		}, n1.log())
		<-question
		<-prepare
		answers <- struct{}{}
		answers <- struct{}{}
		<-first
		<-other
		awaitOrders()
		assert.Equal(t, []string{`set_stream orders {"epoch":5,"owner":"rebalance","vb":1,"producer":""}`}, n1.log())
		answers <- struct{}{}
		<-second
		<-everything
		assert.Equal(t, []string{`release_owner orders {"epoch":5,"owner":"rebalance"}`}, n1.log())
	})
}

// A broken connection is not a failure: the request is repeated with the same id.
func TestCommandsSurviveBrokenConnection(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		ids, lost := map[string]int{}, make(chan struct{})
		defer close(lost)
		n1.on("takeover", func(r wire.Request) (any, error) {
			if ids[r.ID]++; ids[r.ID] == 1 {
				<-lost
			}
			return nil, nil
		})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		answered := w.ask("orders", "n1", workercmd.Takeover{Token: token, VB: 1, Producer: "n0"})
		n1.cut()
		require.NoError(t, (<-answered).Err)
		assert.Len(t, ids, 1)
		assert.Empty(t, w.crashes())
	})
}

func TestACommandOutlivesAFailedConnectionAttempt(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		n1.stop()
		hangs := n1.network.Listen("n1") // and accepts no connections
		actortest.Elapse(time.Second)
		answered := w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1, Producer: "n0"})
		n1.mu.Lock()
		n1.listen()
		n1.mu.Unlock()
		require.NoError(t, hangs.Close())
		select {
		case answer := <-answered:
			require.NoError(t, answer.Err)
		case <-time.After(time.Minute):
			t.Error("the command is lost")
		}
	})
}

func TestCommandsInterruptedByAgentRestartReportTheRestart(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		stuck := make(chan struct{})
		n1.on("takeover", func(wire.Request) (any, error) {
			<-stuck
			return nil, nil
		})
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		up := dcp.Replication{Bucket: "orders", Producer: "n2", Consumer: "n1"}
		n1.publish(dcp.ReplicationUp{Link: up, Incarnation: 1})
		answered := w.ask("orders", "n1", workercmd.Takeover{Token: token, VB: 1, Producer: "n0"})
		began := time.Now()
		n1.stop()
		close(stuck)
		n1.start("2")
		var restarted *wire.AgentRestarted
		require.ErrorAs(t, (<-answered).Err, &restarted)
		assert.Equal(t, []string{"n2→n1: the agent of n1 was restarted"}, w.crashes())
		assert.Less(t, time.Since(began), time.Second)
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err, "the bucket was started again")
		assert.Equal(t, []string{"orders"}, n1.now().buckets)
	})
}

// A rebalance must get the crash of a replication before the errors that the crash has caused.
func TestAnswersWaitForEarlierEvents(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		crash := dcp.ReplicationCrashed{
			Bucket: "orders", Producer: "n0", Consumer: "n1", Reason: dcp.ErrSocketClosed,
		}
		n1.on("set_stream", func(wire.Request) (any, error) {
			n1.publish(crash)
			return nil, dcp.ErrSocketClosed
		})
		for range 20 {
			answer := <-w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1, Producer: "n0"})
			require.Equal(t, dcp.ErrSocketClosed, answer.Err)
			require.Equal(t, []string{"n0→n1: " + dcp.ErrSocketClosed.Error()}, w.crashes())
		}
	})
}

func TestLostEventsCountAsCrashes(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		actortest.Elapse(2 * heartbeatInterval)
		n1.stop()
		for range 5 {
			n1.publish(dcp.ReplicationUp{Bucket: "orders", Producer: "n2", Consumer: "n1"})
		}
		n1.mu.Lock()
		n1.forgotten = 3
		n1.listen()
		n1.mu.Unlock()
		actortest.Elapse(2 * heartbeatInterval)
		assert.Equal(t, []string{"n0→n1: events from the agent of n1 were lost"}, w.crashes(),
			"for replications from before the first session, only the producers that sent something are known")
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
	})
}

func TestAnUnreachableAgentDoesNotDelayOthers(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		w.agents["n1"].stop()
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, w.Start(t.Context(), "orders", "n2"))
		question, change := w.give("orders", "n1", workercmd.Query{}), w.give("orders", "n1", workercmd.SetStream{Token: token, VB: 1})
		require.NoError(t, (<-w.give("orders", "n2", workercmd.Query{})).Err)
		began := time.Now()
		var away *UnreachableError
		require.ErrorAs(t, (<-question).Err, &away)
		assert.Equal(t, "the agent of n1 does not answer: dial memnet n1: connection refused", away.Error())
		assert.Equal(t, w.Limit(workercmd.Query{}), time.Since(began), "sooner than whoever has asked gives up")
		require.ErrorAs(t, (<-change).Err, &away)
		assert.Equal(t, retryTimeout, time.Since(began))
		now := time.Now()
		require.ErrorAs(t, (<-w.give("orders", "n1", workercmd.Query{})).Err, &away)
		assert.Equal(t, now, time.Now(), "it has been away for long")

		w.agents["n1"].start("1")
		actortest.Elapse(2 * maxBackoff)
		require.NoError(t, (<-w.give("orders", "n1", workercmd.Query{})).Err)
	})
}

func TestAReplacedManagerIsRefused(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		n1.mu.Lock()
		n1.refuse = &wire.OldTerm{Got: wire.Term{Revision: 1}, Current: wire.Term{Revision: 2}}
		n1.mu.Unlock()
		actortest.Elapse(2 * heartbeatInterval)
		var old *wire.OldTerm
		require.ErrorAs(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err, &old)
		last := w.peers[len(w.peers)-1]
		assert.Equal(t, "n1", last.Node)
		assert.Equal(t, Refused, last.State)
		assert.ErrorAs(t, last.Err, &old)
	})
}

func TestAgentStopsBucketsThatItsNodeDoesNotServe(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		w.Serves = func(_ context.Context, bucket, node string) (bool, error) { return bucket == "orders", nil }
		n1.buckets = []string{"orders", "old"}
		require.NoError(t, w.Call(t.Context(), "n1", "status", "", nil, nil))
		synctest.Wait()
		assert.Equal(t, []string{"orders"}, n1.now().buckets, "what it serves may not have been asked for yet")

		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		n1.stop()
		synctest.Wait()
		began := time.Now()
		_, err := w.Stop(t.Context(), "orders", "n1")
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		assert.Less(t, time.Since(began), time.Second, "there is nothing to wait for")
		assert.Nil(t, w.Worker("orders", "n1"))
		n1.cut()
		actortest.Elapse(2 * maxBackoff)
		assert.Empty(t, n1.now().buckets)
		assert.Empty(t, w.Buckets("n1"))
	})
}

func TestAgentsOnlyGetTheNewestUpdate(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		n1.stop()
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		w.Silent("n0", dcp.ErrSocketClosed)
		w.Returned("n0")
		w.Count("orders", "n1", []uint16{1})
		w.Count("orders", "n1", []uint16{1, 2})
		w.Expect("orders", vbmap.Map{{"n0", "n1"}})
		n1.start("1")
		actortest.Elapse(time.Second)
		assert.ElementsMatch(t, []string{
			"start orders", "node {\"node\":\"n0\"}", `count orders {"vbuckets":[1,2]}`, `expect orders {"producers":["n0"]}`,
		}, n1.log())
		w.CountNothing()
		synctest.Wait()
		assert.Equal(t, []string{`count orders {}`}, n1.log())
		assert.Zero(t, w.Carried(), "the agent has carried 100 bytes for another manager")
		n1.mu.Lock()
		n1.carried = 250
		n1.mu.Unlock()
		require.NoError(t, w.Call(t.Context(), "n1", "status", "", nil, nil))
		assert.Equal(t, uint64(150), w.Carried())
		n1.stop()
		n1.start("2")
		actortest.Elapse(2 * maxBackoff)
		assert.Equal(t, uint64(400), w.Carried(), "a restarted agent counts anew")
		assert.Contains(t, w.Heard(), "n0")
	})
}

func TestRemovingAgentDropsWorkersOfItsNode(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		w.mu.Lock()
		n1 := w.agents["n1"]
		delete(w.agents, "n1")
		w.mu.Unlock()
		defer n1.stop()
		w.DirectoryChanged()
		synctest.Wait()
		assert.Nil(t, w.Worker("orders", "n1"))
		assert.ErrorIs(t, w.Call(t.Context(), "n1", "status", "", nil, nil), ErrNoAgent)
		assert.Equal(t, []string{"orders"}, n1.now().buckets, "whoever moves a node stops its buckets first")
	})
}

// Agents of the last release do not.
func TestStopReturnsTheSeqnosThatTheNodeHasConfirmed(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		for _, answer := range []any{nil, wire.Ended{Confirmed: workercmd.Confirmed{7: 100}}} {
			w.agents["n1"].on(wire.EndRequest, func(wire.Request) (any, error) { return answer, nil })
			require.NoError(t, w.Start(t.Context(), "orders", "n1"))
			synctest.Wait()
			confirmed, err := w.Stop(t.Context(), "orders", "n1")
			require.NoError(t, err)
			ended, _ := answer.(wire.Ended)
			assert.Equal(t, ended.Confirmed, confirmed)
		}
	})
}

// The agent would treat an order with a known ID as a repetition, and answer without executing it.
func TestRequestIDsAreNotReusedForReturningNode(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		ids := make(chan string, 100)
		for _, name := range []string{wire.StartRequest, "delete_copy", wire.EndRequest} {
			n1.on(name, func(r wire.Request) (any, error) {
				ids <- r.ID
				return nil, nil
			})
		}
		for range 2 {
			require.NoError(t, w.Start(t.Context(), "orders", "n1"))
			require.NoError(t, (<-w.ask("orders", "n1", workercmd.DeleteCopy{VB: 1})).Err)
			_, err := w.Stop(t.Context(), "orders", "n1")
			require.NoError(t, err)
			w.mu.Lock()
			delete(w.agents, "n1")
			w.mu.Unlock()
			w.DirectoryChanged()
			synctest.Wait()
			w.mu.Lock()
			w.agents["n1"] = n1
			w.mu.Unlock()
			w.DirectoryChanged()
		}
		seen := map[string]bool{}
		for len(ids) > 0 {
			id := <-ids
			assert.False(t, seen[id], id)
			seen[id] = true
		}
		assert.GreaterOrEqual(t, len(seen), 4)
	})
}

// A heartbeat that is held up on its way must not prolong the session: a failover
// counts on its end.
func TestDelayedHeartbeatDoesNotProlongSession(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		assert.Equal(t, time.Now().Add(lease+clocks.LeaseDrift), w.Release("n1"), "the manager before may have reached it until now")
		require.NoError(t, w.Call(t.Context(), "n1", "status", "", nil, nil))
		actortest.Elapse(10 * heartbeatInterval)
		assert.Less(t, time.Now(), n1.now().until)
		n1.stop()
		actortest.Elapse(lease)
		assert.LessOrEqual(t, n1.now().until.Add(clocks.LeaseDrift), w.Release("n1"))
		assert.Less(t, time.Until(w.Release("n1")), heartbeatInterval+clocks.LeaseDrift, "vain attempts do not prolong it")
	})
}

// Another manager may lead as soon as this one has lost its store.
func TestASessionEndsWithTheManagersLeaseOnTheStore(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1, until := w.agents["n1"], atomic.Pointer[time.Time]{}
		until.Store(new(time.Now().Add(3 * heartbeatInterval)))
		w.Until = func() time.Time { return *until.Load() }
		require.NoError(t, w.Call(t.Context(), "n1", "status", "", nil, nil))
		actortest.Elapse(heartbeatInterval)
		assert.Equal(t, *until.Load(), n1.now().until)
		until.Store(new(until.Load().Add(heartbeatInterval)))
		actortest.Elapse(heartbeatInterval)
		assert.Equal(t, *until.Load(), n1.now().until)
		actortest.Elapse(10 * heartbeatInterval)
		assert.Equal(t, *until.Load(), n1.now().until)
		assert.Equal(t, 1, n1.now().sessions)
	})
}

// Orders may get lost while beats arrive. A manager that relies on the end of the session must not
// renew it.
func TestAReleasedAgentGetsNoRequestsUntilItsSessionHasEnded(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		actortest.Elapse(10 * lease)
		before, released := n1.now(), w.Release("n1")
		answered := w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1})
		actortest.Elapse(time.Until(released) - time.Millisecond)
		assert.Equal(t, before.sessions, n1.now().sessions)
		assert.Less(t, n1.now().until, time.Now())
		require.NoError(t, (<-answered).Err)
		assert.Equal(t, before.sessions+1, n1.now().sessions)
	})
}

func TestAgentsFollowClusterUUIDChange(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		w.uuid.Store(new("other"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		assert.Equal(t, "other", n1.now().cluster)
		assert.Empty(t, w.crashes())
	})
}

// An event that nobody can read must not hold up the answers after it.
func TestAnUnreadableEventCountsAsLost(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		up := dcp.ReplicationUp{Bucket: "orders", Producer: "n2", Consumer: "n1"}
		n1.publish(up)
		n1.publish(wire.StateSet{Bucket: strings.Repeat("x", maxLine)})
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		assert.Equal(t, []string{"n2→n1: events from the agent of n1 were lost"}, w.crashes())
		n1.publish(up)
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Query{})).Err)
		assert.Empty(t, w.crashes())
	})
}

func TestAgentThatKeepsRefusingIsNotFlooded(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		n1.on("set_stream", func(r wire.Request) (any, error) { return nil, &wire.NoSession{Session: r.Session} })
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		answer := <-w.ask("orders", "n1", workercmd.SetStream{Token: token, VB: 1})
		require.ErrorAs(t, answer.Err, new(*UnreachableError))
		assert.Less(t, n1.now().sessions, 100)
	})
}

func TestEventsAreKeptForADisconnectedManager(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		synctest.Wait()
		n1.stop()
		link := dcp.Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}
		n1.publish(dcp.ReplicationCrashed{Link: link, Reason: dcp.ErrSocketClosed})
		n1.publish(dcp.ReplicationUp{Link: link})
		actortest.Elapse(time.Minute)
		assert.Empty(t, w.crashes())
		n1.mu.Lock()
		n1.listen()
		n1.mu.Unlock()
		actortest.Elapse(2 * maxBackoff)
		assert.Equal(t, []string{"n0→n1: " + dcp.ErrSocketClosed.Error()}, w.crashes())
	})
}

// A retry loop without a delay would keep virtual time from advancing.
func TestARepeatedGapIsRetriedWithBackoff(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		n1 := w.agents["n1"]
		n1.mu.Lock()
		n1.confused = true
		n1.mu.Unlock()
		require.NoError(t, w.Call(t.Context(), "n1", "status", "", nil, nil))
		actortest.Elapse(time.Minute)
	})
}

// A request that has just picked its session can reach the transport after the connection process
// has hung up.
func TestALateRequestOpensNoConnection(t *testing.T) {
	within(t, func(t *testing.T, w *world) {
		require.NoError(t, w.Start(t.Context(), "orders", "n1"))
		require.NoError(t, (<-w.ask("orders", "n1", workercmd.Prepare{Epoch: 5})).Err)
		p := w.peer("n1")
		p.mu.Lock()
		s := p.session
		p.mu.Unlock()
		require.NoError(t, w.endChild(t.Context(), connectionName("n1")))
		synctest.Wait()

		_, err := p.post(t.Context(), s, &request{name: "query", bucket: "orders"})
		synctest.Wait()
		assert.ErrorIs(t, err, net.ErrClosed)
		assert.Zero(t, w.agents["n1"].network.Connections("manager", "n1"))
	})
}
