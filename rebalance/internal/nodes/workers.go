package nodes

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Workers sends commands to the workers of all buckets. It refuses to use a node whose KV engine
// belongs to another cluster.
type Workers struct {
	members       *catalog.Members
	router        *Router
	health        *health.Monitor
	guard         *Guard
	beforeClients func(ctx context.Context, node string) error
	toWatcher     func(msg any)
	limits        *cluster.Limits
	log           *slog.Logger
}

// Start starts the missing workers of a bucket. One that fails does not stop the others.
func (w *Workers) Start(ctx context.Context, bucket string, servers []string) error {
	failed := engineconn.Failed{}
	for _, node := range servers {
		if err := w.StartOn(ctx, bucket, node); err != nil {
			failed[node] = err
		}
	}
	return engineconn.NodesError("starting", failed)
}

// StartOn starts the worker of a bucket on a node unless it is already running or the guard refuses
// the node.
func (w *Workers) StartOn(ctx context.Context, bucket, node string) error {
	if w.guard.Problem(startAgent, bucket, node) != nil {
		return nil //nolint:nilerr // a command to the worker fails with the guard's reason
	}
	if _, err := w.members.Require(node); err != nil {
		return err
	}
	if err := w.router.Start(ctx, bucket, node); err != nil {
		return err
	}
	w.toWatcher(watchNode{bucket, node})
	return nil
}

// Stop ends the worker of a bucket on a node, if it runs. It closes the connections without sending
// the node anything.
func (w *Workers) Stop(ctx context.Context, bucket, node string) error {
	if err := w.StopOn(ctx, bucket, node); err != nil {
		return &cluster.NodeError{Node: node, Err: err}
	}
	return nil
}

// StopOn is like [Workers.Stop], but doesn't wrap its error in one that names the node. Stopping
// the worker also ends all replications of the bucket into the node.
func (w *Workers) StopOn(ctx context.Context, bucket, node string) error {
	w.toWatcher(forgetNode{bucket, node})
	_, err := w.router.Stop(ctx, bucket, node)
	return err
}

// Renew restarts the worker that runs a bucket's replications into a node, which ends those
// replications. If there was no worker, it starts none. For each vbucket, it returns the highest
// seqno up to which the old replications may have acknowledged durable writes.
//
// The timeout only applies to ending the replications. The new worker is started even if ending
// them fails.
func (w *Workers) Renew(ctx context.Context, timeout time.Duration, bucket, node string) (workercmd.Confirmed, error) {
	started := slices.Contains(w.router.Buckets(node), bucket)
	confirmed, err := workercmd.WithTimeout(ctx, timeout, func(ctx context.Context) (workercmd.Confirmed, error) {
		return w.router.Stop(ctx, bucket, node)
	})
	if started {
		err = errors.Join(err, w.StartOn(ctx, bucket, node))
	}
	return confirmed, err
}

// renewRemote ends a bucket's replications into a node by calling [Workers.Renew], if the node has
// a remote agent. Such an agent may have missed an earlier request to stop, and still be
// replicating.
func (w *Workers) renewRemote(ctx context.Context, bucket, node string) error {
	if _, remote := w.members.AgentOf(node); !remote {
		return nil
	}
	_, err := w.Renew(ctx, w.limits.Replication.ShutTime(), bucket, node)
	return err
}

// StopForeign stops the workers on servers whose KV engine is not ours.
func (w *Workers) StopForeign(ctx context.Context, docs []store.BucketDoc) {
	for _, doc := range docs {
		for _, node := range doc.Servers {
			if w.guard.Problem(startAgent, doc.Name, node) != nil {
				_ = w.Stop(ctx, doc.Name, node) // it only fails if the worker is being stopped already
			}
		}
	}
}

// Drop ends the worker on a node that has left the bucket. Its streams are closed first.
func (w *Workers) Drop(ctx context.Context, bucket, node string) error {
	if _, err := w.Ask(ctx, w.limits.Replication.ShutTime(), bucket, node, workercmd.EndReplications{}); err != nil {
		w.log.With("part", "agent", "bucket", bucket, "node", node).Info("agent_shut_failed", "err", err)
	}
	return w.Stop(ctx, bucket, node)
}

// answerMargin is how much longer the caller's timeout is than the worker's. If a node does not
// respond, the worker's error is more informative than the caller's timeout, so it must arrive
// first.
const answerMargin = 2 * time.Second

// Ask sends a command to a worker and waits for the answer. If the worker's own timeout for the
// command is longer than the argument timeout, the worker's timeout applies. Ask returns early if
// the node is down. Even then, the worker keeps waiting for the changes that it has already
// requested from the node. Do not call Ask from a process.
func (w *Workers) Ask(ctx context.Context, timeout time.Duration, bucket, node string, r workercmd.Command) (any, error) {
	if err := w.guard.passToWorker(ctx, bucket, node, r); err != nil {
		return nil, err
	}
	ctx, done := w.health.While(ctx, node)
	defer done()
	_, admits := r.(workercmd.EnableTraffic)
	if admits {
		if err := w.beforeClients(ctx, node); err != nil {
			return nil, err
		}
	}
	timeout = max(timeout, w.router.Limit(r)) + answerMargin
	member, _ := w.members.Get(node)
	return workercmd.WithTimeout(ctx, timeout, func(ctx context.Context) (any, error) {
		answer, err := actors.Call[workercmd.Answer](ctx, w.router.Worker(bucket, node), r)
		if down, ok := errors.AsType[*cluster.NodeDownError](err); ok {
			return nil, down // omit the name of the called process
		}
		if err != nil {
			return nil, err
		}
		if admits && answer.Err == nil {
			w.toWatcher(clientsLetIn{bucket, node})
		}
		if copies, ok := answer.Value.(workercmd.Copies); ok {
			copies.Addr = member.Addr
			answer.Value = copies
		}
		if prepare, ok := r.(workercmd.Prepare); ok && answer.Err == nil {
			return answer.Value, w.endOldStreams(ctx, bucket, node, prepare.Epoch)
		}
		return answer.Value, PublicError(answer.Err)
	})
}

// PublicError turns a worker's error into its public type.
func PublicError(err error) error {
	var active *bucketworker.ActiveCopy
	if !errors.As(err, &active) {
		return err
	}
	var several *dcp.ApplyError
	if !errors.As(err, &several) {
		return &cluster.ActiveCopy{VB: active.VB}
	}
	byVB := make(map[uint16]error, len(several.ByVB))
	for vb, one := range several.ByVB {
		byVB[vb] = PublicError(one)
	}
	return &dcp.ApplyError{ByVB: byVB}
}

// Prepare makes the bucket's workers on nodes accept an epoch. It returns the set of nodes whose
// workers have accepted it.
func (w *Workers) Prepare(ctx context.Context, bucket string, nodes []string, epoch uint64) (map[string]struct{}, error) {
	return engineconn.OnNodes(nodes, "preparing", func(node string) (struct{}, error) {
		_, err := w.Ask(ctx, w.limits.Prepare, bucket, node, workercmd.Prepare{Epoch: epoch})
		return struct{}{}, err
	})
}

// Release ends an operation's control of a bucket's streams on the given nodes, and hands the
// streams back to the replication manager. owner is the operation's fencing token.
func (w *Workers) Release(ctx context.Context, bucket string, nodes []string, owner workercmd.Token) error {
	_, err := engineconn.OnNodes(nodes, "releasing", func(node string) (any, error) {
		return w.Ask(ctx, w.limits.Prepare, bucket, node, workercmd.Release{Token: owner})
	})
	return err
}

// Query asks the workers of a bucket for their copies and streams.
func (w *Workers) Query(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error) {
	return w.queryAll(ctx, bucket, nodes, workercmd.Query{})
}

// Replication returns the state of the DCP stream that feeds a node's copy of a vbucket. It returns
// the zero value if the bucket has no worker on that node.
func (w *Workers) Replication(ctx context.Context, timeout time.Duration, bucket, node string, vb uint16) (workercmd.Replication, error) {
	if w.router.Worker(bucket, node) == nil {
		return workercmd.Replication{}, nil
	}
	value, err := w.Ask(ctx, timeout, bucket, node, workercmd.ReadReplication{VB: vb})
	stream, _ := value.(workercmd.Replication)
	return stream, err
}

// QueryWithItems is Query, but also counts the documents of each copy, which is
// expensive for the nodes.
func (w *Workers) QueryWithItems(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error) {
	return w.queryAll(ctx, bucket, nodes, workercmd.Query{Items: true})
}

func (w *Workers) queryAll(ctx context.Context, bucket string, nodes []string, q workercmd.Query) (map[string]workercmd.Copies, error) {
	return engineconn.OnNodes(nodes, "query", func(node string) (workercmd.Copies, error) {
		value, err := w.Ask(ctx, w.limits.Query, bucket, node, q)
		answer, ok := value.(workercmd.Copies)
		if err == nil && !ok {
			err = engineconn.ErrWrongAnswer
		}
		return answer, err
	})
}

// FurthestBehind measures the progress of the copies that moves are building. The map wanted lists
// the vbuckets of those copies, by node. For each vbucket, the result has the lowest seqnos among
// its new copies, where a copy that doesn't exist yet counts as 0.
//
// A vbucket is left out if the node of one of its new copies doesn't answer, because that copy's
// seqnos are then unknown.
func (w *Workers) FurthestBehind(ctx context.Context, bucket string, wanted map[string][]uint16) map[uint16]workercmd.Seqnos {
	answers, _ := w.Query(ctx, bucket, slices.Sorted(maps.Keys(wanted)))
	least, unknown := map[uint16]workercmd.Seqnos{}, map[uint16]bool{}
	for node, vbs := range wanted {
		answer, answered := answers[node]
		for _, vb := range vbs {
			if !answered {
				unknown[vb] = true
				continue
			}
			seqnos := workercmd.Seqnos{High: answer.Copies[vb].HighSeqno, Persisted: answer.Copies[vb].Persisted}
			if known, ok := least[vb]; ok {
				seqnos = workercmd.Seqnos{High: min(seqnos.High, known.High), Persisted: min(seqnos.Persisted, known.Persisted)}
			}
			least[vb] = seqnos
		}
	}
	for vb := range unknown {
		delete(least, vb)
	}
	return least
}

// endOldStreams closes a node's incoming streams from producers whose addresses have changed. Such
// a stream may still lead to the engine at the old address, and a replica could acknowledge that
// engine's writes.
//
// It runs as the last step of [workercmd.Prepare]. If it fails, so does the command, and the
// janitor admits no clients to any vbucket that has a copy on the node.
func (w *Workers) endOldStreams(ctx context.Context, bucket, node string, epoch uint64) error {
	before := w.members.Latest()
	old := before.OldStreams[bucket]
	if !slices.Contains(old.Consumers, node) {
		return nil
	}
	if _, remote := w.members.AgentOf(node); remote { // otherwise it might connect to the old addresses again
		if err := w.router.Remote.Call(ctx, node, wire.DirectoryRequest, "", w.members.Directory(), nil); err != nil {
			return err
		}
	}
	if _, err := w.Ask(ctx, 0, bucket, node,
		workercmd.EndStreams{Epoch: epoch, Producers: old.Producers}); err != nil {
		return err
	}
	return w.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		if !slices.Equal(doc.Members, before.Members) { // a node may have moved again
			return nil
		}
		old := doc.OldStreams[bucket]
		old.Consumers = lists.Exclude(old.Consumers, node)
		doc.OldStreams = maps.Clone(doc.OldStreams)
		if len(old.Consumers) > 0 {
			doc.OldStreams[bucket] = old
		} else {
			delete(doc.OldStreams, bucket)
		}
		return nil
	})
}
