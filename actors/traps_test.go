package actors_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/test/long"
)

// Bugs and traps measured in Proto.Actor, under their numbers, with the tests which show that users
// of this package cannot hit them. Those about supervision (E2, E9, E13, E15, E16, E17, the
// producer, #299, #391) are in supervisor/traps_test.go.
//
//	E1   a panic while stopping loses the stop           TestCrashesUnderStress, TestStopFailsIfProcessCrashesOrHangs
//	E2   after one in Stopped the parent is never told   TestCrashesUnderStress, TestOTP_undef_in_terminate
//	E3   a parent that also watches is told twice        a link and a monitor have a message each: TestExitReasonPropagatesFromEveryCallback
//	E4   Terminated overtakes earlier messages           TestSignalOrder, TestSignalOrderUnderStress
//	E7   a message during the start panics the sender    TestMessagesSentDuringInitAreHandledAfterInit, TestInitRunsBeforeAnyMessage
//	E8   runtime.Goexit in Receive leaves a zombie       TestExitReasonPropagatesFromEveryCallback, TestCrashesUnderStress
//	E14  two Watch of a dead target give two Terminated  one Down per monitor: TestMonitor, TestDemonitorUnderStress
//	E15  a blocked child blocks its parent's stop        TestKillTakesEffectDuringStuckCallback
//	E21  an idle actor keeps its biggest queue           TestInbox, TestAnIdleProcessFreesItsMailboxAfterABurst
//	R2   two answers to one future are a data race       TestCall, TestLateRepliesUnderStress
//	R4   so are a repeated message and its cancel        TestTimerStopUnderStress, TestRandomProcessOperationsUnderStress
//	R7   abandoned futures stay until their timeout      TestTablesDoNotGrow, TestRequesterDies
//
// Not tested, because there is nothing to test:
//
//	E11  a bounded mailbox spins forever     there is no bounded mailbox; a full Subscription counts what it loses
//	                                         (TestBusSubscription), and an idle process has no goroutine (TestIdleProcessesHaveNoGoroutine)
//	E12  a priority mailbox ignores requests there are no priorities: one queue, in the order of arrival (TestOTP_cast)
//	R1   tell, request, stop: clean          not a trap; TestRandomProcessOperationsUnderStress runs them under the race detector
//	R5   reply against timeout: clean        not a trap; TestReplyRacesWithTheDeadline, TestLateRepliesUnderStress
//	R6   the same with futures: clean        not a trap; there are no futures
//	-    RootContext.Request is Send         PID.Call works from any goroutine (TestCall)
//	-    no context.Context                  every process has one (TestKillTakesEffectDuringStuckCallback)
//	-    own system messages are unknown     signals use the same single queue (TestSignalOrderUnderStress)
//	-    #351 StopFuture's fixed timeout     PID.Stop takes the caller's context (TestStopFailsIfProcessCrashesOrHangs)
//	-    #838 ping/pong became slower        measured in test/bench

// E5: user messages are still handled after Stopping while children stop. Here nothing is handled
// after the callback that ended the process, except by Terminate. Only a Drainer, which asks for
// it, continues.
func TestTrap_NoMessageIsHandledAfterTheStop(t *testing.T) {
	sys := newSystem(t)
	inTerminate, leave := make(chan struct{}), make(chan struct{})
	probe := &actortest.Probe{OnTerminate: func(*actors.Context, error) { close(inTerminate); <-leave }}
	pid := probe.Start(t, sys)
	stopped := make(chan error, 1)
	go func() { stopped <- pid.Stop(context.Background(), actors.Shutdown) }()
	<-inTerminate
	pid.Send("while it terminates")
	pid.Cast("while it terminates")
	close(leave)
	require.NoError(t, <-stopped)
	calm(t, sys, 0)
	require.Equal(t, []any{actortest.Terminated{Reason: actors.Shutdown}}, probe.Received())
}

// E6: messages queued at the stop are dropped silently, and requests among them run into their full
// timeouts. Here the callee's death is an outcome of every call, wherever it waits.
func TestTrap_QueuedCallsFailWhenTheCalleeStops(t *testing.T) {
	sys := newSystem(t)
	_, pid := start(t, sys, false)
	requester, requesterPID := start(t, sys, false)
	release := stuck(pid, nothing)
	stopped := make(chan error, 1)
	go func() { stopped <- pid.Stop(context.Background(), actors.Shutdown) }()
	actortest.Eventually(t, func() bool { return pid.MailboxLen() == 2 })
	var wg sync.WaitGroup
	for range 10 {
		wg.Go(func() {
			_, err := pid.Call(context.Background(), "x")
			assert.ErrorIs(t, err, actors.Shutdown)
		})
	}
	request(t, requesterPID, pid, time.Hour, "x", "tag")
	pending := pid.SendRequest("x")
	actortest.Eventually(t, func() bool { return pid.MailboxLen() == 14 })
	release()
	wg.Wait()
	require.NoError(t, <-stopped)
	actortest.Eventually(t, func() bool { return len(requester.Received()) > 0 })
	require.Len(t, requester.Received(), 1)
	require.ErrorIs(t, requester.Received()[0].(actors.Response).Err, actors.Shutdown)
	_, err := pending.Wait(t.Context())
	require.ErrorIs(t, err, actors.Shutdown)
}

// E10: a stash replays in reverse order and without the sender. Here there is no stash. A process
// postpones messages with Continue and answers calls later: both keep their order, and a From its
// caller.
func TestTrap_PostponedCallsKeepTheirOrderAndCallers(t *testing.T) {
	sys := newSystem(t)
	p := &puttingOff{}
	pid, err := sys.Start(t.Context(), p)
	require.NoError(t, err)
	var wg sync.WaitGroup
	for i := range 5 {
		wg.Go(func() {
			v, err := pid.Call(context.Background(), i)
			assert.NoError(t, err)
			assert.Equal(t, i, v)
		})
	}
	wg.Wait()
	require.Equal(t, p.asked, p.answered)
	require.Len(t, p.answered, 5)
}

// puttingOff answers once five calls have come, by sending itself messages.
type puttingOff struct {
	actors.Base
	froms           []actors.From
	asked, answered []any
}

func (p *puttingOff) HandleCall(c *actors.Context, from actors.From, msg any) error {
	p.froms, p.asked = append(p.froms, from), append(p.asked, msg)
	if len(p.asked) == 5 {
		for _, msg := range p.asked {
			c.Continue(msg)
		}
	}
	return nil
}

func (p *puttingOff) HandleInfo(_ *actors.Context, msg any) error {
	p.answered = append(p.answered, msg)
	p.froms[len(p.answered)-1].Reply(msg)
	return nil
}

// E13: the list of children is the internal slice, and its order changes. Here lists are copies, in
// start order. Children: supervisor/traps_test.go.
func TestTrap_TheListOfProcessesIsACopyInStartOrder(t *testing.T) {
	sys := newSystem(t)
	var pids []*actors.PID
	for range 4 {
		_, pid := start(t, sys, false)
		pids = append(pids, pid)
	}
	listed := sys.Processes()
	pids[0].Kill()
	clear(listed)
	require.Equal(t, pids[1:], sys.Processes())
}

// E18: on a name conflict the new actor's code has already run, and an old PID reaches a new
// process of the same name. Here a start under a taken name runs none of the process's code
// (TestOTP_otp_5854_AStartUnderATakenNameFails), and a PID is one incarnation.
func TestTrap_AnOldPIDNeverReachesANewProcessOfTheSameName(t *testing.T) {
	sys := newSystem(t)
	_, old := start(t, sys, false, actors.WithName("x"))
	old.Kill()
	probe, pid := start(t, sys, false, actors.WithName("x"))
	require.NotSame(t, old, pid)
	old.Send("x")
	old.Cast("x")
	old.Exit(errBoom)
	old.Kill()
	_, err := old.Call(t.Context(), "x")
	require.ErrorIs(t, err, actors.NoProcess)
	settle(t, pid)
	require.Empty(t, probe.Received())
}

// E19: of three goroutines that wait for one future, one is woken. Here shared waiting uses a
// channel that is closed (Done of a process and of a Pending), and every Stop has its own slot.
func TestTrap_EveryWaiterIsWoken(t *testing.T) {
	sys := newSystem(t)
	keeper := &keeper{froms: make(chan actors.From, 1)}
	pid, err := sys.Start(t.Context(), keeper)
	require.NoError(t, err)
	pending := pid.SendRequest("x")
	var waiters, stoppers sync.WaitGroup
	for range 3 {
		waiters.Go(func() {
			v, err := pending.Wait(context.Background())
			assert.NoError(t, err)
			assert.Equal(t, "answer", v)
		})
	}
	(<-keeper.froms).Reply("answer")
	waiters.Wait()
	release := make(chan struct{})
	for range 3 {
		stoppers.Go(func() { <-pid.Done() })
		stoppers.Go(func() {
			<-release
			if err := pid.Stop(context.Background(), errBoom); err != nil {
				assert.ErrorIs(t, err, actors.NoProcess, "it came too late")
			}
		})
	}
	close(release)
	stoppers.Wait()
	require.Equal(t, errBoom, pid.Reason())
}

// E20: a second Shutdown panics, and Shutdown stops no actors. Here anybody may call Close,
// repeatedly and concurrently, and it ends every process.
func TestTrap_CloseMayBeRepeatedAndEndsEveryProcess(t *testing.T) {
	sys := actors.NewSystem(actors.Options{})
	_, pid := start(t, sys, true)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() { assert.NoError(t, sys.Close(context.Background())) })
	}
	wg.Wait()
	require.ErrorIs(t, pid.Reason(), actors.Killed)
	require.NoError(t, sys.Close(t.Context()))
}

// E22: watching an actor that is stopping gives Terminated before it has stopped. Here a process is
// alive until its exit, Terminate included, and only the exit sends a Down.
func TestTrap_DownComesOnlyAfterTerminate(t *testing.T) {
	sys := newSystem(t)
	watching, watcher := start(t, sys, false)
	inTerminate, leave := make(chan struct{}), make(chan struct{})
	probe := &actortest.Probe{OnTerminate: func(*actors.Context, error) { close(inTerminate); <-leave }}
	pid := probe.Start(t, sys, actors.WithName("x"))
	stopped := make(chan error, 1)
	go func() { stopped <- pid.Stop(context.Background(), actors.Shutdown) }()
	<-inTerminate
	ref := monitor(t, watcher, pid)
	settle(t, watcher)
	require.Empty(t, watching.Received())
	require.Same(t, pid, sys.Whereis("x"))
	close(leave)
	watching.Expect(t, actors.Down{Ref: ref, PID: pid, Reason: actors.Shutdown})
	require.NoError(t, <-stopped)
}

// R3: the receive timeout is a data race. Here the idle timeout belongs to the callbacks, and its
// timer is like any other: it is set, cancelled by messages and fired, all at once.
func TestTrap_TheIdleTimeoutFiresOnceAndWithoutARace(t *testing.T) {
	sys := newSystem(t)
	p := &idling{}
	pid, err := sys.Start(t.Context(), p)
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			for range 500 {
				pid.Cast("x")
				runtime.Gosched()
			}
		})
	}
	wg.Wait()
	var idles int
	actortest.Eventually(t, func() bool {
		idles, err = actors.Call[int](t.Context(), pid, nil)
		return err != nil || idles > 0
	})
	require.NoError(t, err)
	require.Positive(t, idles)
	pid.Kill()
	calm(t, sys, 0)
}

// idling sets an idle timeout after each cast and each call.
type idling struct {
	actors.Base
	waiting bool
	idles   int
}

func (p *idling) wait(c *actors.Context) {
	p.waiting = true
	c.SetIdleTimeout(time.Microsecond, "idle")
}

func (p *idling) HandleCall(c *actors.Context, from actors.From, _ any) error {
	from.Reply(p.idles)
	p.wait(c)
	return nil
}

func (p *idling) HandleCast(c *actors.Context, _ any) error {
	p.wait(c)
	return nil
}

func (p *idling) HandleInfo(*actors.Context, any) error {
	if !p.waiting {
		return errBoom // it came twice
	}
	p.waiting = false
	p.idles++
	return nil
}

// The PID that Spawn returns comes too late: the actor may have run and died before anybody can
// link to it. Here a process knows its PID in Init, and its starter's link or monitor is set before
// it runs.
func TestTrap_PIDComesTooLate(t *testing.T) {
	long.Only(t)
	sys := newSystem(t)
	probe, parent := start(t, sys, true)
	for range 200 {
		var linked, monitored *actors.PID
		var ref actors.Ref
		dying := func(self **actors.PID) *actortest.Probe {
			return &actortest.Probe{OnInit: func(c *actors.Context) error {
				*self = c.Self()
				c.Send(c.Self(), actortest.Func(func(*actors.Context) error { return errBoom }))
				return nil
			}}
		}
		actortest.Do(t, parent, func(c *actors.Context) error {
			var self *actors.PID
			var err error
			linked, err = c.StartLink(dying(&self))
			assert.NoError(t, err)
			assert.Same(t, self, linked)
			monitored, ref, err = c.StartMonitor(dying(&self))
			assert.Same(t, self, monitored)
			return err
		})
		probe.Await(t, actors.Exit{PID: linked, Reason: errBoom})
		probe.Await(t, actors.Down{Ref: ref, PID: monitored, Reason: errBoom})
	}
	require.Len(t, probe.Received(), 400)
}

// A MessageBatch is delivered both in parts and as a whole. Here a message arrives as it was sent,
// whatever methods it has.
func TestTrap_MessageBatch(t *testing.T) {
	sys := newSystem(t)
	probe, pid := start(t, sys, false)
	pid.Send(batch{})
	pid.Cast(batch{})
	v, err := pid.Call(t.Context(), batch{})
	require.NoError(t, err)
	require.Equal(t, batch{}, v)
	require.Equal(t, []any{batch{}, actortest.Casted{Msg: batch{}}, actortest.Called{Msg: batch{}}}, probe.Received())
}

// SubscribeWithPredicate of the event stream is a data race. Here subscribing, publishing,
// forwarding, cancelling and a subscriber's death may happen at the same time.
func TestTrap_EventStreamRace(t *testing.T) {
	sys := newSystem(t)
	bus := actors.NewBus[int]()
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for range 100 {
				sub := bus.Subscribe(1)
				probe := &actortest.Probe{}
				pid, err := sys.Start(context.Background(), probe, actors.WithName(fmt.Sprint(i)))
				assert.NoError(t, err)
				cancel := bus.Forward(pid, func(n int) any {
					if n%2 == 0 {
						return nil
					}
					return n
				})
				bus.Publish(i)
				pid.Kill()
				cancel()
				sub.Close()
			}
		})
	}
	wg.Wait()
	calm(t, sys, 0)
	last := bus.Subscribe(1)
	bus.Publish(7)
	last.Close()
	require.Equal(t, []int{7}, collect(last))
}
