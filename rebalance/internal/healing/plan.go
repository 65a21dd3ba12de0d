package healing

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/failover"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A failover is decided bucket by bucket. A node is failed over if that is safe for at least one of
// its buckets. The other buckets wait for the node: they keep their maps, and are checked again
// while the node is down.
//
// The decision is not made per vbucket, because the node would remain a server of a partly
// failed-over bucket, and that bucket could be neither rebuilt nor rebalanced. The exception is a
// vbucket whose other copies are known to be wrong. Only the node's return can end that wait, so
// the bucket's other vbuckets are failed over without it: see [catalog.PendingReturn].Held.

// plan describes an intended failover: the buckets in which it can go ahead, and those that have to
// wait for the nodes to come back.
type plan struct {
	// nodes are the nodes to fail over. A node is left out if none of its buckets can be failed
	// over safely.
	nodes []string
	scope failover.Scope
	// waiting has the buckets that the failover skips, each with the reason. These buckets wait for
	// the nodes to come back.
	waiting waitingBuckets
	// isHandover means that the nodes are up, and about to stop.
	isHandover bool
}

// plan decides in which buckets the given nodes can be failed over safely. The other buckets are
// skipped. The map, which may be nil, has the buckets that the caller already knows to be unsafe,
// each with the reason.
func (f *facts) plan(nodes []string, refused map[string]error) plan {
	p := plan{scope: failover.Scope{}, waiting: waitingBuckets{}}
	var left, awaited []string
	for _, doc := range f.Buckets {
		spared := lists.Exclude(f.AwaitedBy(doc, f.FailedOver), lists.Intersect(nodes, f.names(node.isDown))...)
		leaving := lists.Keep(lists.Exclude(nodes, spared...), func(name string) bool { return catalog.Needs(doc, name) })
		if leaving == nil {
			continue
		}
		part := failover.Part{Nodes: lists.Exclude(lists.Union(leaving, f.FailedOver), spared...)}
		part.Emptied = slices.Contains(f.Ephemeral, doc.Name) &&
			!slices.ContainsFunc(part.Nodes, func(name string) bool { return catalog.Needs(doc, name) && !f.member(name).Exited })
		if err := cmp.Or(f.otherCopies(doc, leaving, part), f.unfenced(doc, leaving), refused[doc.Name]); err != nil {
			p.waiting[doc.Name], awaited = err, lists.Union(awaited, leaving)
		} else {
			p.scope[doc.Name], left = part, lists.Union(left, leaving)
		}
	}
	p.nodes = lists.Exclude(nodes, lists.Exclude(awaited, left...)...)
	return p
}

func (p plan) buckets() []string { return slices.Sorted(maps.Keys(p.scope)) }

// refusal returns why no node can be failed over, or nil.
func (p plan) refusal() error {
	if len(p.nodes) == 0 {
		return p.waiting
	}
	return nil
}

// isWithin reports whether p does nothing beyond what the earlier plan would have done.
func (p plan) isWithin(earlier plan) bool {
	for bucket, part := range p.scope {
		if !reflect.DeepEqual(part, earlier.scope[bucket]) {
			return false
		}
	}
	return true
}

// otherCopies returns an error if failing over the given nodes would leave one of the bucket's
// vbuckets without a usable copy. Each vbucket on those nodes must have copies on other nodes, and
// all of those other nodes must be up.
func (f *facts) otherCopies(doc store.BucketDoc, nodes []string, part failover.Part) error {
	up, gone := f.names(node.up), lists.Union(nodes, lists.Intersect(f.Unfinished, part.Nodes))
	readable := f.names(func(n node) bool { return n.State == cluster.NodeUp })
	full := f.names(func(n node) bool { return n.IsFullFor(doc.Name) })
	var silent, successors []string
	for vb, chain := range doc.Map {
		if !slices.ContainsFunc(nodes, chain.Contains) {
			continue
		}
		left := lists.Exclude(chain.Members(), gone...)
		if len(left) == 0 && !part.Emptied {
			lost := cluster.UnsafeFailover{Lost: map[string][]uint16{doc.Name: {uint16(vb)}}}
			lost.HandedOver = map[string][]string{doc.Name: lists.Exclude(f.HandedOver(doc.Name), gone...)}
			return refuse(cluster.RefusedNoCopy, "%s", lost.Losses())
		}
		silent = lists.Union(silent, lists.Exclude(left, up...))
		// A node with a bad disk still serves reads. Failing it over gains nothing if all the nodes
		// that could take over are full, and so can't take writes.
		if slices.Contains(readable, chain.Active()) && slices.Contains(nodes, chain.Active()) && len(lists.Exclude(left, full...)) == 0 {
			successors = lists.Union(successors, left)
		}
	}
	switch {
	case len(successors) > 0:
		return refuse(cluster.RefusedFull, "%s would take over, but can't take writes either", advice.And(successors))
	case len(silent) > 0:
		return refuse(cluster.RefusedCopiesSilent, "other copies are on nodes that are not up: %s", strings.Join(silent, ", "))
	}
	return nil
}

// unfenced returns an error if one of the given nodes might go on serving a bucket after its
// failover: it can't be told to stop, and its agent isn't known to fence it.
func (f *facts) unfenced(doc store.BucketDoc, nodes []string) error {
	if f.Fences == nil || f.Settings.Mode != cluster.AutoFailoverOn { // the fences would be on if the mode were
		return nil
	}
	for _, name := range lists.Exclude(nodes, f.Unfinished...) {
		n, fence := f.member(name), f.Fences[name]
		isActive := slices.ContainsFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == name })
		switch {
		case !isActive, !n.isUnreachable(), n.WasRefused, fence.Covers(doc.Name, f.At):
		case fence.Covers(doc.Name, fence.From):
			return refuse(cluster.RefusedUnfenced, "%s may still be serving: its agent hasn't confirmed that the maintenance window has "+
				"ended, so it only fences the node from %s on", name, fence.From.UTC().Format(time.RFC3339))
		default:
			return refuse(cluster.RefusedUnfenced, "%s may still be serving: its agent hasn't confirmed that its fence is on", name)
		}
	}
	return nil
}

// waitingBuckets maps bucket names to the reason why each bucket can't be failed over.
type waitingBuckets map[string]error

func (w waitingBuckets) names() []string { return slices.Sorted(maps.Keys(w)) }

// precedence orders the reasons for a refusal. If the buckets wait for different reasons, the
// refusal as a whole gives the one that comes first in this list.
var precedence = []cluster.AutoFailoverRefusal{
	cluster.RefusedNoCopy, cluster.RefusedFull, cluster.RefusedCopiesSilent, cluster.RefusedIncompleteCopy, cluster.RefusedStaleCopy,
	cluster.RefusedDurableMajority, cluster.RefusedConflict, cluster.RefusedWrongCopy, cluster.RefusedUnfenced,
	cluster.RefusedBusy, cluster.RefusedOther,
}

// Unwrap returns the reason that takes precedence.
func (w waitingBuckets) Unwrap() error {
	rank := func(bucket string) int { return slices.Index(precedence, kindOf(w[bucket])) }
	return w[slices.MinFunc(w.names(), func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })]
}

func (w waitingBuckets) Error() string {
	reasons := []string{w.Unwrap().Error()}
	for _, bucket := range w.names() {
		reasons = append(reasons, w[bucket].Error())
	}
	return strings.Join(lists.Union(reasons), "; ")
}
