package supervisor_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

func startFunc(t *testing.T, run func(context.Context) error) (sup, child *actors.PID) {
	sup = start(t, newSystem(t), supervisor.Spec{Children: []supervisor.ChildSpec{supervisor.Func("loop", run)}})
	return sup, children(t, sup)["loop"].PID
}

func TestAFuncIsRestartedWhenItEnds(t *testing.T) {
	for name, test := range map[string]struct {
		end  func() error
		want error
	}{
		"nil":              {func() error { return nil }, actors.Normal},
		"an error":         {func() error { return errBoom }, errBoom},
		"a panic":          {func() error { panic(errBoom) }, errBoom},
		"another's cancel": {func() error { return context.Canceled }, context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				contexts := make(chan context.Context, 2)
				_, first := startFunc(t, func(ctx context.Context) error {
					contexts <- ctx
					select {
					case <-time.After(time.Second):
					case <-ctx.Done():
					}
					return test.end()
				})
				old, current := <-contexts, <-contexts
				require.ErrorIs(t, first.Reason(), test.want)
				assert.Error(t, old.Err())
				assert.NoError(t, current.Err())
			})
		})
	}
}

func TestASupervisorWaitsForItsFuncToReturn(t *testing.T) {
	for name, test := range map[string]struct {
		takes        time.Duration
		result, want error
	}{
		"nil":                 {time.Second, nil, actors.Shutdown},
		"the context's error": {time.Second, fmt.Errorf("polling: %w", context.Canceled), actors.Shutdown},
		"another error":       {time.Second, errBoom, errBoom},
		"too late":            {time.Minute, nil, actors.Killed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sup, child := startFunc(t, func(ctx context.Context) error {
					<-ctx.Done()
					<-time.After(test.takes)
					return test.result
				})
				began := time.Now()
				require.NoError(t, sup.Stop(t.Context(), actors.Shutdown))
				assert.Equal(t, min(test.takes, 5*time.Second), time.Since(began))
				assert.Equal(t, test.want, child.Reason())
				actortest.Elapse(test.takes)
				assert.Zero(t, child.Lingering())
			})
		})
	}
}

func TestAnExitSignalStopsAFunc(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, child := startFunc(t, func(ctx context.Context) error { <-ctx.Done(); return nil })
		for _, reason := range []error{actors.Normal, errBoom} {
			child.Exit(reason)
		}
		synctest.Wait()
		assert.Equal(t, errBoom, child.Reason())
	})
}
