package actors

import (
	"context"
	"time"
)

// A request to stop waits its turn in the mailbox. This file makes the request visible before that:
// to a callback that blocks, and to [System.Close].

// ErrStopping is the cause of a context from [Context.UntilStop] that a request to stop has ended.
var ErrStopping error = &sentinel{"interrupted by a stop"}

// UntilStop returns a context for a long wait inside a callback, such as a supervisor's wait for a
// child to become ready. The context ends when this process dies, and also as soon as the process
// is asked to stop, although the request itself is still in the mailbox. During Init, a request to
// stop the parent counts too, because the parent is waiting for this start.
//
// Call the second result when the wait is over. Unlike [Context.Ctx], the context doesn't identify
// the process, so you can pass it to work that outlives the callback.
func (c *Context) UntilStop() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(c.self.lifetime())
	var releases []func() bool
	for p := c.self; p != nil; p = p.waitingParent() {
		asked := p.stopRequest()
		if asked.Err() != nil {
			cancel(ErrStopping)
		}
		releases = append(releases, context.AfterFunc(asked, func() { cancel(ErrStopping) }))
	}
	return ctx, func() {
		for _, release := range releases {
			release()
		}
		cancel(nil)
	}
}

func (p *PID) trapsExits() bool { return p != nil && p.state.Load()&trapping != 0 }

// waitingParent returns p's parent if that is still waiting for p to start, and otherwise nil.
func (p *PID) waitingParent() *PID {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.starter == nil {
		return nil
	}
	return p.parent.Load()
}

// stopRequest returns a context that ends when p is asked to stop.
func (p *PID) stopRequest() context.Context {
	p.lifetime()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.life.untilStop == nil {
		ctx, cancel := context.WithCancelCause(context.Background())
		p.life.untilStop = &processContext{ctx: ctx, cancel: cancel}
		if p.state.Load()&stopAsked != 0 {
			cancel(ErrStopping)
		}
	}
	return p.life.untilStop.ctx
}

// noteStop records that a request to stop is in p's mailbox, and sets the further flags in also.
//
// Post the request first. Otherwise a supervisor whose start of a child is interrupted could retry
// that start before it sees the request.
func (p *PID) noteStop(also uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteStopLocked(also)
}

// noteStopLocked is [PID.noteStop] for a caller that holds p.mu.
func (p *PID) noteStopLocked(also uint32) {
	if !p.Alive() {
		return
	}
	p.state.Or(stopAsked | also)
	if p.life != nil && p.life.untilStop != nil {
		p.life.untilStop.cancel(ErrStopping)
	}
}

// unawaitedStopTimeout is how long [System.Close] lets stops run that nobody has waited for. It
// covers the shutdown timeouts of a usual tree, including the 35 s of a cluster manager.
const unawaitedStopTimeout = time.Minute

// finishStops waits for the processes that [PID.Stop] has asked to stop with a context that had
// already ended. If ctx has ended too, only the timeout limits the wait.
func (s *System) finishStops(ctx context.Context) {
	if ctx.Err() != nil {
		ctx = context.WithoutCancel(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, unawaitedStopTimeout)
	defer cancel()
	for _, p := range s.Processes() {
		if p.state.Load()&stopUnawaited == 0 {
			continue
		}
		select {
		case <-p.Done():
		case <-ctx.Done():
			s.log.Warn("stop_not_finished", "part", "process", "process", p)
		}
	}
}
