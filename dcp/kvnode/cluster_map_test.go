package kvnode_test

import (
	"encoding/hex"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// startStandalone starts a node with a disk that serves a bucket of eight vbuckets
// without a manager.
func startStandalone(t *testing.T) *kvnode.Node {
	t.Helper()
	n, err := kvnode.Start(kvnode.Options{Name: "n0", User: testUser, Password: testPassword, Dir: t.TempDir(), DiskNoSync: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	serveStandalone(t, n)
	return n
}

func serveStandalone(t *testing.T, n *kvnode.Node) (uuid string) {
	t.Helper()
	uuid, err := n.ServeAlone(t.Context(), testBucket, 8)
	require.NoError(t, err)
	require.NoError(t, n.TellAlone(testBucket, 1, []byte(`{"alone":true}`)))
	return uuid
}

func createPacket() *mcbp.Packet {
	return &mcbp.Packet{Opcode: mcbp.OpCreateBucket, Key: []byte(testBucket), Value: []byte("ep.so\x00max_vbuckets=8")}
}

func TestAStandaloneNodeServesItsBucketAfterARestart(t *testing.T) {
	n := startStandalone(t)
	uuid := serveStandalone(t, n)
	c := login(t, n)
	for vb := range uint16(8) {
		c.set(vb, "key", "value")
	}
	assert.JSONEq(t, `{"alone":true}`, string(c.ok(&mcbp.Packet{Opcode: mcbp.OpGetClusterConfig}).Value()))
	require.NoError(t, n.Stop())
	require.NoError(t, n.Restart())
	assert.Equal(t, uuid, serveStandalone(t, n))
	assert.Equal(t, "value", string(login(t, n).get(7, "key").Value()))
}

// From the first command with which a manager uses a bucket, others may have newer copies of its
// vbuckets.
func TestAManagedBucketNeverBecomesStandaloneAgain(t *testing.T) {
	stream := func(consumerName string, flags uint32) func(t *testing.T, n *kvnode.Node, c *client) {
		return func(t *testing.T, n *kvnode.Node, _ *client) {
			dcp := openDCP(t, n, kvnode.RoleProducer, "replication", "")
			if consumerName != "" {
				dcp.control("consumer_name", consumerName)
			}
			dcp.stream(mcbp.StreamRequest{VBucket: 1, End: mcbp.EndSeqnoForever, Flags: flags})
		}
	}
	send := func(p *mcbp.Packet) func(*testing.T, *kvnode.Node, *client) {
		return func(_ *testing.T, _ *kvnode.Node, c *client) { c.ok(p) }
	}
	for name, c := range map[string]struct {
		use  func(t *testing.T, n *kvnode.Node, c *client)
		ends bool
	}{
		"SET_VBUCKET": {
			send(&mcbp.Packet{Opcode: mcbp.OpSetVBucket, VBucket: 1, Extras: []byte{byte(mcbp.VBucketActive)}}), true,
		},
		"DEL_VBUCKET":               {send(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 2}), true},
		"a map for the bucket":      {send(clusterConfig(testBucket, 1, 1, `{}`)), true},
		"a stream to a replica":     {stream("n1", 0), true},
		"a takeover":                {stream("", mcbp.StreamFlagTakeover), true},
		"a stream to somebody else": {stream("", 0), false},
		"a list of nodes":           {send(clusterConfig("", 1, 1, `{}`)), false},
		"a creation that changes none": {func(t *testing.T, _ *kvnode.Node, c *client) {
			require.Equal(t, mcbp.StatusKeyExists, c.do(createPacket()).Status())
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := startStandalone(t)
			client := login(t, n)
			client.set(1, "key", "value")
			c.use(t, n, client)
			assert.Equal(t, "value", string(login(t, n).get(1, "key").Value()))
			require.NoError(t, n.Stop())
			require.NoError(t, n.Restart())
			require.NoError(t, n.Warm(t.Context()))
			_, err := n.ServeAlone(t.Context(), testBucket, 8)
			if c.ends {
				require.ErrorIs(t, err, kvnode.ErrManaged)
				require.ErrorIs(t, n.TellAlone(testBucket, 1, []byte(`{}`)), kvnode.ErrManaged)
			} else {
				require.NoError(t, err)
			}
			client = login(t, n)
			if name == "a map for the bucket" {
				require.Equal(t, mcbp.StatusTemporaryFailure, client.trySet(1), "the manager lets clients in")
				for _, op := range []mcbp.Opcode{mcbp.OpGet, mcbp.OpDelete} {
					assert.Equal(t, mcbp.StatusTemporaryFailure,
						client.do(&mcbp.Packet{Opcode: op, VBucket: 1, Key: []byte("key")}).Status(), op)
				}
				client.ok(&mcbp.Packet{Opcode: mcbp.OpEnableTraffic})
			}
			assert.Equal(t, "value", string(client.get(1, "key").Value()), "the documents stay")
		})
	}
}

// To a manager, a bucket that was never used is as if it had just been created.
func TestAnEmptyStandaloneBucketIsHandedOverEmpty(t *testing.T) {
	long.Only(t)
	for name, use := range map[string]func(c *client){
		"created": func(c *client) { assert.Equal(t, mcbp.StatusKeyExists, c.do(createPacket()).Status()) },
		"told":    func(c *client) { c.ok(clusterConfig(testBucket, 1, 1, `{}`)) },
		"changed": func(c *client) { c.setVBucket(3, mcbp.VBucketReplica) },
		"replaced": func(c *client) {
			assert.Equal(t, mcbp.StatusNotMyVBucket, c.do(&mcbp.Packet{Opcode: mcbp.OpDelVBucket}).Status())
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := startStandalone(t)
			c := login(t, n)
			states, _ := c.stats("vbucket")
			require.Len(t, states, 8)
			use(c)
			states, _ = c.stats("vbucket")
			delete(states, "vb_3")
			assert.Empty(t, states)
			_, err := n.ServeAlone(t.Context(), testBucket, 8)
			require.ErrorIs(t, err, kvnode.ErrManaged)
		})
	}
}

// Without a directory a restart forgets the bucket, but its manager does not.
func TestAnInMemoryBucketIsNotRecreatedAfterAHandover(t *testing.T) {
	n, err := kvnode.Start(kvnode.Options{Name: "n0", User: testUser, Password: testPassword})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	serveStandalone(t, n)
	n.Kill()
	require.NoError(t, n.Restart())
	serveStandalone(t, n)
	login(t, n).ok(clusterConfig(testBucket, 1, 1, `{}`))
	n.Kill()
	require.NoError(t, n.Restart())
	_, err = n.ServeAlone(t.Context(), testBucket, 8)
	require.ErrorIs(t, err, kvnode.ErrManaged)
	assert.Zero(t, n.VBuckets(testBucket))
}

func TestABucketCreatedByAManagerIsNotServedStandalone(t *testing.T) {
	n := startNode(t, "n0")
	_, err := n.ServeAlone(t.Context(), testBucket, 1024)
	require.ErrorIs(t, err, kvnode.ErrManaged)
	states, _ := login(t, n).stats("vbucket")
	assert.Empty(t, states)
}

// The node is the only member of its topologies, so it is the majority, whatever it is
// called by now.
func TestAStandaloneNodeAcceptsDurableWrites(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"n0", "renamed"} {
		n, err := kvnode.Start(kvnode.Options{Name: name, User: testUser, Password: testPassword, Dir: dir, DiskNoSync: true})
		require.NoError(t, err)
		serveStandalone(t, n)
		assert.Equal(t, mcbp.StatusSuccess,
			login(t, n, durableFeatures...).do(durably(setPacket(1, "key", "value"), majority, 0)).Status(), name)
		require.NoError(t, n.Close())
	}
}

// readAnnouncement reads an announcement and returns its bucket, and its epoch and revision in hex.
func (c *client) readAnnouncement() (bucket, version string) {
	c.t.Helper()
	f := c.read()
	require.Equal(c.t, mcbp.MagicServerRequest, f.Magic(), "%v", f)
	require.Equal(c.t, mcbp.Opcode(1), f.Opcode())
	assert.Empty(c.t, f.Value())
	return string(f.Key()), hex.EncodeToString(f.Extras())
}

func TestClientsAreNotifiedOfNewConfiguration(t *testing.T) {
	n := startNode(t, "n0")
	admin, silent := login(t, n), login(t, n, mcbp.FeatureDuplex)
	c := login(t, n, mcbp.FeatureDuplex, mcbp.FeatureClusterMapPushBrief)
	other := login(t, n, mcbp.FeatureDuplex, mcbp.FeatureClusterMapPushBrief)
	require.NoError(t, n.CreateBucket("other", 4))
	other.choose("other")
	outside := enter(t, n)
	outside.ok(&mcbp.Packet{Opcode: mcbp.OpHello, Value: []byte{0, 0x0c, 0, 0x1f}})

	admin.ok(clusterConfig(testBucket, 1, 5, `{"rev":5}`))
	bucket, version := c.readAnnouncement()
	assert.Equal(t, testBucket, bucket)
	assert.Equal(t, "00000000000000010000000000000005", version)
	c.write((&mcbp.Packet{Magic: mcbp.MagicServerResponse, Opcode: 1}).Frame())
	assert.JSONEq(t, `{"rev":5}`, string(c.ok(&mcbp.Packet{Opcode: mcbp.OpGetClusterConfig}).Value()))

	admin.ok(clusterConfig(testBucket, 1, 5, `{"rev":5}`))
	admin.ok(clusterConfig(testBucket, 1, 6, `{"rev":6}`))
	_, version = c.readAnnouncement()
	assert.Equal(t, "00000000000000010000000000000006", version, "a repeated configuration is not announced")

	admin.ok(clusterConfig("other", 1, 7, `{}`))
	bucket, version = other.readAnnouncement()
	assert.Equal(t, "other", bucket)
	assert.Equal(t, "00000000000000010000000000000007", version)
	admin.ok(clusterConfig("", 1, 8, `{}`))
	bucket, version = outside.readAnnouncement()
	assert.Empty(t, bucket)
	assert.Equal(t, "00000000000000010000000000000008", version)

	fresh := login(t, n, mcbp.FeatureDuplex, mcbp.FeatureClusterMapPushBrief)
	admin.ok(clusterConfig("other", 1, 9, `{}`))
	_, version = other.readAnnouncement()
	assert.Equal(t, "00000000000000010000000000000009", version)
	for _, quiet := range []*client{silent, c, other, outside, fresh} {
		quiet.ok(&mcbp.Packet{Opcode: mcbp.OpNoop})
	}
}

// Clients are only notified if they accept requests, and no longer once they opt out.
func TestConfigNotificationsRequireNegotiation(t *testing.T) {
	n := startNode(t, "n0")
	admin, c := login(t, n), login(t, n)
	hello := func(features ...byte) string {
		return hex.EncodeToString(c.ok(&mcbp.Packet{Opcode: mcbp.OpHello, Value: features}).Value())
	}
	standalone := &mcbp.Packet{Opcode: mcbp.OpHello, Value: []byte{0, 0x1f}}
	assert.Equal(t, mcbp.StatusInvalid, c.do(standalone).Status(), "not without duplex")
	assert.Equal(t, "000c001f", hello(0, 0x1f, 0, 0x0c))
	admin.ok(clusterConfig(testBucket, 1, 1, `{}`))
	c.readAnnouncement()
	assert.Equal(t, "000c", hello(0, 0x0c))
	admin.ok(clusterConfig(testBucket, 1, 2, `{}`))
	c.ok(&mcbp.Packet{Opcode: mcbp.OpNoop})

	plain := login(t, n)
	plain.write((&mcbp.Packet{Magic: mcbp.MagicServerResponse, Opcode: 1}).Frame())
	plain.awaitClosed()
}

// A DCP connection can be notified too, although another goroutine writes there.
func TestDCPConnectionIsNotifiedOfNewConfiguration(t *testing.T) {
	n := startNode(t, "n0")
	admin, c := login(t, n), login(t, n, mcbp.FeatureDuplex, mcbp.FeatureClusterMapPushBrief)
	admin.setVBucket(1, mcbp.VBucketActive)
	admin.set(1, "k", "v")
	c.write(mcbp.Open{Name: testLink, Flags: mcbp.OpenFlagsReplicaProducer}.Append(nil))
	require.Equal(t, mcbp.StatusSuccess, c.read().Status())
	admin.ok(clusterConfig(testBucket, 1, 5, `{"rev":5}`))
	bucket, _ := c.readAnnouncement()
	assert.Equal(t, testBucket, bucket)
	c.write(mcbp.StreamRequest{VBucket: 1, End: 1}.Append(nil))
	for _, op := range []mcbp.Opcode{mcbp.OpDCPStreamReq, mcbp.OpDCPSnapshotMarker, mcbp.OpDCPMutation, mcbp.OpDCPStreamEnd} {
		assert.Equal(t, op, c.read().Opcode())
	}
}

// A client that does not read delays neither the setter of a configuration nor other clients, and
// gets the newest one when it reads.
func TestASlowClientGetsOnlyTheNewestConfiguration(t *testing.T) {
	long.Only(t)
	n := startNode(t, "n0", func(o *kvnode.Options) { o.IdleTimeout = time.Minute })
	admin, slow := login(t, n), login(t, n, mcbp.FeatureDuplex, mcbp.FeatureClusterMapPushBrief)
	admin.setVBucket(1, mcbp.VBucketActive)
	const requests = 40
	value := string(make([]byte, 1<<20))
	admin.set(1, "k", value)
	for range requests { // more than the sockets can hold
		slow.write((&mcbp.Packet{Opcode: mcbp.OpGet, VBucket: 1, Key: []byte("k")}).Frame())
	}
	const revisions = 2000
	for revision := range uint64(revisions) {
		admin.ok(clusterConfig(testBucket, 1, revision+1, strconv.Itoa(int(revision))))
	}
	answers, last := 0, ""
	for answers < requests || last != "000000000000000100000000000007d0" {
		f := slow.read()
		if f.Magic() == mcbp.MagicServerRequest {
			last = hex.EncodeToString(f.Extras())
			continue
		}
		require.Len(t, f.Value(), len(value))
		answers++
	}
}
