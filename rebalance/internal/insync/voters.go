package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file tracks each vbucket's voters: the copies that its active may count towards the majority
// for a durable write. doc.go has the rule for when a copy becomes a voter, and when it stops being
// one.

// Majority reports whether the given number of copies is a majority of a chain with the given
// number of slots.
func Majority(copies, slots int) bool { return copies > slots/2 }

// Durable reports whether a topology allows durable writes: it has at least one chain, and the
// members of each chain are a majority of its slots.
func Durable(topology ...[]string) bool {
	return len(topology) > 0 &&
		!slices.ContainsFunc(topology, func(chain []string) bool { return !Majority(len(vbmap.Chain(chain).Members()), len(chain)) })
}

// Names reports whether any chain of topology contains node.
func Names(topology [][]string, node string) bool {
	return slices.ContainsFunc(topology, func(chain []string) bool { return slices.Contains(chain, node) })
}

// Topology returns the topology for a chain: a copy of the chain in which the slots of excluded
// replicas are empty. The active always stays.
func Topology(chain vbmap.Chain, excluded func(node string) bool) vbmap.Chain {
	topology := chain.Clone()
	for i, node := range topology {
		if i > 0 && excluded(node) {
			topology[i] = vbmap.Undefined
		}
	}
	return topology
}

// unknownVoters is a placeholder in [facts].departed for nodes whose names aren't known. It is
// needed if copies may have left their chains unrecorded: see [Tracker.CheckEpoch]. It is not a
// valid node name, and [lists.Exclude] drops it.
const unknownVoters = ""

// voters returns how many copies may contribute to the majority for a vbucket's durable writes.
// That includes former members of the chain, because the active's topology is updated separately
// from the map, and may still name them. The second result lists those former members.
func (t *Tracker) voters(vb uint16, chain vbmap.Chain) (count int, departed []string) {
	for _, node := range chain.Members() {
		if !t.gaps[Key{vb, node}].Excluded || slices.Contains(t.departed[vb], node) {
			count++
		}
	}
	departed = lists.Exclude(t.departed[vb], chain...)
	count += len(departed)
	// Replicas may have left the chain unrecorded. Count one such replica for each slot that is
	// empty, or that may have been refilled.
	if vacated := t.vacatedSlots(vb, chain); vacated > 0 && slices.Contains(t.departed[vb], unknownVoters) {
		count, departed = count+vacated, append(departed, unknownVoters)
	}
	return count, departed
}

// vacatedSlots counts the replica slots of a chain that are empty, or whose replica may be new. The
// active's topology is updated separately from the map, so it may still name the replicas that used
// to be in those slots.
//
// A new replica stops counting once it has caught up, because managers of all versions set the
// topology before they open a stream.
func (t *Tracker) vacatedSlots(vb uint16, chain vbmap.Chain) int {
	return len(lists.Keep(chain[min(1, len(chain)):], func(node string) bool {
		return node == vbmap.Undefined || t.gaps[Key{vb, node}].Forgot
	}))
}

// CheckEpoch detects whether the bucket may have changed without the tracker, as in a store from
// before departures were recorded. The epoch in the bucket's document is then higher than the
// tracker's. Call CheckEpoch with the current document, before any other method.
//
// The actives' topologies are unknown in that case. So the tracker assumes that they may name every
// replica in the map, and former replicas too: see [Tracker.vacatedSlots].
func (t *Tracker) CheckEpoch(doc store.BucketDoc) {
	if doc.Epoch <= t.epoch {
		return
	}
	t.epoch = doc.Epoch
	t.reinstateAll()
	for vb, chain := range doc.Map {
		if t.vacatedSlots(uint16(vb), chain) > 0 {
			t.departed[uint16(vb)] = lists.Union(t.departed[uint16(vb)], []string{unknownVoters})
		}
	}
}

// BeforeClaim tells the tracker that this manager is about to write a new epoch to the bucket's
// document. [Tracker.CheckEpoch] takes any unannounced epoch as a sign of unrecorded changes.
func (t *Tracker) BeforeClaim(epoch uint64, chains vbmap.Map) {
	// Unless the tracker is stored, the next manager takes the new epoch for an unannounced one.
	// Only ask for a write to the store if that mistake would make a difference.
	t.epoch = max(t.epoch, epoch)
	for vb, chain := range chains {
		t.dirty = t.dirty || t.vacatedSlots(uint16(vb), chain) > 0
	}
	for _, gap := range t.gaps {
		t.dirty = t.dirty || gap.Excluded || gap.Undecided
	}
}

// BeforeMoves is the counterpart of [Tracker.BeforeClaim] for a rebalance. It must be called before
// the rebalance raises the bucket's epoch.
//
// Moves put every member of a chain into the topology, including replicas that had been left out.
// So BeforeMoves also clears [Gap].Excluded for all replicas.
func (t *Tracker) BeforeMoves(epoch uint64) {
	t.epoch, t.dirty = max(t.epoch, epoch), true
	t.reinstateAll()
}

// reinstateAll makes the tracker assume that every replica may be in its active's topology again.
// It is for when chains and topologies may change without the tracker's knowledge.
func (t *Tracker) reinstateAll() {
	clear(t.proofs)
	for key, gap := range t.gaps {
		// Also assume the worst for a restarted copy that is waiting to be compared with the other
		// copies, because those may leave the chain.
		gap.Excluded, gap.Undecided = false, false
		t.gaps[key] = gap
	}
}

// Reinstate records that the nodes in a topology may count towards the majority for durable writes
// again. It clears [Gap].Excluded for each of them, and abandons any unfinished attempt to exclude
// one. It must be called, and the tracker's record stored, before the topology is sent to the
// active.
func (t *Tracker) Reinstate(vb uint16, topology [][]string) {
	for _, node := range lists.Exclude(slices.Concat(topology...)) {
		if t.proofs[vb].excludes == node {
			delete(t.proofs, vb)
		}
		if gap := t.gaps[Key{vb, node}]; gap.Excluded {
			gap.Excluded = false
			t.setGap(Key{vb, node}, gap)
		}
	}
}

// Rechained records that a vbucket's chain is about to change. It must be called before the map
// gets the new chain. Moves use [Tracker.Moved] instead.
//
// A copy that leaves the chain is added to [facts].departed, because the active's topology may
// still name it. A replica that joins the chain counts as out of sync until it has caught up.
func (t *Tracker) Rechained(vb uint16, before, after vbmap.Chain) {
	if before.Equal(after) {
		return
	}
	delete(t.proofs, vb)
	for _, node := range before {
		t.stopWaiting(Key{vb, node})
	}
	// Record the leaving copies even if the bucket seems empty. They may have confirmed durable
	// writes since the last poll.
	for _, node := range lists.Exclude(before, after...) {
		if !t.gaps[Key{vb, node}].Excluded {
			t.departed[vb], t.dirty = lists.Union(t.departed[vb], []string{node}), true
		}
	}
	for _, node := range lists.Exclude(after.Replicas(), before...) {
		if t.tracking {
			t.MayRollBack(Key{vb, node})
		}
	}
}

// Moved records that a move has put a new chain into the map. The move has waited for all copies in
// that chain, so they are in sync, and no write depends on a copy outside the chain any more.
func (t *Tracker) Moved(vb uint16, chain vbmap.Chain) {
	for _, node := range chain {
		t.closeGap(Key{vb, node})
	}
	_, inherited := t.inherited[vb]
	t.dirty = t.dirty || inherited || len(t.departed[vb]) > 0
	delete(t.inherited, vb)
	delete(t.departed, vb)
	delete(t.proofs, vb)
}

// proof tracks the check that a vbucket's durable writes would survive without the replicas that
// are being dropped from its topology. Those are the copies that have left the chain, and possibly
// one unresponsive replica.
//
// First the active must report a topology that omits those replicas, so they can confirm no further
// writes. Then the remaining replicas must reach the active's seqno from that report, so they have
// every earlier write.
type proof struct {
	// The field excludes names the unresponsive replica that is being taken out of the active's
	// topology, or is "" if there is none. The replica still counts towards durable writes until
	// this [proof] is complete.
	excludes string
	// sent is when the active received the topology that omits the unresponsive replica. Earlier
	// polls may show the old topology, so they don't advance the [proof].
	sent time.Time
	// The field active names the node that has reported the new topology, and is "" until there is
	// such a report. If another node becomes the vbucket's active, the [proof] starts over.
	active string
	// seqno is what the remaining replicas must reach to complete the [proof]. It is the active's
	// high seqno when a poll first showed its topology without the dropped replicas.
	seqno uint64
}

// prove uses a poll to check whether a vbucket still needs the replicas that were dropped from its
// topology. Once the remaining replicas have every write that the dropped ones may have confirmed,
// the tracker stops counting the dropped ones towards durable writes.
func (t *Tracker) prove(p *poll, vb uint16, chain vbmap.Chain) {
	proof, active := t.proofs[vb], p.copy(vb, chain.Active())
	if (proof.excludes == "" && len(t.departed[vb]) == 0) || p.At.Before(proof.sent) {
		return
	}
	delete(t.proofs, vb)
	if _, behind := t.gaps[Key{vb, proof.excludes}]; !behind || Names(active.Topology, proof.excludes) {
		proof.excludes = "" // the replica has come back
	}
	if proof.excludes == "" && len(t.departed[vb]) == 0 {
		return
	}
	outsiders := lists.Exclude(slices.Concat(active.Topology...), chain...)
	if !p.serves(vb, chain.Active()) || !t.inSync(Key{vb, chain.Active()}) || len(outsiders) > 0 {
		return
	}
	if proof.active != chain.Active() {
		proof.active, proof.seqno = chain.Active(), active.HighSeqno
	}
	reached := func(node string) bool {
		return node == proof.excludes || t.gaps[Key{vb, node}].Excluded ||
			(p.follows(vb, node, proof.active) && p.copy(vb, node).Complete >= proof.seqno)
	}
	if !all(chain.Replicas(), reached) {
		t.proofs[vb] = proof
		return
	}
	if proof.excludes != "" {
		t.exclude(Key{vb, proof.excludes})
	}
	t.dirty = t.dirty || len(t.departed[vb]) > 0
	delete(t.departed, vb)
}

func (t *Tracker) exclude(key Key) {
	gap := t.gaps[key]
	gap.Excluded = true
	t.setGap(key, gap)
}

// Proving reports whether another poll is likely to show that a dropped replica is no longer needed
// for durable writes. That is so if a [proof] is only waiting for replicas to catch up, and all of
// those replicas have streams.
func (t *Tracker) Proving(chains vbmap.Map, answers map[string]workercmd.Copies) bool {
	for vb, proof := range t.proofs {
		if proof.active != "" && all(chains[vb].Replicas(), func(node string) bool {
			return node == proof.excludes || t.gaps[Key{vb, node}].Excluded || answers[node].Streams[vb] == proof.active
		}) {
			return true
		}
	}
	return false
}

// excludeAfter is how long a replica must be unresponsive before it is taken out of its active's
// topology. While it is in the topology, it may still be confirming durable writes, so a failover
// of the active can't ignore it.
const excludeAfter = 10 * time.Second

// NextTopology returns the topology for an active that serves clients. A replica is left out once
// it has been unresponsive for [excludeAfter], provided that the other copies are a majority. If
// the replica stayed in, it could hold up a failover, because it might have confirmed durable
// writes that the other replicas lack.
//
// The second result names the replica that is newly left out, if any. Pass that name to
// [Tracker.Excluding] once the active has accepted the topology. The third result reports whether
// the topology has to be sent.
func (t *Tracker) NextTopology(
	now time.Time, vb uint16, chain vbmap.Chain, answers map[string]workercmd.Copies,
) (topology vbmap.Chain, excludes string, ok bool) {
	follows := func(node string) bool { return answers[node].Streams[vb] == chain.Active() }
	// Only drop a replica from the topology if all other replicas keep up. Otherwise durable writes
	// would have to wait for a lagging replica, and so would the [proof] that lets a failover
	// ignore the dropped one.
	keepsUp := func(node string) bool { return follows(node) && t.inSync(Key{vb, node}) }
	topology = Topology(chain, func(node string) bool {
		return t.gaps[Key{vb, node}].Excluded ||
			(node == t.proofs[vb].excludes && !follows(node) && all(chain.Without(node).Replicas(), keepsUp))
	})
	for _, node := range topology.Replicas() {
		since, without := t.node(node).unanswered, Topology(topology, func(other string) bool { return other == node })
		if !since.IsZero() && now.Sub(since) >= excludeAfter && Durable(without) && all(without.Replicas(), keepsUp) {
			return without, node, t.tracking
		}
	}
	isUsable := Durable(WithoutRefusing(topology, t.Refusing(chain)))
	current := answers[chain.Active()].Copies[vb].Topology
	return topology, "", t.tracking && isUsable && !slices.EqualFunc(current, [][]string{topology}, slices.Equal)
}

// Excluding records that an active has accepted a topology that omits the given replica, and starts
// a [proof]. Failovers can ignore the replica once later polls show that the other copies have all
// of the replica's durable writes.
func (t *Tracker) Excluding(replica Key, now time.Time) {
	t.proofs[replica.VB] = proof{excludes: replica.Node, sent: now}
}

// staysExcluded reports whether a replica that was dropped from its active's topology can still be
// assumed to be out of it. It returns false in two cases:
//   - The active reports a topology that includes the replica.
//   - The replica is streaming from the active again, and so is about to be put back.
func (p *poll) staysExcluded(c member) bool {
	active := p.copy(c.VB, c.active)
	return !p.isStreaming(c) && (active.State != mcbp.VBucketActive || !Names(active.Topology, c.Node))
}

// Dismiss lets the failover of the given nodes go ahead although some replicas of their actives
// don't answer.
//
// An unresponsive engine's agent may still be reachable. The last argument holds the reports of
// such agents. Each has ended the streams into its node, and gives the highest seqno that each
// replica may have confirmed to its active.
//
// The failover may ignore a vbucket's unresponsive replicas if a surviving in-sync copy has reached
// all of their seqnos. Dismiss then sets [Gap].Excluded for those replicas.
func (t *Tracker) Dismiss(chains vbmap.Map, lost []string, answers map[string]workercmd.Copies, confirmed map[string]workercmd.Confirmed) {
	for name, seqnos := range confirmed {
		most := workercmd.Confirmed{}
		maps.Copy(most, t.node(name).confirmed)
		for vb, seqno := range seqnos {
			most[vb] = max(most[vb], seqno)
		}
		t.node(name).confirmed = most
	}
	for vb, chain := range chains {
		if slices.Contains(lost, chain.Active()) {
			t.dismiss(uint16(vb), chain.Active(), lists.Exclude(chain, lost...), answers)
		}
	}
}

// dismiss lets the failover of one vbucket ignore its unresponsive replicas, if another surviving
// copy has every write that they confirmed: see [Tracker.Dismiss]. The survivors are the chain's
// members that aren't being failed over.
//
// If it succeeds, it also marks any survivor that lacks some of those writes as out of sync.
func (t *Tracker) dismiss(vb uint16, active string, survivors []string, answers map[string]workercmd.Copies) {
	silent := lists.Keep(survivors, func(node string) bool { _, answered := answers[node]; return !answered })
	synced := lists.Keep(lists.Exclude(survivors, silent...), func(node string) bool { return t.inSync(Key{vb, node}) })
	needed := uint64(0)
	for _, node := range silent {
		gap := t.gaps[Key{vb, node}]
		seqno, known := t.node(node).confirmed[vb]
		if gap.Excluded {
			continue
		} else if !known || gap.Forgot {
			// The failover can't ignore this replica, because it is unknown which writes the
			// replica has confirmed. Either its agent hasn't reported them, or the report may omit
			// writes from before a restart.
			return
		}
		needed = max(needed, seqno)
	}
	lacking := lists.Keep(synced, func(node string) bool { return answers[node].Copies[vb].Complete < needed })
	if len(lacking) == len(synced) {
		return
	}
	for _, node := range slices.Concat(lacking, silent) {
		if t.inSync(Key{vb, node}) {
			t.setGap(Key{vb, node}, Gap{Since: earlier(t.inSyncUntil(active), t.inSyncUntil(node))})
		}
	}
	for _, node := range silent {
		t.exclude(Key{vb, node})
	}
}
