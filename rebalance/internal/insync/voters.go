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

// Durable reports whether a topology allows durable writes.
func Durable(topology ...[]string) bool {
	return len(topology) > 0 &&
		!slices.ContainsFunc(topology, func(chain []string) bool { return !Majority(len(vbmap.Chain(chain).Members()), len(chain)) })
}

// Names reports whether any chain of topology contains node.
func Names(topology [][]string, node string) bool {
	return slices.ContainsFunc(topology, func(chain []string) bool { return slices.Contains(chain, node) })
}

// Topology returns a chain with the slots of excluded replicas emptied.
func Topology(chain vbmap.Chain, excluded func(node string) bool) vbmap.Chain {
	topology := chain.Clone()
	for i, node := range topology {
		if i > 0 && excluded(node) {
			topology[i] = vbmap.Undefined
		}
	}
	return topology
}

// unknownVoters stands for the copies that an older release may have removed from a chain. It is
// not a valid node name, and [lists.Exclude] drops it.
const unknownVoters = ""

// voters counts the voters of a vbucket. departed are those outside its chain.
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

// vacatedSlots counts the slots of chain that the topology may still assign to another copy. These
// are the empty slots, and those of new replicas that haven't caught up. A replica that has caught
// up must be in the topology, because every release sets the topology before it opens a new
// replica's stream.
func (t *Tracker) vacatedSlots(vb uint16, chain vbmap.Chain) int {
	return len(lists.Keep(chain[min(1, len(chain)):], func(node string) bool {
		return node == vbmap.Undefined || t.gaps[Key{vb, node}].Forgot
	}))
}

// CheckEpoch must be called with the bucket's document before anything else. If an older release
// has claimed the bucket since the facts were stored, it may have set any topology and shortened
// any chain.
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

// BeforeClaim must be called before this manager claims the bucket, so that [Tracker.CheckEpoch]
// doesn't attribute the epoch to an older release. The epoch only has to be stored if a chain has a
// vacated slot, an excluded replica or an undecided gap.
func (t *Tracker) BeforeClaim(epoch uint64, chains vbmap.Map) {
	t.epoch = max(t.epoch, epoch)
	for vb, chain := range chains {
		t.dirty = t.dirty || t.vacatedSlots(uint16(vb), chain) > 0
	}
	for _, gap := range t.gaps {
		t.dirty = t.dirty || gap.Excluded || gap.Undecided
	}
}

// BeforeMoves is [Tracker.BeforeClaim] for a rebalance, whose moves name all members of a chain in
// their topologies.
func (t *Tracker) BeforeMoves(epoch uint64) {
	t.epoch, t.dirty = max(t.epoch, epoch), true
	t.reinstateAll()
}

// reinstateAll makes all excluded replicas voters again, and discards the pending proofs. It also
// makes undecided gaps final, because any chain may change.
func (t *Tracker) reinstateAll() {
	clear(t.proofs)
	for key, gap := range t.gaps {
		gap.Excluded, gap.Undecided = false, false
		t.gaps[key] = gap
	}
}

// Reinstate makes the nodes in topology voters again. It must be called before the
// topology is sent.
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

// Rechained must be called before the map gets a new chain, except after a move. Copies that leave
// stay voters, and those that join may be incomplete. Departures count even before tracking has
// begun, because some actives may already serve clients.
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

// Moved records that a move has put chain into the map. All copies in the chain are up to date, and
// no copy outside it is needed.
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

// proof tracks the progress in proving that a vbucket's departed voters, and at most one
// unresponsive replica, are out of its topology.
type proof struct {
	// excludes is the replica being excluded, if any. sent is when the active accepted a topology
	// without it.
	excludes string
	sent     time.Time
	// active is the node that has reported a topology without the departed and excluded copies, or
	// "" if none has yet. seqno is the active's high seqno in that report.
	active string
	seqno  uint64
}

// prove advances the proof for a vbucket by one poll.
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

// Proving reports whether another poll is likely to complete a proof, because only replicas that
// are streaming have yet to catch up.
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

// excludeAfter is how long a replica must be unresponsive before it is excluded. Until then a
// failover needs the replica, because it may still be confirming writes.
const excludeAfter = 10 * time.Second

// NextTopology returns the topology for an active that serves clients while one of its replicas is
// unresponsive. It also returns the replica that this topology newly omits, if any. ok is false if
// no topology has to be sent.
func (t *Tracker) NextTopology(
	now time.Time, vb uint16, chain vbmap.Chain, answers map[string]workercmd.Copies,
) (topology vbmap.Chain, excludes string, ok bool) {
	follows := func(node string) bool { return answers[node].Streams[vb] == chain.Active() }
	// Only exclude a replica if all others keep up. Otherwise the proof would never complete, and
	// durable writes would wait for the slow one.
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

// Excluding records that an active has accepted a topology without a replica. The next polls
// complete the proof.
func (t *Tracker) Excluding(replica Key, now time.Time) {
	t.proofs[replica.VB] = proof{excludes: replica.Node, sent: now}
}

// staysExcluded reports whether a replica is still out of the topology. One that streams from its
// active again is about to be reinstated.
func (p *poll) staysExcluded(c member) bool {
	active := p.copy(c.VB, c.active)
	return !p.isStreaming(c) && (active.State != mcbp.VBucketActive || !Names(active.Topology, c.Node))
}

// Dismiss excludes unresponsive replicas during the failover of the nodes in lost, whose topologies
// can no longer be changed. confirmed comes from the replicas' agents, which have ended their
// streams and report the seqno that each replica has confirmed. The replicas are only excluded if
// an in-sync copy has every write that they have confirmed.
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

func (t *Tracker) dismiss(vb uint16, active string, survivors []string, answers map[string]workercmd.Copies) {
	silent := lists.Keep(survivors, func(node string) bool { _, answered := answers[node]; return !answered })
	synced := lists.Keep(lists.Exclude(survivors, silent...), func(node string) bool { return t.inSync(Key{vb, node}) })
	needed := uint64(0)
	for _, node := range silent {
		gap := t.gaps[Key{vb, node}]
		seqno, known := t.node(node).confirmed[vb]
		if gap.Excluded {
			continue
		} else if !known || gap.Forgot { // before a restart, it may have confirmed more than its agent knows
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
