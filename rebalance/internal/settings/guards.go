package settings

import (
	"context"
	"log/slog"
	"net"

	"github.com/shearpin/shearpin/actors/task"
)

// This file recovers from panics in the embedding program's Dial and LookupHost functions, and
// turns them into errors. It also logs each panic with its stack, because some callers, such as the
// health checks, would only keep the error's text.

type (
	dialFunc   = func(ctx context.Context, network, addr string) (net.Conn, error)
	lookupFunc = func(ctx context.Context, host string) ([]string, error)
)

func guardDial(log *slog.Logger, dial dialFunc) dialFunc {
	if dial == nil {
		return nil
	}
	return func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = task.Guard(log, func() error {
			conn, err = dial(ctx, network, addr)
			return err
		})
		return conn, err
	}
}

func guardLookup(log *slog.Logger, lookUp lookupFunc) lookupFunc {
	if lookUp == nil {
		return nil
	}
	return func(ctx context.Context, host string) (ips []string, err error) {
		err = task.Guard(log, func() error {
			ips, err = lookUp(ctx, host)
			return err
		})
		return ips, err
	}
}
