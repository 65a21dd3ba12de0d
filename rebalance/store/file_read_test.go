package store_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

func TestAStoreInUseCanBeRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s.db")
	_, err := store.ReadFile(path)
	require.ErrorIs(t, err, fs.ErrNotExist)

	kept, err := store.OpenFile(path)
	require.NoError(t, err)
	_, err = kept.CompareAndSet(t.Context(), "a", []byte("0"), 0)
	require.NoError(t, err)
	writes := make(chan error, 1)
	go func() {
		var err error
		for revision := uint64(1); err == nil && revision < 50; {
			revision, err = kept.CompareAndSet(t.Context(), "a", fmt.Append(nil, revision), revision)
		}
		writes <- err
	}()
	for range 20 {
		read, err := store.ReadFile(path)
		require.NoError(t, err)
		value, revision, err := read.Get(t.Context(), "a")
		require.NoError(t, err)
		assert.Equal(t, fmt.Sprint(revision-1), string(value), "all of it is from one moment")
	}
	require.NoError(t, <-writes)
	require.NoError(t, kept.Close())

	require.NoError(t, os.WriteFile(path, []byte("milk"), 0o600))
	_, err = store.ReadFile(path)
	var corrupt *store.CorruptError
	assert.ErrorAs(t, err, &corrupt)
}

func TestReadFileReturnsErrNoCopyIfStoreCannotBeCopied(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s.db")
	kept, err := store.OpenFile(path)
	require.NoError(t, err)
	require.NoError(t, kept.Close())
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "none"))
	_, err = store.ReadFile(path)
	require.ErrorIs(t, err, store.ErrNoCopy)
}
