package compaction

import (
	"cmp"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
)

// machine decides which files are compacted, and when: those with the most unused space first, and
// a few at a time per node.
type machine struct {
	// threshold is the percentage of a file that must be unused before it is compacted. perNode
	// limits the concurrent compactions on each node.
	threshold, perNode int

	waves map[bucketOnNode]*wave
	// free is the free disk space for each bucket and node, where it has been reported.
	free map[bucketOnNode]uint64
	// failed are the files that could not be compacted last time. They are tried last.
	failed map[compactFile]bool
	// lastTicket is the highest queue number handed out so far: see [wave.ticket].
	lastTicket int
}

// bucketOnNode is a bucket on a node.
type bucketOnNode struct{ Bucket, Node string }

// wave is a batch of files, of one bucket on one node, that are worth compacting.
type wave struct {
	waiting []uint16
	running map[uint16]bool
	files   map[uint16]kv.FileSize
	// unused is the unused space in all the files, and largest the most room that the compaction of
	// one of them needs.
	unused, largest uint64
	// failures counts the files that could not be compacted.
	failures int
	// ticket is this batch's place in the queue for a free compaction slot, where the lowest number
	// is first. Whenever one of the batch's files is done, the batch gets a new ticket, and so goes
	// to the back.
	ticket int
}

// maxFailures is how many compactions may fail in one batch of files (a [wave]) before the batch's
// remaining files are skipped.
const maxFailures = 3

// minFileSize is the size in bytes below which compaction is not worth it.
const minFileSize = 128 << 10

// effect is an action that a [machine] asks its process to carry out.
type effect interface{ isEffect() }

type (
	// compactFile makes a node compact a file. The result is reported to
	// machine.handleCompactionEnd.
	compactFile struct {
		bucketOnNode
		VB uint16
	}
	// noRoom means that a file isn't compacted, because there is too little disk space for the new
	// file that a compaction writes.
	noRoom struct{ compactFile }
	// waveEnded means that the compactions of a bucket on a node have ended.
	waveEnded struct{ bucketOnNode }
)

func (compactFile) isEffect() {}
func (noRoom) isEffect()      {}
func (waveEnded) isEffect()   {}

func newMachine(threshold, perNode int) *machine {
	return &machine{threshold: threshold, perNode: perNode, waves: map[bucketOnNode]*wave{}, failed: map[compactFile]bool{}}
}

// isFragmented reports whether a file is worth compacting.
func isFragmented(f kv.FileSize, threshold int) bool {
	return f.File >= minFileSize && f.Data < f.File && (f.File-f.Data)*100 >= f.File*uint64(threshold)
}

// roomFor is the disk space that the compaction of a file needs: its live data is copied, and
// clients keep writing meanwhile.
func roomFor(f kv.FileSize) uint64 { return 2 * f.Data }

// spareRoom is how many times a node's free disk space must exceed the unused space in its files
// for their compaction to be put off. The unused space includes what the files have grown by since
// the last check, so the disk won't fill before the next.
const spareRoom = 4

// canWait reports whether a bucket on a node is known to have enough disk space to go without
// compactions until the next check.
func (m *machine) canWait(at bucketOnNode) bool {
	var unused, largest uint64
	for other, wave := range m.waves {
		if other.Node == at.Node {
			unused, largest = unused+wave.unused, max(largest, wave.largest)
		}
	}
	return m.free[at] > spareRoom*unused+largest
}

// isIdle reports whether the given bucket has no compactions running or waiting on the given node.
func (m *machine) isIdle(at bucketOnNode) bool { return m.waves[at] == nil }

// handleFilesListed takes the file sizes of a bucket on a node, and starts a batch of compactions
// (a [wave]) for the fragmented files. It does nothing if a batch is still running there. The
// argument threshold is the bucket's own threshold, or 0. The last argument lists vbuckets to
// compact even if their files aren't fragmented.
func (m *machine) handleFilesListed(at bucketOnNode, files map[uint16]kv.FileSize, threshold int, also ...uint16) []effect {
	if !m.isIdle(at) {
		return nil
	}
	wave := &wave{running: map[uint16]bool{}, files: files, ticket: m.nextTicket()}
	for vb, size := range files {
		wave.unused, wave.largest = wave.unused+size.File-min(size.Data, size.File), max(wave.largest, roomFor(size))
		if isFragmented(size, cmp.Or(threshold, m.threshold)) || slices.Contains(also, vb) {
			wave.waiting = append(wave.waiting, vb)
		}
	}
	if len(wave.waiting) == 0 {
		return nil
	}
	slices.SortFunc(wave.waiting, func(a, b uint16) int {
		failedA, failedB := m.failed[compactFile{at, a}], m.failed[compactFile{at, b}]
		if failedA != failedB {
			return map[bool]int{true: 1, false: -1}[failedA]
		}
		return cmp.Or(cmp.Compare(files[b].File-files[b].Data, files[a].File-files[a].Data), cmp.Compare(a, b))
	})
	m.waves[at] = wave
	return m.advance(at.Node)
}

// handleCompactionEnd handles the end of a compaction.
func (m *machine) handleCompactionEnd(f compactFile, failed bool) []effect {
	wave := m.waves[f.bucketOnNode]
	wave.ticket = m.nextTicket()
	delete(wave.running, f.VB)
	delete(m.failed, f)
	if failed {
		m.failed[f] = true
		wave.failures++
		if wave.failures >= maxFailures {
			wave.waiting = nil
		}
	}
	return m.advance(f.Node)
}

func (m *machine) nextTicket() int {
	m.lastTicket++
	return m.lastTicket
}

// advance starts as many compactions as the node's limit allows. Each free slot goes to the bucket
// with the fewest running compactions. If there is a tie, it goes to the bucket that has waited
// longest.
func (m *machine) advance(node string) (effects []effect) {
	var here []bucketOnNode
	running, reserved := 0, uint64(0)
	for at, wave := range m.waves {
		if at.Node == node {
			here = append(here, at)
			running += len(wave.running)
			for vb := range wave.running {
				reserved += roomFor(wave.files[vb])
			}
		}
	}
	slices.SortFunc(here, func(a, b bucketOnNode) int { return cmp.Compare(a.Bucket, b.Bucket) })
	for running < m.perNode {
		ready := slices.DeleteFunc(slices.Clone(here), func(at bucketOnNode) bool { return len(m.waves[at].waiting) == 0 })
		if len(ready) == 0 {
			break
		}
		at := slices.MinFunc(ready, func(a, b bucketOnNode) int {
			return cmp.Or(len(m.waves[a].running)-len(m.waves[b].running), m.waves[a].ticket-m.waves[b].ticket)
		})
		wave := m.waves[at]
		vb := wave.waiting[0]
		needs := roomFor(wave.files[vb])
		free, known := m.free[at]
		if known && needs <= free && reserved+needs > free {
			break // the others wait too, or smaller files would always take the room
		}
		wave.waiting = wave.waiting[1:]
		if known && needs > free {
			effects = append(effects, noRoom{compactFile{at, vb}})
			continue
		}
		wave.running[vb] = true
		running++
		reserved += needs
		effects = append(effects, compactFile{at, vb})
	}
	for _, at := range here {
		if wave := m.waves[at]; len(wave.waiting)+len(wave.running) == 0 {
			delete(m.waves, at)
			effects = append(effects, waveEnded{at})
		}
	}
	return effects
}
