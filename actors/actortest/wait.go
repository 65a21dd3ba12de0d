package actortest

import (
	"context"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/actors"
)

// testTimeout is how long a test waits before it fails. It is far longer than anything takes, so
// that a busy machine does not fail a correct test.
const testTimeout = 20 * time.Second

// Eventually returns when cond is true, and fails the test if that takes more than 20 s. It polls
// cond in the calling goroutine.
func Eventually(t testing.TB, cond func() bool, what ...any) {
	t.Helper()
	end := time.Now().Add(testTimeout)
	pause := time.Microsecond
	for !cond() {
		if time.Now().After(end) {
			t.Fatalf("condition not reached within %v: %v", testTimeout, what)
		}
		<-time.After(pause)
		pause = min(2*pause, 5*time.Millisecond)
	}
}

// NewSystem returns a system that is closed when the test ends. The test fails if Close
// returns an error.
func NewSystem(t testing.TB, o actors.Options) *actors.System {
	t.Helper()
	sys := actors.NewSystem(o)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := sys.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	return sys
}

// NoLeaks fails the test if goroutines started after this call are still running when
// the test has ended.
func NoLeaks(t testing.TB) {
	t.Helper()
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() { goleak.VerifyNone(t, before) })
}
