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

// Case is all that is known about one vbucket.
type Case struct {
	VB uint16
	// Chain is the current chain.
	Chain vbmap.Chain
	// FastForward is the chain that the last rebalance wanted, or nil.
	FastForward vbmap.Chain
	// Servers are all nodes that have the bucket.
	Servers []string
	// FailedOver are nodes that count as gone: nothing waits for them, and they are removed from
	// chains and servers.
	FailedOver []string
	// Discard are nodes whose copies may be deleted even if they have data that others lack.
	Discard []string
	// Replaced are nodes that were failed over earlier. They may still be servers, but don't get
	// back a vbucket that another node has taken over.
	Replaced []string
	// HandedOver are nodes that may have a copy from before their handover. They are servers once
	// their return has begun.
	HandedOver []string
	// Reserved are nodes whose copies are kept outside the chain for a move to reuse, unless they
	// have diverged.
	Reserved []string
	// Unfenced are the nodes on which an abandoned takeover of this vbucket could not be fenced:
	// their copies may still become active on their own.
	Unfenced []string
	// Unneeded are nodes that need not answer, because other copies are known to have
	// all their data.
	Unneeded []string
	// Gaps describes, by node, the changes that the copies in the chain may be missing.
	Gaps map[string]insync.Gap
	// Replaceable are the nodes with an unadmitted copy whose failover would lose nothing. Unsaved
	// are nodes whose changes can't be saved now.
	Replaceable, Unsaved []string
	// Refusing are the nodes of the chain that have refused admission.
	Refusing []string
	// Finding says which copies differ or are unreadable.
	Finding findings.Finding
	// Copies has an entry for every server that answered, even if it has no copy.
	Copies map[string]Copy
}

// view is a [Case] prepared for a decision: the failed-over nodes are removed, and the servers are
// sorted by preference. Members of the chain come first, then those of the fast-forward chain, then
// the others by name.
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
	// superseded is the node whose copy is to be built from scratch, if any. It counts as empty.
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

// members are the nodes of both chains, in order of preference.
func (v *view) members() []string { return lists.Union(v.chain.Members(), v.fastForward.Members()) }

// silentNodes returns the nodes that are needed and did not answer, sorted by name.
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

// durableBeyond returns the nodes that have confirmed durable writes that node does not have.
func (v *view) durableBeyond(node string, nodes []string) []string {
	return lists.Keep(nodes, func(other string) bool { return other != node && lacksDurable(v.copies[node], v.copies[other]) })
}

// inSync reports whether a copy in the chain has every acknowledged change. It is always false if
// there is a fast-forward chain, because the tracker knows nothing about the copies that a move was
// building.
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

// topology returns the topology for the active of a chain. Excluded and refusing replicas stay out,
// unless an active would lose its majority: engine 8.0.1 may then abort acknowledged writes.
func (v *view) topology(chain vbmap.Chain) [][]string {
	topology, active := insync.Topology(chain, func(node string) bool { return v.gaps[node].Excluded }), v.copies[chain.Active()]
	if active.State != mcbp.VBucketActive || !insync.Durable(active.Topology...) {
		topology = insync.WithoutRefusing(topology, v.refusing)
	} else if !insync.Durable(topology) {
		topology = chain.Clone()
	}
	return [][]string{topology}
}

// covers reports whether node is in sync and has everything that the others have ever confirmed.
func (v *view) covers(node string, others []string) bool {
	return v.inSync(node) && len(lists.Keep(others, v.isExcluded)) == len(others)
}

// pick returns the first of candidates that has the data of every node in others, or "" if there is
// none. It tries good copies first, and copies in the middle of a snapshot last. It may need
// failover logs.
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

// containsAll reports whether node has the data of every node in others. One definite no settles
// the verdict, even if other comparisons still need failover logs.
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

// mustContain returns nil if node has the data of all others, or else why the vbucket is held.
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

// needHistory returns a hold that requests the failover logs of the nodes that have data, or may
// have received some since the poll.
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
