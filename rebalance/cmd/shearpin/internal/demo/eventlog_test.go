package demo

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// logged is an event log with these events. A follower only gets the first, and then waits until
// its context ends.
func logged(all ...rebalance.LoggedEvent) events {
	return func(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
		return func(yield func(rebalance.LoggedEvent, error) bool) {
			for _, e := range all {
				if e.Seq > since && !yield(e, nil) {
					return
				}
				if follow {
					<-ctx.Done()
					return
				}
			}
		}
	}
}

func TestExitsAndRestartsAreReadFromTheEventLog(t *testing.T) {
	began := time.Now()
	of := func(seq uint64, kind string, cause ...string) rebalance.LoggedEvent {
		return rebalance.LoggedEvent{
			Seq: seq, Type: kind, At: began.Add(time.Duration(seq)), Bucket: bucket,
			Producer: "n0", Node: "n3", Connection: "c", Cause: cause,
		}
	}
	crash := func(seq uint64, role, why string) rebalance.LoggedEvent {
		e := of(seq, "dcpReplicatorTerminate", "replication n0→n3/0", role+" connection crashed", why)
		e.Role = role
		return e
	}
	l := readLog(t.Context(), logged(
		of(1, "dcpReplicatorStart"),
		crash(2, "consumer", "before the fault was armed"),
		of(3, "dcpReplicatorStart"),
		crash(4, "producer", "socket closed"),
		of(5, "dcpReplicatorTerminate"), // as planned
		of(6, "dcpReplicatorStart"),
		of(10, "dcpReplicatorStart"),
	))
	l.close(t.Context())
	assert.Equal(t, 2, l.restarts, "a connection that was closed as planned starts, and does not restart")
	assert.Equal(t, uint64(3), l.missed)
	exits := l.exitsSince(began.Add(3))
	require.Len(t, exits, 1)
	assert.Equal(t,
		"producer connection of n0→n3 because: replication n0→n3/0: producer connection crashed: socket closed", exits[0].String())

	at, known := noticeableAt(&fault.Record{Kind: fault.NoAddResponse, At: began}, exits)
	assert.True(t, known)
	assert.Equal(t, began.Add(4), at, "an answer is not missed before its time is up")
	_, known = noticeableAt(&fault.Record{Kind: fault.NoAddResponse, At: began}, nil)
	assert.False(t, known)
}

func TestTheNextManagersEventLogIsReadFromItsStart(t *testing.T) {
	logs := []events{
		logged(rebalance.LoggedEvent{Seq: 1, Type: "dcpReplicatorTerminate", Connection: "c"}),
		logged(rebalance.LoggedEvent{Seq: 1, Type: "dcpReplicatorStart", Connection: "c"}),
	}
	manager := 0
	l := readLog(t.Context(), func(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
		return logs[manager](ctx, since, follow)
	})
	manager++
	l.next(t.Context())
	l.close(t.Context())
	assert.Zero(t, l.missed)
	assert.Equal(t, 1, l.restarts)
}
