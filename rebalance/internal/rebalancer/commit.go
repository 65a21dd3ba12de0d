package rebalancer

import (
	"context"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file puts the new chains of moves into the map.

// chainsCommitted is the result of a [move.Commit].
type chainsCommitted struct {
	id  int
	vbs []uint16
	err error
}

// recording is a call of [Janitor].RecordSources. Its error is valid once done is closed.
type recording struct {
	done chan struct{}
	err  error
}

func changeOf(plan move.Plan) store.ChainChange {
	return store.ChainChange{VB: int(plan.VB), Old: plan.Old, New: plan.New}
}

// recordSources stores, in the background, the purge seqnos of the old actives from which some
// moves have built new copies. A new copy lacks the tombstones that its source has purged, but
// doesn't know that, so the manager has to remember it.
//
// Call it when the moves begin to switch, because clients would otherwise wait for it during the
// commit. The new copies are complete by then, and a takeover never rolls one back.
func (s *setProcess) recordSources(c *actors.Context, vbs []uint16) {
	r := &recording{done: make(chan struct{})}
	var changes []store.ChainChange
	for _, vb := range vbs {
		if m := s.moves[vb]; m != nil && m.recorded == nil {
			m.recorded, changes = r, append(changes, changeOf(m.plan))
		}
	}
	if len(changes) > 0 {
		c.Go(func(ctx context.Context) any {
			defer close(r.done)
			r.err = s.Janitor.RecordSources(ctx, s.bucket, changes...)
			return nil
		})
	}
}

// commit writes the moves' new chains to the map in the store, and has that map published. It first
// waits for [setProcess.recordSources].
func (s *setProcess) commit(c *actors.Context, e move.Commit) {
	result := chainsCommitted{id: e.ID}
	var changes []store.ChainChange
	publish := s.Publisher.ReplicaAdded
	for _, plan := range e.Plans {
		result.vbs, changes = append(result.vbs, plan.VB), append(changes, changeOf(plan))
		if plan.MovesActive() || len(plan.Drop) > 0 {
			publish = s.Buckets.Changed
		}
	}
	s.recordSources(c, result.vbs)
	recordings := map[*recording]bool{}
	for _, vb := range result.vbs {
		recordings[s.moves[vb].recorded] = true
	}
	c.Go(func(ctx context.Context) any {
		for r := range recordings {
			select {
			case <-r.done:
			case <-ctx.Done():
				return nil
			}
			if result.err = r.err; r.err != nil {
				return result
			}
		}
		if result.err = s.Buckets.UpdateChains(ctx, s.bucket, s.token.Epoch, changes...); result.err != nil {
			return result
		}
		publish(s.bucket)
		if err := s.Janitor.Moved(ctx, s.bucket, changes...); err != nil { // not fatal: the map is authoritative
			s.Log.Info("gaps_not_stored", "part", "move", "bucket", s.bucket, "vb", changes[0].VB, "epoch", s.token.Epoch, "err", err)
		}
		return result
	})
}
