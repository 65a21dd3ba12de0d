package remote

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// updates is the queue of information that the manager keeps an agent supplied with, such as the
// engines' addresses and which nodes are unresponsive. Only the newest value for each [updateKey]
// is sent. All values are sent again at the start of each session.
type updates struct {
	// due signals that there may be updates to send.
	due chan struct{}

	mu      sync.Mutex
	values  map[updateKey]any
	pending []updateKey
}

// updateKey identifies a value that the manager sends to an agent. A newer value with the same key
// replaces the older one. The key consists of the name of the request that carries the value, and
// the bucket or node that the value is about.
type updateKey struct{ request, about string }

func (u *updates) set(key updateKey, value any) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.values == nil {
		u.values = map[updateKey]any{}
	}
	u.values[key] = value
	u.add(key)
}

// get returns the newest value for a key, or nil.
func (u *updates) get(key updateKey) any {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.values[key]
}

// change stores a value and queues it for sending, unless the key already has that value.
func (u *updates) change(key updateKey, value any) {
	u.mu.Lock()
	known, ok := u.values[key]
	u.mu.Unlock()
	if !ok || !reflect.DeepEqual(known, value) {
		u.set(key, value)
	}
}

// add queues an update for sending. u.mu must be held.
func (u *updates) add(key updateKey) {
	if !slices.Contains(u.pending, key) {
		u.pending = append(u.pending, key)
	}
	u.wake()
}

func (u *updates) wake() {
	select {
	case u.due <- struct{}{}:
	default:
	}
}

// forget drops an update.
func (u *updates) forget(key updateKey) { u.retain(func(k updateKey) bool { return k != key }) }

// retain drops the updates for which keep is false.
func (u *updates) retain(keep func(updateKey) bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.values, func(key updateKey, _ any) bool { return !keep(key) })
	u.pending = slices.DeleteFunc(u.pending, func(key updateKey) bool { return !keep(key) })
}

// resendAll queues all updates again.
func (u *updates) resendAll() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for key := range u.values {
		u.add(key)
	}
}

// requeue queues an update again, unless it was dropped meanwhile.
func (u *updates) requeue(key updateKey) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, ok := u.values[key]; ok {
		u.add(key)
	}
}

// next dequeues the first update for which possible returns true.
func (u *updates) next(possible func(updateKey) bool) (key updateKey, value any, ok bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	i := slices.IndexFunc(u.pending, possible)
	if i < 0 {
		return updateKey{}, nil, false
	}
	key = u.pending[i]
	u.pending = slices.Delete(u.pending, i, i+1)
	return key, u.values[key], true
}

// sendUpdates sends the agent each value that is queued in p.updates, until ctx ends. A value that
// can't be sent is retried after a pause.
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
			p.updates.requeue(key)
			timing.Sleep(ctx, maxBackoff)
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
	case wire.ArmRequest:
		order, _ := update.(wire.Arm)
		return p.sendArm(ctx, order)
	case wire.NodeRequest:
		return p.call(ctx, key.request, "", update, nil)
	}
	return p.call(ctx, key.request, key.about, update, nil)
}
