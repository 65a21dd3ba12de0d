package enginecmd

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
)

// Demote sets the listed copies to dead if they are active. The answer lists the copies
// that were active.
type Demote struct {
	VBuckets []uint16 `json:"vbuckets"`
}

// Do implements [Command].
func (c Demote) Do(ctx context.Context, at Engine) (active []uint16, err error) {
	copies, err := at.VBucketStates(ctx)
	if err != nil {
		return nil, err
	}
	for _, vb := range c.VBuckets {
		if copies[vb].State == mcbp.VBucketActive {
			active = append(active, vb)
		}
	}
	return active, EachVBucket(ctx, active, func(vb uint16) (uint16, error) {
		return vb, at.SetVBucket(ctx, vb, mcbp.VBucketDead, nil)
	})
}

// ParallelVBuckets is how many vbuckets are changed at once.
const ParallelVBuckets = 32

// EachVBucket calls f for every item, up to [ParallelVBuckets] at a time, until fence ends. It
// returns failures as a *dcp.ApplyError.
func EachVBucket[T any](fence context.Context, items []T, f func(T) (uint16, error)) error {
	var (
		group  task.ErrGroup
		mu     sync.Mutex
		failed = map[uint16]error{}
	)
	group.SetLimit(ParallelVBuckets)
	for _, item := range items {
		group.Go(func() error {
			if fence.Err() != nil {
				return context.Cause(fence)
			}
			if vb, err := f(item); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failed[vb] = err
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if len(failed) > 0 {
		return &dcp.ApplyError{ByVB: failed}
	}
	return nil
}

// Shut disables traffic: the engine refuses writes, though not reads, deletes and touches. It has
// no effect if traffic is already disabled, as it is after a restart.
type Shut struct{}

// HasShut is the answer to [Shut]. It reports whether clients were admitted before the command and,
// if they were, the bucket's incarnation and copies.
type HasShut struct {
	Load     string                    `json:"load,omitempty"`
	Admitted bool                      `json:"admitted,omitempty"`
	Copies   map[uint16]kv.VBucketInfo `json:"copies"`
}

// Do implements [Command].
func (Shut) Do(ctx context.Context, at Engine) (result HasShut, err error) {
	if at.KV, result.Load, err = at.Pin(ctx); err != nil {
		return result, err
	}
	if result.Admitted, err = at.Admits(ctx); err != nil || !result.Admitted {
		return result, err
	}
	if err := at.DisableTraffic(ctx); err != nil {
		return HasShut{}, err
	}
	result.Copies, _ = at.VBucketStates(ctx) // an error would hide that clients are now refused
	return result, nil
}

// Admit enables traffic, which admits clients.
type Admit struct {
	// Own lists the vbuckets that should be active on this node. The command fails if the node has
	// any other active or pending copy, because clients could write to that copy. If Own is nil,
	// nothing is checked.
	Own []uint16 `json:"own"`
	// Load guards against a restart between disabling traffic and enabling it again. Each load of
	// the bucket from disk has its own ID, and the command fails unless the current ID is this one.
	// If Load is empty, the ID isn't checked.
	Load string `json:"load,omitempty"`
	// UUIDs has the expected vbucket UUIDs for some of the actives in Own. The command fails if one
	// differs, because the engine must have crashed. This check works even with agents or engines
	// for which the check of Load doesn't.
	UUIDs map[uint16]uint64 `json:"uuids,omitempty"`
}

// errStillActive means that clients could write to a copy that has been replaced.
var errStillActive = errors.New("the node might accept writes for vbuckets that are active on other nodes")

// Do implements [Command].
func (c Admit) Do(ctx context.Context, at Engine) (none None, err error) {
	if at.KV, err = engineconn.PinIncarnation(ctx, at.KV, c.Load); err != nil {
		return none, err
	}
	if c.Own != nil {
		copies, err := at.VBucketStates(ctx)
		if err != nil {
			return none, err
		}
		for vb, info := range copies {
			if (info.State == mcbp.VBucketActive || info.State == mcbp.VBucketPending) && !slices.Contains(c.Own, vb) {
				return none, errStillActive
			}
			if uuid, known := c.UUIDs[vb]; known && info.State == mcbp.VBucketActive && info.UUID != uuid {
				return none, engineconn.ErrRestarted
			}
		}
	}
	return none, at.EnableTraffic(ctx)
}

// Erase deletes the documents of a bucket that was flushed or deleted. The bucket must be loaded.
// Clients are not admitted afterwards.
type Erase struct {
	Bucket string `json:"bucket"`
	// These fields say what happens once the copies have been deleted:
	//
	//   - If Delete is set, the bucket is also removed from this engine.
	//   - If Deleted is set, the bucket has been deleted from the cluster, so its copies stay
	//     deleted. Otherwise the bucket was flushed, and the copies are created again, empty and in
	//     their old states.
	//   - Actives lists the vbuckets that may be active again after a flush. Any other copy that
	//     was active becomes dead.
	Delete  bool     `json:"delete,omitempty"`
	Deleted bool     `json:"deleted,omitempty"`
	Actives []uint16 `json:"actives,omitempty"`
}

// Erased is the answer to [Erase].
type Erased struct {
	Copies int `json:"copies"`
	// Admitted means that the bucket was admitting clients before the erasure, so the caller has to
	// admit them again with [Admit]. Load identifies the bucket's incarnation (one load of it from
	// disk), and should be passed to that command.
	Admitted bool   `json:"admitted,omitempty"`
	Load     string `json:"load,omitempty"`
}

// Do implements [Command].
func (c Erase) Do(ctx context.Context, at Engine) (result Erased, err error) {
	if result, err = c.empty(ctx, at); err != nil || !c.Delete {
		return result, err
	}
	server, err := at.Server()
	if err != nil {
		return result, err
	}
	remove := server.DeleteBucket
	if !c.Deleted && result.Copies > 0 {
		// The new, empty copies must reach the disk. If they were missing when the bucket is next
		// loaded, the manager would report their vbuckets as lost.
		remove = server.CloseBucket
	}
	if err = remove(ctx, c.Bucket); errors.Is(err, mcbp.StatusKeyNotFound) {
		err = nil
	}
	return result, err
}

// empty deletes all copies. Copies of a flushed bucket are created again in the same state, without
// documents.
func (c Erase) empty(ctx context.Context, at Engine) (result Erased, err error) {
	if at.KV, result.Load, err = at.Pin(ctx); err != nil {
		return result, err
	}
	if !c.Deleted {
		if result.Admitted, err = at.Admits(ctx); err != nil {
			return result, err
		}
		if result.Admitted {
			if err := at.DisableTraffic(ctx); err != nil {
				return result, err
			}
		}
	}
	copies, err := at.VBucketStates(ctx)
	if err != nil {
		return result, err
	}
	// Ignore a missing privilege: without it, no snapshots can have been created.
	if _, err := (ReleaseSnapshots{}).Do(ctx, at); err != nil && !errors.Is(err, mcbp.StatusNoAccess) {
		return result, err
	}
	result.Copies = len(copies)
	return result, EachVBucket(ctx, slices.Sorted(maps.Keys(copies)), func(vb uint16) (uint16, error) {
		if err := at.DeleteVBucket(ctx, vb); err != nil || c.Deleted {
			return vb, err
		}
		was := copies[vb]
		if was.State == mcbp.VBucketActive && !slices.Contains(c.Actives, vb) { // another node took over while this one was away
			was.State, was.Topology = mcbp.VBucketDead, nil
		}
		return vb, at.SetVBucket(ctx, vb, was.State, was.Topology)
	})
}
