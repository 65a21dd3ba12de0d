package compaction

import (
	"context"
	"sync"
)

// holds counts the reasons not to start compactions. The zero value has none.
type holds struct {
	mu     sync.Mutex
	counts map[held]int
}

// held is either a vbucket of a bucket, or a node.
type held struct {
	bucket string
	vb     uint16
	node   string
}

// Hold prevents compactions of a vbucket from starting until release is called or ctx ends. They
// would compete with the vbucket's move for the disk, and rewrite a file that may be about to be
// deleted. A compaction that has already started continues, because engines allow one during a
// move.
func (c *Compactor) Hold(ctx context.Context, bucket string, vb uint16) (release func()) {
	return c.hold(ctx, held{bucket: bucket, vb: vb})
}

// HoldNodes is like [Compactor.Hold] for all files on some nodes, while a move waits for their
// disks. It has no effect on a node that is short of disk space.
func (c *Compactor) HoldNodes(ctx context.Context, nodes []string) (release func()) {
	var all []held
	for _, node := range nodes {
		all = append(all, held{node: node})
	}
	return c.hold(ctx, all...)
}

func (c *Compactor) hold(ctx context.Context, all ...held) (release func()) {
	c.holds.add(all, 1)
	stop := context.AfterFunc(ctx, func() { c.holds.add(all, -1) })
	return func() {
		if stop() {
			c.holds.add(all, -1)
		}
	}
}

func (h *holds) add(all []held, count int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.counts == nil {
		h.counts = map[held]int{}
	}
	for _, what := range all {
		if h.counts[what] += count; h.counts[what] == 0 {
			delete(h.counts, what)
		}
	}
}

func (h *holds) has(what held) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.counts[what] > 0
}
