package enginecmd

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file stops actives before it is certain that other copies will replace them, and starts
// them again if none has.

// Drain makes active copies refuse all requests, including deletes, while their replicas go on
// receiving the changes that were made until then. It leaves the copies dead.
type Drain struct {
	// Load is as in [Admit].
	Load    string            `json:"load,omitempty"`
	Actives []vbstream.Active `json:"actives"`
}

// Do implements [Command].
func (c Drain) Do(ctx context.Context, at Engine) (none None, err error) {
	if _, err := engineconn.PinIncarnation(ctx, at.KV, c.Load); err != nil {
		return none, err
	}
	conn, err := at.OpenProducer(ctx, "shearpin:drain:"+rand.Text())
	if err != nil {
		return none, err
	}
	defer kv.Abort(conn)
	defer context.AfterFunc(ctx, func() { kv.Abort(conn) })()
	return none, vbstream.NewReader(conn).Drain(c.Actives)
}

// Revive makes stopped actives active again, with the topologies that they had. It skips a copy
// whose state has been set since.
type Revive struct {
	// Load is as in [Admit].
	Load   string                       `json:"load,omitempty"`
	Copies map[uint16]workercmd.Stopped `json:"copies"`
}

// Do implements [Command].
func (c Revive) Do(ctx context.Context, at Engine) (none None, err error) {
	if at.KV, err = engineconn.PinIncarnation(ctx, at.KV, c.Load); err != nil {
		return none, err
	}
	copies, err := at.VBucketStates(ctx)
	if err != nil {
		return none, err
	}
	return none, EachVBucket(ctx, slices.Sorted(maps.Keys(c.Copies)), func(vb uint16) (uint16, error) {
		if !c.Copies[vb].Matches(copies[vb]) {
			return vb, nil
		}
		return vb, at.SetVBucket(ctx, vb, mcbp.VBucketActive, c.Copies[vb].Topology)
	})
}
