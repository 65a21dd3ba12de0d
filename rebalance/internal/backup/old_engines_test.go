package backup_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// The skipped document is the last change of its vbucket, so no later one reveals the gap.
func TestABackupFailsIfAnOldEngineSkipsADocument(t *testing.T) {
	t.Parallel()
	inWorldOf(t, kvnode.Version72, func(w *world) {
		w.put(0, 60, 64)
		w.remove(0, 10)
		assert.Empty(w, w.create(backup.Schedule{}).Warnings)

		_, err := w.clients["orders"].Set(w.Context(), "lost", kv.Item{Value: []byte("{}")})
		require.NoError(w, err)
		for name := range w.nodes {
			clustertest.MakeUnreadable(w, w.faults, name, "lost", true)
		}
		for _, when := range []backup.Schedule{{}, {Full: true}} {
			_, err = backup.Create(w.Context(), w.access("orders"), w.folder, when, nil)
			assert.ErrorContains(w, err, "can't read 1 of its documents")
		}
	})
}

func TestABackupWaitsForAnEngineThatIsNotAdmitted(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 60, 64)
		engine, err := kv.Connect(w.Context(), kv.Endpoint{Addr: addrOf("n1"), Dial: w.network.Dialer("client")}, "orders")
		require.NoError(w, err)
		defer engine.Close()
		require.NoError(w, engine.DisableTraffic(w.Context()))
		_, err = backup.Create(w.Context(), w.access("orders"), w.folder, backup.Schedule{}, nil)
		require.ErrorIs(w, err, route.ErrNotAdmitted)
		w.create(backup.Schedule{Unadmitted: true})

		admitted := make(chan error)
		time.AfterFunc(20*time.Second, func() { admitted <- engine.EnableTraffic(w.Context()) })
		w.create(backup.Schedule{Full: true})
		require.NoError(w, <-admitted)
	})
}
