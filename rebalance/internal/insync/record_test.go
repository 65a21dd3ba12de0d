package insync

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Managers wrote these records in epoch 7, half a minute after n0 was killed. Don't adapt them to a
// change: clusters have such records.
func TestExclusionRecordedByOlderReleaseIsNotTrusted(t *testing.T) {
	full, short := vbmap.Chain{"n2", "n1", "n0"}, vbmap.Chain{"n2", "n1", vbmap.Undefined}
	for name, c := range map[string]struct {
		record string
		epoch  uint64
		chain  vbmap.Chain
		safe   bool
		reason string
	}{
		"n0 is excluded":                      {"excluded.json", 7, full, true, ""},
		"an older release has led since":      {"excluded.json", 8, full, false, ""},
		"0.5 has excluded n0":                 {"0.5.json", 7, full, false, ""},
		"0.4 has sealed n0":                   {"0.4.json", 7, full, false, ""},
		"n0 is out of the chain":              {"excluded.json", 7, short, true, ""},
		"n0 has yet to be proved out":         {"departed.json", 7, short, false, "n0 may have confirmed"},
		"0.5 has failed over n0":              {"0.5.json", 7, short, false, "an older release"},
		"an older release may have done that": {"excluded.json", 8, short, false, "an older release"},
	} {
		t.Run(name, func(t *testing.T) {
			stored, err := os.ReadFile(filepath.Join("testdata", "records", c.record))
			require.NoError(t, err)
			var r record
			require.NoError(t, json.Unmarshal(stored, &r))
			doc := store.BucketDoc{Name: "orders", UUID: r.UUID, Epoch: c.epoch, Map: vbmap.Map{c.chain}}
			tracker, err := Load(doc, stored)
			require.NoError(t, err)
			tracker.CheckEpoch(doc)
			losses := tracker.WithoutNodes([]string{"n2", "n0"}, doc.Map, func(node string) bool { return node == "n1" })
			require.Equal(t, c.safe, len(losses) == 0)
			for _, loss := range losses {
				assert.Contains(t, loss.String(), c.reason)
				assert.Equal(t, c.reason == "", loss.Reason == "")
			}
		})
	}
}

// Otherwise the next manager would take the epoch for that of an older release.
func TestEpochClaimIsStoredWhenNextManagerNeedsIt(t *testing.T) {
	for chain, matters := range map[*vbmap.Chain]bool{{"n0", "n1", "n2"}: false, {"n0", "n1", vbmap.Undefined}: true} {
		tracker := New()
		tracker.tracking = true
		tracker.BeforeClaim(3, vbmap.Map{*chain})
		stored, err := tracker.TakeRecord("u")
		require.NoError(t, err)
		assert.Equal(t, matters, stored != nil, "%v", *chain)
	}
}
