package nodeagent

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// eventLog numbers the agent's events, and keeps the latest for managers whose connection was interrupted.
type eventLog struct {
	mu sync.Mutex
	// lines are events as JSON. last is the number of the last one.
	lines [][]byte
	last  uint64
	// size is the total size of the lines in bytes. It is at most max, unless there is only one line.
	size, max int
	// more is closed and replaced when there are new events, or readers have to check the leader again.
	more chan struct{}
	// unflushed counts the events that were added since more was last closed.
	unflushed int
}

// maxEventBytes is how many bytes are kept. A manager that has missed more gets a [wire.Gap].
const maxEventBytes = 4 << 20

// eventsAtOnce is the maximum number of lines that a reader gets at a time.
const eventsAtOnce = 256

func newEventLog() *eventLog { return &eventLog{max: maxEventBytes, more: make(chan struct{})} }

// add gives an event the next number. It does not block. Events about the states of copies are many and not urgent, so they wait for the
// answer to the command that has caused them.
func (n *eventLog) add(e wire.Event) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.last++
	e.Number = n.last
	line, err := json.Marshal(e)
	if err != nil { // the number is already used, and readers skip unknown kinds
		line = fmt.Appendf(nil, `{"number":%d,"kind":"unreadable"}`, n.last)
	}
	line = append(line, '\n')
	n.lines = append(n.lines, line)
	n.size += len(line)
	for n.size > n.max && len(n.lines) > 1 {
		n.size -= len(n.lines[0])
		n.lines[0] = nil
		n.lines = n.lines[1:]
	}
	if n.unflushed++; e.Copy == nil || n.unflushed == eventsAtOnce {
		n.wake()
	}
}

// flush makes readers send the events that are waiting for an answer.
func (n *eventLog) flush() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.unflushed > 0 {
		n.wake()
	}
}

// wakeAll makes all readers check again whether they may go on.
func (n *eventLog) wakeAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wake()
}

func (n *eventLog) wake() {
	close(n.more)
	n.more, n.unflushed = make(chan struct{}), 0
}

// number returns the number of the last event.
func (n *eventLog) number() uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
}

// after returns the first lines after a number, if there are any, and a channel that is closed when there are more.
func (n *eventLog) after(number uint64) (lines [][]byte, more <-chan struct{}, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	first := n.last - uint64(len(n.lines)) + 1
	if number+1 < first || number > n.last {
		return nil, nil, &wire.Gap{First: first}
	}
	lines = n.lines[number+1-first:]
	return slices.Clone(lines[:min(len(lines), eventsAtOnce)]), n.more, nil
}
