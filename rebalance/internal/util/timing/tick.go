package timing

import "time"

// NextTick returns the first time after now that is offset later than a multiple of the interval. A
// time that is less than 1 % of the interval away is skipped, because a timer may fire slightly
// early by the wall clock.
//
// Waking a process costs more than most polls do, and so do an engine's cold caches. Polls that are
// due at the same moment, for all buckets and from all nodes, share that cost. If clocks disagree,
// only that saving is lost.
func NextTick(now time.Time, interval, offset time.Duration) time.Time {
	next := now.Add(interval/100 - offset).Truncate(interval).Add(interval + offset)
	return now.Add(next.Sub(now)) // keeps the monotonic reading
}
