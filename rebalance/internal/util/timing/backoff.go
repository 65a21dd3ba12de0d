// Package timing spaces out retries, aligns polls, and keeps time across a suspension
// of the machine.
package timing

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	firstDelay = time.Millisecond
	maxDelay   = 100 * time.Millisecond
)

// A Backoff spaces out a client's retries. The delay doubles from 1 ms to 100 ms, and is randomly
// shortened by up to a half so that clients do not all come back at once.
type Backoff struct{ next time.Duration }

// Wait waits until the next attempt is due or ctx ends.
func (b *Backoff) Wait(ctx context.Context) {
	b.next = min(max(2*b.next, firstDelay), maxDelay)
	Sleep(ctx, b.next-rand.N(b.next/2))
}

// Sleep waits for d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepOrWake(ctx, d, nil) }

// SleepOrWake is like [Sleep], but also returns true as soon as wake receives or is closed.
func SleepOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
		return false
	}
	return true
}
