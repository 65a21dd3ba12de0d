package store

import (
	"errors"
	"fmt"
)

// ErrInUse means that another process, or this one, already has the store's file open. It comes in a *[FileError].
var ErrInUse = errors.New("store: in use by another manager")

// ErrForeign means that the file is another program's database. It comes in a *[FileError].
var ErrForeign = errors.New("store: the file belongs to another program")

// FileError wraps an error and adds the path of the store's file.
type FileError struct {
	Path string
	Err  error
}

func (e *FileError) Error() string { return fmt.Sprintf("%s: %v", e.Path, e.Err) }
func (e *FileError) Unwrap() error { return e.Err }

// OpenFile opens the store in a file. If there is no file, it creates an empty store that only its owner can read; the
// directory must exist.
//
// An acknowledged write is on disk, and survives both a killed process and a power failure. Concurrent writes are committed together. Only one
// process can have the file open: for others, OpenFile fails at once with a *[FileError] that wraps [ErrInUse]. The error is a *[CorruptError] for an
// unreadable file, a *[SchemaError] for an unsupported version, and a *[FileError] that wraps [ErrForeign] for another program's file. In all three
// cases the file is not modified.
//
// A key has 1 to 32 768 bytes. If the disk is full, the write fails. After an error that leaves the state of the disk
// unknown, all writes fail with that cause until the file is reopened.
//
// Close waits for a commit in progress, however long the disk takes.
func OpenFile(path string) (Store, error) {
	disk, err := openFileDisk(path, fileTuning{})
	if err != nil {
		return nil, err
	}
	return New(disk)
}
