package processes_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The processes run in the folder, so they find nothing by a path that is relative to ours.
func TestTheFolderMayBeRelative(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("tmp", 0o700))
	t.Setenv("TMPDIR", "tmp")
	deployment, err := processes.New(processes.Options{})
	require.NoError(t, err)
	assert.True(t, filepath.IsAbs(deployment.Dir()), deployment.Dir())
	require.NoError(t, deployment.Close())
	assert.NoDirExists(t, deployment.Dir())
}

func TestFolderPathTooLongForSocketIsRejected(t *testing.T) {
	long := filepath.Join(t.TempDir(), strings.Repeat("x", 100))
	require.NoError(t, os.Mkdir(long, 0o700))
	t.Setenv("TMPDIR", long)
	_, err := processes.New(processes.Options{})
	require.ErrorContains(t, err, "TMPDIR is too long")
	left, err := os.ReadDir(long)
	require.NoError(t, err)
	assert.Empty(t, left)
}

func TestSumOfAMetric(t *testing.T) {
	assert.Equal(t, 5, processes.Sum(`# HELP runs_total {of} 7
runs_total{outcome="clean",node="a } 9"} 2
runs_total{outcome="repaired"} 3
runs_total_ever{outcome="repaired"} 100
`, "runs_total"))
	assert.Zero(t, processes.Sum("", "runs_total"))
}
