// Package filelock keeps two processes from using the same files.
package filelock

import "errors"

// ErrNoLocks is returned by [Try] on an operating system without flock.
var ErrNoLocks = errors.New("files can't be locked on this operating system")
