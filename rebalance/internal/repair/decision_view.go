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
	// HandedOver lists the nodes that have left the bucket in a handover: they moved their actives
	// away, and were then failed over. Such a node may still have the copy that it had when it
	// left. It is only in Servers once the manager has begun to add it back.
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
	// Both fields are about copies that came back from a restart as actives: see [Copy].Unadmitted.
	// Replaceable lists the nodes with such a copy that could be failed over without a loss.
	// Unsaved lists the nodes on which this run has failed to save the changes that only such
	// copies have. Those copies must not be deleted.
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

// durableBeyond returns those of the given nodes whose copies have confirmed durable writes that
// the reference copy lacks. The reference copy is the one on the node in the first argument.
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

// isExcluded reports whether a node's copy is a replica that has provably been taken out of its
// active's topology, although the chain still names it.
//
// A new active needn't have all the data of such a replica. Every durable write that the replica
// has helped to acknowledge is also on the copies that are in sync. So any extra data on the
// replica consists of plain writes from a lost active.
func (v *view) isExcluded(node string) bool {
	return v.gaps[node].Excluded && v.copies[node].isReplicatedOnly()
}

// topology returns the topology to give to the active of a chain. Normally it is the chain without
// two kinds of replica:
//
//   - The replicas that have been excluded from the topology earlier.
//   - The replicas on nodes whose engines refuse to let clients in, if a majority would need them.
//     Such replicas confirm nothing, so durable writes would wait for them in vain.
//
// The exception is a copy that is already active, and whose current topology has a majority. Its
// new topology must have a majority too, because engine 8.0.1 may otherwise abort acknowledged
// writes. So the replicas on refusing nodes stay in the topology. If that isn't enough for a
// majority, the excluded replicas are put in too.
func (v *view) topology(chain vbmap.Chain) [][]string {
	topology, active := insync.Topology(chain, func(node string) bool { return v.gaps[node].Excluded }), v.copies[chain.Active()]
	if active.State != mcbp.VBucketActive || !insync.Durable(active.Topology...) {
		topology = insync.WithoutRefusing(topology, v.refusing)
	} else if !insync.Durable(topology) {
		topology = chain.Clone()
	}
	return [][]string{topology}
}

// covers reports whether a node's copy is known to have every acknowledged durable write that the
// copies on the other given nodes have confirmed.
//
// That is known if the node's copy is in sync, and all the other copies are replicas that have been
// taken out of the topology. A replica only counts as taken out once the copies that are in sync
// have those writes: see [view.isExcluded].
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
