package route

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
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
	// attemptTimeout is how long a read waits for its reply. For a write, it is how long the
	// write's connection may go without any reply at all.
	attemptTimeout = 10 * time.Second
	// defaultTimeout is the default for [Options].Timeout. It leaves time for a few attempts, even
	// if each runs into attemptTimeout.
	defaultTimeout = 30 * time.Second
	// maxKey is the maximum key length that KV engines accept, in bytes.
	maxKey = 250
)

// Options has the same fields as kvclient.Options, which documents them and is converted to this
// type.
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

// Format prints the bucket, the user and the seeds, whatever the verb. It never prints the
// password.
func (o Options) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "client of %q (%v, %v)", o.Bucket, o.Credentials, o.Seeds)
}

// Client keeps the map of a bucket, and connections to its nodes. It is safe for concurrent use.
type Client struct {
	// opts contains the password. It is a pointer so that printing a Client doesn't reveal the
	// password: for a pointer inside a struct, package fmt only prints the address.
	opts *Options
	// errTimeout is the error of an operation that has timed out.
	errTimeout error
	// features are the features to negotiate on each connection; nil means the defaults
	// of package kv.
	features []mcbp.Feature
	// awaitsAdmission is set by [Client.AwaitAdmission].
	awaitsAdmission bool

	// mu guards the fields below. No goroutine holds mu while it waits for a node.
	mu sync.Mutex
	// newest is the map that routes new requests, and raw is its unparsed text. Both are nil until
	// the first map arrives.
	//
	// Normally the map is only replaced by a later version. The exception is when the nodes agree
	// that they now have a different bucket of the same name: see [Client.resolveDispute].
	newest *Map
	raw    []byte
	// sessions has every session that was created, so that Close can close them. Each is either in
	// shared, or belongs to a lane.
	sessions []*session
	// shared has the session for reads from each node, by address.
	shared map[string]*session
	// nodes holds the state of the writes to each node, by address: the locks on keys, and the
	// connections for writes. Entries are never removed.
	nodes map[string]*nodeWrites
	// closed is set by Close. From then on the client opens no new connections, and an unanswered
	// write no longer holds back later writes to its key.
	closed bool
	// crash is set if the goroutine that polls for maps has panicked. All further operations then
	// fail with this error.
	crash error
	// disputed means that one of the nodes in the client's map has sent the map of a different
	// bucket with the same name. [Client.resolveDispute] has yet to ask the other nodes which
	// bucket they have.
	disputed bool
	// nextSurvey is the earliest time at which [Client.resolveDispute] may again ask all nodes
	// which bucket they have.
	nextSurvey time.Time

	// fetching is a semaphore that lets one goroutine at a time fetch a map.
	fetching chan struct{}
	// closing is closed by Close. That ends the polling for maps, and all waits for locks.
	closing chan struct{}
	// polling runs the goroutine that fetches the map periodically. That goroutine is started when
	// the first map arrives.
	polling task.Group
	// doubtWatchers runs a goroutine for each call that has returned with unanswered writes. The
	// goroutine releases the lock on the call's keys once the answers have arrived, or the
	// connection has ended.
	doubtWatchers task.Group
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

// CheckKey returns an error that wraps [ErrBadKey] unless engines accept a key of this length.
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
		shared: map[string]*session{}, nodes: map[string]*nodeWrites{},
		fetching: make(chan struct{}, 1), closing: make(chan struct{}),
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
	c.doubtWatchers.Wait()
}

// Follow runs op on the node that is active for key's vbucket. It retries op until the client's
// timeout, as long as the failure may be temporary and no write can have been executed: for example
// if the node can't be reached, or answers that the vbucket has moved. A [Read] is also retried if
// it got no answer.
//
// If the active answers NOT_MY_VBUCKET and no node has a newer map, the next attempt goes to the
// node that the vbucket is moving to. That node may have taken over just before the manager was
// lost, so that the new map was never published.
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
		forward := refused && m.next(vb) != ""
		if forward {
			addr, ok = m.next(vb), true
		}
		refused = false
		if ok {
			w := &call{group: m.groupOf(kind, vb, forward), routed: m, addr: addr, keys: []string{key}}
			err = c.attempt(ctx, w, func(ctx context.Context, node *kv.Client) error { return op(ctx, node, vb) })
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
		// Remember the error for the final message. But if ctx has ended before the node answered
		// this attempt, keep the error of an earlier attempt, which says more about the cause than
		// a timeout does.
		if last == nil || ctx.Err() == nil || status != nil {
			last = err
		}
		backoff.Wait(ctx)
	}
	return gaveUp(ctx, fmt.Sprintf("document %q", key), last)
}

// gaveUp returns the error for an operation whose context has ended. The argument what names the
// operation's subject, and the argument last is the error of its last attempt, if any.
func gaveUp(ctx context.Context, what string, last error) error {
	if last == nil || errors.Is(last, context.Cause(ctx)) {
		return fmt.Errorf("%s: %w", what, context.Cause(ctx))
	}
	return fmt.Errorf("%s: %w; the last answer: %w", what, context.Cause(ctx), hideNotFound(last))
}

// Attempt runs op once, on the connection that is shared by all reads from the node at addr. If op
// fails without an answer from the node, the error is an *[UnansweredError].
//
// The argument routed is the map in which addr was found. op only runs if the node has the same
// bucket that this map describes. Pass nil to skip that check.
func (c *Client) Attempt(ctx context.Context, routed *Map, addr string, op func(context.Context, *kv.Client) error) error {
	session, err := c.session(addr)
	if err != nil {
		return err
	}
	node, isSilent, err := c.connect(ctx, session, routed, addr)
	if err == nil {
		asking, cancel := context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
		if err = op(asking, node); err == nil || errors.As(err, new(*kv.StatusError)) {
			return err
		}
		err, isSilent = &UnansweredError{Err: err}, asking.Err() != nil
	}
	if isSilent && ctx.Err() == nil {
		session.Reset()
	}
	return err
}

// connect returns a session's connection, and logs in if necessary. Unless the map is nil, it also
// calls [Client.checkBucket].
//
// The boolean result is true if that check has timed out, which suggests that the connection is
// dead.
func (c *Client) connect(ctx context.Context, session *session, routed *Map, addr string) (node *kv.Client, isSilent bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if node, err = session.Client(ctx); err != nil || routed == nil {
		return node, false, err
	}
	err = c.checkBucket(ctx, session, node, addr, routed)
	return node, ctx.Err() != nil, err
}

// checkBucket returns an error unless a connection is bound to the same bucket as the given map, by
// which the caller has routed its requests.
//
// The bucket may have been deleted, and created again with a different number of vbuckets. Requests
// that were routed by the old map would then put their keys into the wrong vbuckets, and the node
// wouldn't object.
//
// checkBucket finds out by asking the node for its map. Once a connection has passed the check, it
// doesn't ask again.
func (c *Client) checkBucket(ctx context.Context, session *session, node *kv.Client, addr string, routed *Map) error {
	if known := session.checked.Load(); known != nil && known.conn == node && known.bucket == routed.identity() {
		return nil
	}
	if err := c.negotiate(ctx, node); err != nil {
		return err
	}
	if err := c.checkAdmission(ctx, session, node, addr); err != nil {
		return err
	}
	asked := time.Now()
	raw, err := node.ClusterConfig(ctx)
	if errors.As(err, new(*kv.StatusError)) || (err == nil && len(raw) == 0) {
		// Don't wrap the status, because the caller would mistake it for the answer to its own
		// request.
		return fmt.Errorf("%s: %w", addr, ErrNoMap)
	}
	if err != nil {
		return err
	}
	own, err := c.opts.parse(raw, addr, routed)
	if err != nil {
		return fmt.Errorf("%s: %w", addr, err)
	}
	session.checked.Store(&checkedConnection{node, own.identity(), time.Since(asked)})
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

// negotiate asks the node to enable the features in c.features. A missing feature is usually no
// error here, because the node will refuse the requests that need it. The exception is collections:
// a node without that feature would mistake a collection's ID for part of the key.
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
