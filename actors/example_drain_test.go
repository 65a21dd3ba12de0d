package actors_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// press prints several sheets at once. Told to stop, it takes no new ones but finishes
// those it has begun.
type press struct {
	actors.Base
	busy     int
	stopping error
	print    func(sheet string)
}

type printed struct{}

func (p *press) HandleCast(c *actors.Context, msg any) error {
	if p.stopping == nil {
		p.busy++
		c.Go(func(context.Context) any {
			p.print(msg.(string)) // safe here: the field never changes
			return printed{}
		})
	}
	return nil
}

func (p *press) HandleInfo(*actors.Context, any) error {
	p.busy--
	return p.endIfIdle()
}

func (p *press) HandleStop(_ *actors.Context, reason error) error {
	p.stopping = reason
	return p.endIfIdle()
}

func (p *press) endIfIdle() error {
	if p.busy > 0 {
		return nil // keep running
	}
	return p.stopping // nil unless it has been told to stop
}

// A Drainer that is told to stop finishes its work first.
func ExampleDrainer() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	sys := actors.NewSystem(actors.Options{})
	defer sys.Close(ctx)

	sheets := make(chan string, 2)
	pid, _ := sys.Start(ctx, &press{print: func(sheet string) { sheets <- sheet }})
	pid.Cast("a sheet")
	pid.Cast("a sheet")
	fmt.Println(pid.Stop(ctx, actors.Shutdown), len(sheets), pid.Reason())
	// Output:
	// <nil> 2 shutdown
}
