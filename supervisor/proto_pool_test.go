package supervisor_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/router"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// inEachPool runs a test with each of Proto.Actor's kinds of pool.
func inEachPool(t *testing.T, test func(t *testing.T, at *actorTree, newPool func(int, ...actor.PropsOption) *actor.Props)) {
	for name, newPool := range map[string]func(int, ...actor.PropsOption) *actor.Props{
		"round robin": router.NewRoundRobinPool, "random": router.NewRandomPool,
		"broadcast": router.NewBroadcastPool, "consistent hash": router.NewConsistentHashPool,
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) { test(t, at, newPool) })
		})
	}
}

// job takes its routee this long. Every kind of pool can route it.
type job time.Duration

func (job) Hash() string { return "key" }

var doesJobs = actor.WithFunc(on[job](func(c actor.Context) {
	<-time.After(time.Duration(c.Message().(job)))
	c.Respond("done")
}))

func TestAPoolWhoseRouteesHaveAllFailedCrashes(t *testing.T) {
	inEachPool(t, func(t *testing.T, at *actorTree, newPool func(int, ...actor.PropsOption) *actor.Props) {
		var away atomic.Bool
		pool := supervisor.Actor("pool", newPool(2, actor.WithFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) {
				if away.Load() {
					panics(c)
				}
			})(c)
			on[string](panics)(c)
			on[job](func(actor.Context) { c.Respond("done") })(c)
		})), actors.WithName("pool"))
		at.start(supervisor.Spec{Backoff: supervisor.Backoff{Min: time.Second}, Children: []supervisor.ChildSpec{pool}})
		synctest.Wait()
		first := at.sys.Whereis("pool")
		away.Store(true)
		first.Send(&router.BroadcastMessage{Message: "crash"})
		for first.Alive() { // a request is answered in every phase of the failure
			require.NotEqual(t, actor.ErrTimeout, at.request("pool", job(0))())
		}
		require.ErrorIs(t, first.Reason(), errActor)
		assert.False(t, actors.IsNormal(first.Reason()))
		away.Store(false)
		at.takeNotes()
		assert.Equal(t, "done", at.request("pool", job(0))())
	})
}

func TestAPoolWhoseRouteesHaveAllStoppedExitsNormally(t *testing.T) {
	inEachPool(t, func(t *testing.T, at *actorTree, newPool func(int, ...actor.PropsOption) *actor.Props) {
		at.supervise("pool", newPool(2, doesJobs))
		first := at.sys.Whereis("pool")
		first.Send(&router.BroadcastMessage{Message: &actor.PoisonPill{}})
		synctest.Wait()
		assert.Equal(t, actors.Normal, first.Reason())
	})
}

func TestAPoolThatItsProgramHasEmptiedWaitsForRoutees(t *testing.T) {
	inEachPool(t, func(t *testing.T, at *actorTree, newPool func(int, ...actor.PropsOption) *actor.Props) {
		at.supervise("pool", newPool(1, doesJobs))
		pid := at.sys.Whereis("pool")
		pid.Send(&router.RemoveRoutee{PID: at.request("pool", &router.GetRoutees{})().(*router.Routees).PIDs[0]})
		at.takeNotes()
		assert.Equal(t, actor.ErrDeadLetter, at.request("pool", job(0))())
		added := at.Root.Spawn(actor.PropsFromFunc(nil, doesJobs))
		pid.Send(&router.AddRoutee{PID: added})
		synctest.Wait()
		assert.Equal(t, "done", at.request("pool", job(0))())
		require.NoError(t, pid.Stop(t.Context(), actors.Shutdown))
		assert.NoError(t, at.Root.RequestFuture(added, job(0), time.Second).Wait(), "the pool only stops routees of its own")
	})
}

func TestAGroupOutlivesItsRoutees(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		routee := at.Root.Spawn(actor.PropsFromFunc(nil, doesJobs))
		at.supervise("group", router.NewRoundRobinGroup(routee))
		group := at.sys.Whereis("group")
		require.NoError(t, at.Root.StopFuture(routee).Wait())
		synctest.Wait()
		assert.Equal(t, actor.ErrDeadLetter, at.request("group", job(0))())
		assert.True(t, group.Alive())
	})
}

func TestAStoppedPoolAnswersEveryQueuedRequest(t *testing.T) {
	inEachPool(t, func(t *testing.T, at *actorTree, newPool func(int, ...actor.PropsOption) *actor.Props) {
		sup := at.supervise("pool", newPool(2, doesJobs))
		pid := at.sys.Whereis("pool")
		responses := []func() any{at.request("pool", &router.BroadcastMessage{Message: job(0)})}
		for range 100 {
			responses = append(responses, at.request("pool", job(time.Millisecond)))
		}
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, actors.Shutdown, pid.Reason())
		for _, response := range responses {
			assert.Equal(t, "done", response())
		}
	})
}

func TestRequestsThatAPoolCannotFinishInTimeGetTheReason(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.supervise("pool", router.NewRoundRobinPool(1, doesJobs))
		slow, queued := at.request("pool", job(6*time.Second)), at.request("pool", job(0))
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, "done", slow())
		assert.Equal(t, actors.Killed, queued())
	})
}

func TestTheStopOfAPoisonedPoolIsBounded(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.supervise("pool", router.NewRoundRobinPool(1, doesJobs))
		pid, slow, began := at.sys.Whereis("pool"), at.request("pool", job(10*time.Minute)), time.Now()
		at.Root.Poison(at.NewLocalPID("pool"))
		<-pid.Done()
		assert.Equal(t, time.Minute, time.Since(began))
		assert.Equal(t, "done", slow())
	})
}

func TestARouteeThatCrashesDoesNotHoldUpTheStopOfItsPool(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.supervise("pool", router.NewRoundRobinPool(1, doesJobs, panicsAt[string](), panicsAt[*actor.Stopping]()))
		pid := at.sys.Whereis("pool")
		at.request("pool", job(time.Second))
		at.Root.Send(at.NewLocalPID("pool"), "crash")
		last := at.request("pool", job(0))
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.Equal(t, "done", last())
		assert.Equal(t, actors.Shutdown, pid.Reason())
	})
}

// flakyPool returns a pool of three routees whose producer panics in the calls that fails selects.
func (at *actorTree) flakyPool(fails func(call int32) bool) *actor.Props {
	var calls atomic.Int32
	return router.NewRoundRobinPool(3, actor.WithProducer(func() actor.Actor {
		if fails(calls.Add(1)) {
			panic(errActor)
		}
		return &subject{actorTree: at}
	}))
}

func TestAPoolWhoseProducerKeepsPanickingLeavesNothingBehind(t *testing.T) {
	for name, fails := range map[string]func(int32) bool{
		"at once":             func(int32) bool { return true },
		"for its last routee": func(call int32) bool { return call%3 == 0 },
	} {
		for place, family := range map[string]func(*actor.Props) *actor.Props{
			"supervised": families["top"],
			"a child": func(pool *actor.Props) *actor.Props {
				return actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) { c.Spawn(pool) }))
			},
		} {
			t.Run(name+"/"+place, func(t *testing.T) {
				inHousehold(t, func(t *testing.T, at *actorTree) {
					began := time.Now()
					_, err := at.sys.Start(t.Context(), actors.FromProps(family(at.flakyPool(fails))), actors.WithName("top"))
					require.ErrorIs(t, err, errActor)
					assert.Zero(t, time.Since(began))
					balance := map[string]int{}
					for _, note := range at.takeNotes() {
						balance[note]++
					}
					assert.Equal(t, balance["Started"], balance["Stopped"])
					assert.Zero(t, at.sys.Lingering())
				})
			})
		}
	}
}

func TestAPoolStartsIfItsProducerPanicsOnceForItsLastRoutee(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.supervise("pool", at.flakyPool(func(call int32) bool { return call == 3 }))
		pid := at.sys.Whereis("pool")
		at.takeNotes()
		assert.True(t, pid.Alive())
		assert.Len(t, at.request("pool", &router.GetRoutees{})().(*router.Routees).PIDs, 3)
	})
}
