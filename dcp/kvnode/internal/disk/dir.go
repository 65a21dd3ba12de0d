package disk

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// Dir is the directory of a node: one file per bucket, and a lock file that keeps other
// processes out.
//
// There is one file per bucket, not per vbucket, so that all of a bucket's vbuckets share
// transactions and fsyncs. One goroutine flushes a bucket anyway, so a file per vbucket would need
// a thousand times as many transactions and fsyncs, for no gain. Buckets do not wait for each
// other.
type Dir struct {
	dir    string
	noSync bool
	lock   *bbolt.DB
}

const (
	lockFile     = "node.lock"
	bucketSuffix = ".bucket"
	// lockTimeout is how long to wait for another process to release the directory.
	lockTimeout = time.Second
)

// Errors to test for with errors.Is.
var (
	// ErrInUse means that another running node, in this process or another, has locked the
	// directory.
	ErrInUse = errors.New("the directory is in use by another node")
	// ErrEmpty means that the creation of a bucket was interrupted. Its file can be deleted.
	ErrEmpty = errors.New("the file is empty")
)

// CorruptError means that a file in the node's directory has invalid content.
type CorruptError struct {
	File  string
	Cause error
}

func (e *CorruptError) Error() string { return fmt.Sprintf("%s is corrupt: %v", e.File, e.Cause) }
func (e *CorruptError) Unwrap() error { return e.Cause }

// Open locks dir, creating it if necessary. With noSync, written data survives a crash of the
// process, but not a crash of the machine.
func Open(dir string, noSync bool) (*Dir, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	lock, err := openFile(filepath.Join(dir, lockFile), noSync, false)
	if err != nil {
		return nil, err
	}
	return &Dir{dir: dir, noSync: noSync, lock: lock}, nil
}

// Close releases the directory.
func (d *Dir) Close() error { return d.lock.Close() }

// openFile opens a bbolt database file. Except in read-only mode, it creates the file if it doesn't
// exist.
//
// The list of free pages is not stored in the file, because writing it would dominate the cost of
// small transactions. Instead, bbolt rebuilds the list by scanning all pages whenever it opens the
// file for writing. A damaged page makes that scan panic, in a goroutine where we can't recover. So
// before a bucket's file is opened for writing, it must be checked by reading all of it in
// read-only mode.
func openFile(path string, noSync, readOnly bool) (db *bbolt.DB, err error) {
	var file *os.File
	opts := *bbolt.DefaultOptions
	opts.Timeout = lockTimeout
	opts.NoSync = noSync
	opts.ReadOnly = readOnly
	opts.FreelistType, opts.NoFreelistSync = bbolt.FreelistMapType, true
	opts.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(name, flag, mode)
		file = f
		return f, err
	}
	err = guard(path, func() error {
		var err error
		db, err = bbolt.Open(path, 0o600, &opts)
		return err
	})
	if err != nil && file != nil { // if bbolt panics while opening, the file stays open and locked
		_ = unlock(file)
		_ = file.Close()
	}
	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		return nil, fmt.Errorf("%s: %w", path, ErrInUse)
	case errors.Is(err, bbolterrors.ErrInvalid), errors.Is(err, bbolterrors.ErrChecksum), errors.Is(err, bbolterrors.ErrVersionMismatch),
		err != nil && strings.Contains(err.Error(), "file size too small"):
		return nil, &CorruptError{path, err}
	case err != nil:
		return nil, err
	}
	return db, nil
}

// guard runs f, and returns an error if a corrupt page makes bbolt panic or causes a fault in
// mapped memory.
func guard(path string, f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = &CorruptError{path, fmt.Errorf("%v", p)}
		}
	}()
	return f()
}

// IsFull reports whether err means that a write failed for lack of disk space. It checks the
// error's text too, because bbolt doesn't always wrap the underlying error.
func IsFull(err error) bool {
	for _, full := range []error{syscall.ENOSPC, syscall.EDQUOT} {
		if errors.Is(err, full) || strings.Contains(err.Error(), full.Error()) {
			return true
		}
	}
	return false
}

// Free returns how many bytes the file system has left for this process; ok is false if
// it can't tell.
func (d *Dir) Free() (bytes uint64, ok bool) { return freeSpace(d.dir) }

// Path is the file of a bucket. Names with characters that are special in file systems are
// hex-encoded.
func (d *Dir) Path(bucket string) string {
	for _, r := range bucket {
		if !strings.ContainsRune("-_%.ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789", r) {
			bucket = "=" + hex.EncodeToString([]byte(bucket))
			break
		}
	}
	return filepath.Join(d.dir, bucket+bucketSuffix)
}

// Files lists the bucket files in the directory.
func (d *Dir) Files() ([]string, error) {
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return nil, err
	}
	var files []string
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), bucketSuffix) {
			files = append(files, filepath.Join(d.dir, e.Name()))
		}
	}
	return files, nil
}

// Remove deletes the file of a closed bucket. If a replacement for the file was being written,
// Remove deletes that first. Otherwise [Dir.Finish] would later find the replacement and install it
// as the bucket's file.
func (d *Dir) Remove(path string) error {
	if err := os.RemoveAll(path + replacementSuffix); err != nil {
		return err
	}
	return os.Remove(path)
}

// Wipe removes every bucket.
func (d *Dir) Wipe() error {
	files, err := d.Files()
	for _, f := range files {
		err = errors.Join(err, d.Remove(f))
	}
	return errors.Join(err, os.RemoveAll(filepath.Join(d.dir, snapshotsFolder)))
}

// Finish cleans up after a process that exited in the middle of a file operation. It deletes files
// that were still being created.
//
// If a damaged file was being replaced, the outcome depends on how far that had got. If the damaged
// file had already been moved aside, Finish renames the replacement into its place. Otherwise it
// deletes the replacement.
func (d *Dir) Finish() error {
	entries, err := os.ReadDir(d.dir)
	for _, e := range entries {
		file := filepath.Join(d.dir, e.Name())
		path, replaces := strings.CutSuffix(file, bucketSuffix+replacementSuffix)
		_, missing := os.Lstat(path + bucketSuffix)
		switch {
		case replaces && errors.Is(missing, fs.ErrNotExist):
			err = errors.Join(err, os.Rename(file, path+bucketSuffix))
		case replaces, strings.HasSuffix(file, bucketSuffix+unfinishedSuffix):
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}
