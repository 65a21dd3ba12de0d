package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc64"
	"io/fs"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// A store's file has two bbolt buckets. All numbers in them take 8 bytes.
//
// The head bucket has a single key, "head". Its value consists of the schema version, the last
// revision, and the sum of the checksums of all entries.
//
// The entries bucket has one record for each key of the store. A record consists of the entry's
// revision, its checksum, and its value. The checksum covers the key, the revision and the value.
//
// bbolt only verifies the first pages of its file. The per-entry checksums show that each entry is
// intact, and their sum shows that no entry is missing or outdated.
var (
	headBucket    = []byte("shearpin.head")
	entriesBucket = []byte("shearpin.entries")
	headKey       = []byte("head")
	checksums     = crc64.MakeTable(crc64.ECMA)
)

const (
	headSize   = 24
	recordHead = 16
	maxFileKey = bbolt.MaxKeySize
	// lockTimeout makes bbolt try only once to lock the file. That works because it is shorter than
	// bbolt's pause between two attempts.
	lockTimeout = time.Millisecond
)

// fileDisk is an open bbolt file. Only one goroutine may use it at a time.
type fileDisk struct {
	path string
	db   *bbolt.DB
	// handle is db's underlying file, which is kept so that it can be released even if
	// db cannot be closed.
	handle *os.File
	sum    uint64
	// failed is the error that prevents all further writes.
	failed error
	// stuck means that bbolt has panicked, and may never release the mutexes that it held. Any
	// further use of db could then hang, even closing it.
	stuck bool
}

// fileTuning is for tests. The zero value is used in production.
type fileTuning struct {
	// maxSize bounds the file, in bytes; 0 means no limit.
	maxSize int
	// noSync leaves out the fsync.
	noSync bool
}

// openFileDisk opens or creates a file.
func openFileDisk(path string, tuning fileTuning) (*fileDisk, error) {
	if err := makeFile(path); err != nil {
		return nil, err
	}
	d := &fileDisk{path: path}
	if err := d.open(path, tuning); err != nil {
		return nil, err
	}
	removeUnfinished(path)
	return d, nil
}

// open opens or creates the bbolt file at path.
func (d *fileDisk) open(path string, tuning fileTuning) error {
	options := *bbolt.DefaultOptions
	options.Timeout, options.FreelistType = lockTimeout, bbolt.FreelistMapType
	options.MaxSize, options.NoSync = tuning.maxSize, tuning.noSync
	options.NoFreelistSync = true // or else Open writes a freelist into a foreign file that has none
	options.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		var err error
		d.handle, err = os.OpenFile(name, flag, mode)
		return d.handle, err
	}
	err := d.guard(func() (err error) {
		if d.db, err = bbolt.Open(path, 0o600, &options); err == nil {
			d.db.NoFreelistSync = false
		}
		return err
	})
	if d.stuck && d.handle != nil {
		_ = d.Close() // bbolt has left it open and locked
	}
	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		return &FileError{Path: d.path, Err: ErrInUse}
	case errors.Is(err, bbolterrors.ErrInvalid), errors.Is(err, bbolterrors.ErrChecksum),
		errors.Is(err, bbolterrors.ErrVersionMismatch), err != nil && strings.Contains(err.Error(), "file size too small"):
		return d.corrupt(err)
	case err != nil && !d.stuck:
		return &FileError{Path: d.path, Err: fmt.Errorf("store: %w", err)}
	}
	return err
}

func (d *fileDisk) corrupt(err error) error { return &CorruptError{Key: d.path, Err: err} }

// guard calls f, and converts a panic or a fault in mapped memory into an error. bbolt may react to
// a corrupt page with either.
func (d *fileDisk) guard(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			d.stuck = true
			err = d.corrupt(fmt.Errorf("%v", p))
		}
	}()
	return f()
}

// initialise writes an empty store into an empty file.
func (d *fileDisk) initialise() error {
	return d.guard(func() error {
		return d.db.Update(func(tx *bbolt.Tx) error {
			head, err := tx.CreateBucket(headBucket)
			if err == nil {
				err = head.Put(headKey, encodeHead(0, 0))
			}
			if err == nil {
				_, err = tx.CreateBucket(entriesBucket)
			}
			return err
		})
	})
}

// empty reports whether the file is empty. If it belongs to another program, that is an error.
func (d *fileDisk) empty() (empty bool, err error) {
	err = d.guard(func() error {
		return d.db.View(func(tx *bbolt.Tx) error {
			if first, _ := tx.Cursor().First(); first == nil {
				empty = true
			} else if tx.Bucket(headBucket) == nil {
				return &FileError{Path: d.path, Err: ErrForeign}
			}
			return nil
		})
	})
	return empty, err
}

// Load implements [Disk].
func (d *fileDisk) Load() (loaded []Entry, last uint64, err error) {
	empty, err := d.empty()
	if err == nil && empty {
		err = d.initialise()
	}
	if err != nil {
		return nil, 0, err
	}
	err = d.guard(func() error {
		return d.db.View(func(tx *bbolt.Tx) error {
			head, entries := tx.Bucket(headBucket), tx.Bucket(entriesBucket)
			if entries == nil {
				return d.corrupt(fmt.Errorf("it has no %s", entriesBucket))
			}
			schema, revision, sum, err := decodeHead(head.Get(headKey))
			if err != nil {
				return d.corrupt(err)
			}
			if schema != SchemaVersion {
				return &SchemaError{Key: d.path, Found: int(min(schema, 1<<30))}
			}
			err = entries.ForEach(func(key, record []byte) error {
				entry, checksum, err := decodeRecord(key, record)
				if err == nil && entry.Revision > revision {
					err = fmt.Errorf("revision %d is newer than the file's latest revision, %d", entry.Revision, revision)
				}
				if err != nil {
					return d.corrupt(fmt.Errorf("entry %q: %w", key, err))
				}
				loaded = append(loaded, entry)
				d.sum += checksum
				return nil
			})
			if err == nil && d.sum != sum {
				err = d.corrupt(fmt.Errorf("the checksum of the file's %d entries does not match the one saved by the last write",
					len(loaded)))
			}
			last = revision
			return err
		})
	})
	return loaded, last, err
}

// Commit implements [Disk].
func (d *fileDisk) Commit(changes []Change) error {
	if d.failed != nil {
		return d.failed
	}
	sum, begun := d.sum, false
	err := d.guard(func() error {
		return d.db.Update(func(tx *bbolt.Tx) error {
			entries := tx.Bucket(entriesBucket)
			for _, change := range changes {
				if old := entries.Get([]byte(change.Key)); len(old) >= recordHead {
					sum -= binary.BigEndian.Uint64(old[8:])
				}
				if change.Value == nil {
					if err := entries.Delete([]byte(change.Key)); err != nil {
						return err
					}
					continue
				}
				record, checksum := encodeRecord(change)
				sum += checksum
				if err := entries.Put([]byte(change.Key), record); err != nil {
					return err
				}
			}
			err := tx.Bucket(headBucket).Put(headKey, encodeHead(changes[len(changes)-1].Revision, sum))
			begun = err == nil
			return err
		})
	})
	if err == nil {
		d.sum = sum
		return nil
	}
	err = &FileError{Path: d.path, Err: fmt.Errorf("store: not written: %w", err)}
	if d.stuck || (begun && !nothingWritten(err)) {
		d.failed = &FileError{Path: d.path, Err: fmt.Errorf("store: accepts no more writes until it is reopened: %w", err)}
	}
	return err
}

// nothingWritten reports whether a failed commit has left the file as it was: there was no space,
// or the disk refused data. After any other error, above all a failed fsync, it is unknown what the
// file would contain after a crash.
func nothingWritten(err error) bool {
	var refused *fs.PathError
	return errors.Is(err, bbolterrors.ErrMaxSizeReached) || (errors.As(err, &refused) && refused.Op == "write")
}

// Close implements [Disk]. It releases the file.
func (d *fileDisk) Close() error {
	if d.stuck {
		return errors.Join(unlock(d.handle), d.handle.Close())
	}
	return d.guard(d.db.Close)
}

func encodeHead(revision, sum uint64) []byte {
	head := binary.BigEndian.AppendUint64(nil, SchemaVersion)
	head = binary.BigEndian.AppendUint64(head, revision)
	return binary.BigEndian.AppendUint64(head, sum)
}

func decodeHead(head []byte) (schema, revision, sum uint64, err error) {
	if len(head) < 8 {
		return 0, 0, 0, fmt.Errorf("its head has %d bytes, not %d", len(head), headSize)
	}
	schema = binary.BigEndian.Uint64(head)
	if schema == SchemaVersion && len(head) != headSize {
		return 0, 0, 0, fmt.Errorf("its head has %d bytes, not %d", len(head), headSize)
	}
	if schema != SchemaVersion {
		return schema, 0, 0, nil // the remaining fields depend on the schema version
	}
	return schema, binary.BigEndian.Uint64(head[8:]), binary.BigEndian.Uint64(head[16:]), nil
}

func encodeRecord(change Change) (record []byte, checksum uint64) {
	checksum = checksumOf(change.Key, change.Value, change.Revision)
	record = make([]byte, 0, recordHead+len(change.Value))
	record = binary.BigEndian.AppendUint64(record, change.Revision)
	record = binary.BigEndian.AppendUint64(record, checksum)
	return append(record, change.Value...), checksum
}

// decodeRecord decodes a stored entry. It returns copies, because key and record point into the
// mapped file.
func decodeRecord(key, record []byte) (entry Entry, checksum uint64, err error) {
	if len(record) < recordHead {
		return Entry{}, 0, fmt.Errorf("%d bytes", len(record))
	}
	entry = Entry{
		Key: string(key), Value: append([]byte{}, record[recordHead:]...), Revision: binary.BigEndian.Uint64(record),
	}
	checksum = binary.BigEndian.Uint64(record[8:])
	if checksumOf(entry.Key, entry.Value, entry.Revision) != checksum {
		return Entry{}, 0, errors.New("its checksum is wrong")
	}
	return entry, checksum, nil
}

// checksumOf covers a whole entry. It starts with the key's length, so that bytes cannot move
// between key and value unnoticed.
func checksumOf(key string, value []byte, revision uint64) uint64 {
	head := binary.BigEndian.AppendUint64(nil, revision)
	head = binary.BigEndian.AppendUint64(head, uint64(len(key)))
	sum := crc64.Update(0, checksums, head)
	sum = crc64.Update(sum, checksums, []byte(key))
	return crc64.Update(sum, checksums, value)
}
