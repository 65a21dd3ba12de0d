package daemon

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// An engine must not start unless its [gate] is closed, and a full disk is a common reason for a
// restart. Freeing space at that moment wouldn't do, because whatever has filled the disk would
// take it. So privilegesFile has a spare file, whose blocks are allocated beforehand, and are
// overwritten in place when there is no room for a new file.

const (
	spareSuffix = ".spare"
	// spareMargin is added to the size of a spare file, so that a few more buckets fit.
	spareMargin = 16 << 10
)

// replaceWithSpare is like [replace] for a JSON file, but also works on a full disk if an earlier
// call has had room for the spare file. The caller holds the lock.
func replaceWithSpare(path string, text []byte) error {
	spare := path + spareSuffix
	if info, err := os.Stat(spare); err != nil || info.Size() < int64(2*len(text)) {
		// Even without room for this, the change itself may succeed.
		_ = atomicfile.Replace(spare, padded(nil, 4*len(text)+spareMargin), 0o600)
	}
	if before, err := os.ReadFile(path); err == nil && bytes.Equal(bytes.TrimRight(before, " "), text) {
		return nil
	}
	err := atomicfile.Replace(path, text, 0o600)
	if err != nil && useSpare(path, text) == nil {
		return nil
	}
	return err
}

// padded appends spaces to a JSON text until it has the given size.
func padded(text []byte, size int) []byte {
	return append(bytes.Clone(text), bytes.Repeat([]byte{' '}, max(size-len(text), 0))...)
}

// useSpare writes the text into the spare file, and swaps the two files. The old file becomes the
// next spare, so that the gate can also be opened again while the disk is full.
func useSpare(path string, text []byte) error {
	spare, old := path+spareSuffix, path+".old"
	file, err := os.OpenFile(spare, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err == nil {
		_, err = file.Write(padded(text, int(info.Size())))
	}
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := os.Remove(old); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	isKept := os.Link(path, old) == nil // the swap is worth more than the next spare
	if err := os.Rename(spare, path); err != nil {
		return err
	}
	if isKept {
		_ = os.Rename(old, spare) // as above
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}
