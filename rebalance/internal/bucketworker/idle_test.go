package bucketworker

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/seeds"
)

// countedKV counts full readings.
type countedKV struct {
	engineconn.KV
	readings *int
}

func (c *countedKV) Pin(ctx context.Context) (engineconn.KV, string, error) {
	pinned, incarnation, err := c.KV.Pin(ctx)
	return &countedKV{pinned, c.readings}, incarnation, err
}

func (c *countedKV) VBucketStates(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	*c.readings++
	return c.KV.VBucketStates(ctx)
}

// watchedNode is a worker and its node, on which vbucket 0 is active and vbucket 1 a replica.
type watchedNode struct {
	t       *testing.T
	node    *kvnode.Node
	worker  *worker
	main    *countedKV
	streams *askedStreams
	// other is the connection of another program, and server one without a bucket.
	other, server engineconn.KV
}

func watchNode(t *testing.T) *watchedNode {
	network, log := memnet.New(1, time.Millisecond), slog.New(slog.DiscardHandler)
	node, err := kvnode.Start(kvnode.Options{Name: "n0", Listener: network.Listen("n0:11210"), Dir: t.TempDir(), DiskNoSync: true})
	require.NoError(t, err)
	require.NoError(t, node.CreateBucket("orders", 4))
	endpoint := func() kv.Endpoint {
		return kv.Endpoint{Node: "n0", Addr: "n0:11210", Dial: network.Dialer(memnet.Observer)}
	}
	w := &watchedNode{
		t: t, node: node, streams: &askedStreams{},
		main: &countedKV{KV: engineconn.New(endpoint, "orders", log), readings: new(int)}, other: engineconn.New(endpoint, "orders", log),
		server: engineconn.New(endpoint, "", log),
	}
	w.worker = &worker{nodes: nodeConnections{main: w.main}, replications: w.streams, log: log}
	w.worker.Limits.State, w.worker.StateSet = time.Minute, func(string, string, workercmd.CopyState) {}
	t.Cleanup(func() {
		assert.NoError(t, w.main.Close())
		assert.NoError(t, w.other.Close())
		assert.NoError(t, w.server.Close())
		assert.NoError(t, node.Close())
		actortest.Elapse(time.Second) // a closed connection may still have data in transit
	})
	require.NoError(t, w.other.EnableTraffic(t.Context()))
	w.setState(0, mcbp.VBucketActive)
	w.setState(1, mcbp.VBucketReplica)
	manifest := `{"uid":"1","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"},{"name":"lines","uid":"8"}]}]}`
	require.NoError(t, node.SetManifest("orders", []byte(manifest)))
	return w
}

// setState bypasses the worker, as a demotion or a takeover does.
func (w *watchedNode) setState(vb uint16, state mcbp.VBucketState) {
	require.NoError(w.t, w.other.SetVBucket(w.t.Context(), vb, state, nil))
}

func (w *watchedNode) write(collection byte) {
	client, err := w.other.Client(w.t.Context())
	require.NoError(w.t, err)
	require.NoError(w.t, enableCollections(w.t.Context(), client))
	answer, err := client.Do(w.t.Context(), &mcbp.Packet{Opcode: mcbp.OpSet, Extras: make([]byte, 8), Key: []byte{collection, 'k'}})
	require.NoError(w.t, err)
	require.Equal(w.t, mcbp.StatusSuccess, answer.Status())
}

// poll asks the worker every two seconds, and compares its answers with the engine's. It returns
// how many needed a full reading.
func (w *watchedNode) poll(times int, story ...string) (readings int) {
	before := *w.main.readings
	for range times {
		actortest.Elapse(2 * time.Second)
		reported, _, err := w.worker.readCopies(w.t.Context(), w.main, false)
		require.NoError(w.t, err)
		actual, err := w.other.VBucketStates(w.t.Context())
		require.NoError(w.t, err)
		require.Equal(w.t, actual, reported, "after %q", story)
	}
	return *w.main.readings - before
}

func TestAnIdleBucketIsReadOnceAMinute(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := watchNode(t)
		assert.Equal(t, 2, w.poll(5), "two equal readings show that it is idle")
		assert.Equal(t, 2, w.poll(60))

		w.streams.status.Links = []dcp.ReplicationStatus{{Producer: "n1", Streams: []uint16{1}}}
		assert.Equal(t, 2, w.poll(5), "a new stream may bring another failover log")

		ended := w.worker.idle.noteCommand()
		assert.Equal(t, 5, w.poll(5), "a running command may take effect at any time")
		ended()
		assert.Equal(t, 2, w.poll(5))
	})
}

func TestIdleBucketResponsesAreReusedUntilStateChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := watchNode(t)
		var last workercmd.Copies
		repeats := func() bool {
			actortest.Elapse(2 * time.Second)
			answer, err := w.worker.query(t.Context(), false)
			require.NoError(t, err)
			before := last
			last = answer.(workercmd.Copies)
			return last.Repeats(before)
		}
		assert.False(t, repeats())
		for range 40 {
			assert.True(t, repeats(), "also after a full reading")
		}

		w.worker.positions.add(1, position{at: time.Now()})
		assert.False(t, repeats())
		assert.Equal(t, minLag, last.Copies[1].Lag)
		assert.False(t, repeats(), "the lag grows unless the producer is polled again")
		assert.Greater(t, last.Copies[1].Lag, minLag)

		w.worker.positions.of = nil
		repeats()
		w.streams.status.Desired = map[uint16]string{1: "n1"}
		assert.False(t, repeats())
		assert.Equal(t, map[uint16]string{1: "n1"}, last.Wanted)
		w.streams.status.Links = []dcp.ReplicationStatus{{Producer: "n1", Streams: []uint16{1}}}
		assert.False(t, repeats())
		assert.Equal(t, map[uint16]string{1: "n1"}, last.Streams)
	})
}

func TestHealthChecksOnlyRelyOnARecentPoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := watchNode(t)
		since := func() time.Time { return w.worker.idle.idleSince(time.Now()) }
		w.poll(1)
		assert.Zero(t, since())
		w.poll(2)
		first := since()
		assert.NotZero(t, first)
		actortest.Elapse(sharedFor + time.Millisecond)
		assert.Zero(t, since())
		w.poll(40)
		assert.Equal(t, first, since())

		w.write(0)
		w.poll(1)
		assert.Zero(t, since())
		w.poll(2)
		assert.True(t, since().After(first))

		w.worker.idle.noteCommand()()
		assert.Zero(t, since())
		w.poll(2)
		require.NotZero(t, since())
		require.NoError(t, w.other.DeleteBucket(t.Context(), "orders"))
		actortest.Elapse(10 * time.Millisecond)
		assert.Zero(t, since(), "the node has closed the worker's connection")
	})
}

func TestNoChangeOfAnIdleBucketIsMissed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, rng := watchNode(t), seeds.Rand()
		states := []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead}
		changes := []struct {
			name string
			make func()
		}{
			{"write", func() { w.write(0) }},
			{"write to a collection", func() { w.write(8) }},
			{"slow disk", func() {
				w.node.SetDiskRate(kvnode.DiskStalled)
				w.write(0)
				w.poll(3)
				w.node.SetDiskRate(0)
			}},
			{"state", func() {
				w.setState(1, states[rng.IntN(len(states))])
				w.poll(3)
				w.setState(1, mcbp.VBucketReplica)
			}},
			{"copy comes and goes", func() {
				w.setState(2, mcbp.VBucketReplica)
				w.poll(3)
				require.NoError(t, w.other.DeleteVBucket(t.Context(), 2))
			}},
			{"topology", func() {
				topology := [][]string{{"n0", fmt.Sprint("n", 1+rng.IntN(9))}}
				_, err := w.worker.run(t.Context(), t.Context(), workercmd.SetState{VB: 0, State: mcbp.VBucketActive, Topology: topology})
				require.NoError(t, err)
			}},
			{"crash", func() {
				w.node.Kill()
				require.NoError(t, w.node.Restart())
				require.NoError(t, w.node.Warm(t.Context()))
				w.other.Reset()
				require.NoError(t, w.other.EnableTraffic(t.Context()))
			}},
		}
		var story []string
		for range long.Choose(3, 30) {
			for _, i := range rng.Perm(len(changes)) {
				story = append(story, changes[i].name)
				changes[i].make()
				w.poll(1+rng.IntN(4), story...)
			}
		}
	})
}
