package planner

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/capacity"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestWhichCopiesAreTransferredAsFiles(t *testing.T) {
	const gib = 1 << 30
	free := func(bytes uint64) capacity.Node {
		return capacity.Node{Usage: health.Usage{Disk: health.Disk{Free: &bytes}}}
	}
	active := func(s capacity.Size) func(*fileFacts) { return func(f *fileFacts) { f.has["n0"].Copies[0] = s } }
	for name, test := range map[string]struct {
		change func(*fileFacts)
		// active and replica are why the new copies on n1 and n2 don't get files.
		active, replica string
	}{
		"a quarter is in memory": {func(*fileFacts) {}, "", ""},
		"more is in memory":      {active(capacity.Size{Items: 100, NonResident: 74, FileBytes: 1000}), "more than a quarter", ""},
		"the largest file":       {active(capacity.Size{Items: 1, NonResident: 1, FileBytes: gib / 2}), "", ""},
		"a larger file": {
			active(capacity.Size{Items: 1, NonResident: 1, FileBytes: gib/2 + 1}), "larger than 512 MiB", "larger than 512 MiB",
		},
		"no documents": {active(capacity.Size{}), "empty", "empty"},
		"value eviction": {
			func(f *fileFacts) { f.eviction = cluster.ValueEviction }, "files need full_eviction", "files need full_eviction",
		},
		"an unreadable store": {
			func(f *fileFacts) { f.unread = errors.New("no store") }, "could not be read: no store", "could not be read: no store",
		},
		"an old source":          {func(f *fileFacts) { f.support["n0"] = enginecmd.FileSupport{NoFiles: "old"} }, "n0: old", "n0: old"},
		"a source with 1 thread": {func(f *fileFacts) { f.support["n0"] = enginecmd.FileSupport{NoDownloads: "threads"} }, "", ""},
		"a target with 1 thread": {
			func(f *fileFacts) { f.support["n2"] = enginecmd.FileSupport{NoDownloads: "threads"} }, "", "n2: threads",
		},
		"a silent source": {func(f *fileFacts) { delete(f.has, "n0") }, "n0 has not reported", "n0 has not reported"},
		"a silent target": {func(f *fileFacts) { delete(f.has, "n1") }, "n1 has not reported", ""},
		"an unknown disk": {func(f *fileFacts) { f.has["n1"] = capacity.Node{} }, "nodes[].disk", ""},
		"a small disk":    {func(f *fileFacts) { f.has["n1"] = free(1999) }, "more than half", ""},
		"an earlier copy": {func(f *fileFacts) { f.has["n2"] = f.has["n0"] }, "", "earlier copy"},
	} {
		t.Run(name, func(t *testing.T) {
			facts := fileFacts{eviction: cluster.FullEviction, support: map[string]enginecmd.FileSupport{}, has: map[string]capacity.Node{
				"n0": {Copies: map[uint16]capacity.Size{0: {Items: 100, NonResident: 75, FileBytes: 1000}}},
				"n1": free(gib + 2), "n2": free(gib + 2),
			}}
			test.change(&facts)
			plans, err := Moves(vbmap.Map{{"n0", "n3", "n4"}}, vbmap.Map{{"n1", "n2", "n3"}})
			require.NoError(t, err)
			facts.choose(plans)
			assert.Len(t, plans[0].Files, 2-len(plans[0].NoFiles), "n3 has a copy, and is in neither")
			for node, why := range map[string]string{"n1": test.active, "n2": test.replica} {
				if why == "" {
					assert.Contains(t, plans[0].Files, node)
				} else {
					assert.Contains(t, plans[0].NoFiles[node], why)
				}
			}
		})
	}
}
