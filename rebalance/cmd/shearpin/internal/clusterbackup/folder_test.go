package clusterbackup

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

// testdata/format1 has the first format of the settings. Never change it.
func TestFormat1SettingsAreReadWithoutLoss(t *testing.T) {
	all, err := loadSettings("testdata/format1")
	require.NoError(t, err)
	require.Len(t, all, 1)
	want, err := os.ReadFile(filepath.Join("testdata/format1", clustersDir, all[0].Cluster.UUID, settingsName))
	require.NoError(t, err)
	again, err := backup.Seal(all[0])
	require.NoError(t, err)
	assert.JSONEq(t, string(want), string(again))

	_, err = BucketFolders(t.Context(), "testdata/format1", func(text string) { t.Error(text) })
	assert.ErrorContains(t, err, `has no backup of the bucket "stock"`)
}
