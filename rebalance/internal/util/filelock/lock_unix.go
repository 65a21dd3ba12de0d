//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package filelock

import (
	"errors"
	"os"
	"syscall"
)

// Try locks f. If f is already locked, it returns the error passed as taken. Closing the file
// releases the lock, and so does a crash.
func Try(f *os.File, taken error) error { return try(f, syscall.LOCK_EX, taken) }

// TryShared is like [Try], but takes a shared lock, which several processes can hold at once.
func TryShared(f *os.File, taken error) error { return try(f, syscall.LOCK_SH, taken) }

func try(f *os.File, how int, taken error) error {
	err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return taken
	}
	return err
}
