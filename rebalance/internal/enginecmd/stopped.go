package enginecmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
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
	conn, err := at.OpenDCP(ctx, "shearpin:drain:"+rand.Text(), kv.Producer)
	if err != nil {
		return none, err
	}
	defer kv.Abort(conn)
	defer context.AfterFunc(ctx, func() { kv.Abort(conn) })()
	return none, vbstream.NewReader(conn).Drain(c.Actives)
}

// Revive makes stopped actives active again, with the topologies that they had. It skips a copy
// whose state has been set since.
//
// No replica has to roll back. SET_VBUCKET begins a branch at a copy's persisted seqno, so it is
// only used once all the copy's changes are on disk. Any other copy resumes its old branch, which
// needs no disk. So does an ephemeral copy, which reports nothing as persisted: engine 7.6.2 would
// begin its branch at seqno 0. But a full ephemeral bucket refuses to resume, and has no disk to
// wait for, so its copies do get a branch.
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
	var stopped, inMemory []uint16
	for _, vb := range slices.Sorted(maps.Keys(c.Copies)) {
		if dead := copies[vb]; c.Copies[vb].Matches(dead) {
			if stopped = append(stopped, vb); dead.PersistedSeqno < dead.HighSeqno {
				inMemory = append(inMemory, vb)
			}
		}
	}
	refused, failure := resume(ctx, at, inMemory)
	if failure != nil || len(refused) > 0 {
		config, err := stat.Read(ctx, at, "config", stat.BucketType)
		if err != nil {
			return none, err
		}
		if config.IsDiskless() {
			inMemory = nil
		}
	}
	return none, EachVBucket(ctx, stopped, func(vb uint16) (uint16, error) {
		if err := cmp.Or(failure, refused[vb]); err != nil && slices.Contains(inMemory, vb) {
			return vb, err
		}
		return vb, at.SetVBucket(ctx, vb, mcbp.VBucketActive, c.Copies[vb].Topology) // a resumed copy only gets its topology
	})
}

// resume calls [vbstream.Reader.Resume] for some dead copies. The engine's connection must be
// pinned.
func resume(ctx context.Context, at Engine, vbs []uint16) (refused map[uint16]error, err error) {
	if len(vbs) == 0 {
		return nil, nil
	}
	conn, err := at.OpenDCP(ctx, "shearpin:resume:"+rand.Text(), kv.Consumer)
	if err != nil {
		return nil, err
	}
	defer kv.Abort(conn)
	defer context.AfterFunc(ctx, func() { kv.Abort(conn) })()
	// Reading the logs only now also proves that the new connection hasn't reached a restarted
	// engine.
	var mu sync.Mutex
	logs := map[uint16][]kv.FailoverEntry{}
	if err := EachVBucket(ctx, vbs, func(vb uint16) (uint16, error) {
		log, err := at.FailoverLog(ctx, vb)
		mu.Lock()
		defer mu.Unlock()
		logs[vb] = log
		return vb, err
	}); err != nil {
		return nil, err
	}
	return vbstream.NewReader(conn).Resume(logs)
}
