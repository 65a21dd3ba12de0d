//go:build !unix

package dcp

// isReset reports whether the peer reset the connection. On this system, such errors can't be
// recognised.
func isReset(error) bool { return false }
