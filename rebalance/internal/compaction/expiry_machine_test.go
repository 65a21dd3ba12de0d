package compaction

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestSamplesFindExpiredDocuments(t *testing.T) {
	for name, c := range map[string]struct {
		evictsKeys    bool
		size, expired uint64
		want          map[int][]uint16 // by minute
	}{
		"all keys are in memory": {false, 10 * mib, 10 * mib, map[int][]uint16{}},
		"all have expired":       {true, 10 * mib, 10 * mib, map[int][]uint16{5: {1}, 6: {0, 3}}},
		"few have expired":       {true, 10 * mib, mib, map[int][]uint16{5: {1}, 10: {3}, 15: {0}, 20: {1}}},
		"large files":            {true, 225 * mib, 0, map[int][]uint16{5: {1}, 20: {3}}},
	} {
		withEngine(t, &slowEngine{}, func(t *testing.T, p *process) {
			p.EvictsKeys = func(string, string) bool { return c.evictsKeys }
			full := kv.FileSize{File: c.size, Data: c.size}
			f := found{
				at: onlyFile.bucketOnNode, files: map[uint16]kv.FileSize{0: full, 1: full, 2: full, 3: full},
				chains: vbmap.Map{{"n0"}, {"n0"}, {"n1", "n0"}, {"n0"}},
			}
			got := map[int][]uint16{}
			for minute := range 22 {
				for _, vb := range p.chooseForExpiry(f) {
					got[minute] = append(got[minute], vb)
					f.files[vb] = kv.FileSize{File: c.size, Data: c.size - c.expired}
				}
				actortest.Elapse(time.Minute)
			}
			assert.Equal(t, c.want, got, name)
		})
	}
}

func TestASampleIsCompactedWithoutFragmentation(t *testing.T) {
	effects := newMachine(30, 3).handleFilesListed(onlyFile.bucketOnNode, map[uint16]kv.FileSize{0: file(0), 1: file(0)}, 0, 1)
	assert.Equal(t, compactionOf("orders", "n0", 1), effects)
}
