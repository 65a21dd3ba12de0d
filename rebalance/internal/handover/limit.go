package handover

import (
	"context"
	"fmt"
	"time"
)

// limit is the deadline of a [Call]. If the caller hasn't set one, it is a timeout on the lack of
// progress.
type limit struct {
	began, deadline time.Time
	// timer is nil if the caller has set the deadline.
	timer  *time.Timer
	cancel context.CancelCauseFunc
}

// withLimit returns a context that ends at the deadline of the returned limit.
func withLimit(ctx context.Context) (context.Context, *limit) {
	deadline, isSet := ctx.Deadline()
	ctx, cancel := context.WithCancelCause(ctx)
	l := &limit{began: time.Now(), deadline: deadline, cancel: cancel}
	if !isSet {
		l.deadline = l.began.Add(DefaultTimeout)
		l.timer = time.AfterFunc(DefaultTimeout, func() { cancel(timedOut(time.Since(l.began))) })
	}
	return ctx, l
}

// restart starts the default timeout again, and reports whether that has moved the deadline.
func (l *limit) restart() bool {
	left := min(DefaultTimeout, LongestDefault-time.Since(l.began))
	if l.timer == nil || left <= time.Until(l.deadline) {
		return false
	}
	l.deadline = time.Now().Add(left) // by the machine's clock as it is now, in case it has been set
	l.timer.Reset(left)
	return true
}

func (l *limit) stop() {
	if l.timer != nil {
		l.timer.Stop()
	}
	l.cancel(nil)
}

// timedOut is the error of a call that the default timeout has ended, with the call's duration.
type timedOut time.Duration

func (t timedOut) Error() string {
	return fmt.Sprintf("timed out after %v", time.Duration(t).Round(time.Second))
}

func (timedOut) Unwrap() error { return context.DeadlineExceeded }
