package filelock

import (
	"errors"
	"fmt"
	"os"
	"time"
)

const (
	folderTimeout  = 30 * time.Second
	folderInterval = 20 * time.Millisecond
)

// InFolder runs work once no other process has the folder locked. It is for short work. If the
// folder can't be locked at all, as on some network file systems, work runs anyway.
func InFolder(path string, work func() error) error {
	dir, err := os.Open(path)
	if err != nil {
		return work()
	}
	defer dir.Close() //nolint:errcheck // it was only opened for locking
	taken := fmt.Errorf("another command has been using the folder %s for %v", path, folderTimeout)
	timeout, retry := time.After(folderTimeout), time.NewTicker(folderInterval)
	defer retry.Stop()
	for errors.Is(Try(dir, taken), taken) {
		select {
		case <-retry.C:
		case <-timeout:
			return taken
		}
	}
	return work()
}
