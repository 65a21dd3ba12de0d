// Package trace writes what happened, and exactly when, as JSON lines: one per log record.
//
// Every line has the keys t_ns (the monotonic nanoseconds since the trace began), level and event;
// the other keys are the record's attributes. Timestamps within one trace can be subtracted from
// each other, even if the wall clock has changed. A record is timestamped when it is created and
// written a moment later, so lines of different goroutines may be out of order: sort by t_ns before
// drawing conclusions.
package trace

import (
	"bufio"
	"cmp"
	"context"
	"encoding"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"
)

// Trace receives the records of one run. Create it with [New] and end it with Close; its handler is
// safe for concurrent use.
type Trace struct {
	start time.Time
	*lineWriter
}

// New starts a trace at start, which must have a monotonic clock reading, as time.Now returns it.
// If w is an io.Closer, Close closes it.
func New(w io.Writer, start time.Time) *Trace {
	return &Trace{start: start, lineWriter: &lineWriter{w: w, buf: bufio.NewWriterSize(w, bufferSize)}}
}

// Handler writes records to the trace, from slog.LevelDebug up.
func (t *Trace) Handler() slog.Handler {
	return &handler{
		start: t.start,
		Handler: slog.NewJSONHandler(t.lineWriter, &slog.HandlerOptions{
			Level:       slog.LevelDebug,
			ReplaceAttr: rename,
		}),
	}
}

// handler wraps the JSON handler, and replaces each record's time with the time since the trace
// began, which [rename] later prints in nanoseconds. The subtraction must happen here, because it
// needs the monotonic clock reading, and the JSON handler strips that.
type handler struct {
	start time.Time
	slog.Handler
}

func (h *handler) Handle(ctx context.Context, r slog.Record) error {
	r.Time = time.Unix(0, int64(r.Time.Sub(h.start)))
	return h.Handler.Handle(ctx, r)
}

func (h *handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &handler{start: h.start, Handler: h.Handler.WithAttrs(attrs)}
}

func (h *handler) WithGroup(name string) slog.Handler {
	return &handler{start: h.start, Handler: h.Handler.WithGroup(name)}
}

// rename replaces the JSON handler's built-in keys with the trace's names for them. It also prints
// values that have a String method, such as opaques and end reasons, as text instead of as numbers.
func rename(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 {
		switch {
		case a.Key == slog.TimeKey && a.Value.Kind() == slog.KindTime:
			return slog.Int64("t_ns", a.Value.Time().UnixNano())
		case a.Key == slog.MessageKey:
			return slog.Attr{Key: "event", Value: a.Value}
		}
	}
	if a.Value.Kind() != slog.KindAny {
		return a
	}
	switch v := a.Value.Any().(type) {
	case error, json.Marshaler, encoding.TextMarshaler:
		return a
	case fmt.Stringer:
		return slog.String(a.Key, v.String())
	}
	return a
}

const (
	// bufferSize bounds the text waiting to be written, in bytes.
	bufferSize = 256 << 10
	// flushAfter is the longest that a line stays buffered, so that only the latest lines are
	// missing for someone who tails the file, or reads it after the process was killed.
	flushAfter = 200 * time.Millisecond
)

// lineWriter is a buffered writer that flushes itself. After an error it drops everything: losing
// the trace must not disturb the program. Safe for concurrent use.
type lineWriter struct {
	mu  sync.Mutex
	w   io.Writer
	buf *bufio.Writer // keeps its first error
	// flushTimer flushes the buffer once its oldest line has waited for flushAfter.
	flushTimer *time.Timer
	closed     bool
	// err is the result of Close.
	err error
}

// Write writes one whole line.
func (l *lineWriter) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return len(line), nil
	}
	if l.flushTimer == nil {
		l.flushTimer = time.AfterFunc(flushAfter, func() { _ = l.Flush() }) // Close returns the error
	}
	_, _ = l.buf.Write(line) // Close returns the error
	return len(line), nil
}

// Flush writes out what is buffered and returns the first error so far.
func (l *lineWriter) Flush() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.flush()
}

func (l *lineWriter) flush() error {
	if l.flushTimer != nil {
		l.flushTimer.Stop()
		l.flushTimer = nil
	}
	if l.closed {
		return l.err
	}
	return l.buf.Flush()
}

// Close flushes the trace and returns the first error of the whole run, so that an incomplete trace
// does not pass for a complete one. Later records are dropped.
func (l *lineWriter) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return l.err
	}
	l.err, l.closed = l.flush(), true
	if c, ok := l.w.(io.Closer); ok {
		l.err = cmp.Or(l.err, c.Close())
	}
	return l.err
}
