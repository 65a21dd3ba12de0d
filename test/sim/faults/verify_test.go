//go:build long

package faults

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/memnet"
)

// A real replica applies maxTTL again, by a clock that doesn't tick at the same moment as its
// active's.
func TestReplicasAreEqualInACollectionWithMaxTTL(t *testing.T) {
	t.Parallel()
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 2, agents: true}, 1, new(counts))
		limited := kv.Manifest{
			UID: 1,
			Text: []byte(
				`{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0","maxTTL":3600}]}]}`),
		}
		for _, m := range w.machines {
			engine, err := kv.Connect(t.Context(),
				kv.Endpoint{Node: m.name, Addr: m.addr(), Dial: w.net.Dialer(memnet.Observer), Credentials: credentials()}, firstBucket)
			require.NoError(t, err)
			require.NoError(t, engine.SetManifest(t.Context(), limited))
			require.NoError(t, engine.Close())
		}
		writer := w.newClient()
		defer writer.close()
		const writes = 400
		for i := range writes {
			require.NoError(t, writer.write(vbucket{firstBucket, uint16(i % vbuckets)}, 0))
			elapse(10 * time.Millisecond)
		}
		report, err := w.manager.VerifyReplicas(t.Context(), firstBucket, rebalance.VerifyRequest{Documents: true})
		require.NoError(t, err)
		assert.Empty(t, report.Differences)
		assert.Equal(t, 2*writes, report.DocumentsRead)
	})
}
