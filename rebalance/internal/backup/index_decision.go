package backup

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// index describes one backup. Its JSON is part of the file format.
type index struct {
	// ID is random. Parent is the ID of the previous backup, if this one is incremental.
	ID     string `json:"id"`
	Parent string `json:"parent,omitempty"`
	// Node is empty for a backup of a whole bucket. In a backup made by [SaveDiverged], it names
	// the node that the changes were saved from.
	Node   string `json:"node,omitempty"`
	Bucket string `json:"bucket"`
	// UUID distinguishes the bucket from others of the same name.
	UUID string `json:"uuid"`
	// Started is when the latest attempt at this backup began; resuming an interrupted backup
	// updates it. Finished is zero until the backup is complete.
	Started  time.Time `json:"started"`
	Finished time.Time `json:"finished,omitzero"`
	// Manifest names the collections that existed at the end of the backup. The documents of all
	// other collections count as dropped.
	Manifest json.RawMessage `json:"manifest,omitempty"`
	VBuckets []vbucket       `json:"vbuckets"`
	// Emptied lists, in ascending order, the vbuckets that had lost all their documents when the
	// backup finished. It omits losses that an operator had acknowledged. The oldest backups lack
	// this field.
	Emptied []uint16 `json:"emptied,omitempty"`
	// TombstoneEdit is a token that changes whenever somebody edits how long the bucket keeps
	// tombstones. This is its value when the backup started.
	TombstoneEdit string `json:"tombstone_edit,omitempty"`
}

// vbucket is a backup's entry for one vbucket.
type vbucket struct {
	position
	// Full means that a restore ignores this vbucket's files in earlier backups.
	Full  bool   `json:"full,omitempty"`
	Files []file `json:"files,omitempty"`
}

// position is the end of a snapshot, from which the next stream can continue.
type position struct {
	// UUID is that of the newest entry in the vbucket's failover log. The older entries aren't
	// kept. They would allow a partial rollback, but after any rollback a backup reads the vbucket
	// again from seqno 0.
	UUID  uint64 `json:"uuid,string"`
	Seqno uint64 `json:"seqno"`
	// Manifest is the UID of the newest collections manifest that the vbucket's streams have
	// mentioned so far.
	Manifest uint64 `json:"manifest,omitempty"`
	// Map is the version of the bucket's vbucket map when this position was reached. It is only set
	// for ephemeral buckets, whose streams can't safely resume after a vbucket move: see
	// [vbucket.underMap].
	Map string `json:"map,omitempty"`
}

// file describes a file with the changes that one stream of a vbucket has delivered.
type file struct {
	// After is the seqno from which the stream was requested, so the file only has later changes.
	After   uint64 `json:"after"`
	Changes int    `json:"changes"`
	Bytes   int64  `json:"bytes"`
	SHA256  string `json:"sha256"`
}

// identity has the properties that an incremental backup must share with its parent.
type identity struct {
	uuid     string
	vbuckets int
}

func (x *index) identity() identity { return identity{x.UUID, len(x.VBuckets)} }

// request returns a stream request for everything that the active has acknowledged since p. The
// node ends the stream at the end of a snapshot.
func (p position) request(vb uint16) mcbp.StreamRequest {
	return mcbp.StreamRequest{
		VBucket: vb, Flags: mcbp.StreamFlagToLatest | mcbp.StreamFlagActiveOnly, End: mcbp.EndSeqnoForever,
		VBUUID: p.UUID, Start: p.Seqno, SnapStart: p.Seqno, SnapEnd: p.Seqno,
	}
}

// advance moves the position past a frame of a stream, and reports whether the frame is a change of
// a document.
func (p *position) advance(f mcbp.Frame) (isChange bool, err error) {
	switch f.Opcode() {
	case mcbp.OpDCPStreamReq:
		answer, err := mcbp.ParseStreamRequestAnswer(f)
		if len(answer.Log) > 0 {
			p.UUID = answer.Log[0].UUID
		}
		return false, err
	case mcbp.OpDCPMutation, mcbp.OpDCPDeletion, mcbp.OpDCPExpiration:
		c, err := parseChange(f)
		p.Seqno = c.seqno
		return true, err
	case mcbp.OpDCPSystemEvent:
		event, err := mcbp.ParseSystemEvent(f)
		if err == nil {
			packed, _ := event.Packed() // no other encoding was negotiated
			p.Seqno, p.Manifest = event.BySeqno, max(p.Manifest, packed.Manifest)
		}
		return false, err
	case mcbp.OpDCPSeqnoAdvanced:
		m, err := mcbp.ParseSeqnoMessage(f)
		p.Seqno = m.Seqno
		return false, err
	}
	return false, nil
}

// withFile returns the vbucket's index entry, updated for a stream that was saved in the given file
// and ended at the given position. A file without changes isn't listed.
func (v vbucket) withFile(end position, f file) vbucket {
	v.position = end
	if f.Changes > 0 {
		v.Files = append(slices.Clip(v.Files), f)
	}
	return v
}

// fromScratch returns an index entry that makes the backup read a vbucket from seqno 0, and makes a
// restore ignore the vbucket's earlier files.
//
// That is necessary after every rollback. The earlier files contain either changes that the cluster
// has since lost, or documents that were deleted and whose tombstones have been purged. A restore
// would bring those back.
func fromScratch() vbucket { return vbucket{Full: true} }

// underMap returns the index entry from which to continue streaming a vbucket of an ephemeral
// bucket, given the current version of the bucket's map. If the map has changed since the vbucket
// was last read, the entry starts over from seqno 0.
//
// Otherwise the backup could miss a deletion. An ephemeral bucket may purge the tombstone of a
// durable delete at once. The copy that purged it refuses to continue an older stream, which is
// safe. But if the vbucket has moved since, the new copy knows nothing of the purge, and continues
// the stream without the deletion. Moves don't show in the failover log, so any change to the map
// has to count as one.
func (v vbucket) underMap(version string) vbucket {
	if v.Map != version && v.Seqno > 0 {
		v = fromScratch()
	}
	v.Map = version
	return v
}

// entry is one backup in a backup folder, which has a numbered directory for each.
type entry struct {
	number int
	dir    string
	// index is nil if it can't be read (see err), or if the backup was interrupted
	// before it wrote one.
	index *index
	err   error
}

func (e entry) complete() bool { return e.index != nil && !e.index.Finished.IsZero() }

func (e entry) isUnfinished() bool { return e.err == nil && !e.complete() }

func dirOf(folder string, number int) string {
	return filepath.Join(folder, fmt.Sprintf("%06d", number))
}

func pathOf(dir string, vb, part int) string {
	return filepath.Join(dir, fmt.Sprintf("%d.%d.zst", vb, part))
}

// chain is the sequence of backups that a restore needs: a full backup, followed by the incremental
// backups that build on it, oldest first. All of them are complete.
type chain []entry

// chainOf returns the [chain] of backups needed to restore the last backup in the list. That backup
// must be finished.
func chainOf(entries []entry) (chain, error) {
	for at := len(entries) - 1; ; at-- {
		e := entries[at]
		if e.err != nil {
			return nil, e.err
		}
		if e.index.Parent == "" {
			return entries[at:], nil
		}
		parent := dirOf(filepath.Dir(e.dir), e.number-1)
		if at == 0 || entries[at-1].number != e.number-1 || entries[at-1].isUnfinished() {
			return nil, &damageError{parent, fmt.Sprintf("is missing, and backup %d builds on it", e.number)}
		}
		if x := entries[at-1].index; x != nil && (x.ID != e.index.Parent || x.identity() != e.index.identity()) {
			return nil, &damageError{parent, fmt.Sprintf("is not the backup that backup %d builds on", e.number)}
		}
	}
}

func (c chain) newest() entry { return c[len(c)-1] }

// locatedFile is a file and its path.
type locatedFile struct {
	file
	path string
	// superseded means that a later backup has read the whole vbucket again, which makes this file
	// obsolete. A [catchUp] deletes the file's keys, except those that a newer file contains. See
	// [changesSince].
	superseded bool
}

func changesIn(files []locatedFile) (count int) {
	for _, f := range files {
		count += f.Changes
	}
	return count
}

// files returns the files that make up a vbucket, the oldest first.
func (c chain) files(vb int) (files []locatedFile) {
	for _, e := range c {
		v := e.index.VBuckets[vb]
		if v.Full {
			files = nil
		}
		for part, f := range v.Files {
			files = append(files, locatedFile{file: f, path: pathOf(e.dir, vb, part)})
		}
	}
	return files
}

func (c chain) vbuckets() []sourceVBucket {
	all := make([]sourceVBucket, len(c.newest().index.VBuckets))
	for vb := range all {
		all[vb] = sourceVBucket{vb, c.files(vb)}
	}
	return all
}

func (c chain) allFiles() (files []locatedFile) {
	for vb := range c.newest().index.VBuckets {
		files = append(files, c.files(vb)...)
	}
	return files
}

// planInputs has the inputs for planning the next backup.
type planInputs struct {
	bucket identity
	now    time.Time
	// base is the newest complete backup; nil if there is none, or if it is damaged.
	base chain
	// unfinished is the index of an interrupted backup that is newer than the last complete one, or
	// nil.
	unfinished *index
	full       bool
	fullAfter  time.Duration
}

// plan returns the index with which the next backup starts. If an interrupted backup can be
// continued, plan returns that backup's index, which the caller can recognise because it already
// has an ID.
//
// A continued backup keeps the files that it has. It still streams every vbucket from its saved
// position, so that it includes the writes made since the interruption.
func (pi planInputs) plan() index {
	incremental := pi.base != nil && !pi.full && pi.base.newest().index.identity() == pi.bucket
	if incremental && pi.fullAfter > 0 {
		age := pi.now.Sub(pi.base[0].index.Started)
		incremental = age >= 0 && age < pi.fullAfter // a date in the future says nothing about the age
	}
	if u := pi.unfinished; u != nil && u.identity() == pi.bucket &&
		(u.Parent == "" || (incremental && u.Parent == pi.base.newest().index.ID)) {
		return *u
	}
	x := index{UUID: pi.bucket.uuid, VBuckets: slices.Repeat([]vbucket{fromScratch()}, pi.bucket.vbuckets)}
	if incremental {
		parent := pi.base.newest().index
		x.Parent = parent.ID
		for vb, v := range parent.VBuckets {
			x.VBuckets[vb] = vbucket{position: v.position}
		}
	}
	return x
}

// obsoleteBackups returns the backups to delete so that the given number of intact full backups
// remain for the bucket with the given UUID. These are all of the bucket's backups from before the
// oldest full backup that remains. They are sorted newest first, so that an interrupted deletion
// never leaves an incremental backup without its base.
//
// It also returns the numbers of the backups that aren't known to belong to this bucket, and so
// must never be deleted. It only calls the function that checks whether a backup is intact if the
// answer matters.
func obsoleteBackups(entries []entry, uuid string, keep int, intact func(entry) bool) (old []entry, foreign []int) {
	var fulls []int // positions in own, the newest first
	var own []entry
	for _, e := range slices.Backward(entries) {
		switch {
		case e.index == nil || e.index.UUID != uuid:
			foreign = slices.Insert(foreign, 0, e.number)
			continue
		case e.complete() && e.index.Parent == "":
			fulls = append(fulls, len(own))
		}
		own = append(own, e)
	}
	if len(fulls) < keep || fulls[keep-1] == len(own)-1 {
		return nil, foreign
	}
	for _, at := range fulls {
		if !intact(own[at]) {
			continue
		}
		keep--
		if keep == 0 {
			return own[at+1:], foreign
		}
	}
	return nil, foreign
}

// damageError reports a damaged file.
type damageError struct{ path, why string }

func (e *damageError) Error() string { return e.path + " " + e.why }
