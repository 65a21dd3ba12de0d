//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package hoststat

// isUnlocked always returns false, because without flock there is no way to prove that a file is
// unlocked.
func isUnlocked(string) bool { return false }
