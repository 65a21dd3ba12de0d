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
func (s *site) moreWrites(w *durableWork, count int64) {
	s.t.Helper()
	want := w.acks.Load() + count
	s.eventually("clients write", func() error {
		if n := w.acks.Load(); n < want {
			return fmt.Errorf("%d of %d writes", n, want)
		}
		return nil
	})
}

func (s *site) chains() vbmap.Map {
	s.t.Helper()
	out, err := s.command("buckets", "map", bucketName, "--json")
	require.NoError(s.t, err)
	var chains vbmap.Map
	require.NoError(s.t, json.Unmarshal(out, &chains))
	return chains
}

// endpoint is for tests that talk to the node directly.
func (p *process) endpoint() kv.Endpoint {
	return kv.Endpoint{Node: p.name, Addr: p.addr, Credentials: kv.Credentials{User: user, Password: password}}
}

// Nodes that are killed and restarted at once, one by one and then all together, serve again without help, and the next
// rebalance works.
func TestNodesRestartAtOnce(t *testing.T) {
	s := newSite(t)
	s.idle()
	work := s.startDurableWriters()
	for round := range *kills {
		n := s.nodes[round%len(s.nodes)]
		s.moreWrites(work, 50)
		started := time.Now()
		n.kill()
		n.start()
		s.idle()
		t.Logf("%s served again after %v", n.name, time.Since(started).Round(time.Millisecond))
	}
	acked := work.end()
	s.requireDurable(work)
	t.Logf("%d restarts of one node, %d durable writes acknowledged, all there", *kills, acked)

	work = s.startDurableWriters(onDiskOfTheActive...)
	for range *kills {
		s.moreWrites(work, 50)
		started := time.Now()
		for _, n := range s.nodes {
			n.kill()
		}
		var all sync.WaitGroup
		for _, n := range s.nodes {
			all.Go(n.start)
		}
		all.Wait()
		s.idle()
		t.Logf("all nodes served again after %v", time.Since(started).Round(time.Millisecond))
	}
	acked = work.end()
	s.requireDurable(work)
	t.Logf("%d restarts of all nodes, %d durable writes acknowledged, all there", *kills, acked)
	s.complete(firstThree)
	s.complete(allFour)
}

// A node whose disk was reset to an older state must not take its vbuckets back in that state.
func TestANodeHasOlderFiles(t *testing.T) {
	s := newSite(t)
	s.idle()
	work := s.startDurableWriters()
	for round := range *kills {
		n := s.nodes[round%len(s.nodes)]
		s.moreWrites(work, 100)
		n.kill()
		older := s.path(fmt.Sprintf("older-%d", round))
		require.NoError(t, os.CopyFS(older, os.DirFS(s.path(n.name))))
		n.start()
		s.idle()
		s.moreWrites(work, 200)
		n.kill()
		require.NoError(t, os.RemoveAll(s.path(n.name)))
		require.NoError(t, os.Rename(older, s.path(n.name)))
		n.start()
		s.idle()
	}
	acked := work.end()
	s.requireDurable(work)
	t.Logf("%d nodes with older files, %d durable writes acknowledged, all there", *kills, acked)
	s.complete(firstThree)
	s.complete(allFour)
}

// Clients that have not heard of a failover keep writing to a node when it comes back. It accepts nothing that is lost
// later, and can be added back as it is.
func TestAFailedOverNodeGetsClientsWithStaleMaps(t *testing.T) {
	s := newSite(t)
	s.idle()
	s.complete(firstThree)
	work := s.startDurableWriters()
	s.moreWrites(work, 100)
	n := s.nodes[1]
	n.kill()
	_, err := s.command("failover", n.name)
	require.NoError(t, err)
	s.moreWrites(work, 100)

	stale := startStaleClient(n.endpoint())
	n.start()
	s.idle()
	_, err = s.command("add-back", n.name)
	require.NoError(t, err)
	s.idle()
	s.complete(firstThree)
	s.moreWrites(work, 100)
	written, refused := stale.end()
	acked := work.end()
	s.requireDurable(work)
	for key, value := range written {
		var content int
		s.eventually("reading "+key, func() error {
			r, err := work.collection.Get(key, nil)
			if err != nil {
				return err
			}
			return r.Content(&content)
		})
		assert.GreaterOrEqual(t, content, value, "%s: acknowledged and lost", key)
	}
	t.Logf("%d durable writes acknowledged, all there; with the old map %d plain writes refused, %d keys taken and kept", acked, refused, len(written))
	assert.NotZero(t, refused)
}

// staleClient writes to one node whatever the map says, to all vbuckets in turn.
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

// Of two replicas, one is complete. The other has begun to receive the vbucket again from the start: its seqno is
// higher, but it does not have everything that the first one has. The failover must be forced, because the manager dies with the active and there
// are no agents: nothing shows that the complete replica kept up until then.
func TestAHalfReceivedCopyIsNotPromoted(t *testing.T) {
	s := newSite(t)
	s.idle()
	s.complete(firstThree)
	work := s.startDurableWriters()
	s.moreWrites(work, 300)
	acked := work.end()
	chains := s.chains()
	_, err := s.command("verify", bucketName) // a write may have been confirmed only by the replica that is about to be replaced
	require.NoError(t, err)
	s.manager.kill()
	s.nodes[0].kill()
	half := 0
	for vb, chain := range chains {
		if chain.Active() == s.nodes[0].name {
			i := slices.IndexFunc(s.nodes, func(n *process) bool { return n.name == chain.Replicas()[0] })
			s.receiveHalf(s.nodes[i], uint16(vb))
			half++
		}
	}
	s.manager.start()
	_, err = s.command("failover", s.nodes[0].name)
	require.ErrorContains(t, err, "would lose data")
	_, err = s.command("failover", s.nodes[0].name, "--allow-unsafe")
	require.NoError(t, err)
	s.requireDurable(work)
	t.Logf("%d half-received copies, %d durable writes acknowledged, all there", half, acked)
	assert.NotZero(t, half)
	s.complete("n1,n2")
}

// receiveHalf leaves a node's replica inside its first snapshot, at a seqno that no other copy has reached.
func (s *site) receiveHalf(n *process, vb uint16) {
	s.t.Helper()
	client, err := kv.Connect(s.t.Context(), n.endpoint(), bucketName)
	require.NoError(s.t, err)
	defer func() { require.NoError(s.t, client.Close()) }()
	require.NoError(s.t, client.SetVBucket(s.t.Context(), vb, mcbp.VBucketDead, nil))
	require.NoError(s.t, client.DeleteVBucket(s.t.Context(), vb))
	require.NoError(s.t, client.SetVBucket(s.t.Context(), vb, mcbp.VBucketReplica, nil))
	conn, err := kv.OpenDCP(s.t.Context(), n.endpoint(), kv.DCPOpen{
		Bucket: bucketName, Name: fmt.Sprintf("half-%d", vb), Role: kv.Consumer, ConsumerName: n.name,
	})
	require.NoError(s.t, err)
	r := &rawConn{Conn: conn, t: s.t}
	defer func() { require.NoError(s.t, r.Close()) }()
	require.NoError(s.t, r.SetDeadline(time.Now().Add(killPatience)))
	_, err = r.Write(mcbp.AddStream{VBucket: vb, Opaque: mcbp.Opaque{0xff, 0, 1, 0xff}}.Append(nil))
	require.NoError(s.t, err)
	for {
		f := r.next()
		switch {
		case f.IsResponse() && f.Opcode() == mcbp.OpDCPAddStream:
			require.Equal(s.t, mcbp.StatusSuccess, f.Status())
			s.arrived(client, vb)
			return
		case f.IsResponse(), f.Opcode() == mcbp.OpDCPBufferAck:
		case f.Opcode() == mcbp.OpDCPStreamReq:
			request, err := mcbp.ParseStreamRequest(f)
			require.NoError(s.t, err)
			_, err = r.Write(halfSnapshot(f, request))
			require.NoError(s.t, err)
		default: // settings
			_, err = r.Write(mcbp.Response(f, mcbp.StatusSuccess).Frame())
			require.NoError(s.t, err)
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

// arrived waits until everything that was sent has arrived.
func (s *site) arrived(client *kv.Client, vb uint16) {
	s.t.Helper()
	s.eventually("half a snapshot has arrived", func() error {
		info, err := client.VBucketDetails(s.t.Context(), vb)
		if err == nil && info.HighSeqno != halfTo {
			err = fmt.Errorf("seqno %d", info.HighSeqno)
		}
		return err
	})
}

// A live node is failed over while clients write to it, dies, and comes back. Its last commits had reached the others, so it can be
// added back as it is.
func TestALiveNodeIsFailedOverAndAddedBack(t *testing.T) {
	s := newSite(t)
	s.idle()
	acked := int64(0)
	for round := range *kills {
		n := s.nodes[round%len(s.nodes)]
		work := s.startDurableWriters()
		s.moreWrites(work, 100)
		_, err := s.command("failover", n.name)
		require.NoError(t, err)
		acked += work.end()
		n.kill()
		after := s.startDurableWriters()
		s.moreWrites(after, 50)
		n.start()
		_, err = s.command("add-back", n.name)
		require.NoError(t, err)
		s.complete(allFour)
		acked += after.end()
		s.requireDurable(work)
		s.requireDurable(after)
	}
	t.Logf("%d failovers of a live node, %d durable writes acknowledged, all there", *kills, acked)
}
