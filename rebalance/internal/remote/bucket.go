package remote

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// bucket is a bucket that a node serves, or that still has to be stopped there. The fields are
// guarded by peer.mu.
type bucket struct {
	// The field wanted is true if the bucket should be running at the agent.
	//
	// startRequested is true from a call of [Agents.Start] until [peer.reconcile] acts on it.
	// Commands for the bucket wait during that time. They wait even if the bucket has been started
	// before, because the agent may have stopped it on its own since.
	wanted, startRequested bool
	// instance is the ID of the agent process that was last asked to start the bucket's worker and
	// replications, or empty. err is why they could not be started.
	instance string
	err      error
	// lock is held while a request to start or stop the bucket is under way. Only one such request
	// is sent at a time, because concurrent HTTP requests could reach the agent in the wrong order.
	lock chan struct{}
}

// bucketOf returns a bucket, and adds it if necessary. p.mu must be held.
func (p *peer) bucketOf(name string) *bucket {
	b := p.buckets[name]
	if b == nil {
		b = &bucket{lock: make(chan struct{}, 1)}
		p.buckets[name] = b
	}
	return b
}

// reconcile has the agent start or stop a bucket, depending on whether the bucket should be running
// there. If it stops the bucket, it returns the seqnos up to which the node may have acknowledged
// durable writes.
func (p *peer) reconcile(ctx context.Context, name string) (workercmd.Confirmed, error) {
	p.mu.Lock()
	b := p.bucketOf(name)
	p.mu.Unlock()
	select {
	case b.lock <- struct{}{}:
		defer func() { <-b.lock }()
	case <-ctx.Done():
		return nil, interruptionError(ctx, p.node, nil)
	}
	p.mu.Lock()
	wanted, current := b.wanted, p.buckets[name] == b
	if b.startRequested {
		b.startRequested, b.instance = false, ""
	}
	runs := p.session != nil && b.runsIn(p.session)
	p.mu.Unlock()
	end := updateKey{wire.EndRequest, name}
	if wanted {
		p.updates.forget(end)
	}
	switch {
	case !current: // the bucket was stopped in the meantime
		return nil, nil
	case wanted && runs:
		return nil, nil
	case wanted:
		return nil, p.startBucket(ctx, name, b)
	}
	answer, err := p.do(ctx, &request{name: wire.EndRequest, bucket: name, onlyStops: true})
	if err != nil {
		p.updates.set(end, nil)
		return nil, err
	}
	var ended wire.Ended
	if len(answer) > 0 {
		err = json.Unmarshal(answer, &ended)
	}
	p.updates.forget(end)
	p.mu.Lock()
	defer p.mu.Unlock()
	b.instance = ""
	if !b.wanted {
		delete(p.buckets, name)
	}
	return ended.Confirmed, err
}

func (p *peer) startBucket(ctx context.Context, name string, b *bucket) error {
	r := &request{name: wire.StartRequest, bucket: name, args: p.Start}
	_, err := p.do(ctx, r)
	p.mu.Lock()
	defer p.mu.Unlock()
	b.instance, b.err = r.instance, err
	p.broadcast()
	p.updates.wake()
	return err
}

// wantedBuckets returns the buckets that the node serves, in no particular order.
func (p *peer) wantedBuckets() (names []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, b := range p.buckets {
		if b.wanted {
			names = append(names, name)
		}
	}
	return names
}

// canSend reports whether one of the queued [updates] can be sent to the agent now. A
// [wire.CountRequest] or [wire.ExpectRequest] has to wait until the agent has started its bucket's
// worker.
func (p *peer) canSend(key updateKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if key.request != wire.CountRequest && key.request != wire.ExpectRequest {
		return true
	}
	b := p.buckets[key.about]
	return b != nil && p.session != nil && b.runsIn(p.session)
}

func (b *bucket) runsIn(s *session) bool { return b.err == nil && b.instance == s.Instance }

// endUnserved makes the agent stop the buckets that its node stopped serving while the agent could
// not be reached.
func (p *peer) endUnserved(ctx context.Context, s *session) {
	for _, name := range s.Buckets {
		p.mu.Lock()
		known := p.buckets[name] != nil
		p.mu.Unlock()
		if known {
			continue
		}
		if serves, err := p.Serves(ctx, name, p.node); err == nil && !serves {
			p.updates.set(updateKey{wire.EndRequest, name}, nil)
		}
	}
}

// processName is the registered name of a [workerProxy].
func processName(bucket, node string) string { return "remote/" + bucket + "/" + node }

// workerProxy is the local proxy for the remote worker of a bucket. It forwards commands to that
// worker. If several commands change the same vbucket, it forwards them one at a time.
type workerProxy struct {
	actors.Base
	*peer
	bucket string

	queue   workercmd.Queue
	lastID  int
	pending map[int]pendingCall
	// While a request to start the bucket is in progress, p.starting is true. Asking for another
	// start during that time sets p.again, which repeats the request afterwards.
	starting, again bool
	// copies is the last answer to a [workercmd.Query] without document counts.
	copies atomic.Pointer[knownAnswer]
	// steady is true if the next query for the bucket's copies may be sent over the shared
	// [exchange]. Queries can't be cancelled there, so they would pile up if the engine were
	// frozen. It is therefore only true if the previous query has been answered, and showed no
	// change.
	steady atomic.Bool
}

// pendingCall has the details of a call to a [workerProxy] that are needed to forward its command
// and to reply. Commands that change something have to wait for their turn, and the proxy keeps
// their pendingCall until then.
type pendingCall struct {
	from     actors.From
	instance string
}

// The messages of a workerProxy.
type (
	// startDue tells the proxy to make sure that its bucket is running at the agent. It is sent by
	// [Agents.Start], and whenever a new session begins.
	startDue struct{}
	started  struct{}
	changed  struct{ id int }
)

func (p *workerProxy) Init(c *actors.Context) error {
	p.pending = map[int]pendingCall{}
	c.Continue(startDue{})
	return nil
}

func (p *workerProxy) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch m := msg.(type) {
	case workercmd.Change:
		p.lastID++
		p.pending[p.lastID] = pendingCall{from, p.snapshot().Instance}
		p.queue.Add(p.lastID, m)
		p.send(c)
	case workercmd.Command:
		instance := p.snapshot().Instance
		c.Go(func(ctx context.Context) any {
			p.answer(ctx, m, pendingCall{from, instance})
			return nil
		})
	default:
		return p.Base.HandleCall(c, from, msg)
	}
	return nil
}

func (p *workerProxy) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case changed:
		p.queue.Ended(m.id)
		p.send(c)
	case startDue:
		p.again = p.starting
		if p.starting {
			return nil
		}
		p.starting = true
		c.Go(func(ctx context.Context) any {
			if _, err := p.reconcile(ctx, p.bucket); err != nil && ctx.Err() == nil {
				p.Log.Info("agent_bucket_not_started", "part", "agents", "node", p.node, "bucket", p.bucket, "err", err)
			}
			return started{}
		})
	case started:
		p.starting = false
		if p.again {
			c.Continue(startDue{})
		}
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

// send forwards to the agent all commands in p.queue whose turn has come. The others stay queued
// until the commands that they have to wait for have ended.
func (p *workerProxy) send(c *actors.Context) {
	for _, next := range p.queue.Next() {
		asked := p.pending[next.ID]
		delete(p.pending, next.ID)
		c.Go(func(ctx context.Context) any {
			p.answer(ctx, next.Change, asked)
			return changed{next.ID}
		})
	}
}

func (p *workerProxy) answer(ctx context.Context, command workercmd.Command, asked pendingCall) {
	stack.Grow()
	value, err := p.command(ctx, command, asked)
	asked.from.Reply(workercmd.Answer{Value: value, Err: p.publicError(err)})
}

// timeoutMargin is added to the agent's timeout for a read-only command, to get the timeout of the
// [workerProxy]. The proxy's caller has a longer timeout still. So the agent times out first, and
// the caller gets the agent's specific error instead of a bare timeout.
const timeoutMargin = time.Second

func (p *workerProxy) command(ctx context.Context, command workercmd.Command, asked pendingCall) (any, error) {
	name, args, err := wire.EncodeCommand(command)
	if err != nil {
		return nil, err
	}
	limit := p.Limit(command)
	r := &request{name: name, bucket: p.bucket, args: args, instance: asked.instance, awaitTimeout: limit, needsBucket: true}
	if _, changes := command.(workercmd.Change); changes {
		r.startWithin = limit
	} else if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit+timeoutMargin)
		defer cancel()
	}
	if _, isBatch := command.(workercmd.Batch); isBatch {
		r.short = len(args) <= maxShortBatch
		return p.decodeResults(p.do(ctx, r))
	}
	scope, _ := workercmd.ScopeOf(command)
	r.short = scope == workercmd.OneVBucket
	regular := command == workercmd.Command(workercmd.Query{})
	if regular {
		if r.known = p.copies.Load(); r.known == nil {
			r.known = &knownAnswer{}
		}
		r.steady = p.steady.Swap(false)
	}
	value, err := p.do(ctx, r)
	if err != nil {
		return nil, err
	}
	if regular {
		return p.decodeCopies(r.known)
	}
	return wire.DecodeValue(command, value)
}

// decodeResults decodes the agent's reply to a [workercmd.Batch].
func (p *workerProxy) decodeResults(value json.RawMessage, err error) (any, error) {
	if hasErrorType[*wire.UnknownRequest](err) {
		return nil, workercmd.ErrNoBatches
	} else if err != nil {
		return nil, err
	}
	results, err := wire.DecodeResults(value, p.Errors)
	for i := range results {
		results[i].Err = p.publicError(results[i].Err)
	}
	return results, err
}

// decodeCopies decodes the agent's reply to a query for the bucket's copies. An idle bucket gives
// the same reply every time, so the decoded value is cached.
func (p *workerProxy) decodeCopies(answer *knownAnswer) (_ any, err error) {
	p.steady.Store(answer.decoded != nil)
	if answer.decoded == nil {
		if answer.decoded, err = wire.DecodeValue(workercmd.Query{}, answer.value); err != nil {
			return nil, err
		}
		p.copies.Store(answer)
	}
	return answer.decoded, nil
}

// startAll starts all buckets again, because the agent may have restarted.
func (p *peer) startAll() {
	for _, name := range p.wantedBuckets() {
		p.System.Whereis(processName(name, p.node)).Send(startDue{})
	}
}
