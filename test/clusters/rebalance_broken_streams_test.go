package clusters

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// newFaultyWorld starts three members and a fourth node. Their replications suffer one fault once
// the returned plan is armed.
func newFaultyWorld(t *testing.T, kind fault.Kind, options ...clustertest.Option) (*clustertest.World, *fault.Plan) {
	t.Helper()
	faults := fault.New(fault.Options{Kind: kind, VB: fault.AnyVBucket, Log: clustertest.Log()})
	return clustertest.NewWith(t, 4, 3, clustertest.Orders, func(o *kvnode.Options) { o.Hooks = faults.For(o.Name) }, options...), faults
}

func TestRebalanceFailsAtOnceWithTheTrueCauseAndTheNextOneCompletes(t *testing.T) {
	for _, test := range []struct {
		kind fault.Kind
		// restarts says whether a connection crashes.
		restarts bool
		// named says whether the fault identifies a vbucket. A closed socket or a made-up opaque
		// does not.
		named bool
		cause string
	}{
		{fault.EarlyStreamEnd, true, true, "unexpected_stream_end"},
		{fault.LateAnswer, true, true, "unexpected_stream_end"},
		{fault.NoAddResponse, true, true, "add_stream_timeout"},
		{fault.UnknownOpaque, true, false, "unknown_opaque"},
		{fault.DropConsumer, true, false, "socket closed"},
		{fault.DropProducer, true, false, "socket closed"},
		{fault.AddError, false, true, "not my vbucket"},
	} {
		if !long.Runs(test.kind.String(), fault.EarlyStreamEnd.String(), fault.UnknownOpaque.String()) {
			continue
		}
		t.Run(test.kind.String(), func(t *testing.T) {
			w, faults := newFaultyWorld(t, test.kind, func(c *rebalance.Config) {
				if test.kind == fault.NoAddResponse {
					c.Limits.Replication.Add = 2 * time.Second
				}
			})
			written := w.Write(100, "first ")
			require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
			crashes := w.Cluster.ReplicationEvents().Subscribe(1000)
			defer crashes.Close()
			faults.Arm()

			report := w.Rebalance(rebalance.Request{})
			require.Equal(t, rebalance.Failed, report.Outcome)
			record, _ := faults.Record()
			link := fmt.Sprintf("replication %s→%s/0", record.Producer, record.Consumer)
			assert.Equal(t, `rebalance of "orders" aborted`, report.Cause[0])
			assert.Contains(t, report.Cause[1], "move of vb ")
			if test.named {
				assert.Contains(t, report.Cause[1], fmt.Sprintf("move of vb %d ", record.VB))
			}
			assert.Equal(t, link, report.Cause[2])
			assert.Contains(t, strings.Join(report.Cause[3:], "; "), test.cause)
			assert.Less(t, report.Moves, report.MovesPlanned)
			var crash *dcp.CrashError
			assert.Equal(t, test.restarts, errors.As(report.Err, &crash) && len(crash.Flight) > 0, "the flight recorder of what crashed")

			runs := w.Cluster.JanitorRuns()
			require.Eventually(t, func() bool { return w.Cluster.JanitorRuns() > runs }, 20*time.Second, time.Millisecond)
			janitor, err := w.Cluster.Janitor(w.Ctx)
			require.NoError(t, err)
			require.NoError(t, janitor.Problem())
			w.RequireDocuments(written)
			w.RequireClean()

			second := w.Rebalance(rebalance.Request{})
			require.NoError(t, second.Err)
			assert.True(t, w.Map().Balanced("n0", "n1", "n2", "n3"))
			w.RequireDocuments(written)
			w.RequireClean()
			assert.Equal(t, test.restarts, crashed(crashes), "a healthy connection is not restarted")
		})
	}
}

// crashed says whether any link crashed.
func crashed(events *actors.Subscription[dcp.Event]) bool {
	for {
		select {
		case event := <-events.C():
			if _, ok := event.(dcp.ReplicationCrashed); ok {
				return true
			}
		default:
			return false
		}
	}
}

func TestLateStreamEndOfEarlierStreamIsIgnored(t *testing.T) {
	long.Only(t)
	w, faults := newFaultyWorld(t, fault.StaleStreamEnd)
	written := w.Write(100, "first ")
	require.NoError(t, w.Cluster.AddNode(t.Context(), w.Node("n3")))
	faults.Arm()
	report := w.Rebalance(rebalance.Request{})
	require.NoError(t, report.Err)
	_, happened := faults.Record()
	assert.True(t, happened)
	w.RequireDocuments(written)
	w.RequireClean()
}

// A link that crashes too often is stopped by its supervisor, and started again after a delay. The
// rebalance still reports the crash as its cause, and the next rebalance can run.
func TestTheCauseIsReportedEvenIfALinkExceedsItsRestartLimit(t *testing.T) {
	long.Only(t)
	clustertest.InVirtualTime(t, func(t *testing.T) {
		script := fault.NewScript(1)
		w := clustertest.NewWith(t, 3, 3, clustertest.Orders, func(o *kvnode.Options) { o.Faults = script })
		events := w.Cluster.ReplicationEvents().Subscribe(1000)
		defer events.Close()
		leave := rebalance.Request{Keep: []string{"n0", "n1"}}
		for gaveUp := 0; gaveUp < 2; {
			janitor, err := w.Cluster.Janitor(w.Ctx) // the fault is for the rebalance
			require.NoError(t, err)
			require.NoError(t, janitor.Problem())
			_, err = script.Add(fault.Rule{
				Match: fault.Match{
					Connection: "replication:n2->n0:orders", Role: fault.Producer, Direction: fault.Sent,
					Frames: fault.Answers, Opcodes: []mcbp.Opcode{mcbp.OpDCPStreamReq},
				},
				Times: 1, Do: fault.EndStream{Before: true, Reason: mcbp.EndStateChanged},
			})
			require.NoError(t, err)
			var ended *dcp.UnexpectedStreamEnd
			require.ErrorAs(t, w.Rebalance(leave).Err, &ended)
			for len(events.C()) > 0 {
				if e, ok := (<-events.C()).(dcp.ReplicationGaveUp); ok {
					gaveUp++
					require.ErrorAs(t, e.Reason, &ended)
				}
			}
		}
		_, err := w.Cluster.Janitor(w.Ctx)
		require.NoError(t, err)
		require.NoError(t, w.Rebalance(leave).Err)
	})
}
