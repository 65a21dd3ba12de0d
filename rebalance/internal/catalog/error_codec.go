package catalog

import (
	"encoding/json"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Errors holds the codecs for the errors that are kept in the store. The errors of the janitor have
// no codec; their text and causes are kept.
var Errors = errdata.Codecs{
	Known:   slices.Concat(ownCodecs(), errdata.Common()), // sentinels come first, because they are compared by identity
	Unknown: func(text string, causes []error) error { return &cluster.RemoteError{Text: text, Causes: causes} },
}

// PeerErrors holds the codecs for the errors that managers and agents send each other.
var PeerErrors = errdata.Codecs{
	Known: slices.Concat(Errors.Known, wire.Refusals(), engine.Errors(), []errdata.Codec{
		errdata.Plain[*bucketworker.ActiveCopy]("agent_active_copy"),
	}),
	Unknown: Errors.Unknown,
}

// ownCodecs returns the codecs for the errors of this package.
func ownCodecs() []errdata.Codec {
	return []errdata.Codec{
		errdata.Sentinel("rebalance_running", cluster.ErrRebalanceRunning),
		errdata.Sentinel("stopped", cluster.ErrStopped),
		errdata.Sentinel("interrupted", cluster.ErrInterrupted),
		errdata.Sentinel("move_aborted", cluster.ErrMoveAborted),
		errdata.Sentinel("cluster_closed", cluster.ErrClosed),
		errdata.Sentinel("cluster_unknown_node", cluster.ErrUnknownNode),
		errdata.Sentinel("map_changed", cluster.ErrMapChanged),
		errdata.Sentinel("copies_in_doubt", cluster.ErrCopiesInDoubt),
		errdata.Sentinel("store_not_found", store.ErrNotFound),
		errdata.Sentinel("store_conflict", store.ErrConflict),
		errdata.Sentinel("store_closed", store.ErrClosed),

		errdata.Layer[*cluster.RebalanceError]("rebalance", "Bucket"),
		errdata.Layer[*cluster.MoveError]("move", "VB", "From", "To", "Step"),
		errdata.Layer[*cluster.NodeError]("node", "Node"),
		errdata.Layer[*cluster.StreamLost]("stream_lost", "Producer", "Consumer"),
		errdata.Layer[*cluster.StepUnanswered]("step_unanswered", "VB", "Step", "WaitedFor"),
		errdata.MaybeLayer[*cluster.AgentError]("agent", "Node", "Problem", "Refused"),
		errdata.Plain[*cluster.AgentRestartedError]("node_agent_restarted"),
		errdata.Plain[*cluster.ReplacedError]("replaced"),
		nodesCodec(),
		errdata.MaybeLayer[*cluster.NodeDownError]("node_down", "Node", "Problem", "Reason"),
		errdata.Plain[*cluster.ActiveCopy]("active_copy"),
		errdata.Plain[*cluster.StepTimeout]("step_timeout"),
		errdata.Plain[*cluster.EstimateError]("estimate"),
		errdata.Plain[*cluster.NoActive]("no_active"),
		errdata.Plain[*cluster.Leftovers]("leftovers"),
		errdata.Plain[*cluster.NodeRestartedError]("node_restarted"),
		errdata.Plain[*cluster.BucketStateError]("bucket_state"),
		errdata.Plain[*cluster.BucketSizeError]("bucket_size"),
		errdata.Plain[*cluster.SeparateBucketsError]("separate_buckets"),
		errdata.Plain[*cluster.DivergedCopies]("kept_copies"),
		errdata.Plain[*cluster.MovesAborted]("moves_aborted"),            // its cause is always the same
		errdata.Plain[*cluster.StoppedByFailover]("stopped_by_failover"), // likewise
		errdata.Plain[*store.StaleEpochError]("store_stale_epoch"),
	}
}

// nodesCodec converts an error with one cause per node.
func nodesCodec() errdata.Codec {
	return errdata.Codec{
		Code: "nodes",
		Encode: func(err error) (any, bool) {
			e, ok := err.(*cluster.NodesError) //nolint:errorlint // the layer itself
			if !ok {
				return nil, false
			}
			return e.Doing, true
		},
		Decode: func(fields json.RawMessage, causes []error) (error, error) {
			e := &cluster.NodesError{}
			if err := json.Unmarshal(fields, &e.Doing); err != nil {
				return nil, err
			}
			for _, cause := range causes {
				failed, ok := cause.(*cluster.NodeError) //nolint:errorlint // the layer itself
				if !ok {
					return nil, engineconn.ErrWrongAnswer
				}
				e.Failed = append(e.Failed, failed)
			}
			return e, nil
		},
	}
}
