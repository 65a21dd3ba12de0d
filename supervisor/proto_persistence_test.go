package supervisor_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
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

// journals is a provider without snapshots. It fails the test if an event doesn't extend its
// journal, which is what happens when two actors write to one journal.
type journals struct {
	persistence.ProviderState // for the methods that the plugin doesn't call
	t                         *testing.T

	mu     sync.Mutex
	events map[string][]proto.Message
}

func newJournals(t *testing.T) *journals {
	return &journals{t: t, events: map[string][]proto.Message{}}
}

func (j *journals) GetState() persistence.ProviderState { return j }
func (*journals) Restart()                              {}
func (*journals) GetSnapshotInterval() int              { return 1000 }
func (*journals) GetSnapshot(string) (any, int, bool)   { return nil, 0, false }

func (j *journals) GetEvents(key string, from, _ int, replay func(any)) {
	j.mu.Lock()
	events := j.events[key][from:]
	j.mu.Unlock()
	for _, event := range events {
		replay(event)
	}
}

func (j *journals) PersistEvent(key string, index int, event proto.Message) {
	j.mu.Lock()
	defer j.mu.Unlock()
	assert.Len(j.t, j.events[key], index, "the index of a new event in %q", key)
	j.events[key] = append(j.events[key], event)
}

func (j *journals) keys() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Sorted(maps.Keys(j.events))
}

// account is a persistent actor that runs the functions that it is sent. before sees each message
// first.
type account struct {
	persistence.Mixin
	before  func(actor.Context)
	balance int64
}

func (a *account) Receive(c actor.Context) {
	a.before(c)
	switch msg := c.Message().(type) {
	case *wrapperspb.Int64Value: // the plugin replays it
		a.balance += msg.GetValue()
	case func(actor.Context):
		msg(c)
	}
}

func (j *journals) account(before func(actor.Context), opts ...actor.PropsOption) *actor.Props {
	return actor.PropsFromProducer(func() actor.Actor { return &account{before: before} },
		append([]actor.PropsOption{actor.WithReceiverMiddleware(persistence.Using(j))}, opts...)...)
}

func deposit(c actor.Context) {
	a := c.Actor().(*account)
	a.PersistReceive(wrapperspb.Int64(100))
	a.balance += 100
}

// parentOf returns an actor without the plugin that spawns one child, and runs the functions that
// it is sent.
func parentOf(name string, child *actor.Props) *actor.Props {
	return actor.PropsFromFunc(func(c actor.Context) {
		switch msg := c.Message().(type) {
		case *actor.Started:
			_, _ = c.SpawnNamed(child, name) // it is the only child, so the name is free
		case func(actor.Context):
			msg(c)
		}
	})
}

// inAccount returns a message that runs do in the first account below its receiver.
func inAccount(do func(actor.Context)) func(actor.Context) {
	return func(c actor.Context) {
		if _, found := c.Actor().(*account); found {
			do(c)
		} else {
			c.Forward(c.Children()[0])
		}
	}
}

func (at *actorTree) supervise(name string, props *actor.Props, opts ...actors.StartOption) *actors.PID {
	child := supervisor.Actor(name, props, append(opts, actors.WithName(name))...)
	return at.start(supervisor.Spec{Intensity: 10, Children: []supervisor.ChildSpec{child}})
}

func (at *actorTree) balance(name string) any {
	synctest.Wait()
	balance, err := at.sys.Whereis(name).Call(at.t.Context(), inAccount(func(c actor.Context) { c.Respond(c.Actor().(*account).balance) }))
	require.NoError(at.t, err)
	return balance
}

// families wrap an account in the actor that is supervised as "top". The map's keys are those of
// the journals.
var families = map[string]func(account *actor.Props) *actor.Props{
	"top":          func(account *actor.Props) *actor.Props { return account },
	"top/kid":      func(account *actor.Props) *actor.Props { return parentOf("kid", account) },
	"top/kid/baby": func(account *actor.Props) *actor.Props { return parentOf("kid", parentOf("baby", account)) },
}

// inEachFamily runs a test with an account that is supervised itself, and with one that is a child
// or a grandchild of the supervised actor.
func inEachFamily(t *testing.T, test func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props)) {
	for key, family := range families {
		t.Run(key, func(t *testing.T) {
			j := newJournals(t)
			inHousehold(t, func(t *testing.T, at *actorTree) { test(t, at, j, family) })
			assert.Equal(t, []string{key}, j.keys())
		})
	}
}

func TestANamedActorKeepsItsJournalAfterACrash(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		at.supervise("top", family(j.account(nothing)))
		for i, crash := range []func(actor.Context){panics, inAccount(panics), panics} {
			at.tell("top", inAccount(deposit))
			synctest.Wait()
			at.tell("top", crash)
			assert.EqualValues(t, 100*(i+1), at.balance("top"))
		}
	})
}

func TestANamedActorFindsTheJournalThatItWroteWithoutASupervisor(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		props := family(j.account(nothing))
		pid, err := at.Root.SpawnNamed(props, "top")
		require.NoError(t, err)
		at.tell("top", inAccount(deposit))
		synctest.Wait()
		require.NoError(t, at.Root.StopFuture(pid).Wait())
		at.supervise("other", props)
		at.supervise("top", props)
		assert.EqualValues(t, 0, at.balance("other"))
		assert.EqualValues(t, 100, at.balance("top"))
	})
}

func TestTheKeyOfAJournalHasTheNamePrefix(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		j := newJournals(t)
		for _, prefix := range []string{"east/", "west/"} {
			at.sys = actortest.NewSystem(t, actors.Options{ActorSystem: at.ActorSystem, NamePrefix: prefix})
			at.supervise("top", j.account(nothing))
			at.tell(prefix+"top", deposit)
			assert.EqualValues(t, 100, at.balance("top"))
		}
		assert.Equal(t, []string{"east/top", "west/top"}, j.keys())
	})
}

func TestOnlyThePluginSeesTheNameInSelf(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		seen := map[*actor.PID]bool{}
		see := func(c actor.Context) { seen[c.Self()] = true }
		spy := func(next actor.ReceiverFunc) actor.ReceiverFunc {
			return func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
				seen[c.Self()] = true
				next(c, envelope)
				seen[c.Self()] = true
			}
		}
		props := actor.PropsFromProducer(func() actor.Actor { return &account{before: see} },
			actor.WithOnInit(see), actor.WithReceiverMiddleware(spy, persistence.Using(j), spy))
		at.supervise("top", family(props))
		at.tell("top", inAccount(deposit))
		synctest.Wait()
		require.Len(t, seen, 1)
		first := slices.Collect(maps.Keys(seen))[0]
		at.tell("top", panics)
		assert.EqualValues(t, 100, at.balance("top"))
		synctest.Wait()
		assert.Len(t, seen, 2)
		assert.ErrorIs(t, at.Root.RequestFuture(first, nothing, time.Second).Wait(), actor.ErrDeadLetter)
	})
}

// ownContext is a decorator that has its own Self method.
type ownContext struct{ actor.Context }

func (c ownContext) Self() *actor.PID { return c.Context.Self() }

func TestAPersistentActorKeepsItsOwnContext(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		decorator := actor.WithContextDecorator(func(next actor.ContextDecoratorFunc) actor.ContextDecoratorFunc {
			return func(c actor.Context) actor.Context {
				assert.Implements(t, new(actor.Supervisor), c)
				return next(ownContext{c})
			}
		})
		setsTimeout := actor.WithOnInit(func(c actor.Context) { c.SetReceiveTimeout(time.Hour) }) // this runs the decorators
		at.supervise("top", family(j.account(func(c actor.Context) { assert.IsType(t, ownContext{}, c) }, decorator, setsTimeout)))
		at.tell("top", inAccount(deposit))
		assert.EqualValues(t, 100, at.balance("top"))
	})
}

func TestActorsThatSharePropsHaveTheirOwnJournals(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		j := newJournals(t)
		props := parentOf("kid", j.account(nothing))
		for range 3 { // this leaves room for a fourth entry in each list
			props.Configure(actor.WithOnInit(nothing))
			props.Configure(actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc { return next }))
		}
		props.Configure(actor.WithSpawnFunc(
			func(system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
				<-time.After(time.Second) // until the other start has got here too
				return actor.DefaultSpawner(system, id, props.Clone(), parent)
			}))
		var starts sync.WaitGroup
		for _, name := range []string{"a", "b"} {
			starts.Go(func() {
				at.supervise(name, props)
				at.tell(name, inAccount(deposit))
			})
		}
		starts.Wait()
		synctest.Wait()
		assert.Equal(t, []string{"a/kid", "b/kid"}, j.keys())
	})
}

func TestASuccessorWaitsForAKilledActorThatCanStillWrite(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		sup := at.supervise("top", family(j.account(on[*actor.Stopped](deposit))))
		at.tell("top", inAccount(func(c actor.Context) {
			<-time.After(10 * time.Second)
			deposit(c)
		}))
		synctest.Wait()
		killed := at.sys.Whereis("top")
		killed.Kill()
		assert.EqualValues(t, 200, at.balance("top"))
		assert.Equal(t, actors.Killed, killed.Reason())
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
	})
}

func TestASuccessorInAnotherSystemWaitsNoLongerThanItsInitTimeout(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		props, stuck := family(j.account(nothing)), make(chan struct{})
		first, err := at.sys.Start(t.Context(), actors.FromProps(props), actors.WithName("top"))
		require.NoError(t, err)
		at.tell("top", inAccount(func(c actor.Context) { <-stuck; deposit(c) }))
		synctest.Wait()
		first.Kill()

		log := at.newLoggedSystem()
		_, err = at.sys.Start(t.Context(), actors.FromProps(props), actors.WithName("top"))
		require.ErrorIs(t, err, actors.ErrInitTimeout)
		synctest.Wait()
		assert.Contains(t, log.String(), "msg=journal_in_use process=top")
		assert.Zero(t, at.sys.Lingering())

		close(stuck)
		at.supervise("top", props)
		assert.EqualValues(t, 100, at.balance("top"))
	})
}

func TestAContinuationOfAnExitedActorDoesNotWrite(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		slowStop := on[*actor.Stopping](func(actor.Context) { <-time.After(2 * time.Second) }) // the future completes meanwhile
		sup := at.supervise("top", family(j.account(slowStop)))
		later := inAccount(func(c actor.Context) {
			c.ReenterAfter(actor.NewFuture(c.ActorSystem(), time.Second), func(any, error) { c.Respond("done"); deposit(c) })
		})
		require.NoError(t, at.Root.RequestFuture(at.NewLocalPID("top"), later, time.Minute).Wait())
		interrupted := at.Root.RequestFuture(at.NewLocalPID("top"), later, time.Minute)
		synctest.Wait()
		at.sys.Whereis("top").Kill()
		require.ErrorIs(t, interrupted.Wait(), actor.ErrDeadLetter)
		at.tell("top", inAccount(deposit))
		assert.EqualValues(t, 200, at.balance("top"))
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
	})
}

func TestAStuckParentNeitherHoldsUpItsSuccessorNorWritesAfterIt(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		j, stuck := newJournals(t), make(chan struct{})
		at.supervise("top", parentOf("kid", j.account(on[*actor.Stopping](deposit))))
		at.tell("top", func(c actor.Context) {
			<-stuck
			late, err := c.SpawnNamed(j.account(on[*persistence.ReplayComplete](deposit)), "late")
			assert.NoError(t, err)
			for _, child := range []*actor.PID{c.Children()[0], late} {
				assert.ErrorIs(t, c.RequestFuture(child, deposit, time.Second).Wait(), actor.ErrDeadLetter)
			}
			at.note("done")
		})
		synctest.Wait()
		at.sys.Whereis("top").Kill()
		assert.EqualValues(t, 100, at.balance("top"))
		close(stuck)
		assert.Equal(t, []string{"done"}, at.takeNotes())
		assert.Equal(t, []string{"top/kid"}, j.keys())
		assert.Zero(t, at.sys.Lingering())
	})
}

func TestACrashWhileStoppingDoesNotKeepTheJournalInUse(t *testing.T) {
	moments := map[string]func(actor.Context){"Stopping": on[*actor.Stopping](panics), "Stopped": on[*actor.Stopped](panics)}
	for name, crash := range moments {
		t.Run(name, func(t *testing.T) {
			inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
				var broken sync.Map
				sup := at.supervise("top", family(j.account(func(c actor.Context) {
					if _, isBroken := broken.Load(c.Self()); isBroken {
						crash(c)
					}
				})))
				at.tell("top", inAccount(func(c actor.Context) {
					deposit(c)
					broken.Store(c.Self(), true)
				}))
				synctest.Wait()
				require.NoError(t, supervisor.TerminateChild(t.Context(), sup, "top"))
				_, err := supervisor.RestartChild(t.Context(), sup, "top")
				require.NoError(t, err)
				assert.EqualValues(t, 100, at.balance("top"))
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

// Proto.Actor only sends an actor Stopped once all its children have stopped.
func TestAChildThatNeverStopsDoesNotKeepItsParentsJournalInUse(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		stuck := make(chan struct{})
		sup := at.supervise("top", family(j.account(on[*actor.Stopped](deposit))), actors.WithInitTimeout(time.Second))
		at.tell("top", inAccount(func(c actor.Context) {
			deposit(c)
			c.Spawn(actor.PropsFromFunc(on[*actor.Stopping](func(actor.Context) { <-stuck })))
		}))
		synctest.Wait()
		require.NoError(t, supervisor.TerminateChild(t.Context(), sup, "top"))
		_, err := supervisor.RestartChild(t.Context(), sup, "top")
		assert.NoError(t, err)

		close(stuck)
		synctest.Wait()
		assert.Len(t, j.events[j.keys()[0]], 1, "the predecessor must not write any more")
		assert.EqualValues(t, 100, at.balance("top"))
		assert.Zero(t, at.sys.Lingering())
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
	})
}

func TestAKilledActorWithASlowChildStillGetsStopped(t *testing.T) {
	inEachFamily(t, func(t *testing.T, at *actorTree, j *journals, family func(*actor.Props) *actor.Props) {
		slowly := func(c actor.Context) { <-time.After(10 * time.Second); deposit(c) }
		sup := at.supervise("top", family(j.account(on[*actor.Stopped](slowly))))
		at.tell("top", inAccount(func(c actor.Context) {
			c.Spawn(actor.PropsFromFunc(on[*actor.Stopping](func(actor.Context) { <-time.After(time.Second) })))
			slowly(c)
		}))
		synctest.Wait()
		at.sys.Whereis("top").Kill()
		assert.EqualValues(t, 200, at.balance("top"))
		require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
		actortest.Elapse(time.Minute)
	})
}

func TestAFailedStartDoesNotKeepTheJournalInUse(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		j := newJournals(t)
		for _, props := range []*actor.Props{
			j.account(nothing, actor.WithOnInit(panics)),
			j.account(on[*actor.Started](panics)),
			j.account(on[*persistence.ReplayComplete](panics)),
		} {
			_, err := at.sys.Start(t.Context(), actors.FromProps(props), actors.WithName("top"))
			require.ErrorIs(t, err, errActor)
		}
		log := at.newLoggedSystem()
		at.supervise("top", j.account(nothing))
		assert.NotContains(t, log.String(), "journal_")
	})
}

func TestASuccessorDoesNotWaitForAnActorWithoutThePlugin(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", nil)}})
		at.tell("a", func(actor.Context) { <-ctx.Done() })
		synctest.Wait()
		at.sys.Whereis("a").Kill()
		assert.Equal(t, []string{"start a", "start a"}, at.takeNotes())
	})
}

// newLoggedSystem replaces at.sys. The log may be read while the system is idle.
func (at *actorTree) newLoggedSystem() fmt.Stringer {
	log := new(bytes.Buffer)
	at.sys = actortest.NewSystem(at.t, actors.Options{ActorSystem: at.ActorSystem, Logger: slog.New(slog.NewTextHandler(log, nil))})
	return log
}

func TestAPersistentDescendantWithAGeneratedIDIsRefused(t *testing.T) {
	j := newJournals(t)
	depositor := on[*persistence.ReplayComplete](deposit)
	produce := actor.WithProducer(func() actor.Actor { return &account{before: depositor} })
	wrapped := actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc { return persistence.Using(j)(next) })
	spawns := func(child *actor.Props) *actor.Props {
		return actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) { c.Spawn(child) }))
	}
	spawnsWithPrefix := func(c actor.Context) { c.SpawnPrefix(j.account(depositor), "kid") }
	pool := router.NewRoundRobinPool(2, produce, actor.WithReceiverMiddleware(persistence.Using(j)))
	for name, props := range map[string]*actor.Props{
		"Spawn":                 spawns(j.account(depositor)),
		"SpawnPrefix":           actor.PropsFromFunc(on[*actor.Started](spawnsWithPrefix)),
		"an unnamed parent":     spawns(parentOf("kid", parentOf("baby", j.account(depositor)))),
		"a wrapped plugin":      spawns(actor.PropsFromFunc(nil, produce, wrapped)),
		"a routee":              pool,
		"a routee further down": parentOf("pool", pool),
		"a routee's child": router.NewRoundRobinPool(1, actor.WithFunc(on[*actor.Started](func(c actor.Context) {
			_, _ = c.SpawnNamed(j.account(depositor), "kid") // the process fails although the error is ignored
		}))),
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, func(t *testing.T, at *actorTree) {
				pid, err := at.sys.Start(t.Context(), actors.FromProps(props), actors.WithName("top"))
				synctest.Wait()
				if err == nil { // a child starts after its parent
					err = pid.Reason()
				}
				require.ErrorContains(t, err, "SpawnNamed")
				assert.Empty(t, j.keys())
				assert.Zero(t, at.sys.Lingering())
			})
		})
	}
}

func TestANameMayLookLikeAGeneratedID(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		j := newJournals(t)
		at.supervise("top$", parentOf("$1", parentOf("ke$ha", j.account(on[*persistence.ReplayComplete](deposit)))))
		assert.EqualValues(t, 100, at.balance("top$"))
		assert.Equal(t, []string{"top$/$1/ke$ha"}, j.keys())
	})
}
