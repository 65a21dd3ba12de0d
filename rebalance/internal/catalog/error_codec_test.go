package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/store"
)

// restored returns an error after a round trip through the store.
func restored(t *testing.T, err error) error {
	t.Helper()
	text, failed := json.Marshal(Errors.Encode(err))
	require.NoError(t, failed)
	var data *errdata.Data
	require.NoError(t, json.Unmarshal(text, &data))
	return Errors.Decode(data)
}

func TestCausesOfReportsAreStored(t *testing.T) {
	stream := mcbp.Opaque{1, 0, 0, 0}
	ended := &dcp.UnexpectedStreamEnd{
		VB: 17, AddOpaque: mcbp.Opaque{0xff, 0, 0x11, 0xff}, StreamOpaque: stream, Reason: mcbp.EndStateChanged,
	}
	for _, err := range []error{
		nil,
		context.Canceled, context.DeadlineExceeded, io.EOF, actors.Killed, actors.NoProcess, dcp.ErrSuperseded, dcp.ErrSocketClosed,
		kv.ErrNukeUnanswered,
		mcbp.StatusNotMyVBucket,
		ended,
		&dcp.AddStreamTimeout{VBs: []uint16{1, 2}, AddOpaques: []mcbp.Opaque{{0xff}, {0xfe}}, StreamOpaques: []*mcbp.Opaque{nil, &stream}},
		&dcp.CloseStreamTimeout{VBs: []uint16{7}},
		&dcp.UnknownOpaque{Opcode: mcbp.OpDCPAddStream, Opaque: mcbp.Opaque{0xff, 1}, Role: dcp.RoleConsumer, VBs: []uint16{3}},
		&dcp.MalformedFrame{Role: dcp.RoleProducer, Header: [mcbp.HeaderLen]byte{0x80, 0x55}, Why: "extras too long"},
		&dcp.StreamStatusError{Op: mcbp.OpDCPAddStream, VB: 9, Role: dcp.RoleConsumer, Status: mcbp.StatusNotMyVBucket},
		&dcp.StreamEndedError{VB: 9, Reason: mcbp.EndReason(77)},
		&dcp.RollbackRefused{VB: 9, Seqno: 90},
		&dcp.StaleEpoch{Got: 4, Current: 5},
		&dcp.OverloadedError{What: "links", Limit: 7},
		&dcp.NameInUseError{Name: "replication:n0->n1:b", Node: "n1", Kicks: 3, Err: &dcp.SocketClosedError{Err: io.EOF}},
		&dcp.ReplicationError{Producer: "n0", Consumer: "n3", Conn: 2, Err: &dcp.CrashError{Role: dcp.RoleConsumer, Err: ended}},
		&dcp.ApplyError{ByVB: map[uint16]error{9: io.EOF, 4: &dcp.ReplicationError{Producer: "n0", Consumer: "n1", Err: dcp.ErrShut}}},
		&kv.StatusError{Op: mcbp.OpSetVBucket, VB: 4, Status: mcbp.StatusInvalid, Message: "why"},
		&kv.ConnectError{Node: "n0", Addr: "127.0.0.1:1", Step: kv.StepDial, Err: io.EOF},
		&dcp.FeatureMismatch{Feature: mcbp.FeatureSnappy, Producer: "n0", Consumer: "n1"},
		&cluster.ActiveCopy{VB: 7},
		&kv.FeatureError{Missing: []mcbp.Feature{mcbp.FeatureCollections}},
		&kv.ProtocolError{Answer: "an answer", Why: "to no request"},
		&kv.MechanismError{Allowed: []kv.Mechanism{kv.ScramSHA512}, Listed: []kv.Mechanism{kv.Plain}, PlainRefused: true},
		&kv.AuthError{User: "user", Mechanism: kv.ScramSHA1, Err: kv.ErrServerUnproven},
		&kv.EndpointError{Field: "TLS", Err: io.EOF},
		&actors.ShutdownReason{Detail: io.EOF},
		&dcp.CrashError{Role: dcp.RoleProducer, Err: &dcp.SocketClosedError{Err: io.EOF}},
		&dcp.TakeoverTimeout{VBs: []uint16{3}},
	} {
		t.Run(fmt.Sprintf("%T %v", err, err), func(t *testing.T) {
			assert.Equal(t, err, restored(t, err))
		})
	}
}

// A connection's flight recorder is only available while the manager that recorded it is running.
func TestTheFlightRecorderOfACrashIsNotStored(t *testing.T) {
	crash := &dcp.CrashError{Role: dcp.RoleConsumer, Err: dcp.ErrSocketClosed, Flight: []dcp.FlightEvent{{From: "open", To: "crashed"}}}
	assert.Equal(t, &dcp.CrashError{Role: dcp.RoleConsumer, Err: dcp.ErrSocketClosed}, restored(t, crash))
}

func TestErrorsWithoutACodecKeepTheirTextAndCauses(t *testing.T) {
	inner := &dcp.StreamEndedError{VB: 9, Reason: mcbp.EndTooSlow}
	for _, err := range []error{
		fmt.Errorf("while looking: %w", inner),
		fmt.Errorf("%w, and %w", inner, io.EOF),
		errors.Join(inner, io.EOF),
		fmt.Errorf("a level: %w", fmt.Errorf("and another: %w", inner)),
	} {
		again := restored(t, err)
		assert.Equal(t, err.Error(), again.Error())
		var found *dcp.StreamEndedError
		require.ErrorAs(t, again, &found)
		assert.Equal(t, inner, found)
		assert.Equal(t, cluster.Causes(err), cluster.Causes(again))
	}
	assert.Equal(t, errors.New("words").Error(), restored(t, errors.New("words")).Error())
}

// An error that its codec can't decode is still returned, with the remaining details.
func TestUndecodableErrorDataStillYieldsAnError(t *testing.T) {
	for _, text := range []string{
		`{}`,
		`{"code":"link"}`,
		`{"code":"link","fields":{"Producer":7}}`,
		`{"code":"link","fields":{},"causes":[]}`,
		`{"code":"unexpected_stream_end","fields":null}`,
		`{"code":"apply","fields":[1,2],"causes":[{"code":"eof"}]}`,
		`{"code":"from the future","text":"words"}`,
	} {
		var data *errdata.Data
		require.NoError(t, json.Unmarshal([]byte(text), &data))
		err := Errors.Decode(data)
		require.Error(t, err)
		assert.NotPanics(t, func() { _ = err.Error(); cluster.Causes(err) }, text)
	}
}

// A manager does not know the codes of newer agents, but every layer has a message.
func TestEveryWrappedErrorHasAMessage(t *testing.T) {
	data := Errors.Encode(&dcp.ReplicationError{Producer: "n0", Consumer: "n1", Err: &dcp.CrashError{Role: dcp.RoleConsumer, Err: io.EOF}})
	for layer := data; layer != nil; {
		assert.NotEmpty(t, layer.Text)
		layer.Code = "from the future"
		if len(layer.Causes) == 0 {
			break
		}
		layer = layer.Causes[0]
	}
	err := Errors.Decode(data)
	assert.Equal(t, []string{"replication n0→n1/0", "consumer connection crashed", "EOF"}, cluster.Causes(err))
}

func TestErrorsOfReportsSurviveEncoding(t *testing.T) {
	node := &cluster.NodeError{Node: "n1", Err: io.EOF}
	for _, err := range []error{
		cluster.ErrStopped, cluster.ErrInterrupted, cluster.ErrRebalanceRunning,
		cluster.ErrClosed, cluster.ErrUnknownNode, cluster.ErrMapChanged,
		&cluster.RebalanceError{
			Bucket: "orders", Err: &cluster.MoveError{VB: 3, From: "n0", To: "n1", Step: cluster.StepTakeover, Err: node},
		},
		&cluster.NodesError{Doing: "query", Failed: []*cluster.NodeError{node, {Node: "n2", Err: context.DeadlineExceeded}}},
		&cluster.StreamLost{Producer: "n0", Consumer: "n1", Err: dcp.ErrShut},
		&cluster.StepTimeout{VB: 9, Step: cluster.StepPersist, WaitedFor: "n1: persistence", Limit: time.Minute},
		&cluster.StepUnanswered{VB: 9, Step: cluster.StepPersist, WaitedFor: "n0: its seqno", Err: context.DeadlineExceeded},
		&cluster.EstimateError{Producer: "n0", Consumer: "n1", Status: "odd", Waited: time.Second},
		&cluster.NoActive{VB: 4, Chain: []string{"", "n1"}},
		&cluster.Leftovers{Problems: []string{"a"}},
		&cluster.DivergedCopies{Bucket: "orders", ByVB: map[uint16][]string{4: {"n1"}}},
		&store.StaleEpochError{Bucket: "orders", Epoch: 4, Current: 5},
		&cluster.MovesAborted{ByBucket: map[string][]uint16{"orders": {3, 4}}},
		&cluster.StoppedByFailover{Nodes: []string{"n1"}},
	} {
		again := restored(t, err)
		require.Equal(t, err, again)
	}
}
