package logqueue

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// reader calls wait before it accepts a line.
type reader struct {
	wait  func()
	lines []string
}

func (r *reader) Write(line []byte) (int, error) {
	r.wait()
	r.lines = append(r.lines, strings.TrimSpace(string(line)))
	return len(line), nil
}

func newWriter(wait func()) (*Writer, *reader) {
	r := &reader{wait: wait}
	return New(r, func(dropped int) { fmt.Fprintln(r, "dropped", dropped) }), r
}

// capacity is how many of the lines of [write] fill the queue.
const capacity = 16

func write(w *Writer, count int) (lines []string) {
	for i := range count {
		fmt.Fprintf(w, "%*d", maxQueued/capacity, i)
		lines = append(lines, fmt.Sprint(i))
	}
	return lines
}

func TestAStalledReaderIsToldWhatItHasMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume, began := make(chan struct{}), time.Now()
		w, r := newWriter(func() { <-resume })
		lines := write(w, 1+capacity+30)
		w.Flush()
		assert.Equal(t, writeTimeout+fullTimeout+stallTimeout, time.Since(began))
		close(resume)
		synctest.Wait()
		fmt.Fprintln(w, "later")
		assert.Equal(t, append(lines[:1+capacity], "dropped 30", "later"), r.lines)
	})
}

func TestAHealthyReaderNeedsNoFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, r := newWriter(func() { <-time.After(time.Millisecond) })
		lines := write(w, 3)
		assert.Equal(t, lines, r.lines)
	})
}

func TestABurstLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, r := newWriter(func() { <-time.After(2 * writeTimeout) })
		lines := write(w, 3*capacity)
		w.Flush()
		assert.Equal(t, lines, r.lines)
	})
}

func TestASlowReaderDoesNotSetThePace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		w, r := newWriter(func() { <-time.After(fullTimeout / 2) })
		lines := write(w, 1+capacity+30)
		assert.Equal(t, writeTimeout+fullTimeout, time.Since(began))
		w.Flush()
		assert.Equal(t, append(lines[:1+capacity], "dropped 30"), r.lines)
	})
}
