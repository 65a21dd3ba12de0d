package remote

import (
	"maps"
	"reflect"
	"slices"
	"sync"
)

// notes are settings and state that an agent must have. Only the newest note of each kind is sent, and all of them again in each session.
type notes struct {
	// due signals that there may be notes to send.
	due chan struct{}

	mu     sync.Mutex
	values map[noteKey]any
	untold []noteKey
}

// noteKey identifies a kind of note: the request that carries it, and the bucket or node that it is about.
type noteKey struct{ request, about string }

func (n *notes) set(key noteKey, value any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.values == nil {
		n.values = map[noteKey]any{}
	}
	n.values[key] = value
	n.add(key)
}

// change is like set, but does nothing if the value is unchanged.
func (n *notes) change(key noteKey, value any) {
	n.mu.Lock()
	known, ok := n.values[key]
	n.mu.Unlock()
	if !ok || !reflect.DeepEqual(known, value) {
		n.set(key, value)
	}
}

// add queues a note for sending. n.mu must be held.
func (n *notes) add(key noteKey) {
	if !slices.Contains(n.untold, key) {
		n.untold = append(n.untold, key)
	}
	n.wake()
}

func (n *notes) wake() {
	select {
	case n.due <- struct{}{}:
	default:
	}
}

// forget drops a note.
func (n *notes) forget(key noteKey) { n.retain(func(k noteKey) bool { return k != key }) }

// retain drops the notes for which keep is false.
func (n *notes) retain(keep func(noteKey) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.values, func(key noteKey, _ any) bool { return !keep(key) })
	n.untold = slices.DeleteFunc(n.untold, func(key noteKey) bool { return !keep(key) })
}

// again queues all notes again.
func (n *notes) again() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for key := range n.values {
		n.add(key)
	}
}

// failed queues a note again, unless it was dropped meanwhile.
func (n *notes) failed(key noteKey) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.values[key]; ok {
		n.add(key)
	}
}

// next takes the first note that can be sent now from the queue.
func (n *notes) next(possible func(noteKey) bool) (key noteKey, value any, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i := slices.IndexFunc(n.untold, possible)
	if i < 0 {
		return noteKey{}, nil, false
	}
	key = n.untold[i]
	n.untold = slices.Delete(n.untold, i, i+1)
	return key, n.values[key], true
}
