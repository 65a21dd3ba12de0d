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

// slot identifies one independently updated part of the web page. The event field is the name of
// the server-sent event that carries the part. The bucket field is only set for parts that exist
// once per bucket.
type slot struct{ event, bucket string }

type part struct {
	event   string
	data    []byte
	version uint64
}

func newBoard() *board { return &board{parts: map[slot]part{}, changed: make(chan struct{})} }

// post stores new content for one part of the page, and wakes up the viewers. It does nothing if
// the content hasn't changed.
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

// keep discards the parts of the page that belong to deleted buckets. It must be given the set of
// buckets that still exist.
func (b *board) keep(buckets map[string]bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.parts, func(at slot, _ part) bool { return at.bucket != "" && !buckets[at.bucket] })
}

// since returns the parts of the page that have changed after the given version of the board,
// oldest change first. The returned channel is closed at the next change.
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
