package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// writeWhole replaces the file that a flag names.
func writeWhole(flag, path string, text []byte, mode fs.FileMode) error {
	if err := atomicfile.Replace(path, text, mode); err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// create writes a file that must not exist yet.
func create(path string, text []byte, mode fs.FileMode) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	return errors.Join(err, file.Sync(), file.Close(), atomicfile.SyncDir(filepath.Dir(path)))
}
