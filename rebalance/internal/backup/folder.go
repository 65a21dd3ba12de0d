package backup

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/filelock"
)

// This file reads and writes a folder's directories and indexes.

const (
	format = 1

	lockName       = "lock"
	checkpointName = "catch-up.json"
	indexName      = "index.json"
	unfinishedName = "unfinished.json"
	// oldScratchName is a temporary file for an index, which may be left over in an old folder.
	// trashName is the directory for a backup that is being deleted, or that is only temporary.
	oldScratchName = "index.new"
	trashName      = "deleting"

	// maxIndex limits the size of an index file, in bytes. An index of 65,536 vbuckets
	// is far smaller.
	maxIndex = 256 << 20
)

// envelope is the content of an index file.
type envelope struct {
	Format int             `json:"format"`
	SHA256 string          `json:"sha256"`
	Backup json.RawMessage `json:"backup"`
}

var errNewerFormat = errors.New("a newer release is needed to read it")

// scan reads the indexes of a folder, in the order of their numbers. It ignores everything whose
// name is not that of a backup.
func scan(folder string) (entries []entry, err error) {
	listed, err := os.ReadDir(folder)
	if err != nil {
		return nil, err
	}
	for _, d := range listed {
		number, _ := strconv.Atoi(d.Name()) // 0 for other names
		if dir := filepath.Join(folder, d.Name()); number > 0 && dir == dirOf(folder, number) {
			x, err := load(dir)
			entries = append(entries, entry{number: number, dir: dir, index: x, err: err})
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.number, b.number) })
	return entries, nil
}

// load reads the index of a backup. It returns nil if the backup was interrupted before it had one.
func load(dir string) (*index, error) {
	// A running backup may rename its unfinished index to the finished one at any moment. Read the
	// unfinished index first, so that we can't miss both. A copy of the folder may even contain
	// both files, in which case the finished index counts.
	unfinished, unreadable := readIndex(filepath.Join(dir, unfinishedName))
	path := filepath.Join(dir, indexName)
	x, err := readIndex(path)
	switch {
	case err == nil && x.Finished.IsZero():
		return nil, &damageError{path, "is the index of an unfinished backup"}
	case !errors.Is(err, fs.ErrNotExist):
		return x, err
	case unreadable == nil:
		unfinished.Finished = time.Time{} // a backup is only finished once its index is renamed
		return unfinished, nil
	case !errors.Is(unreadable, fs.ErrNotExist):
		return nil, unreadable
	}
	listed, err := os.ReadDir(dir)
	if err == nil && slices.ContainsFunc(listed, func(d fs.DirEntry) bool { return !isScratch(d.Name()) }) {
		err = &damageError{path, "is missing"}
	}
	return nil, err
}

func readIndex(path string) (*index, error) {
	var x index
	if err := ReadSealed(path, &x); err != nil {
		return nil, err
	}
	return &x, nil
}

// Seal encodes a value as JSON, with the version of the format and a checksum.
func Seal(value any) ([]byte, error) {
	body, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(envelope{Format: format, SHA256: fmt.Sprintf("%x", sha256.Sum256(body)), Backup: body})
	return append(text, '\n'), err
}

// ReadSealed decodes a file whose content came from [Seal].
func ReadSealed(path string, value any) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	foreign := &damageError{path, "is damaged, or is not part of a backup"}
	if !info.Mode().IsRegular() || info.Size() > maxIndex {
		return foreign
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var e envelope
	switch {
	case json.Unmarshal(text, &e) != nil:
		return foreign
	case e.Format > format:
		return fmt.Errorf("%s has format %d: %w", path, e.Format, errNewerFormat)
	case e.Format < 1, e.SHA256 != fmt.Sprintf("%x", sha256.Sum256(e.Backup)), json.Unmarshal(e.Backup, value) != nil:
		return foreign
	}
	return nil
}

// saveUnfinished replaces the index of an unfinished backup. Afterwards the names of all files in
// dir are on disk too.
func saveUnfinished(dir string, x *index) error {
	text, err := Seal(x)
	if err != nil {
		return err
	}
	return atomicfile.Replace(filepath.Join(dir, unfinishedName), text, 0o600)
}

// complete deletes the files that a finished index doesn't list, and marks the backup as complete.
func complete(dir string, x *index) error {
	listed := map[string]bool{}
	for vb, v := range x.VBuckets {
		for part := range v.Files {
			listed[pathOf(dir, vb, part)] = true
		}
	}
	present, err := os.ReadDir(dir)
	for _, d := range present {
		if path := filepath.Join(dir, d.Name()); err == nil && strings.HasSuffix(path, ".zst") && !listed[path] {
			err = os.Remove(path)
		}
	}
	if err == nil {
		err = saveUnfinished(dir, x)
	}
	if err != nil {
		return err
	}
	return atomicfile.Rename(filepath.Join(dir, unfinishedName), filepath.Join(dir, indexName))
}

// isScratch reports whether a file name is that of a temporary file left by an interrupted write of
// a backup's [index].
func isScratch(name string) bool {
	return name == oldScratchName || atomicfile.IsScratch(name, unfinishedName)
}

// createFile creates a file that only the owner can read. It replaces a leftover of an interrupted
// backup, and doesn't follow symbolic links.
func createFile(path string) (*os.File, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
}

// discard deletes a backup. It is renamed first, so that a partly deleted backup is never visible.
func discard(dir string) error {
	trash := filepath.Join(filepath.Dir(dir), trashName)
	if err := atomicfile.Rename(dir, trash); err != nil {
		return err
	}
	return os.RemoveAll(trash)
}

// acquire creates a backup folder if necessary, and locks it for writing until release is called.
// It refuses a folder with unrelated contents, because the cleanup of old backups could mistake a
// directory there for a backup, and delete it.
func acquire(folder string) (release func(), err error) {
	if err := atomicfile.MkdirAll(folder, 0o700); err != nil {
		return nil, err
	}
	listed, err := os.ReadDir(folder)
	if err != nil {
		return nil, err
	}
	listed = slices.DeleteFunc(listed, func(d fs.DirEntry) bool { return slices.Contains(ofFileSystem, d.Name()) })
	if len(listed) > 0 && !slices.ContainsFunc(listed, func(d fs.DirEntry) bool { return d.Name() == lockName }) {
		if entries, _ := scan(folder); !slices.ContainsFunc(entries, entry.complete) { // a copy of a folder may lack the lock
			return nil, fmt.Errorf("%s is not empty, and is not a folder of backups", folder)
		}
	}
	f, err := os.OpenFile(filepath.Join(folder, lockName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err = filelock.Try(f, errors.New("another backup is writing this folder")); err == nil {
		err = os.RemoveAll(filepath.Join(folder, trashName))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", folder, err), f.Close())
	}
	return func() { _ = f.Close() }, nil // nothing was written to it
}

// ofFileSystem are the directories that file systems keep at the top of an empty volume.
var ofFileSystem = []string{"lost+found", ".snapshot", ".snapshots", ".zfs"}
