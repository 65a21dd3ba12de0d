package supervisor_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
)

// batch runs a job next to a logger. When the job is done, the supervisor stops the
// logger and ends too.
func batch() supervisor.Spec {
	job := supervisor.Worker("job", func() actors.Process { return doer{} }, actors.WithName("job"))
	job.Restart = supervisor.Transient // restarted after a crash, but not when it is done
	job.Significant = true
	return supervisor.Spec{
		Name:         "batch",
		AutoShutdown: supervisor.AnySignificant,
		Children:     []supervisor.ChildSpec{supervisor.Worker("logger", newIdler), job},
	}
}

// A supervisor can end by itself once its work is done.
func ExampleAutoShutdown() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	sup, _ := sys.Start(ctx, supervisor.New(batch()))
	sys.Whereis("job").Cast(actors.Normal)
	<-sup.Done()
	fmt.Println(sup.Reason(), len(sys.Processes()))
	// Output:
	// shutdown 0
}
