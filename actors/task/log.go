package task

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync"
)

// GuardLog returns a logger that never panics, so that it is safe for reporting crashes. If the
// underlying handler panics, the record is lost, and the panic is logged instead. If the handler
// panics again while logging that, the panic is printed to standard error, but only the first time.
//
// If log is nil, the returned logger discards everything.
func GuardLog(log *slog.Logger) *slog.Logger {
	if log == nil {
		return slog.New(absentHandler{slog.DiscardHandler})
	}
	switch log.Handler().(type) {
	case guardedHandler, absentHandler:
		return log
	}
	return slog.New(guardedHandler{log.Handler(), new(sync.Once)})
}

// LogOrDefault returns log, or slog.Default() if log stems from a call of [GuardLog] with nil. It
// is for a failure that would otherwise go unnoticed in a program that has configured no logger.
func LogOrDefault(log *slog.Logger) *slog.Logger {
	if _, isAbsent := log.Handler().(absentHandler); isAbsent {
		return GuardLog(slog.Default()) //nolint:forbidigo // the last resort
	}
	return log
}

// absentHandler discards everything. Unlike slog.DiscardHandler, it isn't the program's choice.
type absentHandler struct{ slog.Handler }

func (h absentHandler) WithAttrs([]slog.Attr) slog.Handler { return h }
func (h absentHandler) WithGroup(string) slog.Handler      { return h }

type guardedHandler struct {
	inner      slog.Handler
	lastResort *sync.Once
}

func (h guardedHandler) Enabled(ctx context.Context, level slog.Level) (enabled bool) {
	h.guard(func() { enabled = h.inner.Enabled(ctx, level) })
	return enabled
}

func (h guardedHandler) Handle(ctx context.Context, record slog.Record) (err error) {
	h.guard(func() { err = h.inner.Handle(ctx, record) })
	return err
}

func (h guardedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.guard(func() { h.inner = h.inner.WithAttrs(attrs) })
	return h
}

func (h guardedHandler) WithGroup(name string) slog.Handler {
	h.guard(func() { h.inner = h.inner.WithGroup(name) })
	return h
}

func (h guardedHandler) guard(call func()) {
	defer func() {
		if value := recover(); value != nil {
			h.report(Recovered(value))
		}
	}()
	call()
}

func (h guardedHandler) report(crash *Panic) {
	defer func() {
		if recover() != nil {
			h.lastResort.Do(func() { fmt.Fprintln(os.Stderr, "shearpin: the log handler keeps failing:", forwarded{crash}) })
		}
	}()
	Report(slog.New(h.inner), crash)
}
