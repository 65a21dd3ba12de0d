//go:build !linux

package timing

import "time"

// BootTime returns the current time. Only on Linux does it count the time for which the machine was
// suspended.
func BootTime() time.Time { return time.Now() }
