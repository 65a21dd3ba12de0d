package supervisor_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/supervisor"
)

func TestOnlyATopSupervisorWithoutALoggerReportsToTheDefaultLogger(t *testing.T) {
	silent := slog.New(slog.DiscardHandler)
	for name, test := range map[string]struct {
		system, spec *slog.Logger
		lines        int
	}{
		"no logger":                   {lines: 1},
		"a library has passed on nil": {system: task.GuardLog(nil), spec: task.GuardLog(nil).With("part", "top"), lines: 1},
		"the system's":                {system: silent},
		"the supervisor's":            {spec: silent},
	} {
		t.Run(name, func(t *testing.T) {
			var output bytes.Buffer
			defer slog.SetDefault(slog.Default())                        //nolint:forbidigo // the subject of this test
			slog.SetDefault(slog.New(slog.NewTextHandler(&output, nil))) //nolint:forbidigo // the subject of this test
			synctest.Test(t, func(t *testing.T) {
				inner := supervisor.Spec{Name: "inner", Children: []supervisor.ChildSpec{
					supervisor.Func("loop", func(context.Context) error { return errBoom }),
				}}
				top := start(t, actortest.NewSystem(t, actors.Options{Logger: test.system}),
					supervisor.Spec{Name: "top", Log: test.spec, Children: []supervisor.ChildSpec{supervisor.Sub("inner", inner)}})
				<-top.Done()
			})
			assert.Equal(t, test.lines, strings.Count(output.String(), "\n"))
			assert.Equal(t, test.lines, strings.Count(output.String(), "supervisor=top child=inner"))
			assert.Equal(t, test.lines, strings.Count(output.String(), "boom"))
		})
	}
}
