package actors

import "log/slog"

// Process has the callbacks of an OTP gen_server; implement it to write a process. Callbacks of one
// process never run concurrently, and each sees the effects of the ones before it, so a process
// needs no locks for its own state.
//
// A callback that returns nil keeps the process running. One that returns an error ends it:
// Terminate is called with that error, and the process exits with it as the reason ([Normal] for a
// clean exit). A callback that panics or calls runtime.Goexit ends the process the same way, with a
// [*PanicError] or [ErrGoexit].
//
// Every callback gets the same Context, which is only valid inside callbacks.
type Process interface {
	// Init runs first, in the new process; the start returns when Init does. If it returns an
	// error, the start fails with that error (ErrIgnore: the process is not needed), Terminate is
	// not called, and the name is free again when the start returns.
	Init(c *Context) error
	// HandleCall handles a Call, Request or SendRequest. Answer with from.Reply or from.Fail, now
	// or later, from this process or from another process or goroutine; or with Context.ReplyLast
	// if the process ends with this call. A caller that is never answered waits until its deadline
	// or this process's death.
	HandleCall(c *Context, from From, msg any) error
	HandleCast(c *Context, msg any) error
	// HandleInfo handles everything else: plain messages, Down, Exit (if trapping), timers, the
	// results of Go and Request, and messages given to Continue and SetIdleTimeout.
	HandleInfo(c *Context, msg any) error
	// Terminate runs last, when the process ends by an error or panic, by Stop, or because its
	// parent exited while it traps exits. It does not run if the process is killed, or dies of an
	// exit signal that it does not trap. If Terminate panics, that becomes the exit reason.
	Terminate(c *Context, reason error)
}

// Drainer is implemented by a process that has to wait for other processes before it ends, as a
// supervisor waits for its children. HandleStop is called when the process is told to end: either
// Stop was called, or the process traps exits and its parent has exited. The process keeps handling
// messages until a callback returns the exit reason.
type Drainer interface {
	HandleStop(c *Context, reason error) error
}

// Base provides default callbacks; embed it and override those you need.
type Base struct{}

// Init does nothing.
func (Base) Init(*Context) error { return nil }

// HandleCall answers with ErrUnexpectedCall.
func (Base) HandleCall(_ *Context, from From, _ any) error {
	from.Fail(ErrUnexpectedCall)
	return nil
}

// HandleCast logs the type of the message as a warning.
func (Base) HandleCast(c *Context, msg any) error {
	c.Log().Warn("unexpected_cast", slog.String("part", "process"), typeAttr(msg))
	return nil
}

// HandleInfo logs the type of the message as a warning.
func (Base) HandleInfo(c *Context, msg any) error {
	c.Log().Warn("unexpected_message", slog.String("part", "process"), typeAttr(msg))
	return nil
}

// Terminate does nothing.
func (Base) Terminate(*Context, error) {}

// Down says that a monitored process has died, or was already dead when the monitor was set
// (NoProcess). It arrives in HandleInfo, once per monitor, after everything that the dead process
// sent to this one.
type Down struct {
	Ref    Ref
	PID    *PID
	Reason error
}

// Exit tells a process that traps exits that a linked process has died or that an exit signal was
// sent to it. PID is nil if a plain goroutine sent the signal. Exit arrives in HandleInfo, in order
// with other messages from that sender.
type Exit struct {
	PID    *PID
	Reason error
}

// Response is the outcome of a [Context.Request]; exactly one arrives in HandleInfo. Err is the
// error that the callee answered with, the reason of its death, or a *WaitError that wraps
// context.DeadlineExceeded.
type Response struct {
	Tag   any
	Value any
	Err   error
}
