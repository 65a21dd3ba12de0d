//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly)

package config

// checkWritable can't check permissions on this platform without writing.
func checkWritable(string) error { return nil }
