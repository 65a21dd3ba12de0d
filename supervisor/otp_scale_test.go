package supervisor_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/workers"
)

// OTP's scale cases were written for a bug: the set of children was copied for each one that came
// or went. They measure time, which is unreliable in a test. The same bug shows in the memory
// allocated per child, which must be the same for many children as for few. test/bench measures the
// time.

// allocated returns how many bytes f allocates for each of n.
func allocated(n int, f func()) float64 {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return float64(after.TotalAlloc-before.TotalAlloc) / float64(n)
}

// Terminating one of 10,000 dynamic children is as cheap as one of 1,000.
func TestOTP_simple_one_for_one_scale_many_temporary_children(t *testing.T) {
	long.Only(t)
	sup := start(t, newSystem(t), simple(supervisor.Temporary, 2))
	terminateAll := func(n int) float64 {
		pids := make([]*actors.PID, n)
		for i := range pids {
			pids[i] = addWith(t, sup, workers.Worker{})
		}
		workers.RequireCounts(t, sup, 1, n, 0, n)
		each := allocated(n, func() {
			for _, pid := range pids {
				require.NoError(t, supervisor.TerminateChild(t.Context(), sup, pid))
			}
		})
		workers.RequireCounts(t, sup, 1, 0, 0, 0)
		return each
	}
	few, many := terminateAll(1000), terminateAll(10_000)
	require.Less(t, many, 1.5*few)
}

// Starting and stopping children with ids is as cheap with 10,000 as with 1,000. OTP goes up to
// 100,000, as the benchmark does.
func TestOTP_scale_start_stop_many_children(t *testing.T) {
	long.Only(t)
	measure := func(n int) (starts, stops float64) {
		sup := start(t, newSystem(t), often(supervisor.OneForOne, 2))
		specs := make([]supervisor.ChildSpec, n)
		for i := range specs {
			specs[i] = workers.Worker{}.Child(fmt.Sprint("child", i))
		}
		starts = allocated(n, func() {
			for _, spec := range specs {
				add(t, sup, spec)
			}
		})
		workers.RequireCounts(t, sup, n, n, 0, n)
		stops = allocated(n, func() {
			for _, spec := range specs {
				require.NoError(t, supervisor.TerminateChild(t.Context(), sup, spec.ID))
			}
		})
		workers.RequireCounts(t, sup, n, 0, 0, n)
		return starts, stops
	}
	fewStarts, fewStops := measure(1000)
	manyStarts, manyStops := measure(10_000)
	require.Less(t, manyStarts, 1.5*fewStarts)
	require.Less(t, manyStops, 1.5*fewStops)
}
