package planner

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Version is the only supported value of [cluster.Plan].Version.
const Version = 1

// digestOf returns a hash of the bucket's map and of its numbers of vbuckets and replicas. A plan
// includes this hash, to detect that the bucket has changed since. The document's epochs are left
// out, because the janitor changes them too.
func digestOf(doc store.BucketDoc) string {
	hash := sha256.New()
	fmt.Fprintf(hash, "%d vbuckets, %d replicas\n", doc.VBuckets, doc.Replicas)
	for _, chain := range doc.Map {
		fmt.Fprintf(hash, "%q\n", []string(chain))
	}
	return hex.EncodeToString(hash.Sum(nil))
}

// bucketPlan returns the plan for a bucket, which p must include.
func bucketPlan(p *cluster.Plan, name string) *cluster.BucketPlan {
	return &p.Buckets[slices.IndexFunc(p.Buckets, func(b cluster.BucketPlan) bool { return b.Name == name })]
}

// NodeNames lists the nodes that should hold data according to a plan.
func NodeNames(p *cluster.Plan) []string {
	names := make([]string, len(p.Nodes))
	for i, node := range p.Nodes {
		names[i] = node.Name
	}
	return names
}

// BucketNames returns the buckets of a plan, in its order.
func BucketNames(p *cluster.Plan) []string {
	names := make([]string, len(p.Buckets))
	for i, bucket := range p.Buckets {
		names[i] = bucket.Name
	}
	return names
}

// CheckRequest refuses a request that contradicts itself.
func CheckRequest(r cluster.Request) error {
	switch {
	case slices.ContainsFunc(r.Remove, func(node string) bool { return slices.Contains(r.Keep, node) }):
		return errors.New("rebalance: no node may be in both Request.Remove and Request.Keep")
	case r.RebuildOnly && (r.Plan != nil || len(r.Keep)+len(r.Remove) > 0):
		return errors.New("rebalance: Request.RebuildOnly can't be combined with Keep, Remove or Plan")
	case r.Plan == nil:
		return nil
	case len(r.Keep) > 0:
		return errors.New("rebalance: Request.Keep and Request.Plan are mutually exclusive: the plan says which nodes are kept")
	case len(r.Remove) > 0:
		return errors.New("rebalance: Request.Remove and Request.Plan are mutually exclusive: remove the nodes after the rebalance")
	case len(r.Buckets) > 0:
		return errors.New("rebalance: Request.Buckets and Request.Plan are mutually exclusive: the plan says which buckets are moved")
	case r.Plan.Version != Version:
		return fmt.Errorf("rebalance: Request.Plan.Version is %d, must be %d", r.Plan.Version, Version)
	}
	return nil
}

// CheckBucket returns an error if the servers or the map of one of a plan's buckets have changed
// since the plan was made.
func CheckBucket(plan *cluster.Plan, doc store.BucketDoc) error {
	p := bucketPlan(plan, doc.Name)
	before, now := slices.Sorted(slices.Values(p.Servers)), slices.Sorted(slices.Values(doc.Servers))
	if !slices.Equal(before, now) {
		return &cluster.PlanChangedError{
			Bucket: p.Name, What: fmt.Sprintf("its servers are %s, were %s", strings.Join(now, ", "), strings.Join(before, ", ")),
		}
	}
	return checkSameMap(p, doc, NodeNames(plan))
}

// PlannedTarget returns the target map of one of a plan's buckets. It fails if the bucket's map has
// changed since the plan was made. Adding nodes to the bucket's list of servers doesn't count as a
// change.
func PlannedTarget(plan *cluster.Plan, doc store.BucketDoc) (vbmap.Map, error) {
	p := bucketPlan(plan, doc.Name)
	return p.Target, checkSameMap(p, doc, NodeNames(plan))
}

// checkSameMap returns an error unless a plan can still be applied to the bucket. It checks that:
//
//   - The bucket and its map are the same as when the plan was made.
//   - The plan's target map only uses the given nodes.
//   - The plan's moves lead from the current map to the target map.
func checkSameMap(p *cluster.BucketPlan, doc store.BucketDoc, nodes []string) error {
	changed := func(format string, args ...any) error {
		return &cluster.PlanChangedError{Bucket: p.Name, What: fmt.Sprintf(format, args...)}
	}
	switch {
	case doc.UUID != p.UUID:
		return changed("it has UUID %s, had %s", doc.UUID, p.UUID)
	case len(p.Target) != doc.VBuckets:
		return changed("it has %d vbuckets, but the plan has %d", doc.VBuckets, len(p.Target))
	}
	moves := vbmap.Diff(doc.Map, p.Target)
	if digestOf(doc) != p.Digest {
		return changed("%s", whatChanged(p, doc, moves))
	}
	if err := vbmap.Validate(p.Target, vbmap.Rules{Copies: doc.Replicas + 1, Nodes: nodes}); err != nil {
		return fmt.Errorf("rebalance: Request.Plan: target of %q: %w", p.Name, err)
	}
	if !slices.EqualFunc(moves, p.Moves, func(c vbmap.Change, m cluster.PlannedMove) bool {
		return c.VB == int(m.VB) && c.Old.Equal(m.Old) && c.New.Equal(m.New)
	}) {
		return fmt.Errorf("rebalance: Request.Plan: the moves of %q do not match its target map", p.Name)
	}
	return nil
}

// whatChanged describes, for an error message, one way in which the bucket has changed since the
// plan was made.
func whatChanged(p *cluster.BucketPlan, doc store.BucketDoc, moves []vbmap.Change) string {
	planned := map[int]cluster.PlannedMove{}
	for _, move := range p.Moves {
		planned[int(move.VB)] = move
		if int(move.VB) >= len(doc.Map) {
			return fmt.Sprintf("it has no vb %d", move.VB)
		}
		if now := doc.Map[move.VB]; !now.Equal(move.Old) {
			return fmt.Sprintf("vb %d has chain %v, had %v", move.VB, now, move.Old)
		}
	}
	for _, move := range moves {
		if _, known := planned[move.VB]; !known {
			return fmt.Sprintf("vb %d has chain %v, had %v", move.VB, move.Old, move.New)
		}
	}
	return "it has a different number of replicas"
}

// Moves returns the moves that lead from one map to another.
func Moves(from, to vbmap.Map) (plans []move.Plan, err error) {
	for _, change := range vbmap.Diff(from, to) {
		plan, err := OfMove(uint16(change.VB), change.Old, change.New)
		if err != nil {
			return nil, err
		}
		plans = append(plans, plan)
	}
	return plans, nil
}

// OfBucket returns one bucket's part of a [cluster.Plan]. It describes the given moves, which lead
// from the bucket's current map to the target map. items has the known document counts, by vbucket.
func OfBucket(doc store.BucketDoc, target vbmap.Map, moves []move.Plan, items map[uint16]uint64) cluster.BucketPlan {
	plan := cluster.BucketPlan{
		Name: doc.Name, UUID: doc.UUID, Digest: digestOf(doc), Servers: slices.Clone(doc.Servers), Target: target.Clone(),
		ByNode: countCopies(doc, target),
	}
	total, known := uint64(0), true
	for _, move := range moves {
		planned := cluster.PlannedMove{
			VB: move.VB, Kind: kindOf(move), Old: move.Old.Clone(), New: move.New.Clone(), Files: move.Files, NoFiles: move.NoFiles,
		}
		built := uint64(len(move.NewCopies()))
		if count, ok := items[move.VB]; ok {
			planned.Items = &count
			total += built * count
		} else if built > 0 {
			known = false
		}
		plan.Moves = append(plan.Moves, planned)
	}
	if known {
		plan.Items = &total
	}
	return plan
}

func kindOf(p move.Plan) cluster.MoveKind {
	switch {
	case p.Creates():
		return cluster.MoveCreate
	case p.MovesActive():
		return cluster.MoveActive
	}
	return cluster.MoveReplicas
}

// countCopies counts the copies on each node, before and after.
func countCopies(doc store.BucketDoc, target vbmap.Map) map[string]cluster.NodePlan {
	counts := map[string]cluster.NodePlan{}
	count := func(add func(*cluster.NodePlan), nodes ...string) {
		for _, node := range lists.Exclude(nodes, vbmap.Undefined) {
			c := counts[node]
			add(&c)
			counts[node] = c
		}
	}
	count(func(*cluster.NodePlan) {}, doc.Servers...) // servers without copies are listed too
	for vb, before := range doc.Map {
		after := target[vb]
		count(func(c *cluster.NodePlan) { c.ActivesBefore++ }, before.Active())
		count(func(c *cluster.NodePlan) { c.ActivesAfter++ }, after.Active())
		count(func(c *cluster.NodePlan) { c.ReplicasBefore++ }, before.Replicas()...)
		count(func(c *cluster.NodePlan) { c.ReplicasAfter++ }, after.Replicas()...)
		count(func(c *cluster.NodePlan) { c.Dropped++ }, lists.Exclude(before, after...)...)
		count(func(c *cluster.NodePlan) { c.Built++ }, lists.Exclude(after, before...)...)
	}
	return counts
}

// OfMove plans the move of one vbucket. It refuses a vbucket that has copies but no active.
func OfMove(vb uint16, old, new vbmap.Chain) (move.Plan, error) {
	plan, ok := move.NewPlan(vb, old, new)
	switch {
	case ok:
		return plan, nil
	case new.Active() == "":
		return plan, &cluster.NoActive{VB: vb, Chain: new}
	}
	return plan, &cluster.NoActive{VB: vb, Chain: old}
}
