package supervisor_test

import (
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
	"github.com/asynkron/protoactor-go/router"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

func TestAPersistentActorInAProcessWithoutANameDoesNotStart(t *testing.T) {
	j := newJournals(t)
	depositor := on[*persistence.ReplayComplete](deposit)
	for name, props := range map[string]*actor.Props{
		"itself":  j.account(depositor),
		"a child": parentOf("kid", j.account(depositor)),
		"a routee": router.NewRoundRobinPool(2, actor.WithReceiverMiddleware(persistence.Using(j)),
			actor.WithProducer(func() actor.Actor { return &account{before: depositor} })),
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				_, err := at.sys.Start(t.Context(), actors.FromProps(props))
				require.ErrorContains(t, err, "actors.WithName")
				synctest.Wait()
				assert.Empty(t, j.keys())
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestAProcessWithoutANameFailsIfItSpawnsAPersistentChildLater(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		pid, err := at.sys.Start(t.Context(), actors.FromProps(parentOf("kid", actor.PropsFromFunc(nothing))))
		require.NoError(t, err)
		pid.Send(func(c actor.Context) {
			_, err := c.SpawnNamed(newJournals(t).account(nothing), "account")
			assert.Error(t, err)
		})
		synctest.Wait()
		assert.ErrorContains(t, pid.Reason(), "actors.WithName")
	})
}

func TestAnActorThatOnlyEmbedsTheMixinNeedsNoName(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		other := func(next actor.ReceiverFunc) actor.ReceiverFunc { return next }
		props := actor.PropsFromProducer(func() actor.Actor { return &account{before: nothing} }, actor.WithReceiverMiddleware(other))
		pid, err := at.sys.Start(t.Context(), actors.FromProps(props))
		require.NoError(t, err)
		answer, err := pid.Call(t.Context(), func(c actor.Context) { c.Respond("running") })
		require.NoError(t, err)
		assert.Equal(t, "running", answer)
	})
}

func TestThePluginNeedsANameInsideOtherMiddlewareToo(t *testing.T) {
	j := newJournals(t)
	wrapped := func(next actor.ReceiverFunc) actor.ReceiverFunc { return persistence.Using(j)(next) }
	props := actor.PropsFromProducer(func() actor.Actor { return &account{before: on[*persistence.ReplayComplete](deposit)} },
		actor.WithReceiverMiddleware(wrapped))
	for name, props := range map[string]*actor.Props{"itself": props, "a child": parentOf("kid", props)} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				pid, err := at.sys.Start(t.Context(), actors.FromProps(props))
				synctest.Wait()
				if err == nil { // a child starts after its parent
					err = pid.Reason()
				}
				require.ErrorContains(t, err, "actors.WithName")
				assert.Empty(t, j.keys())
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestTheSecondActorWithAJournalsKeyIsRefused(t *testing.T) {
	spawnKid := func(at *actorTree, props *actor.Props) error {
		_, err := at.sys.Whereis("top").Call(at.t.Context(), func(c actor.Context) {
			_, err := c.SpawnNamed(props, "kid")
			c.Respond(err)
		})
		return err
	}
	startNamed := func(at *actorTree, props *actor.Props) error {
		_, err := at.sys.Start(at.t.Context(), actors.FromProps(props), actors.WithName("top/kid"))
		return err
	}
	spawnPlain := func(at *actorTree, props *actor.Props) error {
		_, err := at.Root.SpawnNamed(props, "top/kid")
		return err
	}
	for name, starts := range map[string][2]func(*actorTree, *actor.Props) error{
		"a process after a child":        {spawnKid, startNamed},
		"a child after a process":        {startNamed, spawnKid},
		"a child after an outside actor": {spawnPlain, spawnKid},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				j := newJournals(t)
				props := j.account(on[*persistence.ReplayComplete](deposit))
				at.supervise("top", parentOf("other", actor.PropsFromFunc(nothing)))
				require.NoError(t, starts[0](at, props))
				require.ErrorIs(t, starts[1](at, props), actor.ErrNameExists)
				synctest.Wait()
				assert.Len(t, j.events["top/kid"], 1)
				assert.NotNil(t, at.sys.Whereis("top"))
			})
		})
	}
}

func TestAJournalsKeyIsFreeOnceItsActorHasStopped(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		props := newJournals(t).account(nothing)
		require.NoError(t, at.supervise("top", parentOf("kid", props)).Stop(t.Context(), actors.Shutdown))
		at.supervise("top/kid", props)
	})
}

// snapshots is a provider that notes the snapshots that it is given, and each deletion of events.
type snapshots struct {
	*journals
	at *actorTree
}

func (s snapshots) GetState() persistence.ProviderState { return s }

func (s snapshots) PersistSnapshot(_ string, _ int, snapshot proto.Message) {
	s.at.note(snapshot.(*wrapperspb.StringValue).GetValue())
}

func (s snapshots) DeleteEvents(string, int) { s.at.note("events deleted") }

// savingAccount embeds the mixin indirectly. In each step of its stop, it replaces its events with
// a snapshot.
type savingAccount struct {
	*account
	store snapshots
	state string
}

func (a *savingAccount) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case *actor.Stopping, *actor.Stopped, *actor.Restarting:
		a.PersistSnapshot(wrapperspb.String(a.state))
		a.store.DeleteEvents(a.Name(), 0)
	case string:
		a.state = msg
		panics(c)
	}
}

func TestNoSnapshotReplacesTheEventsAfterAPanic(t *testing.T) {
	directed := func(directive actor.Directive) func(*actor.Props) *actor.Props {
		return func(child *actor.Props) *actor.Props {
			return parentOf("kid", child).Configure(
				actor.WithSupervisor(actor.NewOneForOneStrategy(10, time.Second, func(any) actor.Directive { return directive })))
		}
	}
	saves := func(state string) []string { return slices.Repeat([]string{state, "events deleted"}, 2) }
	for name, test := range map[string]struct {
		family func(*actor.Props) *actor.Props
		// later are the notes of an orderly stop after the panic.
		later []string
	}{
		"supervised":      {families["top"], saves("fresh")},
		"restarted child": {directed(actor.RestartDirective), saves("fresh")},
		"escalated child": {directed(actor.EscalateDirective), saves("fresh")},
		"resumed child":   {directed(actor.ResumeDirective), saves("broken")},
		"stopped child":   {directed(actor.StopDirective), nil},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				store := snapshots{newJournals(t), at}
				sup := at.supervise("top", test.family(actor.PropsFromProducer(
					func() actor.Actor { return &savingAccount{new(account), store, "fresh"} },
					actor.WithReceiverMiddleware(persistence.Using(store)))))
				for _, msg := range []any{"broken", 1} {
					at.Root.Send(at.NewLocalPID("top"), msg)
					at.tell("top", func(c actor.Context) {
						for _, child := range c.Children() {
							c.Send(child, msg)
						}
					})
					assert.Empty(t, at.takeNotes())
				}
				require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
				assert.Equal(t, test.later, at.takeNotes())
			})
		})
	}
}

// killStuck kills the process "top" while its account is stuck. The account makes a deposit when
// the result is called.
func (at *actorTree) killStuck() (release func()) {
	stuck := make(chan struct{})
	at.tell("top", inAccount(func(c actor.Context) { <-stuck; deposit(c) }))
	synctest.Wait()
	at.sys.Whereis("top").Kill()
	return func() { close(stuck) }
}

func TestASuccessorThatWaitsForAJournalDoesNotHoldUpItsSupervisor(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		sup := at.start(supervisor.Spec{Intensity: 5, Children: []supervisor.ChildSpec{
			supervisor.Actor("top", family(j.account(nothing)), actors.WithName("top")), probe("sibling"),
		}})
		release, began := at.killStuck(), time.Now()
		synctest.Wait()
		next(t, "sibling", crash(t, at.sys, "sibling"))
		assert.Less(t, time.Since(began), 2*time.Second)

		first := at.sys.Whereis("top")
		<-first.Done()
		assert.Equal(t, time.Minute, time.Since(began))
		assert.Equal(t, actors.ErrInitTimeout, first.Reason())

		actortest.Elapse(10 * time.Second)
		at.tell("top", inAccount(deposit)) // it waits for the start
		release()
		assert.EqualValues(t, 200, at.balance("top"))
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
	})
}

func TestASuccessorThatWaitsForAJournalStopsAtOnce(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.supervise("top", newJournals(t).account(nothing))
		defer at.killStuck()()
		actortest.Elapse(10 * time.Second)
		response, began := at.request("top", nothing), time.Now()
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		assert.ErrorIs(t, response().(error), actors.Shutdown)
		assert.Zero(t, time.Since(began))
	})
}

func TestALateStartThatPanicsIsACrash(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		var starts atomic.Int32
		at.supervise("top", newJournals(t).account(on[*actor.Started](func(c actor.Context) {
			if starts.Add(1) == 2 {
				panics(c)
			}
		})))
		release := at.killStuck()
		actortest.Elapse(10 * time.Second)
		second := at.sys.Whereis("top")
		release()
		assert.EqualValues(t, 100, at.balance("top"))
		assert.ErrorIs(t, second.Reason(), errActor)
	})
}

func (at *actorTree) startAccounts(backoff supervisor.Backoff) *actors.PID {
	props := newJournals(at.t).account(nothing)
	return at.start(supervisor.Spec{Strategy: supervisor.SimpleOneForOne, Backoff: backoff, Children: []supervisor.ChildSpec{
		supervisor.ActorTemplate("account", func(string) *actor.Props { return props }),
	}})
}

func TestEachChildOfAnActorTemplateHasItsOwnNameAndJournal(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.startAccounts(supervisor.Backoff{})
		for _, name := range []string{"ada", "bob"} {
			_, err := supervisor.StartChildWith(t.Context(), sup, name)
			require.NoError(t, err)
		}
		at.tell("ada", deposit)
		at.tell("ada", panics)
		assert.EqualValues(t, 100, at.balance("ada"))
		assert.EqualValues(t, 0, at.balance("bob"))

		_, err := supervisor.StartChildWith(t.Context(), sup, "ada")
		assert.Equal(t, &actors.AlreadyStartedError{Name: "ada", PID: at.sys.Whereis("ada")}, err)
		for _, arg := range []any{"", nil, 7} {
			_, err = supervisor.StartChildWith(t.Context(), sup, arg)
			assert.ErrorAs(t, err, new(*supervisor.ArgumentError))
		}
	})
}

func TestIdleActorsHaveNoGoroutines(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup, before := at.startAccounts(supervisor.Backoff{}), runtime.NumGoroutine()
		kept := 2 * runtime.GOMAXPROCS(0) // by the dispatcher
		entities := 10*kept + 100
		for i := range entities {
			_, err := supervisor.StartChildWith(t.Context(), sup, strconv.Itoa(i))
			require.NoError(t, err)
		}
		synctest.Wait()
		assert.Less(t, runtime.NumGoroutine()-before, entities/2)
	})
}

func TestStartingAChildThatIsRunningLogsNoFailure(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		log := at.newLoggedSystem()
		sup := at.startAccounts(supervisor.Backoff{})
		_, err := supervisor.StartChildWith(t.Context(), sup, "ada")
		require.NoError(t, err)
		_, err = supervisor.StartChildWith(t.Context(), sup, "ada")
		require.ErrorAs(t, err, new(*actors.AlreadyStartedError))
		synctest.Wait()
		assert.NotContains(t, log.String(), "failed")

		at.supervise("bob", actor.PropsFromFunc(nothing))
		_, err = supervisor.StartChildWith(t.Context(), sup, "bob")
		require.ErrorAs(t, err, new(*actors.AlreadyStartedError))
		synctest.Wait()
		assert.Contains(t, log.String(), "child_start_failed", "a process that isn't its child has the name")
	})
}

func TestADynamicChildThatWasStartedAgainWhileItWasDownIsNotRestarted(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		sup := at.startAccounts(supervisor.Backoff{Min: time.Second})
		_, err := supervisor.StartChildWith(t.Context(), sup, "ada")
		require.NoError(t, err)
		at.tell("ada", panics)
		synctest.Wait()
		newer, err := supervisor.StartChildWith(t.Context(), sup, "ada")
		require.NoError(t, err)
		actortest.Elapse(time.Minute)
		list, err := supervisor.WhichChildren(t.Context(), sup)
		require.NoError(t, err)
		require.Len(t, list, 1)
		assert.Same(t, newer, list[0].PID)
	})
}
