package restarts

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/needs"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// withDocuments creates a bucket with one vbucket, one replica and four documents. It returns the
// nodes of the two copies, and a node that has none, if there is one.
func (f *fleet) withDocuments(kind rebalance.BucketKind) (active, replica, spare string) {
	f.t.Helper()
	bucket := rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1, Kind: kind}
	if kind == rebalance.Ephemeral {
		bucket.TombstoneAge = "2s"
	}
	require.NoError(f.t, f.manager.CreateBucket(f.t.Context(), bucket))
	f.send(mcbp.OpSet, 0, "a", "b", "c", "d")
	chain := f.chains()[0]
	f.awaitPersisted(chain...)
	f.awaitInSync()
	for name := range f.hosts {
		if !chain.Contains(name) {
			spare = name
		}
	}
	return chain[0], chain[1], spare
}

// deleteAndPurge deletes a document, and waits until the active has purged its tombstone.
func (f *fleet) deleteAndPurge(kind rebalance.BucketKind, key string) {
	f.t.Helper()
	f.send(mcbp.OpDelete, 0, key)
	f.send(mcbp.OpSet, 0, "last") // the newest change is never purged
	active := f.connect(f.active())
	f.await("the tombstone is purged", func() bool {
		if kind == rebalance.Persistent {
			require.NoError(f.t, active.Compact(f.t.Context(), 0, time.Now().Add(time.Hour)))
		}
		return f.stats(f.active(), "vbucket-seqno 0")["vb_0:purge_seqno"] != "0"
	})
	// New copies would still get the deletion from the open checkpoint, so end that.
	if kind == rebalance.Persistent {
		f.stop(f.active())
		f.start(f.active())
	} else {
		require.NoError(f.t, active.SetVBucket(f.t.Context(), 0, mcbp.VBucketDead, nil)) // the janitor reactivates it
	}
	f.awaitInSync()
}

func (f *fleet) requireEqualCopies() {
	f.t.Helper()
	report, err := f.manager.VerifyReplicas(f.t.Context(), "b", rebalance.VerifyRequest{Documents: true})
	require.NoError(f.t, err)
	require.True(f.t, report.Equal, "%+v", report.Differences)
}

// itemsSent returns the most items that the active has sent over one of its replications.
func (f *fleet) itemsSent() (most int) {
	for key, value := range f.stats(f.active(), "dcp") {
		if strings.HasPrefix(key, "eq_dcpq:replication:") && strings.HasSuffix(key, ":items_sent") {
			sent, err := strconv.Atoi(value)
			require.NoError(f.t, err)
			most = max(most, sent)
		}
	}
	return most
}

func (f *fleet) replaceManager() {
	require.NoError(f.t, f.manager.Close(f.t.Context()))
	f.manager = clustertest.Open(f.t, f.config)
}

func TestDeletedDocumentsDoNotReturnWithAnOldCopy(t *testing.T) {
	long.Only(t)
	// Each of these leaves the active on a copy that was built after the purge.
	for name, replaceActive := range map[string]func(f *fleet, active, spare string){
		"move": func(f *fleet, _, spare string) { f.rebalance(spare) },
		"failover": func(f *fleet, active, _ string) {
			f.rebalance()
			f.stop(active)
			f.failOver(active)
		},
	} {
		for _, kind := range []rebalance.BucketKind{rebalance.Ephemeral, rebalance.Persistent} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				needs.That(t, kind == rebalance.Ephemeral || *program != "", "-engine, to purge the tombstones of a persistent bucket")
				inFleet(t, 3, kvnode.Version80, func(_ *testing.T, f *fleet) {
					active, away, spare := f.withDocuments(kind)
					f.failOver(away)
					f.deleteAndPurge(kind, "a")
					replaceActive(f, active, spare)
					f.replaceManager()
					f.addBack(away)
					f.rebalance(spare, away)
					f.requireEqualCopies()
				})
			})
		}
	}
}

func TestACopyThatMissedNoPurgeIsReused(t *testing.T) {
	inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
		active, away, spare := f.withDocuments(rebalance.Ephemeral)
		f.deleteAndPurge(rebalance.Ephemeral, "a")
		f.awaitPersisted(active, away)
		f.failOver(away)
		f.send(mcbp.OpSet, 0, "missed")
		f.rebalance(spare)
		f.replaceManager()
		f.addBack(away)
		f.rebalance(spare, away)
		f.requireResumed()
	})
}

// requireResumed requires that the replica has caught up without being sent all documents. Engines
// may count a snapshot marker as an item.
func (f *fleet) requireResumed() {
	f.t.Helper()
	assert.Contains(f.t, []int{1, 2, 3}, f.itemsSent())
	f.requireEqualCopies()
}

func TestACopyIsReusedAfterACollectionWasCreatedWithoutIt(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(_ *testing.T, f *fleet) {
		away, _, _ := f.withDocuments(rebalance.Persistent)
		f.stop(away)
		f.failOver(away)
		f.setCollection(1, 0)
		f.send(mcbp.OpSet, paid, "missed")
		f.start(away)
		f.addBack(away)
		f.rebalance()
		assert.Less(f.t, f.itemsSent(), 4)
		f.requireEqualCopies()
		f.send(mcbp.OpGet, paid, "missed")
	})
}

func TestACopyThatMissedRaisesOfAMaximumTTLIsRebuilt(t *testing.T) {
	for name, failsOver := range map[string]bool{"added back": true, "still in the map": false} {
		t.Run(name, func(t *testing.T) {
			inFleet(t, 2, kvnode.Version80, func(_ *testing.T, f *fleet) {
				active, away, _ := f.withDocuments(rebalance.Persistent)
				f.setCollection(1, 0)
				f.setCollection(2, 3600)
				f.awaitPersisted(active, away)
				f.stop(away)
				if failsOver {
					f.failOver(away)
				}
				f.setCollection(3, 7200)
				f.send(mcbp.OpSet, paid, "x", "y", "z")
				f.setCollection(4, 10800)
				f.stop(active) // so that the changes come from disk, which only has the last raise
				f.start(active)
				f.start(away)
				f.awaitInSync()
				if failsOver {
					f.addBack(away)
					f.rebalance()
				}
				f.requireEqualCopies()
			})
		})
	}
}

func TestARaiseOfTheMaximumTTLCostsAFailedOverNodeItsCopiesOnlyOnce(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(t *testing.T, f *fleet) {
		_, away, _ := f.withDocuments(rebalance.Persistent)
		f.failOver(away)
		for _, limit := range []rebalance.Lifetime{"1h", "none"} {
			edit := rebalance.BucketEdit{MaxTTL: limit, Confirm: true}
			_, err := f.manager.EditBucket(t.Context(), "b", edit)
			require.NoError(t, err)
		}
		f.replaceManager()
		f.addBack(away)
		f.rebalance()
		assert.GreaterOrEqual(t, f.itemsSent(), 4)

		f.failOver(away)
		f.send(mcbp.OpSet, 0, "missed")
		f.replaceManager() // new connections count from 0
		f.addBack(away)
		f.rebalance()
		f.requireResumed()
	})
}
