package page

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"sync"
)

// board has the latest version of each part of the page. All viewers read the same one, each at its
// own rate: a slow one skips versions, and costs no memory.
type board struct {
	mu    sync.Mutex
	parts map[slot]part
	// version counts the changes. changed is closed at the next one.
	version uint64
	changed chan struct{}
}

// slot identifies a part: the name of its event, and a bucket if there is one part for each.
type slot struct{ event, bucket string }

type part struct {
	event   string
	data    []byte
	version uint64
}

func newBoard() *board { return &board{parts: map[slot]part{}, changed: make(chan struct{})} }

// post replaces a part, unless it is the same.
func (b *board) post(at slot, value any) {
	data := encode(value)
	b.mu.Lock()
	defer b.mu.Unlock()
	if bytes.Equal(b.parts[at].data, data) {
		return
	}
	b.version++
	b.parts[at] = part{at.event, data, b.version}
	close(b.changed)
	b.changed = make(chan struct{})
}

// keep removes the parts of all other buckets.
func (b *board) keep(buckets map[string]bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.parts, func(at slot, _ part) bool { return at.bucket != "" && !buckets[at.bucket] })
}

// since returns the parts that are newer than a version, oldest first.
func (b *board) since(version uint64) (newer []part, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range b.parts {
		if p.version > version {
			newer = append(newer, p)
		}
	}
	slices.SortFunc(newer, func(a, b part) int { return cmp.Compare(a.version, b.version) })
	return newer, b.changed
}

// encode returns one line of JSON, so no name can end an event early.
func encode(value any) []byte {
	data, err := json.Marshal(value)
	if err != nil {
		panic(err) // only our own types get here, and all of them can be encoded
	}
	return data
}
