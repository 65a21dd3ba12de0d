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
// that were active. Afterwards, no application streams from any listed copy that is dead.
type Demote struct {
	VBuckets []uint16 `json:"vbuckets"`
}

// Do implements [Command].
func (c Demote) Do(ctx context.Context, at Engine) (active []uint16, err error) {
	copies, err := at.VBucketStates(ctx)
	if err != nil {
		return nil, err
	}
	var dead []uint16
	for _, vb := range c.VBuckets {
		if state := copies[vb].State; state == mcbp.VBucketActive {
			active = append(active, vb)
		} else if state == mcbp.VBucketDead {
			dead = append(dead, vb)
		}
	}
	err = EachVBucket(ctx, active, func(vb uint16) (uint16, error) {
		return vb, at.SetVBucket(ctx, vb, mcbp.VBucketDead, nil)
	})
	if err != nil {
		return active, err
	}
	return active, disconnectFollowers(ctx, at, dead)
}

// ParallelVBuckets is how many vbuckets are changed at once.
const ParallelVBuckets = 32

// EachVBucket calls f for every item, up to [ParallelVBuckets] at a time. Each call returns the
// item's vbucket and an error, and the errors are collected in a *dcp.ApplyError. Once the context
// ends, EachVBucket starts no more calls, but waits for the running ones.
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

// HasShut is the answer to [Shut]. Admitted reports whether traffic was enabled before the command.
// If it was, Copies has the states of the node's vbuckets. Load is the ID to pass in [Admit.Load].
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
	// Load, if not empty, is the ID that the bucket had when its traffic was disabled. Admit fails
	// if the ID has changed, because the engine has then loaded the bucket again, and may have lost
	// writes.
	Load string `json:"load,omitempty"`
	// UUIDs has the expected UUIDs of some active vbuckets. Admit fails if one differs, because the
	// engine has then crashed, and may have lost writes. This check is a fallback for agents and
	// engines that don't support [Admit.Load].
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

// Erase deletes a node's documents of a bucket, in order to carry out a flush or a deletion of that
// bucket. The node's engine must have the bucket loaded. A flush leaves the bucket's traffic
// disabled.
type Erase struct {
	Bucket string `json:"bucket"`
	// If Delete is true, the engine also unloads the bucket once its vbuckets are erased.
	//
	// Deleted is true if the bucket has been deleted from the cluster, and false for a flush. A
	// flush recreates the vbuckets, empty and in their old states.
	//
	// Actives lists the vbuckets that may stay active after a flush. Other actives become dead.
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
		// Unlike DeleteBucket, CloseBucket first writes the new, empty copies to disk. If they were
		// missing when the bucket is next loaded, the manager would report their vbuckets as lost.
		remove = server.CloseBucket
	}
	if err = remove(ctx, c.Bucket); errors.Is(err, mcbp.StatusKeyNotFound) {
		err = nil
	}
	return result, err
}

// empty deletes all of the bucket's vbuckets on the engine. If the command is for a flush rather
// than a deletion of the bucket, it then creates them again without documents.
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
