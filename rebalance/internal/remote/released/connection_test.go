package released

import (
	"context"
	"net"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
)

// send sends commands as a manager that executes them itself, with single requests.
func send(call engine.Caller) enginecmd.Send {
	return func(ctx context.Context, node, bucket string, o enginecmd.Order) error {
		return o.Do(ctx, enginecmd.Engine{
			KV: connection{nil, call, node, bucket}, Server: func() (engineconn.KV, error) { return connection{nil, call, node, ""}, nil },
		})
	}
}

// connection implements [engineconn.KV] with requests to a node's agent, which keeps the real
// connections.
type connection struct {
	engineconn.KV // nil: methods that were added later have no request
	call          engine.Caller
	node, bucket  string
}

func (c connection) ask(ctx context.Context, name string, q question, answer any) error {
	q.LimitMS = engine.LimitOf(ctx)
	return c.call(ctx, c.node, name, c.bucket, q, answer)
}

// answered sends a request for a value.
func answered[A any](ctx context.Context, c connection, name string, q question) (answer A, err error) {
	err = c.ask(ctx, name, q, &answer)
	return answer, err
}

func (c connection) SetVBucket(ctx context.Context, vb uint16, state mcbp.VBucketState, topology [][]string) error {
	return c.ask(ctx, "set_vbucket", question{Question: of(vb), State: state, Topology: topology}, nil)
}

func (c connection) VBucketState(ctx context.Context, vb uint16) (mcbp.VBucketState, error) {
	return answered[mcbp.VBucketState](ctx, c, "vbucket_state", question{Question: of(vb)})
}

func (c connection) DeleteVBucket(ctx context.Context, vb uint16) error {
	return c.ask(ctx, "delete_vbucket", question{Question: of(vb)}, nil)
}

func (c connection) VBuckets(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	return answered[map[uint16]kv.VBucketInfo](ctx, c, "vbuckets", question{})
}

func (c connection) VBucketStates(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	return answered[map[uint16]kv.VBucketInfo](ctx, c, "vbucket_states", question{})
}

func (c connection) VBucketSeqno(ctx context.Context, vb uint16) (kv.SeqnoInfo, error) {
	return answered[kv.SeqnoInfo](ctx, c, "vbucket_seqno", question{Question: of(vb)})
}

func (c connection) SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error {
	return c.ask(ctx, "seqno_persistence", question{Question: engine.Question{VB: vb, Seqno: seqno}}, nil)
}

func (c connection) TakeoverEstimate(ctx context.Context, vb uint16, conn string) (kv.Estimate, error) {
	return answered[kv.Estimate](ctx, c, "takeover_estimate", question{Question: engine.Question{VB: vb, Name: conn}})
}

func (c connection) Stats(ctx context.Context, group string, each func(key, value string)) error {
	all, err := answered[[]enginecmd.Stat](ctx, c, "stats", question{Question: named(group)})
	for _, s := range all {
		each(s[0], s[1])
	}
	return err
}

func (c connection) FailoverLog(ctx context.Context, vb uint16) ([]kv.FailoverEntry, error) {
	return answered[[]kv.FailoverEntry](ctx, c, "failover_log", question{Question: of(vb)})
}

func (c connection) CreateBucket(ctx context.Context, name, config string) error {
	return c.ask(ctx, "create_bucket", question{Question: named(name), Config: []byte(config)}, nil)
}

func (c connection) DeleteBucket(ctx context.Context, name string) error {
	return c.ask(ctx, "delete_bucket", question{Question: named(name)}, nil)
}

func (c connection) SetQuota(ctx context.Context, bytes int64) error {
	return c.ask(ctx, "set_quota", question{Bytes: bytes}, nil)
}

func (c connection) BucketState(ctx context.Context, name string) (string, error) {
	return answered[string](ctx, c, "bucket_state", question{Question: named(name)})
}

func (c connection) Warm(ctx context.Context) (bool, error) {
	return answered[bool](ctx, c, "warm", question{})
}

func (c connection) EnableTraffic(ctx context.Context) error {
	return c.ask(ctx, "enable_traffic", question{}, nil)
}

func (c connection) DisableTraffic(ctx context.Context) error {
	return c.ask(ctx, "disable_traffic", question{}, nil)
}

func (c connection) Admits(ctx context.Context) (bool, error) {
	return answered[bool](ctx, c, "admits", question{})
}

func (c connection) SetClusterConfig(ctx context.Context, bucket string, epoch, rev int64, config []byte) error {
	return c.ask(ctx, "publish", question{Question: named(bucket), Epoch: epoch, Revision: rev, Config: config}, nil)
}

func (c connection) ClusterConfig(ctx context.Context) ([]byte, error) {
	return answered[[]byte](ctx, c, "cluster_config", question{})
}

func (c connection) Features(ctx context.Context, want []mcbp.Feature) ([]mcbp.Feature, error) {
	return answered[[]mcbp.Feature](ctx, c, "features", question{Features: want})
}

func (c connection) VBucketFiles(ctx context.Context) (map[uint16]kv.FileSize, error) {
	return answered[map[uint16]kv.FileSize](ctx, c, "vbucket_files", question{})
}

func (c connection) FileSize(ctx context.Context, vb uint16) (uint64, error) {
	return answered[uint64](ctx, c, "file_size", question{Question: of(vb)})
}

func (c connection) Compact(ctx context.Context, vb uint16, purge time.Time) error {
	return c.ask(ctx, "compact", question{Question: of(vb), Purge: purge}, nil)
}

func (c connection) Manifest(ctx context.Context) (kv.Manifest, error) {
	return answered[kv.Manifest](ctx, c, "manifest", question{})
}

func (connection) OpenProducer(context.Context, string) (net.Conn, error) {
	return nil, mcbp.StatusNotSupported
}

func (connection) Client(context.Context) (*kv.Client, error) { return nil, mcbp.StatusNotSupported }

func (c connection) SetManifest(ctx context.Context, m kv.Manifest) error {
	return c.ask(ctx, "set_manifest", question{Manifest: &m}, nil)
}

// Connected makes the agent open a dedicated connection to the engine. It does not
// report when that breaks.
func (c connection) Connected(ctx context.Context) (<-chan struct{}, error) {
	return nil, c.ask(ctx, "connect", question{}, nil)
}

func (connection) Reset() {}

func (connection) Close() error { return nil }

func named(name string) engine.Question { return engine.Question{Name: name} }

func of(vb uint16) engine.Question { return engine.Question{VB: vb} }
