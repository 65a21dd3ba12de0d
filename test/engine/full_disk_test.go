package engine

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/needs"
)

// startOnSmallDisk starts a node whose disk can be filled.
func startOnSmallDisk(t *testing.T) (n *node, fill func() (makeRoom func())) {
	theNode(t).mustBeOurs(t)
	dir := t.TempDir()
	if *program == "" {
		script := fault.NewScript(1)
		n, err := startEmbedded(kvnode.Options{Name: "small", Dir: dir, Faults: script})
		require.NoError(t, err)
		t.Cleanup(n.close)
		return n, func() func() {
			full, err := script.Add(fault.Rule{Do: fault.FullDisk{}})
			require.NoError(t, err)
			return full.Remove
		}
	}
	needs.That(t, os.Geteuid() == 0, "root, to mount a small file system")
	data := filepath.Join(dir, "small", "full") // the bucket's folder
	require.NoError(t, os.MkdirAll(data, 0o700))
	output, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", data).CombinedOutput()
	require.NoError(t, err, "%s", output)
	t.Cleanup(func() { assert.NoError(t, exec.Command("umount", "--lazy", data).Run()) })
	n, err = startDaemon(dir, "small", nil)
	require.NoError(t, err)
	t.Cleanup(n.close)
	return n, func() func() {
		ballast := filepath.Join(data, "ballast")
		require.ErrorIs(t, os.WriteFile(ballast, make([]byte, 4<<20), 0o600), syscall.ENOSPC)
		return func() { require.NoError(t, os.Remove(ballast)) }
	}
}

func TestABucketLoadedOnAFullDiskIsNeverAdmitted(t *testing.T) {
	n, fill := startOnSmallDisk(t)
	b := createConfigured(t, n, "full", bucketConfig("full", 16, "persistent"))
	b.serve()
	b.fill(3, 2)
	b.persist(3)
	crashed := b.copyOf(3).UUID
	b.restart()
	makeRoom := fill()
	b.create()
	assert.ErrorIs(t, b.EnableTraffic(t.Context()), mcbp.StatusInternalError)
	makeRoom()
	assert.ErrorContains(t, b.EnableTraffic(t.Context()), "write failures")

	require.NoError(t, b.DeleteBucket(t.Context(), b.name), "over a connection that has selected it")
	require.NoError(t, b.Close())
	b.create()
	b.admit()
	assert.EqualValues(t, 2, b.copyOf(3).HighSeqno)
	assert.NotEqual(t, crashed, b.copyOf(3).UUID)
}
