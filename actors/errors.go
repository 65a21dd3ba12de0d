package actors

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
)

// Errors of this package that are not exit reasons.
var (
	// ErrIgnore can be returned by Init to say that the process is not needed. The start fails with
	// ErrIgnore; a supervisor treats that as success without a process.
	ErrIgnore error = &sentinel{"start ignored"}
	// ErrInitTimeout is the error of a start whose Init took too long. The process has been killed.
	ErrInitTimeout error = &sentinel{"init timed out"}
	// ErrCallingSelf is returned to a process that calls or stops itself: it would wait forever.
	ErrCallingSelf error = &sentinel{"process is calling itself"}
	// ErrUnexpectedCall is the answer of [Base] to every call.
	ErrUnexpectedCall error = &sentinel{"unexpected call"}
	// ErrSystemClosed is the error of a start in a closed system.
	ErrSystemClosed error = &sentinel{"actor system is closed"}
	// ErrNoState is returned by [Replace] if its function returned nil.
	ErrNoState error = &sentinel{"the new value is nil"}
	// ErrStatusHidden takes the place of the state in a [Status] or crash report if
	// FormatStatus crashed.
	ErrStatusHidden error = &sentinel{"FormatStatus crashed"}
	// ErrAbandoned is the outcome of a [Pending] that was abandoned before it was answered.
	ErrAbandoned error = &sentinel{"request abandoned"}
	// ErrInCollection is returned by [Collection.Add] for a request that was already added to a
	// collection.
	ErrInCollection error = &sentinel{"request is in a collection already"}
	// ErrNoRequests is returned by an empty [Collection].
	ErrNoRequests error = &sentinel{"no requests in the collection"}
	// ErrActorTerminated means that a monitored actor has ended without a known reason. The reason
	// in the [Down] wraps this error: see [Context.MonitorActor].
	ErrActorTerminated error = &sentinel{"actor terminated"}
	// ErrGoexit is the exit reason if a callback, or a function given to [Context.Go], called
	// runtime.Goexit, as testing's FailNow does.
	ErrGoexit error = &sentinel{"runtime.Goexit in a process"}
)

// AlreadyStartedError means that a start failed because a running process already has the name.
type AlreadyStartedError struct {
	Name string
	// PID is nil if the name is taken in the ActorSystem by something other than a
	// process of this system.
	PID *PID
}

func (e *AlreadyStartedError) Error() string { return fmt.Sprintf("name %q is taken", e.Name) }

// WaitError means that a wait ended early, because the context ended or the caller died. Calls,
// stops, starts and waits on a [Collection] can fail with it. It is also in the [Response] of a
// request that timed out.
type WaitError struct {
	// Op is "call" (also for Stop), "start", or "requests" for a Collection.
	Op string
	// PID is the process that was waited for; nil for a Collection.
	PID *PID
	// Err is the context's cancellation cause (context.DeadlineExceeded for a request), or the
	// caller's exit reason.
	Err error
}

func (e *WaitError) Error() string {
	if e.Op == "requests" {
		return fmt.Sprintf("wait for requests: %v", e.Err)
	}
	return fmt.Sprintf("%s of %v: %v", e.Op, e.PID, e.Err)
}

func (e *WaitError) Unwrap() error { return e.Err }

// UnansweredError is the error of a call whose callee exited with [Normal] before it replied. It
// corresponds to OTP's {normal, {gen_server, call, …}}.
//
// errors.Is(err, Normal) is true. Even so, a caller that returns this error from a callback counts
// as crashed, because only the callee's exit was normal.
type UnansweredError struct{ PID *PID }

func (e *UnansweredError) Error() string {
	return fmt.Sprintf("%v ended before answering: normal", e.PID)
}

func (e *UnansweredError) Unwrap() error { return Normal }

// ReplyTypeError is returned by [Call] when the reply is not of the requested type.
type ReplyTypeError struct {
	PID   *PID
	Reply any
}

func (e *ReplyTypeError) Error() string {
	return fmt.Sprintf("call of %v: unexpected reply of type %T", e.PID, e.Reply)
}

// CloseError is returned by [System.Close] when its context ends before everything has stopped.
type CloseError struct {
	// Lingering is the number of callbacks and goroutines still running.
	Lingering int
	// Err is the context's cancellation cause.
	Err error
}

func (e *CloseError) Error() string {
	return fmt.Sprintf("closing actor system: %d callbacks or goroutines still running: %v", e.Lingering, e.Err)
}

func (e *CloseError) Unwrap() error { return e.Err }

// sentinel is the type of this package's own reasons and errors. They are compared by identity.
type sentinel struct{ text string }

func (s *sentinel) Error() string { return s.text }

// Exit reasons. A reason is an error, so that errors.Is and errors.As work on it.
var (
	// Normal means that the process ended because its work was done.
	Normal error = &sentinel{"normal"}
	// Shutdown means that the process was asked to stop, usually by its supervisor.
	Shutdown error = &sentinel{"shutdown"}
	// Killed means that the process was killed. As an exit signal it cannot be trapped.
	Killed error = &sentinel{"killed"}
	// NoProcess is reported for a process that was already dead.
	NoProcess error = &sentinel{"no process"}
)

// ShutdownReason is OTP's {shutdown, Detail}: an orderly stop with an explanation.
// errors.Is(reason, Shutdown) is true, and errors.Is and errors.As find Detail.
type ShutdownReason struct{ Detail error }

// ShutdownWith returns an orderly exit reason with a detail, or Shutdown itself if detail is nil.
func ShutdownWith(detail error) error {
	if detail == nil {
		return Shutdown
	}
	return &ShutdownReason{Detail: detail}
}

func (r *ShutdownReason) Error() string { return "shutdown: " + r.Detail.Error() }

// Is makes errors.Is(r, Shutdown) true.
func (r *ShutdownReason) Is(target error) bool { return target == Shutdown }

func (r *ShutdownReason) Unwrap() error { return r.Detail }

// IsNormal reports whether reason means an orderly exit: [Normal], [Shutdown] or [ShutdownWith],
// wrapped or not. Any other reason is logged as a crash and makes a supervisor restart a transient
// child.
//
// A panic is never orderly, regardless of its value. Nor is the error of a failed call, request or
// start, even if errors.Is finds Shutdown or Normal in it: that was another process's exit. To stop
// in an orderly way because of such an error, return ShutdownWith(err).
func IsNormal(reason error) bool { return reason == nil || isOrderly(reason) }

// isOrderly reports whether err is or wraps Normal or Shutdown. Unlike errors.Is, it doesn't unwrap
// a panic or the error of a failed call or start, since those are crashes whatever they contain.
func isOrderly(err error) bool {
	if err == Normal || err == Shutdown {
		return true
	}
	if e, ok := err.(interface{ Is(error) bool }); ok && (e.Is(Shutdown) || e.Is(Normal)) {
		return true
	}
	switch e := err.(type) { //nolint:errorlint // one layer at a time
	case *PanicError, *UnansweredError, *WaitError, peerError:
		return false
	case interface{ Unwrap() error }:
		return isOrderly(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), isOrderly)
	}
	return false
}

// peerError wraps Normal or Shutdown when a call or a start fails with such a reason. It marks the
// reason as another process's, so that [IsNormal] is false for it.
type peerError struct{ reason error }

func (e peerError) Error() string { return e.reason.Error() }
func (e peerError) Unwrap() error { return e.reason }

// asFailure prepares an error for being passed to another process. It wraps an orderly exit reason,
// such as Normal or Shutdown, in a [peerError]. Without that, a process that returns the error from
// a callback would seem to have exited cleanly.
func asFailure(err error) error {
	if isOrderly(err) {
		return peerError{err}
	}
	return err
}

// PanicError is the exit reason of a process that panicked. errors.Is and errors.As see the panic's
// value if it is an error.
type PanicError struct {
	Value  any
	origin *task.Panic
}

// NewPanicError wraps the value returned by recover. Call it in the deferred function that
// recovered, so that it can record the program counters of the panic. Formatting them is left to
// Stack, because crashes are normal here and must be cheap.
func NewPanicError(value any) *PanicError {
	origin := task.Recovered(value)
	return &PanicError{Value: origin.Value, origin: origin}
}

func (e *PanicError) Error() string { return fmt.Sprintf("panic: %v", e.Value) }

// Unwrap returns the panic's value if it is an error, otherwise nil.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// Stack formats the stack of the panic, innermost function first. That is the function that
// panicked, or the runtime function that panicked on its behalf.
func (e *PanicError) Stack() string {
	if e.origin == nil {
		return ""
	}
	return e.origin.Stack()
}

// panicReason turns the result of recover into an exit reason. Call it directly in the deferred
// function. If nothing was recovered, the goroutine is ending by runtime.Goexit.
func panicReason(recovered any) error {
	if recovered == nil {
		return ErrGoexit
	}
	return NewPanicError(recovered)
}

// report logs a crash in one line, with these attributes:
//
//	process   the process
//	kind      its kind, if it has one
//	err       the exit reason
//	type      the type of the message being handled, if any
//	caller    the caller, if the message was a call
//	message   the message, as far as it may be shown: see [StatusFormatter]
//	state     the process's state, with the same restriction
//	stack     where the process panicked
//	lingering true if it was already dead when it panicked
//
// Panics are always logged. Other errors are not logged if the process is already dead, or if it is
// still starting, in which case the starter gets the error.
func (p *PID) report(reason error, inHand *item) {
	if IsNormal(reason) {
		return
	}
	var panicked *PanicError
	level := slog.LevelInfo
	switch {
	case errors.As(reason, &panicked):
		level = slog.LevelWarn
	case !p.hasStarted(), !p.Alive():
		return
	}
	if !p.sys.log.Enabled(context.Background(), level) {
		return
	}
	msg, asked := p.lastMessage(inHand)
	s := p.status(msg, reason)
	s.format(p.impl)
	attrs := make([]slog.Attr, 0, 10)
	attrs = append(attrs, slog.String("part", "process"), slog.Any("process", p))
	if p.Kind() != "" {
		attrs = append(attrs, slog.String("kind", p.Kind()))
	}
	switch {
	case s.Err != nil:
		attrs = append(attrs, slog.Any("err", s.Err), slog.String("reason_type", fmt.Sprintf("%T", reason)))
	case s.Reason != nil:
		attrs = append(attrs, slog.Any("err", s.Reason))
	}
	if msg != nil {
		attrs = append(attrs, typeAttr(msg))
	}
	if asked != nil && asked.from != nil {
		attrs = append(attrs, slog.Any("caller", asked.from))
	} else if asked != nil {
		attrs = append(attrs, slog.String("caller", "goroutine"))
	}
	if s.Message != nil {
		attrs = append(attrs, slog.Any("message", s.Message))
	}
	if s.State != nil {
		attrs = append(attrs, slog.Any("state", s.State))
	}
	if panicked != nil {
		attrs = append(attrs, slog.String("stack", panicked.Stack()))
	}
	if !p.Alive() {
		attrs = append(attrs, slog.Bool("lingering", true))
	}
	p.sys.log.LogAttrs(context.Background(), level, "process_crashed", attrs...)
}

// lastMessage returns the message that the process was handling, in the form in which it was passed
// to the callback. If the message was a call, lastMessage also returns that call.
func (p *PID) lastMessage(inHand *item) (msg any, asked *call) {
	if w := p.context.later; w != nil && w.inHand {
		return w.msg, nil
	}
	if inHand == nil {
		return nil, nil
	}
	switch m := inHand.msg.(type) {
	case *call:
		if inHand.kind == called {
			return m.msg, m
		}
	case infoConverter:
		if inHand.kind == ours {
			return m.info(), nil
		}
	}
	if inHand.kind == ours {
		return nil, nil
	}
	return inHand.msg, nil
}
