//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package config

import "syscall"

// checkWritable returns an error if this user can't write the file at path or, for a folder, create
// files in it. It writes nothing.
func checkWritable(path string) error {
	const write = 2
	return syscall.Access(path, write)
}
