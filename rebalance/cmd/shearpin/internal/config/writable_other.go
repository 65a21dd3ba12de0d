//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package config

// writable can't check permissions on this platform without writing.
func writable(string) bool { return true }
