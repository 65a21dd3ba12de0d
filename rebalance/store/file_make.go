package store

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// A new file is written under another name and then put in place in one step, so that a kill in between leaves either
// no store or a complete one.

// unfinished is the infix in the temporary name of a store's file, followed by a number.
const unfinished = ".new-"

// makeFile creates the file of an empty store, unless there is one. Of several concurrent calls one succeeds, and all
// use its file.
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
	// Link it rather than rename it: renaming would replace a file that another process has created meanwhile.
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

// removeUnfinished removes what killed processes have left. The caller has the store open, so no other process can be creating it
// successfully now.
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
