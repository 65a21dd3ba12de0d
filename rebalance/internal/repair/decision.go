package repair

import (
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Decision is what to do with one vbucket.
type Decision struct {
	VB uint16
	// Hold is the reason why the vbucket must not be changed, or nil. If it is set, Chain is the
	// current chain, and all fields after Chain are empty. The vbucket's open streams then stay
	// open.
	Hold *Hold
	// Chain is the chain that the vbucket should have. It has as many slots as the current chain.
	// It must be stored in the map before any action is carried out.
	Chain vbmap.Chain
	// Actions are the changes to the vbucket's copies. There is at most one for each node, and they
	// are sorted by node. Before the first action, the caller must close all streams of the vbucket
	// that are not listed in Streams. It is then safe to run the actions in any order,
	// concurrently, or only some of them.
	Actions []Action
	// Streams are the streams that the replicas should have. They may only be opened once all
	// actions have succeeded.
	Streams []vbmap.Stream
	// Again means that the decision is only a first step. The caller has to carry it out, poll the
	// nodes again, and ask for another decision.
	Again bool
	// Kept lists the nodes whose copies are outside the chain, but are not deleted, because they
	// have data that the active lacks.
	Kept []string
	// Discarded lists the nodes whose copies are deleted although they have data that the active
	// lacks. A copy is only discarded if the caller has allowed it, or if its extra data consists
	// of changes that a restarted engine made before clients were admitted. The caller has to save
	// that data before it carries out the decision.
	Discarded []string
	// Stale lists the nodes whose copies must be rebuilt from scratch: see decision_stale.go. If
	// such a node is a replica in Chain, it gets no stream, and an action deletes its copy once the
	// active serves clients. Otherwise the node is one of [Case].Reserved, and the move that needs
	// the copy deletes it.
	Stale []string
}

// demotes reports whether the decision only demotes an active, so that the next decision can
// compare copies that no longer change.
func (d *Decision) demotes() bool {
	return slices.ContainsFunc(d.Actions, func(a Action) bool { return a.State == mcbp.VBucketDead })
}

// Action changes the copy of one node.
type Action struct {
	Node string
	// State is the copy's new state. [mcbp.VBucketMissing] deletes it; any other creates it if
	// there is none.
	State mcbp.VBucketState
	// Topology is the topology that the copy gets. It is only set if State is "active".
	Topology [][]string
}

// Decide returns the changes that bring the copies of a vbucket in line with the map. If the map
// and the copies disagree about the active, the active copy wins and the chain is changed, because
// a completed takeover must not be undone. In everything else the map wins. If the changes could
// lose data, the vbucket is held.
//
// Decide makes three guarantees. First, even if only some of the actions are carried out, there is
// at most one active, unless there were several before.
//
// Second, a copy with data that the active lacks is only deleted in these cases:
//
//   - The data consists of plain writes that the active itself once had, and has lost.
//   - The data consists of durable writes that never succeeded.
//   - The copy is listed in [Decision].Discarded.
//
// Third, once a decision without Again has been carried out in full, deciding again gives the same
// chain and no actions.
func Decide(c Case) Decision {
	v := newView(c)
	decision, hold := v.decide(c.Unfenced)
	if hold != nil {
		return Decision{VB: c.VB, Hold: hold, Chain: c.Chain.Clone()}
	}
	decision.VB = c.VB
	return decision
}

func (v *view) decide(unfenced []string) (Decision, *Hold) {
	if len(unfenced) > 0 {
		return Decision{}, &Hold{Why: UnfencedTakeover, Nodes: sorted(unfenced)}
	}
	members := v.members()
	actives := v.inState(mcbp.VBucketActive)
	mustAnswer := members
	if !slices.ContainsFunc(actives, func(node string) bool { return slices.Contains(members, node) }) {
		mustAnswer = v.servers // no member is active, so any server may have the active
	}
	for _, nodes := range [][]string{members, mustAnswer} {
		if silent := v.silentNodes(nodes); len(silent) > 0 {
			return Decision{}, &Hold{Why: NoAnswer, Nodes: silent}
		}
	}
	for _, node := range members {
		if decision, hold, diverged := v.decideUnadmitted(node); diverged {
			return decision, hold
		}
	}
	return v.decideAnswered()
}

// decideAnswered decides once all servers that matter have answered.
func (v *view) decideAnswered() (Decision, *Hold) {
	switch actives := v.inState(mcbp.VBucketActive); len(actives) {
	case 0:
		return v.decideNoActive()
	case 1:
		return v.decideOneActive(actives[0])
	default:
		return v.decideSeveralActive(actives)
	}
}

// decideNoActive chooses the new active of a vbucket that has no active copy. All servers that may
// have a relevant copy have answered.
func (v *view) decideNoActive() (Decision, *Hold) {
	members := v.members()
	holders := v.withData(v.servers)
	candidates := v.withData(members)
	switch {
	case len(holders) == 0 && len(v.halfBuiltNodes()) > 0:
		return Decision{}, &Hold{Why: HalfBuilt, Nodes: sorted(v.halfBuiltNodes())}
	case len(candidates) == 0:
		return v.decideWithoutData(holders)
	}
	best, hold := v.pickMember(candidates, holders)
	switch {
	case hold != nil:
		return Decision{}, hold
	case best == vbmap.Undefined:
		// No copy has the data of all others. Fall back to the copy that the map names as active.
		// The replicas then lose any plain writes that this copy lacks.
		//
		// The copy has to meet two conditions:
		//
		//   - It has the data of all dead copies. A dead copy may have been active, and have
		//     acknowledged writes to clients.
		//   - It has the durable writes that the replicas have confirmed, because those may have
		//     been acknowledged too.
		best = v.chain.Active()
		if !slices.Contains(candidates, best) {
			return Decision{}, v.conflict(candidates...)
		}
		if hold := v.mustContain(best, v.inState(mcbp.VBucketDead)...); hold != nil {
			return Decision{}, hold
		}
		if beyond := v.durableBeyond(best, v.replicatedOnlyNodes(candidates)); len(beyond) > 0 && !v.covers(best, beyond) {
			return Decision{}, v.conflict(lists.Union([]string{best}, beyond)...)
		}
	}
	chain := v.chainWithActive(best)
	if best != v.chain.Active() && best != v.fastForward.Active() {
		chain = v.finding.Shielded(chain)
	}
	return v.apply(best, chain)
}

// decideWithoutData decides on a vbucket that has no active, and no data on any node of its chains.
// The argument holders lists the servers outside the chains that do have data. The first matching
// case decides:
//
//   - A node has come back after a handover, and its old copy has the data of all holders. That
//     copy becomes the active, because it is better than an empty one.
//   - Some server outside the chains has data. The vbucket is left unchanged, because it is unknown
//     how old that data is.
//   - The chain is empty. The vbucket is left unchanged.
//   - The active's copy has vanished, but a node that left in a handover, and is still away, may
//     have an old copy. An empty slot in the chain is the sign that the node may have been a
//     member. The whole chain is then emptied to wait for that node, so that nothing recreates the
//     vbucket without an operator's consent.
//   - Otherwise the node that the map names as active gets an empty active.
func (v *view) decideWithoutData(holders []string) (Decision, *Hold) {
	returned := lists.Keep(lists.Exclude(v.handedOver, v.members()...), func(node string) bool { return v.copies[node].exists() })
	old, hold := v.pick(returned, holders)
	active := v.chain.Active()
	hasVanished := v.gaps[active].Forgot && !v.copies[active].exists()
	isAway := len(lists.Exclude(v.handedOver, v.servers...)) > 0 && len(v.chain.Members()) < len(v.chain)
	switch {
	case hold != nil:
		return Decision{}, hold
	case old != vbmap.Undefined:
		return v.apply(old, v.chainWithActive(old))
	case len(holders) > 0:
		return Decision{}, &Hold{Why: OrphanedData, Nodes: sorted(holders)}
	case active == vbmap.Undefined:
		return Decision{}, &Hold{Why: NoData}
	case hasVanished && isAway:
		return Decision{Chain: vbmap.Chain{}.Aligned(len(v.chain)), Again: true}, nil
	}
	return v.apply(active, v.chain)
}

// pickMember chooses the node whose copy is to become active, or returns "" if no choice is safe.
// The argument holders lists all servers that have data of the vbucket. The argument candidates
// lists those of them that are in the current or the fast-forward chain.
//
// It tries three kinds of copy in turn:
//
//  1. A candidate that has the data of all holders.
//  2. A replica or pending copy outside the chains that has the data of all holders. A move may
//     have been building that copy, so it may have the last writes.
//  3. A candidate that is in sync, and has the data of all holders except the replicas that were
//     taken out of the topology: see [view.isExcluded].
func (v *view) pickMember(candidates, holders []string) (string, *Hold) {
	best, hold := v.pick(candidates, holders)
	if hold != nil || best != vbmap.Undefined {
		return best, hold
	}
	best, hold = v.pick(v.replicatedOnlyNodes(lists.Exclude(holders, v.members()...)), holders)
	if hold != nil || best != vbmap.Undefined {
		return best, hold
	}
	synced := lists.Keep(candidates, v.inSync)
	return v.pick(synced, lists.Keep(holders, func(node string) bool { return !v.isExcluded(node) }))
}

// decideOneActive decides on a vbucket that has exactly one active copy, on the given node. It
// keeps that active, and finds the chain that fits it. But if the active has lost data that another
// copy has, the active is demoted instead.
func (v *view) decideOneActive(node string) (Decision, *Hold) {
	better, hold := v.betterThan(node)
	if hold != nil {
		return Decision{}, hold
	}
	if better != vbmap.Undefined {
		// Another copy has more data than the active. For now, only set the active to dead, so that
		// the next decision can compare copies that no longer change.
		//
		// That decision can only choose an active if some member of the chain has data. So if the
		// better copy isn't a member, use a chain that names the demoted copy.
		chain := v.chain
		if !slices.Contains(v.members(), better) {
			chain = v.chainFor(node)
		}
		return Decision{Chain: chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil
	}
	chain := v.chainFor(node)
	if hold := v.mustContain(node, v.mustBeContained(node, chain)...); hold != nil {
		return Decision{}, hold
	}
	return v.apply(node, chain)
}

// betterThan takes the node with a vbucket's only active copy. It returns a node whose copy has all
// of that active's data and more, or "" if there is none. Such a copy exists if the active's engine
// was killed or given older files, and came back with less data than its replicas.
//
// If clients have written to the active since it came back, each side has data that the other
// lacks, so no copy is better. betterThan then returns a [Hold] for a conflict if the active lacks
// durable writes that a member of the chains has confirmed.
func (v *view) betterThan(active string) (string, *Hold) {
	members := v.members()
	if half := v.halfBuiltNodes(); !v.copies[active].hasData() && len(half) > 0 && len(v.withData(members)) == 0 {
		if v.copies[active].mayHaveAdvanced() {
			return vbmap.Undefined, v.needHistory([]string{active})
		}
		return vbmap.Undefined, &Hold{Why: HalfBuilt, Nodes: sorted(half)}
	}
	rivals := members
	if v.copies[active].hasData() {
		// Also compare the active with the copies outside the chains. A move may have been building
		// such a copy, so it may have writes that the active has lost. But don't do that for an
		// empty active. An outdated leftover copy would have more data too, and couldn't be told
		// from a newer one.
		rivals = v.servers
	}
	var ahead, named []string
	for _, node := range v.replicatedOnlyNodes(v.withData(rivals)) {
		switch contains(v.copies[active], v.copies[node]) {
		case no:
			if v.outranks(active, node) {
				continue
			}
			if _, shared := commonSeqno(v.copies[active], v.copies[node]); shared || v.chain.Contains(node) {
				ahead = append(ahead, node)
			}
			if slices.Contains(members, node) {
				// Only a copy in the chains can cause a conflict, because only such a copy would be
				// rolled back. A copy outside the chains is simply kept if it has diverged.
				named = append(named, node)
			}
		case unread:
			return vbmap.Undefined, v.needHistory([]string{active, node})
		case yes:
		}
	}
	best, hold := v.pick(ahead, v.withData(v.servers))
	if hold != nil || best != vbmap.Undefined {
		return best, hold
	}
	if beyond := v.durableBeyond(active, named); len(beyond) > 0 && !v.covers(active, lists.Union(ahead, beyond)) {
		return vbmap.Undefined, v.conflict(lists.Union([]string{active}, beyond)...)
	}
	return vbmap.Undefined, nil
}

// mustBeContained takes the node with a vbucket's only active copy, and the chain that the vbucket
// is going to get. It returns the members whose copies may have acknowledged writes that this
// active lacks.
//
// The active may only stay active if it has all the data of those members. Otherwise the writes
// would be lost when their copies are rolled back or deleted.
func (v *view) mustBeContained(node string, chain vbmap.Chain) []string {
	return lists.Keep(v.withData(v.members()), func(member string) bool {
		switch {
		case member == node:
			return false
		case !v.copies[node].hasData(): // the active came back empty
			return true
		case v.copies[member].State == mcbp.VBucketDead && chain.Contains(member): // the dead copy may have been active
			return true
		case node != v.chain.Active() && member == v.chain.Active(): // the member is the map's active
			return true
		}
		return !v.chain.Contains(node) && !v.fastForward.Contains(node) // this active is in neither chain, which is unexpected
	})
}

// decideSeveralActive decides on a vbucket that has several active copies. It keeps the active that
// has the data of all others, and holds the vbucket if there is none. The other actives are only
// demoted for now, because clients may still be writing to them. The next poll then shows their
// final contents.
//
// There is one exception, which comes first. If an active is on a node that was failed over
// earlier, it is demoted in favour of the map's active, whatever data it has. A failover is never
// undone to preserve the writes of a node that was cut off.
func (v *view) decideSeveralActive(actives []string) (Decision, *Hold) {
	if outdated := lists.Exclude(lists.Intersect(actives, v.replaced), v.members()...); len(outdated) > 0 &&
		actives[0] == v.chain.Active() {
		return Decision{Chain: v.chain, Again: true, Actions: []Action{{Node: outdated[0], State: mcbp.VBucketDead}}}, nil
	}
	kept, hold := v.pick(actives, actives)
	switch {
	case hold != nil:
		return Decision{}, hold
	case kept == vbmap.Undefined:
		return Decision{}, v.conflict(actives...)
	}
	demoted := *v
	demoted.copies = make(map[string]Copy, len(v.copies))
	decision := Decision{Chain: v.chain, Again: true}
	for node, c := range v.copies {
		if c.State == mcbp.VBucketActive && node != kept {
			c.State = mcbp.VBucketDead
		}
		demoted.copies[node] = c
	}
	if _, hold := demoted.decideOneActive(kept); hold != nil {
		return Decision{}, hold
	}
	for _, node := range sorted(actives) {
		if node != kept {
			decision.Actions = append(decision.Actions, Action{Node: node, State: mcbp.VBucketDead})
		}
	}
	return decision, nil
}

// chainFor returns the chain to use when node has the only active copy.
func (v *view) chainFor(node string) vbmap.Chain {
	copies := len(v.chain)
	switch position := slices.Index(v.chain, node); {
	case position == 0:
		return v.chain
	case node == v.fastForward.Active() && (v.fastForwardReady() || v.isSwap()):
		return v.fastForward.Aligned(copies)
	case position > 0:
		return v.chain[position:].Aligned(copies)
	default:
		return vbmap.Chain{node}.Aligned(copies)
	}
}

// isSwap reports whether the fast-forward chain has the same members as the current chain. Using
// the fast-forward chain then adds no node to the vbucket and drops none, so it doesn't matter what
// state the replicas are in.
func (v *view) isSwap() bool {
	return slices.Equal(sorted(v.chain.Members()), sorted(v.fastForward.Members()))
}

// fastForwardReady reports whether all replicas of the fast-forward chain are already in the
// replica state. The old active may be one of those replicas. It also counts as ready if it is
// dead, because that is the state in which a takeover leaves it.
func (v *view) fastForwardReady() bool {
	return !slices.ContainsFunc(v.fastForward.Replicas(), func(node string) bool {
		state := v.copies[node].State
		return state != mcbp.VBucketReplica && (state != mcbp.VBucketDead || node != v.chain.Active())
	})
}

// chainWithActive returns the chain with node as its active. The other members stay in the chain as
// far as there are slots for them; copies with data come first.
func (v *view) chainWithActive(node string) vbmap.Chain {
	switch {
	case node == v.chain.Active():
		return v.chain
	case node == v.fastForward.Active() && v.fastForwardReady():
		return v.fastForward.Aligned(len(v.chain))
	}
	members := v.chain.Without(node).Members()
	return vbmap.Chain(lists.Union([]string{node}, v.withData(members), members)).Aligned(len(v.chain))
}

// apply returns the decision that gives a vbucket the given active and chain. It works out the
// action for each node, and the streams.
//
// It only deletes copies outside the chain if the new active is already in the active state. Until
// then the new active may still fail, and those copies would be the only ones left. So after a
// promotion they are left to the next round.
func (v *view) apply(active string, chain vbmap.Chain) (Decision, *Hold) {
	stale, hold := v.staleNodes(active, lists.Exclude(lists.Union(chain, v.reserved), active))
	if hold != nil {
		return Decision{}, hold
	}
	chain = v.withoutUnbuildable(chain, stale)
	decision := Decision{Chain: chain.Clone(), Stale: stale}
	confirmed := v.copies[active].State == mcbp.VBucketActive
	topology := v.topology(chain)
	act := func(node string, state mcbp.VBucketState, topology [][]string) {
		decision.Actions = append(decision.Actions, Action{Node: node, State: state, Topology: topology})
	}
	for _, node := range sorted(v.servers) {
		c, answered := v.copies[node]
		switch {
		case !answered:
		case node == active:
			if !confirmed || !slices.EqualFunc(c.Topology, topology, slices.Equal) {
				act(node, mcbp.VBucketActive, topology)
			}
		case node == v.superseded && chain.Contains(node):
			decision.Again = true
			if confirmed {
				act(node, mcbp.VBucketMissing, nil)
			}
		case chain.Contains(node) && slices.Contains(stale, node) && v.copies[active].Serves:
			decision.Again = true
			act(node, mcbp.VBucketMissing, nil)
		case chain.Contains(node):
			decision.Again = decision.Again || (!confirmed && slices.Contains(stale, node))
			if c.State != mcbp.VBucketReplica {
				act(node, mcbp.VBucketReplica, nil)
			}
		case !c.exists():
		case !confirmed:
			decision.Again = true
		default:
			isProtected := v.finding.Protects(node, chain)
			drop := func() {
				if !isProtected {
					act(node, mcbp.VBucketMissing, nil)
					decision.Again = decision.Again || v.finding.Names(node) // so that the next round updates the finding
				}
			}
			switch contains(v.copies[active], c) {
			case unread:
				return Decision{}, v.needHistory([]string{active, node})
			case no:
				discard := slices.Contains(v.discard, node) && !isProtected
				// The copy has data that the active lacks. It may only be deleted if the caller has
				// allowed that, or if the extra data is of one of these kinds:
				//
				//   - Plain writes that the active once had, and has lost. For example, the active
				//     was killed while a move was building this copy.
				//   - Durable writes that never succeeded.
				if !lostTail(v.copies[active], c) && !isUncommitted(v.copies[active], c) {
					if !discard {
						decision.Kept = append(decision.Kept, node)
						continue
					}
					decision.Discarded = append(decision.Discarded, node)
				}
				drop()
			case yes:
				if !slices.Contains(v.reserved, node) || v.finding.Names(node) || !c.hasData() || !canFollow(v.copies[active], c) {
					drop()
				}
			}
		}
	}
	for _, replica := range lists.Exclude(lists.Exclude(chain.Replicas(), v.superseded), stale...) {
		decision.Streams = append(decision.Streams, vbmap.Stream{VB: int(v.vb), Producer: active, Consumer: replica})
	}
	return decision, nil
}
