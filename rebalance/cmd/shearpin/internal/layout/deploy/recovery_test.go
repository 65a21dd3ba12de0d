package deploy

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
)

// The folder is a fixture of the first release that can recover.
func TestTheStepsOfARecovery(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, layout.Private), os.DirFS("../testdata/recovering")))
	c, err := layout.Read(dir)
	require.NoError(t, err)
	datadriven.RunTest(t, "testdata/recovery", func(_ *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "forecast" {
			return describe(For(c, "cluster").ForecastPlan())
		}
		p := &Plan{}
		For(c, "cluster").recoverFirst(p)
		For(c, "cluster").concludeRecovery(p)
		assert.Subset(t, For(c, "cluster").ChangePlan().Steps, p.Steps)
		return describe(p)
	})
	assert.NotContains(t, For(c, "cluster").ChangePlan().Script(), "retire_nodes n", "the recovery has taken the lost nodes out")
	c.Change.Leaving = append(c.Change.Leaving, layout.Leaving{Name: "n4", Address: "e"})
	assert.Contains(t, For(c, "cluster").ChangePlan().Script(), "retire_nodes n2 n4", "a node that is retired later is still a member")
}
