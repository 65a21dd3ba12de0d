package restarts

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/needs"
)

// mountSmallDisks lets [fleet.fillDisk] work on real engines. Call it before creating the bucket.
func (f *fleet) mountSmallDisks() {
	if *program == "" {
		return
	}
	needs.That(f.t, os.Geteuid() == 0, "root, to mount a small file system")
	for _, h := range f.hosts {
		require.NoError(f.t, os.MkdirAll(h.dataDir(), 0o700))
		output, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", h.dataDir()).CombinedOutput()
		require.NoError(f.t, err, "%s", output)
		f.t.Cleanup(func() { assert.NoError(f.t, exec.Command("umount", "--lazy", h.dataDir()).Run()) })
	}
}

func (f *fleet) fillDisk(name string) (makeRoom func()) {
	if *program == "" {
		full, err := f.hosts[name].faults.Add(fault.Rule{Do: fault.FullDisk{}})
		require.NoError(f.t, err)
		return full.Remove
	}
	ballast := filepath.Join(f.hosts[name].dataDir(), "ballast")
	require.ErrorIs(f.t, os.WriteFile(ballast, make([]byte, 32<<20), 0o600), syscall.ENOSPC)
	return func() { require.NoError(f.t, os.Remove(ballast)) }
}

// restartOnFullDisk crashes the active under durable writes that it can't persist, and waits until
// the replica has taken over. The replica inherits the write of the key "inherited".
func (f *fleet) restartOnFullDisk() (full string, makeRoom func()) {
	f.mountSmallDisks()
	full, heir, _ := f.withDocuments(rebalance.Persistent)
	makeRoom = f.fillDisk(full)
	_, err := f.connect(full).SetDurably(f.t.Context(), 0, "acknowledged", nil, 0, 0, 0)
	require.NoError(f.t, err)
	f.beginDurably(full, "inherited")
	f.awaitPersisted(heir)
	f.signal(full, syscall.SIGKILL)
	f.start(full)
	f.await("the replica is active", func() bool { return f.stats(heir, "vbucket")["vb_0"] == "active" })
	f.beginDurably(heir, "later") // an engine would abort the inherited write in place of this one
	return full, makeRoom
}

// beginDurably returns once a node has prepared or refused a write that needs all disks.
func (f *fleet) beginDurably(name, key string) {
	highSeqno := func() string { return f.stats(name, "vbucket-details 0")["vb_0:high_seqno"] }
	before := highSeqno()
	client := f.connect(name)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		_, _ = client.Do(f.t.Context(), &mcbp.Packet{ // the write can't succeed yet
			Opcode: mcbp.OpSet, Key: []byte(key), Extras: make([]byte, 8),
			Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityPersistToMajority}.AppendInfo(nil),
		})
	}()
	f.t.Cleanup(func() { <-answered })
	f.await("the write is prepared or refused", func() bool {
		select {
		case <-answered:
			return true
		default:
			return highSeqno() != before
		}
	})
}

func (f *fleet) requireDurableWrites() {
	f.t.Helper()
	_, err := f.connect(f.active()).SetDurably(f.t.Context(), 0, "probe", nil, 0, 0, 0)
	require.NoError(f.t, err)
	f.send(mcbp.OpGet, 0, "acknowledged", "inherited")
	assert.Empty(f.t, f.status().Losses)
}

func TestANodeThatRestartsOnAFullDiskIsFailedOverWithoutLoss(t *testing.T) {
	inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
		full, _ := f.restartOnFullDisk()
		_, err := f.manager.Janitor(t.Context())
		require.NoError(t, err)
		f.failOver(full)
		f.rebalance()
		f.requireDurableWrites()
	})
}

func TestAFailoverDoesNotWaitForAFullDisk(t *testing.T) {
	inFleet(t, 3, kvnode.Version80, func(t *testing.T, f *fleet) {
		f.mountSmallDisks()
		full, _, _ := f.withDocuments(rebalance.Persistent)
		f.fillDisk(full)
		_, err := f.connect(full).SetDurably(t.Context(), 0, "acknowledged", nil, 0, 0, 0)
		require.NoError(t, err)
		f.beginDurably(full, "inherited")
		f.await("the manager knows of the full disk", func() bool {
			return slices.ContainsFunc(f.manager.NodeStatuses(), func(n rebalance.NodeStatus) bool {
				return n.Problem == rebalance.NodeFull
			})
		})
		began := time.Now()
		f.failOver(full)
		if *program == "" { // in virtual time
			assert.Less(t, time.Since(began), time.Second)
		}
		f.rebalance()
		f.requireDurableWrites()
	})
}

func TestDurableWritesResumeOnceAFullDiskHasRoom(t *testing.T) {
	inFleet(t, 2, kvnode.Version80, func(_ *testing.T, f *fleet) {
		_, makeRoom := f.restartOnFullDisk()
		makeRoom()
		f.awaitInSync()
		f.requireDurableWrites()
	})
}
