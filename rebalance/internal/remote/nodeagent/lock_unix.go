//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package nodeagent

import (
	"errors"
	"os"
	"syscall"
)

// lock fails if another process has the file open. The lock is released when the file is closed, even by a crash.
func lock(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrStateInUse
	}
	return err
}
