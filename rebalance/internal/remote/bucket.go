package remote

import (
	"context"
	"encoding/json"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/stack"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// bucket is a bucket that a node serves, or that still has to be stopped there. The fields are guarded by peer.mu.
type bucket struct {
	// wanted means that the bucket should run at the agent. asked means that [Agents.Start] was called since the last start. The agent may have stopped the
	// bucket by itself, so commands wait for the new start.
	wanted, asked bool
	// instance is the agent process in which the bucket runs, empty while it is being started. err is why it could not be started.
	instance string
	err      error
	// turn is a lock that is held while the bucket is being started or stopped, because HTTP requests may overtake each other.
	turn chan struct{}
}

// bucketOf returns a bucket, and adds it if necessary. p.mu must be held.
func (p *peer) bucketOf(name string) *bucket {
	b := p.buckets[name]
	if b == nil {
		b = &bucket{turn: make(chan struct{}, 1)}
		p.buckets[name] = b
	}
	return b
}

// settle makes the agent start or stop a bucket, according to its wanted field. After a stop, it returns what the node has confirmed.
func (p *peer) settle(ctx context.Context, name string) (workercmd.Confirmed, error) {
	p.mu.Lock()
	b := p.bucketOf(name)
	p.mu.Unlock()
	select {
	case b.turn <- struct{}{}:
		defer func() { <-b.turn }()
	case <-ctx.Done():
		return nil, interrupted(ctx, p.node, nil)
	}
	p.mu.Lock()
	wanted, current := b.wanted, p.buckets[name] == b
	if b.asked {
		b.asked, b.instance = false, ""
	}
	runs := p.session != nil && b.runsIn(p.session)
	p.mu.Unlock()
	end := noteKey{wire.EndRequest, name}
	if wanted {
		p.notes.forget(end)
	}
	switch {
	case !current: // the bucket was stopped in the meantime
		return nil, nil
	case wanted && runs:
		return nil, nil
	case wanted:
		return nil, p.begin(ctx, name, b)
	}
	answer, err := p.do(ctx, &request{name: wire.EndRequest, bucket: name, ends: true})
	if err != nil {
		p.notes.set(end, nil)
		return nil, err
	}
	var ended wire.Ended
	if len(answer) > 0 {
		err = json.Unmarshal(answer, &ended)
	}
	p.notes.forget(end)
	p.mu.Lock()
	defer p.mu.Unlock()
	b.instance = ""
	if !b.wanted {
		delete(p.buckets, name)
	}
	return ended.Confirmed, err
}

func (p *peer) begin(ctx context.Context, name string, b *bucket) error {
	r := &request{name: wire.StartRequest, bucket: name, args: p.Start}
	_, err := p.do(ctx, r)
	p.mu.Lock()
	defer p.mu.Unlock()
	b.instance, b.err = r.instance, err
	p.broadcast()
	p.notes.wake()
	return err
}

// wanted returns the buckets that the node serves, in no particular order.
func (p *peer) wanted() (names []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, b := range p.buckets {
		if b.wanted {
			names = append(names, name)
		}
	}
	return names
}

// runs reports whether a note can be sent now. A note about a bucket has to wait until that bucket runs.
func (p *peer) runs(key noteKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if key.request != wire.CountRequest && key.request != wire.ExpectRequest {
		return true
	}
	b := p.buckets[key.about]
	return b != nil && p.session != nil && b.runsIn(p.session)
}

func (b *bucket) runsIn(s *session) bool { return b.err == nil && b.instance == s.Instance }

// findForeign makes the agent end buckets that its node no longer serves: they were removed while the agent could not be reached.
func (p *peer) findForeign(ctx context.Context, s *session) {
	for _, name := range s.Buckets {
		p.mu.Lock()
		known := p.buckets[name] != nil
		p.mu.Unlock()
		if known {
			continue
		}
		if serves, err := p.Serves(ctx, name, p.node); err == nil && !serves {
			p.notes.set(noteKey{wire.EndRequest, name}, nil)
		}
	}
}

// processName is the registered name of a [bucketProcess].
func processName(bucket, node string) string { return "remote/" + bucket + "/" + node }

// bucketProcess is the local proxy for the remote worker of a bucket. It forwards commands, and sends changes to the same vbucket one at a time.
type bucketProcess struct {
	actors.Base
	*peer
	bucket string

	queue  workercmd.Queue
	lastID int
	asked  map[int]asked
	// settling means that the bucket is being started, again that another start was requested meanwhile.
	settling, again bool
	// begun has the commands that were pipelined with their predecessors, by vbucket.
	begun sync.Map
	// copies is the last answer to a [workercmd.Query] without document counts.
	copies atomic.Pointer[knownAnswer]
	// steady means that the last query got the same answer as the one before, and that none has been sent since. Only then may a query use the
	// exchange. Queries there can't be cancelled, so they must not pile up for a frozen engine.
	steady atomic.Bool
}

// asked is a change that has not been sent yet.
type asked struct {
	from     actors.From
	next     workercmd.Command
	instance string
}

// begun is a command that the agent may have started already, with its answer if there is one.
type begun struct {
	command      workercmd.Command
	id, instance string
	answer       *wire.Answer
}

// The messages of a bucketProcess.
type (
	// startDue is sent by [Agents.Start] and for each new session.
	startDue struct{}
	started  struct{}
	changed  struct{ id int }
)

func (b *bucketProcess) Init(c *actors.Context) error {
	b.asked = map[int]asked{}
	c.Continue(startDue{})
	return nil
}

func (b *bucketProcess) HandleCall(c *actors.Context, from actors.From, msg any) error {
	var next workercmd.Command
	if ahead, ok := msg.(workercmd.Ahead); ok {
		msg, next = ahead.Command, ahead.Next
	}
	switch m := msg.(type) {
	case workercmd.Change:
		b.lastID++
		b.asked[b.lastID] = asked{from, next, b.now().Instance}
		b.queue.Add(b.lastID, m)
		b.send(c)
	case workercmd.Command:
		instance := b.now().Instance
		c.Go(func(ctx context.Context) any {
			b.answer(ctx, m, asked{from, next, instance})
			return nil
		})
	default:
		return b.Base.HandleCall(c, from, msg)
	}
	return nil
}

func (b *bucketProcess) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case changed:
		b.queue.Ended(m.id)
		b.send(c)
	case startDue:
		if b.again = b.settling; b.settling {
			return nil
		}
		b.settling = true
		c.Go(func(ctx context.Context) any {
			if _, err := b.settle(ctx, b.bucket); err != nil && ctx.Err() == nil {
				b.Log.Info("agent_bucket_not_started", "part", "agents", "node", b.node, "bucket", b.bucket, "err", err)
			}
			return started{}
		})
	case started:
		if b.settling = false; b.again {
			c.Continue(startDue{})
		}
	default:
		return b.Base.HandleInfo(c, msg)
	}
	return nil
}

// send sends the changes that don't have to wait for others.
func (b *bucketProcess) send(c *actors.Context) {
	for _, next := range b.queue.Next() {
		asked := b.asked[next.ID]
		delete(b.asked, next.ID)
		c.Go(func(ctx context.Context) any {
			b.answer(ctx, next.Change, asked)
			return changed{next.ID}
		})
	}
}

func (b *bucketProcess) answer(ctx context.Context, command workercmd.Command, asked asked) {
	stack.Grow()
	value, err := b.command(ctx, command, asked)
	asked.from.Reply(workercmd.Answer{Value: value, Err: b.public(err)})
}

// takeBegun reuses the ID and answer if the command was already sent ahead. Any other command that was sent ahead for the vbucket is forgotten.
func (b *bucketProcess) takeBegun(command workercmd.Command, r *request) {
	scope, vb := workercmd.ScopeOf(command)
	if scope == workercmd.WholeBucket {
		b.begun.Clear()
	}
	if scope != workercmd.OneVBucket {
		return
	}
	found, _ := b.begun.LoadAndDelete(vb)
	if is, ok := found.(begun); ok && reflect.DeepEqual(is.command, command) && is.instance == r.instance {
		r.id, r.begun = is.id, is.answer
	}
}

// spareTime is how much longer than the agent's own timeout a read waits. The caller waits even longer, so that it gets the specific error.
const spareTime = time.Second

func (b *bucketProcess) command(ctx context.Context, command workercmd.Command, asked asked) (any, error) {
	name, args, err := wire.EncodeCommand(command)
	if err != nil {
		return nil, err
	}
	limit := b.Limit(command)
	r := &request{name: name, bucket: b.bucket, args: args, instance: asked.instance, patience: limit, started: true}
	if _, changes := command.(workercmd.Change); changes {
		r.begin = limit
	} else if limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, limit+spareTime)
		defer cancel()
	}
	b.takeBegun(command, r)
	if asked.next != nil {
		name, args, err := wire.EncodeCommand(asked.next)
		if err != nil {
			return nil, err
		}
		r.next = &wire.Next{Name: name, Args: args}
	}
	scope, vb := workercmd.ScopeOf(command)
	r.short = scope == workercmd.OneVBucket
	regular := command == workercmd.Command(workercmd.Query{})
	if regular {
		if r.known = b.copies.Load(); r.known == nil {
			r.known = &knownAnswer{}
		}
		r.steady = b.steady.Swap(false)
	}
	value, err := b.do(ctx, r)
	if err != nil {
		return nil, err
	}
	if regular {
		return b.decodeCopies(r.known)
	}
	if scope != workercmd.Unordered && asked.next != nil {
		b.begun.Store(vb, begun{asked.next, wire.NextID(r.id), r.instance, r.begun})
	}
	return wire.DecodeValue(command, value)
}

// decodeCopies decodes the answer to a query only once, because an idle bucket gives the same answer every time.
func (b *bucketProcess) decodeCopies(answer *knownAnswer) (_ any, err error) {
	b.steady.Store(answer.decoded != nil)
	if answer.decoded == nil {
		if answer.decoded, err = wire.DecodeValue(workercmd.Query{}, answer.value); err != nil {
			return nil, err
		}
		b.copies.Store(answer)
	}
	return answer.decoded, nil
}

// startAll starts all buckets again, because the agent may have restarted.
func (p *peer) startAll() {
	for _, name := range p.wanted() {
		p.System.Whereis(processName(name, p.node)).Send(startDue{})
	}
}
