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
	// ID is the identifier that the engine was given when it loaded the bucket. It is empty if it
	// is unknown, or if the bucket was loaded under an agent that assigned none.
	ID string `json:"id,omitempty"`
	// Admitted means that the manager may have enabled client traffic since the engine loaded the
	// bucket.
	//
	// Invariant: Admitted is stored before traffic is enabled. So if it is false, the engine has
	// accepted no writes other than deletes and touches, which it serves even while traffic is
	// disabled.
	Admitted bool `json:"admitted,omitempty"`
	// Emptied means that the bucket was flushed while client traffic to the node was disabled. The
	// flush makes the node's seqnos drop, which would look like a crash. So the next poll skips the
	// check for a crash, and clears this field.
	Emptied bool `json:"emptied,omitempty"`
	// Refused is the ID of the last [incarnation] that refused to enable client traffic because it
	// couldn't write to its disk. The field survives restarts, and is cleared once the node serves
	// clients.
	Refused string `json:"refused,omitempty"`
}

// branchSummary condenses the seqnos and failover UUIDs of a node's copies into a few sums, which
// are small enough to be stored often. Some identifiers call it a trace. Comparing the summaries
// from before and after a restart shows how the engine stopped.
//
// A crash gives each active a new failover UUID, so unchanged UUIDs prove a clean stop. Seqnos
// can't prove that, because the earlier summary may predate the last writes. But lower seqnos do
// prove that data was lost.
type branchSummary struct {
	// Branches is a checksum of the actives' failover logs: the sum of their newest UUIDs. It is 0
	// if the node has no active.
	Branches uint64 `json:"branches"`
	// Seqnos is the sum of the high seqnos of all copies, and OnDisk the sum of their persisted
	// seqnos.
	Seqnos uint64 `json:"seqnos"`
	OnDisk uint64 `json:"on_disk,omitempty"`
	// AllBranches is the sum of the newest failover UUIDs of all copies, whatever their states. A
	// DCP takeover leaves this sum unchanged, because both copies keep their failover logs.
	AllBranches uint64 `json:"all_branches,omitempty"`
	// Written is the sum of the actives' high seqnos, and Saved the sum of their persisted seqnos.
	Written uint64 `json:"written,omitempty"`
	Saved   uint64 `json:"saved,omitempty"`
	// Started is the sum of the actives' high seqnos when the engine last loaded its files. If the
	// next start finds the same sum, either nobody has written in between, or the files were
	// restored from a backup.
	Started uint64 `json:"started,omitempty"`
	// Sample is the newest failover log entry of one of the node's copies. If the entry is gone
	// after a restart, the node's files have been replaced: see [Tracker.Suspects].
	Sample Branch `json:"sample,omitzero"`
	// Branched is non-zero if the actives' newest failover log entries have changed since the
	// engine loaded its files. The exact value doesn't matter.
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

// Sample returns a failover log entry that a node's files are known to contain, as a fingerprint of
// those files. The entry's UUID is 0 if none is known.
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

// hasSwappedSince reports whether a node's copies have kept their failover UUIDs since an earlier
// [branchSummary], although different copies are active now. That happens if a manager dies after
// some takeovers, before it can store a new summary.
//
// A true result rules out a crash in between, because a crash gives each active a new failover
// UUID.
func (s branchSummary) hasSwappedSince(was branchSummary) bool {
	return s.Branches != 0 && s.Branches != was.Branches && s.AllBranches == was.AllBranches
}

// next returns s updated with the node's reply to a new poll. If the engine has restarted since s
// was made, the caller must reset the result's Started and Branched fields, which refer to the
// previous start.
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

// sampleOf picks a failover log entry by which a node's files can be recognised later. It takes the
// newest entry of the lowest-numbered active vbucket or, if there is none, of the lowest-numbered
// vbucket with data.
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
	// The value fenced means that the node's agent had set all its actives to dead before the stop,
	// and that the engine has loaded them in that state. An engine writes a copy's changes to disk
	// before a later state, so these copies have lost nothing. The node's replicas are unproved.
	fenced
	// killed means that the restart is treated as a crash. This is the default if nothing shows
	// that the engine shut down cleanly. It also applies if the engine's files were replaced with
	// an older version.
	killed
	// stillRefusing means that client traffic was disabled at the last poll, and still is. The
	// engine reports no [incarnation] ID, so it may have crashed unnoticed in between. Its actives
	// took no writes to lose, but its replicas may have lost changes that they received over DCP.
	stillRefusing
)

// isSameIncarnation reports whether a node's reply shows that its engine hasn't reloaded the bucket
// since the last check for a crash.
func (t *Tracker) isSameIncarnation(name string, answer workercmd.Copies) bool {
	if was := t.incarnations[name].ID; was != "" && answer.Load != "" {
		return was == answer.Load
	}
	// Without both [incarnation] IDs, go by whether client traffic is enabled. A reload disables
	// it, and a manager only enables it after checking for a crash.
	return answer.Admits
}

// wasFenced reports whether a restarted node has loaded the actives of its last incarnation as its
// agent's fence left them: dead, and on the same branches.
func (t *Tracker) wasFenced(name string, answer workercmd.Copies) bool {
	was, now := t.traces[name], traceOf(answer)
	return answer.FencedLoad != "" && answer.FencedLoad == t.incarnations[name].ID &&
		was.Branches != 0 && now.Branches == 0 && now.AllBranches == was.AllBranches
}

// wasNeverAdmitted reports whether client traffic to a node is known to have stayed disabled since
// its engine last loaded the bucket.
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
	case t.wasFenced(name, answer) && loaded.Seqnos >= was.Seqnos && !t.hasOlderFiles(name, answer):
		found = fenced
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
func (r restart) mayBeCrash() bool { return r == killed || r == unproved || r == fenced }

// setTrace records a node's latest [branchSummary], which is used to tell a clean restart from a
// crash. Ordinary growth of the seqnos doesn't mark the tracker as dirty, or every poll would cause
// a write to the store.
func (t *Tracker) setTrace(name string, now branchSummary) {
	was := t.traces[name]
	firstWrite := was.Written == was.Started && now.Written != now.Started
	shrunk := now.Seqnos < was.Seqnos || now.OnDisk < was.OnDisk
	t.dirty = t.dirty || now.Branches != was.Branches || now.Addr != was.Addr || firstWrite || shrunk ||
		now.Started != was.Started || now.Branched != was.Branched || now.AllBranches != was.AllBranches
	t.traces[name] = now
}

// refreshTraces updates the [branchSummary] of each node that serves clients and hasn't restarted.
// Otherwise the changes that a rebalance makes to a node's copies would make its next clean restart
// look like a crash.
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

// Emptied records that a flush has emptied a node's copies, so that the next poll doesn't mistake
// the missing data for a crash. It is for nodes on which client traffic is disabled, and which
// therefore have no new writes to lose.
func (t *Tracker) Emptied(name string) {
	t.incarnations[name], t.dirty = incarnation{Emptied: true}, true
}

// successorForgot reports whether a vbucket's [SoleSuccessor] may have crashed and lost
// acknowledged writes. That node may have become active before the map was updated, in which case
// every copy in the map's chain lacks those writes too.
func (p *poll) successorForgot(c member) bool {
	return p.restarts[p.Successors[c.VB]].mayBeCrash() && !p.serves(c.VB, c.active)
}

// hasOlderFiles reports whether a restarted node's files have been replaced with an older version,
// such as a backup. The sign is that the node lacks data that it had already persisted.
func (t *Tracker) hasOlderFiles(name string, answer workercmd.Copies) bool {
	answer = asLoaded(answer)
	summary := traceOf(answer)
	was := t.traces[name]
	n := t.node(name)
	if t.wasNeverAdmitted(name) {
		// Check whether the node has less data than it had persisted before the restart. Count
		// copies in every state, because the janitor may have set some actives to dead meanwhile.
		return summary.Seqnos < was.OnDisk
	} else if !n.lastAdmitting.Admits {
		sameActives := !summary.hasSwappedSince(was) && !t.wasFenced(name, answer)
		return (sameActives && summary.Written < was.Saved) || summary.Seqnos < was.OnDisk
	}
	for vb, vbCopy := range answer.Copies {
		if vbCopy.HighSeqno < n.lastAdmitting.Copies[vb].Persisted {
			return true
		}
	}
	return false
}

// Suspects returns the restarted nodes whose data files may have been replaced with older ones. The
// caller must query these nodes to fill in [Poll].Newest:
//   - For a node in the first result, store the time of the newest change in its files.
//   - For a node in the second result, store the zero time if its failover log lacks the given
//     [Branch].
//
// A node may appear in both results.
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
		// If the sampled entry is gone from the copy's failover log, the files were replaced. Skip
		// this check if the engine couldn't write to its disk, because the entry may never have
		// been persisted.
		if vbCopy, has := answer.Copies[sample.VB]; has && sample.UUID != 0 && sample.UUID != vbCopy.UUID && !t.HasRefused(name) {
			branches[name] = sample
		}
	}
	return aged, branches
}

// diskLag is the longest time that a change usually takes to reach the disk. So a node's files may
// lack changes that were made up to this long before the newest change in the files.
const diskLag = 10 * time.Second

// backdate records that a restarted node may have older files, and so may lack changes that it had
// persisted. The caller passes the time of the newest change in those files. The files are only
// trusted to have the changes up to [diskLag] before that time.
func (t *Tracker) backdate(name string, newest time.Time, answer workercmd.Copies) {
	// Distrust a recent time if the seqnos show that the node's files are old, because engine 8.0
	// may report its start time instead. The files may then lack changes of any age.
	if newest.After(t.node(name).persisting.began) && t.hasOlderFiles(name, answer) {
		newest = time.Time{}
	} else if !newest.IsZero() {
		newest = newest.UTC().Add(-diskLag)
	}
	if newest.Before(t.inSyncUntil(name)) {
		t.savedUntil[name], t.node(name).persisting = newest, persistGoal{}
	}
}

// inSyncUntil returns the time up to which a node's in-sync copies have all acknowledged changes on
// disk. If one of these copies falls behind or crashes, it can only lack later changes, so this
// time becomes the copy's [Gap].Since.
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
	// began is the time of the poll that noted the seqnos below.
	began time.Time
	// seqnos has the seqno that each copy must persist, by vbucket. A copy that had everything on
	// disk has no entry.
	seqnos map[uint16]uint64
}

// disks holds, by node, the acknowledged changes that the node's in-sync copies may not have on
// disk yet.
type disks map[string]*disk

// disk is what one poll has shown about the unpersisted changes of a node.
type disk struct {
	// unsaved holds, by vbucket, the high seqnos from this poll that the node has yet to persist.
	// Later polls check for these seqnos: see [persistGoal].
	unsaved map[uint16]uint64
	// late means that this poll doesn't prove the node's disk to be any more up to date than
	// before. Either the node hasn't reached its [persistGoal], or one of its replicas may have
	// missed the last changes of a stopped active.
	late bool
	// reopens has an entry for each copy that has just caught up, but only in memory. The entry is
	// the copy's former [Gap].Since, because a crash could lose any change after that time.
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
	// If the active isn't serving clients, it may have stopped before it sent its last changes. So
	// don't count the replica's disk as up to date, even with nothing left to persist.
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
