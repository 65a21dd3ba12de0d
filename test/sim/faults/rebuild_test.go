//go:build long

package faults

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// block makes an engine refuse a vbucket of filesBucket that it has no copy of. A real engine 8.0
// does that until it is restarted, if a connection is closed while it loads files for the vbucket.
func (w *world) block(node string, vb uint16) (unblock func()) {
	m := w.machines[node]
	if *program == "" {
		states := fault.Match{
			Bucket: filesBucket, Opcodes: []mcbp.Opcode{mcbp.OpSetVBucket}, VBuckets: []uint16{vb}, Direction: fault.Received,
		}
		return w.addRule(fault.Rule{Match: states, Do: fault.Answer{Status: mcbp.StatusKeyExists}}, node)[0].Remove
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	connect := func() *kv.Client {
		endpoint := w.endpoint(node)
		endpoint.Credentials, endpoint.AllowPlainAuth = credentials(), true // a download needs that without TLS
		client, err := kv.Connect(ctx, endpoint, filesBucket)
		require.NoError(w.t, err)
		return client
	}
	client := connect()
	defer client.Close()
	source := w.machines[w.activeOf(vbucket{filesBucket, vb})]
	for {
		require.NoError(w.t,
			client.DownloadSnapshot(ctx, vb, kv.Endpoint{Node: source.name, Addr: source.daemon.Addr, Credentials: credentials()}))
		require.Eventually(w.t, func() bool {
			status, err := client.SnapshotStatus(ctx, vb)
			return err == nil && status == kv.SnapshotAvailable
		}, 20*time.Second, 10*time.Millisecond)
		// The engine must find the end of the connection right behind the request.
		loader := connect()
		m.engine.Pause()
		sending, sent := context.WithTimeout(ctx, 200*time.Millisecond)
		_, err := loader.Do(sending, &mcbp.Packet{
			Opcode: mcbp.OpSetVBucket, VBucket: vb, Extras: []byte{byte(mcbp.VBucketReplica)},
			Datatype: mcbp.DatatypeJSON, Value: []byte(`{"use_snapshot":"fbr"}`),
		})
		sent()
		require.ErrorIs(w.t, err, context.DeadlineExceeded)
		_ = loader.Close()
		elapse(200 * time.Millisecond)
		m.engine.Resume()
		elapse(time.Second)
		err = client.SetVBucket(ctx, vb, mcbp.VBucketReplica, nil)
		require.NoError(w.t, errors.Join(client.DeleteVBucket(ctx, vb), client.ReleaseSnapshot(ctx, vb)))
		if errors.Is(err, mcbp.StatusKeyExists) {
			engine, ok := m.engine.(*realEngine)
			require.True(w.t, ok)
			engine.blocked = true
			return func() { w.stopEngine(m); w.startEngine(m) }
		}
	}
}

// withoutReplica returns the vbuckets whose chains have an empty slot.
func (w *world) withoutReplica() []vbucket {
	return slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool { return len(w.chainOf(at).Members()) > 1 })
}

func (w *world) tell(lines ...string) {
	for _, line := range lines {
		w.step(line)
	}
}

// The chains are [n1 n2] [n3 n0] [n2 n3] [n0 n1]. Without n3, vb 1 gets its new replica on n1 if
// possible, or else on n2.
func TestABlockedVBucketDoesNotHoldUpTheRebuild(t *testing.T) {
	t.Parallel()
	for name, blocking := range map[string][]string{"another target": {"n1"}, "no other target": {"n1", "n2"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4, replicas: 1, agents: true}, 1, new(counts))
				defer w.startWriters()()
				w.tell("wait 11s", "maintenance on") // the janitor would release the snapshots
				var unblock func()
				for _, node := range blocking {
					unblock = w.block(node, 1)
				}
				w.tell("maintenance off", "wait 10s", "auto after_s=1 rebuild_after_s=5", "kill n3", "wait 30s")
				if len(blocking) > 1 {
					assert.Equal(t, []vbucket{{filesBucket, 1}}, w.withoutReplica())
					steps := w.manager.Incidents()[0].Steps
					assert.Regexp(t, "will be tried again: .*restart the node's engine", steps[len(steps)-1].Text)
					w.tell("auto after_s=120")
					unblock()
					w.tell("wait 70s")
				}
				assert.Empty(t, w.withoutReplica())
				assert.Equal(t, []string{"n0", "n2"}, []string(w.chainOf(vbucket{filesBucket, 1})))
				assert.Equal(t, "incident [n3]: all vbuckets have their replicas again", w.incidents())
				w.check()
			})
		})
	}
}

// A machine that reboots is often back while its replicas are being rebuilt. Its agent then reports
// the end of replications that no longer matter.
func TestTheRebuildIgnoresTheNodeThatWasFailedOver(t *testing.T) {
	t.Parallel()
	for name, story := range map[string]struct{ fault, end []string }{
		"reboot":    {[]string{"kill-agent n3", "kill n3"}, []string{"start n3", "start-agent n3"}},
		"crash":     {[]string{"kill n3"}, []string{"start n3", "kill-agent n3", "start-agent n3"}},
		"partition": {[]string{"cut n3"}, []string{"join n3"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inTime(t, func(t *testing.T) {
				w := newWorld(t, shape{nodes: 4, replicas: 1, agents: true}, 1, new(counts))
				defer w.startWriters()()
				w.tell("wait 11s", "auto after_s=1 rebuild_after_s=1")
				w.tell(story.fault...)
				w.await("the rebuild", 10*time.Millisecond, func() bool { return w.manager.CurrentRun() != nil })
				rebuild := w.manager.CurrentRun()
				require.NoError(t, rebuild.Pause(t.Context()))
				w.tell("wait 30s")
				w.tell(story.end...)
				w.tell("wait 20s")
				assert.NoError(t, rebuild.Resume(t.Context()))
				_, err := rebuild.Wait(t.Context())
				require.NoError(t, err)
				assert.Empty(t, w.withoutReplica())
				w.check()
			})
		})
	}
}

// Durable writes fail until the rebuild is complete. Time is virtual here, so a janitor run only
// takes long if it waits for something.
func TestRebuildDoesNotWaitForFailedOverNode(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"cut n3", "freeze n3", "kill n3, kill-agent n3", "kill n3"} {
		selfHealing(t, fault, 4, func(t *testing.T, w *world) {
			var needless atomic.Int32
			w.manager.Events().Hear(func(e rebalance.Event) {
				if ended, ok := e.(rebalance.JanitorEnded); ok && ended.Report.Reason == "failover" &&
					ended.Report.Fixes() == 0 && ended.Report.Buckets[0].Epoch > 0 {
					needless.Add(1)
				}
			})
			w.tell(strings.Split(fault, ", ")...)
			w.await("the rebuild", 10*time.Millisecond, func() bool { return w.manager.CurrentRun() != nil })
			report, err := w.manager.CurrentRun().Wait(t.Context())
			require.NoError(t, err)
			for _, b := range report.Buckets {
				if *program == "" {
					assert.Less(t, b.Ended.Sub(b.Started), time.Second, b.Name)
				}
			}
			assert.Zero(t, needless.Load(), "full repairs that changed nothing")
			w.step("thaw n3")
		})
	}
}
