package main

import (
	"syscall"
	"time"
)

// timerSlack is how late the kernel may end a sleep. Data on a socket still wakes the
// process at once.
const timerSlack = time.Millisecond

// setTimerSlack sets the kernel's timer slack to timerSlack, which saves a manager or agent a tenth
// or more of its CPU time: both work in short bursts, during which Go's monitor thread polls every
// 20 µs. setTimerSlack fails in a program that was built with cgo.
func setTimerSlack() error {
	if _, _, errno := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(timerSlack), 0); errno != 0 {
		return errno
	}
	return nil
}
