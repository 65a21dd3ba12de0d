package protoactor

import (
	"log/slog"
	"testing/synctest"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
	"github.com/asynkron/protoactor-go/router"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
)

// provider keeps journals in memory, and asks for a snapshot at every third event.
type provider struct{ persistence.ProviderState }

func newProvider() provider { return provider{persistence.NewInMemoryProvider(3)} }

func (p provider) GetState() persistence.ProviderState { return p.ProviderState }

// account stores its deposits as Int64Values, and its snapshots as UInt64Values.
type account struct {
	persistence.Mixin
	balance int64
	// replayed counts the events that came from the journal.
	replayed int
	onReplay func()
}

func (a *account) Receive(c actor.Context) {
	switch msg := c.Message().(type) {
	case *wrapperspb.Int64Value:
		if a.Recovering() {
			a.replayed++
			a.onReplay()
		} else {
			a.PersistReceive(msg)
		}
		a.balance += msg.GetValue()
	case *persistence.RequestSnapshot:
		a.PersistSnapshot(wrapperspb.UInt64(uint64(a.balance)))
	case *wrapperspb.UInt64Value:
		a.balance = int64(msg.GetValue())
	default:
		obey(c)
	}
}

func (p provider) options(onReplay func()) []actor.PropsOption {
	return []actor.PropsOption{
		actor.WithProducer(func() actor.Actor { return &account{onReplay: onReplay} }),
		actor.WithReceiverMiddleware(persistence.Using(p)),
	}
}

func (p provider) account() *actor.Props { return actor.PropsFromFunc(nil, p.options(func() {})...) }

var deposit = wrapperspb.Int64(100)

func balance(c actor.Context)  { c.Respond(c.Actor().(*account).balance) }
func replayed(c actor.Context) { c.Respond(c.Actor().(*account).replayed) }
func key(c actor.Context)      { c.Respond(c.Actor().(*account).Name()) }

func snapshotOnStopping(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, envelope *actor.MessageEnvelope) {
		if _, stopping := envelope.Message.(*actor.Stopping); stopping {
			c.Receive(actor.WrapEnvelope(&persistence.RequestSnapshot{}))
		}
		next(c, envelope)
	}
}

var persistencePrograms = []program{
	{
		name: "persistence/a snapshot and the events after it are replayed", want: "500, 500, 2, 600, account",
		run: func(w *world) {
			pid := w.spawn("account", newProvider().account())
			for range 5 {
				w.send(pid, deposit)
			}
			w.ask(pid, balance)
			w.send(pid, crash)
			w.ask(pid, balance)
			w.ask(pid, replayed)
			w.send(pid, deposit)
			w.ask(pid, balance)
			w.ask(pid, key)
		},
	},
	{
		name: "persistence/the next run starts its actors in another order", want: "100, 0",
		run: func(w *world) {
			props := newProvider().account()
			w.send(w.spawn("first", props), deposit)
			w.spawn("second", props)
			w.reboot(slog.DiscardHandler)
			second, first := w.spawn("second", props), w.spawn("first", props)
			w.ask(first, balance)
			w.ask(second, balance)
		},
	},
	{
		name: "persistence/a child survives its own crash and its parent's", want: "100, 200, bank/kid",
		run: func(w *world) {
			pid := w.spawn("bank", w.parentOf(newProvider().account()))
			for _, failure := range []do{toChild(crash), crash} {
				w.send(pid, toChild(deposit))
				w.send(pid, failure)
				w.ask(pid, toChild(balance))
			}
			w.ask(pid, toChild(key))
		},
	},
	{
		name: "persistence/a pool's routee survives its crash", want: "started true, 100",
		supervised: "started false, future: dead letter", exception: needsName,
		run: func(w *world) {
			pid, err := w.trySpawn("pool", router.NewRoundRobinPool(1, newProvider().options(func() {})...))
			w.see("started", err == nil)
			w.send(pid, deposit)
			w.send(pid, crash)
			w.ask(pid, balance)
		},
	},
	{
		name: "persistence/a group's routee survives its crash", want: "100, account",
		run: func(w *world) {
			pid := w.spawn("group", router.NewRoundRobinGroup(w.spawn("account", newProvider().account())))
			w.send(pid, deposit)
			w.send(pid, crash)
			w.ask(pid, balance)
			w.ask(pid, key)
		},
	},
	{
		name: "persistence/an actor is named like another's child", want: "started false, 100",
		run: func(w *world) {
			props := newProvider().account()
			bank := w.spawn("bank", w.parentOf(props))
			w.send(bank, toChild(deposit))
			_, err := w.trySpawn("bank/kid", props)
			w.see("started", err == nil)
			w.ask(bank, toChild(balance))
		},
	},
	{
		name: "persistence/an actor takes a snapshot when it stops, and crashes halfway", want: "100",
		run: func(w *world) {
			props := newProvider().account().Configure(actor.WithReceiverMiddleware(snapshotOnStopping))
			pid := w.spawn("account", props)
			w.send(pid, deposit)
			w.send(pid, func(c actor.Context) { c.Actor().(*account).balance = 7; crash(c) })
			w.ask(pid, balance)
		},
	},
	{
		name: "persistence/an actor has no name", want: "started true", supervised: "started false", exception: needsName,
		run: func(w *world) {
			if !w.isSupervised {
				w.see("started", w.Root.Spawn(newProvider().account()) != nil)
				return
			}
			_, err := w.sys.Start(w.t.Context(), actors.FromProps(newProvider().account()))
			w.see("started", err == nil)
		},
	},
	{
		name: "persistence/a deposit waits in the mailbox during a crash", want: "100", supervised: "0", exception: lostMailbox,
		run: func(w *world) {
			pid, sent := w.spawn("account", newProvider().account()), make(chan struct{})
			w.send(pid, func(c actor.Context) { <-sent; crash(c) })
			w.send(pid, deposit)
			close(sent)
			synctest.Wait()
			w.ask(pid, balance)
		},
	},
	{
		name: "persistence/the first replay crashes", want: "started true, 100",
		supervised: "started false, future: dead letter", exception: failedStart,
		run: func(w *world) {
			journals := newProvider()
			journals.PersistEvent("account", 0, deposit)
			pid, err := w.trySpawn("account", actor.PropsFromFunc(nil, journals.options(onlyOnce(func() { panic("no database") }))...))
			w.see("started", err == nil)
			w.ask(pid, balance)
		},
	},
}
