package remote

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

const (
	// lease is how long a session lasts without a beat (heartbeat), at most. The agent ends it by its own clock.
	lease = 5 * time.Second
	// beatPause is the time between two beats.
	beatPause = time.Second
	// beatTime is the timeout of a beat, helloTime of a hello, which may have to wait for a disk.
	beatTime, helloTime = 2 * time.Second, 5 * time.Second
	// refusedPause is the time between two attempts after the agent has refused this manager.
	refusedPause = 2 * time.Second
)

// connection is the process that maintains the session with an agent: it opens it, sends beats, and reads the agent's events.
type connection struct {
	actors.Base
	peer *peer
}

func (c *connection) Init(ctx *actors.Context) error {
	ctx.Go(func(ctx context.Context) any {
		c.peer.run(ctx)
		return nil
	})
	return nil
}

func (p *peer) run(ctx context.Context) {
	p.hungUp.Store(false)
	defer p.hangUp()
	for pause := firstPause; ctx.Err() == nil; {
		if p.left.Load() && p.now().Instance != "" {
			p.show(Refused, ErrNoAgent)
			sleep(ctx, refusedPause, p.look)
			continue
		}
		if pause := p.untilReleased(); pause > 0 {
			sleep(ctx, pause, nil)
			continue
		}
		s, err := p.hello(ctx)
		if err == nil {
			p.keep(ctx, s)
			pause = firstPause
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if refused(err) {
			p.show(Refused, err)
			sleep(ctx, refusedPause, p.look)
			continue
		}
		p.show(Connecting, err)
		sleep(ctx, pause, nil)
		pause = min(2*pause, lastPause)
	}
}

// hello opens a session. If the agent has restarted, the replications that were lost in the restart are reported before any request is sent to the new
// process.
func (p *peer) hello(ctx context.Context) (*session, error) {
	addr, ok := p.Peer(p.node)
	if !ok {
		return nil, ErrNoAgent
	}
	p.redial(addr) // otherwise the connection may still be to an agent that the node no longer uses
	name := p.Name(p.node)
	leads := p.leads()
	if leads <= 0 {
		return nil, errStoreLost
	}
	hello := wire.Hello{Node: name, Protocols: wire.Protocols(), Features: wire.Features, LeaseMS: leads.Milliseconds(), Former: p.Former(p.node)}
	s := &session{cluster: p.Cluster(), over: make(chan struct{})}
	err := p.say(ctx, s, helloTime, wire.HelloRequest, hello, &s.Welcome)
	if err == nil && s.Node != name {
		err = &wire.WrongNode{Wanted: name, Is: s.Node}
	}
	if err != nil {
		return nil, err
	}
	s.clock.read(s.ClockMS)
	if !p.lasts(time.Now().Add(lease)) {
		return nil, errReleased
	}
	if err := p.say(ctx, s, beatTime, wire.DirectoryRequest, p.Directory(), nil); err != nil {
		return nil, err
	}
	if was := p.now().Instance; was != "" && was != s.Instance {
		p.news.crashed(&wire.AgentRestarted{Node: p.node, Was: was, Is: s.Instance})
	}
	p.news.begin(&s.Welcome)
	p.notes.again()
	p.mu.Lock()
	p.session = s
	p.known.Instance, p.known.Release, p.known.User = s.Instance, s.Release, s.User
	p.mu.Unlock()
	p.show(Connected, nil)
	p.startAll()
	return s, nil
}

// keep sends beats until the session is over. A broken connection does not end it.
func (p *peer) keep(ctx context.Context, s *session) {
	ctx, cancel := context.WithCancel(ctx)
	var others sync.WaitGroup
	others.Go(func() { p.news.follow(ctx, s) })
	others.Go(func() { p.tell(ctx, s) })
	defer others.Wait()
	defer cancel()
	defer s.end()

	pause := firstPause
	var lasts time.Time
	for answered := true; !s.ended() && ctx.Err() == nil; {
		if answered { // otherwise a delayed beat may still arrive, so the lease that it has asked for must not change
			lasts = time.Now().Add(p.leads())
			if !p.lasts(lasts) {
				return
			}
		}
		if time.Until(lasts) <= 0 {
			return
		}
		err := p.beat(ctx, s, time.Until(lasts))
		switch answered = err == nil; {
		case answered:
			pause = firstPause
			p.show(Connected, nil)
			p.rest(ctx, s, beatPause)
		case over(err), refused(err):
			return
		case ctx.Err() == nil:
			p.show(Connecting, err)
			p.rest(ctx, s, pause)
			pause = min(2*pause, lastPause)
		}
	}
}

// beat renews the session for d from now.
func (p *peer) beat(ctx context.Context, s *session, d time.Duration) error {
	var r wire.Report
	err := p.say(ctx, s, beatTime, wire.BeatRequest, wire.Beat{LeaseMS: d.Milliseconds(), UntilMS: s.clock.after(d)}, &r)
	if err == nil {
		s.clock.read(r.ClockMS)
		p.reported(s.Instance, r)
	}
	return err
}

// errReleased means that no session is opened until the agent has dropped the requests that it has not started.
var errReleased = errors.New("no new session can be opened until the agent has dropped its queued commands")

// errStoreLost means that another manager may have the store by now.
var errStoreLost = errors.New("the manager has lost access to its store")

// leads returns how long a session may last from now. It must not outlast the manager's lease on the store.
func (p *peer) leads() time.Duration {
	if p.Until == nil {
		return lease
	}
	return min(lease, time.Until(p.Until()))
}

// lasts records how long the session may last at the agent. It returns false if the agent is being released.
func (p *peer) lasts(until time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.released) {
		return false
	}
	p.lapses = until.Add(clockMargin)
	return true
}

func (p *peer) untilReleased() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.released)
}

// clockMargin is how far two machines' clocks may drift apart during a lease.
const clockMargin = time.Second

// agentClock estimates the time on the agent's clock. It is slightly behind, by the time that the answer took.
type agentClock struct {
	ms int64
	at time.Time
}

// read sets the clock from an answer that has just arrived.
func (c *agentClock) read(ms int64) { c.ms, c.at = ms, time.Now() }

// after returns the agent's time d from now, 0 if its clock is not known.
func (c *agentClock) after(d time.Duration) int64 {
	if c.ms == 0 {
		return 0
	}
	return c.ms + (time.Since(c.at) + d).Milliseconds()
}

// rest waits until the next beat is due: after d, or earlier if a request has failed.
func (p *peer) rest(ctx context.Context, s *session, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-s.over:
	case <-ctx.Done():
	case <-p.look:
		sleep(ctx, firstPause, s.over) // requests may fail in quick succession
	}
}

// show updates the state of the agent, and reports changes.
func (p *peer) show(state PeerState, err error) {
	p.mu.Lock()
	before := p.known
	if state != before.State {
		p.known.State, p.known.Since = state, time.Now()
	}
	p.known.Err = err
	if state == Refused {
		p.session = nil
	}
	now, same := p.status(), p.known.State == before.State && p.known.Instance == p.told
	p.told = p.known.Instance
	p.broadcast()
	p.mu.Unlock()
	if !same {
		p.Changed(now)
	}
}

// leave ends all requests, because the node no longer has an agent.
func (p *peer) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.known.State, p.known.Err, p.session = Refused, ErrNoAgent, nil
	p.broadcast()
}

func (p *peer) hangUp() {
	p.hungUp.Store(true)
	p.mu.Lock()
	s := p.session
	p.session = nil
	p.mu.Unlock()
	if s != nil {
		s.end()
	}
	p.control.CloseIdleConnections()
	p.orders.CloseIdleConnections()
}

// report is what an agent has reported in its answers.
type report struct {
	last wire.Report
	at   time.Time
	// traffic is the total traffic of moves since the agent was first reached, over all of its processes.
	instance string
	traffic  uint64
	// counted is the part of the current process's traffic that is already in traffic, or from before the agent was first reached.
	counted uint64
}

func (p *peer) reported(instance string, r wire.Report) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report.last, p.report.at = r, time.Now()
	switch p.report.instance {
	case instance:
	case "": // traffic for earlier managers does not count
		p.report.counted = r.Carried
	default:
		p.report.counted = 0
	}
	p.report.instance = instance
	p.report.count(instance, r.Carried)
}

// count adds the growth of an agent process's traffic of moves.
func (r *report) count(instance string, carried uint64) {
	if instance == r.instance && carried > r.counted {
		r.traffic += carried - r.counted
		r.counted = carried
	}
}

func (p *peer) carried() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.report.traffic
}

// heardFrom calls each with the time when each other node's engine last sent something to this one.
func (p *peer) heardFrom(each func(node string, at time.Time)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node, ms := range p.report.last.Heard {
		if ms >= 0 {
			each(node, p.report.at.Add(-time.Duration(ms)*time.Millisecond))
		}
	}
}

// tell sends the agent its notes.
func (p *peer) tell(ctx context.Context, s *session) {
	p.findForeign(ctx, s)
	for ctx.Err() == nil {
		key, note, ok := p.notes.next(p.runs)
		if !ok {
			select {
			case <-p.notes.due:
			case <-ctx.Done():
			}
			continue
		}
		if err := p.tellOne(ctx, key, note); err != nil && ctx.Err() == nil {
			p.Log.Debug("agent_not_told", "part", "agents", "node", p.node, "what", key.request, "err", err)
			p.notes.failed(key)
			sleep(ctx, lastPause, nil)
		}
	}
}

// tellTime is the timeout for sending a note.
const tellTime = 5 * time.Second

func (p *peer) tellOne(ctx context.Context, key noteKey, note any) error {
	ctx, cancel := context.WithTimeout(ctx, tellTime)
	defer cancel()
	switch key.request {
	case wire.EndRequest:
		_, err := p.settle(ctx, key.about)
		return err
	case wire.NodeRequest:
		return p.call(ctx, key.request, "", note, nil)
	}
	return p.call(ctx, key.request, key.about, note, nil)
}

// redial reconnects if the agent's address has changed.
func (p *peer) redial(addr string) {
	p.mu.Lock()
	moved := p.known.Addr != "" && p.known.Addr != addr
	s := p.session
	p.mu.Unlock()
	if !moved {
		return
	}
	p.control.CloseIdleConnections()
	p.orders.CloseIdleConnections()
	if s != nil {
		s.end()
	}
	p.lookAgain()
}
