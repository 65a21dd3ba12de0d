package mirror

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// File is an agent's [Copy]. Its methods may be called from any goroutine.
//
// Each method takes a token, which the agent changes whenever its copy becomes void. The file
// belongs to the token with which it was written, and counts as empty for any other.
type File struct {
	path string

	mu   sync.Mutex
	kept stored
}

// stored is the content of a [File].
type stored struct {
	Format int    `json:"format"`
	Token  string `json:"token"`
	Copy
}

const fileFormat = 1

// OpenFile reads an agent's copy. With an empty path, the copy is only kept in memory. If the file
// can't be read, OpenFile returns the reason together with an empty File, which the manager fills
// again.
func OpenFile(path string) (*File, error) {
	f := &File{path: path}
	text, err := os.ReadFile(path)
	if path == "" || errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	var read stored
	if err == nil {
		err = json.Unmarshal(text, &read)
	}
	if err == nil {
		err = read.check()
	}
	if err != nil {
		return f, fmt.Errorf("%s: %w", path, err)
	}
	f.kept = read
	return f, nil
}

func (s stored) check() error {
	if s.Format != fileFormat {
		return fmt.Errorf("the file has format %d, this program supports %d", s.Format, fileFormat)
	}
	for key, r := range s.Records {
		if r.Digest != digestOf(r.Value) {
			return fmt.Errorf("the record %q is damaged", key)
		}
	}
	return nil
}

// Read returns the copy. The caller must not modify it.
func (f *File) Read(token string) Copy {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.kept.Token != token {
		return Copy{}
	}
	return f.kept.Copy
}

// Update adds records to the copy, and returns once they are on disk. It skips those that a later
// request has overtaken.
//
// If the file can't be written, Update removes it. The agent would otherwise come back from a
// restart with a copy that it knows to be outdated.
func (f *File) Update(token string, changes Copy) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := stored{fileFormat, token, Copy{Origin: changes.Origin, Records: map[string]Record{}}}
	if f.kept.Token == token && f.kept.Origin == changes.Origin {
		maps.Copy(next.Records, f.kept.Records)
	}
	for key, r := range changes.Records {
		if r.Count >= next.Records[key].Count {
			next.Records[key] = r
		}
	}
	f.kept = next
	text, err := json.Marshal(next)
	if err != nil || f.path == "" {
		return err
	}
	if err := atomicfile.Replace(f.path, text, 0o600); err != nil {
		return errors.Join(err, f.remove())
	}
	return nil
}

// Clear deletes the copy.
func (f *File) Clear() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.kept = stored{}
	return f.remove()
}

func (f *File) remove() error {
	if err := os.Remove(f.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
