package bucketworker

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// askedStreams notes which streams are asked for, and how.
type askedStreams struct {
	Replications
	status dcp.Status
	asked  map[string]map[uint16]string
}

func (s *askedStreams) note(how string, streams map[uint16]string) error {
	if len(streams) > 0 {
		s.asked[how] = streams
	}
	return nil
}

func (s *askedStreams) Status(context.Context) (dcp.Status, error) { return s.status, nil }

func (*askedStreams) Heard() map[string]time.Time { return nil }

func (s *askedStreams) RollBack(_ context.Context, _ uint64, _ string, streams map[uint16]string) error {
	return s.note("roll back", streams)
}

func (s *askedStreams) Resume(_ context.Context, _ uint64, _ string, streams map[uint16]string) error {
	return s.note("resume", streams)
}

func (s *askedStreams) ResumeLater(_ context.Context, _ uint64, streams map[uint16]string) error {
	return s.note("resume later", streams)
}

// Managers are only sent what has changed.
func TestIdleTimeOfLiveReplicationIsStableBetweenPolls(t *testing.T) {
	t.Parallel()
	now := time.Now()
	before := minutesSince(map[string]time.Time{"n1": now, "n2": now.Add(-90 * time.Second)}, now)
	now = now.Add(50 * time.Second)
	after := minutesSince(map[string]time.Time{"n1": now.Add(-time.Second), "n2": now.Add(-140 * time.Second)}, now)
	assert.Equal(t, before["n1"], after["n1"])
	assert.Equal(t, 2*time.Minute, before["n2"])
	assert.Equal(t, 3*time.Minute, after["n2"])
}

// Quarantined vbuckets (2 and 3) are not waited for. But if the last answer was a refused rollback
// (3), the janitor has to learn of it.
func TestResumedStreamsDoNotRollBackReplicas(t *testing.T) {
	streams := map[uint16]string{1: "n1", 2: "n1", 3: "n1"}
	for _, test := range []struct {
		name    string
		command workercmd.Change
		want    map[string]map[uint16]string
	}{
		{"all, resumed", workercmd.OpenStreams{Streams: streams, Resume: true}, map[string]map[uint16]string{
			"resume": {1: "n1", 3: "n1"}, "resume later": {2: "n1"},
		}},
		{"all, compared", workercmd.OpenStreams{Streams: streams}, map[string]map[uint16]string{"roll back": streams}},
		{"the stream of a move", workercmd.SetStream{VB: 2, Producer: "n1"}, map[string]map[uint16]string{"resume": {2: "n1"}}},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := &askedStreams{asked: map[string]map[uint16]string{}, status: dcp.Status{
				KeptApart: map[uint16]time.Time{2: {}, 3: {}}, Held: map[uint16]uint64{3: 90},
			}}
			require.NoError(t, (&worker{replications: s}).change(t.Context(), t.Context(), test.command))
			assert.Equal(t, test.want, s.asked)
		})
	}
}

// fencedNode ends the fence when it is asked for a state, and must not get any change afterwards.
// Everything else would panic.
type fencedNode struct {
	engineconn.KV
	end     context.CancelCauseFunc
	changes int
}

func (n *fencedNode) Pin(context.Context) (engineconn.KV, string, error) { return n, "", nil }
func (n *fencedNode) Admits(context.Context) (bool, error)               { return true, nil }

func (n *fencedNode) VBucketState(context.Context, uint16) (mcbp.VBucketState, error) {
	n.end(dcp.ErrSuspended)
	return mcbp.VBucketReplica, nil
}

func (n *fencedNode) SetVBucket(context.Context, uint16, mcbp.VBucketState, [][]string) error {
	n.changes++
	return nil
}

func (n *fencedNode) DeleteVBucket(context.Context, uint16) error {
	n.changes++
	return nil
}

// An agent that was frozen wakes up with commands of a manager that has failed its node over.
func TestNoRequestIsSentAfterTheFenceHasEnded(t *testing.T) {
	for name, test := range map[string]struct {
		command workercmd.Change
		ended   bool
	}{
		"a state":                  {workercmd.SetState{State: mcbp.VBucketActive}, true},
		"a stream":                 {workercmd.SetStream{Producer: "n2"}, true},
		"a takeover":               {workercmd.Takeover{Producer: "n2"}, true},
		"a copy":                   {workercmd.DeleteCopy{}, true},
		"a copy, after a question": {workercmd.DeleteCopy{}, false},
	} {
		t.Run(name, func(t *testing.T) {
			fence, end := context.WithCancelCause(t.Context())
			if test.ended {
				end(dcp.ErrSuspended)
			}
			n := &fencedNode{end: end}
			w := &worker{nodes: nodeConnections{main: n}, log: slog.New(slog.DiscardHandler)}
			w.Limits.State, w.StateSet = time.Minute, func(string, string, workercmd.CopyState) {}
			_, err := w.run(t.Context(), fence, test.command)
			require.ErrorIs(t, err, dcp.ErrSuspended)
			assert.Zero(t, n.changes)
		})
	}
}

// The creation of a bucket waits for its streams, at most for ten minutes in all. Only a rollback
// may take that long by itself.
func TestStreamsWithoutARollbackHaveAShorterTimeout(t *testing.T) {
	assert.Equal(t, time.Minute, Options{}.Limit(workercmd.OpenStreams{Resume: true}))
	assert.Greater(t, Options{}.Limit(workercmd.OpenStreams{}), 10*time.Minute)
}

func TestFilesThatMustNotBeCopied(t *testing.T) {
	assert.NoError(t, checkFile(map[string]uint64{"db_file_size": 1 << 20, "high_seqno": 10, "last_persisted_snap_end": 10}, 1<<20))
	assert.ErrorContains(t, checkFile(map[string]uint64{"db_file_size": 1<<20 + 1}, 1<<20), "more than 1 MiB")
	assert.ErrorContains(t, checkFile(map[string]uint64{"high_seqno": 5, "last_persisted_snap_end": 10}, 1<<20), "middle of a DCP snapshot")
}
