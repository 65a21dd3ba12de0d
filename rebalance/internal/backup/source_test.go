package backup_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAKeyOnlyNeedsTheFilesOfItsVBucket(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 16)
		w.create(backup.Schedule{})
		other := fmt.Sprintf("000001/%d.0.zst", (vbmap.VBucketOf("k7", 6)+1)%6)
		require.NoError(w, os.Remove(filepath.Join(w.folder, other)))

		from := backup.Source{Folder: w.folder, Keys: map[string]bool{"k7": true}}
		assert.Len(w, show(w.T, from), 1)
		assert.EqualValues(w, 1, w.restore(from, "copy", backup.Policy{}).Restored)
		assert.Equal(w, w.model["k7"], w.contents("copy")["k7"])

		from.Keys["unknown"] = true
		assert.ErrorContains(w, backup.Show(w.Context(), from, io.Discard), other, "it could be in there")
	})
}

func TestAKeyIsFoundInAnyVBucket(t *testing.T) {
	inWorld(t, func(w *world) {
		chains, err := w.cluster.Map(w.Context(), "orders")
		require.NoError(w, err)
		vb := (vbmap.VBucketOf("stray", 6) + 1) % 6
		node, err := kv.Connect(w.Context(), kv.Endpoint{Addr: addrOf(chains[vb].Active()), Dial: w.network.Dialer("client")}, "orders")
		require.NoError(w, err)
		defer node.Close()
		_, err = node.Set(w.Context(), vb, "stray", []byte("value"), 0, 0, 0)
		require.NoError(w, err)
		w.create(backup.Schedule{})
		assert.Len(w, show(w.T, backup.Source{Folder: w.folder, Keys: map[string]bool{"stray": true}}), 1)
	})
}
