// Package repair carries out janitor runs and failovers on one bucket. It polls the nodes, asks
// package insync which changes each copy may be missing, lets [Decide] or [DecideFailover] choose
// each vbucket's chain, and changes the store and the copies accordingly.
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
	// current chain, the fields after Chain are empty, and open streams stay open.
	Hold *Hold
	// Chain must be stored in the map before any action is carried out. It is as long as the
	// current chain.
	Chain vbmap.Chain
	// Actions are carried out before Streams are opened. There is at most one per node, and they
	// are sorted by node. It is safe to run them in any order, concurrently, or only some of them.
	// Streams that are not in Streams must be closed first.
	Actions []Action
	// Streams are the replica streams to open once all actions have succeeded.
	Streams []vbmap.Stream
	// Again means that there is more to do: carry this out, query the nodes again, and
	// decide again.
	Again bool
	// Kept lists nodes whose copies are not needed but have data that the active lacks.
	Kept []string
	// Discarded lists nodes whose copies are deleted although they have data that the active lacks:
	// either the caller has allowed this, or the data was written before the node was admitted.
	Discarded []string
	// Stale lists the replicas and reserved nodes whose copies must be rebuilt: see
	// decision_stale.go. Actions delete the replicas, and moves delete the others.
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
	// Topology is the chain that durable writes to a new active must wait for.
	Topology [][]string
}

// Decide returns the changes that bring the copies in line with the map. An active copy overrides
// the map, because a completed takeover must not be undone; the map overrides everything else. If
// the changes could lose data, the vbucket is held.
//
// Even if only some of the actions are carried out, there is at most one active, unless there were
// several before. A copy with data that the active lacks is deleted in only three cases: the data
// consists of plain writes that the active itself had and lost, it consists of durable writes that
// never succeeded, or the copy may be discarded. Once everything has been carried out and Again is
// not set, deciding again gives the same chain and no actions.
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
		mustAnswer = v.servers // the active may be anywhere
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

// decideNoActive chooses the new active. All servers have answered.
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
		// No copy has the data of all others, so the map's active wins, and replicas lose any plain
		// writes that it lacks. But the winner must have the data of dead copies, which may have
		// acknowledged writes while they were active. It must also have the durable writes that
		// replicas have confirmed, because those writes may have been acknowledged.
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

// decideWithoutData decides if no member of the chains has data. holders are the other servers that
// have some. A copy from before a handover is better than an empty one. While its node is away, the
// chain is emptied, so that nothing recreates the vbucket without an operator's consent.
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

// pickMember picks one of candidates, or else a copy outside the chains that was fed by an active:
// if a move was building that copy, it may have the last writes.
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

// decideOneActive keeps the active and finds the chain that fits it, unless the active has lost
// data that other copies have.
func (v *view) decideOneActive(node string) (Decision, *Hold) {
	better, hold := v.betterThan(node)
	if hold != nil {
		return Decision{}, hold
	}
	if better != vbmap.Undefined {
		// Only demote the active for now, so that the next decision can compare copies that no
		// longer change. The chain must name either the active or the better copy.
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

// betterThan returns a node whose copy has all the data of the sole active, and more. Such a copy
// exists if the active's engine was killed or given older files, and came back with less data than
// its replicas. If the active has since been admitted and accepted new writes, no copy is better,
// but any durable writes that it lacks cause a conflict.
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
		// A copy outside the chains may be one that a move was building. But if the active is
		// empty, such a copy could just as well be a stale leftover.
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
			if slices.Contains(members, node) { // copies outside the chains are kept anyway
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

// mustBeContained returns the copies that may hold acknowledged writes, and would be rolled back or
// dropped if node stays active with this chain.
func (v *view) mustBeContained(node string, chain vbmap.Chain) []string {
	return lists.Keep(v.withData(v.members()), func(member string) bool {
		switch {
		case member == node:
			return false
		case !v.copies[node].hasData(): // the active came back empty
			return true
		case v.copies[member].State == mcbp.VBucketDead && chain.Contains(member): // it may have been active
			return true
		case node != v.chain.Active() && member == v.chain.Active(): // it is the active according to the map
			return true
		}
		return !v.chain.Contains(node) && !v.fastForward.Contains(node) // this active is in neither chain, which is unexpected
	})
}

// decideSeveralActive keeps the active that has the data of all others. The other actives are only
// demoted for now: the next query shows what clients have written to them in the meantime. A
// failover is never undone to preserve the writes of a node that was cut off.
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

// isSwap reports whether the fast-forward chain only reorders the chain. Its replicas then belong
// to the vbucket whatever has become of their copies.
func (v *view) isSwap() bool {
	return slices.Equal(sorted(v.chain.Members()), sorted(v.fastForward.Members()))
}

// fastForwardReady reports whether the replicas in the fast-forward chain are in replica state
// already. The old active may still be dead.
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

// apply computes the action for each node. It deletes copies outside the chain only if the new
// active is already in the active state: until then the new active may still fail, and those copies
// would be the only ones left.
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
					decision.Again = decision.Again || v.finding.Names(node) // the next round clears the finding
				}
			}
			switch contains(v.copies[active], c) {
			case unread:
				return Decision{}, v.needHistory([]string{active, node})
			case no:
				discard := slices.Contains(v.discard, node) && !isProtected
				// lostTail covers a copy that a move was building when the active was killed.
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
