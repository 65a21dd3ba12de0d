package nodeagent

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// eventLog numbers the agent's events, and keeps the latest for managers whose connection was
// interrupted.
type eventLog struct {
	mu sync.Mutex
	// lines are events as JSON. last is the number of the last one.
	lines [][]byte
	last  uint64
	// size is the total size of the lines in bytes. It is at most max, unless there is
	// only one line.
	size, max int
	// The channel more wakes up the goroutines that stream events to managers. It is closed and
	// replaced when there are new events, and when the leading manager may have changed.
	more chan struct{}
	// unflushed is the number of events that have been added since the readers were last woken up.
	unflushed int
}

// maxEventBytes is the total size of the latest events that an [eventLog] keeps. A manager that
// asks for events that have already been dropped gets a [wire.Gap].
const maxEventBytes = 4 << 20

// eventsAtOnce is the maximum number of lines that a reader gets at a time.
const eventsAtOnce = 256

func newEventLog() *eventLog { return &eventLog{max: maxEventBytes, more: make(chan struct{})} }

// add appends an event with the next number, and wakes up the goroutines that stream events to
// managers. It does not block. Events about the states of copies are frequent and not urgent, so
// for those the wake-up is left to [eventLog.flush].
func (l *eventLog) add(e wire.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	e.Number = l.last
	line, err := json.Marshal(e)
	if err != nil { // the number is already used, and readers skip unknown kinds
		line = fmt.Appendf(nil, `{"number":%d,"kind":"unreadable"}`, l.last)
	}
	line = append(line, '\n')
	l.lines = append(l.lines, line)
	l.size += len(line)
	for l.size > l.max && len(l.lines) > 1 {
		l.size -= len(l.lines[0])
		l.lines[0] = nil
		l.lines = l.lines[1:]
	}
	l.unflushed++
	if e.Copy == nil || l.unflushed == eventsAtOnce {
		l.wake()
	}
}

// flush wakes up the readers if there are events that they haven't been told about. Those exist
// because [eventLog.add] doesn't wake them for events that aren't urgent.
func (l *eventLog) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unflushed > 0 {
		l.wake()
	}
}

// wakeAll makes all readers check again whether they may continue.
func (l *eventLog) wakeAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wake()
}

func (l *eventLog) wake() {
	close(l.more)
	l.more, l.unflushed = make(chan struct{}), 0
}

// number returns the number of the last event.
func (l *eventLog) number() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

// after returns the first batch of lines that follow the given event number, if there are any, and
// a channel that is closed when there are more.
func (l *eventLog) after(number uint64) (lines [][]byte, more <-chan struct{}, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := l.last - uint64(len(l.lines)) + 1
	if number+1 < first || number > l.last {
		return nil, nil, &wire.Gap{First: first}
	}
	lines = l.lines[number+1-first:]
	return slices.Clone(lines[:min(len(lines), eventsAtOnce)]), l.more, nil
}
