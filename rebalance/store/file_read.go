package store

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// readAttempts bounds the copies that [ReadFile] makes of a file that keeps changing.
const readAttempts = 10

// ErrNoCopy means that [ReadFile] could not make its temporary copy. The file itself may be fine.
var ErrNoCopy = errors.New("cannot make a temporary copy of the file")

// ReadFile returns the content of a store's file, in memory. The file is neither changed nor locked, and may be in use by a manager.
// Errors are as for [OpenFile], except that the error wraps fs.ErrNotExist if there is no file.
func ReadFile(path string) (*Memory, error) {
	for attempt := 1; ; attempt++ {
		before, err := os.Stat(path)
		if err != nil {
			return nil, &FileError{Path: path, Err: err}
		}
		kept, err := readCopy(path)
		if err == nil {
			return kept, nil
		}
		// A copy of a file that is being written may be half old and half new. The checksums show it.
		after, stat := os.Stat(path)
		if attempt == readAttempts || stat == nil && after.ModTime().Equal(before.ModTime()) && after.Size() == before.Size() {
			return nil, err
		}
	}
}

// readCopy reads a copy of the file, which needs no lock.
func readCopy(path string) (*Memory, error) {
	failed := func(err error) error {
		return &FileError{Path: path, Err: fmt.Errorf("store: not read: %w: %w", ErrNoCopy, err)}
	}
	scratch, err := os.CreateTemp("", "store")
	if err != nil {
		return nil, failed(err)
	}
	defer func() { _ = os.Remove(scratch.Name()) }()
	original, err := os.Open(path)
	if err == nil {
		_, err = io.Copy(scratch, original)
		err = errors.Join(err, original.Close())
	}
	if err := errors.Join(err, scratch.Close()); err != nil {
		return nil, failed(err)
	}
	disk := &fileDisk{path: path}
	if err := disk.open(scratch.Name(), fileTuning{noSync: true}); err != nil {
		return nil, err
	}
	kept := NewMemory()
	if err := errors.Join(kept.load(disk), disk.Close()); err != nil {
		return nil, err
	}
	return kept, nil
}
