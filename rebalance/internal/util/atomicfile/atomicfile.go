// Package atomicfile changes files and directories atomically, both for concurrent readers and
// across a power cut. When a function returns nil, its change is on the disk.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// Option changes how [Replace] writes a file.
type Option int

const (
	// IgnoreUmask gives the file exactly the requested mode.
	IgnoreUmask Option = iota
	// NoSync doesn't wait for the disk. Readers still see the old content or the new, but a power
	// cut may leave an empty file.
	NoSync
	// FolderOwner gives the file to the owner of its directory, if the caller is permitted to.
	FolderOwner
)

// scratchMark separates a file's name from the random suffix of its temporary file. The suffix is
// random because in a directory like /tmp, another user could plant a link under a predictable
// name.
const scratchMark = ".new-"

// staleAfter is the age at which a scratch file can't belong to a running call any more.
const staleAfter = time.Hour

// syncFile is replaced in tests, which can't cut the power.
var syncFile = (*os.File).Sync

// Replace writes a file, and replaces any file or link of that name.
func Replace(path string, content []byte, mode fs.FileMode, options ...Option) error {
	removeStale(path)
	scratch, sync := path+scratchMark+rand.Text(), !slices.Contains(options, NoSync)
	file, err := os.OpenFile(scratch, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return withPath(path, err)
	}
	_, err = file.Write(content)
	if err == nil && slices.Contains(options, IgnoreUmask) {
		err = file.Chmod(mode)
	}
	if slices.Contains(options, FolderOwner) {
		giveToFolderOwner(file)
	}
	if err == nil && sync {
		err = syncFile(file)
	}
	if err = errors.Join(err, file.Close()); err == nil {
		err = os.Rename(scratch, path)
	}
	if err != nil {
		return errors.Join(withPath(path, err), os.Remove(scratch))
	}
	if !sync {
		return nil
	}
	return SyncDir(filepath.Dir(path))
}

// withPath rewrites err to refer to path, which the caller knows, instead of the scratch file.
func withPath(path string, err error) error {
	if renaming, ok := errors.AsType[*os.LinkError](err); ok {
		return &fs.PathError{Op: "replace", Path: path, Err: renaming.Err}
	}
	if writing, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: writing.Op, Path: path, Err: writing.Err}
	}
	return err
}

// IsScratch reports whether name may be a scratch file that an interrupted [Replace] of the file
// named base has left behind.
func IsScratch(name, base string) bool {
	suffix, found := strings.CutPrefix(name, base+scratchMark)
	return found && len(suffix) >= 26 && strings.Trim(suffix, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == "" // see rand.Text
}

// removeStale deletes the scratch files of interrupted calls, which may contain secrets. Errors are
// ignored, because leftovers block nothing.
func removeStale(path string) {
	entries, _ := os.ReadDir(filepath.Dir(path))
	for _, entry := range entries {
		if !IsScratch(entry.Name(), filepath.Base(path)) {
			continue
		}
		if info, err := entry.Info(); err == nil && time.Since(info.ModTime()).Abs() > staleAfter { // the clock may have been set back
			_ = os.Remove(filepath.Join(filepath.Dir(path), entry.Name()))
		}
	}
}

// Rename renames a file or directory, and flushes the parent directories, so that the new name
// survives a power cut. It doesn't flush the content, which must be on the disk already.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	if err := SyncDir(filepath.Dir(to)); err != nil || filepath.Dir(from) == filepath.Dir(to) {
		return err
	}
	return SyncDir(filepath.Dir(from))
}

// MkdirAll creates a directory and its missing parents.
func MkdirAll(dir string, mode fs.FileMode) error {
	dir = filepath.Clean(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return os.MkdirAll(dir, mode) // returns an error if a file is in the way
	}
	if err := MkdirAll(filepath.Dir(dir), mode); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(dir))
}

// SyncDir flushes dir's entries to disk, after files were created or removed. It does nothing where
// that is impossible: on Windows, on some network file systems, and in a directory that is writable
// but not readable.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	opened, err := os.Open(dir)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	} else if err != nil {
		return err
	}
	if err = syncFile(opened); errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return errors.Join(err, opened.Close())
}
