// Package kvclient reads and writes the documents of a bucket, each on the node that is active for
// it. It follows the map that the manager publishes on the nodes, so it needs no manager, and keeps
// working through rebalances and failovers.
//
// It is meant for tools and tests. Applications should use one of Couchbase's SDKs, such as gocb.
// This client supports only the default collection and one durability level, majority; for more,
// there is [Client.Do].
package kvclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// Options say how to reach a bucket.
type Options struct {
	Bucket string
	// Seeds are the host:port addresses of the nodes to contact first; at least one must answer. If
	// the seeds refuse the bucket, as they do after a restart, the client tries the nodes in their
	// node lists. Like the SDKs, the client uses the nodes' external addresses if the map has any,
	// unless a seed is a node's internal address.
	//
	// The client first waits up to 2 s for all seeds, and fails if they have different buckets with
	// the requested name. From then on it stays with its bucket, even if a seed joins another
	// cluster. It only switches to a new bucket if the same cluster has created it, or if it has
	// replaced the old bucket on most of that bucket's nodes.
	Seeds []string
	// Credentials, TLS, Mechanisms, AllowPlainAuth and Dial are as in [kv.Endpoint].
	Credentials    kv.Credentials
	TLS            *tls.Config
	Mechanisms     []kv.Mechanism
	AllowPlainAuth bool
	Dial           func(ctx context.Context, network, addr string) (net.Conn, error)
	// Timeout limits the total time of each operation, including retries; 0 means 30 s. For
	// [Client.Batch], it only limits the wait for the first map.
	Timeout time.Duration
	// Log records when connections are opened and lost; nil disables logging.
	Log *slog.Logger
}

// Format shows the bucket, the user and the seeds for every verb, never the password.
func (o Options) Format(f fmt.State, verb rune) { route.Options(o).Format(f, verb) }

// Client is safe for concurrent use. If one call returns before another begins, their writes to a
// key take effect in that order, even if the first has timed out. Calls that overlap have no order.
//
// A call that returns unanswered leaves its keys in doubt until the node answers. Later writes to
// them either follow on the same connection, or wait. If the connection ends first, writes resume.
// Reads and other keys don't wait, and nor does a vbucket's new active.
//
// So there are two exceptions, in which only a CAS keeps an unanswered write from overwriting a
// later one:
//
//   - Its connection has ended. The client itself only gives up such a connection after a minute of
//     silence, and logs kv_connection_given_up with the number of writes in doubt.
//   - Its vbucket comes to that node while the write is still on its way.
//
// Other clients know nothing of the doubt. An unanswered write overwrites theirs if the node
// executes it later, which is possible for as long as the network, a frozen node or a takeover
// holds it up. A dead replica doesn't add to that: nothing is sent behind an unanswered durable
// write, and the node refuses other writes to its key until it is decided, within 30 s by default.
// But the client only learns of a bucket's new minimum durability with the next map. Writes that it
// has pipelined by then may wait for a dead replica one after another, for 30 s each.
//
// A write returns unanswered when its context ends, or its connection has been silent for 10 s.
// Closing that connection discards what the kernel hasn't delivered. If [Options].Dial wraps its
// connections, they need the method SetLinger or NetConn for that.
//
// Reads and plain writes are pipelined. A durable write has a connection to itself. The client
// opens at most 100 connections to a node, and closes all but four when they have been idle for a
// minute. Writes that wait for the same replicas get at most half of the connections that the
// others leave. Beyond that, they queue.
//
// An operation is retried as long as nodes report that they have not executed it, or cannot be
// reached. If a node rejects it permanently, errors.Is finds the status, such as
// [mcbp.StatusKeyNotFound].
type Client route.Client

// UnansweredError means that a write was sent but not answered. The write may have been executed,
// may be executed later, or may be lost.
type UnansweredError struct {
	// Err is the cause.
	Err error
}

func (e *UnansweredError) Error() string { return (*route.UnansweredError)(e).Error() }

// Unwrap returns the cause.
func (e *UnansweredError) Unwrap() error { return e.Err }

var (
	// ErrClosed is returned by a closed [Client].
	ErrClosed = route.ErrClosed
	// ErrBadKey means that a key is empty or too long.
	ErrBadKey = route.ErrBadKey
	// ErrNoMap means that a node has no vbucket map: no manager has given it one for this bucket.
	ErrNoMap = route.ErrNoMap
)

// New makes a client that connects on first use. From then on it fetches the map every 2.5 s, until
// [Client.Close].
func New(o Options) *Client { return (*Client)(route.New(route.Options(o))) }

func (c *Client) router() *route.Client { return (*route.Client)(c) }

// Close closes all connections. Requests in flight fail.
func (c *Client) Close() { c.router().Close() }

// Map returns the newest map that the client has seen. If the client has no map yet and every seed
// fails permanently, as with a wrong password, Map fails at once.
func (c *Client) Map(ctx context.Context) (*Map, error) {
	m, err := c.router().Map(ctx)
	return (*Map)(m), err
}

// Get reads a document.
func (c *Client) Get(ctx context.Context, key string) (item kv.Item, err error) {
	err = c.router().Follow(ctx, key, route.Read, func(ctx context.Context, node *kv.Client, vb uint16) (err error) {
		item, err = node.Get(ctx, vb, key)
		return err
	})
	return item, err
}

// Set writes a document and returns its new CAS. If item.CAS is not 0, it must match the document's
// current CAS.
func (c *Client) Set(ctx context.Context, key string, item kv.Item) (cas uint64, err error) {
	err = c.write(ctx, key, route.PlainWrite, func(ctx context.Context, node *kv.Client, vb uint16) error {
		token, err := node.Set(ctx, vb, key, item.Value, item.CAS, item.Flags, 0)
		cas = token.CAS
		return err
	})
	return cas, err
}

// SetDurably is like [Client.Set], but waits until a majority of the copies have the document in
// memory. If the error wraps [mcbp.StatusSyncWriteAmbiguous], the write may still take effect.
func (c *Client) SetDurably(ctx context.Context, key string, item kv.Item) (cas uint64, err error) {
	err = c.write(ctx, key, route.DurableWrite, func(ctx context.Context, node *kv.Client, vb uint16) error {
		token, err := node.SetDurably(ctx, vb, key, item.Value, item.CAS, item.Flags, 0)
		cas = token.CAS
		return err
	})
	return cas, err
}

// Delete deletes a document. If cas is not 0, it must match the document's current CAS.
func (c *Client) Delete(ctx context.Context, key string, cas uint64) error {
	return c.write(ctx, key, route.PlainWrite, func(ctx context.Context, node *kv.Client, vb uint16) error {
		_, err := node.Delete(ctx, vb, key, cas)
		return err
	})
}

// Do runs one request on the node that is active for key. It never repeats a request that may have
// been executed. If such a request gets no answer, Do fails with an *[UnansweredError], as Set and
// Delete do.
//
// The order of writes holds for the document that key names, also if request negotiates collections
// and puts a prefix before it. Other calls of Do share the connection and its features. SetDurably
// and Batch wait for key until request has returned, or has left the connection unused for a
// quarter of a second. If request calls them with its own context, they don't wait for it.
func (c *Client) Do(ctx context.Context, key string, request func(ctx context.Context, node *kv.Client, vb uint16) error) error {
	if request == nil {
		return errors.New("kvclient: the request is nil")
	}
	return c.write(ctx, key, route.Callback, request)
}

func (c *Client) write(ctx context.Context, key string, kind route.Kind, request func(context.Context, *kv.Client, uint16) error) error {
	err := c.router().Follow(ctx, key, kind, request)
	if unanswered := (*route.UnansweredError)(nil); errors.As(err, &unanswered) {
		return (*UnansweredError)(unanswered)
	}
	return err
}

// Batch sends requests of the same command, each to the active node of its key, and returns the
// answers in the same order. This is much cheaper than sending them one by one, but nothing is
// retried: an answer may be NOT_MY_VBUCKET, or SYNC_WRITE_IN_PROGRESS if another client is writing
// the key durably, and a missing answer is nil. Batch sets the VBucket field of each request. If it
// returns an error, nothing was sent.
//
// Only requests for the same key are sure to be executed in order. Those whose keys are in doubt
// wait without holding up the rest. Durable writes are sent one by one, for several vbuckets in
// parallel. After one that gets no answer, those that would have followed it are not sent.
func (c *Client) Batch(ctx context.Context, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	m, err := c.router().Map(ctx)
	if err != nil {
		return nil, err
	}
	for i := range requests {
		if err := cmp.Or(route.CheckKey(len(requests[i].Key)), requests[i].Validate()); err != nil {
			return nil, err
		}
		if requests[i].Opcode != requests[0].Opcode {
			return nil, fmt.Errorf("kvclient: a batch can't have both %v and %v", requests[0].Opcode, requests[i].Opcode)
		}
		requests[i].VBucket = m.VBucketOf(string(requests[i].Key))
	}
	return c.router().Batch(ctx, m, requests), nil
}

// Map says where the active of each vbucket is, as published by a node. A Map is immutable. Its
// fields Epoch and Rev are its version: maps are ordered by Epoch, then by Rev.
type Map route.Map

// NewerThan reports whether m was published after old; every map is newer than nil.
func (m *Map) NewerThan(old *Map) bool { return (*route.Map)(m).NewerThan((*route.Map)(old)) }

// VBuckets is the number of vbuckets.
func (m *Map) VBuckets() int { return (*route.Map)(m).VBuckets() }

// VBucketOf returns the vbucket of a document.
func (m *Map) VBucketOf(key string) uint16 { return (*route.Map)(m).VBucketOf(key) }

// Active returns the address of the node that is active for vb. ok is false if the vbucket
// currently has no active.
func (m *Map) Active(vb uint16) (addr string, ok bool) { return (*route.Map)(m).Active(vb) }

// Addrs are the addresses of all nodes with the data service.
func (m *Map) Addrs() []string { return (*route.Map)(m).Addrs() }
