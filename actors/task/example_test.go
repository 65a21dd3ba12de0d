package task_test

import (
	"fmt"

	"github.com/shearpin/shearpin/actors/task"
)

func ExampleStart() {
	ended := make(chan error)
	task.Start(func() error { panic("a bug") }, func(err error) { ended <- err })
	fmt.Println(<-ended)
	// Output: panic: a bug
}
