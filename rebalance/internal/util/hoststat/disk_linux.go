package hoststat

import "syscall"

// fileSystem measures the file system that contains dir. It excludes the blocks that are reserved
// for root, as df does in its percentage.
func fileSystem(dir string) (Space, error) {
	var fs syscall.Statfs_t
	var file syscall.Stat_t
	err := syscall.Statfs(dir, &fs)
	if err == nil {
		err = syscall.Stat(dir, &file)
	}
	if err != nil {
		return Space{}, err
	}
	block := uint64(fs.Frsize)
	return Space{Size: (fs.Blocks - fs.Bfree + fs.Bavail) * block, Free: fs.Bavail * block, Device: uint64(file.Dev)}, nil //nolint:unconvert // not on all architectures
}
