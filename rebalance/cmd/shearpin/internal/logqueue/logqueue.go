// Package logqueue keeps a service working while the reader of its output stalls, as a container's
// log driver can.
package logqueue

import (
	"bytes"
	"io"
	"sync"
	"time"
)

const (
	// maxQueued is the size of the backlog, in bytes, at which the queue is full.
	maxQueued = 4 << 20
	// writeTimeout is how long Write waits for its line to reach the output, if no other lines are
	// queued. Thanks to this wait, a crash right after Write loses no line, as long as the program
	// that reads the output keeps up.
	writeTimeout = 10 * time.Millisecond
	// fullTimeout is how long a reader gets to catch up with a burst, before lines are dropped.
	fullTimeout = 500 * time.Millisecond
	// A flush ends after stallTimeout without progress, and after flushTimeout in any case.
	stallTimeout = time.Second
	flushTimeout = 10 * time.Second
)

// Writer queues lines, and writes them in order to an underlying writer. Once the queue is full, it
// drops new lines until the reader of the output has caught up. Its methods may be called from any
// goroutine.
//
// A background goroutine does the writing. It only runs while there are queued lines, so a Writer
// doesn't have to be closed.
type Writer struct {
	out    io.Writer
	report func(dropped int)

	mu    sync.Mutex
	lines [][]byte
	// The field queued is the total size of w.lines, in bytes. The field taken counts the lines
	// that have been taken from the queue to be written. The field dropped counts the lines that
	// were discarded since the last call of w.report.
	queued, taken, dropped int
	// drained is closed when the background goroutine has emptied the queue and exits. It is nil
	// while that goroutine isn't running.
	drained chan struct{}
}

// New returns a writer for out. After lines have been dropped, the function report is called with
// their number, at the point in the output where they are missing. It may write to out.
func New(out io.Writer, report func(dropped int)) *Writer { return &Writer{out: out, report: report} }

// Write takes one line, and never fails.
func (w *Writer) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isFull := w.queued >= maxQueued
	if isFull && w.dropped == 0 {
		w.await(fullTimeout)
		// Treat the queue as full until half of it is free again. Otherwise a slow reader would
		// make Write block every few lines.
		isFull = w.queued > maxQueued/2
	}
	if isFull || w.dropped > 0 {
		w.dropped++
		return len(line), nil
	}
	w.lines = append(w.lines, bytes.Clone(line))
	w.queued += len(line)
	if w.drained == nil {
		w.drained = make(chan struct{})
		go w.drain()
		w.await(writeTimeout)
	}
	return len(line), nil
}

// Flush waits until all lines are written, unless the reader stalls. Call it before an exit.
func (w *Writer) Flush() {
	w.mu.Lock()
	defer w.mu.Unlock()
	deadline := time.Now().Add(flushTimeout)
	for before := -1; w.drained != nil && w.taken > before && time.Now().Before(deadline); {
		before = w.taken
		w.await(stallTimeout)
	}
}

// await waits until the queue is empty, or the timeout expires. The caller must hold w.mu, which
// await releases while it waits.
func (w *Writer) await(timeout time.Duration) {
	drained := w.drained
	w.unlocked(func() {
		select {
		case <-drained:
		case <-time.After(timeout):
		}
	})
}

func (w *Writer) unlocked(f func()) {
	w.mu.Unlock()
	defer w.mu.Lock()
	f()
}

func (w *Writer) drain() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.lines) > 0 || w.dropped > 0 {
		if dropped := w.dropped; len(w.lines) == 0 {
			w.dropped = 0
			w.unlocked(func() { w.report(dropped) })
			continue
		}
		line := w.lines[0]
		w.lines[0], w.lines = nil, w.lines[1:]
		w.queued -= len(line)
		w.taken++
		w.unlocked(func() { _, _ = w.out.Write(line) }) // there is nowhere to report an error
	}
	close(w.drained)
	w.lines, w.drained = nil, nil
}
