package task

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
)

// Panic is an error that holds a recovered panic. It deliberately has no Unwrap method: if a store
// panics with a "not found" error, errors.Is must not mistake that for an ordinary "not found"
// result.
type Panic struct {
	Value any
	pcs   []uintptr
	// reported keeps each layer that passes the error on from logging it again.
	reported atomic.Bool
}

// maxStack bounds the recorded stack frames.
const maxStack = 64

// Recovered wraps the result of recover in a [Panic]. Call it in the deferred function, because it
// records the current stack. A nil value stands for runtime.Goexit.
//
// If the value is already a Panic, for example because [Group.Wait] has re-raised a worker's panic,
// Recovered returns the original.
func Recovered(value any) *Panic {
	switch earlier := value.(type) {
	case forwarded:
		return earlier.Panic
	case *Panic:
		return earlier
	}
	var pcs [maxStack]uintptr
	// Skip runtime.Callers and this function.
	return &Panic{Value: value, pcs: slices.Clone(pcs[:runtime.Callers(2, pcs[:])])}
}

func (p *Panic) Error() string {
	if p.Value == nil {
		return "runtime.Goexit was called"
	}
	return fmt.Sprintf("panic: %v", p.Value)
}

// Stack formats the stack of the panic, innermost function first.
func (p *Panic) Stack() string {
	var b strings.Builder
	frames := runtime.CallersFrames(p.pcs)
	for {
		f, more := frames.Next()
		if f.Function == "runtime.gopanic" {
			b.Reset() // drop the frames between panic and recover
		} else {
			fmt.Fprintf(&b, "%s\n\t%s:%d\n", f.Function, f.File, f.Line)
		}
		if !more {
			return b.String()
		}
	}
}

// forwarded is the value with which [Group.Wait] re-raises a worker's panic. Its message includes
// the worker's stack, because for an unrecovered panic the runtime would only print the stack of
// the goroutine that called Wait.
type forwarded struct{ *Panic }

func (f forwarded) Error() string { return f.Panic.Error() + "\n\n" + f.Stack() }

// Guard calls f and returns its error. If f panics, that is a *[Panic]. Guard also passes the error
// to [Report].
func Guard(log *slog.Logger, f func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = Recovered(value)
		}
		Report(log, err)
	}()
	return f()
}

// Report logs the *[Panic] in err, with its stack. It does nothing if there is none, if it was
// already logged, or if log is nil.
func Report(log *slog.Logger, err error) {
	if crash, ok := errors.AsType[*Panic](err); ok && log != nil && !crash.reported.Swap(true) {
		log.Error("panic_recovered", "err", err.Error(), "stack", crash.Stack())
	}
}
