package repair

import (
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Case is all that is known about one vbucket. It is the input of [Decide].
type Case struct {
	VB uint16
	// Chain is the current chain.
	Chain vbmap.Chain
	// FastForward is the vbucket's chain in the target map of an unfinished rebalance, or nil if
	// the bucket has no target map. If it is set, a move may have built copies outside Chain, or
	// made one of them active.
	FastForward vbmap.Chain
	// Servers are all nodes that have the bucket.
	Servers []string
	// FailedOver lists the nodes that are being failed over now. They count as gone: nothing waits
	// for them, and the decision removes them from the chains and the servers.
	FailedOver []string
	// Discard lists the nodes whose copies outside the chain may be deleted, even if they have data
	// that the active lacks.
	Discard []string
	// Replaced lists the nodes that were failed over earlier. Such a node may still be a server,
	// and may still have active copies. But it doesn't get back a vbucket that another node has
	// taken over.
	Replaced []string
	// HandedOver lists the nodes that have left the bucket in a handover, and may still have a copy
	// from before that. Such a node is only among the servers once its return has begun.
	HandedOver []string
	// Reserved lists the joining nodes whose old copies a move may want to reuse. The decision
	// keeps such a copy although it is outside the chain, provided that it can still become a
	// replica.
	Reserved []string
	// Unfenced lists the nodes on which the takeover of an interrupted move may still be running,
	// and could not be stopped. Their copies may become active at any moment.
	Unfenced []string
	// Unneeded lists the nodes that the decision needn't wait for if they haven't answered, because
	// they are known to have nothing that could change it.
	Unneeded []string
	// Gaps says, by node, which changes the copies in Chain may be missing. A copy without an entry
	// is in sync.
	Gaps map[string]insync.Gap
	// Replaceable lists the nodes whose copies are unadmitted, and could be failed over without a
	// loss. Unsaved lists the nodes whose diverged changes this run has failed to save, so that
	// their unadmitted copies must not be discarded.
	Replaceable, Unsaved []string
	// Refusing lists the nodes of Chain that have refused admission, and haven't been admitted
	// since. Their replicas can't confirm any write.
	Refusing []string
	// Finding says which copies differ or are unreadable.
	Finding findings.Finding
	// Copies has an entry for every server that answered, even if it has no copy.
	Copies map[string]Copy
}

// view is a [Case] that has been prepared for a decision, and most of its fields are as in Case.
// The failed-over nodes are removed from the chains, the servers and the copies. The servers are in
// order of preference: the members of the chain come first, then those of the fast-forward chain,
// and then the others by name.
type view struct {
	vb          uint16
	chain       vbmap.Chain
	fastForward vbmap.Chain
	servers     []string
	discard     []string
	replaced    []string
	handedOver  []string
	reserved    []string
	unneeded    []string
	replaceable []string
	unsaved     []string
	refusing    []string
	finding     findings.Finding
	// superseded is only set by [view.decideUnadmitted]. It is the node whose unadmitted copy is to
	// be deleted, and built from scratch. In the field copies, that copy is replaced by an empty,
	// dead one.
	superseded string
	gaps       map[string]insync.Gap
	copies     map[string]Copy
}

func newView(c Case) *view {
	v := &view{
		vb:          c.VB,
		chain:       c.Chain.Without(c.FailedOver...),
		fastForward: c.FastForward.Without(c.FailedOver...),
		discard:     c.Discard,
		replaced:    c.Replaced,
		handedOver:  c.HandedOver,
		reserved:    c.Reserved,
		unneeded:    c.Unneeded,
		replaceable: c.Replaceable,
		unsaved:     c.Unsaved,
		refusing:    c.Refusing,
		finding:     c.Finding,
		gaps:        c.Gaps,
		copies:      c.Copies,
	}
	gone := func(node string) bool { return slices.Contains(c.FailedOver, node) }
	if len(c.FailedOver) > 0 {
		v.copies = maps.Clone(c.Copies)
		maps.DeleteFunc(v.copies, func(node string, _ Copy) bool { return gone(node) })
	}
	others := slices.AppendSeq(slices.DeleteFunc(slices.Clone(c.Servers), gone), maps.Keys(v.copies))
	v.servers = lists.Union(v.chain.Members(), v.fastForward.Members(), sorted(others))
	return v
}

// members returns the nodes of the current and the fast-forward chain, in order of preference.
func (v *view) members() []string { return lists.Union(v.chain.Members(), v.fastForward.Members()) }

// silentNodes returns those of the given nodes that haven't answered, although the decision needs
// their answer. They are sorted by name.
func (v *view) silentNodes(nodes []string) []string {
	return sorted(lists.Keep(nodes, func(node string) bool {
		_, answered := v.copies[node]
		return !answered && !slices.Contains(v.unneeded, node)
	}))
}

// inState returns the servers whose copy is in the given state, in order of preference.
func (v *view) inState(state mcbp.VBucketState) []string {
	return lists.Keep(v.servers, func(node string) bool { c, answered := v.copies[node]; return answered && c.State == state })
}

func (v *view) withData(nodes []string) []string {
	return lists.Keep(nodes, func(node string) bool { return v.copies[node].hasData() })
}

func (v *view) replicatedOnlyNodes(nodes []string) []string {
	return lists.Keep(nodes, func(node string) bool { return v.copies[node].isReplicatedOnly() })
}

// halfBuiltNodes returns the servers that were still receiving their first snapshot, in order of
// preference.
func (v *view) halfBuiltNodes() []string {
	return lists.Keep(v.servers, func(node string) bool { return v.copies[node].isHalfBuilt() })
}

// durableBeyond compares the copies on several nodes with the copy on the node in the first
// argument. It returns the nodes whose copies have confirmed durable writes that this first copy
// lacks.
func (v *view) durableBeyond(node string, nodes []string) []string {
	return lists.Keep(nodes, func(other string) bool { return other != node && lacksDurable(v.copies[node], v.copies[other]) })
}

// inSync reports whether a node's copy is in the chain, and is known to be in sync. It is always
// false if there is a fast-forward chain. A move may then have been building copies of which the
// tracker knows nothing, and those copies may have later writes.
func (v *view) inSync(node string) bool {
	_, incomplete := v.gaps[node]
	return !incomplete && v.chain.Contains(node) && len(v.fastForward) == 0
}

// isExcluded reports whether node's replica is excluded from the topology. If so, the in-sync
// copies have every durable write that the replica helped to acknowledge, and any extra data on the
// replica consists of plain writes from a lost active.
func (v *view) isExcluded(node string) bool {
	return v.gaps[node].Excluded && v.copies[node].isReplicatedOnly()
}

// topology returns the topology to give to the active of a chain. It leaves out the excluded
// replicas. If a majority would need replicas on nodes that refuse admission, it leaves those out
// too.
//
// There is one exception. If a copy is already active and its topology has a majority, the new
// topology must keep a majority, because engine 8.0.1 may otherwise abort acknowledged writes. In
// that case the topology keeps the replicas on the refusing nodes. If those aren't enough for a
// majority, it keeps the excluded replicas too.
func (v *view) topology(chain vbmap.Chain) [][]string {
	topology, active := insync.Topology(chain, func(node string) bool { return v.gaps[node].Excluded }), v.copies[chain.Active()]
	if active.State != mcbp.VBucketActive || !insync.Durable(active.Topology...) {
		topology = insync.WithoutRefusing(topology, v.refusing)
	} else if !insync.Durable(topology) {
		topology = chain.Clone()
	}
	return [][]string{topology}
}

// covers reports whether a node's copy has every acknowledged durable write that the copies on the
// other nodes have confirmed. That is known if the copy is in sync, and all those other copies are
// excluded replicas.
func (v *view) covers(node string, others []string) bool {
	return v.inSync(node) && len(lists.Keep(others, v.isExcluded)) == len(others)
}

// pick returns the first candidate whose copy has the data of every node in the argument others, or
// "" if there is none. It tries the copies that are in the middle of a snapshot last, and otherwise
// tries good copies first. If it needs failover logs to decide, it returns a hold that asks for
// them.
func (v *view) pick(candidates, others []string) (string, *Hold) {
	candidates = v.goodFirst(candidates)
	inside := func(node string) bool { return v.copies[node].Unfinished }
	outside := func(node string) bool { return !inside(node) }
	for _, node := range slices.Concat(lists.Keep(candidates, outside), lists.Keep(candidates, inside)) {
		switch v.containsAll(node, others) {
		case yes:
			return node, nil
		case unread:
			return "", v.needHistory(slices.Concat(candidates, others))
		case no:
		}
	}
	return "", nil
}

// containsAll reports whether a node's copy has the data of every node in the argument others. If
// one comparison says [no], that is the verdict, even if other comparisons still need failover
// logs.
func (v *view) containsAll(node string, others []string) verdict {
	result := yes
	for _, other := range others {
		if other == node {
			continue
		}
		switch contains(v.copies[node], v.copies[other]) {
		case no:
			return no
		case unread:
			result = unread
		case yes:
		}
	}
	return result
}

// mustContain returns nil if a node's copy has the data of all the other given nodes. Otherwise it
// returns a hold, either for a conflict or to ask for failover logs.
func (v *view) mustContain(node string, others ...string) *Hold {
	for _, other := range lists.Exclude(others, node) {
		switch contains(v.copies[node], v.copies[other]) {
		case no:
			return v.conflict(node, other)
		case unread:
			return v.needHistory([]string{node, other})
		case yes:
		}
	}
	return nil
}

// needHistory returns a hold that asks for the failover logs of the given nodes. It leaves out the
// logs that have been read already, and those of copies that are certain to have no data.
func (v *view) needHistory(nodes []string) *Hold {
	return &Hold{Why: HistoryNeeded, Nodes: lists.Keep(lists.Union(nodes), func(node string) bool {
		c := v.copies[node]
		return c.FailoverLog == nil && (c.hasData() || c.mayHaveAdvanced())
	})}
}

func (v *view) conflict(nodes ...string) *Hold {
	h := &Hold{Why: Conflict, Nodes: nodes, Copies: map[string]Copy{}}
	for _, node := range nodes {
		h.Copies[node] = v.copies[node]
	}
	return h
}

func sorted(nodes []string) []string { return slices.Sorted(slices.Values(nodes)) }
