package remote

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// updates are settings and state that an agent must have. Only the newest update of each kind is sent, and all of them again in each session.
type updates struct {
	// due signals that there may be updates to send.
	due chan struct{}

	mu      sync.Mutex
	values  map[updateKey]any
	pending []updateKey
}

// updateKey identifies a kind of update: the request that carries it, and the bucket or node that it is about.
type updateKey struct{ request, about string }

func (n *updates) set(key updateKey, value any) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.values == nil {
		n.values = map[updateKey]any{}
	}
	n.values[key] = value
	n.add(key)
}

// change is like set, but does nothing if the value is unchanged.
func (n *updates) change(key updateKey, value any) {
	n.mu.Lock()
	known, ok := n.values[key]
	n.mu.Unlock()
	if !ok || !reflect.DeepEqual(known, value) {
		n.set(key, value)
	}
}

// add queues an update for sending. n.mu must be held.
func (n *updates) add(key updateKey) {
	if !slices.Contains(n.pending, key) {
		n.pending = append(n.pending, key)
	}
	n.wake()
}

func (n *updates) wake() {
	select {
	case n.due <- struct{}{}:
	default:
	}
}

// forget drops an update.
func (n *updates) forget(key updateKey) { n.retain(func(k updateKey) bool { return k != key }) }

// retain drops the updates for which keep is false.
func (n *updates) retain(keep func(updateKey) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.values, func(key updateKey, _ any) bool { return !keep(key) })
	n.pending = slices.DeleteFunc(n.pending, func(key updateKey) bool { return !keep(key) })
}

// resendAll queues all updates again.
func (n *updates) resendAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for key := range n.values {
		n.add(key)
	}
}

// failed queues an update again, unless it was dropped meanwhile.
func (n *updates) failed(key updateKey) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.values[key]; ok {
		n.add(key)
	}
}

// next takes the first update that can be sent now from the queue.
func (n *updates) next(possible func(updateKey) bool) (key updateKey, value any, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	i := slices.IndexFunc(n.pending, possible)
	if i < 0 {
		return updateKey{}, nil, false
	}
	key = n.pending[i]
	n.pending = slices.Delete(n.pending, i, i+1)
	return key, n.values[key], true
}

// sendUpdates sends the agent its updates.
func (p *peer) sendUpdates(ctx context.Context, s *session) {
	p.endUnserved(ctx, s)
	for ctx.Err() == nil {
		key, update, ok := p.updates.next(p.canSend)
		if !ok {
			select {
			case <-p.updates.due:
			case <-ctx.Done():
			}
			continue
		}
		if err := p.sendUpdate(ctx, key, update); err != nil && ctx.Err() == nil {
			p.Log.Debug("agent_not_told", "part", "agents", "node", p.node, "what", key.request, "err", err)
			p.updates.failed(key)
			sleep(ctx, maxBackoff, nil)
		}
	}
}

// updateTimeout is the timeout for sending an update.
const updateTimeout = 5 * time.Second

func (p *peer) sendUpdate(ctx context.Context, key updateKey, update any) error {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	switch key.request {
	case wire.EndRequest:
		_, err := p.reconcile(ctx, key.about)
		return err
	case wire.NodeRequest:
		return p.call(ctx, key.request, "", update, nil)
	}
	return p.call(ctx, key.request, key.about, update, nil)
}
