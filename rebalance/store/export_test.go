package store

import (
	"context"
	"os"
)

// OpenFileOfSize is [OpenFile] with a limit on the file's size, in bytes.
func OpenFileOfSize(path string, size int) (Store, error) {
	disk, err := openFileDisk(path, fileTuning{maxSize: size})
	if err != nil {
		return nil, err
	}
	return New(disk)
}

// OpenUnsyncedFile is [OpenFile] without fsync, for tests with many writes.
func OpenUnsyncedFile(path string) (Store, error) {
	disk, err := openFileDisk(path, fileTuning{noSync: true})
	if err != nil {
		return nil, err
	}
	return New(disk)
}

// FileHandle is the file of a store from [OpenFile].
func FileHandle(s Store) *os.File { return s.(*diskStore).disk.(*fileDisk).handle }

// StuckFile is a store whose disk hangs: one write is accepted, and none is answered. It need not
// be closed.
func StuckFile() Store {
	f := &diskStore{cache: NewMemory(), writes: make(chan *diskWrite, 1), closing: make(chan struct{})}
	return f
}

// Write is a call of CompareAndSet, or of Delete if Value is nil.
type Write struct {
	Key      string
	Value    []byte
	Expected uint64
}

// CommitTogether commits writes in one transaction. The store must come from [OpenFile] and be
// unused otherwise.
func CommitTogether(s Store, writes []Write) (revisions []uint64, errs []error) {
	var together []*diskWrite
	for _, w := range writes {
		together = append(together, &diskWrite{
			ctx: context.Background(), key: w.Key, value: w.Value, expected: w.Expected, done: make(chan struct{}),
		})
	}
	s.(*diskStore).commit(together)
	for _, w := range together {
		<-w.done
		revisions, errs = append(revisions, w.revision), append(errs, w.err)
	}
	return revisions, errs
}

// LastRevision is the revision of the latest write to an in-memory store.
func LastRevision(m *Memory) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.revision
}
