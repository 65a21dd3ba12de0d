package interop

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// onDiskOfTheActive are the levels with which a write survives the loss of all nodes at once.
var onDiskOfTheActive = []gocb.DurabilityLevel{gocb.DurabilityLevelMajorityAndPersistOnMaster, gocb.DurabilityLevelPersistToMajority}

// moreWrites waits for that many more acknowledged durable writes.
func (pc *processCluster) moreWrites(w *durableWork, count int64) {
	pc.t.Helper()
	want := w.acks.Load() + count
	pc.eventually("clients write", func() error {
		if n := w.acks.Load(); n < want {
			return fmt.Errorf("%d of %d writes", n, want)
		}
		return nil
	})
}

func (pc *processCluster) chains() vbmap.Map {
	pc.t.Helper()
	out, err := pc.command("buckets", "map", bucketName, "--json")
	require.NoError(pc.t, err)
	var chains vbmap.Map
	require.NoError(pc.t, json.Unmarshal(out, &chains))
	return chains
}

// endpoint is for tests that talk to the node directly.
func (p *process) endpoint() kv.Endpoint {
	return kv.Endpoint{Node: p.name, Addr: p.addr, Credentials: kv.Credentials{User: user, Password: password}}
}

// Nodes that are killed and restarted at once, one by one and then all together, serve again
// without help, and the next rebalance works.
func TestNodesRecoverAfterImmediateRestart(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	work := pc.startDurableWriters()
	for round := range *kills {
		n := pc.nodes[round%len(pc.nodes)]
		pc.moreWrites(work, 50)
		started := time.Now()
		n.kill()
		n.start()
		pc.idle()
		t.Logf("%s served again after %v", n.name, time.Since(started).Round(time.Millisecond))
	}
	acked := work.end()
	pc.requireDurable(work)
	t.Logf("%d restarts of one node, %d durable writes acknowledged, all there", *kills, acked)

	work = pc.startDurableWriters(onDiskOfTheActive...)
	for range *kills {
		pc.moreWrites(work, 50)
		started := time.Now()
		for _, n := range pc.nodes {
			n.kill()
		}
		var all sync.WaitGroup
		for _, n := range pc.nodes {
			all.Go(n.start)
		}
		all.Wait()
		pc.idle()
		t.Logf("all nodes served again after %v", time.Since(started).Round(time.Millisecond))
	}
	acked = work.end()
	pc.requireDurable(work)
	t.Logf("%d restarts of all nodes, %d durable writes acknowledged, all there", *kills, acked)
	pc.complete(firstThree)
	pc.complete(allFour)
}

// A node whose disk was reset to an older state must not take its vbuckets back in that state.
func TestANodeHasOlderFiles(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	work := pc.startDurableWriters()
	for round := range *kills {
		n := pc.nodes[round%len(pc.nodes)]
		pc.moreWrites(work, 100)
		n.kill()
		older := pc.path(fmt.Sprintf("older-%d", round))
		require.NoError(t, os.CopyFS(older, os.DirFS(pc.path(n.name))))
		n.start()
		pc.idle()
		pc.moreWrites(work, 200)
		n.kill()
		require.NoError(t, os.RemoveAll(pc.path(n.name)))
		require.NoError(t, os.Rename(older, pc.path(n.name)))
		n.start()
		pc.idle()
	}
	acked := work.end()
	pc.requireDurable(work)
	t.Logf("%d nodes with older files, %d durable writes acknowledged, all there", *kills, acked)
	pc.complete(firstThree)
	pc.complete(allFour)
}

// Clients that have not learned of a failover keep writing to a node when it comes back. It accepts
// nothing that is lost later, and can be added back as it is.
func TestFailedOverNodeLosesNoWritesFromClientsWithStaleMaps(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	pc.complete(firstThree)
	// The replicas catch up before the kill, so the node can only diverge by accepting later writes.
	before := pc.startDurableWriters()
	pc.moreWrites(before, 100)
	acked := before.end()
	_, err := pc.command("verify", bucketName)
	require.NoError(t, err)
	n := pc.nodes[1]
	n.kill()
	_, err = pc.command("failover", n.name)
	require.NoError(t, err)
	work := pc.startDurableWriters()
	pc.moreWrites(work, 100)

	stale := startStaleClient(n.endpoint())
	n.start()
	pc.idle()
	_, err = pc.command("add-back", n.name)
	require.NoError(t, err)
	pc.idle()
	pc.complete(firstThree)
	pc.moreWrites(work, 100)
	written, refused := stale.end()
	acked += work.end()
	pc.requireDurable(before)
	pc.requireDurable(work)
	for key, value := range written {
		var content int
		pc.eventually("reading "+key, func() error {
			r, err := work.collection.Get(key, nil)
			if err != nil {
				return err
			}
			return r.Content(&content)
		})
		assert.GreaterOrEqual(t, content, value, "%s: acknowledged and lost", key)
	}
	t.Logf("%d durable writes acknowledged, all there; with the old map %d plain writes refused, %d keys taken and kept",
		acked, refused, len(written))
	assert.NotZero(t, refused)
}

// staleClient writes to one node regardless of the map, to all vbuckets in turn.
type staleClient struct {
	stop    chan struct{}
	all     sync.WaitGroup
	written map[string]int
	refused int
}

func startStaleClient(to kv.Endpoint) *staleClient {
	c := &staleClient{stop: make(chan struct{}), written: map[string]int{}}
	c.all.Go(func() { c.run(to) })
	return c
}

func (c *staleClient) run(to kv.Endpoint) {
	session := kv.NewSession(to, bucketName, nil)
	defer func() { _ = session.Close() }()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		<-c.stop
		cancel()
	}()
	for i := 0; ctx.Err() == nil; i++ {
		client, err := session.Client(ctx)
		if err != nil {
			continue // the node, or the bucket, is not there yet
		}
		key := fmt.Sprintf("stale-%d", i%(4*vbuckets))
		if _, err = client.Set(ctx, vbucketOf(key), key, []byte(strconv.Itoa(i)), 0, 0, 0); err == nil {
			c.written[key] = i
		} else if ctx.Err() == nil {
			c.refused++
		}
	}
}

func (c *staleClient) end() (written map[string]int, refused int) {
	close(c.stop)
	c.all.Wait()
	return c.written, c.refused
}

// Of two replicas, one is complete. The other has begun to receive the vbucket again from the
// start: its seqno is higher, but it does not have everything that the first one has. The failover
// must be forced, because the manager dies with the active and there are no agents: nothing shows
// that the complete replica kept up until then.
func TestAHalfReceivedCopyIsNotPromoted(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	pc.complete(firstThree)
	work := pc.startDurableWriters()
	pc.moreWrites(work, 300)
	acked := work.end()
	chains := pc.chains()
	_, err := pc.command("verify", bucketName) // a write may have been confirmed only by the replica that is about to be replaced
	require.NoError(t, err)
	pc.manager.kill()
	pc.nodes[0].kill()
	half := 0
	for vb, chain := range chains {
		if chain.Active() == pc.nodes[0].name {
			i := slices.IndexFunc(pc.nodes, func(n *process) bool { return n.name == chain.Replicas()[0] })
			pc.receiveHalf(pc.nodes[i], uint16(vb))
			half++
		}
	}
	pc.manager.start()
	_, err = pc.command("failover", pc.nodes[0].name)
	require.ErrorContains(t, err, "would lose data")
	_, err = pc.command("failover", pc.nodes[0].name, "--allow-unsafe")
	require.NoError(t, err)
	pc.requireDurable(work)
	t.Logf("%d half-received copies, %d durable writes acknowledged, all there", half, acked)
	assert.NotZero(t, half)
	pc.complete("n1,n2")
}

// receiveHalf leaves a node's replica inside its first snapshot, at a seqno that no
// other copy has reached.
func (pc *processCluster) receiveHalf(n *process, vb uint16) {
	pc.t.Helper()
	client, err := kv.Connect(pc.t.Context(), n.endpoint(), bucketName)
	require.NoError(pc.t, err)
	defer func() { require.NoError(pc.t, client.Close()) }()
	require.NoError(pc.t, client.SetVBucket(pc.t.Context(), vb, mcbp.VBucketDead, nil))
	require.NoError(pc.t, client.DeleteVBucket(pc.t.Context(), vb))
	require.NoError(pc.t, client.SetVBucket(pc.t.Context(), vb, mcbp.VBucketReplica, nil))
	conn, err := kv.OpenDCP(pc.t.Context(), n.endpoint(), kv.DCPOpen{
		Bucket: bucketName, Name: fmt.Sprintf("half-%d", vb), Role: kv.Consumer, ConsumerName: n.name,
	})
	require.NoError(pc.t, err)
	r := &rawConn{Conn: conn, t: pc.t}
	defer func() { require.NoError(pc.t, r.Close()) }()
	require.NoError(pc.t, r.SetDeadline(time.Now().Add(killTimeout)))
	_, err = r.Write(mcbp.AddStream{VBucket: vb, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}}.Append(nil))
	require.NoError(pc.t, err)
	for {
		f := r.next()
		switch {
		case f.IsResponse() && f.Opcode() == mcbp.OpDCPAddStream:
			require.Equal(pc.t, mcbp.StatusSuccess, f.Status())
			pc.awaitArrival(client, vb)
			return
		case f.IsResponse(), f.Opcode() == mcbp.OpDCPBufferAck:
		case f.Opcode() == mcbp.OpDCPStreamReq:
			request, err := mcbp.ParseStreamRequest(f)
			require.NoError(pc.t, err)
			_, err = r.Write(halfSnapshot(f, request))
			require.NoError(pc.t, err)
		default: // settings
			_, err = r.Write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
			require.NoError(pc.t, err)
		}
	}
}

const (
	halfFrom = 1_000_000
	halfTo   = halfFrom + 9
)

// halfSnapshot accepts a stream, and begins a snapshot from disk that never ends.
func halfSnapshot(f mcbp.Frame, request mcbp.StreamRequest) []byte {
	accepted := mcbp.Response(f, mcbp.StatusSuccess)
	accepted.Value = mcbp.AppendFailoverLog(nil, []mcbp.FailoverEntry{{UUID: 0xfeed, Seqno: 0}})
	marker := mcbp.SnapshotMarker{
		VBucket: request.VBucket, Opaque: request.Opaque, Version: mcbp.MarkerV20,
		Start: 1, End: 2 * halfTo, Flags: mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint,
	}
	out := marker.Append(accepted.Frame())
	for seqno := uint64(halfFrom); seqno <= halfTo; seqno++ {
		document := mcbp.Mutation{
			VBucket: request.VBucket, Opaque: request.Opaque, BySeqno: seqno, RevSeqno: 1, CAS: seqno << 16,
			Key: append(mcbp.AppendCollectionID(nil, 0), fmt.Sprintf("half-%d", seqno)...), Value: []byte("1"), Datatype: mcbp.DatatypeJSON,
		}
		out = document.Append(out)
	}
	return out
}

// awaitArrival waits until everything that was sent has arrived.
func (pc *processCluster) awaitArrival(client *kv.Client, vb uint16) {
	pc.t.Helper()
	pc.eventually("half a snapshot has arrived", func() error {
		info, err := client.VBucketDetails(pc.t.Context(), vb)
		if err == nil && info.HighSeqno != halfTo {
			err = fmt.Errorf("seqno %d", info.HighSeqno)
		}
		return err
	})
}

// A live node is failed over while clients write to it, dies, and comes back. Its last commits had
// reached the others, so it can be added back as it is.
func TestALiveNodeIsFailedOverAndAddedBack(t *testing.T) {
	pc := newProcessCluster(t)
	pc.idle()
	acked := int64(0)
	for round := range *kills {
		n := pc.nodes[round%len(pc.nodes)]
		work := pc.startDurableWriters()
		pc.moreWrites(work, 100)
		_, err := pc.command("failover", n.name)
		require.NoError(t, err)
		acked += work.end()
		n.kill()
		after := pc.startDurableWriters()
		pc.moreWrites(after, 50)
		n.start()
		_, err = pc.command("add-back", n.name)
		require.NoError(t, err)
		pc.complete(allFour)
		acked += after.end()
		pc.requireDurable(work)
		pc.requireDurable(after)
	}
	t.Logf("%d failovers of a live node, %d durable writes acknowledged, all there", *kills, acked)
}
