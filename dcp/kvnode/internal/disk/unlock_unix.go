//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package disk

import (
	"os"
	"syscall"
)

// unlock releases a file that bbolt has locked. Closing the file is not enough while it is mapped,
// as it is after bbolt has panicked.
func unlock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }
