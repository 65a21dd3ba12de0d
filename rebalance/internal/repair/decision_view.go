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
	// Discard lists the nodes whose data may be given up. If such a node has a copy outside the
	// chain, the decision may delete that copy even if it has data that the active lacks.
	Discard []string
	// Replaced lists the nodes that were failed over earlier. Such a node may still be a server,
	// and may still have active copies. But it doesn't get back a vbucket that another node has
	// taken over.
	Replaced []string
	// HandedOver lists the nodes that have left the bucket in a handover: they moved their actives
	// away, and were then failed over. Such a node may still have the copy that it had when it
	// left. It is only in Servers once the manager has begun to add it back.
	HandedOver []string
	// Reserved lists the nodes that are joining the bucket with old copies, which a rebalance may
	// want to reuse. Such a copy isn't in the chain yet, but the decision keeps it as long as it
	// could still become a replica.
	Reserved []string
	// Unfenced lists the nodes on which the takeover of an interrupted move may still be running,
	// and could not be stopped. Their copies may become active at any moment.
	Unfenced []string
	// Unneeded lists the nodes that the decision needn't wait for if they haven't answered, because
	// they are known to have nothing that could change it.
	Unneeded []string
	// Gaps has an entry for each node in Chain whose copy may be missing changes, and says which
	// changes. A node without an entry is in sync.
	Gaps map[string]insync.Gap
	// Replaceable and Unsaved both list nodes whose copy is an active that has just restarted: see
	// [Copy].Unadmitted.
	//
	// A node is in Replaceable if failing that copy over would lose nothing. It is in Unsaved if
	// this run has tried and failed to save the changes that only that copy has, so the copy must
	// not be deleted.
	Replaceable, Unsaved []string
	// Refusing lists the nodes in Chain whose engines have refused to enable client traffic after a
	// restart, and still haven't enabled it. Their replicas can't confirm any write.
	Refusing []string
	// Finding says which copies differ or are unreadable.
	Finding findings.Finding
	// Copies has an entry for every server that answered, even if it has no copy.
	Copies map[string]Copy
}

// view is the working form of a [Case], on which a decision is made. Its fields are as in Case,
// with two differences:
//   - The nodes that are being failed over are removed from the chains, the servers and the copies.
//   - The servers are sorted by preference: first those in the chain, then those in the
//     fast-forward chain, and then the others by name.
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
	// superseded names a node whose restarted active is to be deleted and rebuilt. So that the
	// decision ignores that copy's data, the node's entry in the field copies is an empty, dead
	// copy. Only [view.decideUnadmitted] sets this field.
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

// durableBeyond returns those of the listed nodes that have confirmed durable writes that are
// missing from one reference node, which is the first argument.
func (v *view) durableBeyond(node string, nodes []string) []string {
	return lists.Keep(nodes, func(other string) bool { return other != node && lacksDurable(v.copies[node], v.copies[other]) })
}

// inSync reports whether a node's copy is in the chain, and is known to be in sync.
//
// During an unfinished rebalance, when the vbucket has a fast-forward chain, no copy counts as in
// sync. A move may have built further copies that aren't being tracked, and those may have later
// writes.
func (v *view) inSync(node string) bool {
	_, incomplete := v.gaps[node]
	return !incomplete && v.chain.Contains(node) && len(v.fastForward) == 0
}

// isExcluded reports whether a node's copy is a replica that is still in the chain, but is proven
// to have been removed from the active's topology.
//
// A failover may promote a copy that lacks some of this replica's data. The copies that are in sync
// have every durable write that the replica has helped to acknowledge. So the replica's extra data
// can only be non-durable writes from a lost active.
func (v *view) isExcluded(node string) bool {
	return v.gaps[node].Excluded && v.copies[node].isReplicatedOnly()
}

// topology returns the replication topology to give to a chain's active. Normally that is the chain
// without two kinds of replica:
//   - Replicas that were removed from the topology earlier.
//   - Replicas whose engines refuse to enable client traffic, if a majority would need them. They
//     confirm nothing, so durable writes would wait for them in vain.
//
// But an existing active must not go from a topology with a majority to one without, because engine
// 8.0.1 may then abort acknowledged writes. So such an active keeps the second kind of replica. If
// it still has no majority, it gets the first kind back too.
func (v *view) topology(chain vbmap.Chain) [][]string {
	topology, active := insync.Topology(chain, func(node string) bool { return v.gaps[node].Excluded }), v.copies[chain.Active()]
	if active.State != mcbp.VBucketActive || !insync.Durable(active.Topology...) {
		topology = insync.WithoutRefusing(topology, v.refusing)
	} else if !insync.Durable(topology) {
		topology = chain.Clone()
	}
	return [][]string{topology}
}

// covers reports whether a node is known to have every acknowledged durable write that the other
// given nodes have, without comparing their copies.
//
// That is so if the node is in sync, and the others are all replicas that have been removed from
// the active's topology. Such a removal only counts once the copies that are in sync have the
// replica's durable writes: see [view.isExcluded].
func (v *view) covers(node string, others []string) bool {
	return v.inSync(node) && len(lists.Keep(others, v.isExcluded)) == len(others)
}

// pick returns the first of the candidates whose copy has the data of all nodes in the second list,
// or "" if none has. If it needs failover logs to tell, it returns a [Hold] that asks for them.
//
// Candidates that are in the middle of a snapshot are tried last. Apart from that, they are tried
// in the order of [view.goodFirst].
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

// needHistory returns a [Hold] that asks the caller to read the given nodes' failover logs, and
// then to decide again. It doesn't ask for a log that has already been read, or whose copy is
// certain to be empty.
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
