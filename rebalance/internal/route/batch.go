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
		w := &call{group: group{kind: Read}, routed: m, addr: addr}
		answers, err := c.sendTo(ctx, w, batch)
		if errors.Is(err, errNewMap) { // a new connection stops for that, but most vbuckets haven't moved
			return c.sendTo(ctx, w, batch)
		}
		return answers, err
	})
}

// Batch is like [Client.Send] to the actives, for requests that may write. Those that have to wait
// don't hold up the others, and follow the newest map.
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

// part labels the requests of a batch that are sent together, or in turn if they are durable.
type part struct {
	group
	addr string
	// key is set if it is in use, and so may have to wait.
	key string
	// behind is set instead if it only has to wait for an earlier batch that is in doubt. One
	// request then waits for all.
	behind *keyLock
	// sender spreads the vbuckets with durable writes.
	sender int
}

// split returns the indexes of the requests in each part. A key's requests stay together.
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
		p := part{group: group{kind: PlainWrite}, addr: m.at(m.chains, request.VBucket, 0)}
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

// groupBy returns the indexes of the items with each label, in order.
func groupBy[Item any, L comparable](items []Item, label func(Item) L) map[L][]int {
	groups := map[L][]int{}
	for i, item := range items {
		l := label(item)
		groups[l] = append(groups[l], i)
	}
	return groups
}

// byNode groups requests by the address at position in their chains, which is "" if there is none.
func (m *Map) byNode(position int, requests []mcbp.Packet) map[string][]int {
	return groupBy(requests, func(request mcbp.Packet) string { return m.at(m.chains, request.VBucket, position) })
}

// inParallel sends each group, and returns the answers in the order of requests.
func inParallel[L comparable](requests []mcbp.Packet, groups map[L][]int, send func(L, []mcbp.Packet) []mcbp.Frame) []mcbp.Frame {
	answers := make([]mcbp.Frame, len(requests))
	var senders task.Group
	for label, indexes := range groups {
		senders.Go(func() { place(answers, indexes, send(label, pick(requests, indexes))) })
	}
	senders.Wait()
	return answers
}

func pick[Item any](items []Item, indexes []int) []Item {
	picked := make([]Item, len(indexes))
	for i, index := range indexes {
		picked[i] = items[index]
	}
	return picked
}

// place stores the answers to the requests at indexes. received may be empty.
func place(answers []mcbp.Frame, indexes []int, received []mcbp.Frame) {
	for i, answer := range received {
		answers[indexes[i]] = answer
	}
}

// Scatter is [Client.Send] over the caller's own connections: it calls send for one node after
// another, with that node's requests.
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
