package folder

import (
	"archive/tar"
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withHoles returns an archive of sparse files that each consist of one hole.
func withHoles(t *testing.T, files, size int) []byte {
	var packed bytes.Buffer
	archive := tar.NewWriter(&packed)
	for i := range files {
		require.NoError(t, archive.WriteHeader(&tar.Header{Name: fmt.Sprint("hole", i), PAXRecords: map[string]string{
			"NEW.sparse.size": fmt.Sprint(size), "NEW.sparse.numblocks": "1", "NEW.sparse.map": fmt.Sprint(size, ",0"),
		}}))
	}
	require.NoError(t, archive.Close())
	return bytes.ReplaceAll(packed.Bytes(), []byte("NEW."), []byte("GNU.")) // the writer drops records with the real prefix
}

func TestAnArchiveDoesNotUnpackToMoreThanItsSize(t *testing.T) {
	_, err := unpack(withHoles(t, 1, 1<<20))
	assert.ErrorContains(t, err, "larger than the archive")
	_, err = unpack(withHoles(t, 100, 100<<10))
	assert.ErrorContains(t, err, "larger than the archive", "each file alone is smaller")
	small, err := unpack(withHoles(t, 1, 10))
	require.NoError(t, err)
	assert.Len(t, small, 1)
}
