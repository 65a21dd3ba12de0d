//go:build long

package clusters

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// unevenBuckets has four members with agents and the spare node n4. The bucket "orders" has about
// vbucketBytes in each vbucket, and "tiny" is empty.
type unevenBuckets struct {
	*clustertest.World
	config  rebalance.Config
	faults  *fault.Script
	folders map[string]string
	written map[string]string
}

const vbucketBytes = 400_000

func withUnevenBuckets(t *testing.T, test func(*testing.T, *unevenBuckets)) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		orders := rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 1}
		w := &unevenBuckets{faults: fault.NewScript(1), folders: map[string]string{}}
		tune := func(o *kvnode.Options) {
			clustertest.LikeRealEngines(t)(o)
			o.Faults, w.folders[o.Name] = w.faults, o.Dir
		}
		w.World = clustertest.NewWith(t, 5, 4, orders, tune, func(c *rebalance.Config) {
			withState := func(a *rebalance.AgentConfig) { a.State = filepath.Join(t.TempDir(), "state") }
			for i, node := range c.Nodes {
				c.Nodes[i].Agent = clustertest.Agents{}.Start(t, node, withState)
			}
			c.Credentials, c.Store, c.JanitorInterval = kv.Credentials{}, store.NewMemory(), 0
			w.config = *c
		})
		require.NoError(t, w.Cluster.CreateBucket(w.Ctx, rebalance.BucketConfig{Name: "tiny", VBuckets: 8, Replicas: 1}))
		w.written = w.Write(80, strings.Repeat("x", vbucketBytes/10))
		actortest.Elapse(5 * time.Second)
		test(t, w)
		w.RequireDocuments(w.written)
	})
}

func (w *unevenBuckets) await(what string, condition func() bool) {
	w.T.Helper()
	require.Eventually(w.T, condition, 25*time.Second, 10*time.Millisecond, what) // shorter than any backoff
}

func (w *unevenBuckets) mapOf(bucket string) vbmap.Map {
	m, err := w.Cluster.Map(w.Ctx, bucket)
	require.NoError(w.T, err)
	return m
}

func (w *unevenBuckets) hasReplicas(bucket string) bool {
	return !slices.ContainsFunc(w.mapOf(bucket), func(chain vbmap.Chain) bool { return len(chain.Replicas()) == 0 })
}

func (w *unevenBuckets) automate(addBackAfter rebalance.Seconds) {
	settings := rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 3, RebuildAfter: 1, AddBackAfter: addBackAfter}
	require.NoError(w.T, w.Cluster.SetAutoFailover(w.Ctx, settings))
}

// nextRun waits until a rebalance is running.
func (w *unevenBuckets) nextRun() (run *rebalance.Run) {
	w.T.Helper()
	w.await("a rebalance", func() bool { run = w.Cluster.CurrentRun(); return run != nil })
	return run
}

func (w *unevenBuckets) reportOf(run *rebalance.Run) *rebalance.Report {
	report, err := run.Wait(w.Ctx)
	require.NoError(w.T, err)
	return report
}

// loseAndRebuild kills n3, and returns the report of the automatic rebuild.
func (w *unevenBuckets) loseAndRebuild() *rebalance.Report {
	w.automate(cluster.Never)
	w.Kill("n3")
	report := w.reportOf(w.nextRun())
	require.NoError(w.T, report.Err)
	return report
}

func (w *unevenBuckets) addBack() {
	w.StartAgain("n3")
	require.NoError(w.T, w.Cluster.AwaitNode(w.Ctx, "n3"))
	require.NoError(w.T, w.Cluster.AddBack(w.Ctx, "n3"))
}

func (w *unevenBuckets) activeOn(node string) uint16 {
	return uint16(slices.IndexFunc(w.Map(), func(chain vbmap.Chain) bool { return chain.Active() == node }))
}

func TestRebuildStartsWithSmallestBucket(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		report := w.loseAndRebuild()
		require.Len(t, report.Buckets, 2)
		assert.Equal(t, "tiny", report.Buckets[0].Name)
	})
}

func TestANodeThatReturnsAfterTheRebuildOnlyReceivesChanges(t *testing.T) {
	t.Parallel()
	for name, bringBack := range map[string]func(w *unevenBuckets) *rebalance.Report{
		"by hand": func(w *unevenBuckets) *rebalance.Report { w.addBack(); return w.Rebalance(rebalance.Request{}) },
		"by itself": func(w *unevenBuckets) *rebalance.Report {
			w.automate(2)
			w.StartAgain("n3")
			return w.reportOf(w.nextRun())
		},
		"by a plan": func(w *unevenBuckets) *rebalance.Report {
			w.addBack()
			plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
			require.NoError(w.T, err)
			return w.Rebalance(rebalance.Request{Plan: plan})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
				before := w.Map()
				require.Greater(t, w.loseAndRebuild().Bytes.Done, uint64(3*vbucketBytes))
				maps.Copy(w.written, w.Write(20, "newer"))
				report := bringBack(w)
				require.NoError(t, report.Err)
				assert.Equal(t, before, w.Map())
				assert.Less(t, report.Bytes.Done, uint64(vbucketBytes/10))
				w.RequireClean()
			})
		})
	}
}

func TestOldCopiesMissingFromTargetMapAreDeleted(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		w.loseAndRebuild()
		w.addBack()
		w.addSpare()
		require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
		w.RequireClean()
	})
}

func (w *unevenBuckets) addSpare() {
	spare := w.Node("n4")
	spare.Agent = clustertest.Agents{}.Start(w.T, spare)
	require.NoError(w.T, w.Cluster.AddNode(w.Ctx, spare))
}

// cutLinks stalls or resumes the replications from n3.
func (w *unevenBuckets) cutLinks(cut bool) {
	for i := range 3 {
		clustertest.Network(w.T).Stall(fmt.Sprint("agent-n", i), w.Nodes["n3"].Addr(), cut)
	}
}

// The operator only learns of a diverged copy when the rebalance is refused.
func TestOneDivergedCopyDoesNotDiscardTheOthers(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		vb := w.activeOn("n3")
		w.cutLinks(true)
		_, err := w.Client("n3").Set(w.Ctx, vb, "only on n3", nil, 0, 0, 0)
		require.NoError(t, err)
		actortest.Elapse(100 * time.Millisecond)
		w.loseAndRebuild()
		w.cutLinks(false)
		w.addBack()
		require.ErrorAs(t, w.Rebalance(rebalance.Request{}).Err, new(*rebalance.DivergedCopies))
		assert.Equal(t, map[uint16][]string{vb: {"n3"}}, w.Janitor().Buckets[0].Kept)

		require.NoError(t, w.Cluster.AddBack(w.Ctx, "n3", rebalance.DiscardDiverged()))
		report := w.Rebalance(rebalance.Request{})
		require.NoError(t, report.Err)
		assert.Len(t, report.Buckets[0].Discarded, 1)
		assert.InDelta(t, vbucketBytes, report.Bytes.Done, vbucketBytes/2)
		w.RequireClean()
	})
}

// startPaused starts a rebalance, and lets it prepare its first bucket.
func (w *unevenBuckets) startPaused(request rebalance.Request) *rebalance.Run {
	run, err := w.Cluster.Rebalance(w.Ctx, request)
	require.NoError(w.T, err)
	require.NoError(w.T, run.Pause(w.Ctx))
	actortest.Elapse(5 * time.Second)
	return run
}

func TestFailoverIgnoresOldCopyBeforeItsMove(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		vb := w.activeOn("n3")
		w.loseAndRebuild()
		w.written = w.Write(80, "newer")
		w.addBack()
		w.startPaused(rebalance.Request{})
		copies, err := w.Client("n3").VBuckets(w.Ctx)
		require.NoError(t, err)
		require.Positive(t, copies[vb].HighSeqno)

		chain := w.Map()[vb]
		_, err = w.Cluster.CheckFailover(w.Ctx, rebalance.FailoverRequest{Nodes: chain})
		require.ErrorAs(t, err, new(*rebalance.UnsafeFailover))
		w.Kill(chain.Active())
		report, err := w.Cluster.Failover(w.Ctx, rebalance.FailoverRequest{Nodes: chain[:1]})
		require.NoError(t, err)
		require.NoError(t, report.Err)
		assert.Equal(t, vbmap.Chain{chain[1], ""}, w.Map()[vb])
	})
}

func TestCopiesRejoinInAllBucketsBeforeTheFirstMove(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		w.Kill("n3")
		require.NoError(t, w.FailOver("n3").Err)
		w.addBack()
		assert.Equal(t, []string{"shearpin rebalance"}, w.advisedCommands(), "a rebuild would be slower")
		run := w.startPaused(rebalance.Request{})
		assert.True(t, w.hasReplicas("orders"))
		require.True(t, w.hasReplicas("tiny"))
		for vb, chain := range w.mapOf("tiny") {
			client, err := w.BucketClient(chain.Active(), "tiny")
			require.NoError(t, err)
			copies, err := client.VBuckets(w.Ctx)
			require.NoError(t, err)
			assert.Equal(t, mcbp.VBucketActive, copies[uint16(vb)].State)
			assert.Equal(t, [][]string{chain}, copies[uint16(vb)].Topology)
		}
		require.NoError(t, run.Resume(w.Ctx))
		require.NoError(t, w.reportOf(run).Err)
	})
}

func TestSavedPlanRunsUnchangedAfterAddBack(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		w.Kill("n3")
		require.NoError(t, w.FailOver("n3").Err)
		w.addBack()
		plan, err := w.Cluster.Plan(w.Ctx, rebalance.Request{})
		require.NoError(t, err)
		report := w.Rebalance(rebalance.Request{Plan: plan})
		require.NoError(t, report.Err)
		for i, bucket := range plan.Buckets {
			assert.Equal(t, bucket.Target, w.mapOf(bucket.Name))
			assert.Len(t, bucket.Moves, report.Buckets[i].Moves)
		}
	})
}

func (w *unevenBuckets) advisedCommands() (commands []string) {
	status, err := w.Cluster.Status(w.Ctx)
	require.NoError(w.T, err)
	for _, way := range status.Advice {
		commands = append(commands, way.Command)
	}
	return commands
}

func TestTheSurvivorsCanRebuildBeforeAReplacementGetsData(t *testing.T) {
	withUnevenBuckets(t, func(t *testing.T, w *unevenBuckets) {
		w.Kill("n3")
		require.NoError(t, w.FailOver("n3").Err)
		w.addSpare()
		require.Equal(t, []string{"shearpin rebalance --rebuild-only", "shearpin rebalance"}, w.advisedCommands())
		_, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{RebuildOnly: true, Keep: []string{"n4"}})
		require.ErrorContains(t, err, "can't be combined")
		_, err = w.Cluster.Plan(w.Ctx, rebalance.Request{RebuildOnly: true})
		require.ErrorContains(t, err, "can't be planned")

		w.startPaused(rebalance.Request{RebuildOnly: true})
		w.replaceManager()
		run := w.nextRun()
		require.NoError(t, run.Resume(w.Ctx))
		report := w.reportOf(run)
		require.NoError(t, report.Err)
		assert.Equal(t, cluster.RebuildType, report.Type)
		assert.True(t, w.hasReplicas("orders") && w.hasReplicas("tiny"))
		assert.NotContains(t, w.Map().Nodes(), "n4")
		assert.Empty(t, w.advisedCommands())
	})
}

func (w *unevenBuckets) replaceManager() {
	require.NoError(w.T, w.Cluster.Close(w.Ctx))
	w.Cluster = clustertest.Open(w.T, w.config)
}
