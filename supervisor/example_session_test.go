package supervisor_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// session serves one user.
type session struct {
	actors.Base
	user string
}

func (s *session) HandleCall(_ *actors.Context, from actors.From, _ any) error {
	from.Reply("hello " + s.user)
	return nil
}

// newSession is called whenever a session starts or restarts, with the argument that StartChildWith
// was given.
func newSession(user string) actors.Process { return &session{user: user} }

// sessions has a single child spec, the template for every session.
func sessions() supervisor.Spec {
	template := supervisor.Template("session", newSession)
	template.Restart = supervisor.Transient
	return supervisor.Spec{
		Name:     "sessions",
		Strategy: supervisor.SimpleOneForOne,
		Children: []supervisor.ChildSpec{template},
	}
}

// Sessions are started and stopped while the supervisor runs.
func ExampleStartChildWith() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	sup, _ := sys.Start(ctx, supervisor.New(sessions()))
	ada, err := supervisor.StartChildWith(ctx, sup, "ada")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(ada.Call(ctx, "hello"))
	_, _ = supervisor.StartChildWith(ctx, sup, "bob")
	counts, _ := supervisor.CountChildren(ctx, sup)
	fmt.Println(counts.Active, "sessions from", counts.Specs, "spec")

	fmt.Println(supervisor.TerminateChild(ctx, sup, ada), ada.Reason()) // sessions have no ID, so pass the PID
	_, err = supervisor.StartChildWith(ctx, sup, true)
	fmt.Println(err)
	// Output:
	// hello ada <nil>
	// 2 sessions from 1 spec
	// <nil> shutdown
	// child "session" cannot be started with a bool
}
