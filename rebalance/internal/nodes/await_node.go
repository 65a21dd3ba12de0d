package nodes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// awaitPause is the time between two checks of a node.
const awaitPause = 500 * time.Millisecond

// AwaitNode waits until a node is fully in service, or the cluster is closed.
func (n *Nodes) AwaitNode(ctx context.Context, closed <-chan struct{}, name string) error {
	var last error
	for {
		missing := n.missing(ctx, name)
		var taken *cluster.NodeTakenError
		var names *cluster.TwoNamesError
		switch {
		case missing == nil:
			return nil
		case errors.Is(missing, cluster.ErrUnknownNode), errors.As(missing, &taken), errors.As(missing, &names):
			return missing // waiting does not help
		case last == nil || ctx.Err() == nil: // otherwise the error only says that time ran out
			last = missing
		}
		select {
		case <-time.After(awaitPause):
		case <-closed:
			return missing
		case <-ctx.Done():
			return &cluster.NodeNotReadyError{Node: name, Missing: unanswered(NodeStatus(n.Health.Node(name)), last)}
		}
	}
}

// unanswered replaces a timeout by the reason for it, if the node's state has one.
func unanswered(is cluster.NodeStatus, err error) error {
	switch {
	case !errors.Is(err, context.DeadlineExceeded):
		return err
	case is.State == cluster.NodeDown:
		return DownError(is, err)
	case is.Problem == cluster.NodeNoAgent:
		return &cluster.AgentError{Node: is.Node, Problem: "does not answer", Err: err}
	}
	return err
}

// missing returns why a node is not fully in service, nil if it is.
func (n *Nodes) missing(ctx context.Context, name string) error {
	if err := n.Guard.Pass(ctx, await, "", name); err != nil {
		return err
	}
	if member, _ := n.Members.Member(name); member.Membership != cluster.Active {
		return nil // it should have no copies
	}
	docs, err := n.Buckets.List(ctx)
	if err != nil {
		return err
	}
	for _, doc := range docs {
		wanted := copiesOf(doc, name)
		if len(wanted) == 0 {
			continue
		}
		answers, err := n.Workers.Query(ctx, doc.Name, []string{name})
		if err != nil {
			return err
		}
		if there := countThere(wanted, answers[name]); there < len(wanted) {
			return fmt.Errorf("only %d of its %d vbuckets of %q are ready", there, len(wanted), doc.Name)
		}
	}
	return nil
}

// copiesOf returns a node's copies according to the map: by vbucket, the producer of a replica, or "" for an active.
func copiesOf(doc store.BucketDoc, node string) map[uint16]string {
	wanted := map[uint16]string{}
	for vb, chain := range doc.Map {
		switch {
		case chain.Active() == node:
			wanted[uint16(vb)] = ""
		case chain.Contains(node):
			wanted[uint16(vb)] = chain.Active()
		}
	}
	return wanted
}

// countThere counts the copies in service: actives that clients can use, and replicas with a stream from their active.
func countThere(wanted map[uint16]string, is workercmd.Copies) (there int) {
	for vb, producer := range wanted {
		state := is.Copies[vb].State
		if producer == "" && state == mcbp.VBucketActive && is.Admits || producer != "" && state == mcbp.VBucketReplica && is.Streams[vb] == producer {
			there++
		}
	}
	return there
}
