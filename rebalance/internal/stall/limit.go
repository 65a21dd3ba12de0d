package stall

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/actors/task"
)

// Limit is a timeout for a blocking call, which is normally restarted whenever the call makes
// progress: see [Limit.Run].
type Limit struct {
	// After is how long the work may go without progress.
	After time.Duration
	// Total makes After a limit on the total duration, regardless of progress.
	Total bool
}

// Interval is the longest time that [Limit.Run] waits between two checks for progress.
const Interval = 5 * time.Second

// Run calls the work function, and cancels its context if it exceeds the limit. The error then
// matches [context.DeadlineExceeded], unless the function returns a more specific one.
//
// To detect progress, Run calls the read function periodically, from another goroutine. Any change
// in its result counts as progress.
func (l Limit) Run(ctx context.Context, read func(context.Context) (string, error), work func(context.Context) error) error {
	var reader task.Group
	defer reader.Wait()
	if l.Total {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, l.After)
		defer cancel()
	}
	working, cancel := context.WithCancel(ctx)
	defer cancel()
	reader.Cancel = cancel
	advanced := func() {}
	if !l.Total {
		watchdog := time.AfterFunc(l.After, cancel)
		defer watchdog.Stop()
		advanced = func() { watchdog.Reset(l.After) }
	}
	reader.Go(func() { l.follow(working, read, advanced) })
	err := work(working)
	if errors.Is(err, context.Canceled) && working.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("no progress for %v: %w", l.After, context.DeadlineExceeded)
	}
	return err
}

// follow measures progress periodically until ctx ends, and calls the second function whenever the
// measurement has changed.
func (l Limit) follow(ctx context.Context, read func(context.Context) (string, error), advanced func()) {
	var watch Watch[string]
	for {
		select {
		case <-time.After(min(Interval, l.After/4)):
		case <-ctx.Done():
			return
		}
		if reading, err := read(ctx); err == nil && ctx.Err() == nil && watch.Advanced(reading) {
			advanced()
		}
	}
}
