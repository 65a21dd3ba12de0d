//go:build unix

package openfiles

import "syscall"

// Limit returns the hard limit, or 0 if it is unknown. Go programs and engines both raise their
// soft limit to it.
func Limit() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return 0
	}
	return uint64(limit.Max) //nolint:unconvert // not on all systems
}

// Raise raises the process's limit on open files to the value in the engine's systemd unit, if the
// limit is lower and the process has the privilege to raise it.
func Raise() {
	const unit = 200000
	if Limit() < unit {
		_ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: unit, Max: unit}) // Limit tells the outcome
	}
}
