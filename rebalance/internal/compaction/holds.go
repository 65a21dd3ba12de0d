package compaction

import (
	"context"
	"sync"
)

// holds counts the running moves of each vbucket. The zero value has none.
type holds struct {
	mu    sync.Mutex
	moves map[vbucket]int
}

type vbucket struct {
	bucket string
	vb     uint16
}

// Hold keeps compactions of a vbucket from starting until ctx ends. They would compete with its move for the disk, and rewrite a file that may be
// about to be deleted. A compaction that has already started goes on: engines allow that.
func (p *Compactor) Hold(ctx context.Context, bucket string, vb uint16) {
	at := vbucket{bucket, vb}
	p.holds.add(at, 1)
	context.AfterFunc(ctx, func() { p.holds.add(at, -1) })
}

func (h *holds) add(at vbucket, moves int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.moves == nil {
		h.moves = map[vbucket]int{}
	}
	if h.moves[at] += moves; h.moves[at] == 0 {
		delete(h.moves, at)
	}
}

func (h *holds) has(bucket string, vb uint16) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.moves[vbucket{bucket, vb}] > 0
}
