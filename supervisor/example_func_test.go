package supervisor_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// A loop is restarted after an error, and ends when its supervisor is stopped.
func ExampleFunc() {
	ctx := context.Background()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)
	jobs := make(chan string)
	handle := func(job string) error {
		if job == "" {
			return errors.New("empty job")
		}
		fmt.Println("handled", job)
		return nil
	}

	loop := supervisor.Func("jobs", func(ctx context.Context) error {
		for {
			select {
			case job := <-jobs:
				if err := handle(job); err != nil {
					return err // the supervisor calls the function again
				}
			case <-ctx.Done():
				return nil
			}
		}
	})
	top, err := sys.Start(ctx, supervisor.New(supervisor.Spec{Children: []supervisor.ChildSpec{loop}}))
	if err != nil {
		panic(err)
	}
	for _, job := range []string{"one", "", "two"} {
		jobs <- job
	}
	fmt.Println(top.Stop(ctx, actors.Shutdown))
	// Output:
	// handled one
	// handled two
	// <nil>
}
