//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package hoststat

// isUnlocked has no proof on an operating system without flock.
func isUnlocked(string) bool { return false }
