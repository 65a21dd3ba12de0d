package task_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
)

func buggyWork() error { panic(io.EOF) }

func requireOriginalPanic(t *testing.T, err error) {
	t.Helper()
	var crash *task.Panic
	require.ErrorAs(t, err, &crash)
	assert.Equal(t, io.EOF, crash.Value)
	assert.Regexp(t, `^\S+buggyWork\n`, crash.Stack())
	assert.NotErrorIs(t, err, io.EOF, "a panic is not an answer")
}

func TestTheOwnerLearnsHowItsWorkEnded(t *testing.T) {
	result := func(work func() error) error {
		ended := make(chan error)
		task.Start(work, func(err error) { ended <- err })
		return <-ended
	}
	assert.NoError(t, result(func() error { return nil }))
	assert.ErrorIs(t, result(func() error { return io.EOF }), io.EOF)
	assert.ErrorContains(t, result(func() error { runtime.Goexit(); return nil }), "Goexit")
	requireOriginalPanic(t, result(buggyWork))
}

func TestAPanicKeepsItsStackThroughNestedGroups(t *testing.T) {
	defer func() {
		value := recover()
		requireOriginalPanic(t, task.Recovered(value))
		assert.Contains(t, fmt.Sprint(value), "buggyWork", "the runtime prints this if nobody recovers")
		reason := actors.NewPanicError(value)
		assert.Equal(t, io.EOF, reason.Value)
		assert.Contains(t, reason.Stack(), "buggyWork")
	}()
	var outer, inner task.ErrGroup
	inner.Go(buggyWork)
	outer.Go(inner.Wait)
	assert.Fail(t, "Wait has returned", outer.Wait())
}

func TestAPanicFreesItsSlotAndCancelsTheOtherWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group, ctx := task.WithContext(t.Context())
		group.SetLimit(1)
		group.Go(buggyWork)
		group.Go(func() error { <-ctx.Done(); return ctx.Err() })
		requireOriginalPanic(t, task.Guard(nil, group.Wait))
	})
}

func TestAnErrGroupKeepsItsLimitAndItsFirstError(t *testing.T) {
	group, ctx := task.WithContext(t.Context())
	group.SetLimit(1)
	group.Go(func() error { return io.EOF })
	group.Go(func() error {
		assert.ErrorIs(t, context.Cause(ctx), io.EOF)
		return io.ErrClosedPipe
	})
	assert.ErrorIs(t, group.Wait(), io.EOF)
}

func TestAPanicIsLoggedOnceWithItsStack(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(slog.NewTextHandler(&out, nil))
	requireOriginalPanic(t, task.Guard(log, func() error { return task.Guard(log, buggyWork) }))
	task.Report(log, io.EOF)
	assert.Regexp(t, `^.*level=ERROR msg=panic_recovered err="panic: EOF" stack=.*buggyWork.*\n$`, out.String())
}

func TestALogHandlersPanicIsLoggedInPlaceOfTheRecord(t *testing.T) {
	var out bytes.Buffer
	log := task.GuardLog(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "bad" {
			panic("bug")
		}
		return a
	}})))
	log.Info("lost", "bad", 1)
	log.With("bad", 1).WithGroup("group").With("good", 1).Info("kept")
	assert.Regexp(t, `^(.*msg=panic_recovered err="panic: bug".*\n){2}.*msg=kept group.good=1\n$`, out.String())
}

func TestALogHandlerMayPanicAtEveryCall(t *testing.T) {
	log := task.GuardLog(slog.New(struct{ slog.Handler }{}))
	assert.NotPanics(t, func() { log.With("a", 1).WithGroup("b").Error("lost") })
}
