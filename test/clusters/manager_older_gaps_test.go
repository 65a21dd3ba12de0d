package clusters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
)

// In the older store, n1 is down and its replicas have all that it had.
func TestAnOlderStoreDoesNotVouchForTheReplicasOfANodeThatHasServedSince(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.Write(100, "doc")
		actortest.Elapse(5 * time.Second)
		r.Kill("n1")
		actortest.Elapse(5 * time.Second)
		r.Janitor()
		r.copyNow()
		r.StartAgain("n1")
		require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
		chains := r.Map()
		actortest.Elapse(time.Second)
		require.NoError(t, r.Cluster.Close(r.Ctx)) // this ends the replications
		actortest.Elapse(time.Minute)
		for vb, chain := range chains {
			if chain.Active() == "n1" {
				_, err := r.Client("n1").Set(r.Ctx, uint16(vb), "only on n1", []byte("value"), 0, 0, 0)
				require.NoError(t, err)
			}
		}
		actortest.Elapse(time.Minute)
		r.Kill("n1")

		r.goBack(rebalance.AdoptWithout("n1"))
		_, err := r.Cluster.CheckFailover(r.Ctx, rebalance.FailoverRequest{Nodes: []string{"n1"}})
		require.ErrorAs(t, err, new(*rebalance.UnsafeFailover))
	}, adoptions)
}

// The older store has the seqnos that n1 loaded at an earlier start, but not its admission.
func TestAnOlderStoreDoesNotTakeAnActiveForOneThatHasLostWrites(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.Write(100, "first")
		r.copyAt(`"unadmitted":{`)
		r.Restart("n1")
		actortest.Elapse(5 * time.Second)
		require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
		written := r.Write(100, "second")
		r.RequireDocuments(written)
		chains := r.Map()

		r.goBack()
		r.AwaitServed(written)
		assert.Equal(t, chains, r.Map())
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		assert.Empty(t, status.Buckets[0].Held)
	}, adoptions, confirmations)
}
