package supervisor_test

import (
	"context"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// Supervise an actor of Proto.Actor, and get its panic as the exit reason.
func ExampleActor() {
	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	divider := actor.PropsFromFunc(func(c actor.Context) {
		if n, ok := c.Message().(int); ok {
			c.Respond(100 / n)
		}
	})
	_, err := sys.Start(ctx, supervisor.New(supervisor.Spec{
		Children: []supervisor.ChildSpec{supervisor.Actor("divider", divider, actors.WithName("divider"))},
	}))
	if err != nil {
		panic(err)
	}
	fmt.Println(sys.Whereis("divider").Call(ctx, 4))
	fmt.Println(sys.Whereis("divider").Call(ctx, 0))
	// Output:
	// 25 <nil>
	// <nil> panic: runtime error: integer divide by zero
}
