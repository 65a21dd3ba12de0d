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

// Lacks returns what a failover of a vbucket may lose, or nil if the failover is safe. The
// survivors are the members of the chain that would remain. The caller has to fill in the result's
// list of vbuckets.
//
// A failover is safe if at least one survivor is in sync, and every acknowledged durable write is
// certain to be on a survivor.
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
	// An in-sync survivor isn't enough. The nodes that seem lost may merely be cut off, and if they
	// are a majority, they may have acknowledged further durable writes.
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

// otherVoters counts the copies whose acknowledgements of durable writes can't be relied on after a
// failover. These are the copies from [Tracker.voters] that don't survive, or that may have lost
// data.
//
// It also returns the former chain members from [Tracker.voters], unchanged.
func (t *Tracker) otherVoters(vb uint16, chain vbmap.Chain, survivors []string) (count int, departed []string) {
	count, departed = t.voters(vb, chain)
	for _, node := range survivors {
		if gap := t.gaps[Key{vb, node}]; !gap.Excluded && !gap.Forgot {
			count--
		}
	}
	return count, departed
}

// ReplicasSuffice reports whether a failover of a chain's active can ignore the copies outside the
// chain. That is so if the replicas lack nothing, or if they may lag but have every durable write
// between them.
func (t *Tracker) ReplicasSuffice(vb uint16, chain vbmap.Chain) bool {
	others, departed := t.otherVoters(vb, chain, chain.Replicas())
	// The replicas have every durable write between them if no write can have reached a majority
	// without one of them. That can't be assumed while the topology may name former chain members.
	onlyBehind := len(departed) == 0 && Durable(chain) && !Majority(others, len(chain))
	return onlyBehind || t.Lacks(vb, chain, chain.Replicas()) == nil
}

// WithoutNodes returns the losses that are possible if the given nodes are failed over. It leaves
// out the vbuckets that would have no copy left, which the caller has to report as lost.
func (t *Tracker) WithoutNodes(nodes []string, chains vbmap.Map, up func(node string) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range chains {
		vb, survivors := uint16(i), lists.Exclude(chain, nodes...)
		if len(survivors) == len(chain.Members()) || len(survivors) == 0 {
			continue
		}
		var loss *cluster.PossibleLoss
		activeStays := survivors[0] == chain.Active() && t.inSync(Key{vb, chain.Active()})
		// Don't report missing changes while a survivor is down, because it may have them. A
		// survivor outside the durability topology is no reason to wait, since no durable write
		// depends on it.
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

// Decided records that a repair or a failover has chosen a vbucket's chain, which may be the same
// as before. It must be called before the decision is carried out. The arguments before and after
// are the old and the new chain, and answers has the copies that were compared.
//
// From then on, the active of the new chain counts as in sync. If it may lack acknowledged changes,
// Decided adds that loss to the history, and returns it.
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
		// Failovers ignore replicas outside the topology, on the assumption that the active has all
		// their durable writes. The new active was out of sync and may not, so stop ignoring those
		// replicas.
		t.Reinstate(vb, [][]string{after})
	}
	t.inherit(vb, before.Active(), answers[active.Node])
	t.Rechained(vb, before, after)
	// If the chain changes, mark each replica that is behind the new active as out of sync. It may
	// lack durable writes that a former chain member acknowledged.
	//
	// Remembering that member only says that the replica might lack such writes, which is a risk
	// that a failover may be told to take. Here the seqnos show that the replica is behind.
	for _, node := range after.Replicas() {
		if !before.Equal(after) && t.inSync(Key{vb, node}) && answers[node].Copies[vb].Complete < answers[active.Node].Copies[vb].Complete {
			t.setGap(Key{vb, node}, Gap{Since: earlier(t.inSyncUntil(before.Active()), t.inSyncUntil(node))})
			t.goals[Key{vb, node}] = answers[active.Node].Copies[vb].Complete
		}
	}
	return loss
}

// A copy that becomes active inherits the durable writes that it has received, but hasn't seen
// committed. The old active may have acknowledged these writes. The new active commits them again
// once a majority has them. But if its topology loses the majority before then, engine 8.0.1 may
// abort the inherited writes, instead of only the writes that its own clients are waiting for.

// inheritance describes the durable writes that may still have been uncommitted on a copy when it
// became active. The new active has to commit them, because the old active may already have
// acknowledged them to clients.
//
// Seqno is the highest seqno that such a write can have. Since is the start time to report if the
// writes are lost, or zero if it is unknown.
type inheritance struct {
	Seqno uint64    `json:"seqno"`
	Since time.Time `json:"since,omitzero"`
}

// Endangered returns the possible loss if a failover leaves a vbucket's active without a majority,
// or nil if that risks nothing. The survivors are the members of the chain that would remain.
//
// A recently promoted active may still have to commit durable writes that its predecessor has
// already acknowledged: see [inheritance]. If the active loses its majority first, the engine may
// abort those writes.
func (t *Tracker) Endangered(vb uint16, chain vbmap.Chain, survivors []string) *cluster.PossibleLoss {
	inheritance, inherits := t.inherited[vb]
	if !inherits || !slices.Contains(survivors, chain.Active()) || !Durable(chain) || Majority(len(survivors), len(chain)) {
		return nil
	}
	if current := t.node(chain.Active()).lastAdmitting.Copies[vb].Topology; len(current) > 0 && !Durable(current...) {
		// The inherited writes are only at risk at the moment when the topology loses its majority.
		// It has none already, so this failover can't lose them.
		return nil
	}
	return &cluster.PossibleLoss{Since: later(inheritance.Since, cluster.Unwatched)}
}

// inherit records which durable writes may still be uncommitted on a promoted or restarted active,
// so that [Tracker.Endangered] can protect them from a further failover. The last argument is the
// latest poll result from the active's node.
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

// forgetRecommitted drops a vbucket's [inheritance] once it no longer matters. The inheritance
// stands for durable writes that were still uncommitted when the copy became active. Once a
// majority of the chain has confirmed those writes to the new active, they are no longer in danger
// of being aborted.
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

// hasConfirmed reports whether a replica has confirmed all durable writes up to the given seqno,
// which must not exceed its active's prepared seqno.
func hasConfirmed(replica workercmd.Copy, seqno uint64) bool {
	// A replica has also confirmed the writes if it has persisted a complete snapshot that includes
	// them. Its prepared seqno alone may never get that high, because a backfill can raise the
	// active's prepared seqno past the last durable write.
	return replica.HighPrepared >= seqno || (replica.Complete >= seqno && replica.Persisted >= replica.Complete)
}

// SoleSuccessor returns the node to which an unfinished rebalance is moving the active of vb, if
// the new chain has no replica slots. Otherwise it returns [vbmap.Undefined].
//
// Such a node can acknowledge writes on its own before the map names it. So losing the node may
// lose data, although it isn't in the vbucket's chain.
func SoleSuccessor(doc store.BucketDoc, vb uint16) string {
	if doc.Target == nil || len(doc.Target[vb]) != 1 || doc.Target[vb].Active() == doc.Map[vb].Active() {
		return vbmap.Undefined
	}
	return doc.Target[vb].Active()
}

// TakenOver returns the losses that are possible if one of the failed-over nodes is a vbucket's
// [SoleSuccessor]. A move switches the active before it updates the map, so that node may have
// acknowledged writes that no copy in the stored chain has.
//
// The callback reports whether a copy serves clients. If the old active survives and still does so,
// the switch hasn't happened, and nothing is lost.
func TakenOver(doc store.BucketDoc, nodes []string, serves func(Key) bool) (losses []cluster.PossibleLoss) {
	for i, chain := range doc.Map {
		vb, survivors := uint16(i), lists.Exclude(chain, nodes...)
		allFailedOver := len(survivors) == 0 && len(chain.Members()) > 0 // the caller reports that as a lost vbucket
		stillServed := slices.Contains(survivors, chain.Active()) && serves(Key{vb, chain.Active()})
		if slices.Contains(nodes, SoleSuccessor(doc, vb)) && !allFailedOver && !stillServed {
			losses = AddLoss(losses, cluster.PossibleLoss{Since: cluster.Unwatched}, vb)
		}
	}
	return losses
}

// AddLoss adds a vbucket to a list of losses, in which vbuckets with the same kind of loss share an
// entry. It finds the entry that equals the given loss in every field but VBuckets, or appends one,
// and inserts the vbucket there in sorted order. That entry must not list the vbucket already.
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

// The history of losses has at most maxLosses entries, and an entry expires after lossRetention.
//
// The exception is an entry for vbuckets that were recreated empty, because their backups are only
// kept while the entry exists. Such an entry stays until an operator acknowledges it, and is the
// last to be dropped from a full history.
const (
	maxLosses     = 16
	lossRetention = 7 * 24 * time.Hour
)

// Lose adds a vbucket's possible loss to the history of losses.
func (t *Tracker) Lose(loss cluster.PossibleLoss, vb uint16) {
	// Remove the vbucket from earlier entries whose period the new loss covers.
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

// merged shortens a full list of losses by merging earlier entries into the newest one. An earlier
// entry is merged if it has the same Reason, Since and Emptied as the newest entry. Entries without
// a Reason are never merged.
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

// Distrust must be called after a disaster that destroyed a majority of the machines that held the
// manager's store. The surviving copy of the store may be out of date, so Distrust assumes the
// worst: no replica is in sync, and any replica may count towards durable writes.
//
// It also records a possible loss for every vbucket. Even a surviving active may lack changes,
// because the lost machines may have failed it over without its knowledge, and kept accepting
// writes.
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

// reportableLosses returns the recorded losses that haven't expired.
//
// [Tracker.Recreating] records a loss in advance, before a vbucket is recreated empty. Such a
// vbucket is omitted until it has an active, because its loss hasn't happened yet.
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

// AcknowledgeLosses clears the history of possible data losses, and returns the entries that it
// had.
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
