package protoactor

import (
	"log/slog"
	"strconv"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
	"github.com/asynkron/protoactor-go/remote"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/supervisor"
)

// remoteTimeout limits the waits for what is sure to happen.
const remoteTimeout = time.Minute

// server is a persistent actor named "server", as a second ActorSystem sees it over loopback.
type server struct {
	w      *world
	client *actor.ActorSystem
	pid    *actor.PID
	// starts gets a value each time that the actor has replayed its journal.
	starts chan struct{}
}

func (w *world) serve() *server {
	s := &server{w: w, client: newActorSystem(slog.DiscardHandler), starts: make(chan struct{}, 10)}
	for _, system := range []*actor.ActorSystem{w.ActorSystem, s.client} {
		r := remote.NewRemote(system, remote.Configure("127.0.0.1", 0))
		r.Start()
		w.t.Cleanup(func() { r.Shutdown(false) })
	}
	props := actor.PropsFromProducer(func() actor.Actor { return &remoteAccount{account{onReplay: func() {}}, s} },
		actor.WithReceiverMiddleware(persistence.Using(newProvider())))
	w.spawn("server", props)
	receive(w, s.starts)
	s.pid = actor.NewPID(w.Address(), "server")
	return s
}

// remoteAccount takes its commands as protocol buffers.
type remoteAccount struct {
	account
	server *server
}

func (a *remoteAccount) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case *persistence.ReplayComplete:
		a.server.starts <- struct{}{}
	case *wrapperspb.StringValue:
		if msg.GetValue() == "crash" {
			crash(c)
		}
		c.Respond(wrapperspb.String(strconv.FormatInt(a.balance, 10)))
	default:
		a.account.Receive(c)
	}
}

func receive[T any](w *world, values <-chan T) (value T) {
	select {
	case value = <-values:
	case <-time.After(remoteTimeout):
		require.Fail(w.t, "nothing has arrived", "seen so far: %s", w.seen())
	}
	return value
}

func (s *server) askBalance() {
	s.w.seeResult(s.client.Root.RequestFuture(s.pid, wrapperspb.String("balance"), remoteTimeout).Result())
}

// crash returns when the actor has been restarted. sender may be nil.
func (s *server) crash(sender *actor.PID) {
	s.client.Root.RequestWithCustomSender(s.pid, wrapperspb.String("crash"), sender)
	receive(s.w, s.starts)
}

// observer spawns an actor on the client that runs start, and then passes on what it gets.
func (s *server) observer(start do) (*actor.PID, <-chan any) {
	messages := make(chan any, 10)
	return s.client.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if is[*actor.Started](c.Message()) {
			start(c)
		} else {
			messages <- c.Message()
		}
	})), messages
}

// watcher is an observer that watches the server. Watches arrive in order, so the server has got
// this one when a marker has got the next.
func (s *server) watcher() (*actor.PID, <-chan any) {
	m := marker{s.w.DeadLetter, make(chan any, 1)}
	s.w.ProcessRegistry.Add(m, "marker")
	pid, messages := s.observer(func(c actor.Context) {
		c.Watch(s.pid)
		c.Watch(actor.NewPID(s.pid.Address, "marker"))
	})
	receive(s.w, m.watches)
	return pid, messages
}

// marker is a process that passes on the watches that it gets.
type marker struct {
	actor.Process
	watches chan any
}

func (m marker) SendSystemMessage(_ *actor.PID, watch any) { m.watches <- watch }

// seeCrash records what an observer gets because of a crash, and then the answer to its next
// request.
func (s *server) seeCrash(observer *actor.PID, messages <-chan any) {
	if s.w.isSupervised { // the notification has its own goroutine, so the answer could overtake it
		s.w.see(receive(s.w, messages))
	}
	s.client.Root.RequestWithCustomSender(s.pid, wrapperspb.String("balance"), observer)
	s.w.see(receive(s.w, messages))
}

// remotelyStopped is a program in which the client stops the server after a crash.
func remotelyStopped(name string, stop func(*actor.RootContext, *actor.PID)) program {
	return program{name: "remote/" + name, want: "Terminated server", hasSockets: true, run: func(w *world) {
		w.restart = supervisor.Transient
		s := w.serve()
		s.crash(nil)
		_, messages := s.watcher()
		stop(s.client.Root, s.pid)
		terminated := receive(w, messages)
		w.see(terminated, terminated.(*actor.Terminated).Who.Id)
	}}
}

var remotePrograms = []program{
	{
		name: "remote/one PID reaches a persistent actor before and after its crash", want: "100, 100", hasSockets: true,
		run: func(w *world) {
			s := w.serve()
			s.client.Root.Send(s.pid, deposit)
			s.askBalance()
			s.crash(nil)
			s.askBalance()
		},
	},
	{
		name: "remote/the actor spawns an actor on the client, and asks it", want: "pong, pong", hasSockets: true,
		run: func(w *world) {
			s, answers := w.serve(), make(chan any, 1)
			remote.GetRemote(s.client).Register("echo", actor.PropsFromFunc(func(c actor.Context) {
				if is[*wrapperspb.StringValue](c.Message()) {
					c.Respond(wrapperspb.String("pong"))
				}
			}))
			askEcho := func(c actor.Context) {
				spawned, err := remote.GetRemote(c.ActorSystem()).Spawn(s.client.Address(), "echo", remoteTimeout)
				if err != nil {
					answers <- err
					return
				}
				c.ReenterAfter(c.RequestFuture(spawned.Pid, wrapperspb.String("ping"), remoteTimeout), func(answer any, _ error) {
					answers <- answer
				})
			}
			w.Root.Send(w.NewLocalPID("server"), askEcho)
			w.see(receive(w, answers))
			s.crash(nil)
			w.Root.Send(w.NewLocalPID("server"), askEcho)
			w.see(receive(w, answers))
		},
	},
	remotelyStopped("Stop", (*actor.RootContext).Stop),
	remotelyStopped("Poison", (*actor.RootContext).Poison),
	{
		name: "remote/a request causes the crash", want: "0", supervised: "panic: broken, 0", exception: lostMailbox, hasSockets: true,
		run: func(w *world) {
			s := w.serve()
			observer, messages := s.observer(func(actor.Context) {})
			s.crash(observer)
			s.seeCrash(observer, messages)
		},
	},
	{
		name: "remote/a watcher during a crash", want: "0", supervised: "Terminated, 0", exception: newActor, hasSockets: true,
		run: func(w *world) {
			s := w.serve()
			watcher, messages := s.watcher()
			s.crash(nil)
			s.seeCrash(watcher, messages)
		},
	},
}
