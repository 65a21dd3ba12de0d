package serve

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"sync"
)

// tailSize is how much of the log is kept for bug reports, in bytes.
const tailSize = 2 << 20

// tail keeps the last lines of a log.
type tail struct {
	mu   sync.Mutex
	text []byte
}

// keepTail returns a logger that also keeps its last lines. They are kept from level info up, even if the log itself has a higher level.
func keepTail(ctx context.Context, log *slog.Logger) (*slog.Logger, *tail) {
	level := slog.LevelInfo
	if log.Enabled(ctx, slog.LevelDebug) {
		level = slog.LevelDebug
	}
	t := &tail{}
	return slog.New(slog.NewMultiHandler(log.Handler(), slog.NewJSONHandler(t, &slog.HandlerOptions{Level: level}))), t
}

// Write takes one line.
func (t *tail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.text)+len(line) > tailSize {
		rest := t.text[len(t.text)/2:]
		rest = rest[bytes.IndexByte(rest, '\n')+1:]
		t.text = append(make([]byte, 0, tailSize), rest...)
	}
	if len(t.text)+len(line) <= tailSize {
		t.text = append(t.text, line...)
	}
	return len(line), nil
}

// writeTo writes the lines that were kept.
func (t *tail) writeTo(w io.Writer) error {
	t.mu.Lock()
	text := bytes.Clone(t.text)
	t.mu.Unlock()
	_, err := w.Write(text)
	return err
}
