package supervisor_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/persistence"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// Each customer has a persistent actor, which is started when it is first needed. A basket that
// is broken for good doesn't affect the others.
func ExampleActorTemplate() {
	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	store := memoryProvider{persistence.NewInMemoryProvider(100)}
	props := actor.PropsFromProducer(func() actor.Actor { return &basket{} }, actor.WithReceiverMiddleware(persistence.Using(store)))

	template := supervisor.ActorTemplate("basket", func(string) *actor.Props { return props })
	template.Restart = supervisor.Temporary // basketOf starts a basket again after a crash
	baskets, err := sys.Start(ctx, supervisor.New(supervisor.Spec{
		Strategy: supervisor.SimpleOneForOne,
		Children: []supervisor.ChildSpec{template},
	}))
	if err != nil {
		panic(err)
	}
	basketOf := func(customer string) (*actors.PID, error) {
		name := "basket-" + customer
		if pid := sys.Whereis(name); pid != nil {
			return pid, nil
		}
		pid, err := supervisor.StartChildWith(ctx, baskets, name)
		if running, ok := errors.AsType[*actors.AlreadyStartedError](err); ok && running.PID != nil {
			return running.PID, nil // another caller was faster
		}
		return pid, err
	}

	for _, order := range [][2]string{{"ada", "apple"}, {"bob", "pear"}, {"bob", ""}, {"bob", "fig"}, {"bob", "fig"}, {"ada", "plum"}} {
		pid, err := basketOf(order[0])
		if err != nil {
			fmt.Println("cannot start:", err)
			continue
		}
		fmt.Println(pid.Call(ctx, wrapperspb.String(order[1])))
	}
	// Output:
	// basket-ada: apple <nil>
	// basket-bob: pear <nil>
	// <nil> panic: runtime error: index out of range [0] with length 0
	// cannot start: panic: runtime error: index out of range [0] with length 0
	// cannot start: panic: runtime error: index out of range [0] with length 0
	// basket-ada: apple plum <nil>
}
