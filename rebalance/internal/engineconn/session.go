// Package engineconn connects to KV nodes. It reconnects when a connection breaks, and recognises
// the various errors of nodes that don't have a bucket, or have not loaded it yet.
package engineconn

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// KV is a connection to one KV node, for one bucket. Its methods may be called from any goroutine.
// If the connection breaks, its calls fail, and the next one reconnects.
type KV interface {
	SetVBucket(ctx context.Context, vb uint16, state mcbp.VBucketState, topology [][]string) error
	VBucketState(ctx context.Context, vb uint16) (mcbp.VBucketState, error)
	DeleteVBucket(ctx context.Context, vb uint16) error
	VBuckets(ctx context.Context) (map[uint16]kv.VBucketInfo, error)
	VBucketStates(ctx context.Context) (map[uint16]kv.VBucketInfo, error)
	VBucketSeqno(ctx context.Context, vb uint16) (kv.SeqnoInfo, error)
	SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error
	TakeoverEstimate(ctx context.Context, vb uint16, conn string) (kv.Estimate, error)
	Stats(ctx context.Context, group string, each func(key, value string)) error
	FailoverLog(ctx context.Context, vb uint16) ([]kv.FailoverEntry, error)
	CreateBucket(ctx context.Context, name, config string) error
	// DeleteBucket, CloseBucket and SetQuota are as in [kv.Client].
	DeleteBucket(ctx context.Context, name string) error
	CloseBucket(ctx context.Context, name string) error
	SetQuota(ctx context.Context, bytes int64) error
	// BucketState returns the state of any bucket: a kv.Bucket constant, [MapOnly], or "" if the
	// node does not have it.
	BucketState(ctx context.Context, name string) (string, error)
	// Warm reports whether the bucket has been loaded far enough to serve clients.
	Warm(ctx context.Context) (bool, error)
	EnableTraffic(ctx context.Context) error
	DisableTraffic(ctx context.Context) error
	// Admits reports whether clients are admitted. After a restart they are not.
	Admits(ctx context.Context) (bool, error)
	// Connected connects if necessary. lost is closed when the connection breaks.
	Connected(ctx context.Context) (lost <-chan struct{}, err error)
	SetClusterConfig(ctx context.Context, bucket string, epoch, rev int64, config []byte) error
	// ClusterConfig returns the last published configuration of the bucket.
	ClusterConfig(ctx context.Context) ([]byte, error)
	// Features returns the features among want that the node supports for the bucket.
	Features(ctx context.Context, want []mcbp.Feature) ([]mcbp.Feature, error)
	// VBucketFiles, FileSize and Compact are as in [kv.Client].
	VBucketFiles(ctx context.Context) (map[uint16]kv.FileSize, error)
	FileSize(ctx context.Context, vb uint16) (uint64, error)
	Compact(ctx context.Context, vb uint16, purge time.Time) error
	// Manifest and SetManifest read and set the bucket's collections manifest.
	Manifest(ctx context.Context) (kv.Manifest, error)
	SetManifest(ctx context.Context, m kv.Manifest) error
	// Pin returns a KV that is tied to the current connection: if that connection breaks, its calls
	// fail instead of reconnecting. So they can't reach an engine that has restarted. It need not
	// be closed.
	//
	// Pin also returns the incarnation ID, which changes each time the engine loads the bucket. The
	// ID is empty if the bucket was loaded without one.
	Pin(ctx context.Context) (pinned KV, incarnation string, err error)
	// Client returns the current connection.
	Client(ctx context.Context) (*kv.Client, error)
	// OpenDCP opens another connection to the bucket, for DCP streams. The role is the engine's.
	// The caller must close the connection.
	OpenDCP(ctx context.Context, name string, role kv.Role) (net.Conn, error)
	// Reset closes the connection, so that every call on it fails.
	Reset()
	Close() error
}

// Dial returns a connection to a node. An empty bucket selects none.
type Dial func(node, bucket string) (KV, error)

// sessionKV implements [KV] with a kv.Session.
type sessionKV struct {
	session  *kv.Session
	endpoint func() kv.Endpoint
	// pinned is set in a view that [KV].Pin has returned. All calls then use this connection, and
	// fail instead of reconnecting.
	pinned      *kv.Client
	incarnation *atomic.Pointer[knownIncarnation]
	// admitted is set once the node was seen to admit clients.
	admitted *atomic.Pointer[admission]
	// owner is the set of connections that this one belongs to. It has the state that they share.
	owner        *Connections
	node, bucket string
}

// admission caches the fact that a bucket's traffic is enabled on a node, because asking the engine
// is expensive. Its fields record the connection and the value of [Connections].shut at the time.
// If either has changed, the engine may have restarted or traffic may have been disabled, so the
// cached fact is stale.
type admission struct {
	client *kv.Client
	shut   int64
}

// New returns a connection to an endpoint, for one bucket or none. It connects on first use, and
// calls endpoint for each attempt.
func New(endpoint func() kv.Endpoint, bucket string, log *slog.Logger) KV {
	return new(Connections).dial("", endpoint, bucket, log)
}

// withClient calls f with the current connection.
func withClient[T any](ctx context.Context, s sessionKV, f func(*kv.Client) (T, error)) (value T, err error) {
	client, err := s.Client(ctx)
	if err != nil {
		return value, err
	}
	return f(client)
}

func (s sessionKV) do(ctx context.Context, f func(*kv.Client) error) error {
	_, err := withClient(ctx, s, func(c *kv.Client) (struct{}, error) { return struct{}{}, f(c) })
	return err
}

func (s sessionKV) SetVBucket(ctx context.Context, vb uint16, state mcbp.VBucketState, topology [][]string) error {
	return s.do(ctx, func(c *kv.Client) error { return c.SetVBucket(ctx, vb, state, topology) })
}

func (s sessionKV) VBucketState(ctx context.Context, vb uint16) (mcbp.VBucketState, error) {
	return withClient(ctx, s, func(c *kv.Client) (mcbp.VBucketState, error) { return c.VBucketState(ctx, vb) })
}

func (s sessionKV) DeleteVBucket(ctx context.Context, vb uint16) error {
	return s.do(ctx, func(c *kv.Client) error { return c.DeleteVBucket(ctx, vb) })
}

func (s sessionKV) VBuckets(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	return withClient(ctx, s, func(c *kv.Client) (map[uint16]kv.VBucketInfo, error) { return c.VBuckets(ctx) })
}

func (s sessionKV) VBucketStates(ctx context.Context) (map[uint16]kv.VBucketInfo, error) {
	return withClient(ctx, s, func(c *kv.Client) (map[uint16]kv.VBucketInfo, error) { return c.VBucketStates(ctx) })
}

func (s sessionKV) VBucketSeqno(ctx context.Context, vb uint16) (kv.SeqnoInfo, error) {
	return withClient(ctx, s, func(c *kv.Client) (kv.SeqnoInfo, error) { return c.VBucketSeqno(ctx, vb) })
}

func (s sessionKV) SeqnoPersistence(ctx context.Context, vb uint16, seqno uint64) error {
	return s.do(ctx, func(c *kv.Client) error { return c.SeqnoPersistence(ctx, vb, seqno) })
}

func (s sessionKV) TakeoverEstimate(ctx context.Context, vb uint16, conn string) (kv.Estimate, error) {
	return withClient(ctx, s, func(c *kv.Client) (kv.Estimate, error) { return c.TakeoverEstimate(ctx, vb, conn) })
}

func (s sessionKV) FailoverLog(ctx context.Context, vb uint16) ([]kv.FailoverEntry, error) {
	return withClient(ctx, s, func(c *kv.Client) ([]kv.FailoverEntry, error) { return c.FailoverLog(ctx, vb) })
}

func (s sessionKV) CreateBucket(ctx context.Context, name, config string) error {
	if s.owner.BeforeLoad != nil {
		state, err := s.BucketState(ctx, name)
		if err == nil && (state == "" || state == MapOnly) {
			err = s.owner.BeforeLoad(ctx, name)
		}
		if err != nil {
			return err
		}
	}
	return s.do(ctx, func(c *kv.Client) error { return c.CreateBucket(ctx, name, config) })
}

func (s sessionKV) DeleteBucket(ctx context.Context, name string) error {
	s.owner.loaded.Delete(bucketOn{s.node, name})
	return s.do(ctx, func(c *kv.Client) error { return c.DeleteBucket(ctx, name) })
}

func (s sessionKV) CloseBucket(ctx context.Context, name string) error {
	s.owner.loaded.Delete(bucketOn{s.node, name})
	return s.do(ctx, func(c *kv.Client) error { return c.CloseBucket(ctx, name) })
}

func (s sessionKV) SetQuota(ctx context.Context, bytes int64) error {
	return s.do(ctx, func(c *kv.Client) error { return c.SetQuota(ctx, bytes) })
}

// MapOnly is the bucket state that [KV].BucketState reports if a node has a bucket's map to give to
// clients, but none of the bucket's data.
const MapOnly = "map only"

func (s sessionKV) BucketState(ctx context.Context, name string) (string, error) {
	details, err := withClient(ctx, s, func(c *kv.Client) (kv.BucketDetails, error) { return c.BucketDetails(ctx, name) })
	if errors.Is(err, mcbp.StatusKeyNotFound) {
		return "", nil
	}
	if err == nil && details.Type == "ClusterConfigOnly" {
		return MapOnly, nil
	}
	return details.State, err
}

func (s sessionKV) Warm(ctx context.Context) (bool, error) {
	warmup, err := withClient(ctx, s, func(c *kv.Client) (kv.Warmup, error) { return c.Warmup(ctx) })
	if warmup.OutOfMemory {
		return false, ErrWarmupOOM
	}
	return warmup.Complete, err
}

func (s sessionKV) EnableTraffic(ctx context.Context) error {
	shut := s.owner.shut.Load()
	return s.do(ctx, func(c *kv.Client) error {
		err := c.EnableTraffic(ctx)
		if err == nil {
			s.admitted.Store(&admission{c, shut})
			s.owner.loaded.Delete(bucketOn{s.node, s.bucket})
		}
		if err == nil && s.owner.AfterAdmission != nil {
			s.owner.AfterAdmission(ctx, s.bucket)
		}
		return err
	})
}

func (s sessionKV) DisableTraffic(ctx context.Context) error {
	defer s.owner.shut.Add(1)
	return s.do(ctx, func(c *kv.Client) error { return c.DisableTraffic(ctx) })
}

func (s sessionKV) Admits(ctx context.Context) (bool, error) {
	shut := s.owner.shut.Load()
	return withClient(ctx, s, func(c *kv.Client) (bool, error) {
		if last := s.admitted.Load(); last != nil && *last == (admission{c, shut}) {
			return true, nil
		}
		stats, err := stat.Read(ctx, c, "", stat.Degraded)
		admits := stats.AdmitsClients()
		if admits {
			// The fact that clients are admitted can be cached. A restart makes the engine refuse
			// clients again, but it also breaks the connection, which invalidates the cache.
			s.admitted.Store(&admission{c, shut})
		}
		return admits, err
	})
}

func (s sessionKV) Connected(ctx context.Context) (<-chan struct{}, error) {
	return withClient(ctx, s, func(c *kv.Client) (<-chan struct{}, error) { return c.Done(), nil })
}

func (s sessionKV) SetClusterConfig(ctx context.Context, bucket string, epoch, rev int64, config []byte) error {
	return s.do(ctx, func(c *kv.Client) error { return c.SetClusterConfig(ctx, bucket, epoch, rev, config) })
}

func (s sessionKV) ClusterConfig(ctx context.Context) ([]byte, error) {
	return withClient(ctx, s, func(c *kv.Client) ([]byte, error) { return c.ClusterConfig(ctx) })
}

func (s sessionKV) Features(ctx context.Context, want []mcbp.Feature) ([]mcbp.Feature, error) {
	return s.session.Features(ctx, want)
}

func (s sessionKV) VBucketFiles(ctx context.Context) (map[uint16]kv.FileSize, error) {
	return withClient(ctx, s, func(c *kv.Client) (map[uint16]kv.FileSize, error) { return c.VBucketFiles(ctx) })
}

func (s sessionKV) FileSize(ctx context.Context, vb uint16) (uint64, error) {
	return withClient(ctx, s, func(c *kv.Client) (uint64, error) { return c.FileSize(ctx, vb) })
}

func (s sessionKV) Compact(ctx context.Context, vb uint16, purge time.Time) error {
	return s.do(ctx, func(c *kv.Client) error { return c.Compact(ctx, vb, purge) })
}

func (s sessionKV) Manifest(ctx context.Context) (kv.Manifest, error) {
	return withClient(ctx, s, func(c *kv.Client) (kv.Manifest, error) { return c.Manifest(ctx) })
}

func (s sessionKV) Client(ctx context.Context) (*kv.Client, error) {
	if s.pinned != nil {
		return s.pinned, nil
	}
	return s.session.Client(ctx)
}

func (s sessionKV) OpenDCP(ctx context.Context, name string, role kv.Role) (net.Conn, error) {
	return kv.OpenDCP(ctx, s.endpoint(), kv.DCPOpen{Bucket: s.bucket, Name: name, Role: role})
}

func (s sessionKV) Reset() { s.session.Reset() }

func (s sessionKV) Close() error {
	s.owner.forget(s.session)
	return s.session.Close()
}

func (s sessionKV) Stats(ctx context.Context, group string, each func(key, value string)) error {
	return s.do(ctx, func(c *kv.Client) error { return c.Stats(ctx, group, each) })
}

// CloseWith closes a connection when a process ends, even if it crashes.
func CloseWith(c *actors.Context, connection KV) {
	c.Go(func(ctx context.Context) any {
		<-ctx.Done()
		_ = connection.Close()
		return nil
	})
}
