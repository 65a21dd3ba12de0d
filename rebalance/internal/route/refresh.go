package route

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// fetchTimeout is how long to wait for a node's map before asking another node. The connection
	// attempt to the first node continues in the background.
	fetchTimeout = 2 * time.Second
	// pollInterval is how often the client asks for the map. Couchbase's SDKs use the same
	// interval.
	pollInterval = 2500 * time.Millisecond
)

// Map returns the newest map that the client has seen. If the client has no map yet and every seed
// fails permanently, as with a wrong password, Map fails at once. It also fails at once if the
// seeds have different buckets of that name.
func (c *Client) Map(ctx context.Context) (*Map, error) {
	if m, err := c.latest(); m != nil || err != nil {
		return m, err
	}
	if len(c.opts.Seeds) == 0 {
		return nil, errors.New("kvclient: Options.Seeds is empty")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.Timeout, c.errTimeout)
	defer cancel()
	var backoff timing.Backoff
	var last error
	for ; ctx.Err() == nil; backoff.Wait(ctx) {
		failed, hopeless, err := c.bootstrap(ctx)
		if err != nil {
			return nil, err
		}
		if m, err := c.latest(); m != nil || err != nil {
			return m, err
		}
		for _, err := range failed {
			if last == nil || explainsBetter(err, last) {
				last = err
			}
		}
		if hopeless {
			return nil, hideNotFound(last)
		}
	}
	return nil, gaveUp(ctx, fmt.Sprintf("the map of bucket %q", c.opts.Bucket), last)
}

// explainsBetter reports whether err tells the user more than an earlier error does. A node's
// answer says more than a failure to dial, and a failure to dial says more than a timeout.
func explainsBetter(err, earlier error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	var failed *kv.ConnectError
	dial := errors.As(err, &failed) && failed.Step == kv.StepDial
	return !dial || errors.Is(earlier, context.DeadlineExceeded)
}

// latest returns the client's current map, or nil, without asking any node. It returns an error if
// the client is closed, or if its polling has crashed.
func (c *Client) latest() (*Map, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	return c.newest, c.crash
}

// pollingEnded is called when the polling goroutine has ended. If it has crashed, all further
// operations fail, because the client could miss a failover.
func (c *Client) pollingEnded(crash error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.crash = crash
}

// hasNewer reports whether the client has replaced the map old. If old is nil, it reports whether
// the client has any map.
func (c *Client) hasNewer(old *Map) bool {
	m, _ := c.latest() // a closed client has no map
	return m != nil && m != old
}

// candidateNodes returns the addresses of the nodes that may have a newer map than m. It includes
// the seeds, because all the nodes in an old map may have left the cluster.
func (c *Client) candidateNodes(m *Map) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(m.Addrs(), c.opts.Seeds...))))
}

// anyNode picks a random node to ask for a newer map than m.
func (c *Client) anyNode(m *Map) string {
	addrs := c.candidateNodes(m)
	return addrs[rand.IntN(len(addrs))]
}

// refresh tries to replace an outdated map by asking the node at addr. It skips the request if
// another goroutine has replaced the map meanwhile. It reports whether the client now has a newer
// map than the given one. It returns no error, because its callers retry their own request anyway.
func (c *Client) refresh(ctx context.Context, old *Map, addr string) bool {
	asking, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	_ = c.Attempt(asking, nil, addr, func(ctx context.Context, node *kv.Client) error {
		select {
		case c.fetching <- struct{}{}:
			defer func() { <-c.fetching }()
		case <-ctx.Done():
			// ctx has ended while another goroutine was fetching a map, so the node was never
			// asked. Return nil, because an error would wrongly suggest that the connection has
			// failed.
			return nil
		}
		if c.hasNewer(old) {
			return nil
		}
		raw, err := node.ClusterConfig(ctx)
		if err != nil {
			return err
		}
		return c.adopt(raw, addr)
	})
	c.resolveDispute(ctx)
	return c.hasNewer(old)
}

// adopt parses a map that the node at addr has sent, and makes it the client's map if it is newer
// than the current one.
//
// It never adopts the map of an unrelated bucket with the same name, such as one in another
// cluster: see [Map.isRelated]. But if that map comes from a node in the client's current map, the
// bucket may really have been replaced. adopt then sets c.disputed, so that [Client.resolveDispute]
// checks with the other nodes.
func (c *Client) adopt(raw []byte, addr string) error {
	c.mu.Lock()
	same, before := bytes.Equal(raw, c.raw), c.newest
	c.mu.Unlock()
	switch {
	case len(raw) == 0:
		return ErrNoMap
	case same:
		return nil
	}
	m, err := c.opts.parse(raw, addr, before)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.newest == nil && !c.closed {
		c.polling.Start(c.poll, c.pollingEnded)
	}
	switch {
	case c.newest != nil && !m.isRelated(c.newest):
		c.disputed = c.disputed || slices.Contains(c.newest.addrs, addr)
	case m.NewerThan(c.newest):
		c.setMap(m, raw)
	}
	return nil
}

// setMap replaces the client's map. It wakes the writes that are queued in [Client.await], because
// their vbuckets may have moved to other nodes. The caller must hold c.mu.
func (c *Client) setMap(m *Map, raw []byte) {
	if c.newest != nil {
		close(c.newest.replaced)
	}
	m.replaced = make(chan struct{})
	c.newest, c.raw = m, raw
}

// poll fetches the map periodically, until the client is closed. It wouldn't be enough to fetch the
// map when a request fails: a node that is only cut off from the manager goes on accepting writes
// after it was failed over. Such a node also has an outdated map, so each round asks two nodes.
func (c *Client) poll() error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for round := rand.IntN(1 << 16); ; round += 2 {
		select {
		case <-ticker.C:
			c.closeIdleLanes()
		case <-c.closing:
			return nil
		}
		m, err := c.latest()
		if err != nil {
			return nil
		}
		addrs := c.candidateNodes(m)
		c.ask(context.Background(), slices.Compact([]string{addrs[round%len(addrs)], addrs[(round+1)%len(addrs)]}))
		c.resolveDispute(context.Background())
	}
}

// Newest is like [Client.Map], but it first asks every node that the client knows of. Asking one
// node isn't enough, because that node may not know that it was failed over.
func (c *Client) Newest(ctx context.Context) (*Map, error) {
	m, err := c.Map(ctx)
	if err != nil {
		return nil, err
	}
	c.ask(ctx, c.candidateNodes(m))
	c.resolveDispute(ctx)
	return c.Map(ctx)
}

// ask fetches the maps of the nodes at addrs concurrently, and returns one result for each node. It
// passes each map to [Client.adopt] as soon as the map arrives. So if a node has frozen and was
// failed over, the client can use the new map from another node without waiting for the frozen one.
func (c *Client) ask(ctx context.Context, addrs []string) []mapAnswer {
	return c.survey(ctx, fetchTimeout, addrs, c.adoptAnswer)
}

// adoptAnswer passes the map that a node has sent, if any, to [Client.adopt]. The error can be
// ignored: adopt only fails if the map is missing or malformed, and a.err already reports that.
func (c *Client) adoptAnswer(a mapAnswer) { _ = c.adopt(a.raw, a.addr) }

// mapAnswer is the result of asking the node at addr for its map. Either err is set, or m is the
// map and raw its text.
type mapAnswer struct {
	addr string
	raw  []byte
	m    *Map
	err  error
}

// survey asks the nodes at addrs for their maps concurrently. It calls arrived as soon as each
// answer comes in, possibly from several goroutines at once.
func (c *Client) survey(ctx context.Context, timeout time.Duration, addrs []string, arrived func(mapAnswer)) []mapAnswer {
	answers := make([]mapAnswer, len(addrs))
	c.mu.Lock()
	before, known := c.newest, c.raw
	c.mu.Unlock()
	var round task.Group
	for i, addr := range addrs {
		round.Go(func() {
			ctx, cancel := context.WithTimeoutCause(ctx, timeout,
				fmt.Errorf("%s has not answered within %v: %w", addr, timeout, context.DeadlineExceeded))
			defer cancel()
			a := mapAnswer{addr: addr}
			a.err = c.Attempt(ctx, nil, addr, func(ctx context.Context, node *kv.Client) (err error) {
				a.raw, err = node.ClusterConfig(ctx)
				return err
			})
			var unanswered *UnansweredError
			switch {
			case errors.As(a.err, &unanswered):
				a.err = unanswered.Err
			case a.err != nil:
			case len(a.raw) == 0:
				a.err = ErrNoMap
			case bytes.Equal(a.raw, known):
				a.m = before
			default:
				a.m, a.err = c.opts.parse(a.raw, addr, before)
			}
			answers[i] = a
			arrived(a)
		})
	}
	round.Wait()
	return answers
}

// Refresh asks any node for its map, unless the client already has a newer one than old. Call it
// when old seems to be out of date.
func (c *Client) Refresh(ctx context.Context, old *Map) {
	if !c.hasNewer(old) {
		c.refresh(ctx, old, c.anyNode(old))
	}
}
