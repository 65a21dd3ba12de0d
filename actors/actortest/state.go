package actortest

import (
	"context"
	"testing"

	"github.com/shearpin/shearpin/actors"
)

// State calls poll with the state of pid, between two callbacks, and returns poll's result, which
// should be a copy. The test fails if the process is dead, busy for too long, or not of type P. See
// actors.Inspect.
func State[P actors.Process, T any](t testing.TB, pid *actors.PID, poll func(P) T) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	var seen T
	if err := actors.Inspect(ctx, pid, func(p P) { seen = poll(p) }); err != nil {
		t.Fatalf("state of %v: %v", pid, err)
	}
	return seen
}

// Replace replaces a process's state, or fails the test. See actors.Replace.
func Replace[P actors.Process](t testing.TB, pid *actors.PID, f func(P) P) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if err := actors.Replace(ctx, pid, f); err != nil {
		t.Fatalf("replace the state of %v: %v", pid, err)
	}
}
