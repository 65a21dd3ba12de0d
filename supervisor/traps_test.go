package supervisor_test

import (
	"context"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// The traps of Proto.Actor that concern supervision. For the others, and those that do not apply
// here, see actors/traps_test.go. Other tests show that some cannot be hit:
//
//	E13   the list of children is the internal slice              TestOTP_which_children, TestOTP_order_of_children
//	E15   a child that does not return blocks its parent's stop   TestOTP_sup_stop_timeout
//	E16   each child has a restart intensity of its own           TestOTP_one_for_one, TestEscalation
//	E17   AllForOne restarts all at the same time, in any order   TestOTP_one_for_all_escalation
//	E18   after a name conflict the new process has already run   TestOTP_already_started_outside_supervisor
//	-     a panic in a producer hits whoever spawns               TestOTP_sup_start_child_returns_error
//	#299  a death during a restart is lost                        TestMetamorphic, TestTreeUnderStress

// E1, E2: in Proto.Actor a child that panics on its way out is restarted, and the stop is lost; or
// its parent is never told and cannot stop either. Here a child that was told to stop is dead
// whatever it dies of, and its supervisor goes on to the next.
func TestTrap_AChildThatCrashesWhileStoppingStaysStopped(t *testing.T) {
	for name, crash := range map[string]func(){"panic": func() { panic(errBoom) }, "goexit": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			sys := newSystem(t)
			child := func(id string) supervisor.ChildSpec {
				return supervisor.Worker(id, func() actors.Process {
					return &actortest.Probe{Trap: true, OnTerminate: func(*actors.Context, error) { crash() }}
				}, actors.WithName(id))
			}
			sup := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{child("a"), child("b")}})
			require.NoError(t, supervisor.TerminateChild(t.Context(), sup, "b"))
			require.Nil(t, sys.Whereis("b"))
			require.Equal(t, "stopped", children(t, sup)["b"].State)
			require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
			actortest.Eventually(t, func() bool { return len(sys.Processes()) == 0 })
		})
	}
}

// E9: a restart keeps the PID and the queued messages, and watchers hear nothing. Here a restart
// makes a new process: the old one's death is reported, and its messages are gone with it.
func TestTrap_ARestartMakesANewProcessWithAnEmptyMailbox(t *testing.T) {
	sys := newSystem(t)
	var incarnations []*actortest.Probe
	spec := supervisor.Worker("a", func() actors.Process {
		incarnations = append(incarnations, actortest.NewProbe())
		return incarnations[len(incarnations)-1]
	}, actors.WithName("a"))
	start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{spec}})
	old := sys.Whereis("a")
	watching := actortest.NewProbe()
	watcher := watching.Start(t, sys)
	var ref actors.Ref
	actortest.Do(t, watcher, func(c *actors.Context) error { ref = c.Monitor(old); return nil })
	leave := make(chan struct{})
	old.Send(actortest.Func(func(*actors.Context) error { <-leave; return errBoom }))
	old.Send("queued")
	close(leave)
	second := next(t, "a", old)
	watching.Expect(t, actors.Down{Ref: ref, PID: old, Reason: errBoom})
	old.Send("too late")
	second.Send("for the second")
	actortest.Do(t, second, func(*actors.Context) error { return nil })
	require.Len(t, incarnations, 2)
	require.NotContains(t, incarnations[0].Received(), "queued")
	require.Equal(t, []any{"for the second"}, incarnations[1].Received())
}

// Issue #391: a PoisonPill stops the children at once, before earlier messages have been handled.
// Here a stop waits its turn among the messages.
func TestTrap_StopTakesItsTurn(t *testing.T) {
	sys := newSystem(t)
	var r trace
	sup := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{r.probe("a")}})
	leave := make(chan struct{})
	started := make(chan error, 2)
	slow := supervisor.ChildSpec{ID: "slow", Start: func(c *actors.Context) (*actors.PID, error) {
		started <- nil
		<-leave
		return c.StartLink(actortest.NewProbe())
	}}
	go func() { _, err := supervisor.StartChild(context.Background(), sup, slow); started <- err }()
	require.NoError(t, <-started)
	late := make(chan error, 1)
	go func() { _, err := supervisor.StartChild(context.Background(), sup, r.probe("late")); late <- err }()
	actortest.Eventually(t, func() bool { return sup.MailboxLen() == 2 })
	stopped := make(chan error, 1)
	go func() { stopped <- sup.Stop(context.Background(), actors.Shutdown) }()
	actortest.Eventually(t, func() bool { return sup.MailboxLen() == 3 })
	close(leave)
	require.NoError(t, <-started)
	assert.NoError(t, <-late)
	require.NoError(t, <-stopped)
	require.Equal(t, []string{"+a", "+late", "-late", "-a"}, r.take())
}
