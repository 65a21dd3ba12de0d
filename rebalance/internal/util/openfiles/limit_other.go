//go:build !unix

package openfiles

// Limit returns 0, which means unknown.
func Limit() uint64 { return 0 }

// Raise does nothing.
func Raise() {}
