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
	// Replaced lists the nodes that a previous failover has taken out. Such a node may still be in
	// Servers, and have active copies of vbuckets that other nodes have taken over. Those copies
	// lose to the map's actives.
	Replaced []string
	// HandedOver lists the nodes that have moved their actives away for a planned stop, and were
	// then failed over. Such a node may still have its old copy. The node is absent from Servers
	// until the manager begins to add it back.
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
	// Replaceable and Unsaved concern actives that have restarted and diverged from their replicas:
	// see [Copy].Unadmitted.
	//
	// Replaceable lists the nodes whose replicas are known to be complete, and can take over
	// without loss. Unsaved lists the nodes whose copies must be kept, because saving them to files
	// has failed.
	Replaceable, Unsaved []string
	// Refusing lists the nodes in Chain whose engines have refused to enable client traffic after a
	// restart, and still haven't enabled it. Their replicas can't confirm any write.
	Refusing []string
	// Stalled lists the nodes whose disks have been waited for in vain.
	Stalled []string
	// WrongClocks lists the nodes whose clocks are wrong.
	WrongClocks []string
	// NeedsConsent means that the vbucket had documents on disk, so that only an operator may have
	// it recreated empty if all its copies vanish.
	NeedsConsent bool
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
	vb           uint16
	chain        vbmap.Chain
	fastForward  vbmap.Chain
	servers      []string
	discard      []string
	replaced     []string
	handedOver   []string
	reserved     []string
	unneeded     []string
	replaceable  []string
	unsaved      []string
	refusing     []string
	stalled      []string
	wrongClocks  []string
	needsConsent bool
	finding      findings.Finding
	// superseded names a node whose copy has diverged after a restart, and is to be rebuilt.
	// [view.decideUnadmitted] sets it, and hides that copy's data by putting an empty, dead copy in
	// its place.
	superseded string
	gaps       map[string]insync.Gap
	copies     map[string]Copy
}

func newView(c Case) *view {
	v := &view{
		vb:           c.VB,
		chain:        c.Chain.Without(c.FailedOver...),
		fastForward:  c.FastForward.Without(c.FailedOver...),
		discard:      c.Discard,
		replaced:     c.Replaced,
		handedOver:   c.HandedOver,
		reserved:     c.Reserved,
		unneeded:     c.Unneeded,
		replaceable:  c.Replaceable,
		unsaved:      c.Unsaved,
		refusing:     c.Refusing,
		stalled:      c.Stalled,
		wrongClocks:  c.WrongClocks,
		needsConsent: c.NeedsConsent,
		finding:      c.Finding,
		gaps:         c.Gaps,
		copies:       c.Copies,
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

// halfBuiltNodes returns the servers whose copies have only part of their first snapshot. The nodes
// of the current chain come first.
func (v *view) halfBuiltNodes() []string {
	return lists.Keep(v.servers, func(node string) bool { return v.copies[node].isHalfBuilt() })
}

// durableBeyond compares the listed nodes with a single node. It returns those that have a durable
// write that the single node lacks.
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

// isExcluded reports whether a node's copy is a replica that the map still lists, but that the
// active no longer counts towards durable writes.
//
// A failover may ignore such a replica's data, because the in-sync copies have every durable write
// that the replica has confirmed.
func (v *view) isExcluded(node string) bool {
	return v.gaps[node].Excluded && v.copies[node].isReplicatedOnly()
}

// topology returns the replication topology to give to a chain's active. Replicas that were
// excluded earlier stay excluded, unless that would cost a running active its majority for durable
// writes.
func (v *view) topology(chain vbmap.Chain) [][]string {
	topology, active := insync.Topology(chain, func(node string) bool { return v.gaps[node].Excluded }), v.copies[chain.Active()]
	if active.State != mcbp.VBucketActive || !insync.Durable(active.Topology...) {
		// Replicas on nodes that refuse client traffic confirm nothing, so durable writes mustn't
		// wait for them.
		topology = insync.WithoutRefusing(topology, v.refusing)
	} else if !insync.Durable(topology) {
		// Keep all replicas. With too few for a majority, engine 8.0.1 may abort writes that it has
		// already acknowledged.
		topology = chain.Clone()
	}
	return [][]string{topology}
}

// covers reports whether a node is known to have every acknowledged durable write that the other
// given nodes have. It compares no copies, and relies on the guarantee of [view.isExcluded]
// instead.
func (v *view) covers(node string, others []string) bool {
	return v.inSync(node) && len(lists.Keep(others, v.isExcluded)) == len(others)
}

// pick returns the first candidate that has all the data of the other given nodes, or "" if none
// has. It returns a [Hold] if failover logs must be read first.
//
// Candidates are tried in the order of [view.goodFirst], but those in the middle of a snapshot come
// last.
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

// containsAll reports whether a node's copy has the data of all the other given nodes. It returns
// [unread] if it can't tell until more failover logs have been read.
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

// mustContain returns nil if a node's copy has the data of all the other given nodes. It returns a
// [Hold] if some data is missing, or if failover logs must be read first.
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
// then to decide again. It omits a node if its log has already been read, or if it certainly has no
// data.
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
