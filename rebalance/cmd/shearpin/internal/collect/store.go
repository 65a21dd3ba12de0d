package collect

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// maxStore is the size limit, in bytes, for the store file that [Store] reads. A larger file causes
// an error.
const maxStore = 256 << 20

// Store writes the content of a manager's store, one entry per line: maps, members, reports. It
// reads a copy of the file, so it neither waits for a hung manager nor keeps a manager from
// starting. A copy that was made during a write may be unreadable.
func Store(ctx context.Context, path string, w io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "shearpin-collect-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	scratch := filepath.Join(dir, "store")
	if err := duplicate(path, scratch); err != nil {
		return err
	}
	copied, err := store.OpenFile(scratch)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, copied.Close()) }()
	entries, err := copied.List(ctx, "")
	if err != nil {
		return err
	}
	lines := json.NewEncoder(w)
	for _, entry := range entries {
		line := struct {
			Key   string          `json:"key"`
			Value json.RawMessage `json:"value,omitempty"`
			Bytes int             `json:"bytes"`
		}{entry.Key, entry.Value, len(entry.Value)}
		if !json.Valid(entry.Value) || entry.Key == record.Users.String() { // hashes allow guessing passwords
			line.Value = nil
		}
		if err := lines.Encode(line); err != nil {
			return err
		}
	}
	return nil
}

func duplicate(from, to string) error {
	info, err := os.Stat(from)
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file", from)
	case info.Size() > maxStore:
		return fmt.Errorf("%s has more than %d MiB", from, maxStore>>20)
	}
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }() // it was only read
	target, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}
