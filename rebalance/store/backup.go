package store

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// backupVersion is the version of the backup format: JSON lines, first a backupHead, then the
// entries, last a backupEnd.
const backupVersion = 1

// BackupPrefix is what every backup starts with, regardless of its version.
const BackupPrefix = `{"shearpin_store_backup":`

type backupHead struct {
	Backup int `json:"shearpin_store_backup"`
}

type backupEntry struct {
	Key      string `json:"key"`
	Value    []byte `json:"value"`
	Revision uint64 `json:"revision"`
}

// backupEnd shows that the backup is complete. SHA256 covers all lines before it.
type backupEnd struct {
	Entries *int   `json:"entries"`
	SHA256  string `json:"sha256"`
}

// BackupError means that a file is not a complete backup.
type BackupError struct{ Why string }

func (e *BackupError) Error() string { return "store: not a backup: " + e.Why }

// ErrNotEmpty means that a store cannot be restored because it is not empty.
var ErrNotEmpty = errors.New("store: not empty")

// Backup writes a consistent snapshot of the whole store to w. The store may be in use.
func Backup(ctx context.Context, s Store, w io.Writer) error {
	if w == nil {
		return errors.New("store: the writer for the backup is nil")
	}
	entries, err := s.List(ctx, "")
	if err != nil {
		return err
	}
	sum := sha256.New()
	lines := json.NewEncoder(io.MultiWriter(w, sum))
	if err := lines.Encode(backupHead{backupVersion}); err != nil {
		return err
	}
	for _, entry := range entries {
		if err := lines.Encode(backupEntry(entry)); err != nil {
			return err
		}
	}
	count := len(entries)
	return json.NewEncoder(w).Encode(backupEnd{&count, hex.EncodeToString(sum.Sum(nil))})
}

// Restore fills an empty store from a backup, and starts a new generation of the store. The nodes
// may have newer maps than the backup, so a manager changes no restored bucket until it has checked
// the maps on that bucket's nodes: see [Buckets.Copied]. If the backup is incomplete, Restore
// writes nothing.
func Restore(ctx context.Context, r io.Reader, s Store) error {
	entries, err := readBackup(r)
	if err != nil {
		return err
	}
	if found, err := s.List(ctx, ""); err != nil || len(found) > 0 {
		return cmp.Or(err, ErrNotEmpty)
	}
	// Load the backup into a temporary store, to check and read it before anything is written.
	from := NewMemory()
	defer func() { _ = from.Close() }() // it is in memory
	for _, entry := range entries {
		from.apply(Change(entry))
	}
	if err := checkSchema(ctx, from); err != nil {
		return err
	}
	old, err := generation(ctx, from)
	if err != nil {
		return err
	}
	copied, err := copiedVersions(ctx, from)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if name, isBucket := record.Buckets.Name(entry.Key); isBucket {
			if _, noted := copied[name]; !noted {
				copied[name] = Version{old, entry.Revision}
			}
		}
	}
	epoch, _, err := counter(from, record.Epoch).Read(ctx)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if _, row := record.Find(entry.Key); row.Restore != record.Rewritten {
			if _, err := s.CompareAndSet(ctx, entry.Key, entry.Value, 0); err != nil {
				return err
			}
		}
	}
	if _, err := record.At[map[string]Version](s, record.Copied).Write(ctx, copied, 0); err != nil {
		return err
	}
	next := nextGeneration(old)
	if _, err := counter(s, record.Generation).Write(ctx, next, 0); err != nil {
		return err
	}
	if _, err := counter(s, record.Epoch).Write(ctx, max(epoch, firstEpoch(next)), 0); err != nil {
		return err
	}
	// Write the schema version last, so that an interrupted restore leaves a store that can't be
	// opened. Restore refuses such a store too, until [RemoveUnfinished] has emptied it.
	_, err = counter(s, record.Schema).Write(ctx, format, 0)
	return err
}

// RemoveUnfinished empties s if it contains the remains of an interrupted [Restore], so that the
// restore can be repeated. Otherwise it does nothing.
func RemoveUnfinished(ctx context.Context, s Store) error {
	if _, _, err := s.Get(ctx, record.Schema.String()); !errors.Is(err, ErrNotFound) {
		return err
	}
	entries, err := s.List(ctx, "")
	for _, entry := range entries {
		if err == nil {
			err = s.Delete(ctx, entry.Key, entry.Revision)
		}
	}
	return err
}

// These bound the lines of a backup, in bytes. The header's limit is low, so that a file that is no
// backup is refused at once. Each further line holds one document, and the largest have a few MiB.
const (
	maxBackupHead = 4 << 10
	maxBackupLine = 128 << 20
)

var errLongLine = errors.New("the line is too long")

// readLine is like [bufio.Reader.ReadBytes], but fails with errLongLine after limit bytes.
func readLine(r *bufio.Reader, limit int) ([]byte, error) {
	var parts [][]byte
	for {
		part, err := r.ReadSlice('\n')
		if limit -= len(part); limit < 0 {
			return nil, errLongLine
		}
		parts = append(parts, bytes.Clone(part))
		if !errors.Is(err, bufio.ErrBufferFull) {
			return bytes.Join(parts, nil), err
		}
	}
}

func readBackup(r io.Reader) (entries []Entry, err error) {
	if r == nil {
		return nil, errors.New("store: the reader of the backup is nil")
	}
	sum := sha256.New()
	// Mail programs, editors and file transfers may have added a byte-order mark, changed the line
	// endings, or converted the backup to UTF-16.
	lines := bufio.NewReader(transform.NewReader(r, unicode.BOMOverride(transform.Nop)))
	for number := 1; ; number++ {
		limit := maxBackupLine
		if number == 1 {
			limit = maxBackupHead
		}
		line, err := readLine(lines, limit)
		if errors.Is(err, errLongLine) {
			return nil, &BackupError{fmt.Sprintf("line %d is longer than %d bytes", number, limit)}
		}
		// Accept a last line without a newline, as long as it is valid JSON. That line has the
		// checksum, which shows whether the backup is complete.
		if errors.Is(err, io.EOF) && !json.Valid(line) {
			return nil, &BackupError{fmt.Sprintf("it is truncated at line %d", number)}
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		if bytes.HasSuffix(line, []byte("\r\n")) {
			line = append(line[:len(line)-2], '\n')
		}
		var record struct {
			backupHead
			backupEntry
			backupEnd
		}
		if err := json.Unmarshal(line, &record); err != nil {
			return nil, &BackupError{fmt.Sprintf("line %d: %v", number, err)}
		}
		switch {
		case number == 1 && record.Backup == 0:
			return nil, &BackupError{"it has no backup header"}
		case number == 1 && record.Backup != backupVersion:
			return nil, &BackupError{fmt.Sprintf("it has version %d, this program supports %d", record.Backup, backupVersion)}
		case number > 1 && record.Entries != nil:
			if *record.Entries != len(entries) || record.SHA256 != hex.EncodeToString(sum.Sum(nil)) {
				return nil, &BackupError{"its checksum is wrong"}
			}
			return entries, nil
		case number > 1:
			entries = append(entries, Entry(record.backupEntry))
		}
		_, _ = sum.Write(line) // it never fails
	}
}
