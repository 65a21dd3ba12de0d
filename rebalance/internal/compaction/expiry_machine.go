package compaction

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
)

// This file decides when to compact files in order to get rid of expired documents. With full
// eviction, an expired document that isn't in memory counts as live data until a compaction of its
// active copy finds it. No statistic shows how many such documents there are. But the vbuckets of a
// bucket are much alike, so one file at a time is compacted as a sample. If the sample's live data
// shrinks by at least the compaction threshold, the node's other actives are compacted too.
//
// Those compactions delete the expired documents from all copies. That leaves the files fragmented,
// so the ordinary compactions then free the space.

const (
	// sampleInterval is the minimum time between two trial compactions (samples) of a bucket on a
	// node.
	sampleInterval = 5 * time.Minute
	// sampleRate limits the average cost of the trial compactions that look for expired documents,
	// in bytes of live data per second. After a large file, the next trial is delayed accordingly.
	sampleRate = 256 << 10
)

// expiryMachine chooses which of a bucket's files on one node to compact in order to get rid of
// expired documents. It compacts the file of one active vbucket as a trial. If that removes enough
// data, it compacts the files of the other active vbuckets too.
type expiryMachine struct {
	// vb is the vbucket that was last compacted as a sample, and data is the size of its live data
	// beforehand. The size is 0 if there is no sample to evaluate.
	vb   uint16
	data uint64
	// due is the time for the next sample.
	due time.Time
}

// choose returns the files to compact now. actives must be sorted.
func (m *expiryMachine) choose(files map[uint16]kv.FileSize, actives []uint16, threshold int, now time.Time) []uint16 {
	candidates := slices.DeleteFunc(slices.Clone(actives), func(vb uint16) bool { return files[vb].Data < minFileSize })
	sample, exists := files[m.vb]
	switch {
	case m.due.IsZero():
		m.due = now.Add(sampleInterval)
	case exists && isFragmented(kv.FileSize{File: m.data, Data: sample.Data}, threshold):
		m.data = 0
		return candidates
	case !now.Before(m.due) && len(candidates) > 0:
		next := slices.IndexFunc(candidates, func(vb uint16) bool { return vb > m.vb })
		m.vb = candidates[max(next, 0)]
		m.data = files[m.vb].Data
		m.due = now.Add(max(sampleInterval, time.Duration(m.data/sampleRate)*time.Second))
		return []uint16{m.vb}
	}
	return nil
}
