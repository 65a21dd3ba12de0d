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

// This file implements the rule in doc.go: how a copy becomes a voter, and how it stops being one.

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

// unknownVoters is a placeholder in [facts].departed. It stands for any copies that an older
// release may have removed from the chain without recording it, and that may still be in the
// active's topology. It is not a valid node name, and [lists.Exclude] drops it.
const unknownVoters = ""

// voters counts the voters of a vbucket: the copies that its active may count towards the majority
// for a durable write. It also returns the voters that have left the chain.
//
// If an older release may have removed copies from the chain without recording it, voters assumes
// one such copy for each slot that [Tracker.vacatedSlots] counts.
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

// vacatedSlots counts the replica slots of a chain whose former node may still be in the active's
// topology. Two kinds of slot count:
//   - An empty slot.
//   - A slot whose replica has [Gap].Forgot set, because that replica may be new, and the topology
//     may not name it yet.
//
// Once a new replica has caught up, it must be in the topology, because every release sets the
// topology before it opens the replica's stream.
func (t *Tracker) vacatedSlots(vb uint16, chain vbmap.Chain) int {
	return len(lists.Keep(chain[min(1, len(chain)):], func(node string) bool {
		return node == vbmap.Undefined || t.gaps[Key{vb, node}].Forgot
	}))
}

// CheckEpoch must be called with the bucket's current document before any other method. If the
// document has a higher epoch than the tracker knows of, a manager of an older release may have
// changed the bucket since the facts were stored.
//
// Such a manager may have set any topology, and removed any copy from its chain, without recording
// that. So CheckEpoch then assumes the worst. Every replica counts as being in its active's
// topology again, and so does an unknown former member for each slot that [Tracker.vacatedSlots]
// counts.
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

// BeforeClaim must be called before this manager writes a new epoch to the bucket's document.
// Otherwise [Tracker.CheckEpoch] would conclude that an older release had written it, and would
// fall back to the worst assumptions.
//
// The next manager would draw the same conclusion unless the tracker's record is stored too.
// BeforeClaim only asks for that write if those assumptions would change anything. They would if
// [Tracker.vacatedSlots] counts a slot in any chain, or if a [Gap] has Excluded or Undecided set.
func (t *Tracker) BeforeClaim(epoch uint64, chains vbmap.Map) {
	t.epoch = max(t.epoch, epoch)
	for vb, chain := range chains {
		t.dirty = t.dirty || t.vacatedSlots(uint16(vb), chain) > 0
	}
	for _, gap := range t.gaps {
		t.dirty = t.dirty || gap.Excluded || gap.Undecided
	}
}

// BeforeMoves is like [Tracker.BeforeClaim], but for a rebalance. It also clears [Gap].Excluded for
// all replicas. A move sends topologies that name all members of a chain, so any replica may count
// towards durable writes again.
func (t *Tracker) BeforeMoves(epoch uint64) {
	t.epoch, t.dirty = max(t.epoch, epoch), true
	t.reinstateAll()
}

// reinstateAll assumes that every replica may be in its active's topology again. It clears
// [Gap].Excluded, and discards each unfinished [proof].
//
// It also clears [Gap].Undecided, so that copies which are suspected of having lost writes stay
// suspect until they have caught up. Any chain may now change, and lose the copies that could have
// disproved the suspicion.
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
// A copy that leaves the chain may still be in the active's topology, so it is added to
// [facts].departed, unless it is already proved to be out. That is done even if no client is known
// to have written to the bucket yet, because some actives may already serve clients.
//
// A replica that joins the chain may be incomplete, so it gets a gap with [Gap].Forgot set.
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

// proof is an unfinished proof that copies are no longer voters of a vbucket, as in step 3 of the
// package documentation. It covers all departed voters, and at most one unresponsive replica that
// is to be excluded.
//
// The proof has two stages. First the active must report a topology without those copies. Then the
// remaining voters must reach the seqno that the active had in that report.
type proof struct {
	// excludes is the unresponsive replica that is being taken out of the active's topology. It is
	// "" if the proof only concerns copies that have left the chain. Until the proof is complete,
	// the replica is still assumed to count towards durable writes.
	excludes string
	// sent is when the active accepted a topology without the replica in the field excludes. Polls
	// from before that time are ignored.
	sent time.Time
	// The field active is the node whose active copy has reported a topology without the copies
	// that are being removed. It is "" until there is such a report. If another node becomes
	// active, the proof starts again from that node's report.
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

// Proving reports whether it is worth polling again, because the next poll is likely to complete a
// [proof] that a copy no longer counts towards durable writes. That is so if the proof is only
// waiting for the remaining replicas to catch up, and all of them have their streams.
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
	// A replica is only excluded if all other replicas keep up. Otherwise the proof would never
	// complete, and durable writes would have to wait for a replica that is behind.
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

// staysExcluded reports whether an excluded replica still counts as out of the topology. It returns
// false if the active reports a topology that names the replica. It also returns false if the
// replica streams from its active again, because the replica is then about to be put back into the
// topology.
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

// dismiss is [Tracker.Dismiss] for one vbucket. The argument survivors lists the chain's members
// that aren't being failed over.
//
// Some of the copies that answer may lack writes that the unresponsive replicas have confirmed. If
// dismiss excludes the unresponsive replicas, it marks those copies as not in sync.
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
