// Package long tells tests whether the build tag "long" is set. Without it, an expensive suite runs
// only a case or two, so that "go test ./..." stays quick. .ci/run and .ci/soak set the tag. A test
// that takes more than a third of a second calls [Only]. A file whose tests are all expensive has
// the tag as its build constraint.
package long

import (
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/shearpin/shearpin/test/needs"
)

// Enabled reports whether the build tag "long" is set. It comes from the program's build settings,
// because a constant would make Go compile each package that uses it a second time.
var Enabled = slices.Contains(strings.Split(setting("-tags"), ","), "long")

// setting returns the value of a flag with which the program was built.
func setting(flag string) string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == flag {
				return s.Value
			}
		}
	}
	return ""
}

// Choose returns full if the tag is set, and quick otherwise.
func Choose[T any](quick, full T) T {
	if Enabled {
		return full
	}
	return quick
}

// Runs reports whether the case with this name should run: all cases do if the tag is set, and
// otherwise only the quick ones.
func Runs(name string, quick ...string) bool { return Enabled || slices.Contains(quick, name) }

// Only skips an expensive test unless the tag is set.
func Only(t testing.TB) {
	t.Helper()
	needs.That(t, Enabled, "-tags long")
}
