package wire

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

var errs = &errdata.Codecs{
	Known: append(Refusals(), errdata.Common()...),
	Unknown: func(text string, causes []error) error {
		return errors.Join(append([]error{errors.New(text)}, causes...)...)
	},
}

func TestCommandsRoundTrip(t *testing.T) {
	names := map[string]bool{}
	for _, known := range workercmd.Specs {
		sent := wiretest.Of(known.Name, known.Command).Example.(workercmd.Command)
		if b, isBatch := sent.(workercmd.Batch); isBatch {
			b.Orders = []workercmd.Order{{Command: workercmd.ReadSeqno{VB: 7}}, {Command: workercmd.DeleteCopy{VB: 8}, Follows: true}}
			sent, known.Answer = b, nil // package remote tests its results
		}
		name, args, err := EncodeCommand(sent)
		require.NoError(t, err)
		assert.False(t, names[name], "%s is there twice", name)
		names[name] = true
		got, ok, err := DecodeCommand(name, args)
		require.NoError(t, err)
		assert.True(t, ok)
		assert.Equal(t, sent, got)
		if known.Answer != nil {
			answer := wiretest.Of(name, known.Answer).Example
			text, err := json.Marshal(answer)
			require.NoError(t, err)
			value, err := DecodeValue(sent, text)
			require.NoError(t, err)
			assert.Equal(t, answer, value)
		}
	}
	_, ok, _ := DecodeCommand("from the future", nil)
	assert.False(t, ok)
}

func TestABatchOnlyHoldsPlainCommands(t *testing.T) {
	for _, name := range []string{"batch", "from the future"} {
		_, _, err := DecodeCommand("batch", []byte(`{"orders":[{"name":"`+name+`","args":{}}]}`))
		assert.ErrorContains(t, err, name)
	}
}

func TestEventsRoundTrip(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	link := dcp.Replication{Bucket: "orders", Producer: "n0", Consumer: "n1", Conn: 2}
	crash := &dcp.CrashError{Role: dcp.RoleConsumer, Err: &dcp.UnexpectedStreamEnd{VB: 17, Reason: mcbp.EndStateChanged}}
	for _, event := range []any{
		dcp.ConsumerStarted{Link: link, Incarnation: 3, At: at},
		dcp.ReplicationUp{Link: link, Incarnation: 3, At: at},
		dcp.ReplicationCrashed{Link: link, Incarnation: 3, Reason: crash, VBs: []uint16{17}, At: at},
		dcp.ReplicationFenced{Link: link, Incarnation: 3, At: at},
		dcp.ReplicationGaveUp{Link: link, Reason: crash, At: at},
		dcp.StreamEnded{Link: link, VB: 9, Reason: mcbp.EndTooSlow, At: at},
		dcp.StreamLost{Link: link, VB: 9, Owner: "rebalance", Epoch: 4, At: at},
		dcp.StreamHeld{Link: link, VB: 9, Seqno: 90, At: at},
		StateSet{
			Bucket: "orders", Node: "n1",
			VB: 1, State: mcbp.VBucketActive, Topology: [][]string{{"n1", ""}}, At: at,
		},
		StopAsked{At: at},
		supervisor.Event{At: at, Kind: supervisor.ChildExited, Supervisor: "orders on n1", ID: "agent", Incarnation: 2, Reason: crash},
		supervisor.Event{At: at, Kind: supervisor.ChildStarted, Supervisor: link.Supervisor(), ID: dcp.ReplicatorID, Tag: link},
	} {
		line, ok := EncodeEvent(event, errs)
		require.True(t, ok)
		text, err := json.Marshal(line)
		require.NoError(t, err)
		var read Event
		require.NoError(t, json.Unmarshal(text, &read))
		assert.Equal(t, event, read.Decode(errs))
	}
	assert.Nil(t, (&Event{Kind: "from the future"}).Decode(errs))
}

func TestFlightRecorderTailRoundTrips(t *testing.T) {
	crash := &dcp.CrashError{Role: dcp.RoleConsumer, Err: &dcp.UnexpectedStreamEnd{VB: 17}}
	for vb := range 256 {
		crash.Flight = append(crash.Flight, dcp.FlightEvent{VB: vb})
	}
	line, _ := EncodeEvent(dcp.ReplicationCrashed{Reason: crash}, errs)
	var got *dcp.CrashError
	require.ErrorAs(t, line.Decode(errs).(dcp.ReplicationCrashed).Reason, &got)
	assert.Equal(t, crash.Flight[256-maxFlight:], got.Flight)
}

func TestSupervisionTreesRoundTrip(t *testing.T) {
	worker := func(id string) supervisor.Node {
		return supervisor.Node{
			ID: id, Kind: "k", State: "running", Restarts: 2, MailboxLen: 3, LastExit: context.Canceled,
		}
	}
	above := func(id string, children ...supervisor.Node) supervisor.Node {
		return supervisor.Node{ID: id, Type: supervisor.TypeSupervisor, Children: children}
	}
	tree := above("root", above("a", worker("a1"), above("b", worker("b1")), worker("a2")), worker("c"), above("d", worker("d1")))
	assert.Equal(t, tree, DecodeTree(EncodeTree(tree, errs), errs))

	garbled := []Branch{{Depth: 7, ID: "root"}, {Depth: 0}, {Depth: -1}, {Depth: 2}, {Depth: 1, ID: "child"}}
	assert.Len(t, DecodeTree(garbled, errs).Children, 1)
}

func TestLaterTermsAreHigher(t *testing.T) {
	assert.Negative(t, Term{1, 9}.Compare(Term{2, 1}))
	assert.Positive(t, Term{2, 2}.Compare(Term{2, 1}))
	assert.Zero(t, Term{2, 2}.Compare(Term{2, 2}))
}

func TestRecordsRoundTrip(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	status := dcp.Status{
		Bucket: "orders", Consumer: "n1", Epoch: 1 << 60, Desired: map[uint16]string{7: "n0"}, KeptApart: map[uint16]time.Time{9: at},
		Held: map[uint16]uint64{8: 1 << 63}, Heard: map[string]time.Time{"n0": at},
		Links: []dcp.ReplicationStatus{{Producer: "n0", State: "up", Streams: []uint16{7}}, {
			Producer: "n2", State: "down", LastError: &dcp.NotConnectedError{Err: dcp.ErrShut},
		}},
	}
	flights := [][]dcp.FlightEvent{{{At: at, Kind: dcp.FlightVBucket, VB: -1, Verdict: "pass"}}, nil}
	text, err := json.Marshal(EncodeRecord("orders", status, flights, dcp.ErrDeadline, errs))
	require.NoError(t, err)
	assert.Error(t, status.Links[1].LastError, "the original is as it was")
	var read Record
	require.NoError(t, json.Unmarshal(text, &read))
	gotStatus, gotFlights, err := read.Decode(errs)
	assert.Equal(t, status, gotStatus)
	assert.Equal(t, flights, gotFlights)
	assert.Equal(t, dcp.ErrDeadline, err)

	_, gotFlights, _ = (&Record{Status: dcp.Status{Links: make([]dcp.ReplicationStatus, 3)}}).Decode(errs)
	assert.Len(t, gotFlights, 3)
}
