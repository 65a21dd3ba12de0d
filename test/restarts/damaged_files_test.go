//go:build long

package restarts

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// damageOne starts a cluster, and restarts the node that has the active copy of a key after it has
// damaged its document on disk.
func damageOne(t *testing.T, replicas int) (w *clustertest.World, written map[string]string, key string) {
	t.Helper()
	dirs := map[string]string{}
	w = clustertest.NewWith(t, 3, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 16, Replicas: replicas}, func(o *kvnode.Options) {
		clustertest.LikeRealEngines(t)(o)
		dirs[o.Name] = o.Dir
	})
	written, key = w.Write(200, "value of "), "key-77"
	w.RequireDocuments(written) // the replicas have it, too
	node := w.Map()[w.VB(key)].Active()
	require.NoError(t, w.Nodes[node].Stop())
	file := filepath.Join(dirs[node], "orders.bucket")
	whole, err := os.ReadFile(file)
	require.NoError(t, err)
	broken := bytes.ReplaceAll(whole, []byte(written[key]), bytes.ToUpper([]byte(written[key])))
	require.NotEqual(t, whole, broken)
	require.NoError(t, os.WriteFile(file, broken, 0o600))
	w.ForgetClient(node)
	require.NoError(t, w.Nodes[node].Restart())
	return w, written, key
}

func TestADamagedCopyIsReplacedByAnother(t *testing.T) {
	w, written, _ := damageOne(t, 1)
	w.AwaitServed(written)
	w.RequireDocuments(written)
}

// Without another copy, the vbucket is reported and left alone. An empty one would look as if
// nothing had been there.
func TestADamagedCopyWithoutReplicasIsReported(t *testing.T) {
	w, written, key := damageOne(t, 0)
	vb := w.VB(key)
	for of := range written {
		if w.VB(of) == vb {
			delete(written, of)
		}
	}
	w.AwaitServed(written)
	held := w.Janitor().Buckets[0].Held
	var incomplete *rebalance.HalfBuilt
	require.ErrorAs(t, held[vb], &incomplete)
	assert.Len(t, held, 1)
	_, err := w.Client(w.Map()[vb].Active()).Get(w.Ctx, vb, key)
	require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
}
