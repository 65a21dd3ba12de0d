// Package kvclient reads and writes the documents of a bucket. It sends each request to the node
// that has the active copy of the document's vbucket. It follows the map that the manager publishes
// on the nodes, so it needs no manager, and keeps working through rebalances and failovers.
//
// It is meant for tools and tests. Applications should use one of Couchbase's SDKs, such as gocb.
// This client supports only the default collection and one durability level, majority. For anything
// else, send your own requests with [Client.Do].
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
	// Seeds are the host:port addresses of the nodes to contact first. At least one must answer.
	// For a while after a restart, a node refuses to open the bucket. If the seeds refuse it, the
	// client asks them for the addresses of the other nodes, and tries those.
	//
	// If the map has external addresses for the nodes, the client uses them, as the SDKs do. But if
	// a seed is a node's internal address, the client uses the internal addresses.
	//
	// The client takes care not to mix up buckets that have the same name in different clusters. At
	// the start, it waits up to 2 s for all seeds to answer, and fails if they report different
	// buckets. It then stays with the bucket that it has found, even if a seed later joins another
	// cluster. It only switches to a new bucket of the same name in two cases:
	//
	//   - The same cluster has created the new bucket.
	//   - The new bucket has replaced the old one on most of the old bucket's nodes.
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

// Client reads and writes the documents of one bucket. It is safe for concurrent use.
//
// An operation is retried as long as nodes report that they have not executed it, or cannot be
// reached. If a node rejects it permanently, errors.Is finds the node's status in the error, such
// as [mcbp.StatusKeyNotFound].
//
// # Unanswered writes
//
// A write that may have been executed is never retried. If its context ends before the node has
// answered, or its connection has been silent for 10 s, the call fails with an *[UnansweredError].
// The write is then in doubt: the node may have executed it, or may still do so.
//
// # The order of writes
//
// If one call returns before another begins, their writes to a key take effect in that order, even
// if the first write is in doubt. Calls that overlap in time have no order.
//
// To ensure that order, the client remembers the keys of a write in doubt until the node answers or
// the connection ends. Meanwhile a later write to one of those keys either follows on the same
// connection, or waits. Reads and writes to other keys don't wait. Nor does a write that goes to
// another node because the vbucket has a new active.
//
// The client can't ensure the order in the following two cases. A write in doubt can then overwrite
// a later write, unless the write in doubt has a CAS.
//
//   - The connection of the write in doubt has ended, but the node executes the write all the same.
//     The client itself only gives up a connection with writes in doubt after a minute of silence.
//     It then logs kv_connection_given_up with the number of those writes.
//   - The write in doubt is still on its way to one node when another node, the new active,
//     executes the later write. The vbucket then moves back to the first node before the write in
//     doubt arrives there.
//
// When the client gives up a connection, it makes the kernel discard the data that has not been
// delivered yet. If [Options].Dial returns wrapped connections, they need a method SetLinger or
// NetConn for that to work.
//
// # Other clients
//
// Writes are only ordered within one Client, because other clients don't know which of its writes
// are in doubt. If the node executes such a write late, it overwrites what other clients have
// written meanwhile. That is possible for as long as the network, a frozen node or a takeover holds
// the write up.
//
// A durable write that waits for a dead replica can't overwrite other clients' writes. The node
// refuses other writes to its key until the write is committed or aborted, within 30 s by default.
// And no write is stuck behind it, because the client sends nothing else on that connection.
//
// There is one exception. If the bucket gets a minimum durability, its plain writes become durable
// writes, but the client only learns of that with the next map, usually within 2.5 s. With a
// manager other than Shearpin, it may never learn of it. The writes that it has pipelined until
// then may wait for a dead replica one after another, for 30 s each.
//
// # Connections
//
// Reads and plain writes are pipelined, whereas each durable write has a connection to itself. The
// client opens at most 100 connections to a node, and closes all but four of them when they have
// been idle for a minute.
//
// A durable write that waits for a dead replica keeps its connection busy, and such writes must not
// tie up all connections. So the writes that need the same replicas get at most half of the
// connections that other writes aren't using. Any further writes for those replicas wait in a
// queue. A write that times out there was never sent. Calls of [Client.Do] whose vbuckets have the
// same nodes share connections once more than 18 run at a time, so a plain write in such a call may
// then wait behind a durable one.
//
// If a firewall silently drops all connections of one kind while they are in use, the writes of
// that kind wait for a minute. While durable writes are slow, and for a minute afterwards, the
// client takes longer to notice dropped connections, so more writes may time out.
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

// Do lets you send a request of your own. It calls your function with the key's vbucket, and a
// connection to the node where that vbucket is active. Do never repeats a request that may have
// been executed. If such a request gets no answer, Do fails with an *[UnansweredError], as Set and
// Delete do.
//
// The connection may be shared with other calls of Do. If your function enables features on it,
// such as collections, they apply to those calls too.
//
// The client can't tell what your function sends, so it treats the call as a write to the given
// key. It orders that write with other writes as [Client] describes. This also holds if your
// function puts a collection's prefix in front of the key.
//
// [Client.SetDurably] and [Client.Batch] wait for your function before they write the key. They
// wait until it returns, or until it has left its connection idle for a quarter of a second. To
// call these methods from inside your function, pass them the context that your function received.
// They then don't wait.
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

// Batch sends several requests, which must all have the same opcode, and returns the answers in the
// same order. It sends each request to the node that is active for its key, and sets the request's
// VBucket field. If Batch returns an error, nothing was sent.
//
// This is much cheaper than sending the requests one by one, but nothing is retried, so check each
// answer. It may be NOT_MY_VBUCKET, or SYNC_WRITE_IN_PROGRESS if another client is writing the key
// durably. It is nil if the request got no answer.
//
// Only requests for the same key are sure to be executed in order. If an earlier write to a key is
// still in doubt, as [Client] describes, the requests for that key wait, but they don't hold up the
// other requests.
//
// Durable writes are not pipelined: a connection only carries one at a time. Writes to different
// vbuckets may use several connections in parallel. If a durable write gets no answer, the writes
// that would have followed it on its connection are not sent.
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
