// Package cadence schedules periodic work on multiples of its interval. Waking a process costs more than most polls do, and so do an engine's
// cold caches. Polls that are due at the same moment, for all buckets and from all nodes, share that cost.
package cadence

import "time"

// Next returns the first multiple of the interval after now. A multiple that is less than 1 % of the interval away is skipped, because a
// timer may fire slightly early by the wall clock.
func Next(now time.Time, interval time.Duration) time.Time {
	return now.Add(now.Add(interval / 100).Truncate(interval).Add(interval).Sub(now)) // keeps the monotonic reading
}
