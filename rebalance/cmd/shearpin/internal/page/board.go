package page

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"sync"
)

// board holds the latest version of each part of the page. All viewers read the same board, each at
// its own rate: a slow viewer skips versions, and costs no memory.
type board struct {
	mu    sync.Mutex
	parts map[slot]part
	// version counts the changes. changed is closed at the next change.
	version uint64
	changed chan struct{}
}

// slot identifies a part of the page by the name of its event and, for per-bucket
// parts, by its bucket.
type slot struct{ event, bucket string }

type part struct {
	event   string
	data    []byte
	version uint64
}

func newBoard() *board { return &board{parts: map[slot]part{}, changed: make(chan struct{})} }

// post stores value as the part in the given slot, unless the part is unchanged.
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

// keep removes the page's per-bucket parts from the board, except for those of the given buckets.
// Parts that belong to no bucket stay.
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

// encode returns value as a single line of JSON, so that a newline in a name can't end a
// server-sent event early.
func encode(value any) []byte {
	data, err := json.Marshal(value)
	if err != nil {
		panic(err) // only our own types get here, and all of them can be encoded
	}
	return data
}
