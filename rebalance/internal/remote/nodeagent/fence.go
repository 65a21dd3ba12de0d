package nodeagent

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// fence keeps a node from serving clients while it is cut off, because the other nodes may have
// failed it over, and would then discard its writes. It sets the node's actives to dead. Normally a
// leader makes them active again: see package fence. Without one, [fence.liftAlone] does.
//
// Its methods may be called from any goroutine.
type fence struct {
	host *Host
	file *fenceFile
	// buckets has a lock for each bucket, which is held while its fenced copies are changed.
	buckets enginecmd.KeyedLock
}

func newFence(h *Host) *fence {
	path := ""
	if h.State != "" {
		path = h.State + ".fence"
	}
	return &fence{host: h, file: openFenceFile(path, h.Log)}
}

// start runs the fence for as long as a process lives. The given function returns the time since
// the leader's last heartbeat.
func (f *fence) start(c *actors.Context, leaderSilence func() time.Duration) {
	c.Go(func(ctx context.Context) any {
		f.file.keepWriting(ctx)
		return nil
	})
	c.Go(func(ctx context.Context) any {
		f.watch(ctx, leaderSilence)
		return nil
	})
}

const (
	// fenceTimeout limits one attempt to stop or revive the actives of a bucket.
	fenceTimeout = 5 * time.Second
	// witnessTimeout limits the questions to other nodes before [fence.liftAlone].
	witnessTimeout = 2 * time.Second
)

// watch fences the node whenever it lacks the proof of fence_machine.go, and lifts the fence if no
// leader does so afterwards. It runs until ctx ends.
func (f *fence) watch(ctx context.Context, leaderSilence func() time.Duration) {
	var m fenceMachine
	p := newProver(f)
	defer p.reset()
	for wait := time.Duration(0); timing.Sleep(ctx, wait); {
		record := f.file.get()
		m.after = record.Arm.After
		if wait = m.untilRound(len(record.Arm.Buckets) > 0, leaderSilence()); wait > 0 {
			p.reset()
			continue
		}
		began := timing.BootTime()
		r, newer := p.gather(ctx, record.Arm, m.probeTimeout())
		r.took = timing.BootTime().Sub(began)
		r.isReplaced = p.isReplaced(ctx, record.Arm.Nodes, newer)
		r.isPaused, r.leaderSilence = time.Now().Before(record.From), leaderSilence()
		switch m.handleRound(r) {
		case fenceNode:
			f.stopAll(ctx, record.Arm.Buckets, r)
		case liftFence:
			f.liftAlone(ctx, record.Arm.Nodes)
		case keepState:
		}
		wait = roundInterval - r.took
	}
}

// stopAll stops the node's actives in the given buckets. It is called after each round for as long
// as the node lacks the proof, so it needs no retries of its own.
func (f *fence) stopAll(ctx context.Context, buckets []string, cause round) {
	var all task.Group
	for _, bucket := range buckets {
		all.Go(func() {
			switch stopped, err := f.stop(ctx, bucket); {
			case err != nil && !engineconn.WithoutBucket(err) && ctx.Err() == nil:
				f.host.Log.Warn("node_not_fenced", "node", f.host.Node, "bucket", bucket, "err", err)
			case stopped > 0:
				f.host.Log.Warn("node_fenced", "node", f.host.Node, "bucket", bucket, "vbuckets", stopped,
					"reached_by", cause.reachedBy(), "other_nodes", len(cause.others), "replaced", cause.isReplaced)
			}
		})
	}
	all.Wait()
}

// stop sets the actives of a bucket to dead, and returns their number. It skips an engine that
// hasn't been admitted, which serves no clients until a leader has examined its copies.
func (f *fence) stop(ctx context.Context, bucket string) (stopped int, err error) {
	err = f.onEngine(ctx, bucket, func(ctx context.Context, at enginecmd.Engine, load string) error {
		if admits, err := at.Admits(ctx); err != nil || !admits {
			return err
		}
		copies, err := at.VBucketStates(ctx)
		if err != nil {
			return err
		}
		fenced := f.stillFenced(bucket, copies)
		var actives []uint16
		for vb, info := range copies {
			if info.State == mcbp.VBucketActive {
				actives, fenced[vb] = append(actives, vb), workercmd.StoppedFrom(info)
			}
		}
		if stopped = len(actives); stopped == 0 {
			return nil
		}
		// Record the copies first, because a change that times out may still be made.
		f.file.setFenced(bucket, fencedCopies{Load: load, Copies: fenced, Untouched: true})
		_, err = enginecmd.Demote{VBuckets: actives}.Do(ctx, at)
		return err
	})
	return stopped, err
}

// onEngine calls do with the bucket's lock, with a connection that can't outlast a restart of the
// engine, and with the ID of the bucket's incarnation.
func (f *fence) onEngine(ctx context.Context, bucket string, do func(ctx context.Context, at enginecmd.Engine, load string) error) error {
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	unlock, err := f.buckets.Take(ctx, bucket, "")
	if err != nil {
		return err
	}
	defer unlock()
	connection, err := f.host.dial(f.host.Node, bucket)
	if err != nil {
		return err
	}
	defer func() { _ = connection.Close() }()
	pinned, load, err := connection.Pin(ctx)
	if err != nil {
		return err
	}
	return do(ctx, enginecmd.Engine{KV: pinned}, load)
}

// stillFenced returns a bucket's fenced copies, except those whose state has been set since.
func (f *fence) stillFenced(bucket string, now map[uint16]kv.VBucketInfo) map[uint16]workercmd.Stopped {
	still := map[uint16]workercmd.Stopped{}
	for vb, stopped := range f.fenced(bucket) {
		if stopped.Matches(now[vb]) {
			still[vb] = stopped
		}
	}
	return still
}

// fenced returns the actives of a bucket that the agent has stopped. The caller must not change the
// result.
func (f *fence) fenced(bucket string) map[uint16]workercmd.Stopped {
	return f.file.get().Fenced[bucket].Copies
}

// fencedLoad returns [workercmd.Copies].FencedLoad for an answer of the bucket's worker.
func (f *fence) fencedLoad(bucket string, answer workercmd.Copies) string {
	record := f.file.get().Fenced[bucket]
	if !record.Untouched || record.Load == answer.Load {
		return ""
	}
	for vb, stopped := range record.Copies {
		if loaded := answer.Copies[vb]; !stopped.Matches(kv.VBucketInfo{State: loaded.State, UUID: loaded.UUID}) {
			return ""
		}
	}
	return record.Load
}

// fencedBuckets lists the buckets in which the agent has stopped actives.
func (f *fence) fencedBuckets() []string { return slices.Sorted(maps.Keys(f.file.get().Fenced)) }

// arm replaces the leader's order.
func (f *fence) arm(order wire.Arm) {
	order.Revision = 0 // it means nothing after a restart
	if len(order.Buckets) > 0 || len(f.file.get().Arm.Buckets) > 0 {
		f.file.edit(func(r *fenceRecord) { r.Arm, r.From = order, time.Now().Add(order.Pause) })
	}
}

var errBeingFailedOver = errors.New("the fence stays, because the bucket has been stopped on the node")

// lift answers a [wire.LiftRequest].
func (f *fence) lift(ctx context.Context, bucket string, order wire.Lift) (any, error) {
	if err := f.forget(ctx, bucket, order.Replaced); err != nil || len(f.fenced(bucket)) == 0 {
		return nil, err
	}
	return nil, f.onEngine(ctx, bucket, func(ctx context.Context, at enginecmd.Engine, load string) error {
		// A failover begins by stopping the bucket's worker. So this check refuses an order that a
		// failover has overtaken.
		if f.host.pool.Worker(bucket, f.host.Node) == nil {
			return errBeingFailedOver
		}
		record := f.file.get().Fenced[bucket]
		revive := enginecmd.Revive{Copies: map[uint16]workercmd.Stopped{}}
		for _, vb := range order.Active {
			// After a restart, a copy may be behind its replicas, so the janitor chooses the
			// active.
			if stopped, isFenced := record.Copies[vb]; isFenced && record.Load == load {
				revive.Copies[vb] = stopped
			}
		}
		if len(revive.Copies) > 0 {
			f.file.setFenced(bucket, fencedCopies{Load: record.Load, Copies: record.Copies}) // no longer untouched
		}
		if _, err := revive.Do(ctx, at); err != nil {
			return err
		}
		if err := engineconn.WarmedUp(ctx, at); err != nil { // until then, copies may be missing
			return err
		}
		copies, err := at.VBucketStates(ctx)
		if err != nil {
			return err
		}
		if still := f.stillFenced(bucket, copies); len(still) < len(record.Copies) {
			f.file.setFenced(bucket, fencedCopies{Load: record.Load, Copies: still})
			f.host.Log.Info("fence_lifted", "node", f.host.Node, "bucket", bucket, "vbuckets", len(record.Copies)-len(still))
		}
		return nil
	})
}

// awaitLift waits for a running [fence.lift] of a bucket, so that a failover finds the copies in
// their final states.
func (f *fence) awaitLift(ctx context.Context, bucket string) {
	if unlock, err := f.buckets.Take(ctx, bucket, ""); err == nil { // otherwise the failover has stopped waiting too
		unlock()
	}
}

// forget drops the record of the given copies, so that they are never revived.
func (f *fence) forget(ctx context.Context, bucket string, vbs []uint16) error {
	unlock, err := f.buckets.Take(ctx, bucket, "")
	if err != nil {
		return err
	}
	defer unlock()
	record := f.file.get().Fenced[bucket]
	copies := maps.Clone(record.Copies)
	for _, vb := range vbs {
		delete(copies, vb)
	}
	if len(copies) < len(record.Copies) {
		f.file.setFenced(bucket, fencedCopies{Load: record.Load, Copies: copies})
	}
	return nil
}
