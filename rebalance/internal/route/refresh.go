package route

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/backoff"
)

const (
	// fetchLimit is how long a node may take for its map before another one is asked. Connecting to it goes on meanwhile.
	fetchLimit = 2 * time.Second
	// pollInterval is the same as in Couchbase's SDKs.
	pollInterval = 2500 * time.Millisecond
)

// Map returns the newest map that the client has seen. If the client has no map yet and every seed fails permanently, as with a wrong
// password, Map fails at once.
func (c *Client) Map(ctx context.Context) (*Map, error) {
	if m, err := c.latest(); m != nil || err != nil {
		return m, err
	}
	if len(c.opts.Seeds) == 0 {
		return nil, errors.New("kvclient: Options.Seeds is empty")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.opts.Timeout, c.late)
	defer cancel()
	var pauses backoff.Pauses
	var last error
	for ; ctx.Err() == nil; pauses.Wait(ctx) {
		hopeless := true
		for _, seed := range c.opts.Seeds {
			err := c.fetch(ctx, nil, seed)
			if m, err := c.latest(); m != nil || err != nil {
				return m, err
			}
			hopeless = hopeless && errors.As(err, new(*kv.ConnectError)) && !kv.MayReturn(err)
			if ctx.Err() == nil && (last == nil || !isDial(err)) { // an error from a node is more informative than a failure to connect
				last = err
			}
		}
		if hopeless {
			return nil, last
		}
	}
	return nil, gaveUp(ctx, fmt.Sprintf("the map of bucket %q", c.opts.Bucket), last)
}

func isDial(err error) bool {
	var failed *kv.ConnectError
	return errors.As(err, &failed) && failed.Step == kv.StepDial
}

func (c *Client) latest() (*Map, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, ErrClosed
	}
	return c.newest, nil
}

// passed reports whether there is a newer map than old.
func (c *Client) passed(old *Map) bool {
	m, _ := c.latest() // a closed client has no map
	return m != nil && m != old
}

// known lists the nodes that may have a newer map than m. All nodes of an old map may be gone, so the seeds count too.
func (c *Client) known(m *Map) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(m.Addrs(), c.opts.Seeds...))))
}

func (c *Client) anyNode(m *Map) string {
	addrs := c.known(m)
	return addrs[rand.IntN(len(addrs))]
}

// refresh asks a node for its map, and reports whether there is now a newer one than old. If not, the caller tries again anyway.
func (c *Client) refresh(ctx context.Context, old *Map, addr string) bool {
	_ = c.fetch(ctx, old, addr)
	return c.passed(old)
}

// fetch asks a node for its map, unless another goroutine has fetched a newer one than old in the meantime.
func (c *Client) fetch(ctx context.Context, old *Map, addr string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, fetchLimit, fmt.Errorf("%s has not answered within %v", addr, fetchLimit))
	defer cancel()
	err := c.Attempt(ctx, nil, addr, func(ctx context.Context, node *kv.Client) error {
		select {
		case c.fetching <- struct{}{}:
			defer func() { <-c.fetching }()
		case <-ctx.Done():
			return nil // the connection is not to blame
		}
		if c.passed(old) {
			return nil
		}
		return c.readMap(ctx, node, addr)
	})
	if unanswered := (*UnansweredError)(nil); errors.As(err, &unanswered) {
		return unanswered.Err
	}
	return err
}

// adopt keeps the map that the node at addr has sent, if it is newer.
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
		c.polling.Go(c.poll)
	}
	if m.replaces(c.newest, addr) {
		c.newest, c.raw = m, raw
	}
	return nil
}

// poll fetches the map until the client is closed. Errors alone would not reveal every change: a node that only the manager can't reach
// goes on accepting writes after its failover. Each round asks two nodes, because one of them may be that node.
func (c *Client) poll() {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for turn := rand.IntN(1 << 16); ; turn += 2 {
		select {
		case <-ticker.C:
		case <-c.closing:
			return
		}
		m, err := c.latest()
		if err != nil {
			return
		}
		addrs := c.known(m)
		c.ask(context.Background(), slices.Compact([]string{addrs[turn%len(addrs)], addrs[(turn+1)%len(addrs)]}))
	}
}

// Newest is like [Client.Map], but first asks every node that it knows of. A single node may not know that it was failed over.
func (c *Client) Newest(ctx context.Context) (*Map, error) {
	m, err := c.Map(ctx)
	if err != nil {
		return nil, err
	}
	c.ask(ctx, c.known(m))
	return c.Map(ctx)
}

// ask fetches the maps of some nodes at the same time, and ignores those that don't answer.
func (c *Client) ask(ctx context.Context, addrs []string) {
	ctx, cancel := context.WithTimeout(ctx, fetchLimit)
	defer cancel()
	var round sync.WaitGroup
	for _, addr := range addrs {
		round.Go(func() {
			_ = c.Attempt(ctx, nil, addr, func(ctx context.Context, node *kv.Client) error { return c.readMap(ctx, node, addr) })
		})
	}
	round.Wait()
}

// Refresh asks any node for its map, unless the client already has a newer one than old. Call it when old seems to be out of date.
func (c *Client) Refresh(ctx context.Context, old *Map) {
	if !c.passed(old) {
		c.refresh(ctx, old, c.anyNode(old))
	}
}

// readMap asks a node for its map, and keeps the map if it is newer.
func (c *Client) readMap(ctx context.Context, node *kv.Client, addr string) error {
	raw, err := node.ClusterConfig(ctx)
	if err != nil {
		return err
	}
	return c.adopt(raw, addr)
}
