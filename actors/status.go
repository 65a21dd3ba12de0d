package actors

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
)

// Status describes a process, in GetStatus and in its crash report.
type Status struct {
	PID *PID
	// Parent is the process that started this one with StartLink, or nil.
	Parent *PID
	// Trapping means that the process traps exits.
	Trapping   bool
	MailboxLen int
	// State is what the process chooses to show of its state: the result of FormatStatus, or else
	// of its LogValue. If the process has neither method, State is nil, because the state belongs
	// to the process and may be secret. [Inspect] gives access to the state itself.
	State any
	// Message is the message that the process was handling when it crashed. It is set only in a
	// crash report.
	Message any
	// Reason is the exit reason; only in a crash report.
	Reason error
	// Err is ErrStatusHidden if FormatStatus crashed; State, Message and Reason are then nil.
	Err error
}

// StatusFormatter is implemented by a process that controls how its state is shown (OTP's
// format_status). FormatStatus is called between two callbacks for GetStatus, and after the last
// callback for the crash report. It fills in State, which starts out empty, and may change Message
// and Reason. It changes only what is shown, not what happens. Others read State while the process
// continues, so State must be a copy. If FormatStatus panics, State, Message and Reason are all
// hidden.
//
// Without a StatusFormatter, the state and the messages are shown only through their
// LogValue methods.
type StatusFormatter interface{ FormatStatus(s Status) Status }

// GetStatus returns the status of a process (OTP's sys:get_status). The process answers between two
// callbacks, after handling everything sent before. Errors are those of PID.Call; a crash of
// FormatStatus is reported in Status.Err instead.
func GetStatus(ctx context.Context, pid *PID) (Status, error) {
	v, err := debug(ctx, pid, func(p *PID) (any, error) {
		s := p.status(nil, nil)
		s.format(p.impl)
		return s, nil
	})
	s, _ := v.(Status)
	return s, err
}

// status is the Status without the state.
func (p *PID) status(msg any, reason error) Status {
	return Status{
		PID: p, Parent: p.parent.Load(), Trapping: p.state.Load()&trapping != 0, MailboxLen: p.MailboxLen(),
		Message: msg, Reason: reason,
	}
}

// format fills in and redacts s, so that it contains only what impl allows to be shown.
func (s *Status) format(impl Process) {
	f, decides := impl.(StatusFormatter)
	if !decides {
		s.State, s.Message = logValueOf(impl), logValueOf(s.Message)
		return
	}
	pristine := *s
	var shown Status
	if runRecovering(func() { shown = f.FormatStatus(pristine) }) != nil {
		shown = Status{Err: ErrStatusHidden}
	}
	s.State = shown.State
	s.Message = shown.Message
	s.Reason = shown.Reason
	s.Err = shown.Err
}

// logValueOf returns the resolved LogValue of v, or nil if v is not a slog.LogValuer.
func logValueOf(v any) any {
	l, ok := v.(slog.LogValuer)
	if !ok {
		return nil
	}
	var shown slog.Value
	if runRecovering(func() { shown = slog.AnyValue(l).Resolve() }) != nil {
		return nil
	}
	return shown.Any()
}

// debugRequest asks a process to run a function between two callbacks, for [GetStatus], [Inspect]
// or [Replace]. It goes through the mailbox, but is never passed to a callback.
type debugRequest struct {
	call *call
	do   func(p *PID) (any, error)
}

// debug runs do in a process and waits for the result.
func debug(ctx context.Context, pid *PID, do func(p *PID) (any, error)) (any, error) {
	k := newCall(callerOf(ctx), pid, nil)
	return k.exchange(ctx, ours, &debugRequest{k, do})
}

func (p *PID) handleDebug(r *debugRequest) {
	if !r.call.settled.Load() { // otherwise the caller has given up
		r.call.answer(r.do(p))
	}
}

// runRecovering runs f, a user's function that inspects a process. A failure in f is returned as an
// error, and does not end the process. f runs in its own goroutine, because that is the only way to
// contain a runtime.Goexit.
func runRecovering(f func()) (err error) {
	done := make(chan struct{})
	go func() {
		returned := false
		defer func() {
			if !returned {
				err = panicReason(recover())
			}
			close(done)
		}()
		f()
		returned = true
	}()
	<-done
	return err
}

// Inspect calls poll with a process's state, the value that implements [Process]. poll runs inside
// the process, between two callbacks, after everything sent before has been handled (OTP's
// sys:get_state). poll must not modify or keep the value, nor call the process. If poll panics or
// calls runtime.Goexit, Inspect returns an error and the process keeps running. Errors are a
// *StateTypeError if the process is not a P, *PanicError, ErrGoexit, or those of PID.Call. After a
// *WaitError, poll may still be running.
func Inspect[P Process](ctx context.Context, pid *PID, poll func(P)) error {
	_, err := debug(ctx, pid, func(p *PID) (any, error) {
		state, ok := p.impl.(P)
		if !ok {
			return nil, stateTypeError[P](p)
		}
		return nil, runRecovering(func() { poll(state) })
	})
	return err
}

// Replace replaces a process's state with the result of f, at the same point as Inspect (OTP's
// sys:replace_state). The next callback runs on the new value; the process, its mailbox and its
// links stay the same. f must not modify the old value; it must return a new one, usually a changed
// copy. If f panics, calls runtime.Goexit or returns nil, the process keeps the old value. Errors
// are those of Inspect, and ErrNoState for nil.
func Replace[P Process](ctx context.Context, pid *PID, f func(P) P) error {
	_, err := debug(ctx, pid, func(p *PID) (any, error) {
		state, ok := p.impl.(P)
		if !ok {
			return nil, stateTypeError[P](p)
		}
		var next Process
		if err := runRecovering(func() { next = f(state) }); err != nil {
			return nil, err
		}
		if v := reflect.ValueOf(next); !v.IsValid() || (v.Kind() == reflect.Pointer && v.IsNil()) {
			return nil, ErrNoState
		}
		p.impl = next
		return nil, nil
	})
	return err
}

// StateTypeError is returned by [Inspect] and [Replace] if the process is not of the
// requested type.
type StateTypeError struct {
	PID *PID
	// Is and Want are the names of the actual and the requested type.
	Is, Want string
}

func stateTypeError[P Process](p *PID) error {
	return &StateTypeError{p, fmt.Sprintf("%T", p.impl), reflect.TypeFor[P]().String()}
}

func (e *StateTypeError) Error() string {
	return fmt.Sprintf("%v is a %s, not a %s", e.PID, e.Is, e.Want)
}
