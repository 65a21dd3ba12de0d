package clusters

import (
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A connection breaks at one of a takeover's messages, under writes. Every vbucket is served again,
// by one node, and no write that was acknowledged is lost: so none was acknowledged by two. It runs
// in virtual time, because on a busy machine the nodes would count as frozen.
func TestHistory_18_ATakeoverThatBreaksAtAnyMessageLosesNoWrite(t *testing.T) {
	long.Only(t)
	t.Parallel()
	const pending, isActive = byte(mcbp.VBucketPending), byte(mcbp.VBucketActive)
	state := func(of byte) func(mcbp.Frame) bool {
		return func(f mcbp.Frame) bool { return len(f.Extras()) == 1 && f.Extras()[0] == of }
	}
	takesOver := func(f mcbp.Frame) bool { return len(f.Extras()) >= 4 && f.Extras()[3]&1 == 1 }
	states := []mcbp.Opcode{mcbp.OpDCPSetVBucketState}
	for name, test := range map[string]struct {
		match fault.Match
		after int
	}{
		"add": {match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Frames: fault.Requests,
			Opcodes: []mcbp.Opcode{mcbp.OpDCPAddStream}, Where: takesOver,
		}},
		"request": {match: fault.Match{
			Role: fault.Producer, Direction: fault.Received, Frames: fault.Requests,
			Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq}, Where: takesOver,
		}},
		"pending sent": {match: fault.Match{
			Role: fault.Producer, Direction: fault.Sent, Frames: fault.Requests, Opcodes: states, Where: state(pending),
		}},
		"pending received": {match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Frames: fault.Requests, Opcodes: states, Where: state(pending),
		}},
		"pending answered": {match: fault.Match{
			Role: fault.Consumer, Direction: fault.Sent, Frames: fault.Answers, Opcodes: states,
		}},
		"active sent": {match: fault.Match{
			Role: fault.Producer, Direction: fault.Sent, Frames: fault.Requests, Opcodes: states, Where: state(isActive),
		}},
		"active received": {match: fault.Match{
			Role: fault.Consumer, Direction: fault.Received, Frames: fault.Requests, Opcodes: states, Where: state(isActive),
		}},
		"active answered": {match: fault.Match{
			Role: fault.Producer, Direction: fault.Received, Frames: fault.Answers, Opcodes: states,
		}, after: 1},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				script := fault.NewScript(1)
				w := clustertest.NewWith(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 4, Replicas: 1},
					func(o *kvnode.Options) { o.Faults = script })
				written := w.Write(40, "first ")
				require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
				broken, err := script.Add(fault.Rule{Match: test.match, After: test.after, Times: 1, Do: fault.Close{How: fault.RST}})
				require.NoError(t, err)
				writers := w.StartWriters(1)
				report := w.Rebalance(rebalance.Request{Keep: []string{"n1", "n2", "n3"}})
				assert.Equal(t, 1, broken.Count())
				assert.Equal(t, rebalance.Failed, report.Outcome)
				require.EventuallyWithT(t, func(t *assert.CollectT) {
					janitor, err := w.Cluster.Janitor(w.Ctx)
					require.NoError(t, err)
					require.NoError(t, janitor.Problem())
				}, 20*time.Second, 10*time.Millisecond, "the janitor repairs")
				for vb, chain := range w.Map() {
					_, err := w.Client(chain.Active()).Get(w.Ctx, uint16(vb), "no such key")
					require.ErrorIs(t, err, mcbp.StatusKeyNotFound, "vb %d is served", vb)
				}
				require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n1", "n2", "n3"}}).Err)
				maps.Copy(written, writers.Stop())
				actives := 0
				for node := range w.Nodes {
					actives += w.ActivesOn(node)
				}
				assert.Equal(t, w.Bucket.VBuckets, actives)
				w.RequireDocuments(written)
				w.RequireClean()
			})
		})
	}
}

// A client that asks the destination before the takeover gets NOT_MY_VBUCKET at once.
func TestHistory_19_ClientsOfTheNewCopyDoNotHangBeforeTheTakeover(t *testing.T) {
	long.Only(t)
	w := clustertest.New(t, 4, 3, rebalance.BucketConfig{Name: "orders", VBuckets: 32, Replicas: 1})
	w.Write(200, "first ")
	require.NoError(t, w.Cluster.AddNode(w.Ctx, w.Node("n3")))
	events := w.Cluster.Events().Subscribe(1000)
	defer events.Close()
	run, err := w.Cluster.Rebalance(w.Ctx, rebalance.Request{})
	require.NoError(t, err)
	var before, asked int
	for ended := false; !ended; {
		select {
		case event := <-events.C():
			started, ok := event.(rebalance.MoveStarted)
			if _, last := event.(rebalance.RebalanceEnded); last {
				ended = true
			}
			if !ok || started.New[0] == started.Old[0] {
				continue
			}
			for {
				_, err := w.Client(started.New[0]).Get(w.Ctx, started.VB, "no such key")
				asked++
				if errors.Is(err, mcbp.StatusKeyNotFound) {
					break // it has taken over
				}
				if errors.Is(err, mcbp.StatusNotMyVBucket) {
					before++
					continue
				}
				require.ErrorIs(t, err, mcbp.StatusTemporaryFailure, "it is taking over")
			}
		case <-w.Ctx.Done():
			require.FailNow(t, "the rebalance does not end")
		}
	}
	report, err := run.Wait(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Err)
	assert.Positive(t, asked)
	t.Logf("%d questions, %d of them too early", asked, before)
}
