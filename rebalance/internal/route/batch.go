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

// Send sends requests that change nothing, and that all have the same command. Each goes to one
// copy of its vbucket: position 0 is the active in m, 1 the first replica, and so on.
//
// The answers are in the order of requests. Nothing is retried, so an answer may be NOT_MY_VBUCKET.
// If an answer is nil, the error gives the reason.
func (c *Client) Send(ctx context.Context, m *Map, position int, requests []mcbp.Packet) ([]mcbp.Frame, error) {
	return m.Scatter(position, requests, func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error) {
		w := &call{kind: Read, routed: m, addr: addr}
		answers, err := c.sendTo(ctx, w, batch)
		// Nothing was sent, because connecting revealed a newer map. Try the same node again. Most
		// vbuckets haven't moved, and the node answers NOT_MY_VBUCKET for the others.
		if errors.Is(err, errNewMap) {
			return c.sendTo(ctx, w, batch)
		}
		return answers, err
	})
}

// Batch sends requests that may write, each to the active of its vbucket. Like [Client.Send], it
// returns the answers in the order of requests, and never repeats a request. A missing answer is
// nil.
//
// The requests are split into parts, which are sent in parallel. So a request that has to wait for
// its key or for a replica doesn't hold up the other parts. If the map changes while requests are
// still unsent, they are routed by the new map.
func (c *Client) Batch(ctx context.Context, m *Map, requests []mcbp.Packet) []mcbp.Frame {
	return inParallel(requests, c.split(m, requests), func(p part, batch []mcbp.Packet) (answers []mcbp.Frame) {
		size := len(batch)
		if p.kind == DurableWrite || p.behind != nil {
			size = 1
		}
		for next := range slices.Chunk(batch, size) {
			w := &call{group: p.group, routed: m, addr: p.addr, keys: writtenKeys(next), isBatch: true}
			received, err := c.sendTo(ctx, w, next)
			if err == nil {
				if answers = append(answers, received...); p.behind == nil {
					continue
				}
			}
			// The rest of the batch hasn't been sent. Route it again, as a new batch, if one of
			// these has happened:
			//   - The map has changed.
			//   - Another call has started to use one of its keys.
			//   - The lock that it was waiting for, p.behind, has been released.
			newest, _ := c.latest()
			goesOn := err == nil || errors.Is(err, errNewMap) || errors.Is(err, errBusyKey)
			if goesOn && newest != nil && newest.identity() == m.identity() {
				return append(answers, c.Batch(ctx, newest, batch[len(answers):])...)
			}
			break
		}
		return answers
	})
}

// A part identifies a subset of a batch's requests that one goroutine sends. [Client.split]
// computes this struct for each request, and puts requests with equal values together. The
// goroutine pipelines non-durable writes, and sends durable writes one by one.
type part struct {
	group
	addr string
	// The key field is set to the request's document key if another call is writing that document.
	// This puts the request into a separate part, where it can wait without holding up the rest of
	// the batch.
	key string
	// The behind field is set instead of the key field if the request is only blocked by the
	// [keyLock] of an earlier, unanswered batch. All requests that are blocked by that lock can
	// then wait together, instead of in one goroutine per document.
	behind *keyLock
	// sender is the number of the goroutine that sends a durable write, starting at 1. It is 0 for
	// non-durable writes. [Client.split] assigns the vbuckets to these goroutines in turn, so that
	// durable writes go out in parallel.
	sender int
}

// split divides a batch into parts, and returns the indexes of each part's requests. All requests
// for a key are in the same part, so they stay in order. Requests whose vbucket has no active are
// left out.
func (c *Client) split(m *Map, requests []mcbp.Packet) map[part][]int {
	const durableSenders = 16
	isDurable, senders := map[string]bool{}, map[uint16]int{}
	for _, request := range requests {
		if m.isDurable(request) {
			isDurable[string(request.Key)] = true
			senders[request.VBucket] = cmp.Or(senders[request.VBucket], len(senders)%durableSenders+1)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	parts := groupBy(requests, func(request mcbp.Packet) part {
		p := part{kind: PlainWrite, addr: m.at(m.chains, request.VBucket, 0)}
		if isDurable[string(request.Key)] {
			p.group, p.sender = m.groupOf(DurableWrite, request.VBucket, false), senders[request.VBucket]
		}
		if n := c.nodes[p.addr]; n != nil && n.isBusy(string(request.Key)) && !slices.Contains(reads, request.Opcode) {
			if queue := n.keys[string(request.Key)]; len(queue) == 1 && queue[0].callsInDoubt > 0 && len(queue[0].keys) > 1 {
				p.behind = queue[0]
			} else {
				p.key = string(request.Key)
			}
		}
		return p
	})
	maps.DeleteFunc(parts, func(p part, _ []int) bool { return p.addr == "" })
	return parts
}

// writtenKeys returns the keys that a batch has to lock. That is none if its command only reads.
func writtenKeys(batch []mcbp.Packet) []string {
	if slices.Contains(reads, batch[0].Opcode) {
		return nil
	}
	keys := make([]string, len(batch))
	for i := range batch {
		keys[i] = string(batch[i].Key)
	}
	return slices.Compact(keys)
}

// sendTo sends requests as one call. If an answer is NOT_MY_VBUCKET, it adopts the map in that
// answer.
func (c *Client) sendTo(ctx context.Context, w *call, batch []mcbp.Packet) (answers []mcbp.Frame, err error) {
	err = c.attempt(ctx, w, func(ctx context.Context, node *kv.Client) (err error) {
		answers, err = node.DoAll(ctx, batch)
		return err
	})
	for _, answer := range answers {
		if answer.Status() == mcbp.StatusNotMyVBucket {
			_ = c.adopt(answer.Value(), w.addr) // the answer may have no map
		}
	}
	return answers, err
}

// groupBy calls the given function on each item, and groups the items by the result. Each group
// lists the indexes of its items in ascending order.
func groupBy[Item any, L comparable](items []Item, label func(Item) L) map[L][]int {
	groups := map[L][]int{}
	for i, item := range items {
		l := label(item)
		groups[l] = append(groups[l], i)
	}
	return groups
}

// byNode groups the indexes of the requests by node. A request's node is the one at the given
// position in the chain of the request's vbucket. If the chain has no node there, the request is
// listed under "".
func (m *Map) byNode(position int, requests []mcbp.Packet) map[string][]int {
	return groupBy(requests, func(request mcbp.Packet) string { return m.at(m.chains, request.VBucket, position) })
}

// inParallel calls send for each set of indexes in groups, each in its own goroutine. It returns
// all answers in the order of requests.
func inParallel[L comparable](requests []mcbp.Packet, groups map[L][]int, send func(L, []mcbp.Packet) []mcbp.Frame) []mcbp.Frame {
	answers := make([]mcbp.Frame, len(requests))
	var senders task.Group
	for label, indexes := range groups {
		senders.Go(func() { place(answers, indexes, send(label, pick(requests, indexes))) })
	}
	senders.Wait()
	return answers
}

// pick returns the items at the given indexes.
func pick[Item any](items []Item, indexes []int) []Item {
	picked := make([]Item, len(indexes))
	for i, index := range indexes {
		picked[i] = items[index]
	}
	return picked
}

// place stores each received answer in answers, at the index of its request. If received is shorter
// than indexes, the remaining requests keep a nil answer.
func place(answers []mcbp.Frame, indexes []int, received []mcbp.Frame) {
	for i, answer := range received {
		answers[indexes[i]] = answer
	}
}

// Scatter is like [Client.Send], for a caller that has its own connections. It calls send for one
// node after another, with the requests for that node.
func (m *Map) Scatter(
	position int, requests []mcbp.Packet, send func(addr string, batch []mcbp.Packet) ([]mcbp.Frame, error),
) (answers []mcbp.Frame, err error) {
	indexes := m.byNode(position, requests)
	for _, i := range indexes[""] {
		if err = fmt.Errorf("vbucket %d has no active", requests[i].VBucket); position > 0 {
			err = fmt.Errorf("vbucket %d has no replica %d", requests[i].VBucket, position)
		}
	}
	delete(indexes, "")
	answers = make([]mcbp.Frame, len(requests))
	for _, addr := range slices.Sorted(maps.Keys(indexes)) {
		received, failed := send(addr, pick(requests, indexes[addr]))
		place(answers, indexes[addr], received)
		err = cmp.Or(failed, err)
	}
	return answers, err
}
