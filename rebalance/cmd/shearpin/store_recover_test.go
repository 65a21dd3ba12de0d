package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/store"
)

func TestARecoveryWithoutEtcdChoosesABackup(t *testing.T) {
	dir := t.TempDir()
	for name, day := range map[string]int{"a": 1, "b": 3, "c": 2, "b2": 2, "b3": 30_000} {
		kept, path, written := store.NewMemory(), filepath.Join(dir, name), time.Date(2026, 1, day, 0, 0, 0, 0, time.UTC)
		_, err := store.NewBuckets(t.Context(), kept)
		require.NoError(t, err)
		_, err = kept.CompareAndSet(t.Context(), "origin", []byte(name), 0)
		var backup bytes.Buffer
		require.NoError(t, errors.Join(err, store.Backup(t.Context(), kept, &backup)))
		require.NoError(t, errors.Join(os.WriteFile(path, backup.Bytes(), 0o600), os.Chtimes(path, written, written)))
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "damaged"), nil, 0o600))
	for name, story := range map[string]struct{ backup, nightly, origin, message, fails string }{
		"the newest":    {nightly: "?", origin: "b", message: "taken from " + filepath.Join(dir, "b")},
		"a named one":   {backup: filepath.Join(dir, "a"), nightly: "?", origin: "a", message: "taken from " + filepath.Join(dir, "a")},
		"none":          {nightly: "none", message: "rebuilt from the nodes"},
		"a wrong name":  {backup: filepath.Join(dir, "missing"), nightly: "?", fails: "missing"},
		"a wrong date":  {nightly: "b?", fails: "b3 is dated in the future"},
		"the only one":  {nightly: "b3", origin: "b3", message: "taken from " + filepath.Join(dir, "b3")},
		"a damaged one": {nightly: "damaged", fails: "damaged: store: not a backup"},
	} {
		var output strings.Builder
		command := storeRecoverCommand{Backup: story.backup, EtcdData: dir}
		old, err := command.oldStore(t.Context(), "/shearpin", filepath.Join(dir, story.nightly), streams{out: &output})
		if story.fails != "" {
			require.ErrorContains(t, err, story.fails, name)
			assert.NotContains(t, output.String(), "taken from", name)
			continue
		}
		require.NoError(t, err, name)
		origin, _, _ := old.Get(t.Context(), "origin") // an empty store has none
		assert.Equal(t, story.origin, string(origin), name)
		assert.Contains(t, output.String(), story.message, name)
	}
}
