package clusters

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// The tests in this file copy the store, let the cluster carry on, and then go back to the copy.

// copyableDisk is a [store.Disk] that can be copied at any commit.
type copyableDisk struct {
	mu       sync.Mutex
	entries  map[string]store.Entry
	revision uint64
	// copy is made after the first commit of a value that contains trigger.
	trigger []byte
	copy    *copyableDisk
}

func (d *copyableDisk) Load() ([]store.Entry, uint64, error) {
	return slices.Collect(maps.Values(d.entries)), d.revision, nil
}

func (d *copyableDisk) Commit(changes []store.Change) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	isTriggered := false
	for _, c := range changes {
		d.entries[c.Key], d.revision = store.Entry(c), c.Revision
		if c.Value == nil {
			delete(d.entries, c.Key)
		}
		isTriggered = isTriggered || (d.trigger != nil && bytes.Contains(c.Value, d.trigger))
	}
	if isTriggered {
		d.trigger, d.copy = nil, &copyableDisk{entries: maps.Clone(d.entries), revision: d.revision}
	}
	return nil
}

func (d *copyableDisk) Close() error { return nil }

// route is a way in which an older store comes back.
type route struct {
	// isRestored means store.Restore. Otherwise the disk is copied.
	isRestored, supersedes bool
	// isAdopted means that the nodes have a newer map. Otherwise the engines restart and forget it.
	isAdopted bool
}

var (
	adoptions = map[string]route{
		"restored and adopted": {isRestored: true, isAdopted: true},
		"copied and adopted":   {isAdopted: true},
	}
	confirmations = map[string]route{
		"restored and confirmed":    {isRestored: true},
		"superseding and confirmed": {supersedes: true},
	}
)

// rewound is a cluster of three nodes whose store is about to go back in time.
type rewound struct {
	*clustertest.World
	route
	config rebalance.Config
	disk   *copyableDisk
}

// onRoutes runs a test for each of the routes, on nodes with agents or without.
func onRoutes(t *testing.T, hasAgents bool, test func(t *testing.T, r *rewound), routes ...map[string]route) {
	for _, some := range routes {
		for name, route := range some {
			t.Run(name, func(t *testing.T) {
				clustertest.InVirtualTime(t, func(t *testing.T) {
					r := &rewound{route: route, disk: &copyableDisk{entries: map[string]store.Entry{}}}
					r.World = clustertest.NewWith(t, 3, 3, clustertest.Orders, clustertest.LikeRealEngines(t), func(c *rebalance.Config) {
						if hasAgents {
							clustertest.Agents{}.OnMembers(t)(c)
						}
						c.Store = openDisk(t, r.disk)
						c.Retry = rebalance.RetryConfig{Enabled: true, After: 5 * time.Second}
						r.config = *c
					})
					test(t, r)
				})
			})
		}
	}
}

func openDisk(t *testing.T, disk *copyableDisk) store.Store {
	s, err := store.New(disk)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// copyAt copies the store as soon as a value that contains text is written.
func (r *rewound) copyAt(text string) {
	r.disk.mu.Lock()
	defer r.disk.mu.Unlock()
	r.disk.trigger = []byte(text)
}

func (r *rewound) copyNow() {
	r.disk.mu.Lock()
	defer r.disk.mu.Unlock()
	r.disk.copy = &copyableDisk{entries: maps.Clone(r.disk.entries), revision: r.disk.revision}
}

// goBack starts another manager on the copy, and gives it time to act on what it finds there.
func (r *rewound) goBack(options ...rebalance.AdoptOption) {
	t := r.T
	actortest.Elapse(time.Second) // the last map is published
	require.NoError(t, r.Cluster.Close(r.Ctx))
	require.NotNil(t, r.disk.copy, "the store was never copied")
	r.config.Store = openDisk(t, r.disk.copy)
	if r.isRestored {
		var backup bytes.Buffer
		require.NoError(t, store.Backup(r.Ctx, r.config.Store, &backup))
		r.config.Store = store.NewMemory()
		require.NoError(t, store.Restore(r.Ctx, &backup, r.config.Store))
	}
	if !r.isAdopted {
		r.Restart("n0", "n1", "n2")
	}
	config := r.config
	config.Supersede = r.supersedes
	r.Cluster = clustertest.Open(t, config)
	if r.isAdopted {
		actortest.Elapse(3 * time.Second) // a resumed operation is refused first
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		require.NotEmpty(t, status.Buckets[0].Hold)
		require.NoError(t, r.Cluster.Adopt(r.Ctx, "orders", options...))
	}
	actortest.Elapse(20 * time.Second)
	r.Janitor()
}

func (r *rewound) restartManager() {
	require.NoError(r.T, r.Cluster.Close(r.Ctx))
	r.Cluster = clustertest.Open(r.T, r.config)
	actortest.Elapse(20 * time.Second)
}

func (r *rewound) member(name string) rebalance.Member {
	members, err := r.Cluster.Members(r.Ctx)
	require.NoError(r.T, err)
	i := slices.IndexFunc(members, func(m rebalance.Member) bool { return m.Name == name })
	require.GreaterOrEqual(r.T, i, 0, "%s is not a member", name)
	return members[i]
}

func (r *rewound) stored(key string) string {
	value, _, err := r.config.Store.Get(r.Ctx, key)
	require.NoError(r.T, err)
	return string(value)
}

func (r *rewound) addBack(node string) {
	require.NoError(r.T, r.Cluster.AddBack(r.Ctx, node, rebalance.DiscardDiverged()))
	require.NoError(r.T, r.Rebalance(rebalance.Request{}).Err)
}

// cutOff breaks or mends the manager's connections to a node that has no agent.
func (r *rewound) cutOff(node string, isCut bool) {
	clustertest.Network(r.T).Forbid(rebalancetest.Manager, r.Node(node).Addr, isCut)
	clustertest.Network(r.T).Reset(rebalancetest.Manager, r.Node(node).Addr)
}

func TestAnOlderStoreDoesNotResumeARebalance(t *testing.T) {
	long.Only(t)
	onRoutes(t, true, func(t *testing.T, r *rewound) {
		r.Write(100, "doc")
		r.copyAt(`"unfinished"`)
		clustertest.Network(t).SetLatency(20 * time.Millisecond)
		run, err := r.Cluster.Rebalance(r.Ctx, rebalance.Request{Remove: []string{"n2"}})
		require.NoError(t, err)
		isRecorded := func() bool { _, _, err := r.config.Store.Get(r.Ctx, "running"); return err == nil }
		require.Eventually(t, isRecorded, time.Minute, time.Millisecond)
		require.NoError(t, run.Stop(r.Ctx))
		clustertest.Network(t).SetLatency(0)
		require.NoError(t, r.Rebalance(rebalance.Request{}).Err)
		newest := r.Map()

		r.goBack()
		assert.Equal(t, newest, r.Map())
		assert.Equal(t, rebalance.Active, r.member("n2").Membership)
		assert.NotContains(t, r.stored("cluster"), "leaving", "a rebuild or a return would avoid n2")
	}, adoptions, confirmations)
}

func TestAnOlderStoreDoesNotResumeAFailover(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		written := r.Write(100, "doc")
		r.copyAt(`"failover"`)
		_, err := r.Cluster.Failover(r.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}, AllowUnsafe: true})
		require.NoError(t, err)
		r.addBack("n2")
		newest := r.Map()

		r.goBack()
		r.restartManager()
		assert.Equal(t, newest, r.Map())
		r.AwaitServed(written)
	}, adoptions, confirmations)
}

func TestAnAdoptionAddsBackANodeThatHasReturnedSince(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.FailOver("n2")
		r.copyNow()
		r.addBack("n2")

		r.goBack()
		assert.Equal(t, rebalance.Active, r.member("n2").Membership)
		require.NoError(t, r.Rebalance(rebalance.Request{}).Err)
		assert.Contains(t, r.Map().Nodes(), "n2")
	}, adoptions)
}

// The node was cut off during its failover, so it still has active copies, which clients with an
// old map would write to.
func TestAnAdoptionDemotesANodeThatWasFailedOverSince(t *testing.T) {
	long.Only(t)
	for name, without := range map[string][]string{"it answers": nil, "it returns later": {"n2"}} {
		t.Run(name, func(t *testing.T) {
			onRoutes(t, false, func(t *testing.T, r *rewound) {
				r.Write(100, "doc")
				r.copyNow()
				r.cutOff("n2", true)
				_, err := r.Cluster.Failover(r.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}, AllowUnsafe: true})
				require.NoError(t, err)
				require.NoError(t, r.Cluster.Close(r.Ctx))
				require.Positive(t, r.ActivesOn("n2"))
				r.cutOff("n2", without != nil)

				r.goBack(rebalance.AdoptWithout(without...))
				r.cutOff("n2", false)
				actortest.Elapse(20 * time.Second)
				r.Janitor()
				assert.Zero(t, r.ActivesOn("n2"))
				assert.Equal(t, rebalance.FailedOver, r.member("n2").Membership)
			}, adoptions)
		})
	}
}

func TestAnAdoptionLeavesANodeActiveThatWasEmptiedSince(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.copyNow()
		require.NoError(t, r.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)

		r.goBack()
		assert.Equal(t, rebalance.Active, r.member("n2").Membership)
	}, adoptions)
}

func TestConsentInAnOlderStoreIsWithdrawn(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.FailOver("n2")
		require.NoError(t, r.Cluster.AddBack(r.Ctx, "n2", rebalance.DiscardDiverged()))
		require.NoError(t, r.Cluster.SetRestoring(r.Ctx, cluster.Restoring{From: "another cluster"}))
		r.copyNow()
		require.NoError(t, r.Cluster.SetRestoring(r.Ctx, cluster.Restoring{}))
		require.NoError(t, r.Rebalance(rebalance.Request{}).Err)

		r.goBack()
		assert.False(t, r.member("n2").DiscardDiverged, "a rebalance would delete the copies that have diverged since")
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		assert.Zero(t, status.Restoring, "the status would advise restoring a backup into buckets that are in use")
	}, adoptions, confirmations)
}

func TestAnOlderStoreDoesNotRepeatAFlush(t *testing.T) {
	long.Only(t)
	for name, hasAgents := range map[string]bool{"with agents": true, "without agents": false} {
		t.Run(name, func(t *testing.T) {
			onRoutes(t, hasAgents, func(t *testing.T, r *rewound) {
				r.copyAt(`"erasures":[{`)
				_, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
				require.NoError(t, err)
				require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
				written := r.Write(100, "doc")

				r.goBack()
				r.AwaitServed(written)
			}, adoptions, confirmations)
		})
	}
}

// Copies may have been built since from an active that had purged tombstones. An old copy may then
// only resume if it is as recent as the copies are now.
func TestThePurgeSeqnosOfAnOlderStoreAreNotTrusted(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.Janitor()
		r.copyNow()
		r.Write(200, "doc")
		r.Janitor() // it publishes a newer map

		r.goBack()
		var gaps struct{ Purged struct{ Seqnos []uint64 } }
		require.NoError(t, json.Unmarshal([]byte(r.stored("gaps/orders")), &gaps))
		require.Len(t, gaps.Purged.Seqnos, r.Bucket.VBuckets)
		assert.NotContains(t, gaps.Purged.Seqnos, uint64(0))
	}, adoptions, confirmations)
}

// New copies would apply the limit of the collection's creation to the documents from in between.
func TestACollectionCannotReturnToItsLimitAfterARaiseThatTheStoreHasLost(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		limited := func(limit int64) rebalance.Collection {
			return rebalance.Collection{Name: "_default.carts", MaxTTL: limit}
		}
		_, err := r.Cluster.CreateCollection(r.Ctx, "orders", limited(1000))
		require.NoError(t, err)
		r.copyNow()
		_, err = r.Cluster.EditCollection(r.Ctx, "orders", limited(5000))
		require.NoError(t, err)
		r.Janitor() // it publishes a newer map

		r.goBack()
		_, err = r.Cluster.EditCollection(r.Ctx, "orders", limited(1000))
		require.ErrorContains(t, err, "such as 1001")
		_, err = r.Cluster.EditCollection(r.Ctx, "orders", limited(1001))
		require.NoError(t, err)
	}, adoptions, confirmations)
}

// The failed-over node has kept the old limit, so its copies may have cut documents' lives short.
func TestCopiesThatMissedARaiseThatTheStoreHasLostAreRebuilt(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		limit := func(limit rebalance.Lifetime) {
			_, err := r.Cluster.EditBucket(r.Ctx, "orders", rebalance.BucketEdit{MaxTTL: limit})
			require.NoError(t, err)
		}
		limit("1000s")
		r.Write(100, "doc")
		r.FailOver("n2")
		r.copyNow()
		limit("none")

		r.goBack()
		var config struct{ TTLServers []string }
		require.NoError(t, json.Unmarshal([]byte(r.stored("bucket-config/orders")), &config))
		assert.ElementsMatch(t, []string{"n0", "n1"}, config.TTLServers)
	}, adoptions)
}
