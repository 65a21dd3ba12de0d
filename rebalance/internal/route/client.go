// Package route sends requests to the nodes that have a bucket's vbuckets. It follows the map that
// the nodes publish, so it needs no manager. Package kvclient and backups are built on it.
package route

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/resolve"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// attemptLimit is how long a read may stay unanswered, or a busy lane silent, before the
	// connection is closed.
	attemptLimit = 10 * time.Second
	// durableLimit is longer than the 30 s after which an engine gives up on a durable write.
	durableLimit = 40 * time.Second
	// defaultTimeout is long enough for a few attempts that each run into attemptLimit.
	defaultTimeout = 30 * time.Second
	// maxKey is the maximum key length that KV engines accept, in bytes.
	maxKey = 250
)

// Options are documented in package kvclient, whose Options are converted to these.
type Options struct {
	Bucket         string
	Seeds          []string
	Credentials    kv.Credentials
	TLS            *tls.Config
	Mechanisms     []kv.Mechanism
	AllowPlainAuth bool
	Dial           func(ctx context.Context, network, addr string) (net.Conn, error)
	Timeout        time.Duration
	Log            *slog.Logger
}

// Format shows the bucket, the user and the seeds for every verb, never the password.
func (o Options) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "client of %q (%v, %v)", o.Bucket, o.Credentials, o.Seeds)
}

// Client keeps connections to the nodes of a bucket. Safe for concurrent use.
type Client struct {
	opts *Options // has the password; a pointer, because formatting does not follow it
	// errTimeout is the error of an operation that has timed out.
	errTimeout error
	// features are the features to negotiate on each connection; nil means the defaults
	// of package kv.
	features []mcbp.Feature

	// mu guards the fields below. It is never held while waiting for a node.
	mu sync.Mutex
	// newest is the newest map seen, and raw is its unparsed text. Both are nil until
	// the first map arrives.
	newest *Map
	raw    []byte
	// sessions are all that were created. Each is in shared, or belongs to a lane.
	sessions []*session
	shared   map[string]*session
	lanes    map[string]*lanes
	closed   bool
	// crash is the panic that has ended the polling for maps, if any.
	crash error
	// disputed means that one of the map's nodes has sent the map of a different bucket. nextSurvey
	// is the earliest time at which all nodes may be asked to resolve the dispute.
	disputed   bool
	nextSurvey time.Time

	// fetching is a semaphore that lets one goroutine at a time fetch a map.
	fetching chan struct{}
	// closing stops the polling for maps, which begins once the first map has arrived.
	closing chan struct{}
	polling task.Group
	// draining has a goroutine for each lane with abandoned writes.
	draining task.Group
}

// errNewMap means that a request was not sent, because the map that routed it is outdated.
var errNewMap = errors.New("the map has changed")

// UnansweredError means that a write was sent but not answered. The write may have been executed,
// may be executed later, or may be lost.
type UnansweredError struct{ Err error }

func (e *UnansweredError) Error() string { return fmt.Sprintf("write was not answered: %v", e.Err) }

func (e *UnansweredError) Unwrap() error { return e.Err }

// ErrClosed is returned by a closed [Client].
var ErrClosed = errors.New("client is closed")

// ErrBadKey means that a key is empty or too long.
var ErrBadKey = fmt.Errorf("a key must be 1 to %d bytes long", maxKey)

// CheckKey checks the length of a key.
func CheckKey(length int) error {
	if length < 1 || length > maxKey {
		return fmt.Errorf("%w, not %d", ErrBadKey, length)
	}
	return nil
}

// New returns a client that connects on first use. From then on it fetches the map every 2.5 s,
// until [Client.Close]. If features are given, they replace the ones that package kv negotiates by
// default.
func New(o Options, features ...mcbp.Feature) *Client {
	o.Seeds = slices.Clone(o.Seeds)
	o.Mechanisms = slices.Clone(o.Mechanisms)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	o.Dial = resolve.New(o.Dial, nil).Dial
	return &Client{
		opts: &o, features: features, errTimeout: fmt.Errorf("%w after %v", context.DeadlineExceeded, o.Timeout),
		shared: map[string]*session{}, lanes: map[string]*lanes{}, fetching: make(chan struct{}, 1), closing: make(chan struct{}),
	}
}

// Close closes all connections. Requests in flight fail.
func (c *Client) Close() {
	c.mu.Lock()
	if !c.closed {
		close(c.closing)
	}
	c.closed = true
	sessions := c.sessions
	c.sessions = nil
	c.mu.Unlock()
	for _, session := range sessions {
		_ = session.Close() // never fails
	}
	c.polling.Wait()
	c.draining.Wait()
}

// Follow runs op on the active node of key's vbucket, and runs it again on the new active if the
// map has changed. A [Read] that got no answer is retried too.
//
// If the active refuses and no newer map is known, the next attempt goes to the node that the
// vbucket is moving to. That node may have taken over just before the manager was lost, so that the
// new map was never published.
func (c *Client) Follow(ctx context.Context, key string, kind Kind, op func(context.Context, *kv.Client, uint16) error) error {
	if err := CheckKey(len(key)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.Timeout, c.errTimeout)
	defer cancel()
	var backoff timing.Backoff
	var last error
	for refused := false; ctx.Err() == nil; {
		m, err := c.Map(ctx)
		if err != nil {
			return err
		}
		vb := m.VBucketOf(key)
		addr, ok := m.Active(vb)
		next, moving := m.next(vb)
		forward := refused && moving
		if forward {
			addr, ok = next, true
		}
		refused = false
		if ok {
			err = c.attemptAs(ctx, kind, m, addr, []string{key}, func(ctx context.Context, node *kv.Client, _ []string) error {
				return op(ctx, node, vb)
			})
		} else {
			err = fmt.Errorf("vbucket %d has no active", vb)
		}
		var status *kv.StatusError
		var unanswered *UnansweredError
		switch {
		case err == nil, errors.Is(err, ErrClosed), errors.As(err, &unanswered) && kind != Read:
			return err
		case errors.Is(err, errNewMap):
			continue
		case unanswered != nil:
			err = unanswered.Err
		case errors.As(err, new(*kv.ConnectError)), !errors.As(err, &status):
			c.refresh(ctx, m, c.anyNode(m))
		case status.Status == mcbp.StatusNotMyVBucket:
			_ = c.adopt(status.Config, addr) // the answer may have no map
			if c.hasNewer(m) || c.refresh(ctx, m, addr) || c.refresh(ctx, m, c.anyNode(m)) {
				last = err
				continue
			}
			refused = !forward
		case !status.Status.Temporary() && status.Status != mcbp.StatusNoBucket:
			return err
		}
		if last == nil || ctx.Err() == nil || status != nil { // prefer an earlier error to that of an attempt that timed out
			last = err
		}
		backoff.Wait(ctx)
	}
	return gaveUp(ctx, fmt.Sprintf("document %q", key), last)
}

// gaveUp is the error of an operation whose time ran out.
func gaveUp(ctx context.Context, what string, last error) error {
	if last == nil || errors.Is(last, context.Cause(ctx)) {
		return fmt.Errorf("%s: %w", what, context.Cause(ctx))
	}
	return fmt.Errorf("%s: %w; the last answer: %w", what, context.Cause(ctx), hideNotFound(last))
}

// Attempt runs op on the shared connection to the node at addr. If op fails without an answer, the
// error is an *[UnansweredError]. routed is the map from which addr was chosen, or nil. If routed
// is not nil, op only runs if the node has the same bucket that routed describes.
func (c *Client) Attempt(ctx context.Context, routed *Map, addr string, op func(context.Context, *kv.Client) error) error {
	session, err := c.session(addr)
	if err != nil {
		return err
	}
	return c.attemptOn(ctx, session, routed, addr, op)
}

func (c *Client) attemptOn(
	ctx context.Context, session *session, routed *Map, addr string, op func(context.Context, *kv.Client) error,
) error {
	resetIfSilent := func(limited context.Context) {
		if limited.Err() != nil && ctx.Err() == nil {
			session.Reset()
		}
	}
	connecting, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	node, err := session.connect(connecting)
	if err != nil {
		return err
	}
	if routed != nil {
		if err := c.checkBucket(connecting, session, node, addr, routed); err != nil {
			resetIfSilent(connecting)
			return err
		}
	}
	asking, cancel := c.limit(ctx, session, node)
	defer cancel()
	if err = op(asking, node); err == nil || errors.As(err, new(*kv.StatusError)) {
		return err
	}
	resetIfSilent(asking)
	return &UnansweredError{Err: err}
}

// checkBucket returns an error unless the connection is bound to the bucket that routed describes.
// If a bucket was deleted and recreated, this may be the only sign that its keys now belong to
// other vbuckets. The node is asked only once per connection, unless its bucket doesn't match.
func (c *Client) checkBucket(ctx context.Context, session *session, node *kv.Client, addr string, routed *Map) error {
	if known := session.checked.Load(); known != nil && *known == (checkedConnection{node, routed.identity()}) {
		return nil
	}
	if err := c.negotiate(ctx, node); err != nil {
		return err
	}
	raw, err := node.ClusterConfig(ctx)
	if errors.As(err, new(*kv.StatusError)) || (err == nil && len(raw) == 0) {
		// don't wrap the status, which the caller would mistake for the answer to its own request
		return fmt.Errorf("%s: %w", addr, ErrNoMap)
	}
	if err != nil {
		return err
	}
	own, err := c.opts.parse(raw, addr, routed)
	if err != nil {
		return fmt.Errorf("%s: %w", addr, err)
	}
	session.checked.Store(&checkedConnection{node, own.identity()})
	_ = c.adopt(raw, addr) // can't fail: the map has just been parsed
	c.resolveDispute(ctx)
	switch {
	case c.hasNewer(routed):
		return errNewMap
	case own.identity() != routed.identity():
		return fmt.Errorf("%s has another bucket named %q", addr, c.opts.Bucket)
	}
	return nil
}

// negotiate requests the client's features from node. A node that lacks a feature refuses the
// requests that need it. The exception is collections: a node without that feature would mistake a
// collection id for part of the key.
func (c *Client) negotiate(ctx context.Context, node *kv.Client) error {
	if c.features == nil {
		return nil
	}
	answer, err := node.Do(ctx, &mcbp.Packet{
		Opcode: mcbp.OpHello, Key: []byte("shearpin:client"), Value: mcbp.AppendFeatures(nil, c.features),
	})
	if err != nil {
		return err
	}
	granted, _ := mcbp.ParseFeatures(answer.Value()) // a malformed answer grants nothing
	if slices.Contains(c.features, mcbp.FeatureCollections) && !slices.Contains(granted, mcbp.FeatureCollections) {
		return &kv.FeatureError{Missing: []mcbp.Feature{mcbp.FeatureCollections}}
	}
	return nil
}

// Endpoint returns the settings for connecting to addr, for callers that open their own
// connections.
func (c *Client) Endpoint(addr string) kv.Endpoint {
	o := c.opts
	return kv.Endpoint{
		Node: addr, Addr: addr, Credentials: o.Credentials, TLS: o.TLS,
		Mechanisms: o.Mechanisms, AllowPlainAuth: o.AllowPlainAuth, Dial: o.Dial,
	}
}

// Send sends requests, which must all have the same command, each to the copy at position in its
// vbucket's chain in m: 0 is the active, 1 the first replica. The answers are in the order of
// requests. Nothing is retried: an answer may be NOT_MY_VBUCKET, or it may be nil, in which case
// the error gives the reason.
func (c *Client) Send(ctx context.Context, m *Map, position int, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	return c.sendAll(ctx, Read, m, position, requests)
}

// SendAs is like [Client.Send], over the connections for the given kind of requests. Those that
// may have to wait for an earlier write are sent last, so that they don't hold up the others.
func (c *Client) SendAs(ctx context.Context, kind Kind, m *Map, position int, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	if kind == Write && len(requests) > 0 && m.firstWaiting(requests) < 0 {
		kind = plainBatch
	}
	free, heldUp := c.splitHeldUp(m, requests)
	if len(heldUp) == 0 {
		return c.sendAll(ctx, kind, m, position, requests)
	}
	answers := make([]mcbp.Frame, len(requests))
	var failed error
	for _, indexes := range [][]int{free, heldUp} {
		received, err := c.sendAll(ctx, kind, m, position, pick(requests, indexes))
		for i, index := range indexes {
			answers[index] = received[i]
		}
		failed = cmp.Or(err, failed)
	}
	return answers, failed
}

func pick(requests []mcbp.Packet, indexes []int) []mcbp.Packet {
	picked := make([]mcbp.Packet, len(indexes))
	for i, index := range indexes {
		picked[i] = requests[index]
	}
	return picked
}

func (c *Client) sendAll(ctx context.Context, kind Kind, m *Map, position int, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	return m.Scatter(position, requests, func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
		if kind == Write {
			if groups := m.spread(batch); groups != nil {
				return c.sendInParallel(ctx, m, addr, batch, groups)
			}
		}
		return c.sendTo(ctx, kind, m, addr, batch)
	})
}

// sendInParallel sends each group of a node's batch over a lane of its own.
func (c *Client) sendInParallel(ctx context.Context, m *Map, addr string, batch []mcbp.Packet, groups [][]int) ([]mcbp.Frame, error) {
	answers := make([]mcbp.Frame, len(batch))
	var senders task.ErrGroup
	for _, indexes := range groups {
		senders.Go(func() error {
			received, err := c.sendTo(ctx, durableBatch, m, addr, pick(batch, indexes))
			for i, index := range indexes {
				answers[index] = received[i]
			}
			return err
		})
	}
	return answers, senders.Wait()
}

func (c *Client) sendTo(ctx context.Context, kind Kind, m *Map, addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
	answers := make([]mcbp.Frame, len(batch))
	var err error
	for err == nil && slices.ContainsFunc(answers, func(f mcbp.Frame) bool { return f == nil }) {
		err = c.sendPart(ctx, kind, m, addr, batch, answers)
		if errors.Is(err, errNewMap) { // a new connection stops for that, but most vbuckets haven't moved
			err = c.sendPart(ctx, kind, m, addr, batch, answers)
		}
	}
	for _, answer := range answers {
		if answer != nil && answer.Status() == mcbp.StatusNotMyVBucket {
			_ = c.adopt(answer.Value(), addr) // the answer may have no map
		}
	}
	return answers, err
}

// sendPart sends as many of the requests without an answer as can take one connection, which is
// usually all of them, and fills in their answers.
func (c *Client) sendPart(ctx context.Context, kind Kind, m *Map, addr string, batch []mcbp.Packet, answers []mcbp.Frame) error {
	var keys []string
	if kind != Read && batch[0].Opcode != mcbp.OpGet {
		for i := range batch {
			if answers[i] == nil {
				keys = append(keys, string(batch[i].Key))
			}
		}
	}
	return c.attemptAs(ctx, kind, m, addr, keys, func(ctx context.Context, node *kv.Client, allowed []string) error {
		if keys == nil || len(allowed) == len(batch) {
			received, err := node.DoAll(ctx, batch)
			copy(answers, received)
			return err
		}
		var part []mcbp.Packet
		var indexes []int
		for i := range batch {
			if len(part) < len(allowed) && string(batch[i].Key) == allowed[len(part)] {
				part, indexes = append(part, batch[i]), append(indexes, i)
			}
		}
		received, err := node.DoAll(ctx, part)
		for i, answer := range received {
			answers[indexes[i]] = answer
		}
		return err
	})
}

// Scatter is [Client.Send] over the caller's own connections: it calls send for one node after
// another, with that node's requests.
func (m *Map) Scatter(
	position int, requests []mcbp.Packet, send func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error),
) (answers []mcbp.Frame, err error) {
	batches, indexes := map[string][]mcbp.Packet{}, map[string][]int{}
	for i, request := range requests {
		if addr, ok := m.at(m.chains, request.VBucket, position); ok {
			batches[addr], indexes[addr] = append(batches[addr], request), append(indexes[addr], i)
		} else if position == 0 {
			err = fmt.Errorf("vbucket %d has no active", request.VBucket)
		} else {
			err = fmt.Errorf("vbucket %d has no replica %d", request.VBucket, position)
		}
	}
	answers = make([]mcbp.Frame, len(requests))
	for _, addr := range slices.Sorted(maps.Keys(batches)) {
		received, failed := send(addr, batches[addr])
		for i, answer := range received {
			answers[indexes[addr][i]] = answer
		}
		err = cmp.Or(failed, err)
	}
	return answers, err
}
