package remote

import (
	"context"
	"errors"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// lease is the longest that a session lasts without a heartbeat. The agent ends the session by
	// its own clock.
	lease = 5 * time.Second
	// heartbeatInterval is the time between two heartbeats.
	heartbeatInterval = time.Second
	// heartbeatTimeout is the timeout of a heartbeat. helloTimeout is the timeout of a hello
	// request, which may have to wait for a disk.
	heartbeatTimeout, helloTimeout = 2 * time.Second, 5 * time.Second
	// refusedInterval is the time between two attempts after the agent has refused this manager.
	refusedInterval = 2 * time.Second
)

// connection is the process that maintains the session with an agent: it opens the session, sends
// heartbeats, and reads the agent's events.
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
	select {
	case p.running <- struct{}{}:
		defer func() { <-p.running }()
	case <-ctx.Done():
		return
	}
	p.closed.Store(false)
	defer p.shutDown()
	for pause := minBackoff; ctx.Err() == nil; {
		if p.left.Load() && p.snapshot().Instance != "" {
			p.setState(Refused, ErrNoAgent)
			timing.SleepOrWake(ctx, refusedInterval, p.recheck)
			continue
		}
		if pause := p.untilReleased(); pause > 0 {
			timing.Sleep(ctx, pause)
			continue
		}
		s, err := p.hello(ctx)
		if err == nil {
			p.keepAlive(ctx, s)
			pause = minBackoff
			continue
		}
		if ctx.Err() != nil {
			return
		}
		if isPermanentRefusal(err) {
			p.setState(Refused, err)
			timing.SleepOrWake(ctx, refusedInterval, p.recheck)
			continue
		}
		p.setState(Connecting, err)
		timing.Sleep(ctx, pause)
		pause = min(2*pause, maxBackoff)
	}
}

// hello opens a session with the agent. If the agent has restarted since the last session, its
// replications are gone. hello then publishes their crash events, before callers can use the new
// session.
func (p *peer) hello(ctx context.Context) (*session, error) {
	addr, ok := p.Peer(p.node)
	if !ok {
		return nil, ErrNoAgent
	}
	p.redial(addr) // otherwise the connection may still be to an agent that the node no longer uses
	name := p.Name(p.node)
	duration := p.maxLease()
	if duration <= 0 {
		return nil, errStoreLost
	}
	hello := wire.Hello{
		Node: name, Protocols: wire.Protocols(), Features: wire.Features, LeaseMS: duration.Milliseconds(), Former: p.Former(p.node),
	}
	s := &session{cluster: p.Cluster()}
	s.life, s.end = context.WithCancel(context.WithoutCancel(ctx))
	err := p.callControl(ctx, s, helloTimeout, wire.HelloRequest, hello, &s.Welcome)
	if err == nil && s.Node != name {
		err = &wire.WrongNode{Wanted: name, Is: s.Node}
	}
	if err != nil {
		return nil, err
	}
	s.clock.Read(s.ClockMS, time.Now())
	if !p.extendLease(time.Now().Add(lease)) {
		return nil, errReleased
	}
	if err := p.callControl(ctx, s, heartbeatTimeout, wire.DirectoryRequest, p.Directory(), nil); err != nil {
		return nil, err
	}
	if was := p.snapshot().Instance; was != "" && was != s.Instance {
		p.events.reportCrashes(&wire.AgentRestarted{Node: p.node, Was: was, Is: s.Instance})
	}
	p.events.begin(&s.Welcome)
	p.updates.resendAll()
	p.mu.Lock()
	p.session = s
	p.info.Instance = s.Instance
	p.info.Release = s.Release
	p.info.User = s.User
	p.mu.Unlock()
	p.setState(Connected, nil)
	p.startAll()
	return s, nil
}

// keepAlive sends heartbeats until the session is over. A broken connection does not
// end the session.
func (p *peer) keepAlive(ctx context.Context, s *session) {
	ctx, cancel := context.WithCancel(ctx)
	others := task.Group{Cancel: cancel}
	others.Go(func() { p.events.follow(ctx, s) })
	others.Go(func() { p.sendUpdates(ctx, s) })
	defer others.Wait()
	defer cancel()
	defer s.end()

	pause := minBackoff
	var until time.Time
	for answered := true; !s.hasEnded() && ctx.Err() == nil; {
		if answered { // otherwise a delayed heartbeat may still arrive, so the lease that it has asked for must not change
			until = time.Now().Add(p.maxLease())
			if !p.extendLease(until) {
				return
			}
		}
		if time.Until(until) <= 0 {
			return
		}
		err := p.heartbeat(ctx, s, time.Until(until))
		switch answered = err == nil; {
		case answered:
			pause = minBackoff
			p.setState(Connected, nil)
			p.awaitNextHeartbeat(ctx, s, heartbeatInterval)
		case sessionEnded(err), isPermanentRefusal(err):
			return
		case ctx.Err() == nil:
			p.setState(Connecting, err)
			p.awaitNextHeartbeat(ctx, s, pause)
			pause = min(2*pause, maxBackoff)
		}
	}
}

// heartbeat renews the session for d from now.
func (p *peer) heartbeat(ctx context.Context, s *session, d time.Duration) error {
	var r wire.Report
	beat := wire.Beat{LeaseMS: d.Milliseconds(), UntilMS: s.clock.At(time.Now().Add(d))}
	err := p.callControl(ctx, s, heartbeatTimeout, wire.BeatRequest, beat, &r)
	if err == nil {
		s.clock.Read(r.ClockMS, time.Now())
		p.recordReport(s.Instance, r)
	}
	return err
}

// errReleased means that no session may be opened yet, because [Agents.Release] is letting the
// previous session expire. That expiry makes the agent drop the requests that it has not started.
var errReleased = errors.New("no new session can be opened until the agent has dropped its queued commands")

// errStoreLost means that another manager may have taken over the store by now.
var errStoreLost = errors.New("the manager has lost access to its store")

// maxLease returns how long a session may last from now. It must not outlast the manager's lease on
// the store.
func (p *peer) maxLease() time.Duration {
	if p.Until == nil {
		return lease
	}
	return min(lease, time.Until(p.Until()))
}

// extendLease notes that the agent may consider the session valid until the given time. It does
// nothing and returns false while [Agents.Release] is letting the session expire. The caller must
// not open or renew a session in that case.
func (p *peer) extendLease(until time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.released) {
		return false
	}
	p.expires = until.Add(clocks.LeaseDrift)
	return true
}

func (p *peer) untilReleased() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.released)
}

// awaitNextHeartbeat waits until the next heartbeat is due: after d, or earlier if a
// request has failed.
func (p *peer) awaitNextHeartbeat(ctx context.Context, s *session, d time.Duration) {
	select {
	case <-time.After(d):
	case <-s.life.Done():
	case <-ctx.Done():
	case <-p.recheck:
		timing.SleepOrWake(ctx, minBackoff, s.life.Done()) // requests may fail in quick succession
	}
}

// setState updates the state of the agent, and reports changes.
func (p *peer) setState(state PeerState, err error) {
	p.mu.Lock()
	before := p.info
	if state != before.State {
		p.info.State, p.info.Since = state, time.Now()
	}
	p.info.Err = err
	if state == Refused {
		p.session = nil
	}
	now, same := p.status(), p.info.State == before.State && p.info.Instance == p.reportedInstance
	p.reportedInstance = p.info.Instance
	p.broadcast()
	p.mu.Unlock()
	if !same {
		p.Changed(now)
	}
}

// detach ends all requests, because the node no longer has an agent.
func (p *peer) detach() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.info.State = Refused
	p.info.Err = ErrNoAgent
	p.session = nil
	p.broadcast()
}

func (p *peer) shutDown() {
	p.closed.Store(true)
	p.mu.Lock()
	s := p.session
	p.session = nil
	p.mu.Unlock()
	p.disconnect(s)
}

// disconnect closes the connections once their requests have ended, and ends the session s unless
// it is nil.
func (p *peer) disconnect(s *session) {
	p.control.CloseIdleConnections()
	p.orders.CloseIdleConnections()
	if s != nil {
		s.end()
	}
}

// report holds the agent's latest reply to a heartbeat, and the running total of the bytes that the
// agent has transferred for moves.
type report struct {
	last wire.Report
	at   time.Time
	// instance is the agent process that has last reported.
	instance string
	// traffic is the number of bytes that the agent has transferred for moves since this manager
	// first reached it. It keeps growing across restarts of the agent.
	traffic uint64
	// The agent reports a running count of the bytes that it has transferred. The field counted is
	// the last count seen, so that only the increase is added to r.traffic. At the first contact it
	// starts at the agent's current count, which leaves out the moves of earlier managers.
	counted uint64
}

func (p *peer) recordReport(instance string, r wire.Report) {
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

// count updates r.traffic, given the number of bytes that an agent process has transferred for
// moves since it started. Only the increase since the last report is added.
func (r *report) count(instance string, carried uint64) {
	if instance == r.instance && carried > r.counted {
		r.traffic += carried - r.counted
		r.counted = carried
	}
}

func (p *peer) transferredBytes() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.report.traffic
}

// heardFrom calls the given function for each engine that the agent's replications have heard from,
// including that of p's own node. It passes the time at which data last arrived from that engine.
func (p *peer) heardFrom(each func(node string, at time.Time)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for node, ms := range p.report.last.Heard {
		if ms >= 0 {
			each(node, p.report.at.Add(-time.Duration(ms)*time.Millisecond))
		}
	}
}

// redial reconnects if the agent's address has changed.
func (p *peer) redial(addr string) {
	p.mu.Lock()
	moved := p.info.Addr != "" && p.info.Addr != addr
	s := p.session
	p.mu.Unlock()
	if moved {
		p.disconnect(s)
		p.checkNow()
	}
}
