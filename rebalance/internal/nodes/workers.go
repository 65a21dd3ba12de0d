package nodes

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Workers sends commands to the workers of all buckets. It leaves a member alone if its KV engine is not ours.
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
func (a *Workers) Start(ctx context.Context, bucket string, servers []string) error {
	failed := engineconn.Failed{}
	for _, node := range servers {
		if err := a.StartOn(ctx, bucket, node); err != nil {
			failed[node] = err
		}
	}
	return engineconn.NodesError("starting", failed)
}

// StartOn starts the worker of a bucket on a node unless it is already running or the node must be left alone.
func (a *Workers) StartOn(ctx context.Context, bucket, node string) error {
	if a.guard.Problem(startAgent, bucket, node) != nil {
		return nil //nolint:nilerr // whoever asks the worker is told why it does not run
	}
	if _, known := a.members.Get(node); !known {
		return fmt.Errorf("%w %q", cluster.ErrUnknownNode, node)
	}
	if err := a.router.Start(ctx, bucket, node); err != nil {
		return err
	}
	a.toWatcher(watchNode{bucket, node})
	return nil
}

// Stop ends the worker of a bucket on a node, if it runs. It closes the connections without sending the node anything.
func (a *Workers) Stop(ctx context.Context, bucket, node string) error {
	if err := a.StopOn(ctx, bucket, node); err != nil {
		return &cluster.NodeError{Node: node, Err: err}
	}
	return nil
}

// StopOn is like Stop, but doesn't name the node in its error. It also ends all replications of the bucket into the node.
func (a *Workers) StopOn(ctx context.Context, bucket, node string) error {
	a.toWatcher(forgetNode{bucket, node})
	_, err := a.router.Stop(ctx, bucket, node)
	return err
}

// Renew ends all replications of a bucket into a node, and replaces the bucket's worker if one was started there. It returns what the node had
// confirmed. The timeout is for ending the replications: the new worker is started even if that fails.
func (a *Workers) Renew(ctx context.Context, timeout time.Duration, bucket, node string) (workercmd.Confirmed, error) {
	started := slices.Contains(a.router.Buckets(node), bucket)
	confirmed, err := workercmd.WithTimeout(ctx, timeout, func(ctx context.Context) (workercmd.Confirmed, error) { return a.router.Stop(ctx, bucket, node) })
	if started {
		err = errors.Join(err, a.StartOn(ctx, bucket, node))
	}
	return confirmed, err
}

// renewRemote ends the replications of an agent that may have missed a Stop.
func (a *Workers) renewRemote(ctx context.Context, bucket, node string) error {
	if _, remote := a.members.AgentOf(node); !remote {
		return nil
	}
	_, err := a.Renew(ctx, a.limits.Replication.ShutTime(), bucket, node)
	return err
}

// StopForeign stops the workers on servers whose KV engine is not ours.
func (a *Workers) StopForeign(ctx context.Context, docs []store.BucketDoc) {
	for _, doc := range docs {
		for _, node := range doc.Servers {
			if a.guard.Problem(startAgent, doc.Name, node) != nil {
				_ = a.Stop(ctx, doc.Name, node) // it only fails if the worker is being stopped already
			}
		}
	}
}

// Drop ends the worker on a node that has left the bucket. Its streams are closed first.
func (a *Workers) Drop(ctx context.Context, bucket, node string) error {
	if _, err := a.Ask(ctx, a.limits.Replication.ShutTime(), bucket, node, workercmd.EndReplications{}); err != nil {
		a.log.With("part", "agent", "bucket", bucket, "node", node).Info("agent_shut_failed", "err", err)
	}
	return a.Stop(ctx, bucket, node)
}

// answerTime is how much longer the caller's timeout is than the worker's. If a node does not respond, the worker's error says more than the
// caller's timeout, so it must come first.
const answerTime = 2 * time.Second

// Ask sends a command to a worker and waits for the answer. The timeout is limit or the worker's own, whichever is longer, and the wait ends early if the
// node is down. The worker itself still waits for changes that it has requested from the node. Do not call Ask from a process.
func (a *Workers) Ask(ctx context.Context, limit time.Duration, bucket, node string, r workercmd.Command) (any, error) {
	if err := a.guard.Pass(ctx, purposeOf(r), bucket, node); err != nil {
		return nil, err
	}
	ctx, done := a.health.While(ctx, node)
	defer done()
	_, admits := r.(workercmd.EnableTraffic)
	if admits {
		if err := a.beforeClients(ctx, node); err != nil {
			return nil, err
		}
	}
	limit = max(limit, a.router.Limit(r)) + answerTime
	member, _ := a.members.Get(node)
	return workercmd.WithTimeout(ctx, limit, func(ctx context.Context) (any, error) {
		answer, err := actors.Call[workercmd.Answer](ctx, a.router.Worker(bucket, node), r)
		var down *cluster.NodeDownError
		if errors.As(err, &down) {
			return nil, down // omit the name of the called process
		}
		if err != nil {
			return nil, err
		}
		if admits && answer.Err == nil {
			a.toWatcher(clientsLetIn{bucket, node})
		}
		if copies, ok := answer.Value.(workercmd.Copies); ok {
			copies.Addr = member.Addr
			answer.Value = copies
		}
		if prepare, ok := r.(workercmd.Prepare); ok && answer.Err == nil {
			return answer.Value, a.endOldStreams(ctx, bucket, node, prepare.Epoch)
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

// Prepare makes workers accept an epoch. The result has an entry for each that does.
func (a *Workers) Prepare(ctx context.Context, bucket string, nodes []string, epoch uint64) (map[string]struct{}, error) {
	return engineconn.OnNodes(nodes, "preparing", func(node string) (struct{}, error) {
		_, err := a.Ask(ctx, a.limits.Prepare, bucket, node, workercmd.Prepare{Epoch: epoch})
		return struct{}{}, err
	})
}

// Release gives up an owner's claim on a bucket's streams.
func (a *Workers) Release(ctx context.Context, bucket string, nodes []string, owner workercmd.Token) error {
	_, err := engineconn.OnNodes(nodes, "releasing", func(node string) (any, error) {
		return a.Ask(ctx, a.limits.Prepare, bucket, node, workercmd.Release{Token: owner})
	})
	return err
}

// Query asks the workers of a bucket for their copies and streams.
func (a *Workers) Query(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error) {
	return a.queryAll(ctx, bucket, nodes, workercmd.Query{})
}

// Replication returns the state of the stream into a copy. It is empty if the bucket has no worker on the node.
func (a *Workers) Replication(ctx context.Context, limit time.Duration, bucket, node string, vb uint16) (workercmd.Replication, error) {
	if a.router.Worker(bucket, node) == nil {
		return workercmd.Replication{}, nil
	}
	value, err := a.Ask(ctx, limit, bucket, node, workercmd.ReadReplication{VB: vb})
	stream, _ := value.(workercmd.Replication)
	return stream, err
}

// QueryWithItems is Query, but also counts the documents of each copy, which is expensive for the nodes.
func (a *Workers) QueryWithItems(ctx context.Context, bucket string, nodes []string) (map[string]workercmd.Copies, error) {
	return a.queryAll(ctx, bucket, nodes, workercmd.Query{Items: true})
}

func (a *Workers) queryAll(ctx context.Context, bucket string, nodes []string, q workercmd.Query) (map[string]workercmd.Copies, error) {
	return engineconn.OnNodes(nodes, "query", func(node string) (workercmd.Copies, error) {
		value, err := a.Ask(ctx, a.limits.Query, bucket, node, q)
		answer, ok := value.(workercmd.Copies)
		if err == nil && !ok {
			err = engineconn.ErrWrongAnswer
		}
		return answer, err
	})
}

// FurthestBehind returns, for each vbucket, the lowest seqnos among its new copies. A copy that does not exist yet counts as 0. Vbuckets
// are left out if a node did not answer, because that says nothing about its copy.
func (a *Workers) FurthestBehind(ctx context.Context, bucket string, wanted map[string][]uint16) map[uint16]workercmd.Seqnos {
	answers, _ := a.Query(ctx, bucket, slices.Sorted(maps.Keys(wanted)))
	least, untold := map[uint16]workercmd.Seqnos{}, map[uint16]bool{}
	for node, vbs := range wanted {
		answer, told := answers[node]
		for _, vb := range vbs {
			if !told {
				untold[vb] = true
				continue
			}
			seqnos := workercmd.Seqnos{High: answer.Copies[vb].HighSeqno, Persisted: answer.Copies[vb].Persisted}
			if known, ok := least[vb]; ok {
				seqnos = workercmd.Seqnos{High: min(seqnos.High, known.High), Persisted: min(seqnos.Persisted, known.Persisted)}
			}
			least[vb] = seqnos
		}
	}
	for vb := range untold {
		delete(least, vb)
	}
	return least
}
