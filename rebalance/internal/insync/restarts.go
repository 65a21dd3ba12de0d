package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// A restarted engine has only the data in its files. A new incarnation ID reveals the restart. This
// file decides whether the preceding stop is proved to have been clean and, if not, since when
// changes may be missing.

// incarnation describes one lifetime of the bucket in a node's engine.
type incarnation struct {
	// ID is empty if the incarnation has none.
	ID string `json:"id,omitempty"`
	// Admitted means that the incarnation may have admitted clients.
	Admitted bool `json:"admitted,omitempty"`
	// Emptied means that a flush has emptied the node's copies while the node refused clients, so
	// that its next incarnation can't have lost any changes.
	Emptied bool `json:"emptied,omitempty"`
	// Refused is the ID of the last incarnation that has refused admission, until another one is
	// admitted.
	Refused string `json:"refused,omitempty"`
}

// branchSummary summarises a node's copies; it is also called the node's trace. After a crash, an
// engine begins a new failover log branch in each active, so unchanged branches prove a clean stop.
// The sums of seqnos can't prove a clean stop: they can only reveal that the engine was given older
// files afterwards.
type branchSummary struct {
	// Branches is the sum of the actives' branch UUIDs, Seqnos the sum of all high seqnos, and
	// OnDisk that of all persisted seqnos.
	Branches uint64 `json:"branches"`
	Seqnos   uint64 `json:"seqnos"`
	OnDisk   uint64 `json:"on_disk,omitempty"`
	// AllBranches is the sum of the branch UUIDs of all copies, whatever their states.
	AllBranches uint64 `json:"all_branches,omitempty"`
	// Written is the sum of the actives' high seqnos, and Saved the sum of their persisted seqnos.
	// Started is the value that Written had at the engine's last start.
	Written uint64 `json:"written,omitempty"`
	Saved   uint64 `json:"saved,omitempty"`
	Started uint64 `json:"started,omitempty"`
	Sample  Branch `json:"sample,omitzero"`
	// Branched is how much Branches has changed since the engine's last start.
	Branched uint64 `json:"branched,omitempty"`
	// Addr is the node's address. If the address has changed, the files may have been copied, and
	// the old engine may have kept running after they were.
	Addr string `json:"addr,omitempty"`
}

// Branch is an entry in the failover log of a copy. If a restarted node lacks the entry, its files
// have been replaced, regardless of their seqnos.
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

// hasSwappedSince reports whether the node has the same copies on the same branches as in was, but
// other actives. Takeovers begin no branch, so that proves a clean stop even if the manager died
// before it could record them. A crash would have given each of these actives a new branch.
func (s branchSummary) hasSwappedSince(was branchSummary) bool {
	return s.Branches != 0 && s.Branches != was.Branches && s.AllBranches == was.AllBranches
}

// next returns s updated with a later answer from the same incarnation.
func (s branchSummary) next(answer workercmd.Copies) branchSummary {
	now := traceOf(answer)
	now.Started = s.Started
	now.Sample = sampleOf(answer)
	now.Branched = s.Branched + now.Branches - s.Branches
	return now
}

// asLoaded returns the answer of a node without the changes that its actives have made before
// admitting clients.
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

// sampleOf returns the newest branch of the first active, or else of the first copy with data.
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
	// none means that the incarnation is the same.
	none restart = iota
	// clean means a restart after a clean stop.
	clean
	// unchanged means that the stop was clean, and that the engine has the same data and branches
	// as at its previous start. Either nobody has written to it since, or its files were restored
	// from a copy made at that time.
	unchanged
	// unproved means that the node has no active, so that a clean stop looks like a crash. It has
	// no less data than before.
	unproved
	// killed means that a clean stop isn't proved, or that the engine was given older files.
	killed
	// stillRefusing is the fallback for an incarnation without an ID that has refused clients since
	// the last poll. The engine may have been killed again. But its actives have acknowledged
	// nothing meanwhile, so only the replicas on that node may have lost changes.
	stillRefusing
)

// isSameIncarnation reports whether answer comes from the incarnation that was judged last. If
// either incarnation has no ID, the only evidence is whether the node admits clients: if it does,
// some manager has already judged its incarnation.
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

// detectRestart finds out whether and how a node's engine was restarted, and records its
// incarnation and trace.
func (t *Tracker) detectRestart(name string, answer workercmd.Copies) (found restart) {
	was, before := t.traces[name], t.incarnations[name]
	summary, loaded := was.next(answer), traceOf(asLoaded(answer))
	swapped := summary.hasSwappedSince(was)
	noLess := loaded.Seqnos >= was.Seqnos && (swapped || loaded.Written >= was.Written)
	switch {
	case t.isSameIncarnation(name, answer), before.Emptied:
	case was.Addr != "" && summary.Addr != was.Addr:
		found = killed
	case noLess && t.HasRefused(name): // it had nothing but its files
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

// mayBeCrash reports whether an incarnation that may have served clients has ended without proof of
// a clean stop.
func (r restart) mayBeCrash() bool { return r == killed || r == unproved }

// setTrace sets a node's trace. It marks the tracker as dirty if the previous trace would make the
// next manager misjudge a restart.
func (t *Tracker) setTrace(name string, now branchSummary) {
	was := t.traces[name]
	firstWrite := was.Written == was.Started && now.Written != now.Started
	shrunk := now.Seqnos < was.Seqnos || now.OnDisk < was.OnDisk
	t.dirty = t.dirty || now.Branches != was.Branches || now.Addr != was.Addr || firstWrite || shrunk ||
		now.Started != was.Started || now.Branched != was.Branched || now.AllBranches != was.AllBranches
	t.traces[name] = now
}

// refreshTraces updates the traces of admitted incarnations between the janitor's runs. Otherwise a
// clean stop during or just after a rebalance would look like a crash.
func (t *Tracker) refreshTraces(p *poll) {
	for name, answer := range p.Answers {
		if answer.Admits && answer.Load != "" && answer.Load == t.incarnations[name].ID && !p.At.Before(t.latest(name).at) {
			t.setTrace(name, t.traces[name].next(answer))
		}
	}
}

// Admitting records that the node's incarnation may admit clients. It must be called before the
// node is ordered to admit them.
func (t *Tracker) Admitting(name string) {
	was := t.incarnations[name]
	t.incarnations[name], t.dirty = incarnation{ID: was.ID, Admitted: true, Refused: was.Refused}, t.dirty || !was.Admitted
}

// Emptied records that a flush has emptied the copies of a node that refuses clients.
func (t *Tracker) Emptied(name string) {
	t.incarnations[name], t.dirty = incarnation{Emptied: true}, true
}

// successorForgot reports whether a vbucket's [SoleSuccessor] may have acknowledged writes and then
// lost them. No copy in the chain has those writes.
func (p *poll) successorForgot(c member) bool {
	return p.restarts[p.Successors[c.VB]].mayBeCrash() && !p.serves(c.VB, c.active)
}

// hasOlderFiles reports whether a node now has less data than it had persisted earlier.
func (t *Tracker) hasOlderFiles(name string, answer workercmd.Copies) bool {
	summary := traceOf(answer)
	was := t.traces[name]
	n := t.node(name)
	answer = asLoaded(answer)
	if t.wasNeverAdmitted(name) { // the janitor may have demoted its actives since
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

// Suspects returns the restarted nodes that may have been given older files, for [Poll].Newest. Ask
// the nodes in aged for the time of their newest change, and those in branches whether their
// failover log contains the given branch.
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
		// An incarnation that has refused admission couldn't write its branch to disk.
		if vbCopy, has := answer.Copies[sample.VB]; has && sample.UUID != 0 && sample.UUID != vbCopy.UUID && !t.HasRefused(name) {
			branches[name] = sample
		}
	}
	return aged, branches
}

// diskLag is how far a disk usually lags behind.
const diskLag = 10 * time.Second

// backdate moves a node's in-sync time back to newest, the time of the newest change in its files.
// After a restart, engine 8.0 may report its start time instead, so older files that claim a recent
// change are treated as being of unknown age.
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

// inSyncUntil returns the time up to which a node's copies have every acknowledged change, even
// after a crash. A single time applies to all of the node's vbuckets.
func (t *Tracker) inSyncUntil(name string) time.Time {
	if until, known := t.savedUntil[name]; known {
		return until
	}
	return t.noted
}

// persistGoal holds the seqnos that a node must persist so that its disk has every change that was
// acknowledged before the time in the field began.
type persistGoal struct {
	began  time.Time
	seqnos map[uint16]uint64
}

// disks has an entry for each node whose in-sync copies have unpersisted changes.
type disks map[string]*disk

type disk struct {
	// unsaved holds the seqnos for the next [persistGoal]. late means that the previous goal has
	// not been reached.
	unsaved map[uint16]uint64
	late    bool
	// reopens holds the start times of gaps that have just been closed by changes that aren't on
	// disk yet, so that a crash would reopen them.
	reopens []time.Time
}

// noteUnsaved adds a copy that is in sync to disks, if it would lose something in a crash.
func (t *Tracker) noteUnsaved(p *poll, c member, disks disks) {
	vbCopy := p.copy(c.VB, c.Node)
	// The persisted seqno may be in the middle of a snapshot, so the start of a loss may be dated
	// one snapshot too late.
	saved, wanted := min(vbCopy.Complete, vbCopy.Persisted), vbCopy.HighSeqno
	if p.isStreaming(c) {
		wanted = p.copy(c.VB, c.active).HighSeqno
	}
	orphaned := c.Node != c.active && !p.serves(c.VB, c.active) // it may never have got its active's last changes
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

// advanceSavedUntil advances the time up to which the nodes that serve clients have
// everything on disk.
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
