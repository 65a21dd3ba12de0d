package backup_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

func (w *world) limitDefault(bucket string, seconds int) {
	w.setManifest(bucket, fmt.Sprintf(
		`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":%d}]}]}`, seconds))
}

func TestTheDefaultCollectionsLimitIsRestoredOrReported(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		limit   int
		prepare func(*world)
		warning string
	}{
		"a new bucket":  {3600, func(*world) {}, ""},
		"exempt":        {0, func(*world) {}, "maxTTL of -1 in the backup"},
		"documents":     {3600, func(w *world) { w.set("copy", 0, "own", 0) }, "has no maxTTL, but the backup has one of 3600"},
		"another limit": {3600, func(w *world) { w.limitDefault("copy", 7200) }, "7200 seconds, but the backup has one of 3600"},
		"a lower max_ttl": {3600, func(w *world) {
			edit := cluster.BucketEdit{BucketSettings: cluster.BucketSettings{MaxTTL: "1m"}, Confirm: true}
			_, err := w.cluster.EditBucket(w.Context(), "copy", edit)
			require.NoError(w, err)
		}, "has no maxTTL"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.put(0, 5, 16)
				w.limitDefault("orders", c.limit)
				w.put(5, 10, 16)
				w.create(backup.Schedule{})
				c.prepare(w)
				warnings := w.restore(backup.Source{}, "copy", backup.Policy{}).Warnings
				manifest, _ := w.nodes["n0"].Manifest("copy")
				assert.Equal(w, c.warning == "", strings.Contains(string(manifest), fmt.Sprint(`"maxTTL":`, c.limit)))
				if c.warning != "" {
					assert.Contains(w, fmt.Sprint(warnings), c.warning)
					return
				}
				assert.Empty(w, warnings)
				w.catchUp()
				assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
			})
		})
	}
}
