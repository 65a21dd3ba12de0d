package supervisor_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// doer ends with the reason it is sent.
type doer struct{ actors.Base }

func (doer) HandleCast(_ *actors.Context, msg any) error { return msg.(error) }

// oneOfEach has a child of each restart type.
func oneOfEach() (children []supervisor.ChildSpec) {
	for _, restart := range []supervisor.Restart{supervisor.Permanent, supervisor.Transient, supervisor.Temporary} {
		child := supervisor.Worker(restart.String(), func() actors.Process { return doer{} })
		child.Restart = restart
		children = append(children, child)
	}
	return children
}

// After a normal end the permanent child is restarted, the transient one stays down until it is
// restarted by hand, and the temporary one is forgotten.
func ExampleRestart() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	events := actors.NewBus[supervisor.Event]()
	sub := events.Subscribe(100)
	defer sub.Close()
	sup, _ := sys.Start(ctx, supervisor.New(supervisor.Spec{Children: oneOfEach(), Events: events}))
	started := []supervisor.Event{<-sub.C(), <-sub.C(), <-sub.C()}
	for _, child := range started {
		child.PID.Cast(actors.Normal)
		fmt.Println((<-sub.C()).Kind, child.ID)
		if child.ID == "permanent" {
			fmt.Println((<-sub.C()).Kind, child.ID)
			fmt.Println((<-sub.C()).Kind, child.ID)
		}
	}
	children, _ := supervisor.WhichChildren(ctx, sup)
	for _, c := range children { // youngest first
		fmt.Println(c.ID, c.State, c.Incarnation, c.LastExit)
	}
	_, err := supervisor.RestartChild(ctx, sup, "transient")
	fmt.Println(err)
	_, err = supervisor.RestartChild(ctx, sup, "temporary")
	fmt.Println(err)
	// Output:
	// child_exited permanent
	// child_restarting permanent
	// child_started permanent
	// child_exited transient
	// child_exited temporary
	// transient stopped 1 normal
	// permanent running 2 normal
	// <nil>
	// no such child
}
