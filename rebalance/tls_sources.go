package rebalance

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"

	"github.com/shearpin/shearpin/actors/task"
)

// The functions TLSSource and Peers of a configuration take no context, yet they may block, for
// example on a secret store that is down. This file keeps such a function from holding up the
// opening or closing of a manager or an agent.

// tlsSource provides the TLS configuration for a new connection.
type tlsSource = func() (*tls.Config, error)

var errSourceAbandoned = errors.New("gave up waiting for the TLS configuration")

// tlsSources calls the TLS sources of one manager or agent.
type tlsSources struct {
	log *slog.Logger
	// abandoned ends when cancel is called. All calls of the sources then fail at once.
	abandoned context.Context
	cancel    context.CancelFunc
}

func newTLSSources(log *slog.Logger) *tlsSources {
	abandoned, cancel := context.WithCancel(context.Background())
	return &tlsSources{log: task.GuardLog(log), abandoned: abandoned, cancel: cancel}
}

// guard returns a version of source that stops waiting once the sources are abandoned, and that
// returns a panic as an error. It returns nil for nil.
func (s *tlsSources) guard(source tlsSource) tlsSource {
	if source == nil {
		return nil
	}
	return func() (*tls.Config, error) {
		if s.abandoned.Err() != nil {
			return nil, errSourceAbandoned
		}
		var config *tls.Config
		ended := make(chan error, 1)
		task.Start(func() (err error) {
			config, err = source()
			return err
		}, func(err error) { ended <- err })
		select {
		case err := <-ended:
			task.Report(s.log, err)
			return config, err
		case <-s.abandoned.Done():
			return nil, errSourceAbandoned
		}
	}
}

// openWith calls open, which opens a manager or an agent. It abandons the sources if ctx ends
// meanwhile, or if open fails.
func openWith[T interface {
	Close(ctx context.Context) error
}](ctx context.Context, s *tlsSources, open func() (T, error)) (T, error) {
	keep := context.AfterFunc(ctx, s.cancel)
	opened, err := open()
	isKept := keep()
	if isKept && err == nil {
		return opened, nil
	}
	s.cancel()
	if err == nil {
		err = errors.Join(errSourceAbandoned, opened.Close(ctx))
	}
	if !isKept && !errors.Is(err, context.Cause(ctx)) {
		err = fmt.Errorf("%w: %w", err, context.Cause(ctx))
	}
	var none T
	return none, err
}
