package interop

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// newFilesCluster returns two nodes whose next rebalance gives each a replica of the other's 32
// actives, all at once.
func newFilesCluster(t *testing.T, agents bool, eviction rebalance.Eviction) *movingCluster {
	mc := newMovingCluster(t, movingShape{
		nodes: 2, agents: agents, vbuckets: 64, documents: 8000, size: 1024,
		bucket: fmt.Sprintf("replicas: 0, copy: files, eviction: %s", eviction), limits: "backfills_per_node: 64",
	})
	mc.fill()
	mc.edit("--replicas", "1")
	return mc
}

func (mc *movingCluster) must(args ...string) string {
	out, err := mc.command(args...)
	require.NoError(mc.t, err)
	return string(out)
}

// builtBy requires that a rebalance has built all of its copies by one method.
func (mc *movingCluster) builtBy(method rebalance.CopyMethod, report *rebalance.Report) *rebalance.Report {
	require.NotEmpty(mc.t, newCopies(report))
	for _, built := range newCopies(report) {
		require.Equal(mc.t, method, built.By, built.NoFiles)
	}
	return report
}

// The engines have two AuxIO threads, so two downloads each way would hang them.
func TestFilesAreCopiedInBothDirectionsAtOnce(t *testing.T) {
	mc := newFilesCluster(t, true, rebalance.FullEviction)
	assert.Contains(t, mc.must("plan"), "64 of 64 new copies will be copied as files")
	assert.Regexp(t, `EVICTION +COPY(?s).*full_eviction +files`, mc.must("buckets"))
	stop := mc.work(100)
	report := mc.builtBy(rebalance.CopyFiles, mc.rebalance(""))
	stop()
	assert.Greater(t, report.Bytes.Done, uint64(mc.documents*mc.size), "the files count as traffic")
	mc.must("verify", bucketName, "--values")
}

func TestBucketWithValueEvictionUsesDCPAndReportsReason(t *testing.T) {
	mc := newFilesCluster(t, false, rebalance.ValueEviction)
	const why = "the bucket has eviction value_only, and files need full_eviction"
	assert.Contains(t, mc.must("plan"), "64 will use DCP: "+why)
	assert.Equal(t, why, newCopies(mc.builtBy(rebalance.CopyDCP, mc.rebalance("")))[0].NoFiles)
}

// Each node is both a source and a target.
func TestProcessesAreKilledWhileFilesAreCopied(t *testing.T) {
	mc := newFilesCluster(t, false, rebalance.FullEviction)
	snapshots := func() (files []string) {
		for _, node := range mc.nodes {
			for _, pattern := range []string{"snapshots/*/*", "data/*/snapshots/*/*"} { // of embedded nodes and of engines
				found, err := filepath.Glob(filepath.Join(mc.path(node.name), pattern))
				require.NoError(t, err)
				files = append(files, found...)
			}
		}
		return files
	}
	for round := range 3 * *kills / 2 {
		victim := []*process{mc.nodes[0], mc.nodes[1], mc.manager}[round%3]
		mc.must("rebalance", "--detach")
		mc.eventually("files are being copied", func() error {
			if len(snapshots()) == 0 {
				return fmt.Errorf("no node has a snapshot in round %d", round)
			}
			return nil
		})
		victim.kill()
		victim.start()
		mc.idle()
		mc.eventually("the janitor has released all snapshots", func() error {
			if _, err := mc.command("janitor"); err != nil || len(snapshots()) == 0 {
				return err
			}
			return fmt.Errorf("these are left: %s", strings.Join(snapshots(), " "))
		})
		if _, err := mc.command("rebalance"); err != nil { // with a real engine, if the manager was killed during a load
			require.ErrorContains(t, err, "an interrupted file copy blocks the vbucket; restart the node's engine")
			t.Logf("round %d: the engines have to be restarted", round)
			for _, node := range mc.nodes {
				node.kill()
				node.start()
				mc.idle()
			}
			mc.rebalance("")
		}
		mc.must("verify", bucketName, "--values")
		assert.Empty(t, snapshots())
		for i := range mc.documents {
			_, err := mc.data.Get(t.Context(), fmt.Sprint("document-", i))
			require.NoError(t, err)
		}
		mc.edit("--replicas", "0")
		mc.rebalance("")
		mc.edit("--replicas", "1")
	}
}
