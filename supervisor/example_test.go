package supervisor_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// fuse blows when it is called.
type fuse struct{ actors.Base }

func (fuse) HandleCall(*actors.Context, actors.From, any) error { return errors.New("blown") }

// When a child dies under RestForOne, those started after it are restarted too.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	events := actors.NewBus[supervisor.Event]()
	sub := events.Subscribe(100)
	defer sub.Close()
	newFuse := func() actors.Process { return fuse{} }
	sup, err := sys.Start(ctx, supervisor.New(supervisor.Spec{
		Name:     "fuses",
		Strategy: supervisor.RestForOne,
		Events:   events,
		Children: []supervisor.ChildSpec{
			supervisor.Worker("left", newFuse),
			supervisor.Worker("middle", newFuse, actors.WithName("middle")),
			supervisor.Worker("right", newFuse),
		},
	}))
	if err != nil {
		fmt.Println(err)
		return
	}
	_, err = sys.Whereis("middle").Call(ctx, "hold")
	fmt.Println("call:", err)
	for range 8 {
		e := <-sub.C()
		fmt.Println(e.Kind, e.ID, e.Incarnation)
	}
	fmt.Println(sup.Stop(ctx, actors.Shutdown))
	// Output:
	// call: blown
	// child_started left 1
	// child_started middle 1
	// child_started right 1
	// child_exited middle 1
	// child_restarting middle 1
	// child_exited right 1
	// child_started middle 2
	// child_started right 2
	// <nil>
}
