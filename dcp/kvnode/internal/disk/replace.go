package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"go.etcd.io/bbolt"
)

// A bucket's file is replaced with a new one when it is compacted, and when it turns out to be
// damaged. The new file is written under a temporary name, and renamed only once it is complete. So
// a crash never leaves a half-written file in the old one's place. At the next start, [Dir.Finish]
// deals with any temporary files.

const (
	// unfinishedSuffix marks a file that is still being created. If the process exits meanwhile,
	// [Dir.Finish] deletes the file at the next start. It goes by the name, not the content, so
	// that it never deletes a damaged file that merely looks incomplete.
	unfinishedSuffix = ".unfinished"
	// replacementSuffix marks a file that will replace a damaged one.
	replacementSuffix = ".replacement"
	// damagedSuffix, followed by a number, marks a damaged file that has been set aside.
	damagedSuffix = ".damaged-"
)

// rename gives the file another name, and opens it for writing.
func (f *File) rename(path string) error {
	err := f.Close()
	if err == nil {
		err = os.Rename(f.path, path)
	}
	if err == nil {
		f.path = path
		err = f.syncDirectory()
	}
	if err == nil {
		err = f.Reopen(false)
	}
	return err
}

// syncDirectory makes the file's name survive a power failure.
func (f *File) syncDirectory() error {
	if f.noSync || runtime.GOOS == "windows" { // not possible there, and not needed
		return nil
	}
	dir, err := os.Open(filepath.Dir(f.path))
	if err == nil {
		err = errors.Join(dir.Sync(), dir.Close())
	}
	return err
}

// minUnused is the amount of unused space, in bytes, below which a compaction is not worth it.
const minUnused = 1 << 20

// Unused returns the file's unused space in bytes, or 0 if there is too little to justify a
// compaction. Some unused space is harmless, because later writes reuse it.
func (f *File) Unused() uint64 {
	if bytes, size := f.Pages(); bytes >= max(minUnused, size/2) {
		return bytes
	}
	return 0
}

// Pages returns the size of the unused part and of the whole file in bytes.
func (f *File) Pages() (unused, size uint64) {
	_ = f.view(func(tx *bbolt.Tx) error { // a closed file has none
		free := tx.DB().Stats()
		unused, size = uint64(free.FreePageN+free.PendingPageN)*uint64(tx.DB().Info().PageSize), uint64(tx.Size())
		return nil
	})
	return unused, size
}

// compactionStep is how many bytes a transaction of a compaction copies.
const compactionStep = 4 << 20

// Shrink replaces the file with a copy that has no unused pages.
func (f *File) Shrink() error {
	f.swap.Lock()
	defer f.swap.Unlock()
	path := f.path + unfinishedSuffix
	if err := os.RemoveAll(path); err != nil {
		return err
	}
	db, err := openFile(path, f.noSync, false)
	if err != nil {
		return errors.Join(err, os.RemoveAll(path))
	}
	other := &File{path: path, noSync: f.noSync, db: db}
	err = guard(f.path, func() error { return bbolt.Compact(db, f.db, compactionStep) })
	if err == nil {
		err = other.SetClean(false) // so that the previous transaction, to which bbolt may fall back, is complete too
	}
	if err != nil {
		return errors.Join(err, other.Close(), os.Remove(path))
	}
	err = f.Close()
	if err == nil {
		err = other.rename(f.path)
	}
	if err != nil {
		return errors.Join(err, other.Close(), f.Reopen(false))
	}
	f.db = other.db
	return nil
}

// errLostTransaction means that the newest transaction may be lost, with everything that was
// written in it.
var errLostTransaction = errors.New("the meta page of its newest transaction is damaged; the newest writes may be missing")

// CheckEnds checks whether the file's newest transaction may have been lost. bbolt has two meta
// pages, which describe the last two transactions. If one of them is damaged, it silently uses the
// other. CheckEnds detects such damage, and returns a [CorruptError] that wraps errLostTransaction.
//
// A mere crash can't cause this error, because the part of a meta page that changes fits into one
// disk sector.
func (f *File) CheckEnds() error {
	const (
		header = 16 // size of a page's header
		length = 56 // size of the checksummed part
	)
	file, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	for i := range int64(2) {
		page := make([]byte, header+length+8)
		if _, err := file.ReadAt(page, i*int64(f.db.Info().PageSize)); err != nil {
			return err
		}
		sum := fnv.New64a()
		sum.Write(page[header : header+length])
		if sum.Sum64() != binary.NativeEndian.Uint64(page[header+length:]) {
			return &CorruptError{f.path, errLostTransaction}
		}
	}
	return nil
}

// SetAsideAs returns the first unused name under which the damaged file can be set aside.
func (f *File) SetAsideAs() string {
	for i := 1; ; i++ {
		path := fmt.Sprint(f.path, damagedSuffix, i)
		if _, err := os.Lstat(path); err != nil {
			return path
		}
	}
}

// Replacement creates the file that will replace f, with a copy of f's bucket-level data.
func (f *File) Replacement() (*File, error) {
	path := f.path + replacementSuffix
	if err := os.RemoveAll(path); err != nil {
		return nil, err
	}
	settings := map[string][]byte{}
	err := f.view(func(tx *bbolt.Tx) error {
		return tx.Bucket(rootName).ForEach(func(key, record []byte) error {
			if record != nil && string(key) != stateKey && string(key) != oldCleanKey {
				settings[string(key)] = slices.Clone(record)
			}
			return nil
		})
	})
	if err != nil {
		return nil, err
	}
	return createFile(path, f.noSync, func(root *bbolt.Bucket) error {
		for key, record := range settings {
			if err := root.Put([]byte(key), record); err != nil {
				return err
			}
		}
		return nil
	})
}

// ReplaceBy renames f's file to setAside, moves other's file into its place, and uses that file
// from then on.
func (f *File) ReplaceBy(other *File, setAside string) error {
	err := f.Close()
	if err == nil {
		err = os.Rename(f.path, setAside)
	}
	if err == nil { // if the process ends here, Dir.Finish does the rest
		err = other.rename(f.path)
	}
	if err == nil {
		f.db = other.db
	}
	return err
}
