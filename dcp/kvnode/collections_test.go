package kvnode_test

import (
	"encoding/base64"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

// withCollections makes a manifest with these collections, numbers 8, 9 and so on, in
// the default scope.
func withCollections(uid int, ids ...int) []byte {
	list := `{"name":"_default","uid":"0"}`
	for _, id := range ids {
		list += fmt.Sprintf(`,{"name":"c%d","uid":"%x"}`, id, id)
	}
	return fmt.Appendf(nil, `{"uid":"%x","scopes":[{"name":"_default","uid":"0","collections":[%s]}]}`, uid, list)
}

// The memory of a dropped collection is free for other documents.
func TestDroppingCollectionFreesItsMemory(t *testing.T) {
	n := startNode(t, "n0")
	c := login(t, n, mcbp.FeatureCollections)
	c.smallBucket(10_000)
	c.setVBucket(7, mcbp.VBucketActive)
	require.NoError(t, n.SetManifest("small", withCollections(1, 8)))
	c.ok(documentOf("\x08a", 8_000))
	assert.NotEqual(t, mcbp.StatusSuccess, c.do(documentOf("\x00a", 8_000)).Status())
	require.NoError(t, n.SetManifest("small", withCollections(2)))
	c.ok(documentOf("\x00a", 8_000))
	require.ErrorIs(t, n.SetManifest("small", withCollections(1)), mcbp.StatusManifestAhead)
	require.ErrorIs(t, n.SetManifest("none", withCollections(1)), mcbp.StatusNoBucket)
	text, ok := n.Manifest("small")
	assert.True(t, ok)
	assert.JSONEq(t, string(withCollections(2)), string(text))
}

// A collection may be dropped and created again with the same id while a replica is away. The
// documents of the first collection are gone.
func TestReplicaDropsOldDocumentsOfRecreatedCollection(t *testing.T) {
	p := pairOf(t, 7)
	a := login(t, p.n0, mcbp.FeatureCollections)
	require.NoError(t, p.n0.SetManifest(testBucket, withCollections(1, 8)))
	a.set(7, "\x08old", "v")
	p.r.open(7, 0)
	p.same(t, 7)
	p.r.shutStream(7)
	require.NoError(t, p.n0.SetManifest(testBucket, withCollections(2)))
	require.NoError(t, p.n0.SetManifest(testBucket, withCollections(3, 8)))
	a.set(7, "\x08new", "v")
	p.r.open(7, 0)
	p.same(t, 7)
	assert.Equal(t, "1", p.b.stat("vbucket-details", 7, "num_items"))
}

// After any change to collections and copies, a node can read back everything that it
// has written to disk.
func TestCollectionsAndRollbacksKeepTheDiskConsistent(t *testing.T) {
	long.Only(t)
	random := seeds.Rand()
	chance := func(n int) bool { return random.IntN(n) == 0 }
	nodes := []*kvnode.Node{startNode(t, "n0", onDisks(t)), startNode(t, "n1", onDisks(t))}
	a, b := login(t, nodes[0], mcbp.FeatureCollections), login(t, nodes[1], mcbp.FeatureCollections)
	a.setVBucket(7, mcbp.VBucketActive)
	b.setVBucket(7, mcbp.VBucketReplica)
	a.awaitSettled()
	b.awaitSettled()
	uid, have := 0, []int{}
	write := func(c *client) {
		for range random.IntN(20) {
			collection := append([]int{0}, have...)[random.IntN(len(have)+1)]
			p := setPacket(7, fmt.Sprintf("%ck%d", rune(collection), random.IntN(8)), fmt.Sprint(random.IntN(1000)))
			if chance(3) {
				p = &mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: 7, Key: p.Key}
			}
			c.do(p)
		}
	}
	for range 12 {
		b.setVBucket(7, mcbp.VBucketReplica) // it may have been killed before that was on disk
		r := join(t, nodes[0], nodes[1], testLink)
		p := &pair{a: a, b: b}
		r.open(7, 0)
		for range 3 {
			write(a)
			if chance(2) {
				uid, have = uid+1, nil
				for id := 8; id < 12; id++ {
					if chance(2) {
						have = append(have, id)
					}
				}
				require.NoError(t, nodes[0].SetManifest(testBucket, withCollections(uid, have...)))
			}
			write(a)
		}
		p.same(t, 7)
		if chance(2) {
			r.shutStream(7)
			if chance(2) {
				b.awaitSettled()
			}
			b.setVBucket(7, mcbp.VBucketActive)
			write(b)
			if chance(2) {
				b.awaitSettled()
			}
			b.setVBucket(7, mcbp.VBucketReplica)
			write(a)
			r.open(7, 0)
			p.same(t, 7)
		}
		write(a)
		i := random.IntN(2)
		if chance(3) {
			require.NoError(t, nodes[i].Stop())
		} else {
			nodes[i].Kill()
		}
		restart(t, nodes[i])
		a, b = login(t, nodes[0], mcbp.FeatureCollections), login(t, nodes[1], mcbp.FeatureCollections)
	}
}

// Engines 8.0 keep no manifest on the disk, and take the one in CREATE_BUCKET. Those of version 7.2
// find theirs again. The copies keep their own collections in any case.
func TestARestartRestoresTheInitialManifest(t *testing.T) {
	for _, c := range []struct {
		name    string
		version kvnode.Version
		given   []byte
		uid     int
	}{
		{"8.0, none", kvnode.Version80, nil, 0},
		{"8.0, a newer one", kvnode.Version80, withCollections(3, 8, 9), 3},
		{"7.2, none", kvnode.Version72, nil, 2},
		{"7.2, a newer one", kvnode.Version72, withCollections(3, 8, 9), 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			n := startNode(t, "n0", onDisks(t), func(o *kvnode.Options) { o.BucketsOnDemand, o.Version = true, c.version })
			a := login(t, n, mcbp.FeatureCollections)
			a.setVBucket(7, mcbp.VBucketActive)
			require.NoError(t, n.SetManifest(testBucket, withCollections(2, 8)))
			a.set(7, "\x08k", "v")
			require.NoError(t, n.Stop())
			require.NoError(t, n.Restart())

			a = enter(t, n)
			create := "ep.so\x00collection_manifest=" + base64.RawURLEncoding.EncodeToString(c.given) + ";max_vbuckets=1024"
			a.ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte(testBucket), Value: []byte(create)})
			require.NoError(t, n.Warm(t.Context()))
			text, ok := n.Manifest(testBucket)
			require.True(t, ok)
			assert.Contains(t, string(text), fmt.Sprintf(`"uid":"%x"}`, c.uid))

			a = login(t, n, mcbp.FeatureCollections)
			assert.Equal(t, "v", string(a.get(7, "\x08k").Value()))
			details, _ := a.stats("collections-details 7")
			assert.Equal(t, fmt.Sprint(max(c.uid, 2)), details["vb_7:manifest:uid"])
			scopes, _ := a.stats("scopes-details 7")
			assert.Equal(t, "_default", scopes["vb_7:0x0:name:"])
		})
	}
}

func TestAManagedBucketLosesItsManifestInARestart(t *testing.T) {
	n := startNode(t, "n0", onDisks(t))
	enter(t, n).ok(&mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte("managed"), Value: []byte("ep.so\x00data_traffic_enabled=false")})
	require.NoError(t, n.SetManifest("managed", withCollections(2, 8)))
	require.NoError(t, n.Stop())
	require.NoError(t, n.Restart())
	require.NoError(t, n.Warm(t.Context()))
	text, ok := n.Manifest("managed")
	require.True(t, ok)
	assert.NotContains(t, string(text), `"c8"`)
}

// Without a manager, only the node has the collections.
func TestAStandaloneNodeKeepsItsCollections(t *testing.T) {
	n := startNode(t, "n0", onDisks(t), func(o *kvnode.Options) { o.BucketsOnDemand = true })
	_, err := n.ServeAlone(t.Context(), "mine", 8)
	require.NoError(t, err)
	require.NoError(t, n.SetManifest("mine", withCollections(2, 8)))
	require.NoError(t, n.Stop())
	require.NoError(t, n.Restart())
	_, err = n.ServeAlone(t.Context(), "mine", 8)
	require.NoError(t, err)
	text, _ := n.Manifest("mine")
	assert.Contains(t, string(text), `"c8"`)
}
