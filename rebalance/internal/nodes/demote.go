package nodes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file keeps clients from using a node that was failed over but is still running.
//
// Such a node is in no current map, but clients with an old map would still use its active copies.
// So those copies are set to dead: once before a replica is promoted, and again whenever the node
// answers. The node is then told to accept clients, so that they get NOT_MY_VBUCKET and fetch the
// new map. A "temporary failure" status would only make them retry.
//
// The node keeps its data. If it has lost a bucket in a restart, that bucket is not recreated.

// Demoter sets copies to the dead state after other nodes have taken over their vbuckets.
type Demoter struct {
	members *catalog.Members
	buckets *store.Buckets
	router  *Router
	health  *health.Monitor
	guard   *Guard
	send    enginecmd.Send
	log     *slog.Logger
}

// demoteTimeout is the timeout for a node that is being failed over, or already has been. It can be
// short, because a failover continues even if that node doesn't answer.
const demoteTimeout = 2 * time.Second

// Demote sets a node's active copies to dead, in those vbuckets for which the function in the
// argument lost returns true.
func (d *Demoter) Demote(ctx context.Context, bucket, node string, lost func(vb uint16) bool) error {
	return d.DemoteWithin(ctx, demoteTimeout, bucket, node, lost)
}

// DemoteWithin is like [Demoter.Demote], but takes a timeout. It is for callers that can't continue
// without the node's answer, and so need to wait longer than a failover does.
func (d *Demoter) DemoteWithin(ctx context.Context, timeout time.Duration, bucket, node string, lost func(vb uint16) bool) error {
	if err := d.guard.Pass(ctx, demote, bucket, ""); err != nil {
		return err // an outdated map could demote a copy that serves clients
	}
	doc, err := d.buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	// A demotion through the agent also ends all replications into the node. So don't use the agent
	// if the node is still in some of the bucket's chains.
	if _, remote := d.members.AgentOf(node); remote && !slices.Contains(doc.Map.Nodes(), node) {
		return d.demoteByAgent(ctx, timeout, doc, node, lost)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := d.guard.Pass(ctx, demote, bucket, node); err != nil {
		return err
	}
	_, err = enginecmd.Ask(ctx, d.send, 0, node, bucket, enginecmd.Demote{VBuckets: lostOf(doc, lost)})
	return err
}

func lostOf(doc store.BucketDoc, lost func(vb uint16) bool) (vbs []uint16) {
	for vb := range doc.VBuckets {
		if lost(uint16(vb)) {
			vbs = append(vbs, uint16(vb))
		}
	}
	return vbs
}

// errDemoting means that the engine has not answered yet, and that the agent is still trying to
// demote its copies.
var errDemoting = errors.New("the node's engine is not answering yet")

// MayBeWarmingUp reports whether a demotion may have failed only because the engine is still
// loading a bucket.
func MayBeWarmingUp(err error) bool {
	return errors.Is(err, mcbp.StatusTemporaryFailure) || errors.Is(err, errDemoting)
}

// demoteByAgent lets the node's remote agent demote the copies. The agent keeps trying if the
// engine hangs.
func (d *Demoter) demoteByAgent(
	ctx context.Context, timeout time.Duration, doc store.BucketDoc, node string, lost func(vb uint16) bool,
) error {
	if err := d.guard.Pass(ctx, demoteBeside, doc.Name, node); err != nil {
		return err
	}
	order := wire.Demote{VBuckets: lostOf(doc, lost), Wait: timeout * 3 / 4}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var answer wire.Demoted
	err := d.router.Remote.Call(ctx, node, wire.DemoteRequest, doc.Name, order, &answer)
	if err == nil && answer.Trying {
		err = errDemoting
	}
	return err
}

// LostBy returns a function that reports whether a vbucket no longer has a copy on node, according
// to the map.
func LostBy(doc store.BucketDoc, node string) func(vb uint16) bool {
	return func(vb uint16) bool { return int(vb) >= len(doc.Map) || !doc.Map[vb].Contains(node) }
}

// DemoteBeforeAddBack sets a failed-over member's outdated active copies to dead. Call it before
// adding the member back, because [Demoter.DemoteFailedOver] skips the member from then on.
func (d *Demoter) DemoteBeforeAddBack(ctx context.Context, name string, docs []store.BucketDoc) error {
	if !slices.Contains(settings.NamesOf(d.members.FailedOver()), name) {
		return nil
	}
	for _, doc := range docs {
		err := d.Demote(ctx, doc.Name, name, LostBy(doc, name))
		if err != nil && !engineconn.WithoutBucket(err) { // without the bucket it serves no clients
			return &cluster.NodeError{Node: name, Err: fmt.Errorf("the node's vbuckets may still be active: %w", err)}
		}
	}
	return nil
}

// DemoteFailedOver sets the outdated active copies of failed-over members to dead, in all buckets.
// If the argument silent is true, it only handles the members that are unresponsive. If it is
// false, it only handles the others.
//
// It skips engines that are not running. Their copies are harmless, because an engine refuses
// clients when it starts.
func (d *Demoter) DemoteFailedOver(ctx context.Context, silent bool) {
	nodes := slices.DeleteFunc(settings.NamesOf(d.members.FailedOver()), func(node string) bool {
		nodeHealth := d.health.Node(node)
		return nodeHealth.Problem == cluster.NodeRefused || nodeHealth.Silent() != silent
	})
	if len(nodes) == 0 {
		return
	}
	docs, err := d.buckets.List(ctx)
	if err != nil {
		return
	}
	var buckets task.Group // in parallel, because a frozen engine delays each bucket
	for _, doc := range docs {
		// Skip the failed-over nodes that may serve this bucket again when they return, for example
		// because this bucket couldn't be failed over safely. But a node for which only some
		// vbuckets wait has lost the others.
		healing := d.members.Latest().Healing
		spared := slices.DeleteFunc(d.members.AwaitedBy(doc), func(node string) bool {
			return slices.Contains(healing.Return(node).Held, doc.Name)
		})
		buckets.Go(func() { d.demoteIn(ctx, doc, lists.Exclude(nodes, spared...)) })
	}
	buckets.Wait()
}

func (d *Demoter) demoteIn(ctx context.Context, doc store.BucketDoc, nodes []string) {
	_, err := engineconn.OnNodes(nodes, "demoting", func(node string) (struct{}, error) {
		err := d.Demote(ctx, doc.Name, node, LostBy(doc, node))
		if err != nil || slices.Contains(doc.Map.Nodes(), node) { // a failover may have just stopped its writes
			return struct{}{}, err
		}
		return struct{}{}, d.Admit(ctx, doc.Name, node, workercmd.Block{})
	})
	if err != nil && !engineconn.WithoutBucket(err) {
		d.log.With("part", "janitor", "bucket", doc.Name).Debug("failed_over_node_not_calmed", "err", err)
	}
}
