package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A restarted engine has only the data that was in its files. After a clean stop that is
// everything, but after a crash the latest changes may be missing. A new incarnation ID reveals
// that there was a restart. This file decides whether the stop is proved to have been clean and, if
// it isn't, since when changes may be missing.

// incarnation describes one lifetime of the bucket in a node's engine.
type incarnation struct {
	// ID identifies the incarnation. It is empty if the incarnation has no ID, or if the ID is
	// unknown.
	ID string `json:"id,omitempty"`
	// Admitted means that the engine may have been told to let clients in, at some time since it
	// loaded the bucket.
	//
	// Invariant: Admitted is set in the store before the engine is told so. If it is false, the
	// engine has therefore accepted no writes, apart from the deletes and touches that it serves
	// even while traffic is disabled.
	Admitted bool `json:"admitted,omitempty"`
	// Emptied means that the bucket was flushed while the node was closed to clients. The node's
	// copies are empty and take no writes, so a restart can't lose anything. The next poll
	// therefore doesn't check the node for a restart, and clears this field.
	Emptied bool `json:"emptied,omitempty"`
	// Refused is the ID of the node's last incarnation that has refused the command to let clients
	// in: see refused.go. The value is carried over to later incarnations, until one of them lets
	// clients in. So it only refers to the current incarnation if it is set and equals the field
	// ID.
	Refused string `json:"refused,omitempty"`
}

// branchSummary summarises a node's copies in a few sums, which are small enough to be stored
// often. It is also called the node's trace. Comparing the traces from before and after a restart
// shows how the engine has stopped.
//
// After a crash, an engine begins a new branch in each active, so unchanged branches prove a clean
// stop. The sums of seqnos can't prove a clean stop, because they may be older than the last
// writes. But a sum that has shrunk reveals that data was lost, for example because the engine was
// given older files.
type branchSummary struct {
	// Branches is the sum of the UUIDs of the actives' newest branches. It is 0 if the node has no
	// active.
	Branches uint64 `json:"branches"`
	// Seqnos is the sum of the high seqnos of all copies, and OnDisk the sum of their persisted
	// seqnos.
	Seqnos uint64 `json:"seqnos"`
	OnDisk uint64 `json:"on_disk,omitempty"`
	// AllBranches is like Branches, but covers all copies, whatever their states. So it stays the
	// same if a takeover only changes which copies are active.
	AllBranches uint64 `json:"all_branches,omitempty"`
	// Written is the sum of the actives' high seqnos, and Saved the sum of their persisted seqnos.
	Written uint64 `json:"written,omitempty"`
	Saved   uint64 `json:"saved,omitempty"`
	// Started is the value that Written had right after the engine last loaded its files. If the
	// engine starts with the same value again, it may have been given those same files, for example
	// from a disk snapshot: see unchanged.go.
	Started uint64 `json:"started,omitempty"`
	// Sample is the newest branch of one of the node's copies. A restarted node is asked whether it
	// still has that branch: see [Tracker.Suspects].
	Sample Branch `json:"sample,omitzero"`
	// Branched is non-zero if the actives' newest failover log entries differ from those in the
	// files that the engine started from. It is the amount by which Branches has changed since that
	// start, but only zero or non-zero matters.
	Branched uint64 `json:"branched,omitempty"`
	// Addr is the node's address. A restart at another address never counts as clean: the files may
	// have been copied to a new machine, and the old engine may have kept taking writes after that.
	Addr string `json:"addr,omitempty"`
}

// Branch identifies an entry in the failover log of one of a node's copies. If a restarted node
// lacks an entry that it used to have, its files have been replaced, whatever their seqnos are.
type Branch struct {
	VB   uint16 `json:"vb"`
	UUID uint64 `json:"uuid"`
}

// Sample returns a branch that a node's files are known to have. Its UUID is 0 if there is none.
func (t *Tracker) Sample(node string) Branch { return t.traces[node].Sample }

func traceOf(answer workercmd.Copies) (s branchSummary) {
	s.Addr = answer.Addr
	for _, vbCopy := range answer.Copies {
		s.Seqnos, s.OnDisk = s.Seqnos+vbCopy.HighSeqno, s.OnDisk+vbCopy.Persisted
		s.AllBranches += vbCopy.UUID
		if vbCopy.State == mcbp.VBucketActive {
			s.Branches = s.Branches + vbCopy.UUID
			s.Written = s.Written + vbCopy.HighSeqno
			s.Saved = s.Saved + vbCopy.Persisted
		}
	}
	return s
}

// hasSwappedSince compares a node's summary with an earlier one. It reports whether the node has
// the same copies with the same failover UUIDs, but a different set of them is active now. That
// happens if takeovers have changed the actives, and the manager died before it could store a new
// summary.
//
// If the engine has restarted meanwhile, a true result proves that its stop was clean. A crash
// would have added an entry to the failover log of each active, whereas a takeover adds none.
func (s branchSummary) hasSwappedSince(was branchSummary) bool {
	return s.Branches != 0 && s.Branches != was.Branches && s.AllBranches == was.AllBranches
}

// next summarises a later poll of the same node. Unlike [traceOf], it also maintains the fields
// Started and Branched, which are relative to the engine's last start. They are only valid if the
// engine hasn't restarted in between.
func (s branchSummary) next(answer workercmd.Copies) branchSummary {
	now := traceOf(answer)
	now.Started = s.Started
	now.Sample = sampleOf(answer)
	now.Branched = s.Branched + now.Branches - s.Branches
	return now
}

// asLoaded returns a restarted node's reply to a poll, with each active's high seqno set back to
// the value that it had on disk at startup. This hides the changes that an engine makes even before
// it lets clients in, such as expirations.
func asLoaded(answer workercmd.Copies) workercmd.Copies {
	if len(answer.Loaded) > 0 {
		answer.Copies = maps.Clone(answer.Copies)
	}
	for vb, seqno := range answer.Loaded {
		vbCopy := answer.Copies[vb]
		vbCopy.HighSeqno = min(vbCopy.HighSeqno, seqno)
		answer.Copies[vb] = vbCopy
	}
	return answer
}

// sampleOf chooses [branchSummary].Sample. It returns the newest branch of the node's active with
// the lowest vbucket number. If the node has no active, it uses the lowest copy that has data.
func sampleOf(answer workercmd.Copies) (sample Branch) {
	active := false
	for vb, vbCopy := range answer.Copies {
		if vbCopy.State == mcbp.VBucketActive && (!active || vb < sample.VB) {
			sample, active = Branch{vb, vbCopy.UUID}, true
		} else if !active && vbCopy.HighSeqno > 0 && vbCopy.UUID != 0 && (sample.UUID == 0 || vb < sample.VB) {
			sample = Branch{vb, vbCopy.UUID}
		}
	}
	return sample
}

// restart says whether and how an engine has restarted since the last poll.
type restart uint8

const (
	// none means that the engine hasn't restarted: the incarnation is the same.
	none restart = iota
	// clean means a restart after a clean stop.
	clean
	// The value unchanged means that the stop looks clean, but that the engine has exactly the
	// seqnos and failover logs that it had at its previous start. Either nobody has written to it
	// since, or its files were restored from a copy made at that time. The code in unchanged.go
	// finds out which.
	unchanged
	// The value unproved means that the node has no less data than before, but that nothing shows
	// whether its stop was clean. A crash is recognised by the new entry that it adds to the
	// failover log of each active, and this node has no active.
	unproved
	// killed means that the restart is treated as a crash. This is the default if nothing shows
	// that the stop was harmless. It also applies if the engine came back with older files.
	killed
	// stillRefusing means that the engine has been closed to clients since the last poll, and may
	// have been killed again meanwhile. There is no way to tell, because this engine reports no
	// [incarnation] ID. Its actives have acknowledged no writes in that time, so only its replicas
	// may have lost changes.
	stillRefusing
)

// isSameIncarnation reports whether a node's reply shows that its engine hasn't loaded the bucket
// again since it was last checked for a crash.
//
// Normally it compares the [incarnation] IDs. If either ID is missing, it reports whether the node
// is open to clients, because a manager only lets clients in after that check.
func (t *Tracker) isSameIncarnation(name string, answer workercmd.Copies) bool {
	if was := t.incarnations[name].ID; was != "" && answer.Load != "" {
		return was == answer.Load
	}
	return answer.Admits
}

// wasNeverAdmitted reports whether a node's last known incarnation has never admitted clients.
func (t *Tracker) wasNeverAdmitted(name string) bool {
	inc, known := t.incarnations[name]
	return known && !inc.Admitted
}

// detectRestart finds out from a node's poll answer whether its engine has restarted, and if so,
// whether the stop was clean. It then records the node's current [incarnation] and [branchSummary],
// to compare the next answer with.
func (t *Tracker) detectRestart(name string, answer workercmd.Copies) (found restart) {
	was, before := t.traces[name], t.incarnations[name]
	summary, loaded := was.next(answer), traceOf(asLoaded(answer))
	swapped := summary.hasSwappedSince(was)
	noLess := loaded.Seqnos >= was.Seqnos && (swapped || loaded.Written >= was.Written)
	switch {
	case t.isSameIncarnation(name, answer), before.Emptied:
	case was.Addr != "" && summary.Addr != was.Addr:
		found = killed
	case noLess && t.HasRefused(name):
		// Before this restart, the engine had refused the command to let clients in. So it had no
		// data beyond its files, and even a crash could lose nothing.
		found = clean
	case noLess && (swapped || (summary.Branches != 0 && summary.Branches == was.Branches)) && !t.hasOlderFiles(name, answer):
		found = clean
		if loaded.Written == was.Started && summary.Branched == 0 && !t.wasNeverAdmitted(name) {
			found = unchanged
		}
	case noLess && answer.Load == "" && t.wasNeverAdmitted(name):
		found = stillRefusing
	case noLess && summary.Branches == 0 && was.Branches == 0 && before.ID != "":
		found = unproved
	default:
		found = killed
	}
	if found != none {
		summary.Branched, t.node(name).stoppedCleanly = 0, found == clean || found == unchanged
	}
	if found != none && !answer.Admits {
		summary.Started = loaded.Written
	}
	now := incarnation{ID: answer.Load, Admitted: answer.Admits || (found == none && before.Admitted)}
	if !answer.Admits {
		now.Refused = before.Refused
	}
	_, known := t.incarnations[name]
	t.incarnations[name], t.dirty = now, t.dirty || !known || now != before
	t.setTrace(name, summary)
	return found
}

// mayBeCrash reports whether the restart may have lost clients' writes: the engine may have served
// clients before it, and the stop isn't proved to have been clean.
func (r restart) mayBeCrash() bool { return r == killed || r == unproved }

// setTrace records the latest summary of a node's copies, which is used to tell a clean restart
// from a crash. Seqnos grow all the time, so not every new summary is worth a write to the store.
// setTrace only requests one if the stored summary would make the next manager misjudge a restart.
func (t *Tracker) setTrace(name string, now branchSummary) {
	was := t.traces[name]
	firstWrite := was.Written == was.Started && now.Written != now.Started
	shrunk := now.Seqnos < was.Seqnos || now.OnDisk < was.OnDisk
	t.dirty = t.dirty || now.Branches != was.Branches || now.Addr != was.Addr || firstWrite || shrunk ||
		now.Started != was.Started || now.Branched != was.Branched || now.AllBranches != was.AllBranches
	t.traces[name] = now
}

// refreshTraces updates the [branchSummary] of each node that serves clients and hasn't restarted.
// It keeps the summaries current while the janitor doesn't run, as during a rebalance.
//
// A rebalance changes which copies a node has. If the node then stopped cleanly, its copies
// wouldn't match a summary from before the rebalance, and the stop would look like a crash.
func (t *Tracker) refreshTraces(p *poll) {
	for name, answer := range p.Answers {
		if answer.Admits && answer.Load != "" && answer.Load == t.incarnations[name].ID && !p.At.Before(t.latest(name).at) {
			t.setTrace(name, t.traces[name].next(answer))
		}
	}
}

// Admitting records that a node may be serving clients from now on. It must be called before the
// node's engine is told to let clients in.
func (t *Tracker) Admitting(name string) {
	was := t.incarnations[name]
	t.incarnations[name], t.dirty = incarnation{ID: was.ID, Admitted: true, Refused: was.Refused}, t.dirty || !was.Admitted
}

// Emptied records that a flush has emptied the copies of a node that refuses clients.
func (t *Tracker) Emptied(name string) {
	t.incarnations[name], t.dirty = incarnation{Emptied: true}, true
}

// successorForgot reports whether acknowledged writes may have been lost in a crash of the node to
// which a rebalance is moving an active without replicas: see [SoleSuccessor].
//
// The move may have made that node active before it updated the map. No copy in the map's chain has
// the writes that the node acknowledged after that, so the caller sets [Gap].Forgot for all of
// them.
func (p *poll) successorForgot(c member) bool {
	return p.restarts[p.Successors[c.VB]].mayBeCrash() && !p.serves(c.VB, c.active)
}

// hasOlderFiles reports whether a node now has less data than it had persisted earlier.
func (t *Tracker) hasOlderFiles(name string, answer workercmd.Copies) bool {
	summary := traceOf(answer)
	was := t.traces[name]
	n := t.node(name)
	answer = asLoaded(answer)
	if t.wasNeverAdmitted(name) {
		// The node hasn't served clients since its previous start, and the janitor may have set its
		// actives to dead meanwhile. The sum of the actives' seqnos would then shrink although
		// nothing was lost. So only compare the sum over all copies, whatever their state.
		return summary.Seqnos < was.OnDisk
	} else if !n.lastAdmitting.Admits {
		return (summary.Written < was.Saved && !summary.hasSwappedSince(was)) || summary.Seqnos < was.OnDisk
	}
	for vb, vbCopy := range answer.Copies {
		if vbCopy.HighSeqno < n.lastAdmitting.Copies[vb].Persisted {
			return true
		}
	}
	return false
}

// Suspects returns the restarted nodes whose data files may have been replaced with older ones. The
// caller must question these nodes, and put the results into [Poll].Newest. A node may appear in
// both results:
//   - The first lists the nodes to ask for the time of the newest change in their files.
//   - The second gives, by node, a failover log entry that the node used to have. Ask whether it
//     still has that entry. If it doesn't, set the node's time in Newest to zero.
func (t *Tracker) Suspects(answers map[string]workercmd.Copies) (aged []string, branches map[string]Branch) {
	branches = map[string]Branch{}
	for name, answer := range answers {
		if !t.tracking || answer.Admits || t.isSameIncarnation(name, answer) {
			continue
		}
		n, sample := t.node(name), t.traces[name].Sample
		if t.hasOlderFiles(name, answer) || (!t.wasNeverAdmitted(name) && !n.lastAdmitting.Admits && len(answer.Copies) > 0) {
			aged = append(aged, name)
		}
		// If the node has lost a failover log entry that it used to have, its files must have been
		// replaced. But skip an engine that had refused to let clients in because it couldn't write
		// to its disk. Its newest entry never reached the disk, so a restart loses that entry even
		// with the same files.
		if vbCopy, has := answer.Copies[sample.VB]; has && sample.UUID != 0 && sample.UUID != vbCopy.UUID && !t.HasRefused(name) {
			branches[name] = sample
		}
	}
	return aged, branches
}

// diskLag is the longest time that a change usually takes to reach the disk. So a node's files may
// lack changes that were made up to this long before the newest change in the files.
const diskLag = 10 * time.Second

// backdate corrects [facts].savedUntil, the time up to which a node has all changes on disk, in
// case the node has restarted with older files. It takes the time of the newest change in those
// files. They are only trusted to be complete up to [diskLag] before that, so savedUntil is moved
// back to that point if it is later.
//
// Engine 8.0 may report its start time instead of the time of the newest change. So a recent time
// is treated as unknown if the seqnos show that the files are old.
func (t *Tracker) backdate(name string, newest time.Time, answer workercmd.Copies) {
	if newest.After(t.node(name).persisting.began) && t.hasOlderFiles(name, answer) {
		newest = time.Time{}
	} else if !newest.IsZero() {
		newest = newest.UTC().Add(-diskLag)
	}
	if newest.Before(t.inSyncUntil(name)) {
		t.savedUntil[name], t.node(name).persisting = newest, persistGoal{}
	}
}

// inSyncUntil returns the time up to which a node has all acknowledged changes on disk, so that a
// crash can only lose later ones. There is one time per node, which covers all its copies that are
// in sync. When one of them falls out of sync, this time becomes its [Gap].Since.
func (t *Tracker) inSyncUntil(name string) time.Time {
	if until, known := t.savedUntil[name]; known {
		return until
	}
	return t.noted
}

// persistGoal is a set of seqnos that a node has yet to persist. It serves to find a time up to
// which the node has all changes on disk, for [facts].savedUntil.
//
// While clients write, the disk never quite catches up, so no single poll shows such a time.
// Instead, one poll notes the seqnos that aren't on disk yet. Once a later poll finds all of them
// on disk, the node has persisted every change from before the first poll.
type persistGoal struct {
	// began is the time of the poll that has set the goal.
	began time.Time
	// seqnos has the seqno that each copy must persist, by vbucket. A copy that had everything on
	// disk has no entry.
	seqnos map[uint16]uint64
}

// disks has an entry for each node on which a copy is in sync, but may not have every acknowledged
// change on disk.
type disks map[string]*disk

// disk is what one poll has shown about the unpersisted changes of a node.
type disk struct {
	// unsaved has, by vbucket, the seqno that the node must persist to have all changes up to this
	// poll on disk. Later polls check for these seqnos: see [persistGoal].
	unsaved map[uint16]uint64
	// late means that the time up to which the node has all changes on disk ([facts].savedUntil)
	// must not advance at this poll. There are two causes:
	//   - The node hasn't yet persisted the seqnos noted at an earlier poll: see [persistGoal].
	//   - One of its replicas may have missed changes, because that replica's active serves no
	//     clients.
	late bool
	// reopens has an entry for each copy that has just caught up, but only in memory, so that a
	// crash would set it back again. The entry is the time from which the copy was missing changes,
	// its former [Gap].Since.
	reopens []time.Time
}

// noteUnsaved checks whether an in-sync copy would lose changes in a crash, because they aren't on
// disk yet. If so, it records that in the node's entry in the given map.
func (t *Tracker) noteUnsaved(p *poll, c member, disks disks) {
	vbCopy := p.copy(c.VB, c.Node)
	// If the persisted seqno is in the middle of a DCP snapshot, the copy on disk is only complete
	// up to the start of that snapshot. We ignore that, so we may underestimate what a crash loses
	// by up to one snapshot.
	saved, wanted := min(vbCopy.Complete, vbCopy.Persisted), vbCopy.HighSeqno
	if p.isStreaming(c) {
		wanted = p.copy(c.VB, c.active).HighSeqno
	}
	// If a replica's active serves no clients, the replica may never have received the active's
	// last changes. It may then lack changes on disk even if it has persisted all that it has.
	orphaned := c.Node != c.active && !p.serves(c.VB, c.active)
	if !p.hasAnswered(c.Node) || (saved >= wanted && !orphaned) {
		return
	}
	if disks[c.Node] == nil {
		disks[c.Node] = &disk{unsaved: map[uint16]uint64{}}
	}
	d := disks[c.Node]
	d.late = d.late || orphaned || saved < min(wanted, t.node(c.Node).persisting.seqnos[c.VB])
	if saved < wanted {
		d.unsaved[c.VB] = wanted
		if gap, had := p.before[c.Key]; had {
			d.reopens = append(d.reopens, gap.Since)
		}
	}
}

// advanceSavedUntil updates [facts].savedUntil, the time up to which each node has all acknowledged
// changes on disk. It skips the nodes that don't serve clients.
//
// The time advances if the node has everything on disk, or has persisted the seqnos that were noted
// at an earlier poll (its [persistGoal]). It moves back if a lagging copy has just caught up in
// memory only, because a crash would lose the older changes that it has just received.
func (t *Tracker) advanceSavedUntil(p *poll, disks disks) {
	for name, answer := range p.Answers {
		if !answer.Admits {
			continue
		}
		n := t.node(name)
		n.lastAdmitting = answer
		switch d := disks[name]; {
		case d == nil:
			t.savedUntil[name], n.persisting = p.At, persistGoal{began: p.At}
		case len(d.reopens) > 0:
			t.savedUntil[name], n.persisting = earlier(t.inSyncUntil(name),
				slices.MinFunc(d.reopens, time.Time.Compare)), persistGoal{p.At, d.unsaved}
		case !d.late:
			t.savedUntil[name], n.persisting = later(t.inSyncUntil(name), n.persisting.began), persistGoal{p.At, d.unsaved}
		}
	}
}
