package nodes

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file keeps clients from changing a node that is being failed over while it still answers,
// and lets them in again afterwards.

const (
	// quiesceInterval is the time between two checks of a quiesced node's copies.
	quiesceInterval = 10 * time.Millisecond
	// catchUpTimeout limits the wait for replicas that keep making progress. Clients can't write
	// meanwhile.
	catchUpTimeout = 30 * time.Second
	// drainTimeout limits an [enginecmd.Drain], which takes about a millisecond for each copy.
	drainTimeout = 10 * time.Second
)

// Enough takes the current state of a node's copies, and reports whether a wait is over.
type Enough = func(context.Context, map[uint16]kv.VBucketInfo) bool

// Quiesce stops writes on a node that is about to be failed over. It then polls the state of the
// node's copies, until the given function accepts that state.
//
// Pass the returned [workercmd.Block] to [Demoter.Admit] to allow writes again. The Block is nil if
// Quiesce hasn't stopped any writes, for example because the node was already refusing clients
// after a restart.
func (d *Demoter) Quiesce(ctx context.Context, bucket, node string, enough Enough) (*workercmd.Block, error) {
	result, err := workercmd.WithTimeout(ctx, demoteTimeout, func(ctx context.Context) (enginecmd.HasShut, error) {
		if err := d.guard.Pass(ctx, quiesce, bucket, node); err != nil {
			return enginecmd.HasShut{}, err
		}
		return enginecmd.Ask(ctx, d.send, 0, node, bucket, enginecmd.Shut{})
	})
	if err != nil || !result.Admitted {
		return nil, err
	}
	// The block keeps the first reading, because a later one might be from after a restart.
	return &workercmd.Block{Load: result.Load, Copies: result.Copies}, d.await(ctx, bucket, node, enough)
}

// Drain stops the actives in block.Drained, which still take deletes and touches after
// [Demoter.Quiesce]. It then waits as that method does, even if some copies couldn't be stopped.
func (d *Demoter) Drain(ctx context.Context, bucket, node string, block workercmd.Block, enough Enough) error {
	drain := enginecmd.Drain{Load: block.Load}
	for _, vb := range block.Drained {
		drain.Actives = append(drain.Actives, vbstream.Active{VB: vb, UUID: block.Copies[vb].UUID, Seqno: block.Copies[vb].HighSeqno})
	}
	err := enginecmd.Exec(ctx, d.send, drainTimeout, node, bucket, drain)
	return errors.Join(err, d.await(ctx, bucket, node, enough))
}

func (d *Demoter) await(ctx context.Context, bucket, node string, enough Enough) error {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for {
		copies, err := enginecmd.Ask(ctx, d.send, demoteTimeout, node, bucket, enginecmd.ReadCopies{})
		if err != nil || enough(ctx, copies) {
			return err
		}
		if !timing.Sleep(ctx, quiesceInterval) {
			return ctx.Err()
		}
	}
}

// Admit lets clients write to a node again after [Demoter.Quiesce] and [Demoter.Drain]. The drained
// copies that the map still names as actives become active again.
//
// Traffic stays disabled if the engine has restarted since, or if clients could write to a copy on
// the node that the map no longer names as the active.
func (d *Demoter) Admit(ctx context.Context, bucket, node string, block workercmd.Block) error {
	doc, err := d.buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	admit := enginecmd.Admit{Own: []uint16{}, Load: block.Load, UUIDs: map[uint16]uint64{}}
	for i, chain := range doc.Map {
		if vb := uint16(i); chain.Active() == node {
			admit.Own, admit.UUIDs[vb] = append(admit.Own, vb), block.Copies[vb].UUID
		}
	}
	revive := enginecmd.Revive{Load: block.Load, Copies: map[uint16]workercmd.Stopped{}}
	for _, vb := range block.Drained {
		if doc.Map[vb].Active() == node {
			revive.Copies[vb] = workercmd.StoppedFrom(block.Copies[vb])
			delete(admit.UUIDs, vb) // it may get a new one
		}
	}
	if len(revive.Copies) > 0 {
		err = enginecmd.Exec(ctx, d.send, drainTimeout, node, bucket, revive)
	}
	return errors.Join(err, enginecmd.Exec(ctx, d.send, demoteTimeout, node, bucket, admit))
}
