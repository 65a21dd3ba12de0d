package supervisor_test

import (
	"context"
	"fmt"
	"strings"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// copyJournal copies all events and the latest snapshot to a key that has no journal yet.
func copyJournal(store persistence.ProviderState, from, to string) {
	index := 0
	store.GetEvents(from, 0, 0, func(event any) {
		store.PersistEvent(to, index, event.(proto.Message))
		index++
	})
	if snapshot, at, found := store.GetSnapshot(from); found {
		store.PersistSnapshot(to, at, snapshot.(proto.Message))
	}
}

// basket is a persistent actor that answers each item with its content. Its events and its
// snapshots both list items.
type basket struct {
	persistence.Mixin
	items string
}

func (b *basket) Receive(c actor.Context) {
	item, ok := c.Message().(*wrapperspb.StringValue)
	if !ok {
		return
	}
	caller := c.Sender()
	if !b.Recovering() {
		b.PersistReceive(item)
	}
	b.items += " " + strings.Fields(item.GetValue())[0] // an empty item panics, also in each replay
	if !b.Recovering() {
		c.Send(caller, b.Name()+":"+b.items)
	}
}

type memoryProvider struct{ *persistence.InMemoryProvider }

func (p memoryProvider) GetState() persistence.ProviderState { return p }

// Up to version 1.2, the journal of a supervised actor had a counter as its key. To keep such a
// journal, copy it to the name of the actor before that actor starts.
func ExampleActor_journal() {
	store := memoryProvider{persistence.NewInMemoryProvider(100)}
	store.PersistEvent("$_2", 0, wrapperspb.String(" apple"))
	store.PersistSnapshot("$_2", 1, wrapperspb.String(" apple"))
	store.PersistEvent("$_2", 1, wrapperspb.String(" pear"))

	copyJournal(store, "$_2", "basket")

	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	props := actor.PropsFromProducer(func() actor.Actor { return &basket{} }, actor.WithReceiverMiddleware(persistence.Using(store)))
	top, err := sys.Start(ctx, supervisor.New(supervisor.Spec{
		Children: []supervisor.ChildSpec{supervisor.Actor("child", props, actors.WithName("basket"))},
	}))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(sys.Whereis("basket").Call(ctx, wrapperspb.String(" plum")))
	fmt.Println(top.Stop(ctx, actors.Shutdown))
	// Output:
	// basket: apple pear plum <nil>
	// <nil>
}
