//go:build long

package faults

import (
	"bytes"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/needs"
)

// withFiles runs a test on a cluster under writes, whose next rebalance gives each vbucket of
// filesBucket a second replica. Afterwards the cluster must recover without a loss.
func withFiles(t *testing.T, agents bool, test func(w *world)) {
	needs.That(t, *program == "", "the faults of embedded nodes")
	inTime(t, func(t *testing.T) {
		w := newWorld(t, shape{nodes: 3, replicas: 1, agents: agents}, 1, new(counts))
		defer w.startWriters()()
		elapse(4 * time.Second)
		_, err := w.manager.EditBucket(t.Context(), filesBucket, rebalance.BucketEdit{Replicas: new(2)})
		require.NoError(t, err)
		test(w)
		w.recover()
	})
}

// addRule adds a rule to one node, or to all.
func (w *world) addRule(rule fault.Rule, only ...string) (rules []*fault.Fault) {
	for _, name := range w.names {
		if len(only) == 0 || slices.Contains(only, name) {
			added, err := w.machines[name].faults.Add(rule)
			require.NoError(w.t, err)
			rules = append(rules, added)
		}
	}
	return rules
}

func (w *world) startRebalance() *rebalance.Run {
	run, err := w.manager.Rebalance(w.t.Context(), rebalance.Request{Buckets: []string{filesBucket}})
	require.NoError(w.t, err)
	return run
}

// awaitCopies waits for a rebalance that must build one copy of each vbucket.
func (w *world) awaitCopies(run *rebalance.Run) []rebalance.CopyReport {
	report, err := run.Wait(w.t.Context())
	require.NoError(w.t, err)
	require.NoError(w.t, report.Err)
	require.Len(w.t, copiesOf(report), vbuckets)
	return copiesOf(report)
}

// firstCopy returns the nodes of the new copy of vbucket 0.
func (w *world) firstCopy() (source, target string) {
	plan, err := w.manager.Plan(w.t.Context(), rebalance.Request{Buckets: []string{filesBucket}})
	require.NoError(w.t, err)
	move := plan.Buckets[0].Moves[0]
	require.Len(w.t, move.Files, 1, "%v", move.NoFiles)
	return move.Old.Active(), move.Files[0]
}

func (w *world) connect(node string) *kv.Client {
	client, err := kv.Connect(w.t.Context(), w.endpoint(node), filesBucket)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (w *world) endpoint(node string) kv.Endpoint {
	return kv.Endpoint{Node: node, Addr: w.machines[node].addr(), Dial: w.net.Dialer(memnet.Observer)}
}

func frames(op mcbp.Opcode, direction fault.Direction) fault.Match {
	return fault.Match{Opcodes: []mcbp.Opcode{op}, Direction: direction}
}

// loading matches the requests that create a copy from files.
var loading = fault.Match{
	Opcodes: []mcbp.Opcode{mcbp.OpSetVBucket}, Where: func(f mcbp.Frame) bool { return bytes.Contains(f.Value(), []byte("use_snapshot")) },
}

func TestFailedFileCopyFallsBackToDCP(t *testing.T) {
	t.Parallel()
	fragments := frames(mcbp.OpGetFileFragment, fault.Sent)
	for name, test := range map[string]struct {
		rule fault.Rule
		// why is empty if the files arrive nevertheless.
		why string
	}{
		"slow in both directions": {
			fault.Rule{Match: frames(mcbp.OpPrepareSnapshot, fault.Received), Do: fault.Delay{For: 3 * time.Second}}, "",
		},
		"damaged twice":  {fault.Rule{Match: fragments, Times: 2, Do: fault.Damage{}}, ""},
		"always damaged": {fault.Rule{Match: fragments, Do: fault.Damage{}}, "SHA-512"},
		"cut":            {fault.Rule{Match: fragments, Do: fault.Truncate{Bytes: 30}}, "EOF"},
		"not active there": {
			fault.Rule{Match: frames(mcbp.OpPrepareSnapshot, fault.Received), Do: fault.Answer{Status: mcbp.StatusNotMyVBucket}},
			"PREPARE_SNAPSHOT",
		},
		"released too early": {fault.Rule{Match: fragments, Do: fault.Answer{Status: mcbp.StatusKeyNotFound}}, "GET_FILE_FRAGMENT"},
		"no privilege": {
			fault.Rule{Match: frames(mcbp.OpDownloadSnapshot, fault.Received), Do: fault.Answer{Status: mcbp.StatusNoAccess}},
			"DOWNLOAD_SNAPSHOT",
		},
		"unreadable": {fault.Rule{Match: loading, Do: fault.Answer{Status: mcbp.StatusInternalError}}, "SET_VBUCKET"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			withFiles(t, len(name)%2 == 0, func(w *world) {
				w.addRule(test.rule)
				for _, built := range w.awaitCopies(w.startRebalance()) {
					if test.why == "" {
						assert.Equal(w.t, rebalance.CopyFiles, built.By, built.NoFiles)
						assert.Positive(w.t, built.Bytes)
					} else {
						assert.Equal(w.t, rebalance.CopyDCP, built.By)
						assert.Contains(w.t, built.NoFiles, test.why)
					}
				}
				for _, name := range w.names {
					left, err := w.connect(name).Snapshots(w.t.Context())
					require.NoError(w.t, err)
					assert.Empty(w.t, left, "moves release their snapshots without the janitor")
				}
			})
		})
	}
}

// A node has two AuxIO threads. With a second download it could no longer serve the other node's.
func TestANodeDownloadsOneFileAtATime(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		w.addRule(fault.Rule{Match: frames(mcbp.OpPrepareSnapshot, fault.Received), Do: fault.Delay{For: 2 * time.Second}})
		run := w.startRebalance()
		most := 0
		for range 20 {
			elapse(300 * time.Millisecond)
			for _, name := range w.names {
				most = max(most, len(w.running(name)))
			}
		}
		assert.Equal(w.t, 1, most)
		w.awaitCopies(run)
	})
}

// running returns the vbuckets that a node is downloading.
func (w *world) running(node string) (vbs []uint16) {
	all, err := w.connect(node).Snapshots(w.t.Context())
	require.NoError(w.t, err)
	for vb, snapshot := range all {
		if snapshot.Status == kv.SnapshotRunning {
			vbs = append(vbs, vb)
		}
	}
	return vbs
}

func TestADownloadThatHangsIsLeftRunningAndCounted(t *testing.T) {
	t.Parallel()
	withFiles(t, true, func(w *world) {
		_, target := w.firstCopy()
		for _, m := range w.machines {
			w.net.Stall("engine-"+target, m.addr(), true)
		}
		for _, built := range w.awaitCopies(w.startRebalance()) {
			if built.Node == target {
				assert.Contains(w.t, built.NoFiles, "no progress")
			}
		}
		_, err := w.manager.Janitor(w.t.Context())
		require.NoError(w.t, err)
		assert.Len(w.t, w.running(target), 1, "it is not released, and no second one was started")

		require.NoError(w.t, w.manager.CreateBucket(w.t.Context(), rebalance.BucketConfig{
			Name: "more", VBuckets: 4, Eviction: rebalance.FullEviction, Copy: rebalance.CopyFiles, NoReplicas: true,
		}))
		_, err = w.manager.EditBucket(w.t.Context(), "more", rebalance.BucketEdit{Replicas: new(2)})
		require.NoError(w.t, err)
		plan, err := w.manager.Plan(w.t.Context(), rebalance.Request{Buckets: []string{"more"}})
		require.NoError(w.t, err)
		assert.Contains(w.t, fmt.Sprint(plan.Buckets[0].Moves), target+`: a download for bucket "stock" is still running`)
		for _, m := range w.machines {
			w.net.Stall("engine-"+target, m.addr(), false)
		}
	})
}

// leaveOldSnapshots starts a rebalance, and gives both nodes a snapshot of vbucket 0 after the
// janitor has run. It returns their size.
func (w *world) leaveOldSnapshots() (run *rebalance.Run, size uint64) {
	source, target := w.firstCopy()
	w.addRule(fault.Rule{Match: frames(mcbp.OpVersion, fault.Received), Times: 1, Do: fault.Delay{For: 8 * time.Second}})
	run = w.startRebalance()
	elapse(time.Second)
	client := w.connect(target)
	require.NoError(w.t, client.DownloadSnapshot(w.t.Context(), 0, w.endpoint(source)))
	elapse(time.Second)
	old, err := client.Snapshots(w.t.Context())
	require.NoError(w.t, err)
	require.Equal(w.t, kv.SnapshotAvailable, old[0].Status)
	return run, old[0].Bytes
}

func TestOldSnapshotsAreNotCopied(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		run, old := w.leaveOldSnapshots()
		assert.Greater(w.t, w.awaitCopies(run)[0].Bytes, old)
	})
}

func TestEngineHangingOnSnapshotReleaseIsReported(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		run, _ := w.leaveOldSnapshots()
		rules := w.addRule(fault.Rule{Match: frames(mcbp.OpReleaseSnapshot, fault.Received), Do: fault.NoAnswer{}})
		assert.Contains(w.t, w.awaitCopies(run)[0].NoFiles, "only a restart of the engine helps")
		for _, rule := range rules {
			rule.Remove()
		}
	})
}

// A node that leaves may be removed at once, so the rebalance itself must release the node's
// snapshots.
func TestALeavingNodeKeepsNoSnapshot(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		source, target := w.firstCopy()
		w.addRule(fault.Rule{Match: frames(mcbp.OpVersion, fault.Received), Times: 1, Do: fault.Delay{For: 8 * time.Second}})
		staying := slices.DeleteFunc(slices.Clone(w.names), func(name string) bool { return name == target })
		run, err := w.manager.Rebalance(w.t.Context(), rebalance.Request{Buckets: []string{filesBucket}, Keep: staying})
		require.NoError(w.t, err)
		elapse(time.Second) // the janitor has run
		require.NoError(w.t, w.connect(target).DownloadSnapshot(w.t.Context(), 0, w.endpoint(source)))
		report, err := run.Wait(w.t.Context())
		require.NoError(w.t, err)
		require.NoError(w.t, report.Err)
		require.NoError(w.t, w.checkSnapshots())
	})
}

func TestAFailedOverNodeKeepsNoSnapshot(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		source, target := w.firstCopy()
		require.NoError(w.t, w.connect(target).DownloadSnapshot(w.t.Context(), 0, w.endpoint(source)))
		require.Equal(w.t, "ok", w.enter([]string{"failover", target}))
		require.NoError(w.t, w.checkSnapshots())
	})
}

// The janitor no longer looks at a deleted bucket, so the deletion itself must release its
// snapshots.
func TestADeletedBucketLeavesNoSnapshot(t *testing.T) {
	t.Parallel()
	withFiles(t, true, func(w *world) {
		require.NoError(w.t,
			w.manager.CreateBucket(w.t.Context(), rebalance.BucketConfig{
				Name: "more", VBuckets: 1, Eviction: rebalance.FullEviction, NoReplicas: true,
			}))
		client, err := kv.Connect(w.t.Context(), w.endpoint(w.activeOf(vbucket{"more", 0})), "more")
		require.NoError(w.t, err)
		defer client.Close()
		answer, err := client.Do(w.t.Context(), &mcbp.Packet{Opcode: mcbp.OpPrepareSnapshot})
		require.NoError(w.t, err)
		require.Equal(w.t, mcbp.StatusSuccess, answer.Status())
		_, err = w.manager.DeleteBucket(w.t.Context(), "more", rebalance.DiscardDocuments())
		require.NoError(w.t, err)
		require.NoError(w.t, w.checkSnapshots())
	})
}

var everyInterruption = flag.Bool("every-interruption", false, "try all interruptions at each point of an operation, not just a sample")

func TestInterruptionsAtEveryPointOfAFileCopy(t *testing.T) {
	t.Parallel()
	type point struct {
		name     string
		atSource bool
		match    fault.Match
	}
	var points []point
	for _, p := range []point{
		{"download", false, frames(mcbp.OpDownloadSnapshot, 0)},
		{"prepare", true, frames(mcbp.OpPrepareSnapshot, 0)},
		{"fragment", true, frames(mcbp.OpGetFileFragment, 0)},
		{"load", false, frames(mcbp.OpSetVBucket, 0)},
		{"release at the target", false, frames(mcbp.OpReleaseSnapshot, 0)},
		{"release at the source", true, frames(mcbp.OpReleaseSnapshot, 0)},
	} {
		if p.name != "fragment" { // that request names no vbucket
			p.match.VBuckets = []uint16{0}
		}
		p.match.Bucket = filesBucket
		before, after := p, p
		before.name, before.match.Direction, after.name, after.match.Direction = "before "+
			p.name, fault.Received, "after "+p.name, fault.Sent
		points = append(points, before, after)
	}
	for i, p := range points {
		interruptions := []string{"kill SOURCE", "kill TARGET", "stop-manager", "kill-agent TARGET", "stop", "abort"}
		if !*everyInterruption {
			interruptions = interruptions[i%len(interruptions):][:1]
		}
		for _, interruption := range interruptions {
			t.Run(p.name+"/"+interruption, func(t *testing.T) {
				t.Parallel()
				withFiles(t, i%4 < 2 || interruption == "kill-agent TARGET", func(w *world) {
					source, target := w.firstCopy()
					rule := fault.Rule{Match: p.match, Times: 1, Do: fault.Delay{For: 4 * time.Second}}
					reached := w.addRule(rule, map[bool]string{true: source, false: target}[p.atSource])[0]
					run := w.startRebalance()
					require.NoError(w.t, reached.Wait(w.t.Context(), 1))
					switch interruption {
					case "stop":
						require.NoError(w.t, run.Stop(w.t.Context()))
					case "abort":
						require.NoError(w.t, run.AbortMove(w.t.Context(), filesBucket, 0))
					default:
						w.step(strings.NewReplacer("SOURCE", source, "TARGET", target).Replace(interruption))
					}
					w.recover()
					assert.Equal(w.t, "ok", w.enter([]string{"rebalance"}))
					doc, err := w.maps.Get(w.t.Context(), filesBucket)
					require.NoError(w.t, err)
					assert.Len(w.t, doc.Map[0].Members(), 3)
				})
			})
		}
	}
}

func TestTheRebuildAfterAnAutomaticFailoverUsesFiles(t *testing.T) {
	t.Parallel()
	withFiles(t, true, func(w *world) {
		_, err := w.manager.EditBucket(w.t.Context(), filesBucket, rebalance.BucketEdit{Replicas: new(1)})
		require.NoError(w.t, err)
		loads := w.addRule(fault.Rule{Match: loading, Do: fault.Delay{For: time.Millisecond}}, "n0", "n1")
		for _, line := range []string{"auto after_s=1 rebuild_after_s=10", "wait 6s", "kill n2", "wait 2m"} {
			w.step(line)
		}
		assert.Positive(w.t, loads[0].Count()+loads[1].Count())
	})
}

// Engine 8.0 answers like this until it is restarted, if a connection was closed while
// it loaded files.
func TestVBucketBlockedByInterruptedFileLoadIsExplained(t *testing.T) {
	t.Parallel()
	withFiles(t, true, func(w *world) {
		_, target := w.firstCopy()
		blocked := fault.Match{
			Bucket: filesBucket, Opcodes: []mcbp.Opcode{mcbp.OpSetVBucket}, VBuckets: []uint16{0}, Direction: fault.Received,
		}
		rule := w.addRule(fault.Rule{Match: blocked, Do: fault.Answer{Status: mcbp.StatusKeyExists}}, target)[0]
		report, err := w.startRebalance().Wait(w.t.Context())
		require.NoError(w.t, err)
		assert.ErrorContains(w.t, report.Err, target+": an interrupted file copy blocks the vbucket; restart the node's engine")
		rule.Remove()
	})
}

func TestManagerShutdownWaitsForFileLoad(t *testing.T) {
	t.Parallel()
	withFiles(t, false, func(w *world) {
		_, target := w.firstCopy()
		loads := w.addRule(fault.Rule{Match: loading, Times: 1, Do: fault.Delay{For: 3 * time.Second}}, target)[0]
		w.startRebalance()
		require.NoError(w.t, loads.Wait(w.t.Context(), 1))
		began := time.Now()
		require.NoError(w.t, w.manager.Close(w.t.Context()))
		w.manager = nil
		assert.GreaterOrEqual(w.t, time.Since(began), 3*time.Second, "in virtual time")
	})
}
