package kvnode_test

import (
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

var durableFeatures = []mcbp.Feature{
	mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication, mcbp.FeatureMutationSeqno, mcbp.FeatureJSON,
}

const majority = mcbp.DurabilityMajority

// durably adds a durability requirement to a request.
func durably(p *mcbp.Packet, level mcbp.DurabilityLevel, timeout time.Duration) *mcbp.Packet {
	p.Magic = mcbp.MagicFramingRequest
	p.FramingExtras = mcbp.Durability{Level: level, Timeout: timeout}.AppendInfo(nil)
	return p
}

// topology makes a copy active with these chains.
func (c *client) topology(vb uint16, chains string) {
	c.t.Helper()
	c.ok(&mcbp.Packet{
		Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(mcbp.VBucketActive)}, Datatype: mcbp.DatatypeJSON,
		Value: []byte(`{"topology":` + chains + `}`),
	})
}

// begin sends a request and returns a channel for the answer.
func (c *client) begin(p *mcbp.Packet) <-chan mcbp.Frame {
	c.t.Helper()
	c.send(p)
	answer := make(chan mcbp.Frame, 1)
	go func() {
		f, _ := c.tryRead()
		answer <- f
	}()
	return answer
}

// durablePair is vbucket 7 on two nodes, replicated.
func durablePair(t *testing.T, chains string, change ...func(*kvnode.Options)) *pair {
	t.Helper()
	p := &pair{n0: startNode(t, "n0", change...), n1: startNode(t, "n1", change...)}
	p.a, p.b = login(t, p.n0, durableFeatures...), login(t, p.n1, durableFeatures...)
	p.a.topology(7, chains)
	p.b.setVBucket(7, mcbp.VBucketReplica)
	p.r = join(t, p.n0, p.n1, testLink)
	p.r.open(7, 0)
	return p
}

func (p *pair) preparedSeqno(c *client) uint64 {
	return statUint(p.a.t, c, "vbucket-durability-state", 7, "high_prepared_seqno")
}

func TestADurableWriteIsPreparedAcknowledgedAndCommitted(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`)
	w := login(t, p.n0, durableFeatures...)
	p.a.set(7, "k", "old")
	p.same(t, 7)
	p.r.hold(true)
	digest := p.a.stat("vbucket-digest", 7, "digest")
	answer := w.begin(durably(setPacket(7, "k", "new"), majority, 0))
	eventually(t, "prepared", func() bool { return p.preparedSeqno(p.a) == 2 })
	assert.Equal(t, digest, p.a.stat("vbucket-digest", 7, "digest"), "the documents are what they were")
	assert.Equal(t, "old", string(p.a.get(7, "k").Value()), "nobody reads what has no end")
	assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.a.do(setPacket(7, "k", "other")).Status())
	assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.a.do(durably(setPacket(7, "k", "other"), majority, 0)).Status())
	assert.Equal(t, "2", p.a.stat("vbucket-seqno", 7, "high_seqno"))
	assert.Equal(t, "1", p.a.stat("vbucket-seqno", 7, "max_visible_seqno"))
	assert.Equal(t, "0", p.a.stat("vbucket-seqno", 7, "high_completed_seqno"))
	assert.Equal(t, "1", p.a.stat("vbucket-details", 7, "num_items"))
	p.a.set(7, "other", "v")
	assert.Empty(t, answer)
	p.r.hold(false)
	f := <-answer
	require.Equal(t, mcbp.StatusSuccess, f.Status())
	assert.Len(t, f.Extras(), 16)
	assert.Equal(t, f.CAS(), p.a.get(7, "k").CAS())
	assert.Equal(t, "new", string(p.a.get(7, "k").Value()))
	p.same(t, 7)
	for _, c := range []*client{p.a, p.b} {
		assert.Equal(t, "4", c.stat("vbucket-seqno", 7, "high_seqno"))
		assert.Equal(t, "2", c.stat("vbucket-seqno", 7, "high_prepared_seqno"))
		assert.Equal(t, "2", c.stat("vbucket-seqno", 7, "high_completed_seqno"))
		assert.Equal(t, "4", c.stat("vbucket-details", 7, "max_visible_seqno"))
	}
	prepare, at := p.r.await("the prepare", 0, isRequest(mcbp.OpDCPPrepare, 7))
	m := parsed(t, mcbp.ParsePrepare, prepare)
	assert.Equal(t, "\x00k new", string(m.Key)+" "+string(m.Value))
	assert.Equal(t, []uint64{2, 2}, []uint64{m.BySeqno, m.RevSeqno})
	assert.Equal(t, majority, m.Level)
	ack, at := p.r.await("the acknowledgement", at, isRequest(mcbp.OpDCPSeqnoAcknowledged, 7))
	assert.Equal(t, m.Opaque, ack.Opaque())
	commit, _ := p.r.await("the commit", at, isRequest(mcbp.OpDCPCommit, 7))
	c := parsed(t, mcbp.ParseCompletion, commit)
	assert.Equal(t, []uint64{2, 4}, []uint64{c.Prepared, c.Seqno})
}

// Durable writes have the same conditions as others, and may be deletions.
func TestPreconditionsOfDurableWrites(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`)
	durable := func(op mcbp.Opcode, key string, cas uint64) mcbp.Frame {
		q := setPacket(7, key, "v")
		if q.Opcode, q.CAS = op, cas; op == mcbp.OpDelete {
			q.Extras, q.Value = nil, nil
		}
		return p.a.do(durably(q, majority, time.Second))
	}
	assert.Equal(t, mcbp.StatusKeyNotFound, durable(mcbp.OpReplace, "k", 0).Status())
	assert.Equal(t, mcbp.StatusKeyNotFound, durable(mcbp.OpDelete, "k", 0).Status())
	first := durable(mcbp.OpAdd, "k", 0)
	require.Equal(t, mcbp.StatusSuccess, first.Status())
	assert.Equal(t, mcbp.StatusKeyExists, durable(mcbp.OpAdd, "k", 0).Status())
	assert.Equal(t, mcbp.StatusKeyExists, durable(mcbp.OpSet, "k", first.CAS()+1).Status())
	assert.Equal(t, mcbp.StatusSuccess, durable(mcbp.OpReplace, "k", first.CAS()).Status())
	assert.Equal(t, mcbp.StatusSuccess, durable(mcbp.OpDelete, "k", 0).Status())
	assert.Equal(t, mcbp.StatusKeyNotFound, p.a.get(7, "k").Status())
	assert.Equal(t, "0", p.a.stat("vbucket-details", 7, "num_items"))
	p.same(t, 7)
	assert.Equal(t, "0", p.b.stat("vbucket-details", 7, "num_items"))
}

// Updates can be durable too: they use the current version, and a counter counts once.
func TestDurableUpdates(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`)
	durable := func(q *mcbp.Packet) mcbp.Frame {
		q.VBucket = 7
		return p.a.ok(durably(q, mcbp.DurabilityPersistToMajority, 0))
	}
	p.a.set(7, "k", "b")
	f := durable(request(mcbp.OpAppend, "k", "c"))
	assert.Len(t, f.Extras(), 16)
	assert.Equal(t, f.CAS(), p.a.get(7, "k").CAS())
	assert.EqualValues(t, 2, binary.BigEndian.Uint64(f.Extras()[8:]), "that of the prepare, as engines say")
	durable(request(mcbp.OpPrepend, "k", "a"))
	assert.Equal(t, "abc", string(p.a.get(7, "k").Value()))
	for i, q := range []*mcbp.Packet{
		counter(mcbp.OpIncrement, "n", 2, 7, 0), counter(mcbp.OpIncrement, "n", 2, 7, 0), counter(mcbp.OpDecrement, "n", 3, 7, 0),
	} {
		assert.Equal(t, []uint64{7, 9, 6}[i], binary.BigEndian.Uint64(durable(q).Value()))
	}
	assert.Equal(t, mcbp.StatusNotStored, p.a.do(durably(setPacketOf(mcbp.OpAppend, "none", "v"), majority, 0)).Status())
	p.same(t, 7)
	p.r.hold(true)
	w := login(t, p.n0, durableFeatures...)
	answer := w.begin(durably(setPacketOf(mcbp.OpAppend, "k", "d"), majority, 0))
	eventually(t, "prepared", func() bool { return p.preparedSeqno(p.a) > 10 })
	assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.a.do(durably(setPacketOf(mcbp.OpAppend, "k", "e"), majority, 0)).Status())
	assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.a.do(setPacketOf(mcbp.OpAppend, "k", "e")).Status())
	p.r.hold(false)
	assert.Equal(t, mcbp.StatusSuccess, (<-answer).Status())
	assert.Equal(t, "abcd", string(p.a.get(7, "k").Value()))
	p.same(t, 7)
}

// setPacketOf is a request for vbucket 7 with just a key and a value.
func setPacketOf(op mcbp.Opcode, key, value string) *mcbp.Packet {
	return &mcbp.Packet{Opcode: op, VBucket: 7, Key: []byte(key), Value: []byte(value)}
}

func TestDurableWritesThatAreImpossible(t *testing.T) {
	n := startNode(t, "n0")
	c := login(t, n, durableFeatures...)
	request := func() *mcbp.Packet { return durably(setPacket(7, "k", "v"), majority, time.Minute) }
	assert.Equal(t, mcbp.StatusNotMyVBucket, c.do(request()).Status())
	for _, chains := range []string{`null`, `[["n0",null]]`, `[["n0",null,null]]`, `[["n0"],["n1",null]]`} {
		c.topology(7, chains)
		assert.Equal(t, mcbp.StatusDurabilityImpossible, c.do(request()).Status(), chains)
	}
	c.topology(7, `[["n0"]]`)
	assert.Equal(t, mcbp.StatusSuccess, c.do(request()).Status(), "one is a majority of one")
	assert.Equal(t, mcbp.StatusSuccess, login(t, n).do(request()).Status(), "it needs no feature")
	c.topology(7, `[["n0","n1"]]`)
	admin := login(t, n, durableFeatures...)
	before := statUint(t, admin, "vbucket-seqno", 7, "high_prepared_seqno")
	answer := c.begin(request())
	eventually(t, "prepared", func() bool { return statUint(t, admin, "vbucket-seqno", 7, "high_prepared_seqno") > before })
	admin.topology(7, `[["n0",null]]`)
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, (<-answer).Status(), "it became impossible")
}

// A write that is not acknowledged in time is aborted, even if its client has left, and replicas
// learn of it.
func TestADurableWriteIsAbortedOnTimeout(t *testing.T) {
	p := durablePair(t, `[["n0","n1","n2","n3"]]`)
	p.a.set(7, "k", "old")
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, p.a.do(durably(setPacket(7, "k", "new"), majority, time.Millisecond)).Status())
	assert.Equal(t, "old", string(p.a.get(7, "k").Value()))
	abort, _ := p.r.await("the abort", 0, isRequest(mcbp.OpDCPAbort, 7))
	m := parsed(t, mcbp.ParseCompletion, abort)
	assert.Equal(t, []uint64{2, 3}, []uint64{m.Prepared, m.Seqno})
	p.same(t, 7)
	assert.Equal(t, "2", p.b.stat("vbucket-seqno", 7, "high_completed_seqno"))
	p.a.set(7, "k", "newer")

	gone := login(t, p.n0, durableFeatures...)
	gone.write(durably(setPacket(7, "k", "new"), majority, 100*time.Millisecond).Frame())
	eventually(t, "prepared", func() bool { return p.preparedSeqno(p.a) == 5 })
	gone.socket.Close()
	eventually(t, "aborted", func() bool { return p.b.stat("vbucket-seqno", 7, "high_completed_seqno") == "5" })
	p.a.set(7, "k", "newest")
	p.same(t, 7)
	assert.Equal(t, "newest", string(p.a.get(7, "k").Value()))
}

// The level decides on whose disk a write has to be.
func TestDurabilityLevelsWaitForPersistence(t *testing.T) {
	for _, l := range []struct {
		level  mcbp.DurabilityLevel
		active bool
	}{
		{mcbp.DurabilityMajorityAndPersist, true}, {mcbp.DurabilityPersistToMajority, true}, {mcbp.DurabilityPersistToMajority, false},
	} {
		p := durablePair(t, `[["n0","n1"]]`, onDisks(t))
		p.a.awaitSettled()
		p.b.awaitSettled()
		slow := p.n1
		if l.active {
			slow = p.n0
		}
		slow.SetDiskRate(kvnode.DiskStalled)
		require.Equal(t, mcbp.StatusSuccess, p.a.do(durably(setPacket(7, "free", "v"), majority, 0)).Status())
		answer := login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, "k", "v"), l.level, 0))
		p.r.await("the prepare", 0, func(s relayedFrame) bool {
			m, err := mcbp.ParsePrepare(s.frame)
			return err == nil && m.Level == l.level
		})
		assert.Equal(t, mcbp.StatusKeyNotFound, p.a.get(7, "k").Status())
		assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.a.do(setPacket(7, "k", "w")).Status())
		assert.Empty(t, answer)
		slow.SetDiskRate(0)
		assert.Equal(t, mcbp.StatusSuccess, (<-answer).Status())
		p.same(t, 7)
	}
}

// A promoted replica commits what was prepared, because the old active may have acknowledged it;
// until then nobody may read the key.
func TestPromotedReplicaCommitsPreparedWrites(t *testing.T) {
	p := durablePair(t, `[["n0","n1","n2"]]`)
	p.r.hold(true)
	answer := login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, "k", "v"), mcbp.DurabilityPersistToMajority, time.Hour))
	eventually(t, "prepared", func() bool { return p.preparedSeqno(p.a) == 1 })
	p.a.topology(7, `[["n0","n1","n2","n3"]]`) // n1 alone is not a majority any more
	p.r.hold(false)
	p.r.await("the acknowledgement", 0, isRequest(mcbp.OpDCPSeqnoAcknowledged, 7))
	p.b.topology(7, `[["n1","n0"]]`)
	assert.Equal(t, mcbp.StatusSyncWriteRecommitInProgress, p.b.get(7, "k").Status())
	assert.Equal(t, mcbp.StatusSyncWriteRecommitInProgress,
		p.b.do(&mcbp.Packet{Opcode: mcbp.OpGetMeta, VBucket: 7, Key: []byte("k")}).Status())
	assert.Equal(t, mcbp.StatusSyncWriteInProgress, p.b.do(setPacket(7, "k", "w")).Status())
	p.a.setVBucket(7, mcbp.VBucketReplica)
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, (<-answer).Status(), "nobody knows here any more")
	r := join(t, p.n1, p.n0, "replication:n1->n0:default")
	r.open(7, 0)
	eventually(t, "committed", func() bool { return p.b.get(7, "k").Status() == mcbp.StatusSuccess })
	assert.Equal(t, "v", string(p.b.get(7, "k").Value()))
	p.same(t, 7)
}

// A takeover includes prepares, and the new active commits them as soon as it has a topology.
func TestATakeoverCarriesPrepares(t *testing.T) {
	p := durablePair(t, `[["n0","n1","n2","n3"]]`)
	answer := login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, "k", "v"), majority, time.Hour))
	p.r.await("the acknowledgement", 0, isRequest(mcbp.OpDCPSeqnoAcknowledged, 7))
	p.r.shutStream(7)
	at := p.r.position()
	p.r.open(7, mcbp.StreamFlagTakeover)
	eventually(t, "taken over", func() bool { return p.stateOn(p.b, 7) == "active" })
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, (<-answer).Status())
	assert.Equal(t, mcbp.StatusSyncWriteRecommitInProgress, p.b.get(7, "k").Status())
	assert.Equal(t, mcbp.StatusDurabilityImpossible, p.b.do(durably(setPacket(7, "l", "v"), majority, 0)).Status(), "no topology yet")
	p.r.await("the takeover's end", at, isRequest(mcbp.OpDCPStreamEnd, 7))
	p.b.topology(7, `[["n1"]]`)
	assert.Equal(t, "v", string(p.b.get(7, "k").Value()))
	assert.Equal(t, mcbp.StatusSuccess, p.b.do(durably(setPacket(7, "l", "v"), majority, 0)).Status())
}

// Prepares survive a restart, and so do decided writes.
func TestPreparesSurviveARestart(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`, onDisks(t))
	require.Equal(t, mcbp.StatusSuccess, p.a.do(durably(setPacket(7, "first", "v"), majority, 0)).Status())
	p.a.topology(7, tooMany)
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, p.a.do(durably(setPacket(7, "k", "lost"), majority, time.Millisecond)).Status())
	w := login(t, p.n0, durableFeatures...)
	w.begin(durably(setPacket(7, "k", "v"), mcbp.DurabilityMajorityAndPersist, time.Hour))
	eventually(t, "prepared and on disk", func() bool { return p.preparedSeqno(p.a) == 5 })
	eventually(t, "on the replica", func() bool { return p.preparedSeqno(p.b) == 5 })
	p.b.awaitSettled()
	p.n0.Kill()
	p.n1.Kill()
	p.a, p.b = restart(t, p.n0), restart(t, p.n1)
	for _, c := range []*client{p.a, p.b} {
		assert.Equal(t, "5", c.stat("vbucket-seqno", 7, "high_prepared_seqno"))
		assert.Equal(t, "3", c.stat("vbucket-seqno", 7, "high_completed_seqno"))
		assert.Equal(t, "2", c.stat("vbucket-seqno", 7, "max_visible_seqno"))
		assert.Equal(t, "1", c.stat("vbucket-details", 7, "num_items"))
	}
	assert.Equal(t, mcbp.StatusSyncWriteRecommitInProgress, p.a.get(7, "k").Status())
	assert.Equal(t, "v", string(p.a.get(7, "first").Value()))
	login(t, p.n0, durableFeatures...).topology(7, `[["n0","n1"]]`)
	r := join(t, p.n0, p.n1, testLink)
	r.open(7, 0)
	f, at := r.await("what the replica has", 0, isRequest(mcbp.OpDCPSeqnoAcknowledged, 7))
	m := parsed(t, mcbp.ParseSeqnoMessage, f)
	assert.EqualValues(t, 5, m.Seqno, "said when the stream is accepted")
	r.await("a commit", at, isRequest(mcbp.OpDCPCommit, 7))
	p.same(t, 7)
	assert.Equal(t, "v", string(p.a.get(7, "k").Value()))
	eventually(t, "the commit is on disk", func() bool { return p.a.persist(7, 6) == mcbp.StatusSuccess })
	p.n0.Kill()
	p.a = restart(t, p.n0)
	assert.Equal(t, "v", string(p.a.get(7, "k").Value()))
	assert.Equal(t, "2", p.a.stat("vbucket-details", 7, "num_items"))
	assert.Equal(t, mcbp.StatusSuccess, p.a.do(setPacket(7, "k", "w")).Status(), "nothing is pending")
	again := login(t, p.n0, durableFeatures...).do(durably(setPacket(7, "k", "x"), majority, time.Millisecond))
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, again.Status(), "it knows its topology, of which nobody is there")
}

// A replica that was away hears how its prepares ended, and gets the others as documents.
func TestAReconnectedReplicaLearnsTheOutcomeOfAPrepare(t *testing.T) {
	p := durablePair(t, `[["n0","n1","n2","n3"]]`)
	for i, key := range []string{"committed", "also", "replaced"} {
		login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, key, "v"), majority, time.Hour))
		eventually(t, key, func() bool { return p.preparedSeqno(p.a) == uint64(i)+1 })
	}
	eventually(t, "on the replica", func() bool { return p.preparedSeqno(p.b) == 3 })
	p.r.shutStream(7)
	p.a.topology(7, `[["n0"]]`)
	eventually(t, "committed", func() bool { return p.a.stat("vbucket-seqno", 7, "high_completed_seqno") == "3" })
	p.a.set(7, "replaced", "w")
	require.Equal(t, mcbp.StatusSuccess, p.a.do(durably(setPacket(7, "new", "v"), majority, 0)).Status())
	p.a.topology(7, `[["n0","n4"]]`)
	require.Equal(t, mcbp.StatusSyncWriteAmbiguous, p.a.do(durably(setPacket(7, "lost", "v"), majority, time.Millisecond)).Status())
	at := p.r.position()
	p.r.open(7, 0)
	p.same(t, 7)
	ends := map[string]string{}
	for _, s := range p.r.frames(at) {
		switch s.frame.Opcode() {
		case mcbp.OpDCPMutation, mcbp.OpDCPPrepare, mcbp.OpDCPCommit, mcbp.OpDCPAbort:
			ends[string(s.frame.Key()[1:])] += s.frame.Opcode().String()
		}
	}
	assert.Equal(t, map[string]string{
		"committed": "DCP_COMMIT", "also": "DCP_COMMIT", "replaced": "DCP_MUTATION", "new": "DCP_MUTATION", "lost": "DCP_ABORT",
	}, ends)
	assert.Equal(t, p.a.stat("vbucket-seqno", 7, "high_completed_seqno"), p.b.stat("vbucket-seqno", 7, "high_completed_seqno"))
	p.b.setVBucket(7, mcbp.VBucketActive)
	for _, key := range []string{"committed", "also", "replaced", "new", "lost"} {
		p.b.set(7, key, "nothing is pending")
	}
}

// A consumer without durable writes only gets documents, and is told about seqnos without any.
func TestConsumersWithoutDurabilityReceiveOnlyDocuments(t *testing.T) {
	n := startNode(t, "n0")
	c := login(t, n, durableFeatures...)
	c.topology(7, `[["n0"]]`)
	require.Equal(t, mcbp.StatusSuccess, c.do(durably(setPacket(7, "k", "v"), majority, 0)).Status())
	c.topology(7, `[["n0","n1"]]`)
	require.Equal(t, mcbp.StatusSyncWriteAmbiguous, c.do(durably(setPacket(7, "k", "w"), majority, time.Millisecond)).Status())
	all := &mcbp.Packet{Opcode: mcbp.OpGetAllVBSeqnos}
	assert.EqualValues(t, 4, binary.BigEndian.Uint64(c.ok(all).Value()[2:]))
	assert.EqualValues(t, 2, binary.BigEndian.Uint64(login(t, n).ok(all).Value()[2:]))
	d := openDCP(t, n, kvnode.RoleProducer, "a client", "")
	d.stream(mcbp.StreamRequest{VBucket: 7, Opaque: mcbp.Opaque{1}, End: mcbp.EndSeqnoForever})
	m := parsed(t, mcbp.ParseSnapshotMarker, d.read())
	assert.Equal(t, []uint64{0, 4}, []uint64{m.Start, m.End})
	mutation := parsed(t, mcbp.ParseMutation, d.read())
	assert.EqualValues(t, 2, mutation.BySeqno)
	advanced := parsed(t, mcbp.ParseSeqnoMessage, d.read())
	assert.EqualValues(t, 4, advanced.Seqno)
	c.set(7, "l", "v")
	m = parsed(t, mcbp.ParseSnapshotMarker, d.read())
	assert.Equal(t, []uint64{5, 5}, []uint64{m.Start, m.End})
}

// A copy that has to roll back to where a write was still prepared starts from scratch, because the
// prepare is no longer there.
func TestRollbackOfPrepares(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`)
	require.Equal(t, mcbp.StatusSuccess, p.a.do(durably(setPacket(7, "k", "v"), majority, 0)).Status())
	p.same(t, 7)
	p.r.hold(true)
	w := login(t, p.n0, durableFeatures...)
	answer := w.begin(durably(setPacket(7, "l", "v"), majority, time.Hour))
	eventually(t, "prepared", func() bool { return p.preparedSeqno(p.a) == 3 })
	p.b.topology(7, `[["n1","n0"]]`) // it starts a history without the key l
	p.b.set(7, "m", "v")
	p.a.setVBucket(7, mcbp.VBucketReplica)
	assert.Equal(t, mcbp.StatusSyncWriteAmbiguous, (<-answer).Status())
	r := join(t, p.n1, p.n0, "replication:n1->n0:default")
	r.open(7, 0)
	p.same(t, 7)
	assert.Equal(t, "2", p.a.stat("vbucket-seqno", 7, "high_prepared_seqno"), "the prepare is gone")
	require.Equal(t, mcbp.StatusSuccess, p.b.do(durably(setPacket(7, "l", "w"), majority, 0)).Status())
	p.same(t, 7)
}

// The replica only gets the outcome of a write. Then the active loses that outcome in a crash, and
// commits the prepare again.
func TestRollbackToAPrepareThatASnapshotOmitted(t *testing.T) {
	for outcome, chains := range map[string]string{"commit": thisOne, "abort": `[["n0",null]]`} {
		t.Run(outcome, func(t *testing.T) {
			p := durablePair(t, withBoth, onDisks(t))
			p.r.shutStream(7)
			answer := login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, "k", "v"), majority, time.Hour))
			require.Equal(t, mcbp.StatusSuccess, p.a.persist(7, 1))
			p.n0.SetDiskRate(kvnode.DiskStalled)
			p.a.topology(7, chains)
			<-answer
			p.r.open(7, 0)
			p.same(t, 7)
			p.n0.Kill()
			p.n0.SetDiskRate(0)
			p.a = restart(t, p.n0)
			join(t, p.n0, p.n1, testLink).open(7, 0)
			eventually(t, "the write is committed", func() bool { return p.a.get(7, "k").Status() == mcbp.StatusSuccess })
			p.same(t, 7)
		})
	}
}

// openStream opens a producer as a consumer with durable writes, under a name in topologies if
// there is one, and streams vbucket 7 from a position.
func openStream(t *testing.T, n *kvnode.Node, consumer string, uuid, start, snapStart, snapEnd uint64) *client {
	t.Helper()
	d := openDCP(t, n, kvnode.RoleProducer, "stream of "+t.Name(), "")
	d.control("enable_sync_writes", "true")
	if consumer != "" {
		d.control("consumer_name", consumer)
	}
	d.stream(mcbp.StreamRequest{
		VBucket: 7, Opaque: mcbp.Opaque{1}, Start: start, End: mcbp.EndSeqnoForever, VBUUID: uuid, SnapStart: snapStart, SnapEnd: snapEnd,
	})
	return d
}

// A consumer that stopped inside a snapshot may lack prepares that were decided in it.
func TestCommitsAreOnlySentToConsumersWithThePrepare(t *testing.T) {
	for _, c := range []struct {
		start, snapStart, snapEnd uint64
		want                      mcbp.Opcode
	}{
		{0, 0, 0, mcbp.OpDCPMutation}, {1, 1, 1, mcbp.OpDCPCommit}, {1, 0, 1, mcbp.OpDCPCommit}, {1, 0, 2, mcbp.OpDCPMutation},
	} {
		n := startNode(t, "n0")
		a := login(t, n, durableFeatures...)
		a.topology(7, `[["n0"]]`)
		require.Equal(t, mcbp.StatusSuccess, a.do(durably(setPacket(7, "k", "v"), majority, 0)).Status())
		d := openStream(t, n, "n1", a.failoverLog(7)[0].UUID, c.start, c.snapStart, c.snapEnd)
		require.Equal(t, mcbp.OpDCPSnapshotMarker, d.read().Opcode())
		assert.Equal(t, c.want, d.read().Opcode(), "%+v", c)
	}
}

// Only consumers with a name in the topology count.
func TestOnlyAcknowledgementsFromChainMembersCount(t *testing.T) {
	for name, counts := range map[string]bool{"": false, "n2": false, "n1": true} {
		n := startNode(t, "n0")
		a := login(t, n, durableFeatures...)
		a.topology(7, `[["n0","n1"]]`)
		d := openStream(t, n, name, 0, 0, 0, 0)
		answer := login(t, n, durableFeatures...).begin(durably(setPacket(7, "k", "v"), majority, time.Hour))
		require.Equal(t, mcbp.OpDCPSnapshotMarker, d.read().Opcode())
		require.Equal(t, mcbp.OpDCPPrepare, d.read().Opcode())
		ack := mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 7, Opaque: mcbp.Opaque{1}, Seqno: 1}
		late := ack
		late.Opaque = mcbp.Opaque{2}
		d.write(late.Append(nil))
		d.write(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 8, Opaque: mcbp.Opaque{1}, Seqno: 1}.Append(nil))
		d.control("set_priority", "high") // its answer means that the acknowledgements have been processed
		assert.Equal(t, mcbp.StatusKeyNotFound, a.get(7, "k").Status(), "those of other streams are no matter")
		d.write(ack.Append(nil))
		if counts {
			assert.Equal(t, mcbp.StatusSuccess, (<-answer).Status())
			continue
		}
		d.control("set_priority", "high")
		assert.Equal(t, mcbp.StatusKeyNotFound, a.get(7, "k").Status(), "of %q", name)
	}
}

// An acknowledgement is only valid while its stream exists: a replica that comes back must
// acknowledge again.
func TestAcknowledgementsOfADepartedReplicaDoNotCount(t *testing.T) {
	n := startNode(t, "n0")
	a := login(t, n, durableFeatures...)
	a.topology(7, `[["n0","n1","n2","n3"]]`)
	d := openStream(t, n, "n1", 0, 0, 0, 0)
	answer := login(t, n, durableFeatures...).begin(durably(setPacket(7, "k", "v"), majority, time.Hour))
	require.Equal(t, mcbp.OpDCPSnapshotMarker, d.read().Opcode())
	require.Equal(t, mcbp.OpDCPPrepare, d.read().Opcode())
	ack := mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: 7, Opaque: mcbp.Opaque{1}, Seqno: 1}.Append(nil)
	d.write(ack)
	d.write(mcbp.CloseStream{VBucket: 7, Opaque: mcbp.Opaque{9}}.Append(nil))
	require.Equal(t, mcbp.OpDCPCloseStream, d.read().Opcode())
	a.topology(7, `[["n0","n1"]]`)
	assert.Equal(t, mcbp.StatusKeyNotFound, a.get(7, "k").Status())
	d.stream(mcbp.StreamRequest{
		VBucket: 7, Opaque: mcbp.Opaque{1}, Start: 1, SnapStart: 1, SnapEnd: 1, End: mcbp.EndSeqnoForever, VBUUID: a.failoverLog(7)[0].UUID,
	})
	d.write(ack)
	assert.Equal(t, mcbp.StatusSuccess, (<-answer).Status())
}

// A commit without a prepare means that the two are out of step: continuing would lose the
// document.
func TestACommitWithoutAPrepareClosesTheConnection(t *testing.T) {
	n := startNode(t, "n1")
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "n1")
	opaque := c.incoming(5)
	prepare := mcbp.Prepare{VBucket: 7, Opaque: opaque, BySeqno: 1, RevSeqno: 1, Level: majority, Key: []byte("\x00k")}
	c.write(prepare.Append(nil))
	c.write(mcbp.Completion{
		Opcode: mcbp.OpDCPAbort, VBucket: 7, Opaque: opaque, Prepared: 2, Seqno: 3, Key: []byte("\x00unheard of"),
	}.Append(nil))
	eventually(t, "the abort is taken", func() bool { return statUint(t, admin, "vbucket-seqno", 7, "abs_high_seqno") == 3 })
	assert.EqualValues(t, 0, statUint(t, admin, "vbucket-seqno", 7, "high_prepared_seqno"), "the snapshot is not whole")
	c.write(mcbp.Completion{Opcode: mcbp.OpDCPCommit, VBucket: 7, Opaque: opaque, Prepared: 2, Seqno: 4, Key: []byte("\x00k")}.Append(nil))
	c.awaitClosed()
	assert.EqualValues(t, 3, statUint(t, admin, "vbucket-seqno", 7, "abs_high_seqno"))
}

// Flow control counts two bytes more for a PREPARE than it has.
func TestFlowControlCountsTwoExtraBytesPerPrepare(t *testing.T) {
	n := startNode(t, "n0")
	a := login(t, n, durableFeatures...)
	a.topology(7, `[["n0","n1"]]`)
	d := openStream(t, n, "n1", 0, 0, 0, 0)
	const marker, prepare = 24 + 1 + 36, 24 + 31 + 2 + 1
	d.control("connection_buffer_size", fmt.Sprint(marker+prepare+1))
	login(t, n, durableFeatures...).begin(durably(setPacket(7, "k", "v"), majority, time.Hour))
	require.Len(t, d.read(), marker)
	require.Len(t, d.read(), prepare)
	a.set(7, "l", "v")
	for range 2 {
		d.control("set_priority", "high") // the answer comes next
		d.write(mcbp.BufferAck{Bytes: 1}.Append(nil))
	}
	assert.Equal(t, mcbp.OpDCPSnapshotMarker, d.read().Opcode())
}

// A document that has expired is not deleted while a durable write is about to replace it.
func TestPendingDurableWriteDefersExpiry(t *testing.T) {
	mc := newHand()
	n := startNode(t, "n0", mc.set)
	a := login(t, n, durableFeatures...)
	a.topology(7, `[["n0","n1"]]`)
	a.ok(expiring("k", 10))
	a.ok(expiring("l", 10))
	login(t, n, durableFeatures...).begin(durably(setPacket(7, "k", "w"), majority, time.Hour))
	eventually(t, "prepared", func() bool { return statUint(t, a, "vbucket-seqno", 7, "high_prepared_seqno") == 3 })
	mc.unix.Add(20)
	assert.Equal(t, mcbp.StatusKeyNotFound, a.get(7, "k").Status())
	assert.EqualValues(t, 3, statUint(t, a, "vbucket-seqno", 7, "high_seqno"))
	mc.unix.Add(2 * 60 * 60)
	eventually(t, "the pager has come", func() bool { return statUint(t, a, "vbucket-seqno", 7, "high_seqno") == 4 })
	a.topology(7, `[["n0"]]`)
	assert.Equal(t, "w", string(a.get(7, "k").Value()))
}

// A consumer without a name cannot acknowledge prepares.
func TestAConsumerWithoutANameAcknowledgesNothing(t *testing.T) {
	for name, says := range map[string]bool{"": false, "n1": true} {
		p := durablePair(t, `[["n0","n1"]]`)
		require.Equal(t, mcbp.StatusSuccess, p.a.do(durably(setPacket(7, "k", "v"), majority, 0)).Status())
		p.same(t, 7)
		p.r.shutStream(7)
		c := openDCP(t, p.n1, kvnode.RoleConsumer, "another", name)
		c.write(mcbp.AddStream{VBucket: 7, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}}.Append(nil))
		request := c.agreeUntil(mcbp.OpDCPStreamReq)
		c.write(mcbp.StreamRequestAnswer{
			Opaque: request.Opaque(), Log: []mcbp.FailoverEntry{{UUID: p.a.failoverLog(7)[0].UUID}},
		}.Append(nil))
		if says {
			c.agreeUntil(mcbp.OpDCPSeqnoAcknowledged)
		}
		c.agreeUntil(mcbp.OpDCPAddStream)
	}
}

// A copy that got a document instead of a prepare does not pass it on as a commit of that prepare,
// which may have had another value.
func TestDocumentThatReplacedPrepareIsNotSentAsCommit(t *testing.T) {
	p := durablePair(t, `[["n0","n1"],["n0","n3"]]`)
	n2 := startNode(t, "n2")
	c := login(t, n2)
	c.setVBucket(7, mcbp.VBucketReplica)
	r := join(t, p.n0, n2, "replication:n0->n2:default")
	r.open(7, 0)
	login(t, p.n0, durableFeatures...).begin(durably(setPacket(7, "k", "prepared"), majority, time.Hour))
	for _, copyOf := range []*client{p.b, c} {
		eventually(t, "prepared", func() bool { return p.preparedSeqno(copyOf) == 1 })
	}
	r.shutStream(7)
	p.r.shutStream(7)
	p.a.topology(7, `[["n0"]]`)
	p.a.set(7, "k", "newer")
	p.r.open(7, 0)
	p.same(t, 7)
	p.b.setVBucket(7, mcbp.VBucketActive)
	join(t, p.n1, n2, "replication:n1->n2:default").open(7, 0)
	eventually(t, "the other replica equals the new active", func() bool {
		return p.b.stat("vbucket-digest", 7, "digest") == c.stat("vbucket-digest", 7, "digest") &&
			p.b.stat("vbucket-digest", 7, "high_seqno") == c.stat("vbucket-digest", 7, "high_seqno")
	})
}

// An ABORT must refer to an earlier seqno; otherwise a copy's knowledge of durable writes would be
// ahead of its seqnos.
func TestAbortMustReferToEarlierSeqno(t *testing.T) {
	n := startNode(t, "n1", onDisks(t))
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "n1")
	opaque := c.incoming(5)
	for _, before := range []uint64{3, 4, 1 << 60} {
		c.write(mcbp.Completion{
			Opcode: mcbp.OpDCPAbort, VBucket: 7, Opaque: opaque, Prepared: before, Seqno: 3, Key: []byte("\x00k"),
		}.Append(nil))
		assert.Equal(t, mcbp.StatusInvalid, c.agreeUntil(mcbp.OpDCPAbort).Status(), before)
	}
	assert.EqualValues(t, 0, statUint(t, admin, "vbucket-seqno", 7, "high_completed_seqno"))
}

// A durable deletion has the same time on replicas and active.
func TestADurableDeletionKeepsItsTimestamp(t *testing.T) {
	mc := newHand()
	clocked := func(o *kvnode.Options) { o.Now = mc.now }
	p := durablePair(t, `[["n0","n1"]]`, clocked)
	p.a.set(7, "k", "v")
	mc.unix.Add(1000)
	q := durably(&mcbp.Packet{Opcode: mcbp.OpDelete, VBucket: 7, Key: []byte("k")}, majority, 0)
	require.Equal(t, mcbp.StatusSuccess, p.a.do(q).Status())
	p.same(t, 7)
	mc.unix.Add(1000)
	p.b.setVBucket(7, mcbp.VBucketActive)
	deleted := func(c *client) (at uint32) {
		f := c.ok(&mcbp.Packet{Opcode: mcbp.OpGetMeta, VBucket: 7, Key: []byte("k")})
		require.EqualValues(t, 1, binary.BigEndian.Uint32(f.Extras()))
		return binary.BigEndian.Uint32(f.Extras()[8:])
	}
	assert.NotZero(t, deleted(p.a))
	assert.Equal(t, deleted(p.a), deleted(p.b))
}

// The visible seqno follows a copy's rollback, and advances over seqnos without documents.
func TestVisibleSeqnoFollowsRollbackAndSeqnoAdvance(t *testing.T) {
	p := durablePair(t, `[["n0","n1"]]`)
	p.a.set(7, "k", "v")
	p.same(t, 7)
	p.r.hold(true)
	p.a.set(7, "gone", "v")
	p.b.setVBucket(7, mcbp.VBucketActive)
	p.a.setVBucket(7, mcbp.VBucketReplica)
	join(t, p.n1, p.n0, "replication:n1->n0:default").open(7, 0)
	p.same(t, 7)
	assert.EqualValues(t, 1, statUint(t, p.a, "vbucket-seqno", 7, "max_visible_seqno"))

	n := startNode(t, "n1")
	admin := login(t, n)
	admin.setVBucket(7, mcbp.VBucketReplica)
	c := openDCP(t, n, kvnode.RoleConsumer, testLink, "")
	opaque := c.incoming(5)
	c.write(mcbp.SeqnoMessage{Opcode: mcbp.OpDCPSeqnoAdvanced, VBucket: 7, Opaque: opaque, Seqno: 5}.Append(nil))
	eventually(t, "it sees as far", func() bool { return statUint(t, admin, "vbucket-seqno", 7, "max_visible_seqno") == 5 })
}

// durableStorm writes to the active of a pair, durably and not, while its topology and
// stream come and go.
type durableStorm struct {
	t      *testing.T
	p      *pair
	random *rand.Rand
	open   bool
	// values are the expected values on the active, by key.
	values map[string]string
	count  int
}

var storms = flag.Int("storms", long.Choose(2, 6), "how many storms of durable writes there are")

const (
	thisOne  = `[["n0"]]`
	withBoth = `[["n0","n1"]]`
	tooMany  = `[["n0","n1","n2","n3"]]`
)

func (s *durableStorm) write() (key, value string, p *mcbp.Packet) {
	s.count++
	key, value = fmt.Sprintf("k%d", s.random.IntN(12)), fmt.Sprintf("v%d", s.count)
	return key, value, setPacket(7, key, value)
}

func (s *durableStorm) step() {
	key, value, p := s.write()
	switch n := s.random.IntN(100); {
	case n < 25:
		s.recordResult(key, value, s.p.a.do(p).Status())
	case n < 35:
		p.Opcode, p.Extras, p.Value = mcbp.OpDelete, nil, nil
		status := s.p.a.do(p).Status()
		if status != mcbp.StatusKeyNotFound {
			s.recordResult(key, "", status)
		}
	case n < 60: // with a majority nearby, or with one that is unreachable
		chains := []string{thisOne, withBoth}[s.random.IntN(2)]
		s.p.a.topology(7, chains)
		s.settle()
		timeout := time.Duration(1)
		if s.open || chains == thisOne {
			timeout = time.Minute
		}
		s.recordResult(key, value, s.p.a.do(durably(p, majority, timeout)).Status())
	case n < 75: // undecided: the client leaves, and later events decide about the write
		s.p.a.topology(7, tooMany)
		timeout := time.Millisecond
		if s.random.IntN(2) == 0 {
			timeout = time.Minute
		}
		w, before := login(s.t, s.p.n0, durableFeatures...), s.p.preparedSeqno(s.p.a)
		answer := w.begin(durably(p, majority, timeout))
		eventually(s.t, "an answer, or a prepare", func() bool { return len(answer) > 0 || s.p.preparedSeqno(s.p.a) != before })
		w.socket.Close()
	case n < 80:
		s.p.a.topology(7, thisOne) // commits undecided writes
		s.settle()
	case n < 85:
		s.p.a.setVBucket(7, mcbp.VBucketActive) // aborts them
	case s.open:
		s.p.r.shutStream(7)
		s.open = false
	default:
		s.p.r.open(7, 0)
		s.open = true
	}
}

// recordResult records the guarantee that an answer gives.
func (s *durableStorm) recordResult(key, value string, status mcbp.Status) {
	switch status {
	case mcbp.StatusSuccess:
		s.values[key] = value
		f := s.p.a.get(7, key)
		if value == "" {
			require.Equal(s.t, mcbp.StatusKeyNotFound, f.Status())
		} else {
			require.Equal(s.t, value, string(f.Value()))
		}
	case mcbp.StatusSyncWriteInProgress, mcbp.StatusSyncWriteAmbiguous:
		delete(s.values, key)
	default:
		require.Fail(s.t, "an answer that fits nothing", "%v", status)
	}
}

// settle forgets the values that undecided writes may have changed.
func (s *durableStorm) settle() { clear(s.values) }

// Whatever happens in between, the replica ends up with the documents of its active, and without
// undecided writes.
func TestManyConcurrentDurableWritesAreReplicated(t *testing.T) {
	for seed := range uint64(*storms) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			p := durablePair(t, withBoth)
			s := &durableStorm{t: t, p: p, random: rand.New(rand.NewPCG(seed, 1)), open: true, values: map[string]string{}}
			for range 120 {
				s.step()
			}
			p.a.topology(7, thisOne)
			p.a.setVBucket(7, mcbp.VBucketActive)
			if !s.open {
				p.r.open(7, 0)
			}
			p.same(t, 7)
			for _, key := range []string{"high_prepared_seqno", "high_completed_seqno", "max_visible_seqno"} {
				assert.Equal(t, p.a.stat("vbucket-seqno", 7, key), p.b.stat("vbucket-seqno", 7, key), key)
			}
			assert.Equal(t, p.a.stat("vbucket-seqno", 7, "high_prepared_seqno"), p.a.stat("vbucket-seqno", 7, "high_completed_seqno"))
			p.b.setVBucket(7, mcbp.VBucketActive)
			for i := range 12 {
				p.b.set(7, fmt.Sprintf("k%d", i), "nothing is undecided")
			}
			for _, s := range p.r.frames(0) {
				if f := s.frame; s.from == kvnode.RoleConsumer && f.IsResponse() &&
					f.Opcode() >= mcbp.OpDCPPrepare && f.Opcode() <= mcbp.OpDCPAbort {
					require.Equal(t, mcbp.StatusOpaqueNoMatch, f.Status(), "only what came for a stream that was closed is refused: %v", f)
				}
			}
		})
	}
}
