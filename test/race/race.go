// Package race lets a test say that it is too slow for the race detector, which makes it ten times
// slower. Without the detector, these functions do nothing.
package race

import (
	"os"
	"testing"

	"github.com/shearpin/shearpin/test/needs"
)

// Slow marks a test that would take minutes under the detector, because it types whole runbooks
// into a shell or simulates hours. It is only raced if SHEARPIN_RACE_SLOW is set, as in .ci/soak.
func Slow(t testing.TB) {
	t.Helper()
	needs.That(t, !enabled || os.Getenv("SHEARPIN_RACE_SLOW") != "", "SHEARPIN_RACE_SLOW=1, or a build without -race")
}

// Never marks an expensive test in which the detector would find nothing new, because it repeats a
// scene at each of its points, or only drives pure functions and machines.
func Never(t testing.TB) {
	t.Helper()
	needs.That(t, !enabled, "a build without -race")
}
