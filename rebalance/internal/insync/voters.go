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

// unknownVoters is used in place of a node name in [facts].departed, the list of copies that have
// left a chain but may still count towards durable writes. It means that there may be more such
// copies, because an older release doesn't record the copies that it removes. It is not a valid
// node name, and [lists.Exclude] drops it.
const unknownVoters = ""

// voters counts the copies that a vbucket's active may count towards the majority for a durable
// write. It also returns those of them that have already left the chain.
//
// If an older release may have removed copies without recording that, the count includes one
// unknown copy for each slot that such a copy may have occupied: see [Tracker.vacatedSlots].
func (t *Tracker) voters(vb uint16, chain vbmap.Chain) (count int, departed []string) {
	for _, node := range chain.Members() {
		if !t.gaps[Key{vb, node}].Excluded || slices.Contains(t.departed[vb], node) {
			count++
		}
	}
	departed = lists.Exclude(t.departed[vb], chain...)
	count += len(departed)
	if vacated := t.vacatedSlots(vb, chain); vacated > 0 && slices.Contains(t.departed[vb], unknownVoters) {
		count, departed = count+vacated, append(departed, unknownVoters)
	}
	return count, departed
}

// vacatedSlots counts the replica slots of a chain for which the active's topology may still name a
// previous occupant. These are:
//   - Empty slots.
//   - Slots whose replica may be new ([Gap].Forgot is set), so that the topology may not have been
//     updated yet.
//
// A new replica that has caught up doesn't count. It must be in the topology, because every release
// sets the topology before it opens the replica's stream.
func (t *Tracker) vacatedSlots(vb uint16, chain vbmap.Chain) int {
	return len(lists.Keep(chain[min(1, len(chain)):], func(node string) bool {
		return node == vbmap.Undefined || t.gaps[Key{vb, node}].Forgot
	}))
}

// CheckEpoch detects whether a manager of an older release may have changed the bucket since the
// tracker was stored. The sign is an epoch in the bucket's document that is higher than the tracker
// knows. Call it with the current document, before any other method.
//
// Such a manager may have set any topology, and removed any copy from its chain, without recording
// that. So CheckEpoch then assumes that all of these count towards durable writes:
//   - Every replica in the map.
//   - An unknown former replica for each slot that may have had one: see [Tracker.vacatedSlots].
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
// document. Without this call, [Tracker.CheckEpoch] would attribute that epoch to an older release,
// and would assume the worst about the topologies.
//
// The next manager will make that mistake too, unless the tracker is stored. To save writes,
// BeforeClaim only requests that if the mistake would have an effect:
//   - A chain has a slot whose previous occupant may still be in the topology
//     ([Tracker.vacatedSlots]).
//   - A [Gap] has Excluded or Undecided set.
func (t *Tracker) BeforeClaim(epoch uint64, chains vbmap.Map) {
	t.epoch = max(t.epoch, epoch)
	for vb, chain := range chains {
		t.dirty = t.dirty || t.vacatedSlots(uint16(vb), chain) > 0
	}
	for _, gap := range t.gaps {
		t.dirty = t.dirty || gap.Excluded || gap.Undecided
	}
}

// BeforeMoves tells the tracker that a rebalance is about to write a new epoch, like
// [Tracker.BeforeClaim].
//
// It also assumes that all replicas count towards durable writes again, by clearing [Gap].Excluded.
// Moves send topologies with all members of a chain, including replicas that had been left out.
func (t *Tracker) BeforeMoves(epoch uint64) {
	t.epoch, t.dirty = max(t.epoch, epoch), true
	t.reinstateAll()
}

// reinstateAll assumes that every replica may count towards durable writes again. It clears
// [Gap].Excluded, and discards each unfinished [proof] that a copy doesn't count.
//
// It also clears [Gap].Undecided, and so stops waiting for other copies to prove that a restarted
// copy lost nothing. Chains may change from now on, and those other copies may leave. The restarted
// copy is assumed to have lost writes until it has caught up.
func (t *Tracker) reinstateAll() {
	clear(t.proofs)
	for key, gap := range t.gaps {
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
// A copy that leaves the chain may still count towards durable writes, so it is added to
// [facts].departed, unless it is already known not to count. This is done even for a bucket with no
// known writes, because some actives may already serve clients.
//
// A replica that joins the chain may be incomplete, so it is marked as out of sync, with
// [Gap].Forgot set.
func (t *Tracker) Rechained(vb uint16, before, after vbmap.Chain) {
	if before.Equal(after) {
		return
	}
	delete(t.proofs, vb)
	for _, node := range before {
		t.stopWaiting(Key{vb, node})
	}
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

// proof tracks the progress in proving that some copies no longer count towards a vbucket's durable
// writes, as in step 3 of the package documentation. It covers all copies that have left the chain,
// and at most one unresponsive replica that is being dropped from the topology.
//
// The proof has two stages. First the active must report a topology without those copies. Then the
// remaining copies in the topology must reach the seqno that the active had in that report.
type proof struct {
	// excludes is the unresponsive replica that is being taken out of the active's topology. It is
	// "" if the proof only concerns copies that have left the chain. Until the proof is complete,
	// the replica is still assumed to count towards durable writes.
	excludes string
	// sent is when the active accepted the topology that drops the unresponsive replica. Earlier
	// polls are ignored.
	sent time.Time
	// The field active names the node that completed the first stage of the proof: as the vbucket's
	// active, it reported a topology without the removed copies. It is "" until then. If another
	// node becomes active, the proof starts over with that node's report.
	active string
	// seqno is the high seqno that the active had when it reported the topology without the copies
	// that are being removed. Those copies can't have confirmed any later write.
	seqno uint64
}

// prove uses a poll to advance a vbucket's [proof] that certain copies no longer count towards its
// durable writes. If the poll completes the proof, the tracker stops counting those copies as
// voters.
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

// Proving reports whether another poll is likely to complete a [proof] that a copy no longer counts
// towards durable writes, so that it is worth polling again. That is the case if the active has
// already dropped the copy from its topology, and the remaining replicas all have streams and only
// need to catch up.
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

// NextTopology returns the topology for an active that serves clients while one of its replicas is
// unresponsive. The last result is false if no topology has to be sent.
//
// A replica is left out of the topology once it has been unresponsive for [excludeAfter], provided
// that the other copies are a majority. The second result names the replica that is newly left out,
// if there is one. Pass that name to [Tracker.Excluding] once the active has accepted the topology.
func (t *Tracker) NextTopology(
	now time.Time, vb uint16, chain vbmap.Chain, answers map[string]workercmd.Copies,
) (topology vbmap.Chain, excludes string, ok bool) {
	follows := func(node string) bool { return answers[node].Streams[vb] == chain.Active() }
	// Only drop a replica from the topology if all other replicas keep up. Otherwise durable writes
	// would have to wait for a lagging one, and we could never prove that the others have every
	// write that the dropped replica confirmed.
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

// Excluding records that an active has accepted a topology without the given replica. The replica
// only counts as excluded once later polls show that the other copies have every write that it has
// confirmed: see [proof].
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

// Dismiss lets a failover go ahead although some replicas don't answer. The argument lost lists the
// nodes that are being failed over, and only the vbuckets with an active on those nodes are
// affected.
//
// A failover can only ignore a replica if the other copies have every write that the replica has
// confirmed. Normally the manager ensures that by first giving the active a topology without the
// replica, but these actives can no longer be given one.
//
// So Dismiss relies on the agents of the unresponsive nodes. Each agent has ended the streams into
// its node, and has reported up to which seqno each replica may have confirmed writes. The argument
// confirmed has those reports. A vbucket's unresponsive replicas are marked as excluded if a
// remaining copy that is in sync has reached all their seqnos.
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
			// This replica can't be excluded, because it is unknown which writes it has confirmed.
			// Either its agent hasn't reported that, or the replica may have restarted, and
			// confirmed more before the restart than its agent knows.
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
