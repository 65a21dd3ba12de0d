//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package filelock

import "os"

// Try fails with [ErrNoLocks].
func Try(*os.File, error) error { return ErrNoLocks }

// TryShared fails with [ErrNoLocks].
func TryShared(*os.File, error) error { return ErrNoLocks }
