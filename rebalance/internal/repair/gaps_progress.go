package repair

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Once a copy is found to lack changes, it is too late to find out when it fell behind. So each poll records the progress of the copies,
// and whether a node has been restarted since the last poll.

// progress is the progress of all copies on a node. Separate times for each vbucket would be no more useful.
type progress struct {
	// until is the time up to which the copies have every acknowledged change, on disk too. They can lose anything newer.
	until time.Time
	// goals has the seqnos that copies still had to write to disk when they were queried at the time next, by vbucket.
	next  time.Time
	goals map[uint16]uint64
}

// disk is what a node's copies without a gap still have to write to disk, by vbucket. late means that some of it should have been
// on disk by now, according to the last poll.
type disk struct {
	unsaved map[uint16]uint64
	late    bool
	// caughtUp has the start times of gaps that have just been closed in memory, but not yet on disk.
	caughtUp []time.Time
}

func (l *gapLook) disk(node string) *disk {
	if l.disks[node] == nil {
		l.disks[node] = &disk{unsaved: map[uint16]uint64{}}
	}
	return l.disks[node]
}

// save notes the seqno up to which a copy should be on disk, if it is not there yet.
func (l *gapLook) save(vb uint16, node string, want uint64) {
	is := l.answers[node].Copies[vb]
	saved := min(is.Complete, is.Persisted)
	if saved >= want {
		return
	}
	d := l.disk(node)
	if gap, had := l.last.of[copyKey{vb, node}]; had {
		d.caughtUp = append(d.caughtUp, gap.Since)
	}
	d.unsaved[vb] = want
	d.late = d.late || saved < min(want, l.last.progress[node].goals[vb])
}

// advance records the progress of the nodes that serve clients.
func (g *Gaps) advance(now time.Time, answers map[string]workercmd.Copies, disks map[string]*disk) {
	for node, answer := range answers {
		if !answer.Admits {
			continue
		}
		g.answers[node] = answer
		switch d := disks[node]; {
		case d == nil:
			g.progress[node] = progress{until: now, next: now}
		case len(d.caughtUp) > 0:
			g.progress[node] = progress{until: earlier(g.inSyncUntil(node), slices.MinFunc(d.caughtUp, time.Time.Compare)), next: now, goals: d.unsaved}
		case !d.late:
			g.progress[node] = progress{until: later(g.inSyncUntil(node), g.progress[node].next), next: now, goals: d.unsaved}
		}
	}
}

// inSyncUntil returns the time up to which a node's copies have every acknowledged change. For an unknown node, it is the time of the last poll.
func (g *Gaps) inSyncUntil(node string) time.Time {
	if known, ok := g.progress[node]; ok {
		return known.until
	}
	return g.noted
}

// trace shows whether an engine was stopped properly. If it was killed, it begins new branches in all its actives; if it was
// given older files, its seqnos are lower.
type trace struct {
	// Branches is the sum of the actives' branch UUIDs, Seqnos the sum of all high seqnos.
	Branches uint64 `json:"branches"`
	Seqnos   uint64 `json:"seqnos"`
	// OnDisk is the sum of all persisted seqnos.
	OnDisk uint64 `json:"on_disk,omitempty"`
	// Written is the sum of the actives' high seqnos, and Saved the sum of those on disk. Started is Written at the engine's last start.
	Written uint64 `json:"written,omitempty"`
	Saved   uint64 `json:"saved,omitempty"`
	Started uint64 `json:"started,omitempty"`
	// Sample is the newest branch of one copy. Files whose history lacks it are not the node's last ones, whatever their seqnos.
	Sample sample `json:"sample,omitzero"`
}

type sample struct {
	VB   uint16 `json:"vb"`
	UUID uint64 `json:"uuid"`
}

// sampleOf takes the first active, or else the first copy.
func sampleOf(answer workercmd.Copies) (s sample) {
	for _, vb := range lists.SortedKeys(answer.Copies) {
		if is := answer.Copies[vb]; is.State == mcbp.VBucketActive {
			return sample{vb, is.UUID}
		} else if s.UUID == 0 && is.HighSeqno > 0 {
			s = sample{vb, is.UUID}
		}
	}
	return s
}

// unproven returns the samples to look for in the histories of restarted nodes.
func (g *Gaps) unproven(answers map[string]workercmd.Copies) map[string]sample {
	samples := map[string]sample{}
	for node, answer := range answers {
		s := g.traces[node].Sample
		if is, has := answer.Copies[s.VB]; g.used && !answer.Admits && has && s.UUID != 0 && s.UUID != is.UUID {
			samples[node] = s
		}
	}
	return samples
}

func traceOf(answer workercmd.Copies) (t trace) {
	for _, is := range answer.Copies {
		t.Seqnos += is.HighSeqno
		t.OnDisk += is.Persisted
		if is.State == mcbp.VBucketActive {
			t.Branches += is.UUID
			t.Written += is.HighSeqno
			t.Saved += is.Persisted
		}
	}
	return t
}

// restart is what happened to an engine since the last poll.
type restart uint8

const (
	_ restart = iota // none
	// restartedUnseen means that it is not known what the node had before.
	restartedUnseen
	// wasKilled means that the engine was not stopped properly, or was given older files.
	wasKilled
	// cameBackUnchanged means that the engine was stopped properly, and has what it had at its last start. Either nobody has written to it
	// since, or it was given a copy of those files.
	cameBackUnchanged
)

// forgot reports whether a copy may have lost what it had confirmed.
func (l *gapLook) forgot(vb uint16, node string, chain vbmap.Chain) bool {
	damaged := func(node string) bool {
		is := l.answers[node].Copies[vb] // missing if the node has not answered
		return is.State == mcbp.VBucketMissing || l.restarts[node].forgets(is.State)
	}
	if l.restarts[node] != cameBackUnchanged || len(chain) == 1 {
		return damaged(node)
	}
	// Any later writes would be on the other copies. That only proves something if all of those have answered and are in sync.
	others := lists.Exclude(chain.Members(), node)
	return damaged(node) || len(others) == 0 || slices.ContainsFunc(others, func(other string) bool {
		return damaged(other) || l.last.of.state(copyKey{vb, other}) != inSync || l.answers[other].Copies[vb].HighSeqno > l.answers[node].Copies[vb].HighSeqno
	})
}

// forgets reports whether a copy may have lost what it had confirmed. An active is assumed complete if it is not known what it
// had before.
func (r restart) forgets(state mcbp.VBucketState) bool {
	return r == wasKilled || r == restartedUnseen && state != mcbp.VBucketActive
}

// restarts finds the nodes that were restarted since the last poll, and records the current state of all nodes.
func (g *Gaps) restarts(answers map[string]workercmd.Copies) (found map[string]restart, changed bool) {
	found = map[string]restart{}
	for node, answer := range answers {
		is := traceOf(answer)
		was, known := g.traces[node]
		properly := is.Branches > 0 && is.Branches == was.Branches && is.Seqnos >= was.Seqnos && is.Written >= was.Written
		switch {
		case answer.Admits, g.stillShut(node, is):
		case !known:
			found[node] = restartedUnseen
		case !properly || g.older(node, answer):
			found[node] = wasKilled
		case is.Written == was.Started:
			found[node] = cameBackUnchanged
		}
		if is.Started = was.Started; !answer.Admits {
			is.Started = is.Written
		}
		is.Sample = sampleOf(answer)
		changed = changed || !known || is.Branches != was.Branches || is.Started != was.Started || was.Written == was.Started && is.Written != is.Started
		g.traces[node], g.shut[node] = is, !answer.Admits
	}
	return found, changed
}

// stillShut reports whether a node that refuses clients is unchanged since the last poll, rather than restarted again with less data.
func (g *Gaps) stillShut(node string, is trace) bool {
	was := g.traces[node]
	return g.shut[node] && is.Written >= was.Written && is.Seqnos >= was.Seqnos
}

// aged returns the restarted nodes that may have been given older files: a copy has less than was on its disk before, or this
// manager does not know what was there.
func (g *Gaps) aged(answers map[string]workercmd.Copies) (nodes []string) {
	for node, answer := range answers {
		if !g.used || answer.Admits || g.shut[node] && !g.older(node, answer) {
			continue
		}
		if _, known := g.answers[node]; !known && len(answer.Copies) > 0 || g.older(node, answer) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// notOnDisk is how far a disk usually lags behind.
const notOnDisk = 10 * time.Second

// backdate is for a node that may have been given older files. newest is when the last change in them was made. Engines 8.0 say
// after a restart that this was when they started. If the files are older than at the last look, it is then unknown how old.
func (g *Gaps) backdate(node string, newest time.Time, answer workercmd.Copies) {
	if newest.After(g.progress[node].next) && g.older(node, answer) {
		newest = time.Time{}
	}
	if !newest.IsZero() {
		newest = newest.Add(-notOnDisk)
	}
	if newest.Before(g.inSyncUntil(node)) {
		g.progress[node] = progress{until: newest}
	}
}

// older reports whether a node has less than was on its disk before.
func (g *Gaps) older(node string, answer workercmd.Copies) bool {
	before, seen := g.answers[node]
	if is, was := traceOf(answer), g.traces[node]; g.shut[node] { // the janitor may have demoted its actives since
		return is.Seqnos < was.OnDisk
	} else if !seen {
		return is.Written < was.Saved || is.Seqnos < was.OnDisk
	}
	for vb, is := range answer.Copies {
		if is.HighSeqno < before.Copies[vb].Persisted {
			return true
		}
	}
	return false
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

func hasDocuments(answers map[string]workercmd.Copies) bool {
	for _, answer := range answers {
		for _, is := range answer.Copies {
			if is.HighSeqno > 0 {
				return true
			}
		}
	}
	return false
}

// allServed reports whether clients can write to every vbucket. From then on, empty copies don't prove that nothing was written.
func allServed(chains vbmap.Map, answers map[string]workercmd.Copies) bool {
	for vb, chain := range chains {
		if active := answers[chain.Active()]; !active.Admits || active.Copies[uint16(vb)].State != mcbp.VBucketActive {
			return false
		}
	}
	return true
}
