package timing

import "time"

// NextTick returns the first time after now that is a multiple of interval plus offset. A tick that
// is less than 1 % of interval away is skipped, because a timer may fire slightly early by the wall
// clock.
//
// Ticks are aligned because waking a process and warming an engine's caches each cost more than
// most polls do. Polls that are due at the same moment, for all buckets and from all nodes, share
// these costs. If the machines' clocks differ, this saving is lost, but nothing else goes wrong.
func NextTick(now time.Time, interval, offset time.Duration) time.Time {
	next := now.Add(interval/100 - offset).Truncate(interval).Add(interval + offset)
	return now.Add(next.Sub(now)) // keeps the monotonic reading
}
