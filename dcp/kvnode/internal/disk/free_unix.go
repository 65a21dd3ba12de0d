//go:build linux || darwin || freebsd || dragonfly

package disk

import "syscall"

// freeSpace returns how many bytes the file system of a directory has left for this process; ok is
// false if it can't tell.
func freeSpace(dir string) (bytes uint64, ok bool) {
	var fs syscall.Statfs_t
	if syscall.Statfs(dir, &fs) != nil {
		return 0, false
	}
	return uint64(max(int64(fs.Bavail), 0)) * uint64(fs.Bsize), true
}
