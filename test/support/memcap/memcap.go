// Package memcap runs a test under a cap on memory, so that code which allocates by the size of its
// input fails that test, instead of exhausting the machine.
package memcap

import (
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// room is how many bytes of address space a capped test may add to what it has at its start.
const room = 512 << 20

// inside is the environment variable that marks the capped process.
const inside = "SHEARPIN_TEST_MEMCAP"

// Run starts the calling test again in a process of its own, and calls test there under the cap.
// The caller must be a top-level test that does nothing else.
func Run(t *testing.T, test func()) {
	t.Helper()
	if os.Getenv(inside) != "" {
		limit := uint64(room)
		if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
			limit *= 6 // the race detector has shadow memory for the heap
		}
		limitGrowth(t, limit)
		test()
		return
	}
	program, err := os.Executable()
	require.NoError(t, err)
	capped := exec.CommandContext(t.Context(), program, "-test.v", "-test.run=^"+regexp.QuoteMeta(t.Name())+"$")
	// Each thread, and each of the C library's arenas, reserves address space that it never uses.
	capped.Env = append(os.Environ(), inside+"=1", "GOMAXPROCS=2", "MALLOC_ARENA_MAX=1", "GOGC=100")
	output, err := capped.CombinedOutput()
	require.NoErrorf(t, err, "%.8000s", output)
	require.Contains(t, string(output), "--- PASS: "+t.Name()+" ")
}
