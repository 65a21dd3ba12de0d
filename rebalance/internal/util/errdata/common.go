package errdata

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Common returns the codecs for the errors of contexts, sockets, processes, KV nodes and
// replications.
func Common() []Codec {
	return []Codec{
		Sentinel("canceled", context.Canceled),
		Sentinel("deadline_exceeded", context.DeadlineExceeded),
		Sentinel("os_deadline_exceeded", os.ErrDeadlineExceeded),
		Sentinel("eof", io.EOF),
		Sentinel("unexpected_eof", io.ErrUnexpectedEOF),
		Sentinel("normal", actors.Normal),
		Sentinel("shutdown", actors.Shutdown),
		Sentinel("killed", actors.Killed),
		Sentinel("no_process", actors.NoProcess),
		Sentinel("superseded", dcp.ErrSuperseded),
		Sentinel("suspended", dcp.ErrSuspended),
		Sentinel("shut", dcp.ErrShut),
		Sentinel("socket_closed", dcp.ErrSocketClosed),
		Sentinel("fenced", dcp.ErrFenced),
		Sentinel("stream_open", dcp.ErrStreamOpen),
		Sentinel("unknown_node", dcp.ErrUnknownNode),
		Sentinel("dcp_deadline", dcp.ErrDeadline),
		Sentinel("kv_closed", kv.ErrClosed),
		Sentinel("plain_refused", kv.ErrPlainRefused),
		Sentinel("server_unproven", kv.ErrServerUnproven),
		Sentinel("nuke_unanswered", kv.ErrNukeUnanswered),

		Plain[mcbp.Status]("status"),
		Plain[*dcp.UnexpectedStreamEnd]("unexpected_stream_end"),
		Plain[*dcp.AddStreamTimeout]("add_stream_timeout"),
		Plain[*dcp.CloseStreamTimeout]("close_stream_timeout"),
		Plain[*dcp.TakeoverTimeout]("takeover_timeout"),
		Plain[*dcp.UnknownOpaque]("unknown_opaque"),
		Plain[*dcp.MalformedFrame]("malformed_frame"),
		Plain[*mcbp.MalformedError]("malformed_header"),
		Plain[*dcp.StreamEndedError]("stream_ended"),
		Plain[*dcp.RollbackRefused]("rollback_refused"),
		Plain[*dcp.StaleEpoch]("stale_epoch"),
		Plain[*dcp.OverloadedError]("overloaded"),
		Plain[*dcp.FeatureMismatch]("feature_mismatch"),
		Plain[*dcp.StreamStatusError]("stream_status"), // its cause is its Status
		Plain[*kv.StatusError]("kv_status"),            // likewise
		Layer[*dcp.ReplicationError]("link", "Producer", "Consumer", "Conn"),
		Layer[*dcp.CrashError]("crash", "Role"),
		Layer[*dcp.SocketClosedError]("socket"),
		Layer[*dcp.NotConnectedError]("not_connected"),
		Layer[*dcp.NameInUseError]("name_in_use", "Name", "Node", "Kicks"),
		Layer[*dcp.UnfencedError]("unfenced", "VBs"),
		Layer[*kv.ConnectError]("connect", "Node", "Addr", "Step"),
		Plain[*kv.FeatureError]("features"),
		Plain[*kv.ProtocolError]("kv_protocol"),
		Plain[*kv.MechanismError]("mechanisms"), // its cause is one of its fields
		Layer[*kv.AuthError]("auth", "User", "Mechanism"),
		Layer[*kv.EndpointError]("endpoint", "Field"),
		Layer[*actors.ShutdownReason]("shutdown_detail"),
		applyCodec(),
	}
}

// applyCodec returns the codec for [dcp.ApplyError], which wraps one error for each vbucket that
// has failed.
func applyCodec() Codec {
	return Codec{
		Code: "apply",
		Encode: func(err error) (any, bool) {
			e, ok := err.(*dcp.ApplyError) //nolint:errorlint // the layer itself
			if !ok {
				return nil, false
			}
			return slices.Sorted(maps.Keys(e.ByVB)), true // the same order as in its Unwrap
		},
		Decode: func(fields json.RawMessage, causes []error) (error, error) {
			var vbs []uint16
			if err := json.Unmarshal(fields, &vbs); err != nil {
				return nil, err
			}
			if len(vbs) != len(causes) {
				return nil, ErrMalformed
			}
			e := &dcp.ApplyError{ByVB: map[uint16]error{}}
			for i, vb := range vbs {
				e.ByVB[vb] = causes[i]
			}
			return e, nil
		},
	}
}
