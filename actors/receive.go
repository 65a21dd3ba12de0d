package actors

import (
	"runtime"
)

// Besides the user's messages, a mailbox carries these internal ones: boot, *stopOrder, *monitor
// (delivered as a Down), *exitSignal, *timer, *request (delivered as a Response), *debugRequest,
// *letter, helperCrash and halted.

// boot is the first message of every process.
type boot struct{}

// stopOrder is sent by Stop.
type stopOrder struct{ reason error }

// helperCrash says that a function given to Go or Forward panicked in another goroutine.
type helperCrash struct{ reason error }

// InvokeUserMessage handles all of the process's waiting messages. Proto.Actor's mailbox calls it
// when the process is woken, from one goroutine at a time.
//
// Keep the chain of calls from here to a callback shallow. A process that has been idle may run on
// a new goroutine, and growing that goroutine's small stack is expensive.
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
			} else if state&halting != 0 && state&initialized != 0 {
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
	inHand = nil // its buffer may belong to another inbox by now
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

// infoConverter is implemented by internal messages that reach HandleInfo in another form, which
// the info method returns. For example, a *monitor becomes a [Down].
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
	p.decideStart(nil)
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

// end shuts the process down with the given reason. It runs Terminate, logs any crash, sends the
// replies queued by ReplyLast, and exits. Terminate is skipped if Init didn't succeed or the
// process is already dead.
//
// inHand is the message that was being handled, for the crash log. It may be nil.
func (p *PID) end(reason error, inHand *item) {
	returned := false
	defer func() {
		if !returned {
			reason = panicReason(recover())
		}
		// Defer the remaining steps, so that they run even if the log handler calls runtime.Goexit
		// during report.
		defer p.exit(reason)
		defer p.leave()
		defer p.replyLast()
		p.report(reason, inHand)
	}()
	if p.hasStarted() && p.Alive() {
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
			// markDead adds this callback to the lingering count while it holds p.mu. Taking the
			// lock here ensures that the decrement below comes after that increment.
			p.mu.Lock()
			p.forget()
			p.mu.Unlock()
			p.sys.addLingering(-1)
		}
		return
	}
}

// forget drops a dead process's state and deferred work, so that they can be garbage collected. The
// caller holds p.mu, and no callback may be running.
func (p *PID) forget() { p.impl, p.context.later = nil, nil }
