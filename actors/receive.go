package actors

import (
	"runtime"
)

// Messages of this package itself: boot, *stopOrder, *monitor (a Down), *exitSignal, *timer,
// *request (a Response), *debugRequest, *letter, helperCrash and halted.

// boot is the first message of every process.
type boot struct{}

// stopOrder is sent by Stop.
type stopOrder struct{ reason error }

// helperCrash says that a function given to Go or Forward panicked in another goroutine.
type helperCrash struct{ reason error }

// InvokeUserMessage handles all waiting messages. The mailbox calls it after a wake-up, from one
// goroutine at a time.
//
// After each idle period it runs in a new goroutine, whose small stack is expensive to grow, so the
// call chain from here to a callback is kept shallow.
func (i *invoker) InvokeUserMessage(any) {
	p := (*PID)(i)
	if !p.enter() {
		return
	}
	var reason error
	var inHand *item // the message being handled, for the crash report
	returned := false
	defer func() {
		if !returned {
			reason = panicReason(recover())
		}
		if reason != nil {
			p.end(reason, inHand)
		} else {
			p.leave()
		}
	}()
	c := &p.context
	throughput := p.sys.dispatcher.Throughput()
	for batch := p.inbox.take(nil); len(batch) > 0; batch = p.inbox.take(batch) {
		for n := range batch {
			if state := p.state.Load(); state&dead != 0 {
				break
			} else if state&halting != 0 && c.started {
				if reason = p.halt(); reason != nil {
					inHand, returned = nil, true
					return
				}
			}
			it := &batch[n]
			inHand = it
			if it.kind != ours {
				c.interrupt()
			}
			switch it.kind {
			case plain:
				reason = p.impl.HandleInfo(c, it.msg)
			case casted:
				reason = p.impl.HandleCast(c, it.msg)
			case called:
				k := it.msg.(*call)
				reason = p.impl.HandleCall(c, From{k}, k.msg)
			case ours:
				reason = p.handleOurs(it.msg)
			}
			if c.later != nil && reason == nil {
				reason = p.handleLater()
			}
			if reason != nil {
				returned = true
				return
			}
			throughput--
			if throughput <= 0 {
				throughput = p.sys.dispatcher.Throughput()
				runtime.Gosched()
			}
		}
	}
	if c.later != nil {
		c.later.idle.arm(c)
	}
	returned = true
}

func (p *PID) handleOurs(m any) error {
	c := &p.context
	switch m := m.(type) {
	case *monitor:
		if m.dropped {
			return nil
		}
	case *exitSignal:
		if m.from != nil && m.from == p.parent.Load() {
			return p.handleStopRequest(m.reason)
		}
	case *timer:
		if !m.claim() {
			return nil
		}
	case *letter:
		if !p.unwatch(&m.at) {
			return nil // the process has been killed, and the message is a dead letter
		}
		if ap := p.foreign; ap != nil {
			ap.send(m.message)
			ap.backlog.Add(-1)
			return nil
		}
	case *stopOrder:
		return p.handleStopRequest(m.reason)
	case *debugRequest:
		p.handleDebug(m)
		return nil
	case helperCrash:
		return m.reason
	case boot:
		return p.boot()
	case halted:
		return nil
	}
	c.interrupt()
	return p.impl.HandleInfo(c, m.(infoConverter).info())
}

// infoConverter is an internal message that is converted before it is passed to HandleInfo.
type infoConverter interface{ info() any }

func (m *monitor) info() any    { return Down{Ref: Ref{m}, PID: m.target, Reason: m.reason} }
func (s *exitSignal) info() any { return Exit{PID: s.from, Reason: s.reason} }
func (t *timer) info() any      { return t.msg }
func (r *request) info() any    { return Response{Tag: r.tag, Value: r.value, Err: r.err} }

// boot runs Init and completes the start, unless the process has been killed meanwhile.
func (p *PID) boot() error {
	if err := p.impl.Init(&p.context); err != nil {
		return err
	}
	p.context.started = p.decideStart(nil)
	return nil
}

// handleStopRequest ends the process because its parent or Stop asked for it.
func (p *PID) handleStopRequest(reason error) error {
	if d, ok := p.impl.(Drainer); ok {
		p.context.interrupt()
		return d.HandleStop(&p.context, reason)
	}
	return reason
}

// end runs Terminate, if Init has succeeded and the process is not dead, sends the last replies,
// and exits. inHand is nil if no message was being handled.
func (p *PID) end(reason error, inHand *item) {
	returned := false
	defer func() {
		if !returned {
			reason = panicReason(recover())
		}
		// The log handler may call runtime.Goexit.
		defer p.exit(reason)
		defer p.leave()
		defer p.replyLast()
		p.report(reason, inHand)
	}()
	if p.context.started && p.Alive() {
		p.impl.Terminate(&p.context, reason)
	}
	returned = true
}

// enter marks the process as running callbacks. If it returns false, the process is dead and must
// not run one.
func (p *PID) enter() bool {
	for {
		old := p.state.Load()
		if old&dead != 0 {
			return false
		}
		if p.state.CompareAndSwap(old, old|running) {
			return true
		}
	}
}

// leave undoes enter. If the process was killed in the meantime, its callback no longer counts as
// lingering.
func (p *PID) leave() {
	for {
		old := p.state.Load()
		if !p.state.CompareAndSwap(old, old&^(running|lingering)) {
			continue
		}
		if old&lingering != 0 {
			// The killer counts p as lingering before it releases this lock.
			p.mu.Lock()
			p.forget()
			p.mu.Unlock()
			p.sys.addLingering(-1)
		}
		return
	}
}

// forget releases the state of a dead process. Called with p.mu held, when no callback is running.
func (p *PID) forget() { p.impl, p.context.later = nil, nil }
