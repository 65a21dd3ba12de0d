// Package backoff spaces out a client's retries.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	firstPause = time.Millisecond
	maxPause   = 100 * time.Millisecond
)

// Pauses last 1 ms at first, doubling up to 100 ms, each randomly shortened by up to a half so that
// clients do not all come back at once.
type Pauses struct{ next time.Duration }

// Wait waits until the next attempt is due or ctx ends.
func (b *Pauses) Wait(ctx context.Context) {
	b.next = min(max(2*b.next, firstPause), maxPause)
	timer := time.NewTimer(b.next - rand.N(b.next/2))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
