package kvnode_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/memnet"
)

// copier is a node with a bucket whose vbuckets 0 and 1 are active, and a client.
type copier struct {
	*kv.Client
	t        *testing.T
	node     *kvnode.Node
	dir      string
	endpoint kv.Endpoint
	faults   *fault.Script
}

func newCopier(t *testing.T, network *memnet.Network, name string, version kvnode.Version) *copier {
	c := &copier{t: t, dir: t.TempDir(), faults: fault.NewScript(1), endpoint: kv.Endpoint{
		Node: name, Addr: name + ":11210", Dial: network.Dialer("test"),
	}}
	var err error
	c.node, err = kvnode.Start(kvnode.Options{
		Name: name, Listener: network.Listen(c.endpoint.Addr), Dial: network.Dialer(name),
		Dir: c.dir, DiskNoSync: true, Faults: c.faults, Version: version,
	})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.node.Close()) })
	require.NoError(t, c.node.CreateBucket("orders", 4))
	c.connect()
	for vb := range uint16(2) {
		require.NoError(t, c.SetVBucket(t.Context(), vb, mcbp.VBucketActive, nil))
		_, err = c.Set(t.Context(), vb, "key", []byte("value"), 0, 0, 0)
		require.NoError(t, err)
	}
	return c
}

func (c *copier) connect() {
	client, err := kv.Connect(c.t.Context(), c.endpoint, "orders")
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = client.Close() })
	c.Client = client
}

func (c *copier) delay(op mcbp.Opcode) {
	_, err := c.faults.Add(fault.Rule{
		Match: fault.Match{Opcodes: []mcbp.Opcode{op}, Direction: fault.Received}, Do: fault.Delay{For: 10 * time.Second},
	})
	require.NoError(c.t, err)
}

// after returns the status of vbucket 0's snapshot after some time.
func (c *copier) after(d time.Duration) kv.SnapshotStatus {
	actortest.Elapse(d)
	status, err := c.SnapshotStatus(c.t.Context(), 0)
	require.NoError(c.t, err)
	return status
}

func withCopiers(t *testing.T, test func(t *testing.T, source, target *copier)) {
	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(1, time.Millisecond)
		test(t, newCopier(t, network, "n0", kvnode.Version80), newCopier(t, network, "n1", kvnode.Version80))
	})
}

func TestReleasingSnapshotDoesNotCancelDownload(t *testing.T) {
	withCopiers(t, func(t *testing.T, source, target *copier) {
		source.delay(mcbp.OpGetFileFragment)
		require.NoError(t, target.DownloadSnapshot(t.Context(), 0, source.endpoint))
		assert.Equal(t, kv.SnapshotRunning, target.after(time.Second))
		assert.ErrorIs(t, target.DownloadSnapshot(t.Context(), 0, source.endpoint), mcbp.StatusKeyExists)
		require.NoError(t, target.ReleaseSnapshot(t.Context(), 0))
		assert.Equal(t, kv.SnapshotNone, target.after(time.Second))
		assert.Equal(t, kv.SnapshotAvailable, target.after(time.Minute))
	})
}

func TestAKilledTargetKeepsAnIncompleteSnapshot(t *testing.T) {
	withCopiers(t, func(t *testing.T, source, target *copier) {
		source.delay(mcbp.OpGetFileFragment)
		require.NoError(t, target.DownloadSnapshot(t.Context(), 0, source.endpoint))
		actortest.Elapse(time.Second)
		target.node.Kill()
		require.NoError(t, target.node.Restart())
		require.NoError(t, target.node.Warm(t.Context()))
		target.connect()
		assert.Equal(t, kv.SnapshotIncomplete, target.after(0))
		assert.ErrorContains(t, target.LoadSnapshot(t.Context(), 0), `its status is "incomplete"`)
	})
}

func TestTwoDownloadsInEachDirectionHangUntilANodeIsKilled(t *testing.T) {
	withCopiers(t, func(t *testing.T, a, b *copier) {
		for from, to := range map[*copier]*copier{a: b, b: a} {
			from.delay(mcbp.OpPrepareSnapshot)
			for vb := range uint16(2) {
				require.NoError(t, to.DownloadSnapshot(t.Context(), vb, from.endpoint))
			}
		}
		assert.Equal(t, kv.SnapshotRunning, a.after(time.Minute))
		b.node.Kill()
		assert.NotEqual(t, kv.SnapshotRunning, a.after(time.Minute))
	})
}

func TestOnlySnapshotsInCurrentFormatAreLoaded(t *testing.T) {
	ours, err := os.ReadFile("testdata/0.kvnode.1")
	require.NoError(t, err)
	for content, expected := range map[string]error{
		string(ours): nil, "a file of an engine": mcbp.StatusInternalError, string(ours[:len(ours)-1]): mcbp.StatusInternalError,
	} {
		withCopiers(t, func(t *testing.T, _, target *copier) {
			file := filepath.Join(target.dir, "snapshots", "orders.d", "0.kvnode.1")
			require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
			require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
			require.NoError(t, os.WriteFile(file+".json", fmt.Appendf(nil, `{"files": [{"size": "%d"}]}`, len(content)), 0o600))
			require.NoError(t, target.DeleteVBucket(t.Context(), 0))
			require.ErrorIs(t, target.LoadSnapshot(t.Context(), 0), expected)
			details, _ := target.VBucketDetails(t.Context(), 0)
			assert.Equal(t, expected == nil, details.NumItems == 1)
		})
	}
}

func TestEngine72HasNoSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := newCopier(t, memnet.New(1, time.Millisecond), "n0", kvnode.Version72)
		assert.ErrorIs(t, old.DownloadSnapshot(t.Context(), 0, old.endpoint), mcbp.StatusUnknownCommand)
	})
}
