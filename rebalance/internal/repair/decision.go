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
	// Silent lists the servers that haven't answered, if the decision only opens an intact active
	// to clients: see decision_intact.go. Any other repair of the vbucket waits for those servers.
	Silent []string
	// Kept lists the nodes whose copies are outside the chain, but are not deleted, because they
	// have data that the active lacks.
	Kept []string
	// AwaitsFlush means that an old active's copy outside the chain isn't deleted yet, because the
	// active has some of that copy's durable writes only in memory: see decision_dropped.go.
	AwaitsFlush bool
	// Discarded lists the nodes whose copies are deleted although they have data that the active
	// lacks. The caller must save that data before it carries out the decision.
	//
	// A node is only listed if it is in [Case].Discard, or if the extra data is what its engine
	// wrote after a restart, before client traffic was enabled.
	Discarded []string
	// Stale lists the nodes whose copies can't safely catch up, and must be rebuilt from scratch:
	// see decision_stale.go.
	//
	// A stale replica in Chain gets no stream, and Actions deletes it once the active serves
	// clients. A stale copy on a joining node ([Case].Reserved) is left for the rebalance to
	// delete.
	Stale []string
}

// demotes reports whether the decision sets an active to dead. Such a decision is only a first
// step. It stops the writes to that copy, so that the next decision can compare the copies
// reliably.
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

// Decide works out how to bring a vbucket's copies in line with the map.
//
// Usually the copies are changed to match the map. But if a different copy is active than the map
// says, the map's chain is changed instead, because a completed takeover must not be undone. If the
// changes could lose data, Decide leaves the vbucket unchanged, and returns a decision with a
// [Hold].
//
// Decide makes three guarantees. First, it never creates a second active, even if only some of its
// actions are carried out.
//
// Second, it only deletes a copy with data that the active lacks in these cases:
//   - The data consists of non-durable writes that the active itself once had, and has lost.
//   - The data consists of durable writes that never succeeded.
//   - The copy is listed in [Decision].Discarded.
//
// Third, a decision is final unless [Decision].Again is set. Once it has been carried out in full,
// another call returns the same chain and no actions.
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
			if decision, hold, ok := v.decideResumed(); ok {
				return decision, hold
			}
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

// decideAnswered returns the vbucket's [Decision]. The caller must already have checked that no
// required answer from a server is missing.
func (v *view) decideAnswered() (Decision, *Hold) {
	if decision, hold, ok := v.decideDropped(); ok {
		return decision, hold
	}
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
		// No copy has the data of all others, so fall back to the map's active. The replicas will
		// lose any non-durable writes that this copy lacks.
		//
		// That is only acceptable if the copy has everything else that may have been acknowledged
		// to clients:
		//   - All data of the dead copies, because a dead copy may have been active.
		//   - All durable writes that the replicas have confirmed.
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
	if best, hold = v.withRightClock(best, candidates); hold != nil {
		return Decision{}, hold
	}
	if best, hold = v.withoutRollback(best, candidates); hold != nil {
		return Decision{}, hold
	}
	chain := v.chainWithActive(best)
	if best != v.chain.Active() && best != v.fastForward.Active() {
		chain = v.finding.Shielded(chain)
	}
	return v.apply(best, chain)
}

// withoutRollback takes the node whose copy is to become active, and returns it, or a candidate
// with the same data, or a [Hold].
//
// A dead copy that becomes active begins a branch at its persisted seqno. Replicas that are further
// ahead would roll back, and leave the durable writes since then only in this node's memory. So the
// copy waits for its disk. If that makes no progress, a replica that has everything takes its
// place.
func (v *view) withoutRollback(best string, candidates []string) (string, *Hold) {
	dead, replicas := v.copies[best], v.replicatedOnlyNodes(candidates)
	isAhead := func(node string) bool { return v.copies[node].HighSeqno > dead.HighSeqno-dead.Unpersisted }
	if dead.Unpersisted == 0 || !slices.ContainsFunc(replicas, isAhead) {
		return best, nil
	}
	if slices.Contains(v.stalled, best) {
		fit := lists.Keep(replicas, func(node string) bool { return !v.hasWrongClock(node) && v.finding.IsFit(node) })
		if heir, hold := v.pick(fit, candidates); hold != nil || heir != vbmap.Undefined {
			return heir, hold
		}
	}
	return vbmap.Undefined, &Hold{Why: Unpersisted, Nodes: []string{best}}
}

// decideWithoutData decides on a vbucket that has no active, and no data on any node of its current
// or fast-forward chain. The caller passes the other servers that do have data.
//
// If no data can come back, it creates an empty active on the first node of the chain whose clock
// is right.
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
		// A node is back from a planned stop, and its old copy is better than an empty one.
		return v.apply(old, v.chainWithActive(old))
	case len(holders) > 0:
		// The data on these servers could be of any age, so don't make it active.
		return Decision{}, &Hold{Why: OrphanedData, Nodes: sorted(holders)}
	case active == vbmap.Undefined:
		return Decision{}, &Hold{Why: NoData}
	case hasVanished && (v.needsConsent || isAway):
		// The data may come back, with a disk that wasn't mounted or a node that has left for a
		// planned stop. So only an operator may have the vbucket recreated. Mark it as lost by
		// emptying its chain, or a repair would create an empty active on the chain's first node.
		return Decision{Chain: vbmap.Chain{}.Aligned(len(v.chain)), Again: true}, nil
	}
	// An empty active with a wrong clock would give its first documents wrong expiries.
	heirs := lists.Exclude(v.chain.Members(), v.wrongClocks...)
	if len(heirs) == 0 {
		return Decision{}, &Hold{Why: WrongClock, Nodes: []string{active}}
	}
	return v.apply(heirs[0], v.chainWithActive(heirs[0]))
}

// pickMember chooses the node whose copy is to become active, or returns "" if no choice is safe.
// The holders are all servers that have data of the vbucket. The candidates are the holders that
// are in the current or the fast-forward chain.
//
// In order of preference, it chooses:
//  1. A candidate that has the data of all holders.
//  2. Another holder that has the data of all holders, if its copy is a replica or pending. A move
//     may have been building that copy, so it may have the latest writes.
//  3. A candidate that is in sync, and only lacks data of replicas that were removed from the
//     active's topology. Such data needn't be kept: see [view.isExcluded].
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
		// Another copy has more data than the active, and should replace it. For now, only set the
		// active to dead. That stops the writes, so that the next decision can compare the copies
		// reliably.
		chain := v.chain
		if !slices.Contains(v.members(), better) {
			// Put the demoted active's node into the chain. If no node of the chain had data, the
			// next decision would refuse to promote any copy.
			chain = v.chainFor(node)
		}
		return Decision{Chain: chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil
	}
	chain := v.chainFor(node)
	if v.hasWrongClock(node) && v.copies[node].Unadmitted {
		// The engine has restarted with a wrong clock, so its copy must not serve clients again.
		return Decision{Chain: chain, Again: true, Actions: []Action{{Node: node, State: mcbp.VBucketDead}}}, nil
	}
	if hold := v.mustContain(node, v.mustBeContained(node, chain)...); hold != nil {
		return Decision{}, hold
	}
	return v.apply(node, chain)
}

// betterThan returns a node whose copy should replace the active, or "" if there is none. Such a
// copy has all of the active's data and more. An active can fall behind like this if its engine is
// killed, or is started with older files.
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
		// Include the copies outside the current and fast-forward chains, because a move may have
		// sent them writes that the active has lost. An empty active doesn't get this comparison:
		// any leftover copy would win, and bring back long outdated data.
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
				// This copy would be rolled back to match the active, so check below that no
				// durable write would be lost.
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
	// The active may have lost durable writes and then accepted new writes, so that no copy has
	// everything. Keeping the active would destroy the lost writes on the other copies.
	if beyond := v.durableBeyond(active, named); len(beyond) > 0 && !v.covers(active, lists.Union(ahead, beyond)) {
		return vbmap.Undefined, v.conflict(lists.Union([]string{active}, beyond)...)
	}
	return vbmap.Undefined, nil
}

// mustBeContained returns the nodes whose data a vbucket's active must have in order to stay
// active. Their copies will be rolled back or deleted, and may hold writes that clients were told
// had succeeded.
//
// The arguments are the active's node, and the chain that the vbucket is about to get.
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
// has the data of all the others, and sets the others to dead. If there is no such active, it
// leaves the vbucket unchanged.
func (v *view) decideSeveralActive(actives []string) (Decision, *Hold) {
	if outdated := lists.Exclude(lists.Intersect(actives, v.replaced), v.members()...); len(outdated) > 0 &&
		actives[0] == v.chain.Active() {
		// An active on a failed-over node loses to the map's active, whatever data it has. A
		// failover is never undone to save the writes that a cut-off node has accepted.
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
	// Clients may still be writing to the other actives, so only set them to dead for now. The next
	// poll shows their final contents.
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

// isSwap reports whether the fast-forward chain has the same members as the current chain, in any
// order. Switching to such a chain drops no copy, so [view.chainFor] may do so even if the replicas
// aren't ready.
func (v *view) isSwap() bool {
	return slices.Equal(sorted(v.chain.Members()), sorted(v.fastForward.Members()))
}

// fastForwardReady reports whether every replica that the fast-forward chain names is already in
// the replica state. If the old active is to become one of those replicas, its copy may also be
// dead, because a takeover leaves it in that state.
func (v *view) fastForwardReady() bool {
	return !slices.ContainsFunc(v.fastForward.Replicas(), func(node string) bool {
		state := v.copies[node].State
		return state != mcbp.VBucketReplica && (state != mcbp.VBucketDead || node != v.chain.Active())
	})
}

// chainWithActive returns the chain to use if the given node becomes the active. Normally the other
// nodes of the current chain follow as its replicas, those with data first, until the chain is
// full.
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

// apply builds the decision once the vbucket's active and chain have been chosen. It works out the
// action for each node, and the streams.
//
// If the chosen active still has to be promoted, the decision deletes no copy outside the chain.
// The promotion may fail, and those copies might then be the only ones left. The next round deletes
// them.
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
				// The copy has data that the active lacks. Deleting it needs the caller's consent,
				// unless the cluster never promised to keep that data:
				//
				//   - Non-durable writes that the active has lost, for example in a crash.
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
				if v.hasOnlyPersistedWrite(node, active) {
					decision.AwaitsFlush = true
				} else if !slices.Contains(v.reserved, node) || v.finding.Names(node) || !c.hasData() || !canFollow(v.copies[active], c) {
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
