// Package collect creates the archive for a bug report: a zip file with everything that can be
// collected in time, without secrets, and a list of what is missing.
package collect

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// Part is one file of the archive.
type Part struct {
	Name string
	// Write writes the part, and stops when ctx ends. Output from before an error is kept.
	Write func(ctx context.Context, w io.Writer) error
}

// partSize limits the uncompressed size, in bytes, of each file in the archive. It is a variable so
// that tests can lower it.
var partSize = 32 << 20

const (
	// partTimeout is the timeout for one part.
	partTimeout = 15 * time.Second
	// concurrentParts is how many files of the archive are collected at the same time.
	concurrentParts = 4
)

// Missing is a part that is absent from the archive, or incomplete.
type Missing struct {
	Part string `json:"part"`
	Why  string `json:"why"`
}

func (m Missing) String() string { return m.Part + ": " + m.Why }

// Archive collects the parts of a bug report, and writes them to w as a zip file. If a part fails
// or times out, the archive gets whatever that part has produced so far. All content passes through
// the hide function, which removes secrets.
//
// The last file is summary.txt. It contains the about text, followed by a list of the missing and
// incomplete parts.
//
// Archive only returns an error if writing to w fails, in which case the zip file is unusable.
func Archive(ctx context.Context, w io.Writer, about string, parts []Part, hide func([]byte) []byte) ([]Missing, error) {
	archive := zip.NewWriter(w)
	add := func(name string, text []byte) error {
		file, err := archive.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: time.Now()})
		if err != nil {
			return err
		}
		_, err = file.Write(hide(text))
		return err
	}
	var missing []Missing
	buffers := make([]*buffer, len(parts))
	for i, part := range parts {
		for j := i; j < min(i+concurrentParts, len(parts)); j++ {
			if buffers[j] == nil {
				buffers[j] = begin(ctx, parts[j])
			}
		}
		text, err := buffers[i].end()
		buffers[i] = nil // free the memory
		if err != nil {
			missing = append(missing, Missing{Part: part.Name, Why: string(hide([]byte(err.Error())))})
		}
		if len(text) == 0 {
			continue
		}
		if err := add(part.Name, text); err != nil {
			return missing, err
		}
	}
	summary := about + "\nEverything is there.\n"
	if len(missing) > 0 {
		summary = about + "\nMissing or incomplete:\n"
		for _, m := range missing {
			summary += "  " + m.String() + "\n"
		}
	}
	return missing, errors.Join(add("summary.txt", []byte(summary)), archive.Close())
}

// buffer collects the content of one [Part] of the archive while the part's Write function runs. If
// that function hangs, the archive gets whatever it has written so far.
type buffer struct {
	done   chan error
	ctx    context.Context
	cancel context.CancelFunc

	mu   sync.Mutex
	text []byte
	// taken is set once the buffer's text has been handed over for the archive. Later writes to the
	// buffer fail.
	taken bool
}

// begin starts collecting one file of the archive in the background, and returns the buffer that
// receives its content.
func begin(ctx context.Context, part Part) *buffer {
	b := &buffer{done: make(chan error, 1)}
	b.ctx, b.cancel = context.WithTimeoutCause(ctx, partTimeout, fmt.Errorf("it took more than %v", partTimeout))
	go func() { b.done <- part.Write(b.ctx, b) }()
	return b
}

// Write implements [io.Writer].
func (b *buffer) Write(text []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.taken {
		return 0, context.Canceled
	}
	n := min(len(text), partSize-len(b.text))
	b.text = append(b.text, text[:n]...)
	if n < len(text) {
		return n, errLarge()
	}
	return n, nil
}

// end waits until the [Part]'s Write function returns or times out, and returns what that function
// has written to the buffer.
func (b *buffer) end() (text []byte, err error) {
	defer b.cancel()
	select {
	case err = <-b.done:
	case <-b.ctx.Done():
		select {
		case err = <-b.done: // the writer's error may say what it was waiting for
		case <-time.After(time.Second):
			err = context.Cause(b.ctx)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.taken = true
	if len(b.text) == partSize {
		err = errLarge()
	}
	return slices.Clip(b.text), err
}

func errLarge() error { return fmt.Errorf("cut off after %d MiB", partSize>>20) }
