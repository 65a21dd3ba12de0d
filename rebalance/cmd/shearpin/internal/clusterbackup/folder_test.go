package clusterbackup

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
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

// The text is the first format of deleted buckets. Never change it.
func TestTheSavedSettingsOfADeletedBucketCanBeRead(t *testing.T) {
	var s settings
	require.NoError(t, json.Unmarshal([]byte(`{"deleted_buckets":[
		{"name":"stock","vbuckets":2,"replicas":0,"uuid":"u","roles":[{"name":"shop","roles":["data_reader:stock"]}]}]}`), &s))
	all, err := s.everyBucket()
	require.NoError(t, err)
	assert.Equal(t, []bucketWithRoles{{
		bucket{Name: "stock", VBuckets: 2, Replicas: new(0), UUID: "u"},
		[]cluster.User{{Name: "shop", Roles: []cluster.Role{"data_reader:stock"}}},
	}}, all)
}
