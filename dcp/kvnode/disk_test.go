package kvnode_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

// onDisk gives a node a directory.
func onDisk(dir string) func(*kvnode.Options) {
	return func(o *kvnode.Options) { o.Dir, o.DiskNoSync = dir, true }
}

// onDisks gives each node a directory of its own.
func onDisks(t testing.TB) func(*kvnode.Options) {
	return func(o *kvnode.Options) { onDisk(t.TempDir())(o) }
}

// restart restarts a node that is down, and waits until it is warm.
func restart(t testing.TB, n *kvnode.Node) *client {
	t.Helper()
	require.NoError(t, n.Restart())
	require.NoError(t, n.Warm(t.Context()))
	return login(t, n)
}

func (c *client) persist(vb uint16, seqno uint64) mcbp.Status {
	c.t.Helper()
	return c.do(&mcbp.Packet{Opcode: mcbp.OpSeqnoPersistence, VBucket: vb, Extras: binary.BigEndian.AppendUint64(nil, seqno)}).Status()
}

// awaitSettled waits until everything about a copy is on disk, including state and failover log: a
// deletion with async=0 waits for all earlier changes.
func (c *client) awaitSettled() {
	c.t.Helper()
	eventually(c.t, "all is on disk", func() bool {
		c.setVBucket(1023, mcbp.VBucketDead)
		return c.do(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 1023, Value: []byte("async=0")}).Status() == mcbp.StatusSuccess
	})
}

func (c *client) failoverLog(vb uint16) []mcbp.FailoverEntry {
	c.t.Helper()
	return parsed(c.t, mcbp.ParseFailoverLog, c.ok(&mcbp.Packet{Opcode: mcbp.OpGetFailoverLog, VBucket: vb}).Value())
}

func TestWritesDoNotWaitForALaggingDisk(t *testing.T) {
	n := startNode(t, "n0", onDisks(t), func(o *kvnode.Options) {
		o.DiskRate, o.PersistenceTimeout = kvnode.DiskStalled, 20*time.Millisecond
	})
	c := login(t, n)
	c.setVBucket(7, mcbp.VBucketActive)
	c.set(7, "k1", "v")
	c.set(7, "k2", "v")
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.persist(7, 1))
	assert.Equal(t, "0", c.stat("vbucket-details", 7, "persistence_seqno"))
	assert.Equal(t, "0", c.stat("vbucket-seqno", 7, "last_persisted_seqno"))
	assert.Equal(t, "2", c.stat("vbucket-seqno", 7, "high_seqno"))
	observe := &mcbp.Packet{
		Opcode: mcbp.OpObserveSeqno, VBucket: 7, Value: binary.BigEndian.AppendUint64(nil, c.failoverLog(7)[0].UUID),
	}
	seen := c.ok(observe).Value()
	assert.EqualValues(t, 0, binary.BigEndian.Uint64(seen[11:]), "persisted")
	assert.EqualValues(t, 2, binary.BigEndian.Uint64(seen[19:]), "in memory")
	n.SetDiskRate(0)
	eventually(t, "the disk catches up", func() bool { return c.persist(7, 2) == mcbp.StatusSuccess })
	assert.Equal(t, "2", c.stat("vbucket-details", 7, "persistence_seqno"))
	assert.Equal(t, "2", c.stat("vbucket-seqno", 7, "last_persisted_seqno"))
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.persist(7, 3), "there is no seqno 3")
}

func TestKillLosesUnpersistedChanges(t *testing.T) {
	n := startNode(t, "n0", func(o *kvnode.Options) { o.Dir = t.TempDir() })
	c := login(t, n, mcbp.FeatureJSON)
	c.topology(7, `[["n0",null]]`)
	c.set(7, "k1", "old")
	first := c.set(7, "k2", "v")
	c.set(7, "k3", "v")
	c.del(7, "k3")
	require.Equal(t, mcbp.StatusSuccess, c.persist(7, 4))
	before := c.failoverLog(7)
	n.SetDiskRate(kvnode.DiskStalled)
	c.set(7, "k1", "new")
	c.set(7, "k4", "v")
	c.setVBucket(8, mcbp.VBucketActive)
	n.Kill()
	c.awaitClosed()
	n.SetDiskRate(0)

	c = restart(t, n)
	assert.Equal(t, "old", string(c.get(7, "k1").Value()))
	assert.Equal(t, first.CAS(), c.get(7, "k2").CAS())
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(7, "k3").Status())
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(7, "k4").Status())
	assert.Equal(t, "4", c.stat("vbucket-details", 7, "high_seqno"))
	assert.Equal(t, "4", c.stat("vbucket-details", 7, "persistence_seqno"))
	assert.Equal(t, "2", c.stat("vbucket-details", 7, "num_items"))
	assert.JSONEq(t, `[["n0",null]]`, c.stat("vbucket-details", 7, "topology"))
	assert.Equal(t, "active", c.stat("vbucket", 7, ""))
	_, status := c.stats("vbucket 8")
	assert.Equal(t, mcbp.StatusNotMyVBucket, status, "the disk had not heard of it")
	after := c.failoverLog(7)
	require.Len(t, after, len(before)+1)
	assert.Equal(t, before, after[1:])
	assert.EqualValues(t, 4, after[0].Seqno)
	newer := c.set(7, "k2", "v")
	assert.Greater(t, newer.CAS(), first.CAS())

	c.awaitSettled()
	n.Kill()
	c = restart(t, n)
	assert.Equal(t, after, c.failoverLog(7)[1:], "the entry of the first restart has come to the disk")
}

func TestCleanStopLosesNoData(t *testing.T) {
	n := startNode(t, "n0", onDisks(t), func(o *kvnode.Options) { o.DiskRate = kvnode.DiskStalled })
	c := login(t, n)
	c.setVBucket(7, mcbp.VBucketActive)
	c.setVBucket(8, mcbp.VBucketReplica)
	for _, key := range []string{"a", "b", "c"} {
		c.set(7, key, "v")
	}
	log, digest := c.failoverLog(7), c.stat("vbucket-digest", 7, "digest")
	require.NoError(t, n.Stop())
	require.NoError(t, n.Stop(), "again")
	n.Kill()
	n.SetDiskRate(0)
	for range 2 {
		c = restart(t, n)
		assert.Equal(t, log, c.failoverLog(7), "the history goes on")
		assert.Equal(t, digest, c.stat("vbucket-digest", 7, "digest"))
		assert.Equal(t, "replica", c.stat("vbucket", 8, ""))
		require.NoError(t, n.Stop())
	}
	restart(t, n)
	n.Kill()
	c = restart(t, n)
	assert.Equal(t, digest, c.stat("vbucket-digest", 7, "digest"))
	assert.Equal(t, log, c.failoverLog(7)[1:], "what was stopped in order once may be killed another time")
}

// Changes without a document are stored as well: states, topologies, failover logs.
func TestVBucketStatesArePersisted(t *testing.T) {
	p := pairWith(t, onDisks(t), 5, 6, 7)
	p.a.set(6, "k", "v")
	p.a.set(7, "k", "v")
	p.a.awaitSettled()
	p.b.awaitSettled()
	p.r.open(5, 0)
	at := p.r.position()
	p.r.open(7, mcbp.StreamFlagTakeover)
	p.r.await("the takeover's end", at, isRequest(mcbp.OpDCPStreamEnd, 7))
	login(t, p.n0, mcbp.FeatureJSON).topology(6, `[["n0","n1"]]`)
	logs := [][]mcbp.FailoverEntry{p.a.failoverLog(5), p.a.failoverLog(6), p.a.failoverLog(7)}
	p.a.awaitSettled()
	p.b.awaitSettled()
	p.n0.Kill()
	p.n1.Kill()
	p.a, p.b = restart(t, p.n0), restart(t, p.n1)
	assert.Equal(t, logs[0], p.b.failoverLog(5), "a replica has its active's, also without documents")
	assert.JSONEq(t, `[["n0","n1"]]`, p.a.stat("vbucket-details", 6, "topology"))
	assert.Equal(t, logs[1], p.a.failoverLog(6)[1:])
	assert.Equal(t, "dead", p.stateOn(p.a, 7))
	assert.Equal(t, logs[2], p.a.failoverLog(7), "a dead copy begins nothing")
	assert.Equal(t, "active", p.stateOn(p.b, 7))
	assert.Equal(t, logs[2], p.b.failoverLog(7)[1:])
}

// A closed node leaves its data to the next node in the same directory.
func TestNewNodeLoadsDirectoryOfClosedNode(t *testing.T) {
	long.Only(t)
	dir := t.TempDir()
	n, err := kvnode.Start(kvnode.Options{Name: "n0", Dir: dir, DiskNoSync: true})
	require.NoError(t, err)
	_, err = kvnode.Start(kvnode.Options{Name: "n1", Dir: dir, DiskNoSync: true})
	require.ErrorIs(t, err, kvnode.ErrDirectoryInUse, "also while there is nothing in it")
	require.ErrorContains(t, err, dir)

	require.NoError(t, n.CreateBucket(testBucket, 1024))
	require.NoError(t, n.CreateBucket("böse/../bucket", 4))
	c := connect(t, n)
	c.choose(testBucket)
	c.setVBucket(1023, mcbp.VBucketActive)
	c.set(1023, "k", "v")
	require.NoError(t, n.Close())

	n, err = kvnode.Start(kvnode.Options{Name: "n1", Dir: dir, DiskNoSync: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, n.Close()) }()
	require.NoError(t, n.Warm(t.Context()))
	c = connect(t, n)
	assert.Equal(t, "böse/../bucket default", string(c.ok(&mcbp.Packet{Opcode: mcbp.OpListBuckets}).Value()))
	c.choose(testBucket)
	assert.Equal(t, "v", string(c.get(1023, "k").Value()))
	require.Error(t, n.CreateBucket(testBucket, 1024), "it is there already")
}

// Whatever name or size a client chooses for a bucket, the node can start again.
func TestAllBucketsSurviveARestart(t *testing.T) {
	n := startNode(t, "n0", onDisks(t))
	c := login(t, n)
	created := func(name, config string) mcbp.Status {
		return c.do(&mcbp.Packet{
			Opcode: mcbp.OpCreateBucket, Key: []byte(name), Value: []byte("ep.so\x00max_vbuckets=8;" + config),
		}).Status()
	}
	assert.Equal(t, mcbp.StatusInvalid, created("\xff", ""), "no name that can be written down")
	assert.Equal(t, mcbp.StatusSuccess, created("\u2028 <\"\x00", ""))
	n.Kill()
	c = restart(t, n)
	assert.Equal(t, "default \u2028 <\"\x00", string(c.ok(&mcbp.Packet{Opcode: mcbp.OpListBuckets}).Value()))
}

// After a restart, data counts towards the quota as before, and expires when it would have.
func TestMemoryAccountingSurvivesARestart(t *testing.T) {
	mc := newHand()
	n := startNode(t, "n0", onDisks(t), mc.set)
	c := login(t, n)
	c.smallBucket(10_000)
	c.setVBucket(7, mcbp.VBucketActive)
	c.ok(documentOf("large", 9_000))
	c.ok(expiring("k", 10))
	require.NoError(t, n.Stop())
	c = restart(t, n)
	c.choose("small")
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.do(documentOf("other", 300)).Status())
	assert.Equal(t, mcbp.StatusNoMemory, c.do(documentOf("other", 1000)).Status())
	mc.unix.Add(3600)
	eventually(t, "the pager has come by", func() bool { return statUint(t, c, "vbucket-seqno", 7, "high_seqno") == 3 })
	assert.Equal(t, "1", c.stat("vbucket-details", 7, "num_items"))
}

func TestANodeThatIsDownKeepsItsPort(t *testing.T) {
	n := startNode(t, "n0")
	c := login(t, n)
	addr := n.Addr()
	require.ErrorIs(t, n.Restart(), kvnode.ErrRunning)
	require.ErrorIs(t, n.Wipe(), kvnode.ErrRunning)
	n.Kill()
	c.awaitClosed()
	require.Error(t, n.CreateBucket("another", 4))
	refused := func() bool {
		socket, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", addr)
		if err != nil {
			return true
		}
		defer socket.Close()
		require.NoError(t, socket.SetDeadline(time.Now().Add(testTimeout)))
		_, err = socket.Read(make([]byte, 1))
		return err != nil && !os.IsTimeout(err)
	}
	for range 3 {
		assert.True(t, refused())
	}
	require.NoError(t, n.Restart())
	assert.Equal(t, addr, n.Addr())
	require.NoError(t, n.CreateBucket(testBucket, 1024), "without a disk nothing is left")
	login(t, n).setVBucket(7, mcbp.VBucketActive)
	require.NoError(t, n.Close())
	require.ErrorIs(t, n.Restart(), net.ErrClosed)
}

// While a bucket is loaded from disk, it answers with a temporary failure.
func TestBucketReturnsTemporaryFailureDuringWarmUp(t *testing.T) {
	n := startNode(t, "n0", onDisks(t))
	admin := login(t, n)
	admin.ok(&mcbp.Packet{
		Opcode: mcbp.OpCreateBucket, Key: []byte("closed"), Value: []byte("ep.so\x00max_vbuckets=8;data_traffic_enabled=false"),
	})
	c := connect(t, n)
	enter := func() {
		c = enter(t, n)
		c.choose("closed")
	}
	enter()
	c.setVBucket(7, mcbp.VBucketActive)
	c.ok(&mcbp.Packet{Opcode: mcbp.OpEnableTraffic})
	c.set(7, "k", "v")
	require.NoError(t, n.Stop())
	n.SetDiskRate(kvnode.DiskStalled)
	require.NoError(t, n.Restart())
	enter()
	for _, p := range []*mcbp.Packet{
		{Opcode: mcbp.OpGet, Key: []byte("k"), VBucket: 7},
		setPacket(7, "k", "w"),
		{Opcode: mcbp.OpEnableTraffic},
		{Opcode: mcbp.OpSetVBucket, VBucket: 7, Extras: []byte{1}},
		{Opcode: mcbp.OpGetAllVBSeqnos},
		{Opcode: mcbp.OpStat, Key: []byte("vbucket")},
	} {
		assert.Equal(t, mcbp.StatusTemporaryFailure, c.do(p).Status(), "%v", p.Opcode)
	}
	pairs, _ := c.stats("warmup")
	assert.Equal(t, "running", pairs["ep_warmup_thread"])
	assert.Equal(t, "0", pairs["ep_warmup_key_count"])
	eventually(t, "estimate", func() bool {
		pairs, _ = c.stats("warmup")
		return pairs["ep_warmup_estimated_key_count"] == "1"
	})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, n.Warm(ctx), context.Canceled)

	n.Kill() // interrupting a warm-up changes nothing
	require.NoError(t, n.Restart())
	enter()
	n.SetDiskRate(0)
	require.NoError(t, n.Warm(t.Context()))
	pairs, _ = c.stats("warmup")
	assert.Equal(t, "complete", pairs["ep_warmup_thread"])
	assert.Equal(t, "1", pairs["ep_warmup_key_count"])
	assert.Equal(t, mcbp.StatusTemporaryFailure, c.trySet(7), "traffic is still off")
	c.ok(&mcbp.Packet{Opcode: mcbp.OpEnableTraffic})
	assert.Equal(t, "v", string(c.get(7, "k").Value()))
	assert.Len(t, c.failoverLog(7), 1, "that of its creation")
}

func TestWhatIsDeletedStaysDeleted(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, "n0", onDisk(dir))
	c := login(t, n)
	for vb := range uint16(3) {
		c.setVBucket(vb, mcbp.VBucketActive)
		c.set(vb, "old", "v")
	}
	c.ok(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 0})
	c.ok(&mcbp.Packet{Opcode: mcbp.OpDelVBucket, VBucket: 1})
	c.setVBucket(1, mcbp.VBucketActive)
	c.set(1, "new", "v")
	c.awaitSettled()
	n.Kill()
	c = restart(t, n)
	pairs, _ := c.stats("vbucket")
	assert.Equal(t, map[string]string{"vb_1": "active", "vb_2": "active"}, pairs)
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(1, "old").Status())
	assert.Equal(t, mcbp.StatusSuccess, c.get(1, "new").Status())

	c.ok(&mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(testBucket)})
	entries, err := filepath.Glob(filepath.Join(dir, "*.bucket"))
	require.NoError(t, err)
	assert.Empty(t, entries)
	require.NoError(t, n.CreateBucket(testBucket, 1024))
	n.Kill()
	pairs, _ = restart(t, n).stats("vbucket")
	assert.Empty(t, pairs)
}

// A rollback is stored together with what follows it: after a restart, nothing of the abandoned
// branch is left.
func TestRollbackIsPersisted(t *testing.T) {
	for _, changed := range []bool{false, true} { // a copy that is only ahead rolls back a little, a diverged one to zero
		p := pairWith(t, onDisks(t), 7)
		p.a.set(7, "both", "1")
		p.r.open(7, 0)
		p.same(t, 7)
		p.r.shutStream(7)
		p.b.setVBucket(7, mcbp.VBucketActive)
		p.b.set(7, "left", "1")
		if changed {
			p.b.set(7, "both", "2")
		}
		require.Equal(t, mcbp.StatusSuccess, p.b.persist(7, 2))
		p.b.setVBucket(7, mcbp.VBucketReplica)
		p.a.set(7, "after", "1")
		p.r.open(7, 0)
		p.same(t, 7)
		p.b.awaitSettled()
		p.n1.Kill()
		p.b = restart(t, p.n1)
		p.same(t, 7)
		assert.Len(t, dump(t, p.n1, 7).docs, 2)
	}
}

// A replica that went down inside a snapshot says so when it resumes.
func TestRestartedReplicaResumesMidSnapshot(t *testing.T) {
	n := startNode(t, "n1", onDisks(t))
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	log := []mcbp.FailoverEntry{{UUID: 77, Seqno: 2}, {UUID: 76}}
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	c.streams(0, log...)
	const farCAS = 1 << 62 // from an active whose clock is ahead
	for _, m := range []mcbp.SnapshotMarker{{Start: 0, End: 3}, {Start: 4, End: 9}} {
		m.VBucket, m.Opaque, m.Flags = 7, mcbp.Opaque{1}, mcbp.SnapshotMemory
		c.write(m.Append(nil))
		seqno := m.Start + 1
		for ; seqno <= min(m.End, 5); seqno++ {
			d := mcbp.Mutation{
				VBucket: 7, Opaque: mcbp.Opaque{1}, BySeqno: seqno, RevSeqno: 1, CAS: farCAS, Key: []byte{0, 'k', byte(seqno)},
			}
			c.write(d.Append(nil))
		}
	}
	require.Equal(t, mcbp.StatusSuccess, admin.persist(7, 5))
	n.Kill()
	admin = restart(t, n)
	assert.Equal(t, log, admin.failoverLog(7))
	assert.EqualValues(t, 3, statUint(t, admin, "vbucket-seqno", 7, "last_persisted_snap_start"))
	assert.EqualValues(t, 9, statUint(t, admin, "vbucket-seqno", 7, "last_persisted_snap_end"))
	assert.Len(t, dump(t, n, 7).docs, 4)
	r := openDCP(t, n, kvnode.RoleConsumer, testLink, "").streams(0, log...)
	assert.EqualValues(t, 5, r.Start)
	assert.EqualValues(t, 3, r.SnapStart)
	assert.EqualValues(t, 9, r.SnapEnd)
	assert.EqualValues(t, 77, r.VBUUID)
	admin.setVBucket(7, mcbp.VBucketActive)
	assert.EqualValues(t, 3, admin.failoverLog(7)[0].Seqno, "a branch begins where the copy is complete")
	assert.Greater(t, admin.set(7, "k", "v").CAS(), uint64(farCAS))
}

// askedContext signals when a caller starts to wait for its end.
type askedContext struct {
	context.Context
	tell func()
}

func (c askedContext) Done() <-chan struct{} {
	c.tell()
	return c.Context.Done()
}

func TestDeletingBucketDuringWarmUpCausesNoError(t *testing.T) {
	n := startNode(t, "n0", onDisks(t))
	c := login(t, n)
	c.setVBucket(7, mcbp.VBucketActive)
	c.set(7, "k", "v")
	require.NoError(t, n.Stop())
	n.SetDiskRate(kvnode.DiskStalled)
	require.NoError(t, n.Restart())
	asked, problem := make(chan struct{}), make(chan error, 1)
	go func() { problem <- n.Warm(askedContext{t.Context(), sync.OnceFunc(func() { close(asked) })}) }()
	<-asked
	c = enter(t, n)
	c.ok(&mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(testBucket)})
	require.NoError(t, <-problem)
}

// A damaged bucket may be deleted while its replacement is being written.
func TestDeletingDamagedBucketRemovesItsReplacementFile(t *testing.T) {
	for name, remove := range map[string]func(t *testing.T, n *kvnode.Node){
		"deleted": func(t *testing.T, n *kvnode.Node) {
			login(t, n).ok(&mcbp.Packet{Opcode: mcbp.OpDeleteBucket, Key: []byte(testBucket)})
			n.Kill()
		},
		"wiped": func(t *testing.T, n *kvnode.Node) {
			n.Kill()
			require.NoError(t, n.Wipe())
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := startNode(t, "n0", onDisk(dir))
			c := login(t, n)
			c.setVBucket(7, mcbp.VBucketActive)
			c.set(7, "k", "v")
			c.awaitSettled()
			file := filepath.Join(dir, testBucket+".bucket")
			written, err := os.ReadFile(file)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(file+".replacement", written, 0o600))
			remove(t, n)
			require.NoError(t, n.Restart())
			require.NoError(t, n.Warm(t.Context()))
			assert.Zero(t, n.VBuckets(testBucket))
		})
	}
}

// testdata/format2.bucket.gz is the first format with other collections than the default one: the
// bucket "default" with 16 vbuckets, manifest 3 with the collections 8 and 10, and in vbucket 7 a
// document "k" in each. Collection 9 was dropped. Files of format 1 are in test/compat.
func TestFormat2FilesCanBeOpened(t *testing.T) {
	dir := t.TempDir()
	packed, err := os.Open("testdata/format2.bucket.gz")
	require.NoError(t, err)
	defer packed.Close()
	unpacked, err := gzip.NewReader(packed)
	require.NoError(t, err)
	file, err := io.ReadAll(unpacked)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, testBucket+".bucket"), file, 0o600))

	n, err := kvnode.Start(kvnode.Options{Name: "n0", User: testUser, Password: testPassword, Dir: dir, DiskNoSync: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, n.Close()) }()
	require.NoError(t, n.Warm(t.Context()))
	manifest, ok := n.Manifest(testBucket)
	require.True(t, ok)
	assert.JSONEq(t, string(withCollections(3, 8, 10)), string(manifest))
	c := login(t, n, mcbp.FeatureCollections)
	for _, key := range []string{"\x00k", "\x08k", "\x0ak"} {
		assert.Equal(t, "v", string(c.get(7, key).Value()), "%q", key)
	}
	assert.Equal(t, mcbp.StatusUnknownCollection, c.get(7, "\x09k").Status())
}

func TestCompactionResponsesMatchRealEngine(t *testing.T) {
	compact := func(vb uint16, change func(extras []byte)) *mcbp.Packet {
		extras := make([]byte, 24)
		change(extras)
		return &mcbp.Packet{Opcode: mcbp.OpCompactDB, VBucket: vb, Extras: extras}
	}
	right := func([]byte) {}
	dir := t.TempDir()
	c := login(t, startNode(t, "n0", func(o *kvnode.Options) { o.Dir = dir }))
	c.setVBucket(1, mcbp.VBucketActive)
	c.set(1, "k", "v")
	assert.Equal(t, mcbp.StatusSuccess, c.do(compact(1, right)).Status())
	assert.Equal(t, mcbp.StatusNotMyVBucket, c.do(compact(2, right)).Status())
	assert.Equal(t, mcbp.StatusInvalid, c.do(compact(1, func(e []byte) { e[23] = 1 })).Status())
	files, status := c.stats("diskinfo detail")
	assert.Equal(t, mcbp.StatusSuccess, status)
	assert.NotEqual(t, "0", files["vb_1:file_size"])
	assert.Equal(t, files["vb_1:data_size"], files["vb_1:file_size"], "nothing is unused")
	config, _ := c.stats("config")
	assert.Equal(t, "couchdb", config["ep_backend"])

	c = login(t, startNode(t, "n1"))
	c.setVBucket(1, mcbp.VBucketActive)
	assert.Equal(t, mcbp.StatusNotSupported, c.do(compact(1, right)).Status(), "it has no disk")
	_, status = c.stats("diskinfo detail")
	assert.Equal(t, mcbp.StatusKeyNotFound, status)
}

// A file that is mostly unused gets smaller, while others write, and everything in it is there
// after a restart.
func TestCompactionReclaimsSpaceOfDeletedDocuments(t *testing.T) {
	long.Only(t)
	dir := t.TempDir()
	n := startNode(t, "n0", onDisk(dir))
	c, writer := login(t, n), login(t, n)
	c.setVBucket(1, mcbp.VBucketActive)
	c.setVBucket(2, mcbp.VBucketActive)
	const documents = 2000
	for i := range uint16(documents) {
		c.set(1, utoa(i), strings.Repeat("x", 2000))
	}
	require.Equal(t, mcbp.StatusSuccess, c.persist(1, documents))
	for i := range uint16(documents) {
		c.del(1, utoa(i))
	}
	require.Equal(t, mcbp.StatusSuccess, c.persist(1, 2*documents))
	size := func() int64 {
		info, err := os.Stat(filepath.Join(dir, testBucket+".bucket"))
		require.NoError(t, err)
		return info.Size()
	}
	sizes, _ := c.stats("diskinfo")
	assert.Greater(t, len(sizes["ep_db_file_size"]), len(sizes["ep_db_data_size"]), "%v", sizes)
	before, written := size(), make(chan struct{})
	go func() {
		defer close(written)
		for i := range uint16(documents) {
			writer.write(setPacket(2, utoa(i), "v").Frame())
			writer.read()
		}
	}()
	assert.Equal(t, mcbp.StatusSuccess, c.do(&mcbp.Packet{Opcode: mcbp.OpCompactDB, VBucket: 1, Extras: make([]byte, 24)}).Status())
	assert.Less(t, size(), before/2)
	sizes, _ = c.stats("diskinfo")
	assert.Equal(t, sizes["ep_db_data_size"], sizes["ep_db_file_size"])
	<-written
	require.Equal(t, mcbp.StatusSuccess, c.persist(2, documents))
	expected := []string{c.stat("vbucket-digest", 1, "digest"), c.stat("vbucket-digest", 2, "digest")}
	n.Kill()
	c = restart(t, n)
	assert.Equal(t, expected, []string{c.stat("vbucket-digest", 1, "digest"), c.stat("vbucket-digest", 2, "digest")})
}

var damages = flag.Int("damages", long.Choose(5, 20), "how many files TestFileDamageNeverCausesSilentDataLoss damages")

// damagedDir is the directory of a node that is damaged between its runs. The bucket has 8
// vbuckets.
type damagedDir struct {
	t     *testing.T
	dir   string
	file  string
	whole []byte
}

const damagedDocs = 60

func damagedKey(i int) (key string, vb uint16) { return fmt.Sprintf("key-%d", i), uint16(i % 8) }

func damagedValue(i int) string {
	return fmt.Sprintf("value %d of a document, ", i) + string(bytes.Repeat([]byte{'x'}, 100*(i%20)))
}

func newDamaged(t *testing.T) *damagedDir {
	t.Helper()
	d := &damagedDir{t: t, dir: t.TempDir()}
	d.file = filepath.Join(d.dir, testBucket+".bucket")
	n, err := d.start()
	require.NoError(t, err)
	require.NoError(t, n.CreateBucket(testBucket, 8))
	c := d.client(n)
	for vb := range uint16(8) {
		c.setVBucket(vb, mcbp.VBucketActive)
	}
	for i := range damagedDocs {
		key, vb := damagedKey(i)
		c.set(vb, key, damagedValue(i))
	}
	require.NoError(t, n.Close())
	d.whole, err = os.ReadFile(d.file)
	require.NoError(t, err)
	return d
}

// start starts a node and waits until it is warm.
func (d *damagedDir) start() (*kvnode.Node, error) {
	d.t.Helper()
	n, err := kvnode.Start(kvnode.Options{Name: "n0", Dir: d.dir, DiskNoSync: true})
	require.NoError(d.t, err)
	return n, n.Warm(d.t.Context())
}

// replace starts a node with other content in the file.
func (d *damagedDir) replace(content []byte) (*kvnode.Node, error) {
	d.t.Helper()
	require.NoError(d.t, os.WriteFile(d.file, content, 0o600))
	return d.start()
}

func (d *damagedDir) client(n *kvnode.Node) *client {
	d.t.Helper()
	c := connect(d.t, n)
	c.choose(testBucket)
	return c
}

// A copy that cannot be read completely is empty and not active. The others are served, and the
// file is kept.
func TestACorruptDocumentInvalidatesItsVBucket(t *testing.T) {
	d := newDamaged(t)
	broken := bytes.ReplaceAll(d.whole, []byte("value 19 of"), []byte("value 91 of"))
	require.NotEqual(t, d.whole, broken)
	n, err := d.replace(broken)
	for range 2 {
		var damaged *kvnode.DamagedError
		require.ErrorAs(t, err, &damaged)
		assert.Equal(t, testBucket, damaged.Bucket)
		assert.Equal(t, []uint16{3}, damaged.VBuckets)
		var corrupt *kvnode.CorruptError
		require.ErrorAs(t, err, &corrupt)
		assert.Equal(t, damaged.File, corrupt.File)
		require.ErrorContains(t, err, `"key-19"`)
		kept, readErr := os.ReadFile(damaged.File)
		require.NoError(t, readErr)
		assert.Equal(t, broken, kept, "whoever wants to rescue the others of vbucket 3 can")

		c := d.client(n)
		for i := range damagedDocs {
			key, vb := damagedKey(i)
			if f := c.get(vb, key); vb == 3 {
				assert.Equal(t, mcbp.StatusNotMyVBucket, f.Status(), key)
			} else {
				assert.Equal(t, damagedValue(i), string(f.Value()), key)
			}
		}
		assert.Equal(t, "dead", c.stat("vbucket", 3, ""))
		pairs, _ := c.stats("warmup")
		assert.Contains(t, pairs["vb_3:damaged"], `"key-19"`)
		require.NoError(t, n.Close())
		n, err = d.start() // the damage is still reported after the next start
	}
	c := d.client(n)
	c.setVBucket(3, mcbp.VBucketActive) // an operator accepts the loss of the documents
	pairs, _ := c.stats("warmup")
	assert.NotContains(t, pairs, "vb_3:damaged")
	require.NoError(t, n.Close())
	n, err = d.start()
	require.NoError(t, err)
	require.NoError(t, n.Close())
}

// The active fills a damaged replica from the beginning, although it does not roll back to what the
// replica has lost.
func TestDamagedReplicaIsRebuiltFromActive(t *testing.T) {
	dir := t.TempDir()
	n0, n1 := startNode(t, "n0"), startNode(t, "n1", onDisk(dir))
	p := &pair{n0: n0, n1: n1, a: login(t, n0), b: login(t, n1)}
	p.a.setVBucket(7, mcbp.VBucketActive)
	p.b.setVBucket(7, mcbp.VBucketReplica)
	p.a.set(7, "first", "a value to find")
	p.a.set(7, "second", "another")
	p.r = join(t, n0, n1, testLink)
	p.r.open(7, 0)
	p.same(t, 7)
	require.NoError(t, n1.Stop())
	file := filepath.Join(dir, testBucket+".bucket")
	whole, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(file, bytes.ReplaceAll(whole, []byte("a value to find"), []byte("a value nowhere")), 0o600))
	require.NoError(t, n1.Restart())
	var damaged *kvnode.DamagedError
	require.ErrorAs(t, n1.Warm(t.Context()), &damaged)
	p.b = login(t, n1)
	assert.Equal(t, "replica", p.b.stat("vbucket", 7, ""))
	assert.Equal(t, "0", p.b.stat("vbucket-seqno", 7, "last_persisted_snap_start"), "it is complete up to nothing")
	assert.Greater(t, statUint(t, p.b, "vbucket-seqno", 7, "high_seqno"), statUint(t, p.b, "vbucket-seqno", 7, "abs_high_seqno"))
	p.r = join(t, n0, n1, testLink)
	p.r.open(7, 0)
	p.same(t, 7)
	assert.Len(t, rollbacks(p.r), 1)
	pairs, _ := p.b.stats("warmup")
	assert.NotContains(t, pairs, "vb_7:damaged")
}

// A completely unreadable bucket is reported by name. The node serves the other buckets, and
// creates no empty bucket of that name.
func TestUnreadableBucketFileIsReported(t *testing.T) {
	d := newDamaged(t)
	for what, content := range map[string][]byte{
		"garbage": bytes.Repeat([]byte("garbage "), 4096), "short": d.whole[:3000], "zeros": make([]byte, len(d.whole)),
	} {
		n, err := d.replace(content)
		var corrupt *kvnode.CorruptError
		require.ErrorAs(t, err, &corrupt, what)
		assert.Equal(t, d.file, corrupt.File, what)
		require.ErrorContains(t, err, d.file, what)
		require.ErrorAs(t, n.CreateBucket(testBucket, 8), &corrupt, what)
		require.NoError(t, n.CreateBucket("another", 8), what)
		require.NoError(t, n.Close())
		require.NoError(t, os.Remove(filepath.Join(d.dir, "another.bucket")))
		kept, err := os.ReadFile(d.file)
		require.NoError(t, err)
		assert.Equal(t, content, kept, what)
	}
	n, err := d.replace(nil)
	require.NoError(t, err, "a creation that was cut short is none")
	require.NoError(t, n.CreateBucket(testBucket, 8))
	require.NoError(t, n.Close())
}

// If the page that names the newest transaction is damaged, the file is as it was before. Its
// writes may already have been reported as persisted.
func TestLostDiskTransactionIsReported(t *testing.T) {
	d := newDamaged(t)
	n, err := d.start()
	require.NoError(t, err)
	c := d.client(n)
	log := c.failoverLog(1)
	c.set(1, "last", "v")
	require.Equal(t, mcbp.StatusSuccess, c.persist(1, statUint(t, c, "vbucket-seqno", 1, "high_seqno")))
	n.Kill()
	require.NoError(t, n.Close())
	whole, err := os.ReadFile(d.file)
	require.NoError(t, err)
	const txid = 64 // the offset of the transaction ID in a meta page
	newest := 0
	if binary.NativeEndian.Uint64(whole[os.Getpagesize()+txid:]) > binary.NativeEndian.Uint64(whole[txid:]) {
		newest = os.Getpagesize()
	}
	whole[newest+txid]++
	n, err = d.replace(whole)
	var corrupt *kvnode.CorruptError
	require.ErrorAs(t, err, &corrupt)
	require.ErrorContains(t, err, "newest writes")
	c = d.client(n)
	assert.Equal(t, mcbp.StatusKeyNotFound, c.get(1, "last").Status())
	assert.Equal(t, log, c.failoverLog(1)[1:], "copies that have more must not be told that they agree")
	require.NoError(t, n.Close())
	n, err = d.start()
	require.NoError(t, err)
	require.NoError(t, n.Close())
}

// Wherever a file is damaged, no document is missing from a copy that is served, and none is an
// older version.
func TestFileDamageNeverCausesSilentDataLoss(t *testing.T) {
	seed := seeds.First()
	rng := rand.New(rand.NewPCG(seed, 0))
	d := newDamaged(t)
	unreadable, holes := 0, 0
	for range *damages {
		broken := bytes.Clone(d.whole)
		at := rng.IntN(len(broken))
		to := min(len(broken), at+1+rng.IntN(3*os.Getpagesize()))
		kind := rng.IntN(4)
		switch kind {
		case 0:
			broken = broken[:at]
		case 1:
			clear(broken[at:to])
		case 2:
			copy(broken[at:to], broken[rng.IntN(len(broken)):])
		case 3:
			broken[at] ^= byte(1 + rng.IntN(255))
		}
		n, err := d.replace(broken)
		if n.VBuckets(testBucket) == 0 {
			require.Error(t, err)
			unreadable++
			require.NoError(t, n.Close())
			continue
		}
		c := d.client(n)
		served := 0
		for i := range damagedDocs {
			key, vb := damagedKey(i)
			f := c.get(vb, key)
			if f.Status() == mcbp.StatusNotMyVBucket {
				require.Errorf(t, err, "%d: %d to %d of %d", kind, at, to, len(d.whole))
				continue
			}
			served++
			require.Equal(t, damagedValue(i), string(f.Value()), key)
		}
		if served < damagedDocs {
			holes++
		}
		require.NoError(t, n.Close())
	}
	t.Logf("%d damaged files: %d unreadable, %d with damaged vbuckets", *damages, unreadable, holes)
}
