// Package released provides the requests that an agent needs in order to serve managers of release
// 0.2. Those managers predate package enginecmd, and have their own request for each operation on
// the KV engine.
package released

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
)

// question holds the arguments of all requests. Each kind of request uses only some of the fields.
type question struct {
	engine.Question
	State    mcbp.VBucketState `json:"state,omitempty"`
	Topology [][]string        `json:"topology,omitempty"`
	// Config depends on the request. To create a bucket, it holds the bucket's configuration. To
	// publish a map, it holds the map, whose version is in Epoch and Revision.
	Config   []byte         `json:"config,omitempty"`
	Epoch    int64          `json:"epoch,omitempty"`
	Revision int64          `json:"revision,omitempty"`
	Bytes    int64          `json:"bytes,omitempty"`
	Features []mcbp.Feature `json:"features,omitempty"`
	Purge    time.Time      `json:"purge,omitzero"`
	Manifest *kv.Manifest   `json:"manifest,omitempty"`
}

// errIncomplete means that a request lacks an argument.
var errIncomplete = errors.New("malformed request: an argument is missing")

// Requests returns the handlers by name.
func Requests(e *engine.Engine) map[string]engine.Handler {
	all := map[string]engine.Handler{
		"publish": engine.Handle(e, true, func(ctx context.Context, bucket string, q question) (any, error) {
			c := enginecmd.Publish{Bucket: q.Name, Guest: bucket != q.Name, Epoch: q.Epoch, Revision: q.Revision, Config: q.Config}
			return e.Do(ctx, q.Name, false, func(ctx context.Context, at enginecmd.Engine) (any, error) {
				_, err := c.Do(ctx, at)
				return nil, err
			})
		}),
	}
	for name, r := range requests {
		all[name] = engine.Handle(e, r.changes, func(ctx context.Context, bucket string, q question) (any, error) {
			return e.Do(ctx, bucket, false, func(ctx context.Context, at enginecmd.Engine) (any, error) { return r.do(ctx, at, q) })
		})
	}
	return all
}

// request describes how to handle one type of request. Its function runs on a single connection to
// the engine.
type request struct {
	changes bool
	do      func(ctx context.Context, at enginecmd.Engine, q question) (any, error)
}

// requests maps the name of each request, except "publish", to its implementation. The names are
// derived from the methods of engineconn.KV.
var requests = map[string]request{
	"set_vbucket": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.SetVBucket(ctx, q.VB, q.State, q.Topology)
	}},
	"vbucket_state": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.VBucketState(ctx, q.VB)
	}},
	"delete_vbucket": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.DeleteVBucket(ctx, q.VB)
	}},
	"vbuckets":       {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.VBuckets(ctx) }},
	"vbucket_states": {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.VBucketStates(ctx) }},
	"vbucket_seqno": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.VBucketSeqno(ctx, q.VB)
	}},
	"seqno_persistence": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.SeqnoPersistence(ctx, q.VB, q.Seqno)
	}},
	"takeover_estimate": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.TakeoverEstimate(ctx, q.VB, q.Name)
	}},
	"stats": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return enginecmd.ReadStats{Group: q.Name}.Do(ctx, s)
	}},
	"failover_log": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.FailoverLog(ctx, q.VB)
	}},

	"create_bucket": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.CreateBucket(ctx, q.Name, string(q.Config))
	}},
	"delete_bucket": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.DeleteBucket(ctx, q.Name)
	}},
	"set_quota": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.SetQuota(ctx, q.Bytes)
	}},
	"bucket_state": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.BucketState(ctx, q.Name)
	}},
	"warm": {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.Warm(ctx) }},
	"enable_traffic": {true, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) {
		return nil, s.EnableTraffic(ctx)
	}},
	"disable_traffic": {true, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) {
		return nil, s.DisableTraffic(ctx)
	}},
	"admits":         {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.Admits(ctx) }},
	"cluster_config": {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.ClusterConfig(ctx) }},
	"features": {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return s.Features(ctx, q.Features)
	}},

	"vbucket_files": {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.VBucketFiles(ctx) }},
	"file_size":     {false, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) { return s.FileSize(ctx, q.VB) }},
	"compact": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		return nil, s.Compact(ctx, q.VB, q.Purge)
	}},
	"manifest": {false, func(ctx context.Context, s enginecmd.Engine, _ question) (any, error) { return s.Manifest(ctx) }},
	"set_manifest": {true, func(ctx context.Context, s enginecmd.Engine, q question) (any, error) {
		if q.Manifest == nil {
			return nil, errIncomplete
		}
		return nil, s.SetManifest(ctx, *q.Manifest)
	}},
}
