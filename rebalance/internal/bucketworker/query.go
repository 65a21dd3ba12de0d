package bucketworker

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// query answers a [workercmd.Query].
func (w *worker) query(ctx context.Context, items bool) (any, error) {
	asked := time.Now()
	node, incarnation, err := w.nodes.main.Pin(ctx)
	if err != nil {
		return nil, err
	}
	admits, err := node.Admits(ctx)
	if err != nil {
		return nil, err
	}
	if !admits { // while the bucket is being loaded from disk, its states may still change
		if err := engineconn.WarmedUp(ctx, node); err != nil {
			return nil, err
		}
	}
	if err := w.first.note(ctx, node); err != nil {
		return nil, err
	}
	infos, status, err := w.readCopies(ctx, node, items)
	if err != nil {
		return nil, err
	}
	heard, now := w.replications.Heard(), time.Now()
	answer := w.answers.next(infos, status, func(vb uint16, complete uint64) time.Duration { return w.positions.lag(now, vb, complete) })
	answer.Admits = admits
	answer.Load = incarnation
	answer.Heard = minutesSince(heard, now)
	answer.Silent = silentSince(heard, now)
	if !admits && incarnation != "" {
		answer.Loaded, err = engineconn.LoadedSeqnos(ctx, node, infos)
	}
	w.lastPoll.Store(&poll{answer, asked})
	return answer, err
}

// poll is the answer to a query that began at the time asked.
type poll struct {
	answer workercmd.Copies
	asked  time.Time
}

// lastAnswer remembers the worker's previous answer to a [workercmd.Query], so that the next answer
// can reuse the Go maps whose content is unchanged. The agent and the manager can then recognise a
// repeated answer, and skip it: see [workercmd.Copies.Repeats]. It is safe for concurrent use.
type lastAnswer struct {
	mu     sync.Mutex
	infos  map[uint16]kv.VBucketInfo
	links  []dcp.ReplicationStatus
	answer workercmd.Copies
}

// lagFunc returns [workercmd.Copy].Lag for the replica of vb. complete is the seqno up to which the
// replica is complete.
type lagFunc func(vb uint16, complete uint64) time.Duration

// next builds the copies and streams for the next answer to a query. It reuses the parts of the
// previous answer that have not changed.
func (l *lastAnswer) next(infos map[uint16]kv.VBucketInfo, status dcp.Status, lag lagFunc) workercmd.Copies {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.infos == nil || !lists.Shared(infos, l.infos) || !lagsUnchanged(l.answer.Copies, lag) {
		l.answer.Copies = copiesOf(infos, lag)
	}
	if l.infos == nil || !sameStreams(status.Links, l.links) || !maps.Equal(status.Desired, l.answer.Wanted) {
		l.answer.Streams, l.answer.Wanted = liveStreams(status), status.Desired
	}
	l.infos, l.links = infos, status.Links
	return l.answer
}

func lagsUnchanged(copies map[uint16]workercmd.Copy, lag lagFunc) bool {
	for vb, vbCopy := range copies {
		if vbCopy.State == mcbp.VBucketReplica && vbCopy.Lag != lag(vb, vbCopy.Complete) {
			return false
		}
	}
	return true
}

func copiesOf(infos map[uint16]kv.VBucketInfo, lag lagFunc) map[uint16]workercmd.Copy {
	copies := make(map[uint16]workercmd.Copy, len(infos))
	for vb, info := range infos {
		vbCopy := workercmd.Copy{
			State: info.State, Topology: info.Topology, HighSeqno: info.HighSeqno, Complete: info.CompleteSeqno,
			HighPrepared: info.HighPreparedSeqno, Completed: info.HighCompletedSeqno,
			Visible: info.VisibleSeqno, Persisted: info.PersistedSeqno,
			UUID: info.UUID, Items: info.NumItems,
		}
		if vbCopy.State == mcbp.VBucketReplica {
			vbCopy.Lag = lag(vb, vbCopy.Complete)
		}
		copies[vb] = vbCopy
	}
	return copies
}

// readCopies returns the engine's copies, which the caller must not change, and the state of the
// replications just afterwards.
func (w *worker) readCopies(
	ctx context.Context, node engineconn.KV, items bool,
) (copies map[uint16]kv.VBucketInfo, status dcp.Status, err error) {
	if items {
		if copies, err = node.VBuckets(ctx); err == nil {
			status, err = w.replications.Status(ctx)
		}
		return copies, status, err
	}
	client, err := node.Client(ctx)
	if err != nil && !engineconn.NotOffered(err) {
		return nil, status, err
	}
	next, idle := w.idle.begin(time.Now(), client)
	if idle != nil && w.confirms(ctx, client, idle) {
		status, err = w.replications.Status(ctx)
		if err != nil {
			return nil, status, err
		}
		next.links = status.Links
		if next.follows(*idle) {
			w.idle.confirm(*idle, next.asked)
			return idle.copies, status, nil
		}
	}
	if next.copies, status, err = w.readStates(ctx, node, client); err != nil {
		return nil, status, err
	}
	next.links = status.Links
	return w.idle.record(time.Now(), next), status, nil
}

// readStates takes a full reading of the copies, and applies the corrections described in
// ephemeral.go and snapshots.go.
func (w *worker) readStates(
	ctx context.Context, node engineconn.KV, client *kv.Client,
) (copies map[uint16]kv.VBucketInfo, status dcp.Status, err error) {
	if status, err = w.replications.Status(ctx); err != nil {
		return nil, status, err
	}
	reading := w.snapshots.begin(client, status)
	if copies, err = node.VBucketStates(ctx); err != nil {
		return nil, status, err
	}
	if err := w.ephemeral.correct(ctx, client, copies); err != nil {
		return nil, status, err
	}
	if status, err = w.replications.Status(ctx); err != nil {
		return nil, status, err
	}
	w.snapshots.finish(reading, copies, status)
	return copies, status, nil
}

// confirms reports whether the engine's copies still have the same states and seqnos as in the
// earlier reading r. If the engine can't list its seqnos, confirms returns false. The caller then
// takes a full reading, which reports any error.
func (w *worker) confirms(ctx context.Context, client *kv.Client, r *reading) bool {
	listed, err := w.seqnos.list(ctx, client, mcbp.VBucketActive, mcbp.VBucketReplica)
	return err == nil && slices.Equal(listed[0], r.seqnos.active) && slices.Equal(listed[1], r.seqnos.replica)
}

// liveStreams maps each vbucket with a live stream to its producer.
func liveStreams(status dcp.Status) map[uint16]string {
	streams := map[uint16]string{}
	for _, link := range status.Links {
		for _, vb := range link.Streams {
			streams[vb] = link.Producer
		}
	}
	return streams
}

// minutesSince converts each timestamp into its age, rounded up to whole minutes. The worker uses
// it to report when each node was last heard from. Without the rounding, every reply to a query
// would differ from the previous one, even though nothing had changed.
func minutesSince(last map[string]time.Time, now time.Time) map[string]time.Duration {
	ago := make(map[string]time.Duration, len(last))
	for node, at := range last {
		ago[node] = now.Sub(at).Truncate(time.Minute) + time.Minute
	}
	return ago
}

// silentSince returns how long each node in last has sent nothing. It omits nodes that were heard
// within two seconds, because a responsive node sends a NOOP every second.
func silentSince(last map[string]time.Time, now time.Time) (ago map[string]time.Duration) {
	ago = map[string]time.Duration{}
	for node, at := range last {
		if silence := now.Sub(at); silence >= 2*time.Second {
			ago[node] = silence.Round(100 * time.Millisecond)
		}
	}
	return ago
}
