package store

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// ErrInUse means that another process, or this one, already has the store's file open. It comes in
// a *[FileError].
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

// OpenFile opens the store in a file. If there is no file, it creates an empty store that only its
// owner can read; the directory must exist.
//
// An acknowledged write is on disk, and survives both a killed process and a power failure.
// Concurrent writes are committed together. Only one process can have the file open: for others,
// OpenFile fails at once with a *[FileError] that wraps [ErrInUse]. The error is a *[CorruptError]
// for an unreadable file, a *[SchemaError] for an unsupported version, and a *[FileError] that
// wraps [ErrForeign] for another program's file. In all three cases the file is not modified.
//
// A key has 1 to 32 768 bytes. If the disk is full, the write fails. After an error that leaves the
// state of the disk unknown, all writes fail with that cause until the file is reopened.
//
// Close waits for a commit in progress, however long the disk takes.
func OpenFile(path string) (Store, error) {
	disk, err := openFileDisk(path, fileTuning{})
	if err != nil {
		return nil, err
	}
	return New(disk)
}

// FilePath returns the path that [OpenFile] was given for a store, or "" for any other store.
func FilePath(s Store) string {
	if onDisk, ok := s.(*diskStore); ok {
		if file, ok := onDisk.disk.(*fileDisk); ok {
			return file.path
		}
	}
	return ""
}

// A new store file is first written under a temporary name, and then linked to its real name. So if
// the process is killed meanwhile, there is either a complete store or none. On a file system
// without hard links, the file is created in place instead.

// unfinished marks the temporary file in which a new store is created. For example, the temporary
// file for "state.db" has a name like "state.db.new-123".
const unfinished = ".new-"

// makeFile creates an empty store at path, unless the file already exists. If several calls race,
// one of them creates the file, and all of them use it.
func makeFile(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil // if something is wrong with it, opening it will say so
	}
	failed := func(err error) error { return &FileError{Path: path, Err: fmt.Errorf("store: not created: %w", err)} }
	made, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+unfinished+"*")
	if err != nil {
		return failed(err)
	}
	defer func() { _ = os.Remove(made.Name()) }()
	if err := made.Close(); err != nil {
		return failed(err)
	}
	d := &fileDisk{path: made.Name()}
	if err := d.open(made.Name(), fileTuning{}); err != nil {
		return failed(err)
	}
	if err := errors.Join(d.initialise(), d.Close()); err != nil {
		return failed(err)
	}
	// Link it rather than rename it: renaming would replace a file that another process has created
	// meanwhile.
	err = os.Link(made.Name(), path)
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return nil // another process created the file first, and may have removed ours as unfinished
	}
	if err != nil {
		return nil // the file system has no links: create the file in place
	}
	if err := atomicfile.SyncDir(filepath.Dir(path)); err != nil {
		return &FileError{Path: filepath.Dir(path), Err: fmt.Errorf("store: %w", err)}
	}
	return nil
}

// removeUnfinished deletes the temporary files left behind by processes that were killed while
// creating the store. The caller has the store open, so the store already exists. If another
// process is still writing such a file, it couldn't put that file in place anyway.
func removeUnfinished(path string) {
	entries, err := os.ReadDir(filepath.Dir(path))
	if err != nil {
		return
	}
	for _, entry := range entries {
		number, ok := strings.CutPrefix(entry.Name(), filepath.Base(path)+unfinished)
		if ok && number != "" && strings.Trim(number, "0123456789") == "" {
			_ = os.Remove(filepath.Join(filepath.Dir(path), entry.Name()))
		}
	}
}

// readAttempts limits how many times [ReadFile] copies a file that keeps changing.
const readAttempts = 10

// ErrNoCopy means that [ReadFile] could not make its temporary copy. The file itself may be fine.
var ErrNoCopy = errors.New("cannot make a temporary copy of the file")

// ReadFile returns the content of a store's file, in memory. The file is neither changed nor
// locked, and may be in use by a manager. Errors are as for [OpenFile], except that the error wraps
// fs.ErrNotExist if there is no file.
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
		// If a manager wrote to the file while we copied it, the copy may mix old and new content,
		// and so fail its checksums. So try again, unless the file hasn't changed, in which case
		// the error is real.
		after, stat := os.Stat(path)
		if attempt == readAttempts || (stat == nil && after.ModTime().Equal(before.ModTime()) && after.Size() == before.Size()) {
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
