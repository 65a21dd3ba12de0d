package timing

import "time"

// NextTick returns the time of the next poll on a fixed schedule, whose ticks fall on the multiples
// of interval, shifted by offset. It skips a tick that is less than 1 % of the interval away,
// because the timer for that very tick may have fired slightly early by the wall clock.
//
// The fixed schedule makes the polls for all buckets and from all nodes coincide. They then share
// the cost of waking a process and warming an engine's caches, each of which is higher than the
// cost of most polls. If the machines' clocks differ, this saving is lost, but nothing else goes
// wrong.
func NextTick(now time.Time, interval, offset time.Duration) time.Time {
	next := now.Add(interval/100 - offset).Truncate(interval).Add(interval + offset)
	return now.Add(next.Sub(now)) // keeps the monotonic reading
}
