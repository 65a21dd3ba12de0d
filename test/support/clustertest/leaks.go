package clustertest

import (
	"context"
	"flag"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

// Main is the TestMain of packages that start clusters. It fails if a goroutine outlives the tests.
// By default it runs more tests at a time than there are cores, because those on real sockets
// mostly wait.
func Main(m *testing.M) {
	if parallel := flag.Lookup("test.parallel"); parallel != nil {
		_ = parallel.Value.Set(strconv.Itoa(2 * runtime.GOMAXPROCS(0)))
	}
	flag.Parse()            // which may set it again
	debug.SetGCPercent(400) // clusters come and go, and little of each is in use at a time
	goleak.VerifyTestMain(m)
}

// checkGoroutinesEnd fails a test if goroutines that it has started outlive it. Goroutines inherit
// pprof labels, so parallel tests don't interfere. Call it first, so that its check runs after all
// other clean-ups.
func checkGoroutinesEnd(t *testing.T) {
	pprof.SetGoroutineLabels(pprof.WithLabels(t.Context(), pprof.Labels("test", t.Name())))
	label := fmt.Sprintf("%q:%q", "test", t.Name())
	t.Cleanup(func() {
		pprof.SetGoroutineLabels(context.Background())
		left := func() (stacks string) {
			var all strings.Builder
			require.NoError(t, pprof.Lookup("goroutine").WriteTo(&all, 1))
			for alike := range strings.SplitSeq(all.String(), "\n\n") {
				if strings.Contains(alike, label) {
					stacks += alike + "\n\n"
				}
			}
			return stacks
		}
		assert.Eventually(t, func() bool { return left() == "" }, 10*time.Second, 10*time.Millisecond)
		assert.Empty(t, left(), "leaked goroutines")
	})
}
