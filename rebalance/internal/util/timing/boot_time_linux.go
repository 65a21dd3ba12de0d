package timing

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// suspended is how long the machine has been suspended since it started, as far as we know.
var suspended atomic.Int64

// BootTime reads a clock that keeps running while the machine is suspended. Go's monotonic clock
// stops during a suspension, so a lease would last longer for its holder than for everybody else.
// Only compare the result with other results of BootTime.
func BootTime() time.Time {
	var sinceBoot, awake unix.Timespec
	if unix.ClockGettime(unix.CLOCK_BOOTTIME, &sinceBoot) != nil || unix.ClockGettime(unix.CLOCK_MONOTONIC, &awake) != nil {
		return time.Now()
	}
	// The difference between the two clocks is the total time for which the machine has been
	// suspended. Any delay between reading the first clock and the second makes the result too
	// small. The true total never shrinks, so keep the largest result seen.
	found := int64(time.Duration(sinceBoot.Nano() - awake.Nano()).Round(time.Millisecond))
	known := suspended.Load()
	for found > known && !suspended.CompareAndSwap(known, found) {
		known = suspended.Load()
	}
	return time.Now().Add(time.Duration(max(known, found)))
}
