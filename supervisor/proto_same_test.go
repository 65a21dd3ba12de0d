package supervisor_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/ctxext"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// subject is an actor under test, and what has happened to it. It runs the functions that it is
// sent, and notes all other messages.
type subject struct {
	*actorTree
	pid *actor.PID
}

func (s *subject) Receive(c actor.Context) {
	if do, ok := c.Message().(func(actor.Context)); ok {
		do(c)
		return
	}
	s.note(describe(c.Message()))
}

func describe(msg any) string {
	switch msg := msg.(type) {
	case string:
		return msg
	case error:
		return "error: " + msg.Error()
	}
	return strings.TrimPrefix(fmt.Sprintf("%T", msg), "*actor.")
}

func (s *subject) notef(format string, args ...any) { s.note(fmt.Sprintf(format, args...)) }

// do runs a function in the actor, and waits for its effects.
func (s *subject) do(f func(c actor.Context)) {
	s.Root.Send(s.pid, f)
	synctest.Wait()
}

// ask sends a request, and notes the response.
func (s *subject) ask(msg any) {
	s.noteResult(s.Root.RequestFuture(s.pid, msg, time.Second).Result())
}

func (s *subject) noteResult(response any, err error) {
	synctest.Wait()
	if err != nil {
		response = err
	}
	s.note("response " + describe(response))
}

// busy keeps the actor busy while it is sent messages, and then runs a function in it.
func (s *subject) busy(send func(), then func(actor.Context)) {
	sent := make(chan struct{})
	s.do(func(c actor.Context) { <-sent; then(c) })
	send()
	close(sent)
	synctest.Wait()
}

// peer starts an actor that answers requests, and notes strings.
func (s *subject) peer() *actor.PID {
	return s.Root.Spawn(actor.PropsFromFunc(on[string](func(c actor.Context) {
		s.notef("peer got %s", c.Message())
		if c.Sender() != nil {
			c.Respond("pong")
		}
	})))
}

type (
	extension   struct{}
	decorated   struct{ actor.Context }
	mailboxSpy  struct{ *subject }
	prioritised struct{ rank int8 }
)

var extensionID = ctxext.NextContextExtensionID()

func (extension) ExtensionID() ctxext.ContextExtensionID { return extensionID }
func (p prioritised) GetPriority() int8                  { return p.rank }
func (mailboxSpy) MailboxStarted()                       {}
func (mailboxSpy) MailboxEmpty()                         {}
func (mailboxSpy) MessagePosted(any)                     {}
func (s mailboxSpy) MessageReceived(msg any)             { s.note("mailbox " + describe(msg)) }

func nothing(actor.Context) {}

// sameRow is a story that an actor goes through twice: spawned by Proto.Actor alone, and as a
// supervised child.
type sameRow struct {
	options func(s *subject) actor.PropsOption
	story   func(s *subject)
	// want is what happens after Started. supervised is only set for the differences that
	// docs/actors.md lists.
	want, supervised string
	// atRoot means that the actor has no parent when Proto.Actor spawns it.
	atRoot bool
}

// inside is a row whose story is one function in the actor.
func inside(want string, do func(s *subject, c actor.Context)) sameRow {
	return sameRow{want: want, story: func(s *subject) { s.do(func(c actor.Context) { do(s, c) }) }}
}

func crashes(s *subject) { s.do(panics) }

const (
	restarted = "Restarting, Started"
	respawned = "Stopping, Stopped, Started"
)

// The first word of a name is a method of actor.Context, or an option of actor.Props.
var sameRows = map[string]sameRow{
	"Actor":       inside("true", func(s *subject, c actor.Context) { s.notef("%v", c.Actor() == s) }),
	"ActorSystem": inside("true", func(s *subject, c actor.Context) { s.notef("%v", c.ActorSystem() == s.ActorSystem) }),
	"Logger":      inside("true", func(s *subject, c actor.Context) { s.notef("%v", c.Logger() == s.Logger()) }),
	"Self":        inside("hello", func(_ *subject, c actor.Context) { c.Send(c.Self(), "hello") }),
	"Self after a crash": {want: restarted + ", hello", supervised: respawned + ", dead letter hello", story: func(s *subject) {
		var self *actor.PID
		s.do(func(c actor.Context) { self = c.Self(); panics(c) })
		s.Root.Send(self, "hello")
	}},
	"Parent": {want: "parent got hello", supervised: "dead letter hello", story: func(s *subject) {
		s.do(func(c actor.Context) { c.Watch(c.Parent()); c.Send(c.Parent(), "hello") })
	}},
	"Message": {want: "hello, <nil>", story: func(s *subject) {
		s.Root.Send(s.pid, "hello")
		s.Root.Send(s.pid, &actor.MessageEnvelope{})
	}},
	"Message that waits during a crash": {
		want: restarted + ", waiting", supervised: respawned + ", dead letter waiting", story: func(s *subject) {
			s.busy(func() { s.Root.Send(s.pid, "waiting") }, panics)
		},
	},
	"MessageHeader": {want: "blue", story: func(s *subject) {
		envelope := actor.WrapEnvelope(func(c actor.Context) { s.note(c.MessageHeader().Get("colour")) })
		envelope.SetHeader("colour", "blue")
		s.Root.Send(s.pid, envelope)
	}},
	"Sender": {want: "true", story: func(s *subject) {
		peer := s.peer()
		s.Root.RequestWithCustomSender(s.pid, func(c actor.Context) { s.notef("%v", c.Sender() == peer) }, peer)
	}},
	"Respond":          {want: "response pong", story: func(s *subject) { s.ask(func(c actor.Context) { c.Respond("pong") }) }},
	"Respond to Touch": {want: "Touch, response Touched", story: func(s *subject) { s.ask(&actor.Touch{}) }},
	"Respond never, because of a crash": {
		story: func(s *subject) { s.ask(panics) },
		want:  restarted + ", response error: future: timeout", supervised: respawned + ", response error: panic: the actor has broken",
	},
	"Send":    inside("peer got ping", func(s *subject, c actor.Context) { c.Send(s.peer(), "ping") }),
	"Request": inside("peer got ping, pong", func(s *subject, c actor.Context) { c.Request(s.peer(), "ping") }),
	"RequestWithCustomSender": inside("peer got ping, peer got pong", func(s *subject, c actor.Context) {
		c.RequestWithCustomSender(s.peer(), "ping", s.peer())
	}),
	"RequestFuture": inside("peer got ping, pong <nil>", func(s *subject, c actor.Context) {
		response, err := c.RequestFuture(s.peer(), "ping", time.Second).Result()
		s.notef("%v %v", response, err)
	}),
	"ReenterAfter": inside("peer got ping, pong", func(s *subject, c actor.Context) {
		c.ReenterAfter(c.RequestFuture(s.peer(), "ping", time.Second), func(response any, _ error) { s.note(describe(response)) })
	}),
	"ReenterAfter with a continuation that panics": {
		story: func(s *subject) {
			s.ask(func(c actor.Context) {
				c.ReenterAfter(c.RequestFuture(s.peer(), "ping", time.Second), func(any, error) { panics(c) })
			})
		},
		want:       "peer got ping, " + restarted + ", response error: future: timeout",
		supervised: "peer got ping, " + respawned + ", response error: panic: the actor has broken",
	},
	"Forward": {want: "response forwarded", story: func(s *subject) {
		other := s.Root.Spawn(actor.PropsFromFunc(on[func(actor.Context)](func(c actor.Context) { c.Respond("forwarded") })))
		s.ask(func(c actor.Context) { c.Forward(other) })
	}},
	"Receive": inside("hello", func(_ *subject, c actor.Context) { c.Receive(actor.WrapEnvelope("hello")) }),
	"Stash": {want: restarted + ", replayed", supervised: respawned + ", dead letter func(actor.Context)", story: func(s *subject) {
		stashed := false
		s.do(func(c actor.Context) {
			if stashed {
				s.note("replayed")
				return
			}
			stashed = true
			c.Stash()
			panics(c)
		})
	}},
	"Get": inside("<nil>", func(s *subject, c actor.Context) { s.notef("%v", c.Get(extensionID)) }),
	"Set": inside("{}", func(s *subject, c actor.Context) { c.Set(extension{}); s.notef("%v", c.Get(extensionID)) }),
	"ReceiveTimeout": inside("1h0m0s", func(s *subject, c actor.Context) {
		c.SetReceiveTimeout(time.Hour)
		s.notef("%v", c.ReceiveTimeout())
	}),
	"SetReceiveTimeout": inside("ReceiveTimeout", func(_ *subject, c actor.Context) { c.SetReceiveTimeout(time.Millisecond) }),
	"CancelReceiveTimeout": inside("", func(_ *subject, c actor.Context) {
		c.SetReceiveTimeout(time.Millisecond)
		c.CancelReceiveTimeout()
	}),
	"Watch": inside("Terminated", func(s *subject, c actor.Context) { peer := s.peer(); c.Watch(peer); c.Stop(peer) }),
	"Watch by another actor, during a crash": {want: restarted, supervised: respawned + ", watcher told", story: func(s *subject) {
		s.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) { c.Watch(s.pid) })(c)
			on[*actor.Terminated](func(actor.Context) { <-time.After(time.Millisecond); s.note("watcher told") })(c)
		}))
		synctest.Wait()
		crashes(s)
	}},
	"Unwatch": inside("", func(s *subject, c actor.Context) { peer := s.peer(); c.Watch(peer); c.Unwatch(peer); c.Stop(peer) }),
	"Children": inside("1", func(s *subject, c actor.Context) {
		c.Spawn(actor.PropsFromFunc(nothing))
		s.notef("%d", len(c.Children()))
	}),
	"Spawn": inside("hello", func(_ *subject, c actor.Context) {
		c.Spawn(actor.PropsFromFunc(on[*actor.Started](func(c actor.Context) { c.Send(c.Parent(), "hello") })))
	}),
	"SpawnPrefix": inside("true", func(s *subject, c actor.Context) {
		s.notef("%v", strings.HasPrefix(c.SpawnPrefix(actor.PropsFromFunc(nothing), "kid").Id, c.Self().Id+"/kid"))
	}),
	"SpawnNamed": inside("<nil>, spawn: name exists", func(s *subject, c actor.Context) {
		for range 2 {
			_, err := c.SpawnNamed(actor.PropsFromFunc(nothing), "kid")
			s.notef("%v", err)
		}
	}),
	"Stop": {want: "Stopping, Stopped", supervised: "Stopping, Stopped, dead letter waiting", story: func(s *subject) {
		s.busy(func() { s.Root.Send(s.pid, "waiting"); s.Root.Stop(s.pid) }, nothing)
	}},
	"Poison": {want: "waiting, Stopping, Stopped", story: func(s *subject) {
		s.busy(func() { s.Root.Send(s.pid, "waiting"); s.Root.Poison(s.pid) }, nothing)
	}},
	"StopFuture":   inside("<nil>", func(s *subject, c actor.Context) { s.notef("%v", c.StopFuture(s.peer()).Wait()) }),
	"PoisonFuture": inside("<nil>", func(s *subject, c actor.Context) { s.notef("%v", c.PoisonFuture(s.peer()).Wait()) }),

	"WithFunc": {want: "other", story: func(s *subject) { s.do(nothing) }, options: func(s *subject) actor.PropsOption {
		return actor.WithFunc(on[func(actor.Context)](func(actor.Context) { s.note("other") }))
	}},
	"WithProducer": {
		story: crashes, want: "Restarting, produced, Started", supervised: "Stopping, Stopped, produced, Started",
		options: func(s *subject) actor.PropsOption {
			return actor.WithProducer(func() actor.Actor { s.note("produced"); return s })
		},
	},
	"WithOnInit": {
		story: crashes, want: restarted, supervised: "Stopping, Stopped, init, Started",
		options: func(s *subject) actor.PropsOption { return actor.WithOnInit(func(actor.Context) { s.note("init") }) },
	},
	"WithDispatcher": {
		want: "hello, sent", story: func(s *subject) { s.Root.Send(s.pid, "hello"); s.note("sent") },
		options: func(*subject) actor.PropsOption { return actor.WithDispatcher(actor.NewSynchronizedDispatcher(10)) },
	},
	"WithMailbox and its middleware": {
		want: "hello, mailbox hello", story: func(s *subject) { s.Root.Send(s.pid, "hello") },
		options: func(s *subject) actor.PropsOption { return actor.WithMailbox(actor.Unbounded(mailboxSpy{s})) },
	},
	"WithMailbox and priorities": {
		want: "supervisor_test.prioritised, ordinary",
		story: func(s *subject) {
			s.busy(func() { s.Root.Send(s.pid, "ordinary"); s.Root.Send(s.pid, prioritised{7}) }, nothing)
		},
		options: func(*subject) actor.PropsOption { return actor.WithMailbox(actor.UnboundedPriority()) },
	},
	"WithContextDecorator": {
		want: "supervisor_test.decorated", story: func(s *subject) { s.do(func(c actor.Context) { s.note(describe(c)) }) },
		options: func(*subject) actor.PropsOption {
			return actor.WithContextDecorator(func(next actor.ContextDecoratorFunc) actor.ContextDecoratorFunc {
				return func(c actor.Context) actor.Context { return decorated{next(c)} }
			})
		},
	},
	"WithReceiverMiddleware sees a panic": {
		story: crashes, want: "middleware saw it, " + restarted, supervised: "middleware saw it, " + respawned,
		options: func(s *subject) actor.PropsOption {
			return actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc {
				return func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
					defer func() {
						if value := recover(); value != nil {
							s.note("middleware saw it")
							panic(value)
						}
					}()
					next(c, envelope)
				}
			})
		},
	},
	"WithSenderMiddleware": {
		want: "sending ping, peer got ping", story: func(s *subject) { s.do(func(c actor.Context) { c.Send(s.peer(), "ping") }) },
		options: func(s *subject) actor.PropsOption {
			return actor.WithSenderMiddleware(func(next actor.SenderFunc) actor.SenderFunc {
				return func(c actor.SenderContext, to *actor.PID, envelope *actor.MessageEnvelope) {
					s.note("sending " + describe(envelope.Message))
					next(c, to, envelope)
				}
			})
		},
	},
	"WithSpawnMiddleware": {
		want: "spawning", story: func(s *subject) { s.do(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(nothing)) }) },
		options: func(s *subject) actor.PropsOption {
			return actor.WithSpawnMiddleware(func(next actor.SpawnFunc) actor.SpawnFunc {
				return func(system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext) (*actor.PID, error) {
					s.note("spawning")
					return next(system, id, props, parent)
				}
			})
		},
	},
	"WithSpawnFunc": {
		want: "true", story: func(s *subject) {
			s.do(func(c actor.Context) { s.notef("%v", strings.HasSuffix(c.Self().Id, "-custom")) })
		},
		options: func(*subject) actor.PropsOption {
			return actor.WithSpawnFunc(func(
				system *actor.ActorSystem, id string, props *actor.Props, parent actor.SpawnerContext,
			) (*actor.PID, error) {
				return actor.DefaultSpawner(system, id+"-custom", props, parent)
			})
		},
	},
	"WithSupervisor": {
		want: "Terminated", options: func(*subject) actor.PropsOption { return actor.WithSupervisor(stopping) },
		story: func(s *subject) {
			s.do(func(c actor.Context) { c.Spawn(actor.PropsFromFunc(on[*actor.Started](panics))) })
		},
	},
	"WithGuardian": {
		story: crashes, want: "Stopping, Stopped", supervised: respawned, atRoot: true,
		options: func(*subject) actor.PropsOption { return actor.WithGuardian(stopping) },
	},
}

// allRows adds the methods that only newer versions of Proto.Actor have, and calls them by name.
func allRows() map[string]sameRow {
	rows := maps.Clone(sameRows)
	if _, ok := reflect.TypeFor[actor.Context]().MethodByName("Capture"); !ok {
		return rows
	}
	replay := func(method string, then func(s *subject, c actor.Context)) func(*subject) {
		return func(s *subject) {
			var captured reflect.Value
			s.do(func(c actor.Context) {
				if captured.IsValid() {
					s.note("replayed")
					return
				}
				captured = reflect.ValueOf(c).MethodByName("Capture").Call(nil)[0]
			})
			s.ask(func(c actor.Context) {
				captured.MethodByName(method).Call(nil)
				then(s, c)
			})
		}
	}
	rows["Capture"] = sameRow{
		want: "replayed, response pong", story: replay("Receive", func(_ *subject, c actor.Context) { c.Respond("pong") }),
	}
	rows["Apply"] = sameRow{
		want:  "true, response error: future: timeout",
		story: replay("Apply", func(s *subject, c actor.Context) { s.notef("%v", c.Sender() == nil) }),
	}
	return rows
}

var stopping = actor.NewOneForOneStrategy(1, time.Second, func(any) actor.Directive { return actor.StopDirective })

// tell plays a row's story, and returns the recorded events. Dead letters come last, because their
// order relative to a restart is open.
func (row sameRow) tell(t *testing.T, spawn func(s *subject, props *actor.Props) *actor.PID) (happened string) {
	inHousehold(t, func(_ *testing.T, at *actorTree) {
		s, dead := &subject{actorTree: at}, new(actorTree)
		at.EventStream.Subscribe(func(event any) {
			if letter, ok := event.(*actor.DeadLetterEvent); ok {
				dead.note("dead letter " + describe(letter.Message))
			}
		})
		props := actor.PropsFromProducer(func() actor.Actor { return s })
		if row.options != nil {
			props.Configure(row.options(s))
		}
		s.pid = spawn(s, props)
		at.takeNotes()
		row.story(s)
		happened = strings.Join(append(at.takeNotes(), dead.takeNotes()...), ", ")
	})
	return happened
}

func (row sameRow) compare(t *testing.T) {
	assert.Equal(t, row.want, row.tell(t, func(s *subject, props *actor.Props) *actor.PID {
		if row.atRoot {
			return s.Root.Spawn(props)
		}
		spawned := make(chan *actor.PID, 1)
		s.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) { spawned <- c.Spawn(props) })(c)
			on[string](func(actor.Context) { s.notef("parent got %s", c.Message()) })(c)
		}))
		return <-spawned
	}), "without a supervisor")
	assert.Equal(t, cmp.Or(row.supervised, row.want), row.tell(t, func(s *subject, props *actor.Props) *actor.PID {
		child := supervisor.Actor("subject", props, actors.WithName("subject"))
		child.Restart = supervisor.Transient // like Proto.Actor
		s.start(supervisor.Spec{Children: []supervisor.ChildSpec{child}})
		return s.NewLocalPID("subject")
	}), "under a supervisor")
}

func TestAnActorBehavesTheSameUnderASupervisor(t *testing.T) {
	for name, row := range allRows() {
		t.Run(name, row.compare)
	}
}

func TestEveryMethodOfTheContextIsCompared(t *testing.T) {
	names := slices.Collect(maps.Keys(allRows()))
	for method := range reflect.TypeFor[actor.Context]().Methods() {
		assert.Contains(t, names, method.Name)
	}
}

func TestACallThatTimesOutLeavesNothingInTheRegistry(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", nil)}})
		senders := make(chan *actor.PID, 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := at.sys.Whereis("a").Call(ctx, func(c actor.Context) { senders <- c.Sender() })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, registered := at.ProcessRegistry.Get(<-senders)
		assert.False(t, registered)
	})
}

func TestWatchersAreNotifiedIfActorCrashesWhileStopping(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", on[*actor.Stopping](panics))}})
		self, err := actors.Call[*actor.PID](t.Context(), at.sys.Whereis("a"), func(c actor.Context) { c.Respond(c.Self()) })
		require.NoError(t, err)
		require.NoError(t, at.Root.StopFuture(self).Wait())
		require.ErrorIs(t, actors.ExitReason(at.ActorSystem, self), errActor)
		assert.Equal(t, []string{"start a", "stop a", "start a"}, at.takeNotes())
	})
}

func TestFormerWatchersAreNotNotifiedIfActorCrashesWhileStopping(t *testing.T) {
	inHousehold(t, func(t *testing.T, at *actorTree) {
		at.start(supervisor.Spec{Children: []supervisor.ChildSpec{at.child("a", on[*actor.Stopping](panics))}})
		self, err := actors.Call[*actor.PID](t.Context(), at.sys.Whereis("a"), func(c actor.Context) { c.Respond(c.Self()) })
		require.NoError(t, err)
		at.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			on[*actor.Started](func(actor.Context) { c.Watch(self); c.Unwatch(self) })(c)
			on[*actor.Terminated](func(actor.Context) { at.note("watcher told") })(c)
		}))
		synctest.Wait()
		at.Root.Stop(self)
		assert.Equal(t, []string{"start a", "stop a", "start a"}, at.takeNotes())
	})
}
