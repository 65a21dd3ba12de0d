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
		return slog.New(slog.DiscardHandler)
	}
	if _, isGuarded := log.Handler().(guardedHandler); isGuarded {
		return log
	}
	return slog.New(guardedHandler{log.Handler(), new(sync.Once)})
}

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
