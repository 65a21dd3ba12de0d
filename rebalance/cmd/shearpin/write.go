package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// writeWhole replaces the file at path, which the user gave as the value of flag.
func writeWhole(flag, path string, text []byte, mode fs.FileMode) error {
	if err := atomicfile.Replace(path, text, mode); err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// writeJSON is like [writeWhole], with one line of JSON.
func writeJSON(flag, path string, v any) error {
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return writeWhole(flag, path, append(line, '\n'), 0o644)
}

// createNew creates a file that must not exist yet, with exactly this mode. On failure it removes
// the file, because a partial one would block the next attempt.
func createNew(path string, text []byte, mode fs.FileMode) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	if err = errors.Join(err, file.Chmod(mode), file.Sync(), file.Close(), atomicfile.SyncDir(filepath.Dir(path))); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
