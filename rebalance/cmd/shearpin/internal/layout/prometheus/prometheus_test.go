package prometheus

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/test/support/releases"
)

func TestAnUpgradeOnlyReplacesUneditedAlerts(t *testing.T) {
	digest := fmt.Sprintf("%.8x", sha256.Sum256([]byte("released")))
	releasedAlerts["0.0"] = digest
	defer delete(releasedAlerts, "0.0")
	for _, c := range []struct{ before, after, says string }{
		{"released", string(alerts), "Reload Prometheus"},
		{"edited", "edited", "was kept"},
		{string(alerts), string(alerts), "^$"},
	} {
		dir := t.TempDir()
		var out strings.Builder
		require.NoError(t, UpgradeAlerts(dir, &out), "folders from before 0.5 have no alerts")
		path := filepath.Join(dir, layout.PrometheusFolder, alertsFile)
		require.NoError(t, os.Mkdir(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(c.before), 0o600))
		require.NoError(t, UpgradeAlerts(dir, &out))
		after, err := os.ReadFile(path)
		require.NoError(t, err)
		assert.Equal(t, c.after, string(after))
		assert.Regexp(t, c.says, out.String())
	}
}

func TestTheAlertsOfEveryReleaseAreKnown(t *testing.T) {
	var released []string
	for tenths := 5; ; tenths++ {
		version := fmt.Sprintf("%d.%d", tenths/10, tenths%10)
		if _, err := releases.Commit("../../../../../..", version); err != nil {
			break
		}
		released = append(released, version)
	}
	assert.ElementsMatch(t, released, slices.Collect(maps.Keys(releasedAlerts)))
}
