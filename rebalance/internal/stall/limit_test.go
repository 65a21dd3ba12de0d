package stall

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWorkEndsWhenItExceedsItsLimit(t *testing.T) {
	type reader func(ctx context.Context, elapsed time.Duration) (string, error)
	advancesFor := func(d time.Duration) reader {
		return func(_ context.Context, elapsed time.Duration) (string, error) { return min(elapsed, d).String(), nil }
	}
	for name, test := range map[string]struct {
		read  reader
		total bool
		takes time.Duration
		err   error
	}{
		"it advances until it is done": {read: advancesFor(time.Hour), takes: time.Hour},
		"it never advances":            {read: advancesFor(0), takes: time.Minute, err: context.DeadlineExceeded},
		"it hangs later":               {read: advancesFor(10 * time.Minute), takes: 11 * time.Minute, err: context.DeadlineExceeded},
		"the limit is for all of it":   {read: advancesFor(time.Hour), total: true, takes: time.Minute, err: context.DeadlineExceeded},
		"the readings fail": {
			read: func(_ context.Context, elapsed time.Duration) (string, error) {
				return elapsed.String(), errors.ErrUnsupported
			},
			takes: time.Minute, err: context.DeadlineExceeded,
		},
		"a reading hangs": {
			read:  func(ctx context.Context, _ time.Duration) (string, error) { <-ctx.Done(); return "", ctx.Err() },
			takes: time.Minute, err: context.DeadlineExceeded,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				read := func(ctx context.Context) (string, error) { return test.read(ctx, time.Since(began)) }
				require.ErrorIs(t, Limit{After: time.Minute, Total: test.total}.Run(t.Context(), read, takesAnHour), test.err)
				assert.Equal(t, test.takes, time.Since(began))
			})
		})
	}
}

func takesAnHour(ctx context.Context) error {
	select {
	case <-time.After(time.Hour):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestCancelledWorkDoesNotCountAsStalled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	assert.Equal(t, context.Canceled, Limit{After: time.Minute}.Run(ctx, nil, takesAnHour))
}
