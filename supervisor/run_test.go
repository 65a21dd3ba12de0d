package supervisor_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/supervisor"
)

// runFor runs a tree whose context ends after d, and returns how long Run took.
func runFor(t *testing.T, d time.Duration, children ...supervisor.ChildSpec) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	began := time.Now()
	err := supervisor.Run(ctx, supervisor.Spec{Log: slog.New(slog.DiscardHandler), Children: children})
	return time.Since(began), err
}

// slowToStop describes a child that needs the given time to stop.
func (r *trace) slowToStop(id string, takes time.Duration) supervisor.ChildSpec {
	return supervisor.Func(id, func(ctx context.Context) error {
		<-ctx.Done()
		<-time.After(takes)
		r.add("-" + id)
		return nil
	})
}

// slowToStart describes a service that is ready after the given time.
func (r *trace) slowToStart(id string, takes time.Duration) supervisor.ChildSpec {
	return supervisor.Service(id, func(ctx context.Context, ready func()) error {
		select {
		case <-time.After(takes):
			r.add("+" + id)
			ready()
			ready()
		case <-ctx.Done():
		}
		<-ctx.Done()
		<-time.After(time.Second)
		r.add("-" + id)
		return ctx.Err()
	})
}

func TestRunStopsTheTreeInOrderWhenItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r trace
		took, err := runFor(t, time.Hour, r.probe("a"), r.slowToStop("b", time.Second), r.probe("c"))
		require.NoError(t, err)
		assert.Equal(t, time.Hour+time.Second, took)
		assert.Equal(t, []string{"+a", "+c", "-c", "-b", "-a"}, r.take())
	})
}

func TestRunStartsNothingIfItsContextHasEnded(t *testing.T) {
	var r trace
	_, err := runFor(t, 0, r.probe("a"))
	require.NoError(t, err)
	assert.Empty(t, r.take())
}

func TestRunStopsInOrderDuringTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r trace
		inner := supervisor.Spec{Children: []supervisor.ChildSpec{r.probe("b"), r.slowToStart("c", time.Hour)}}
		took, err := runFor(t, time.Second, r.probe("a"), supervisor.Sub("inner", inner), r.probe("d"))
		require.NoError(t, err)
		assert.Equal(t, 2*time.Second, took)
		assert.Equal(t, []string{"+a", "+b", "-c", "-b", "-a"}, r.take())
	})
}

func TestRunStartsNoFurtherChildOnceItsContextHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r trace
		slow := r.probe("a")
		start := slow.Start
		slow.Start = func(c *actors.Context) (*actors.PID, error) {
			<-time.After(2 * time.Second)
			return start(c)
		}
		_, err := runFor(t, time.Second, slow, r.probe("b"))
		require.NoError(t, err)
		assert.Equal(t, []string{"+a", "-a"}, r.take())
	})
}

func TestRunReturnsWhyTheTreeHasExited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r trace
		took, err := runFor(t, time.Hour, r.probe("a"), supervisor.Func("b", func(context.Context) error { return errBoom }))
		require.ErrorAs(t, err, new(*supervisor.GaveUpError))
		require.ErrorIs(t, err, errBoom)
		assert.Zero(t, took)
		assert.Equal(t, []string{"+a", "-a"}, r.take())

		_, err = runFor(t, time.Hour, supervisor.ChildSpec{})
		require.ErrorAs(t, err, new(*supervisor.SpecError))

		job := supervisor.Func("job", func(context.Context) error { return nil })
		job.Restart, job.Significant = supervisor.Transient, true
		done := supervisor.Spec{AutoShutdown: supervisor.AnySignificant, Children: []supervisor.ChildSpec{job}}
		require.NoError(t, supervisor.RunWith(t.Context(), done, actors.Options{Logger: slog.New(slog.DiscardHandler)}))
	})
}

func TestRunReportsAChildThatDoesNotStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		deaf := new(trace).slowToStop("deaf", time.Hour)
		err := supervisor.Run(ctx, supervisor.Spec{Log: slog.New(slog.DiscardHandler), Children: []supervisor.ChildSpec{deaf}})
		require.ErrorAs(t, err, new(*actors.CloseError))
		assert.Equal(t, 11*time.Second, time.Since(began))
		actortest.Elapse(time.Hour)
	})
}

func TestRunLogsCrashesByDefault(t *testing.T) {
	var output bytes.Buffer
	defer slog.SetDefault(slog.Default())                        //nolint:forbidigo // the subject of this test
	slog.SetDefault(slog.New(slog.NewTextHandler(&output, nil))) //nolint:forbidigo // the subject of this test
	crashes := supervisor.Func("loop", func(context.Context) error { panic(errBoom) })
	require.Error(t, supervisor.Run(t.Context(), supervisor.Spec{Children: []supervisor.ChildSpec{crashes}}))
	assert.Contains(t, output.String(), "process_crashed")
}

type panickingWriter struct{}

func (panickingWriter) Write([]byte) (int, error) { panic(errBoom) }

func TestALoggerThatPanicsEndsNoTree(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	starts := 0
	crashesOnce := supervisor.Func("loop", func(running context.Context) error {
		if starts++; starts == 1 {
			return errBoom
		}
		cancel()
		<-running.Done()
		return nil
	})
	log := slog.New(slog.NewTextHandler(panickingWriter{}, nil))
	require.NoError(t, supervisor.Run(ctx, supervisor.Spec{Log: log, Children: []supervisor.ChildSpec{crashesOnce}}))
}

func TestAFunctionFindsItsSystem(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	assert.Nil(t, supervisor.SystemOf(ctx))
	theirs := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	client := supervisor.Func("client", func(ctx context.Context) error {
		defer cancel()
		assert.True(t, supervisor.SystemOf(ctx).Whereis("a").Alive())
		assert.Same(t, theirs, supervisor.SystemOf(ctx).ActorSystem())
		return nil
	})
	client.Restart = supervisor.Temporary
	spec := supervisor.Spec{Children: []supervisor.ChildSpec{probe("a"), client}}
	require.NoError(t, supervisor.RunWith(ctx, spec, actors.Options{ActorSystem: theirs}))
}

func TestLaterChildrenWaitForAService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r trace
		_, err := runFor(t, time.Hour, r.slowToStart("a", 30*time.Second), r.probe("b"))
		require.NoError(t, err)
		assert.Equal(t, []string{"+a", "+b", "-b", "-a"}, r.take())
	})
}

func TestAServiceThatIsNeverReadyFailsTheStart(t *testing.T) {
	for want, run := range map[string]func(context.Context){
		"panic: boom":         func(context.Context) { panic(errBoom) },
		"before it was ready": func(context.Context) {},
		"init timed out":      func(ctx context.Context) { <-ctx.Done() },
	} {
		synctest.Test(t, func(t *testing.T) {
			var r trace
			service := supervisor.Service("b", func(ctx context.Context, _ func()) error { run(ctx); return nil })
			_, err := runFor(t, time.Hour, r.probe("a"), service, r.probe("c"))
			require.ErrorAs(t, err, new(*supervisor.StartError))
			require.ErrorContains(t, err, want)
			assert.Equal(t, []string{"+a", "-a"}, r.take())
		})
	}
	_, err := runFor(t, time.Hour, supervisor.Service("port", func(context.Context, func()) error { return errBoom }))
	require.ErrorIs(t, err, errBoom)
}

func TestAServiceThatFailsOnceItIsReadyIsRestarted(t *testing.T) {
	for range 100 {
		_, err := runFor(t, time.Hour, supervisor.Service("a", func(_ context.Context, ready func()) error {
			ready()
			return errBoom
		}))
		require.ErrorAs(t, err, new(*supervisor.GaveUpError))
		require.ErrorIs(t, err, errBoom)
	}
}

func TestAStopInterruptsTheRestartOfAService(t *testing.T) {
	for name, stop := range map[string]func(top *actors.PID){
		"Stop":   func(top *actors.PID) { assert.NoError(t, top.Stop(context.Background(), actors.Shutdown)) },
		"Exit":   func(top *actors.PID) { top.Exit(actors.Shutdown) },
		"Poison": func(top *actors.PID) { top.System().ActorSystem().Root.Poison(top.Actor()) },
		"Halt":   func(top *actors.PID) { top.System().ActorSystem().Root.Stop(top.Actor()) },
	} {
		for _, isNested := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					starts := 0
					spec := supervisor.Spec{Children: []supervisor.ChildSpec{
						supervisor.Service("a", func(ctx context.Context, ready func()) error {
							if starts++; starts == 1 {
								ready()
								return errBoom
							}
							<-ctx.Done()
							return errors.Join(errors.New("connecting"), ctx.Err())
						}),
					}}
					if isNested {
						spec = supervisor.Spec{Children: []supervisor.ChildSpec{supervisor.Sub("inner", spec)}}
					}
					top := start(t, newSystem(t), spec)
					synctest.Wait()
					began := time.Now()
					stop(top)
					<-top.Done()
					assert.Zero(t, time.Since(began))
					assert.Equal(t, actors.Shutdown, top.Reason())
					assert.Equal(t, 2, starts)
				})
			})
		}
	}
}

func TestCloseLetsAStopWithAnEndedContextFinish(t *testing.T) {
	for name, test := range map[string]struct {
		stops, took time.Duration
		// closeTimeout is 0 for a context that has ended.
		closeTimeout time.Duration
		want         []string
	}{
		"the same context":        {stops: time.Second, took: time.Second, want: []string{"+a", "-b", "-a"}},
		"a fresh context":         {stops: time.Second, closeTimeout: time.Hour, took: time.Second, want: []string{"+a", "-b", "-a"}},
		"a stop that hangs":       {stops: time.Hour, took: time.Minute},
		"a context that ends too": {stops: time.Hour, closeTimeout: time.Second, took: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var r trace
				slow := r.slowToStop("b", test.stops)
				slow.Shutdown = supervisor.Infinity
				sys := newSystem(t)
				top := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{r.probe("a"), slow}})
				ended, cancel := context.WithCancel(t.Context())
				cancel()
				closing, cancel := context.WithTimeout(t.Context(), test.closeTimeout)
				defer cancel()

				began := time.Now()
				require.ErrorIs(t, top.Stop(ended, actors.Shutdown), context.Canceled)
				err := sys.Close(closing)
				assert.Equal(t, test.took, time.Since(began))
				if test.want == nil {
					require.ErrorAs(t, err, new(*actors.CloseError))
					assert.Equal(t, actors.Killed, top.Reason())
					actortest.Elapse(test.stops)
					return
				}
				assert.Equal(t, actors.Shutdown, top.Reason())
				assert.Equal(t, test.want, r.take())
			})
		})
	}
}

func TestCloseDoesNotProlongAStopThatHasTimedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sys := newSystem(t)
		top := start(t, sys, supervisor.Spec{Children: []supervisor.ChildSpec{new(trace).slowToStop("a", 3*time.Second)}})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, top.Stop(ctx, actors.Shutdown), context.DeadlineExceeded)
		require.ErrorAs(t, sys.Close(ctx), new(*actors.CloseError))
		assert.Equal(t, actors.Killed, top.Reason())
	})
}
