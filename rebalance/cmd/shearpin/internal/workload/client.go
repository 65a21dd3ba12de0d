package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// attemptLimit is how long a request may stay unanswered before its connection is closed.
const attemptLimit = 10 * time.Second

// ClientOptions say how to reach a bucket.
type ClientOptions struct {
	Bucket      string
	Credentials kv.Credentials
	// Seeds are addresses of nodes to bootstrap from; one that answers is enough.
	Seeds []string
	// Dial opens connections; nil means a net.Dialer.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	Log  *slog.Logger
}

// Format shows the bucket, the user and the seeds for every verb, never the password.
func (o ClientOptions) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "client of %q (%v, %v)", o.Bucket, o.Credentials, o.Seeds)
}

// Client reads and writes documents of one bucket, each on the active node of its vbucket. It has one connection per
// node. Safe for concurrent use.
type Client struct {
	opts *ClientOptions // has the password; a pointer, because formatting does not follow it

	// mu guards the fields below. It is never held while waiting for a node.
	mu sync.Mutex
	// config is the newest configuration seen, raw its text; nil before the first.
	config *Config
	raw    []byte
	nodes  map[string]*kv.Session
	closed bool

	// fetching admits one goroutine at a time to fetch a configuration.
	fetching chan struct{}
}

// UnansweredError is a write that was sent but not answered: it may have been executed, may still be, or may be lost.
type UnansweredError struct{ Err error }

func (e *UnansweredError) Error() string { return fmt.Sprintf("write was not answered: %v", e.Err) }

func (e *UnansweredError) Unwrap() error { return e.Err }

// ErrClientClosed is returned by a closed [Client].
var ErrClientClosed = errors.New("client is closed")

// NewClient makes a client that connects on first use.
func NewClient(opts ClientOptions) *Client {
	return &Client{opts: &opts, nodes: make(map[string]*kv.Session), fetching: make(chan struct{}, 1)}
}

// Close closes all connections. Requests in flight fail.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	nodes := c.nodes
	c.nodes = nil
	c.mu.Unlock()
	for _, node := range nodes {
		_ = node.Close() // never fails
	}
}

// Get reads a document, retrying until the active node answers or ctx ends. If there is no such document, the error
// wraps [mcbp.StatusKeyNotFound].
func (c *Client) Get(ctx context.Context, key string) (value []byte, cas uint64, err error) {
	err = c.follow(ctx, key, true, func(ctx context.Context, node *kv.Client, vb uint16) error {
		item, err := node.Get(ctx, vb, key)
		value, cas = item.Value, item.CAS
		return err
	})
	return value, cas, err
}

// Set replaces a document if it has the given CAS; with cas 0 it adds one that must not exist. It retries until the
// active node answers or ctx ends. If the condition does not hold, the error wraps [mcbp.StatusKeyExists] or
// [mcbp.StatusKeyNotFound]. Once a request may have reached a node without being answered, Set fails at once with an
// [*UnansweredError].
func (c *Client) Set(ctx context.Context, key string, value []byte, cas uint64) (newCAS uint64, err error) {
	err = c.follow(ctx, key, false, func(ctx context.Context, node *kv.Client, vb uint16) error {
		var token kv.MutationToken
		var err error
		if cas == 0 {
			token, err = node.Add(ctx, vb, key, value, 0, 0)
		} else {
			token, err = node.Set(ctx, vb, key, value, cas, 0, 0)
		}
		newCAS = token.CAS
		return err
	})
	return newCAS, err
}

// follow runs op on the active node of the key's vbucket, and again on the new one if the map has changed. With repeat,
// an unanswered op is retried.
//
// If the active refuses and no newer map is known, the next attempt goes to the node that the vbucket is moving to. That one may have
// taken over just when the manager was lost, which then can't publish it.
func (c *Client) follow(ctx context.Context, key string, repeat bool, op func(context.Context, *kv.Client, uint16) error) error {
	var wait backoff
	var last error
	forward := false
	for {
		if ctx.Err() != nil {
			return gaveUp(ctx, key, last)
		}
		config, err := c.current(ctx)
		if err != nil {
			return err
		}
		vb := VBucketOf(key, config.VBuckets())
		addr, ok := config.Active(vb)
		if next, moving := config.Next(vb); moving && forward {
			addr, ok = next, true
		}
		mayForward := !forward
		forward = false
		if !ok {
			last = fmt.Errorf("vbucket %d has no active", vb)
			c.refresh(ctx, config, c.anyNode(config))
			wait.pause(ctx)
			continue
		}
		node, session, err := c.connect(ctx, addr)
		if errors.Is(err, ErrClientClosed) {
			return err
		}
		if err != nil {
			last = err
			c.refresh(ctx, config, c.anyNode(config))
			wait.pause(ctx)
			continue
		}

		attempt, cancel := context.WithTimeout(ctx, attemptLimit)
		err = op(attempt, node, vb)
		silent := attempt.Err() != nil && ctx.Err() == nil
		cancel()
		var status *kv.StatusError
		switch {
		case err == nil:
			return nil
		case !errors.As(err, &status):
			if silent {
				session.Reset()
			}
			if !repeat {
				return &UnansweredError{Err: err}
			}
			if last == nil || ctx.Err() == nil { // an attempt that was cut off had no answer
				last = err
			}
		case errors.Is(err, mcbp.StatusNotMyVBucket):
			last = err
			if c.newerThan(config, status.Config, addr) || c.refreshFrom(ctx, config, addr, node) {
				continue
			}
			c.refresh(ctx, config, c.anyNode(config))
			forward = mayForward && !c.newerThan(config, nil, addr)
		case temporary(status.Status):
			last = err
		default:
			return err
		}
		wait.pause(ctx)
	}
}

// gaveUp is the error of a request whose time ran out.
func gaveUp(ctx context.Context, key string, last error) error {
	if last == nil {
		return fmt.Errorf("%s: %w", key, context.Cause(ctx))
	}
	return fmt.Errorf("%s: %w; the last answer: %w", key, context.Cause(ctx), last)
}

// temporary means that the node did not execute the request, but may accept it a little later.
func temporary(s mcbp.Status) bool { return s.Temporary() || s == mcbp.StatusNoBucket }

// connect returns a connection to a node, and its session.
func (c *Client) connect(ctx context.Context, addr string) (*kv.Client, *kv.Session, error) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return nil, nil, ErrClientClosed
	}
	session := c.nodes[addr]
	if session == nil {
		endpoint := kv.Endpoint{Node: addr, Addr: addr, Credentials: c.opts.Credentials, Dial: c.opts.Dial}
		session = kv.NewSession(endpoint, c.opts.Bucket, c.opts.Log)
		c.nodes[addr] = session
	}
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	node, err := session.Client(ctx)
	return node, session, err
}

// current returns the newest configuration; the first one comes from any seed that answers.
func (c *Client) current(ctx context.Context) (*Config, error) {
	var wait backoff
	for at := 0; ; at++ {
		config, closed := c.latest()
		switch {
		case closed:
			return nil, ErrClientClosed
		case config != nil:
			return config, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("first configuration: %w", context.Cause(ctx))
		case len(c.opts.Seeds) == 0:
			return nil, errors.New("first configuration: no node to ask")
		}
		c.refresh(ctx, nil, c.opts.Seeds[at%len(c.opts.Seeds)])
		if config, _ = c.latest(); config == nil {
			wait.pause(ctx)
		}
	}
}

func (c *Client) latest() (config *Config, closed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.config, c.closed
}

// anyNode picks a random node, which may know a newer configuration.
func (c *Client) anyNode(config *Config) string {
	addrs := config.Addrs()
	if len(addrs) == 0 {
		addrs = c.opts.Seeds
	}
	return addrs[rand.IntN(len(addrs))]
}

// refresh asks the node at addr for its configuration, unless there is one newer than old already. Errors are ignored:
// the caller tries again anyway.
func (c *Client) refresh(ctx context.Context, old *Config, addr string) {
	node, _, err := c.connect(ctx, addr)
	if err == nil {
		c.refreshFrom(ctx, old, addr, node)
	}
}

// refreshFrom asks node, which is at addr, and reports whether there is now a configuration newer than old.
func (c *Client) refreshFrom(ctx context.Context, old *Config, addr string, node *kv.Client) bool {
	select {
	case c.fetching <- struct{}{}:
		defer func() { <-c.fetching }()
	case <-ctx.Done():
		return false
	}
	if c.newerThan(old, nil, addr) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	raw, err := node.ClusterConfig(ctx)
	if err != nil {
		return false
	}
	return c.newerThan(old, raw, addr)
}

// newerThan adopts raw, sent by the node at addr, and reports whether there is now a configuration newer than old.
func (c *Client) newerThan(old *Config, raw []byte, addr string) bool {
	if len(raw) > 0 {
		c.adopt(raw, addr)
	}
	config, _ := c.latest()
	return config != nil && config.NewerThan(old)
}

// adopt stores a configuration, sent by the node at addr, if it is newer. One that cannot be parsed is ignored; some
// node will be asked again.
func (c *Client) adopt(raw []byte, addr string) {
	c.mu.Lock()
	same := bytes.Equal(raw, c.raw)
	c.mu.Unlock()
	if same {
		return
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return
	}
	config, err := ParseConfig(raw, host)
	if err != nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if config.NewerThan(c.config) {
		c.config, c.raw = config, raw
	}
}
