package released

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/test/support/wiretest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var codecs = errdata.Codecs{
	Known:   append(append(wire.Refusals(), engine.Errors()...), errdata.Common()...),
	Unknown: func(text string, _ []error) error { return errors.New(text) },
}

// start starts an engine with one bucket of four vbuckets, and returns how to reach it and its
// agent, which knows no commands.
func start(t *testing.T) (func() kv.Endpoint, engine.Caller) {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: "n1"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	endpoint := func() kv.Endpoint { return kv.Endpoint{Node: "n1", Addr: node.Addr()} }
	remote := engine.New(engine.Options{
		Node: "n1", Endpoint: endpoint, Frozen: 10 * time.Second, Log: slog.New(slog.DiscardHandler),
		Dial: func(_, bucket string) (engineconn.KV, error) { return engineconn.New(endpoint, bucket, nil), nil },
	})
	t.Cleanup(func() { require.NoError(t, remote.Close()) })
	handlers := Requests(remote)
	handlers["connect"] = remote.Handlers()["connect"]
	call := func(ctx context.Context, _, request, bucket string, args, answer any) error {
		handler, known := handlers[request]
		if !known {
			return &wire.UnknownRequest{Request: request}
		}
		sent, err := json.Marshal(args)
		if err != nil {
			return err
		}
		value, err := handler.Do(ctx, bucket, sent)
		if err != nil {
			return codecs.Decode(codecs.Encode(err))
		}
		text, err := json.Marshal(value)
		if err != nil || answer == nil {
			return err
		}
		return json.Unmarshal(text, answer)
	}
	server := connection{nil, call, "n1", ""}
	require.NoError(t, server.CreateBucket(t.Context(), "orders", "max_vbuckets=4"))
	return endpoint, call
}

// Every request gets the same answer through the agent as over a direct connection.
func TestEnginesAnswerTheSameThroughTheirAgents(t *testing.T) {
	endpoint, call := start(t)
	direct, through := engineconn.New(endpoint, "orders", nil), connection{nil, call, "n1", "orders"}
	defer func() { require.NoError(t, direct.Close()) }()
	nothing := func(err error) (any, error) { return nil, err }
	type request struct {
		method string
		do     func(ctx context.Context, s engineconn.KV) (any, error)
	}
	calls := []request{
		{"SetVBucket", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(s.SetVBucket(ctx, 1, mcbp.VBucketActive, [][]string{{"n1", ""}}))
		}},
		{"VBucketState", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketState(ctx, 1) }},
		{"VBucketState", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketState(ctx, 9) }},
		{"VBuckets", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBuckets(ctx) }},
		{"VBucketStates", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketStates(ctx) }},
		{"VBucketSeqno", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketSeqno(ctx, 1) }},
		{"VBucketSeqno", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketSeqno(ctx, 2) }},
		{"SeqnoPersistence", func(ctx context.Context, s engineconn.KV) (any, error) { return nothing(s.SeqnoPersistence(ctx, 1, 0)) }},
		{"TakeoverEstimate", func(ctx context.Context, s engineconn.KV) (any, error) { return s.TakeoverEstimate(ctx, 1, "nobody") }},
		{"FailoverLog", func(ctx context.Context, s engineconn.KV) (any, error) { return s.FailoverLog(ctx, 1) }},
		{"Stats", func(ctx context.Context, s engineconn.KV) (any, error) {
			var all []string
			err := s.Stats(ctx, "vbucket", func(key, value string) { all = append(all, key+"="+value) })
			return all, err
		}},
		{"Stats", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(s.Stats(ctx, "no such group", func(string, string) {}))
		}},
		{"CreateBucket", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(s.CreateBucket(ctx, "orders", ""))
		}},
		{"DeleteBucket", func(ctx context.Context, s engineconn.KV) (any, error) { return nothing(s.DeleteBucket(ctx, "none")) }},
		{"SetQuota", func(ctx context.Context, s engineconn.KV) (any, error) { return nothing(s.SetQuota(ctx, 200<<20)) }},
		{"BucketState", func(ctx context.Context, s engineconn.KV) (any, error) { return s.BucketState(ctx, "orders") }},
		{"BucketState", func(ctx context.Context, s engineconn.KV) (any, error) { return s.BucketState(ctx, "none") }},
		{"Warm", func(ctx context.Context, s engineconn.KV) (any, error) { return s.Warm(ctx) }},
		{"EnableTraffic", func(ctx context.Context, s engineconn.KV) (any, error) { return nothing(s.EnableTraffic(ctx)) }},
		{"Admits", func(ctx context.Context, s engineconn.KV) (any, error) { return s.Admits(ctx) }},
		{"DisableTraffic", func(ctx context.Context, s engineconn.KV) (any, error) { return nothing(s.DisableTraffic(ctx)) }},
		{"Admits", func(ctx context.Context, s engineconn.KV) (any, error) { return s.Admits(ctx) }},
		{"SetClusterConfig", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(s.SetClusterConfig(ctx, "orders", 1, 7, []byte(`{"rev":7,"revEpoch":1}`)))
		}},
		{"ClusterConfig", func(ctx context.Context, s engineconn.KV) (any, error) { return s.ClusterConfig(ctx) }},
		{"Features", func(ctx context.Context, s engineconn.KV) (any, error) {
			return s.Features(ctx, []mcbp.Feature{mcbp.FeatureCollections, 0x7fff})
		}},
		{"VBucketFiles", func(ctx context.Context, s engineconn.KV) (any, error) { return s.VBucketFiles(ctx) }},
		{"FileSize", func(ctx context.Context, s engineconn.KV) (any, error) { return s.FileSize(ctx, 1) }},
		{"Compact", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(s.Compact(ctx, 1, time.Unix(1, 0)))
		}},
		{"Manifest", func(ctx context.Context, s engineconn.KV) (any, error) { return s.Manifest(ctx) }},
		{"SetManifest", func(ctx context.Context, s engineconn.KV) (any, error) {
			m, err := kv.ParseManifest(
				[]byte(`{"uid":"5","scopes":[{"name":"_default","uid":"0","collections":[{"name":"_default","uid":"0"}]}]}`))
			require.NoError(t, err)
			return nothing(s.SetManifest(ctx, m))
		}},
		{"Connected", func(ctx context.Context, s engineconn.KV) (any, error) {
			_, err := s.Connected(ctx)
			return nothing(err)
		}},
		{"DeleteVBucket", func(ctx context.Context, s engineconn.KV) (any, error) {
			return nothing(errors.Join(s.SetVBucket(ctx, 1, mcbp.VBucketDead, nil), s.DeleteVBucket(ctx, 1)))
		}},
	}
	for _, c := range calls {
		want, wantErr := c.do(t.Context(), direct)
		got, err := c.do(t.Context(), through)
		assert.Equal(t, want, got, c.method)
		assert.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(err), c.method)
		assert.Equal(t, errors.As(wantErr, new(*kv.StatusError)), errors.As(err, new(*kv.StatusError)), c.method)
	}
}

func TestAnOlderManagerCreatesBucketsAndPublishesMaps(t *testing.T) {
	_, call := start(t)
	created, err := enginecmd.CreateBucket(t.Context(), send(call), "n1", enginecmd.Create{Bucket: "orders"})
	require.NoError(t, err)
	assert.Equal(t, enginecmd.Created{Found: true, VBuckets: 4}, created)
	publish := enginecmd.Publish{Bucket: "orders", Epoch: 2, Revision: 7, Config: []byte(`{"rev":7,"revEpoch":2}`)}
	require.NoError(t, enginecmd.Exec(t.Context(), send(call), 0, "n1", "orders", publish))
	publish.Epoch = 1
	require.ErrorAs(t, enginecmd.Exec(t.Context(), send(call), 0, "n1", "orders", publish), new(*enginecmd.OldMapError))
}

func TestMalformedRequestsAreRefused(t *testing.T) {
	_, call := start(t)
	for name := range requests {
		require.ErrorContains(t, call(t.Context(), "n1", name, "orders", map[string]string{"vb": "seven"}, nil), "malformed request", name)
	}
	require.ErrorContains(t, call(t.Context(), "n1", "set_manifest", "orders", question{}, nil), errIncomplete.Error())
}

func TestRequestsOfTheLastReleaseCanBeDecoded(t *testing.T) {
	wiretest.Check(t, "testdata/messages.txt", []wiretest.Message{
		wiretest.Of("question", question{}),
		wiretest.Of("stats", []enginecmd.Stat{}),
		wiretest.Of("vbuckets", map[uint16]kv.VBucketInfo{}),
		wiretest.Of("vbucket_files", map[uint16]kv.FileSize{}),
		wiretest.Of("vbucket_seqno", kv.SeqnoInfo{}),
		wiretest.Of("takeover_estimate", kv.Estimate{}),
		wiretest.Of("failover_log", []kv.FailoverEntry{}),
		wiretest.Of("manifest", kv.Manifest{}),
	})
}
