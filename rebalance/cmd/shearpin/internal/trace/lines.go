package trace

import (
	"bufio"
	"io"
	"sync"
	"time"
)

const (
	// bufferSize bounds the text waiting to be written, in bytes.
	bufferSize = 256 << 10
	// flushAfter bounds the age of a buffered line, so that whoever follows the file, or finds it after a kill, misses
	// only the last moment.
	flushAfter = 200 * time.Millisecond
)

// lines is a buffered writer that flushes itself. After an error it drops everything: losing the trace must not disturb the
// program. Safe for concurrent use.
type lines struct {
	mu  sync.Mutex
	w   io.Writer
	buf *bufio.Writer // keeps its first error
	// soon flushes the oldest buffered line.
	soon   *time.Timer
	closed bool
	// err is the result of Close.
	err error
}

func newLines(w io.Writer) *lines { return &lines{w: w, buf: bufio.NewWriterSize(w, bufferSize)} }

// Write writes one whole line.
func (l *lines) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return len(line), nil
	}
	if l.soon == nil {
		l.soon = time.AfterFunc(flushAfter, func() { _ = l.Flush() }) // Close returns the error
	}
	_, _ = l.buf.Write(line) // Close returns the error
	return len(line), nil
}

func (l *lines) Flush() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.flush()
}

func (l *lines) flush() error {
	if l.soon != nil {
		l.soon.Stop()
		l.soon = nil
	}
	if l.closed {
		return l.err
	}
	return l.buf.Flush()
}

func (l *lines) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return l.err
	}
	l.err, l.closed = l.flush(), true
	if c, ok := l.w.(io.Closer); ok {
		if err := c.Close(); l.err == nil {
			l.err = err
		}
	}
	return l.err
}
