package route

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Send sends requests, which must all have the same command, each to the copy at position in its
// vbucket's chain in m: 0 is the active, 1 the first replica. The answers are in the order of
// requests. Nothing is retried: an answer may be NOT_MY_VBUCKET, or it may be nil, in which case
// the error gives the reason.
func (c *Client) Send(ctx context.Context, m *Map, position int, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	return m.Scatter(position, requests, func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
		return c.sendTo(ctx, Read, m, addr, batch)
	})
}

// Batch is like [Client.Send] to the actives, for requests that may write. Those whose keys are in
// doubt follow later, by the newest map.
func (c *Client) Batch(ctx context.Context, m *Map, requests []mcbp.Packet) []mcbp.Frame {
	answers, left := make([]mcbp.Frame, len(requests)), make([]int, len(requests))
	for i := range left {
		left[i] = i
	}
	for len(left) > 0 && ctx.Err() == nil {
		free, later, settled := c.splitByDoubt(m, requests, left)
		if len(free) == 0 {
			_ = c.await(ctx, m, settled) // both of its errors are checked below
		}
		received, _ := m.Scatter(0, pick(requests, free), func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
			return c.sendSpread(ctx, m, addr, batch)
		})
		place(answers, free, received)
		newest, err := c.latest()
		if err != nil || newest.identity() != m.identity() {
			break
		}
		m, left = newest, later
	}
	return answers
}

// splitByDoubt divides indexes of requests. Those for one key stay together, and in order.
func (c *Client) splitByDoubt(m *Map, requests []mcbp.Packet, indexes []int) (free, later []int, settled <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, i := range indexes {
		if addr, _ := m.Active(requests[i].VBucket); requests[i].Opcode != mcbp.OpGet && c.isInDoubt(addr, string(requests[i].Key)) {
			later = append(later, i)
		} else {
			free = append(free, i)
		}
	}
	return free, later, c.settled
}

func pick(requests []mcbp.Packet, indexes []int) []mcbp.Packet {
	picked := make([]mcbp.Packet, len(indexes))
	for i, index := range indexes {
		picked[i] = requests[index]
	}
	return picked
}

// place stores the answers to the requests at indexes. received may be empty.
func place(answers []mcbp.Frame, indexes []int, received []mcbp.Frame) {
	for i, answer := range received {
		answers[indexes[i]] = answer
	}
}

// sendSpread sends a node's batch, over several lanes if it is durable.
func (c *Client) sendSpread(ctx context.Context, m *Map, addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
	groups := m.spread(batch)
	if groups == nil {
		return c.sendTo(ctx, plainBatch, m, addr, batch)
	}
	answers := make([]mcbp.Frame, len(batch))
	var senders task.ErrGroup
	for _, indexes := range groups {
		senders.Go(func() error {
			received, err := c.sendTo(ctx, durableBatch, m, addr, pick(batch, indexes))
			place(answers, indexes, received)
			return err
		})
	}
	return answers, senders.Wait()
}

func (c *Client) sendTo(ctx context.Context, kind Kind, m *Map, addr string, batch []mcbp.Packet) (answers []mcbp.Frame, err error) {
	w := &call{kind: kind, routed: m, addr: addr, vb: batch[0].VBucket}
	if kind != Read && batch[0].Opcode != mcbp.OpGet {
		for i := range batch {
			w.keys = append(w.keys, string(batch[i].Key))
		}
	}
	send := func(ctx context.Context, node *kv.Client) (err error) {
		answers, err = node.DoAll(ctx, batch)
		return err
	}
	if err = c.attempt(ctx, w, send); errors.Is(err, errNewMap) { // a new connection stops for that, but most vbuckets haven't moved
		err = c.attempt(ctx, w, send)
	}
	for _, answer := range answers {
		if answer.Status() == mcbp.StatusNotMyVBucket {
			_ = c.adopt(answer.Value(), addr) // the answer may have no map
		}
	}
	return answers, err
}

// Scatter is [Client.Send] over the caller's own connections: it calls send for one node after
// another, with that node's requests.
func (m *Map) Scatter(
	position int, requests []mcbp.Packet, send func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error),
) (answers []mcbp.Frame, err error) {
	indexes := map[string][]int{}
	for i, request := range requests {
		if addr, ok := m.at(m.chains, request.VBucket, position); ok {
			indexes[addr] = append(indexes[addr], i)
		} else if position == 0 {
			err = fmt.Errorf("vbucket %d has no active", request.VBucket)
		} else {
			err = fmt.Errorf("vbucket %d has no replica %d", request.VBucket, position)
		}
	}
	answers = make([]mcbp.Frame, len(requests))
	for _, addr := range slices.Sorted(maps.Keys(indexes)) {
		received, failed := send(addr, pick(requests, indexes[addr]))
		place(answers, indexes[addr], received)
		err = cmp.Or(failed, err)
	}
	return answers, err
}
