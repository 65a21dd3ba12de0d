//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package hoststat

import (
	"os"
	"syscall"
)

// isUnlocked reports whether a file exists, and no process has an exclusive lock on it. It holds a
// shared lock for a moment.
func isUnlocked(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	return syscall.Flock(int(file.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil
}
