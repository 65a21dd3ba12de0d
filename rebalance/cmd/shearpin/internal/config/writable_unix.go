//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package config

import "syscall"

// checkWritable returns why this user can't write a file, or create files in a folder, without
// trying it.
func checkWritable(path string) error {
	const write = 2
	return syscall.Access(path, write)
}
