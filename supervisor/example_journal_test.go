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

// An actor without a name has a counter in the key of its journal, such as $_2 or bank/$1. Once it
// has a name, the key is Options.NamePrefix, then the name, and then /child for a child of that
// name. Shearpin can't move the journal, because it doesn't know which actor had which counter:
//
//  1. While the old program is still running, note the key of each persistent actor and of its
//     descendants, which the method Name of persistence.Mixin returns. If the program has already
//     stopped, look for keys that contain $, and identify the journals by their events.
//  2. Stop the program, and back up the database.
//  3. Give the events and the snapshots of each journal the new key, and keep their indexes. Change
//     the keys in the database, or use copyJournal if the provider still has all events.
//  4. Start the new program, and check the actors' state before you delete the old keys. If the
//     program builds a PID from Name, use Self instead.
//
// One actor may have several journals, if a restart gave it a new counter. The key from step 1 has
// its latest state, and an earlier counter has what it lost at a restart. A journal under its name
// has what it wrote before it ran under Shearpin. Only the application can tell whether these can
// be combined. Don't copy one over another: append the events in order, with new indexes, and leave
// out the snapshots.
//
// If the program has ever changed the order in which it starts its actors, two actors may have had
// the same counter in different runs. One journal may then contain the events of both.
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
