// Package planner computes what a rebalance would do, and whether the nodes have enough memory and
// disk space for it.
package planner

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The store keeps the maps that earlier rebalances of a bucket have aimed for, called past maps.
// The planner uses them so that a failed-over node that returns gets the vbuckets of which it still
// has old copies, and so that a stopped rebalance continues towards the same map. They are only an
// optimization: without them, a rebalance is still correct, but needs more moves.

// Planner decides which map a bucket should have.
type Planner struct {
	Members  *catalog.Members
	Buckets  *catalog.Buckets
	Findings *findings.Records
	Workers  *nodes.Workers
	Creator  *nodes.Creator
	Health   *health.Monitor
	// Send sends commands to the engines. Settings is used to look up how much disk space the
	// configuration allows each node.
	Send     enginecmd.Send
	Settings *atomic.Pointer[settings.Live]
	Seed     uint64
	Log      *slog.Logger

	// checked caches what the nodes reported about their copies and free space during the last call
	// of [Planner.CheckRebuildRoom], so that [Planner.recentSurvey] needn't ask them again.
	checked atomic.Pointer[surveys]
}

// pastMaps returns the maps that [Planner.KeepMap] has stored for a bucket. If they can't be read,
// it only logs a warning.
func (p *Planner) pastMaps(ctx context.Context, doc store.BucketDoc) []vbmap.Past {
	past, err := p.Buckets.Balanced(ctx, doc.Name, doc.UUID)
	if err != nil {
		p.Log.With("part", "planner", "bucket", doc.Name).Warn("past_maps_unreadable", "err", err)
	}
	return past
}

// HasReturning reports whether one of the given nodes is a former server of the bucket, and so may
// still have old vbucket copies. It goes by the target maps of earlier rebalances. If none are
// stored, every node that isn't a server now counts as a former server.
func (p *Planner) HasReturning(ctx context.Context, doc store.BucketDoc, nodes []string) bool {
	joining := lists.Exclude(nodes, doc.Servers...)
	if len(joining) == 0 {
		return false
	}
	past := p.pastMaps(ctx, doc)
	return len(past) == 0 || slices.ContainsFunc(past, func(m vbmap.Past) bool { return len(lists.Intersect(joining, m.Map.Nodes())) > 0 })
}

// KeepMap stores a rebalance's target map, so that the planner can reuse it for later rebalances.
// Call it before the first move. A failure is only logged.
func (p *Planner) KeepMap(ctx context.Context, doc store.BucketDoc, m vbmap.Map, nodes []cluster.Node) {
	kept := vbmap.Past{Map: m, Nodes: Places(nodes)}
	if err := p.Buckets.KeepBalanced(ctx, doc.Name, doc.UUID, kept); err != nil {
		p.Log.With("part", "planner", "bucket", doc.Name).Warn("map_not_kept", "err", err)
	}
}

// Places converts nodes for vbmap.
func Places(nodes []cluster.Node) []vbmap.Node {
	named := make([]vbmap.Node, len(nodes))
	for i, node := range nodes {
		named[i] = vbmap.Node{Name: node.Name, Group: node.Group, Weight: node.Weight}
	}
	return named
}

// sizesOf returns the document counts as an estimate of the vbuckets' sizes, or nil if
// some are unknown.
func sizesOf(doc store.BucketDoc, items map[uint16]uint64) []int64 {
	sizes := make([]int64, doc.VBuckets)
	for vb := range sizes {
		count, known := items[uint16(vb)]
		if !known && vb < len(doc.Map) && doc.Map[vb].Active() != vbmap.Undefined {
			return nil
		}
		sizes[vb] = int64(min(count, maxItems))
	}
	return sizes
}

// maxItems is an upper bound on the number of documents in a vbucket.
const maxItems = 1 << 40

// Make returns the plan for a rebalance.
func (p *Planner) Make(ctx context.Context, request cluster.Request) (*cluster.Plan, error) {
	draft, err := p.draft(ctx, request)
	if err != nil {
		return nil, err
	}
	plan := &cluster.Plan{Version: Version, Made: time.Now().UTC().Round(0), Room: draft.room}
	for _, node := range draft.kept {
		plan.Nodes = append(plan.Nodes, cluster.PlannedNode{Name: node.Name, Group: node.Group, Weight: node.Weight})
	}
	slices.SortFunc(plan.Nodes, func(a, b cluster.PlannedNode) int { return strings.Compare(a.Name, b.Name) })
	for _, b := range draft.buckets {
		moves, err := Moves(b.doc.Map, b.target)
		if err != nil {
			return nil, err
		}
		p.ChooseFiles(ctx, b.doc.Name, moves)
		plan.Buckets = append(plan.Buckets, OfBucket(b.doc, b.target, moves, b.items))
	}
	plan.Warning = p.RebalanceWarning(ctx, cluster.Request{Plan: plan})
	for _, b := range draft.buckets {
		leaving := lists.Union(request.Remove, lists.Exclude(b.doc.Servers, NodeNames(plan)...))
		if err := p.CheckFindings(ctx, b.doc, b.target, leaving); err != nil {
			plan.Warning = strings.TrimSpace(plan.Warning + "\n" + err.Error())
		}
	}
	return plan, nil
}

// CheckFindings returns an error if a rebalance could replace a good copy of a vbucket with a bad
// one. It goes by the bucket's findings, which record the copies that are known to differ or to be
// unreadable. The caller passes the rebalance's target map, and the nodes that it removes from the
// bucket.
func (p *Planner) CheckFindings(ctx context.Context, doc store.BucketDoc, target vbmap.Map, leaving []string) error {
	found, err := p.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	for _, node := range leaving {
		if vbs := found.WithoutIntactCopy(doc.Map, node); len(vbs) > 0 && p.HasReturning(ctx, doc, []string{node}) {
			return fmt.Errorf("%s may have an intact copy, so if you can, add it back and rebalance before anything else: %w",
				node, found.Refusal(doc, vbs))
		}
	}
	_, vbs := found.Restrict(doc.Map, target, nil)
	vbs = append(vbs, found.Needing(target, leaving...)...)
	slices.Sort(vbs)
	return found.Refusal(doc, slices.Compact(vbs))
}

// draft is the first half of a rebalance plan. It has the buckets' target maps, but no list of
// moves yet. That is enough to tell whether the nodes have enough memory and disk space.
type draft struct {
	kept    []cluster.Node
	buckets []bucketDraft
	room    []cluster.NodeRoom
}

type bucketDraft struct {
	doc    store.BucketDoc
	target vbmap.Map
	items  map[uint16]uint64
}

func (p *Planner) draft(ctx context.Context, request cluster.Request) (draft, error) {
	names, err := p.Buckets.Choose(ctx, request.Buckets)
	if err != nil {
		return draft{}, err
	}
	kept, err := p.Members.TargetNodes(request.Keep)
	if err != nil {
		return draft{}, err
	}
	var buckets []bucketDraft
	var judged []capacity.Bucket
	for _, name := range names {
		doc, err := p.Buckets.Get(ctx, name)
		if err != nil {
			return draft{}, err
		}
		has := p.survey(ctx, name, lists.Union(doc.Servers, settings.NamesOf(kept)))
		items := itemsOf(doc, func(node string, vb uint16) (uint64, bool) { size, ok := has[node].Copies[vb]; return size.Items, ok })
		target, err := vbmap.Generate(p.params(ctx, doc, kept, items))
		if err != nil {
			return draft{}, err
		}
		buckets = append(buckets, bucketDraft{doc, target, items})
		judged = append(judged, p.capacityInput(ctx, doc, target, has))
	}
	return draft{kept, buckets, capacity.Judge(judged)}, nil
}

// roomTimeout is how long the check for free memory and disk space may delay the start of a
// rebalance.
const roomTimeout = 5 * time.Second

// CheckRoom returns a *[cluster.NoRoomError] if nodes certainly lack memory or disk for a
// rebalance. All other problems are left for the rebalance itself to report.
func (p *Planner) CheckRoom(ctx context.Context, request cluster.Request) error {
	if request.Force {
		return nil
	}
	limit := roomTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2) // leave the rest of the time for starting the rebalance
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if request.Plan == nil {
		draft, err := p.draft(ctx, request)
		if err != nil {
			return nil
		}
		return shortage(draft.room)
	}
	var judged []capacity.Bucket
	for _, bucket := range request.Plan.Buckets {
		doc, err := p.Buckets.Get(ctx, bucket.Name)
		if err != nil {
			return nil
		}
		has := p.survey(ctx, bucket.Name, lists.Union(doc.Servers, NodeNames(request.Plan)))
		judged = append(judged, p.capacityInput(ctx, doc, bucket.Target, has))
	}
	return shortage(capacity.Judge(judged))
}

// params returns the parameters of the map that spreads a bucket over the nodes in kept. If all
// document counts are known, each node gets about the same number of documents.
func (p *Planner) params(ctx context.Context, doc store.BucketDoc, kept []cluster.Node, items map[uint16]uint64) vbmap.Params {
	return vbmap.Params{
		VBuckets: doc.VBuckets, Replicas: doc.Replicas, Nodes: Places(kept), Seed: p.Seed, Reorder: true,
		Current: doc.Map, Past: p.pastMaps(ctx, doc), Sizes: sizesOf(doc, items),
	}
}

// QueryTarget returns the map that spreads a bucket over the nodes in kept. It asks the servers for
// the document counts, and for the old copies on the nodes that have just joined.
func (p *Planner) QueryTarget(ctx context.Context, doc store.BucketDoc, kept []cluster.Node, joined []string) (vbmap.Map, error) {
	// Ignore errors: an unresponsive node only makes the estimate incomplete.
	answers, _ := p.Workers.QueryWithItems(ctx, doc.Name, doc.Servers)
	params := p.params(ctx, doc, kept, itemsOf(doc, func(node string, vb uint16) (uint64, bool) {
		copied, ok := answers[node].Copies[vb]
		return copied.Items, ok
	}))
	params.OldCopies = map[string][]uint16{}
	for _, node := range joined {
		for vb, chain := range doc.Map {
			if _, exists := answers[node].Copies[uint16(vb)]; exists && !chain.Contains(node) {
				params.OldCopies[node] = append(params.OldCopies[node], uint16(vb))
			}
		}
	}
	return vbmap.Generate(params)
}

// itemsOf returns the document count of each vbucket's active. Vbuckets without a count
// are omitted.
func itemsOf(doc store.BucketDoc, counted func(node string, vb uint16) (uint64, bool)) map[uint16]uint64 {
	items := map[uint16]uint64{}
	for vb, chain := range doc.Map {
		if count, ok := counted(chain.Active(), uint16(vb)); ok {
			items[uint16(vb)] = count
		}
	}
	return items
}

// Check returns why a plan cannot be executed now, as a *[cluster.PlanChangedError] if something
// has changed.
func (p *Planner) Check(ctx context.Context, plan *cluster.Plan) error {
	if _, err := p.NodesOf(plan); err != nil {
		return err
	}
	for i := range plan.Buckets {
		bucket := &plan.Buckets[i]
		if slices.ContainsFunc(plan.Buckets[:i], func(other cluster.BucketPlan) bool { return other.Name == bucket.Name }) {
			return fmt.Errorf("rebalance: Request.Plan has bucket %q twice", bucket.Name)
		}
		doc, err := p.Buckets.Get(ctx, bucket.Name)
		switch {
		case errors.Is(err, store.ErrNotFound):
			return &cluster.PlanChangedError{Bucket: bucket.Name, What: "the bucket does not exist"}
		case err != nil:
			return err
		}
		if err := CheckBucket(plan, doc); err != nil {
			return err
		}
	}
	return nil
}

// NodesOf returns the nodes of a plan as they are now.
func (p *Planner) NodesOf(plan *cluster.Plan) ([]cluster.Node, error) {
	if len(plan.Nodes) == 0 {
		return nil, errors.New("rebalance: Request.Plan has no nodes")
	}
	nodes := make([]cluster.Node, len(plan.Nodes))
	for i, planned := range plan.Nodes {
		member, known := p.Members.Member(planned.Name)
		node := member.Node
		switch {
		case !known:
			return nil, &cluster.PlanChangedError{What: fmt.Sprintf("node %q is not known", planned.Name)}
		case member.Membership != cluster.Active:
			return nil, &cluster.PlanChangedError{What: fmt.Sprintf("node %q is %s", node.Name, member.Membership)}
		case node.Group != planned.Group:
			return nil, &cluster.PlanChangedError{
				What: fmt.Sprintf("node %q is in group %q, was in %q", node.Name, node.Group, planned.Group),
			}
		case node.Weight != planned.Weight:
			return nil, &cluster.PlanChangedError{
				What: fmt.Sprintf("node %q has weight %d, had %d", node.Name, node.Weight, planned.Weight),
			}
		}
		nodes[i] = node
	}
	return nodes, nil
}

// GracefulTarget returns the map for a graceful failover: the same copies, with the given nodes
// moved to the end of the chains in which one of them is active. It fails if one of those nodes
// would have to stay active.
func GracefulTarget(doc store.BucketDoc, nodes []string) (vbmap.Map, error) {
	target := vbmap.GracefulFailover(doc.Map, nodes...)
	unsafe := &cluster.UnsafeFailover{Nodes: nodes, Lost: map[string][]uint16{}}
	for vb, chain := range target {
		if len(lists.Exclude(chain.Members(), nodes...)) == 0 && len(chain.Members()) > 0 {
			unsafe.Lost[doc.Name] = append(unsafe.Lost[doc.Name], uint16(vb))
		}
		// If the vbucket keeps its active, keep its whole chain. [vbmap.GracefulFailover] puts the
		// failing nodes last, but that reordering would cost a vbucket move, which would have to
		// wait for those nodes to persist their data.
		if old := doc.Map[vb]; chain.Active() == old.Active() {
			target[vb] = old.Clone()
		}
	}
	if len(unsafe.Lost) > 0 {
		return nil, unsafe
	}
	return target, nil
}
