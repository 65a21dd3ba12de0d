package disk

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
)

func TestBucketNamesThatAFileSystemWouldMisread(t *testing.T) {
	d := &Dir{dir: "dir"}
	assert.Equal(t, filepath.Join("dir", "travel-sample_1%.2.bucket"), d.Path("travel-sample_1%.2"))
	assert.Equal(t, filepath.Join("dir", "..bucket"), d.Path("."))
	assert.Equal(t, filepath.Join("dir", "=2f2e2e.bucket"), d.Path("/.."))
	assert.NotEqual(t, d.Path("=41"), d.Path("A"))
	assert.NotEqual(t, d.Path("=2f"), d.Path("/"))
}

func TestDamagedSettingsAreReportedOnce(t *testing.T) {
	d := &Dir{dir: t.TempDir(), noSync: true}
	f, err := d.Create("orders", map[string]string{"name": "orders"}, nil)
	require.NoError(t, err)
	require.NoError(t, f.update(func(tx *bbolt.Tx) error { return tx.Bucket(rootName).Put([]byte(settingsKey), []byte("x")) }))
	require.NoError(t, f.Close())
	_, err = d.Open(f.Path(), &map[string]string{})
	assert.EqualError(t, err, f.Path()+" is corrupt: settings: record too short")
}
