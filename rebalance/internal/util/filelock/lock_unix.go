//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package filelock

import (
	"errors"
	"os"
	"syscall"
)

// Try locks f. If f is already locked, it returns the error passed as taken. Closing the file
// releases the lock, and so does a crash.
func Try(f *os.File, taken error) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return taken
	}
	return err
}
