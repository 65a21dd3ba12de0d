package backup_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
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
			edit := cluster.BucketEdit{MaxTTL: "1m", Confirm: true}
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
				warnings := w.restore(backup.Source{}, "copy", backup.Policy{ShortenExpiry: c.warning != ""}).Warnings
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

func (w *world) setLimit(bucket, collection string, seconds int64) {
	_, err := w.cluster.EditCollection(w.Context(), bucket, cluster.Collection{Name: collection, MaxTTL: seconds})
	require.NoError(w, err)
}

// limits returns the maxTTL of each collection, and 0 for each scope.
func (w *world) limits(bucket string) map[string]int64 {
	scopes, err := w.cluster.Collections(w.Context(), bucket)
	require.NoError(w, err)
	all := map[string]int64{}
	for _, scope := range scopes {
		all[scope.Name] = 0
		for _, c := range scope.Collections {
			all[c.Name] = c.MaxTTL
		}
	}
	return all
}

const carts = "_default.carts"

// saveLimitedLater backs up 20 documents without an expiry in the collection carts, and 20 in the
// default collection. Both collections get a maxTTL after their documents.
func (w *world) saveLimitedLater() {
	_, err := w.cluster.CreateCollection(w.Context(), "orders", cluster.Collection{Name: carts})
	require.NoError(w, err)
	for i := range 20 {
		w.set("orders", 8, keyOf(i), 0)
	}
	w.put(0, 20, 16)
	w.setLimit("orders", carts, 3600)
	w.setLimit("orders", "_default._default", 7200)
	w.create(backup.Schedule{})
}

func TestARestoreThatWouldShortenExpiriesWritesNothing(t *testing.T) {
	inWorld(t, func(w *world) {
		w.saveLimitedLater()
		assert.EqualValues(w, 40, w.restore(backup.Source{}, "orders", backup.Policy{}).Skipped.Exists, "skipped documents don't count")
		for i := range 5 {
			w.discard("orders", 8, keyOf(i))
		}
		before := w.snapshot("orders")
		for want, policy := range map[string]backup.Policy{"5 documents in " + carts: {}, "20 documents in " + carts: {Overwrite: true}} {
			_, err := backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("orders"), policy, nil)
			require.ErrorContains(w, err, want)
			require.ErrorContains(w, err, "--shorten-expiry")
			assert.Equal(w, before, w.snapshot("orders"))
		}
		done := w.restore(backup.Source{}, "orders", backup.Policy{ShortenExpiry: true})
		assert.EqualValues(w, 5, done.Restored)
		assert.Contains(w, fmt.Sprint(done.Warnings), "5 documents in "+carts+" expire earlier")
	})
}

func TestTheBucketsLimitIsCheckedBeforeCollectionsAreCreated(t *testing.T) {
	inWorld(t, func(w *world) {
		w.setLayout("orders", 1, layout{carts: 8})
		w.set("orders", 8, "permanent", 0)
		w.set("orders", 8, "brief", 600)
		w.create(backup.Schedule{})
		limit := cluster.BucketEdit{MaxTTL: "1h", Confirm: true}
		_, err := w.cluster.EditBucket(w.Context(), "copy", limit)
		require.NoError(w, err)
		_, err = backup.Restore(w.Context(), backup.Source{Folder: w.folder}, w.access("copy"), backup.Policy{}, nil)
		require.ErrorContains(w, err, "1 documents expire earlier than in the backup, because the bucket has a max_ttl")
		assert.NotContains(w, w.limits("copy"), carts)
	})
}

// New copies would apply the limit of the collection's creation to the restored documents.
func TestARestoredCollectionDoesNotReturnToTheLimitOfItsCreation(t *testing.T) {
	inWorld(t, func(w *world) {
		w.saveLimitedLater()
		_, err := w.cluster.CreateCollection(w.Context(), "copy", cluster.Collection{Name: carts, MaxTTL: 3600})
		require.NoError(w, err)
		done := w.restore(backup.Source{}, "copy", backup.Policy{WholeManifest: true})
		assert.Contains(w, fmt.Sprint(done.Warnings), carts+" gets a maxTTL of 3601 seconds instead of 3600")
		assert.EqualValues(w, 3601, w.limits("copy")[carts])
		assert.Equal(w, w.snapshot("orders"), w.snapshot("copy"))
	})
}

// A request takes 2 ms, so the interruptions fall between all steps of the restore.
func TestAnInterruptedRestoreEndsLikeOneThatRanThrough(t *testing.T) {
	withAndWithoutManager(t, func(w *world, _ bool) {
		w.saveLimitedLater()
		want, limits := w.snapshot("orders"), w.limits("orders")
		var interruptions int
		for after, ranThrough := time.Millisecond, false; !ranThrough; after += 4 * time.Millisecond {
			bucket := fmt.Sprint("after", after.Milliseconds())
			w.createBucket(bucket, 4)
			ctx, cancel := context.WithTimeout(w.Context(), after)
			_, err := backup.Restore(ctx, backup.Source{Folder: w.folder}, w.access(bucket), backup.Policy{BypassManager: w.bypasses}, nil)
			cancel()
			if ranThrough = err == nil; !ranThrough {
				interruptions++
				require.Empty(w, w.restore(backup.Source{}, bucket, backup.Policy{}).Warnings, bucket)
			}
			require.Equal(w, limits, w.limits(bucket), bucket)
			require.Equal(w, want, w.snapshot(bucket), bucket)
			_, err = w.cluster.DeleteBucket(w.Context(), bucket, rebalance.DiscardDocuments())
			require.NoError(w, err)
		}
		assert.Greater(w, interruptions, 10)
	})
}

func TestARestoreLeavesOutALimitThatAnOperatorHasRemoved(t *testing.T) {
	inWorld(t, func(w *world) {
		w.saveLimitedLater()
		w.restore(backup.Source{}, "copy", backup.Policy{})
		w.setLimit("copy", carts, 0)
		assert.Contains(w, fmt.Sprint(w.restore(backup.Source{}, "copy", backup.Policy{}).Warnings), carts+" has no maxTTL")
		assert.Zero(w, w.limits("copy")[carts])
	})
}
