package insync

import (
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file works out what a failover would lose, and keeps the history of possible losses.

// Lacks returns which acknowledged changes may be missing from all survivors of a chain, or nil.
// The loss lists no vbuckets.
//
// Nothing is missing if a survivor is in sync, and the other voters are not a majority. If the
// other voters are a majority, they may merely be cut off, and may have acknowledged writes since
// the survivors were last known to be complete.
func (t *Tracker) Lacks(vb uint16, chain vbmap.Chain, survivors []string) *cluster.PossibleLoss {
	others, departed := t.otherVoters(vb, chain, survivors)
	loss := &cluster.PossibleLoss{}
	for _, node := range survivors {
		gap, behind := t.gaps[Key{vb, node}]
		completeUntil := gap.Since
		if !behind {
			completeUntil, loss.InSync = t.savedUntil[node], true
		}
		loss.Since = later(loss.Since, completeUntil)
	}
	if loss.InSync && !Majority(others, len(chain)) {
		return nil
	}
	if loss.Since.IsZero() {
		loss.Since = cluster.Unwatched
	}
	if loss.InSync && slices.Contains(departed, unknownVoters) {
		loss.Reason = "an older release has managed the bucket, and the active hasn't shown since which copies confirm its durable writes"
	} else if loss.InSync && len(departed) > 0 {
		loss.Reason = strings.Join(departed, " and ") + " may have confirmed durable writes until after leaving the chain"
	}
	return loss
}

// otherVoters counts the voters of vb, excluding the survivors that still have every write that
// they have confirmed.
func (t *Tracker) otherVoters(vb uint16, chain vbmap.Chain, survivors []string) (count int, departed []string) {
	count, departed = t.voters(vb, chain)
	for _, node := range survivors {
		if gap := t.gaps[Key{vb, node}]; !gap.Excluded && !gap.Forgot {
			count--
		}
	}
	return count, departed
}

// ReplicasSuffice reports whether the chain's replicas are the only copies worth considering if its
// active is lost, because no copy outside the chain can make up for the loss. That is the case if
// the replicas lack nothing, or if they are merely behind and the active has replicated to no other
// copy.
func (t *Tracker) ReplicasSuffice(vb uint16, chain vbmap.Chain) bool {
	others, departed := t.otherVoters(vb, chain, chain.Replicas())
	onlyBehind := len(departed) == 0 && Durable(chain) && !Majority(others, len(chain))
	return onlyBehind || t.Lacks(vb, chain, chain.Replicas()) == nil
}

// WithoutNodes returns the possible losses from failing over the given nodes, in vbuckets that have
// other copies left. It skips vbuckets with a voter on another node that is down, because that copy
// may have every change.
func (t *Tracker) WithoutNodes(nodes []string, chains vbmap.Map, up func(node string) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range chains {
		vb, survivors := uint16(i), lists.Exclude(chain, nodes...)
		if len(survivors) == len(chain.Members()) || len(survivors) == 0 {
			continue
		}
		var loss *cluster.PossibleLoss
		activeStays := survivors[0] == chain.Active() && t.inSync(Key{vb, chain.Active()})
		if !activeStays && all(survivors, func(node string) bool { return up(node) || t.gaps[Key{vb, node}].Excluded }) {
			candidates := lists.Keep(survivors, up)
			if len(candidates) == 0 {
				candidates = survivors
			}
			loss = t.Lacks(vb, chain, candidates)
		}
		if loss = mergeLosses(loss, t.Endangered(vb, chain, survivors)); loss != nil {
			losses = AddLoss(losses, *loss, vb)
		}
	}
	return losses
}

// mergeLosses returns a loss that covers both a and b. Either may be nil.
func mergeLosses(a, b *cluster.PossibleLoss) *cluster.PossibleLoss {
	switch {
	case b == nil:
		return a
	case a == nil:
		return b
	}
	return &cluster.PossibleLoss{Since: earlier(a.Since, b.Since)}
}

// Decided records a decision to change a vbucket's chain, and must be called before the decision is
// carried out. before and after are the old and the new chain, and answers are the copies that were
// compared. The new chain's active then counts as in sync. If it may lack acknowledged changes, the
// loss is recorded and returned.
func (t *Tracker) Decided(
	now time.Time, vb uint16, before, after vbmap.Chain, answers map[string]workercmd.Copies,
) (loss *cluster.PossibleLoss) {
	active := Key{vb, after.Active()}
	t.Compared(active)
	if !t.tracking {
		t.Rechained(vb, before, after)
		return nil
	}
	if (!t.inSync(active) || active.Node != before.Active()) && len(before.Members()) > 0 {
		loss = t.Lacks(vb, before, lists.Keep(before.Members(), func(node string) bool { _, answered := answers[node]; return answered }))
	}
	if loss = mergeLosses(loss, t.Endangered(vb, before, after.Members())); loss != nil {
		emptied := answers[active.Node].Copies[vb].State == mcbp.VBucketMissing && loss.Since.Equal(cluster.Unwatched)
		loss = &cluster.PossibleLoss{Since: loss.Since, Found: now, Emptied: emptied}
		t.Lose(*loss, vb)
	}
	t.noteUnwatchedBuild(vb, before, after, answers[active.Node].Copies[vb].HighSeqno)
	if !t.inSync(active) {
		t.closeGap(active)
		t.Reinstate(vb, [][]string{after}) // an excluded replica may have confirmed what the active lacks
	}
	t.inherit(vb, before.Active(), answers[active.Node])
	t.Rechained(vb, before, after)
	for _, node := range after.Replicas() { // an older release that takes over ignores departed voters, but heeds a gap
		if !before.Equal(after) && t.inSync(Key{vb, node}) && answers[node].Copies[vb].Complete < answers[active.Node].Copies[vb].Complete {
			t.setGap(Key{vb, node}, Gap{Since: earlier(t.inSyncUntil(before.Active()), t.inSyncUntil(node))})
			t.goals[Key{vb, node}] = answers[active.Node].Copies[vb].Complete
		}
	}
	return loss
}

// A copy that becomes active inherits the durable writes whose commit it never received. These
// writes may have been acknowledged, and are committed again once a majority has them. If the
// topology loses its majority before then, engine 8.0.1 may abort the inherited writes instead of
// its clients' pending writes.

// inheritance says that an active may have uncommitted writes up to Seqno, which may have been
// acknowledged after Since.
type inheritance struct {
	Seqno uint64    `json:"seqno"`
	Since time.Time `json:"since,omitzero"`
}

// Endangered returns the inherited writes that may be lost if survivors are the only members left
// of chain, or nil.
func (t *Tracker) Endangered(vb uint16, chain vbmap.Chain, survivors []string) *cluster.PossibleLoss {
	inheritance, inherits := t.inherited[vb]
	if !inherits || !slices.Contains(survivors, chain.Active()) || !Durable(chain) || Majority(len(survivors), len(chain)) {
		return nil
	}
	if current := t.node(chain.Active()).lastAdmitting.Copies[vb].Topology; len(current) > 0 && !Durable(current...) {
		return nil // there is no majority to lose, so no client's write is pending
	}
	return &cluster.PossibleLoss{Since: later(inheritance.Since, cluster.Unwatched)}
}

// inherit records the uncommitted durable writes that a new or restarted active may inherit from
// its predecessor.
func (t *Tracker) inherit(vb uint16, predecessor string, answer workercmd.Copies) {
	active := answer.Copies[vb]
	if (answer.Admits && active.State == mcbp.VBucketActive) || active.LastDurable() == 0 {
		return
	}
	inheritance := inheritance{active.LastDurable(), t.inSyncUntil(predecessor)}
	was, had := t.inherited[vb]
	if had {
		inheritance.Since = earlier(inheritance.Since, was.Since)
	}
	t.inherited[vb], t.dirty = inheritance, t.dirty || inheritance != was
}

// forgetRecommitted forgets inherited writes once a majority has received them from the new active.
func (t *Tracker) forgetRecommitted(p *poll, vb uint16, chain vbmap.Chain) {
	inheritance, inherits := t.inherited[vb]
	if !inherits || !p.serves(vb, chain.Active()) {
		return
	}
	seqno := min(inheritance.Seqno, p.copy(vb, chain.Active()).HighPrepared)
	confirming := lists.Keep(chain.Replicas(), func(node string) bool {
		return t.inSync(Key{vb, node}) && p.follows(vb, node, chain.Active()) && hasConfirmed(p.copy(vb, node), seqno)
	})
	if Majority(1+len(confirming), len(chain)) {
		delete(t.inherited, vb)
		t.dirty = true
	}
}

// hasConfirmed reports whether a replica has confirmed all durable writes up to an active's
// prepared seqno. That seqno needn't belong to a durable write: engines raise it to the end of a
// backfill, and other copies then only reach it with the next durable write. But a replica that has
// whole snapshots on disk has confirmed every durable write in them.
func hasConfirmed(replica workercmd.Copy, seqno uint64) bool {
	return replica.HighPrepared >= seqno || (replica.Complete >= seqno && replica.Persisted >= replica.Complete)
}

// SoleSuccessor returns the node to which an unfinished rebalance is moving the active of vb, if
// that node is to hold the only copy. Otherwise it returns [vbmap.Undefined].
func SoleSuccessor(doc store.BucketDoc, vb uint16) string {
	if doc.Target == nil || len(doc.Target[vb]) != 1 || doc.Target[vb].Active() == doc.Map[vb].Active() {
		return vbmap.Undefined
	}
	return doc.Target[vb].Active()
}

// TakenOver returns what may be lost if a [SoleSuccessor] is failed over. A move makes the
// successor active before the map is updated, and the successor then acknowledges writes without a
// replica. Nothing is lost if the old active still serves clients.
func TakenOver(doc store.BucketDoc, nodes []string, serves func(Key) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range doc.Map {
		vb, survivors := uint16(i), lists.Exclude(chain, nodes...)
		allFailedOver := len(survivors) == 0 && len(chain.Members()) > 0 // reported elsewhere, as a lost vbucket
		stillServed := slices.Contains(survivors, chain.Active()) && serves(Key{vb, chain.Active()})
		if slices.Contains(nodes, SoleSuccessor(doc, vb)) && !allFailedOver && !stillServed {
			losses = AddLoss(losses, cluster.PossibleLoss{Since: cluster.Unwatched}, vb)
		}
	}
	return losses
}

// AddLoss adds vb to the entry of losses that matches the template like, appending an entry if
// there is none. Vbuckets must be added in order.
func AddLoss(losses []cluster.PossibleLoss, like cluster.PossibleLoss, vb uint16) []cluster.PossibleLoss {
	like.Since = like.Since.UTC()
	i := slices.IndexFunc(losses, func(l cluster.PossibleLoss) bool {
		return l.Since.Equal(like.Since) && l.Found.Equal(like.Found) &&
			l.InSync == like.InSync && l.Reason == like.Reason && l.Emptied == like.Emptied
	})
	if i < 0 {
		like.VBuckets = nil
		i, losses = len(losses), append(losses, like)
	}
	at, _ := slices.BinarySearch(losses[i].VBuckets, vb)
	losses[i].VBuckets = slices.Insert(losses[i].VBuckets, at, vb)
	return losses
}

// These constants bound the history. Losses of emptied vbuckets are dropped last and never expire,
// because their backups are kept until the loss is acknowledged.
const (
	maxLosses     = 16
	lossRetention = 7 * 24 * time.Hour
)

// Lose adds a vbucket's loss to the history, replacing the vbucket's earlier losses that the new
// one covers.
func (t *Tracker) Lose(loss cluster.PossibleLoss, vb uint16) {
	for i, before := range t.losses {
		if !loss.Since.After(before.Since) && (loss.Emptied || !before.Emptied) {
			t.losses[i].VBuckets = slices.DeleteFunc(before.VBuckets, func(known uint16) bool { return known == vb })
		}
	}
	t.losses = unexpired(AddLoss(t.losses, loss, vb), loss.Found)
	t.tracking, t.dirty = true, true
	if len(t.losses) > maxLosses {
		t.losses = merged(t.losses)
	}
	if len(t.losses) > maxLosses {
		oldest := max(0, slices.IndexFunc(t.losses[:maxLosses], func(l cluster.PossibleLoss) bool { return !l.Emptied }))
		t.losses = slices.Delete(t.losses, oldest, oldest+1)
	}
}

// merged makes room in a history, by joining the last loss with those that differ from it only in
// their vbuckets and in when they were found.
func merged(losses []cluster.PossibleLoss) []cluster.PossibleLoss {
	last := losses[len(losses)-1]
	var others []cluster.PossibleLoss
	for _, l := range losses[:len(losses)-1] {
		if l.Reason != "" && l.Reason == last.Reason && l.Since.Equal(last.Since) && l.Emptied == last.Emptied {
			last.VBuckets = append(last.VBuckets, l.VBuckets...)
		} else {
			others = append(others, l)
		}
	}
	slices.Sort(last.VBuckets)
	return append(others, last)
}

// Recreating records the loss of the vbuckets that have no chain. It must be called before a
// rebalance gives them new, empty copies.
func (t *Tracker) Recreating(now time.Time, chains, target vbmap.Map) {
	for vb, chain := range chains {
		if t.tracking && len(chain.Members()) == 0 && target[vb].Active() != vbmap.Undefined {
			t.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Emptied: true}, uint16(vb))
			t.setPurge(uint16(vb), purge{known: true})
		}
	}
}

// Distrust is called when the stored facts may be out of date, because the nodes that held a
// majority of the store are lost. Afterwards no replica counts as in sync or excluded. Even a
// surviving active may lack changes: the lost nodes may have failed it over without its knowledge.
func (t *Tracker) Distrust(now time.Time, doc store.BucketDoc) {
	fresh := New()
	fresh.losses = t.losses
	fresh.inherited = t.inherited
	fresh.traces = t.traces
	*t = *fresh
	for vb, chain := range doc.Map {
		for _, node := range chain.Replicas() {
			t.MayRollBack(Key{uint16(vb), node})
		}
		t.Lose(cluster.PossibleLoss{
			Since: cluster.Unwatched, Found: now, Reason: "the lost machines may have carried on without the survivors",
		}, uint16(vb))
	}
}

// reportableLosses returns the history, without the vbuckets that have yet to be recreated.
func (t *Tracker) reportableLosses(now time.Time, chains vbmap.Map) []cluster.PossibleLoss {
	losses := cloneLosses(t.losses)
	for i, loss := range losses {
		losses[i].VBuckets = slices.DeleteFunc(loss.VBuckets, func(vb uint16) bool {
			return loss.Emptied && int(vb) < len(chains) && chains[vb].Active() == vbmap.Undefined
		})
	}
	return unexpired(losses, now)
}

// unexpired drops the losses that have expired, or that list no vbuckets.
func unexpired(losses []cluster.PossibleLoss, now time.Time) []cluster.PossibleLoss {
	return slices.DeleteFunc(losses, func(l cluster.PossibleLoss) bool {
		return len(l.VBuckets) == 0 || (!l.Emptied && now.Sub(l.Found) > lossRetention)
	})
}

// AcknowledgeLosses clears the history, and returns it.
func (t *Tracker) AcknowledgeLosses() (losses []cluster.PossibleLoss) {
	losses = t.losses
	t.losses = nil
	t.dirty = t.dirty || len(losses) > 0
	return losses
}

func cloneLosses(losses []cluster.PossibleLoss) []cluster.PossibleLoss {
	losses = slices.Clone(losses)
	for i := range losses {
		losses[i].VBuckets = slices.Clone(losses[i].VBuckets)
	}
	return losses
}
