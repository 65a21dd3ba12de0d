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

// Each customer has a persistent actor, which is started when it is first needed.
func ExampleActorTemplate() {
	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	store := memoryProvider{persistence.NewInMemoryProvider(100)}
	props := actor.PropsFromProducer(func() actor.Actor { return &basket{} }, actor.WithReceiverMiddleware(persistence.Using(store)))

	baskets, err := sys.Start(ctx, supervisor.New(supervisor.Spec{
		Strategy:  supervisor.SimpleOneForOne,
		Intensity: 100, // the restarts of all children count together
		Children:  []supervisor.ChildSpec{supervisor.ActorTemplate("basket", func(string) *actor.Props { return props })},
	}))
	if err != nil {
		panic(err)
	}
	basketOf := func(customer string) (*actors.PID, error) {
		pid, err := supervisor.StartChildWith(ctx, baskets, "basket-"+customer)
		if running, ok := errors.AsType[*actors.AlreadyStartedError](err); ok && running.PID != nil {
			return running.PID, nil
		}
		return pid, err
	}

	for _, order := range [][2]string{{"ada", " apple"}, {"bob", " pear"}, {"ada", " plum"}} {
		pid, err := basketOf(order[0])
		if err != nil {
			panic(err)
		}
		pid.Cast(wrapperspb.String(order[1]))
		fmt.Println(pid.Call(ctx, "what is in it"))
	}
	// Output:
	// basket-ada: apple <nil>
	// basket-bob: pear <nil>
	// basket-ada: apple plum <nil>
}
