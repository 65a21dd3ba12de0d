package nodeagent

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// This file lifts a fence without a leader. Otherwise a short fault of the network would stop the
// nodes for as long as the managers are down.
//
// A leader may have come and gone while the node was cut off, so the agent needs proof that no
// failover has begun. A failover only promotes a replica whose engine has taken a newer map. So a
// vbucket may be active again if none of the nodes with its other copies has a newer map.

// liftAlone lifts the fence from the vbuckets that have provably not been failed over.
func (f *fence) liftAlone(ctx context.Context, nodes []wire.DirectoryNode) {
	_, failed := engineconn.Each(f.fencedBuckets(), func(bucket string) (any, error) {
		vbs, err := unclaimed(f.host.Node, nodes, f.askWitnesses(ctx, bucket, nodes))
		if err != nil {
			return nil, err
		}
		return f.lift(ctx, bucket, wire.Lift{Active: vbs})
	})
	for bucket, err := range failed {
		f.host.Log.Warn("fence_not_lifted", "node", f.host.Node, "bucket", bucket, "err", err)
	}
}

var errNoMap = errors.New("the engine has no map from a manager")

// askWitnesses returns the answers of the engines that have a manager's map of a bucket. An engine
// loses that map when it restarts.
func (f *fence) askWitnesses(ctx context.Context, bucket string, nodes []wire.DirectoryNode) map[string]witness {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.Name
	}
	// The vbuckets that depend on a node that doesn't answer stay fenced.
	witnesses, _ := engineconn.Each(names, func(node string) (w witness, err error) {
		connection, err := f.host.dial(node, bucket)
		if err != nil {
			return w, err
		}
		defer func() { _ = connection.Close() }()
		return readWitness(ctx, connection, bucket)
	})
	return witnesses
}

func readWitness(ctx context.Context, engine engineconn.KV, bucket string) (w witness, err error) {
	if w.copies, err = engine.VBucketStates(ctx); err != nil {
		return w, err
	}
	text, err := engine.ClusterConfig(ctx)
	if w.published = publish.Parse(text, bucket); err == nil && !isFromManager(w.published) {
		err = errNoMap
	}
	return w, err
}
