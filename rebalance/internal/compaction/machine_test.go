package compaction

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
)

const mib = 1 << 20

// file returns a file with the given percentage of unused space.
func file(unused uint64) kv.FileSize {
	return kv.FileSize{File: 10 * mib, Data: 10 * mib * (100 - unused) / 100}
}

func compactionOf(bucket, node string, vbs ...uint16) (effects []effect) {
	for _, vb := range vbs {
		effects = append(effects, compactFile{bucketOnNode{bucket, node}, vb})
	}
	return effects
}

func TestMostFragmentedFilesAreCompactedFirstWithLimitedConcurrency(t *testing.T) {
	m := newMachine(30, 2)
	at := bucketOnNode{"orders", "n0"}
	files := map[uint16]kv.FileSize{
		0: file(29), 1: file(30), 2: file(90), 3: file(50), 4: {File: 1000, Data: 1}, 5: {File: 5 * mib, Data: 6 * mib},
	}
	assert.Equal(t, compactionOf("orders", "n0", 2, 3), m.handleFilesListed(at, files, 0))
	assert.Empty(t, m.handleFilesListed(at, files, 0), "a wave is running")
	assert.Empty(t, m.handleFilesListed(bucketOnNode{"users", "n0"}, files, 0), "the limit is per node")
	assert.Equal(t, compactionOf("users", "n1", 2, 3), m.handleFilesListed(bucketOnNode{"users", "n1"}, files, 0))

	var order []effect
	for next := compactionOf("orders", "n0", 2, 3); len(next) > 0; next = next[1:] {
		file, ok := next[0].(compactFile)
		if !ok {
			order = append(order, next[0])
			continue
		}
		next = append(next, m.handleCompactionEnd(file, false)...)
	}
	assert.ElementsMatch(t, []effect{waveEnded{at}, waveEnded{bucketOnNode{"users", "n0"}}}, order, "all come to an end")
	assert.True(t, m.isIdle(at))
}

// A node that refuses is not asked about a thousand files in a row, and one file that cannot be
// compacted doesn't block the others.
func TestAFailedCompactionIsRetriedInALaterWave(t *testing.T) {
	m := newMachine(30, 1)
	at := bucketOnNode{"orders", "n0"}
	files := map[uint16]kv.FileSize{0: file(90), 1: file(80), 2: file(70), 3: file(60)}
	assert.Equal(t, compactionOf("orders", "n0", 0), m.handleFilesListed(at, files, 0))
	assert.Equal(t, compactionOf("orders", "n0", 1), m.handleCompactionEnd(compactFile{at, 0}, true))
	assert.Equal(t, compactionOf("orders", "n0", 2), m.handleCompactionEnd(compactFile{at, 1}, true))
	assert.Equal(t, []effect{waveEnded{at}}, m.handleCompactionEnd(compactFile{at, 2}, true))
	assert.Equal(t, compactionOf("orders", "n0", 3), m.handleFilesListed(at, files, 0), "those that failed come last")
	assert.Equal(t, compactionOf("orders", "n0", 0), m.handleCompactionEnd(compactFile{at, 3}, false))
}

// A compaction that fills the disk would make the clients' writes fail.
func TestCompactionNeedsRoomForTwiceTheLiveData(t *testing.T) {
	m := newMachine(30, 3)
	at := bucketOnNode{"orders", "n0"}
	m.free = map[bucketOnNode]uint64{at: 9 * mib}
	files := map[uint16]kv.FileSize{0: file(80), 1: file(70), 2: file(40)}
	assert.Equal(t, compactionOf("orders", "n0", 0), m.handleFilesListed(at, files, 0), "there is no room for two at once")
	assert.Equal(t, append(compactionOf("orders", "n0", 1), noRoom{compactFile{at, 2}}), m.handleCompactionEnd(compactFile{at, 0}, false))
	assert.Equal(t, []effect{waveEnded{at}}, m.handleCompactionEnd(compactFile{at, 1}, false))

	m.free[at] = 0
	assert.Equal(t, []effect{noRoom{compactFile{at, 2}}, waveEnded{at}}, m.handleFilesListed(at, map[uint16]kv.FileSize{2: file(40)}, 0))
	assert.Len(t, m.handleFilesListed(bucketOnNode{"orders", "n1"}, files, 0), 3, "its free space is unknown")
}

func TestBucketsAlternate(t *testing.T) {
	for perNode := 1; perNode <= 3; perNode++ {
		m := newMachine(30, perNode)
		files := map[uint16]kv.FileSize{0: file(50), 1: file(50), 2: file(50), 3: file(50), 4: file(50)}
		buckets := []string{"a", "b", "c", "d"}
		compacted := map[string]int{}
		var effects []effect
		for range 100 {
			for _, bucket := range buckets { // clients keep all files fragmented
				effects = append(effects, m.handleFilesListed(bucketOnNode{bucket, "n0"}, files, 0)...)
			}
			if f, ok := effects[0].(compactFile); ok {
				compacted[f.Bucket]++
				effects = append(effects, m.handleCompactionEnd(f, false)...)
			}
			effects = effects[1:]
		}
		for _, bucket := range buckets {
			assert.InDelta(t, compacted["a"], compacted[bucket], float64(perNode), "%d at once: %v", perNode, compacted)
		}
	}
}

func TestSmallFilesDoNotKeepALargeOneWaitingForRoom(t *testing.T) {
	m := newMachine(30, 2)
	small, large := bucketOnNode{"a", "n0"}, bucketOnNode{"b", "n0"}
	m.free = map[bucketOnNode]uint64{small: 9 * mib, large: 9 * mib}
	m.handleFilesListed(small, map[uint16]kv.FileSize{0: file(90), 1: file(90), 2: file(90)}, 0)
	m.handleFilesListed(large, map[uint16]kv.FileSize{0: file(60)}, 0)
	assert.Empty(t, m.handleCompactionEnd(compactFile{small, 0}, false))
	assert.Equal(t, compactionOf("b", "n0", 0), m.handleCompactionEnd(compactFile{small, 1}, false))
}

func TestCompactionsOnlyWaitOnANodeWithRoomToSpare(t *testing.T) {
	at, other := bucketOnNode{"orders", "n0"}, bucketOnNode{"users", "n0"}
	files := map[uint16]kv.FileSize{0: {File: 100 << 20, Data: 10 << 20}}
	m := newMachine(30, 1)
	m.handleFilesListed(at, files, 0)
	assert.False(t, m.canWait(at), "the free space is unknown")
	m.free = map[bucketOnNode]uint64{at: 500 << 20}
	assert.True(t, m.canWait(at))
	m.handleFilesListed(other, files, 0)
	assert.False(t, m.canWait(at), "the other bucket's files grow too")
}
