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
	// Node is set if the backup has only the diverged changes of that node's copies.
	Node   string `json:"node,omitempty"`
	Bucket string `json:"bucket"`
	// UUID distinguishes the bucket from others of the same name.
	UUID string `json:"uuid"`
	// Started is the start time of the run that finished the backup. Finished is zero until the
	// backup is finished.
	Started  time.Time `json:"started"`
	Finished time.Time `json:"finished,omitzero"`
	// Manifest names the collections that existed at the end of the backup. The documents of all
	// other collections count as dropped.
	Manifest json.RawMessage `json:"manifest,omitempty"`
	VBuckets []vbucket       `json:"vbuckets"`
	// Emptied lists, in order, the vbuckets that had lost all documents, and whose loss had not
	// been acknowledged at the end. Backups from before 0.7 lack it.
	Emptied []uint16 `json:"emptied,omitempty"`
	// TombstoneEdit identifies the last edit of the tombstone age before Started. Since 0.9.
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
	// UUID is the newest entry of the failover log. Older entries would only help to roll back part
	// of the way. They aren't kept, because after any rollback the vbucket is read again from seqno
	// 0.
	UUID  uint64 `json:"uuid,string"`
	Seqno uint64 `json:"seqno"`
	// Manifest is the highest manifest UID in the collection events that the vbucket has streamed
	// so far.
	Manifest uint64 `json:"manifest,omitempty"`
	// Map is the version of the map under which a vbucket of an ephemeral bucket was read. Since
	// 1.0.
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

// withFile returns the vbucket's entry after a stream up to end was written to f.
func (v vbucket) withFile(end position, f file) vbucket {
	v.position = end
	if f.Changes > 0 {
		v.Files = append(slices.Clip(v.Files), f)
	}
	return v
}

// fromScratch returns the index entry for a vbucket that must be read from seqno 0. That is
// necessary after every rollback, because the vbucket's earlier files can't be built on. They
// contain either changes that the cluster has lost, or deleted documents whose tombstones have been
// purged. A restore would bring those back.
func fromScratch() vbucket { return vbucket{Full: true} }

// underMap returns the index entry from which to stream a vbucket of an ephemeral bucket, given the
// version of the current map. If the map has changed since the vbucket was last read, the stream
// must start from seqno 0.
//
// The reason is that an ephemeral bucket may purge the tombstone of a durable delete at once. The
// copy that did so then refuses to continue a stream from before the purge. But a copy that was
// built later knows nothing of the purge, and would continue the stream without the deletion. A
// move doesn't show in the failover log, so only an unchanged map proves that the copy is still the
// same.
func (v vbucket) underMap(version string) vbucket {
	if v.Map != version && v.Seqno > 0 {
		v = fromScratch()
	}
	v.Map = version
	return v
}

// entry is a numbered directory of a folder.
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

// chain is a complete backup with those that it builds on, the oldest first.
type chain []entry

// chainOf returns the chain that ends with the last entry, which must not be unfinished.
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
	// superseded means that a later backup has read the vbucket in full. Every change in this file
	// then counts as a deletion of its key: see [changesSince].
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
	// unfinished is an interrupted backup that follows base, or nil.
	unfinished *index
	full       bool
	fullAfter  time.Duration
}

// plan returns the initial index of the next backup. If the index has an ID, it continues the
// unfinished backup. A continued backup keeps its files, but streams every vbucket again from the
// saved position, so that it contains all writes up to now.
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

// obsoleteBackups chooses which backups of the bucket identified by uuid to delete. The argument
// keep is how many intact full backups to retain, counting from the newest. The result old has all
// backups that are older than those. It is sorted newest first, so that an interrupted deletion
// leaves no increment without its base.
//
// The result foreign lists the backups that are not known to belong to the bucket, and so must be
// kept. The function intact is only called if its result matters.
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
