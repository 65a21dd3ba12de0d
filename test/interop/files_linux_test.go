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

// newFilesSite returns two nodes whose next rebalance gives each a replica of the other's 32 actives, all at once.
func newFilesSite(t *testing.T, agents bool, eviction rebalance.Eviction) *movingSite {
	s := newMovingSite(t, movingShape{
		nodes: 2, agents: agents, vbuckets: 64, documents: 8000, size: 1024,
		bucket: fmt.Sprintf("replicas: 0, copy: files, eviction: %s", eviction), limits: "backfills_per_node: 64",
	})
	s.fill()
	s.edit("--replicas", "1")
	return s
}

func (s *movingSite) must(args ...string) string {
	out, err := s.command(args...)
	require.NoError(s.t, err)
	return string(out)
}

// builtBy requires that a rebalance has built all of its copies by one method.
func (s *movingSite) builtBy(method rebalance.CopyMethod, report *rebalance.Report) *rebalance.Report {
	require.NotEmpty(s.t, newCopies(report))
	for _, built := range newCopies(report) {
		require.Equal(s.t, method, built.By, built.NoFiles)
	}
	return report
}

// The engines have two AuxIO threads, so two downloads each way would hang them.
func TestFilesAreCopiedInBothDirectionsAtOnce(t *testing.T) {
	s := newFilesSite(t, true, rebalance.FullEviction)
	assert.Contains(t, s.must("plan"), "64 of 64 new copies will be copied as files")
	assert.Regexp(t, `EVICTION +COPY(?s).*full_eviction +files`, s.must("buckets"))
	stop := s.work(100)
	report := s.builtBy(rebalance.CopyFiles, s.rebalance(""))
	stop()
	assert.Greater(t, report.Bytes.Done, uint64(s.documents*s.size), "the files count as traffic")
	s.must("verify", bucketName, "--values")
}

func TestABucketWithValueEvictionUsesDCPAndSaysWhy(t *testing.T) {
	s := newFilesSite(t, false, rebalance.ValueEviction)
	const why = "the bucket has eviction value_only, and files need full_eviction"
	assert.Contains(t, s.must("plan"), "64 will use DCP: "+why)
	assert.Equal(t, why, newCopies(s.builtBy(rebalance.CopyDCP, s.rebalance("")))[0].NoFiles)
}

// Each node is both a source and a target.
func TestProcessesAreKilledWhileFilesAreCopied(t *testing.T) {
	s := newFilesSite(t, false, rebalance.FullEviction)
	snapshots := func() (files []string) {
		for _, node := range s.nodes {
			for _, pattern := range []string{"snapshots/*/*", "data/*/snapshots/*/*"} { // of embedded nodes and of engines
				found, err := filepath.Glob(filepath.Join(s.path(node.name), pattern))
				require.NoError(t, err)
				files = append(files, found...)
			}
		}
		return files
	}
	for round := range 3 * *kills / 2 {
		victim := []*process{s.nodes[0], s.nodes[1], s.manager}[round%3]
		s.must("rebalance", "--detach")
		s.eventually("files are being copied", func() error {
			if len(snapshots()) == 0 {
				return fmt.Errorf("no node has a snapshot in round %d", round)
			}
			return nil
		})
		victim.kill()
		victim.start()
		s.idle()
		s.eventually("the janitor has released all snapshots", func() error {
			if _, err := s.command("janitor"); err != nil || len(snapshots()) == 0 {
				return err
			}
			return fmt.Errorf("these are left: %s", strings.Join(snapshots(), " "))
		})
		if _, err := s.command("rebalance"); err != nil { // with a real engine, if the manager was killed during a load
			require.ErrorContains(t, err, "an interrupted file copy blocks the vbucket; restart the node's engine")
			t.Logf("round %d: the engines have to be restarted", round)
			for _, node := range s.nodes {
				node.kill()
				node.start()
				s.idle()
			}
			s.rebalance("")
		}
		s.must("verify", bucketName, "--values")
		assert.Empty(t, snapshots())
		for i := range s.documents {
			_, err := s.data.Get(t.Context(), fmt.Sprint("document-", i))
			require.NoError(t, err)
		}
		s.edit("--replicas", "0")
		s.rebalance("")
		s.edit("--replicas", "1")
	}
}
