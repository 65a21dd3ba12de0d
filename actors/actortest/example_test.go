package actortest_test

import (
	"context"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
)

// alarm rings an hour after it has started.
type alarm struct {
	actors.Base
	rings chan time.Time
}

func (a alarm) Init(c *actors.Context) error {
	c.SendAfter(time.Hour, "ring")
	return nil
}

func (a alarm) HandleInfo(c *actors.Context, _ any) error {
	a.rings <- c.Clock().Now()
	return actors.Normal
}

// Test a timer without waiting for it.
func Example() {
	ctx := context.Background()
	clock := actortest.NewClock(time.Date(2030, 1, 1, 6, 0, 0, 0, time.UTC))
	sys := actors.NewSystem(actors.Options{Clock: clock})
	defer sys.Close(ctx)
	rings := make(chan time.Time, 1)
	if _, err := sys.Start(ctx, alarm{rings: rings}); err != nil {
		panic(err)
	}
	clock.Advance(time.Hour)
	fmt.Println((<-rings).Format(time.Kitchen))
	// Output: 7:00AM
}
