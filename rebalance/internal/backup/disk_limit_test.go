package backup_test

import (
	"context"
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
)

// stored returns the size of the files of changes in the folder.
func (w *world) stored() (bytes uint64) {
	require.NoError(w, filepath.WalkDir(w.folder, func(path string, d fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".zst" {
			return err
		}
		if info, err := d.Info(); err == nil { // a worker may just have deleted its file
			bytes += uint64(info.Size())
		}
		return nil
	}))
	return bytes
}

func TestABackupThatWouldFillItsDiskOnlyDeletesItsOwnFiles(t *testing.T) {
	inWorld(t, func(w *world) {
		w.put(0, 120, 64)
		w.create(backup.Schedule{})
		one := w.stored()
		size, fullest := one*21/10, uint64(0) // a second full backup fills 95 %
		when := backup.Schedule{Full: true, Keep: 1}.OnDisk(func() hoststat.Space {
			fullest = max(fullest, w.stored())
			return hoststat.Space{Size: size, Free: size - w.stored()}
		})
		interrupted, cancel := context.WithCancel(w.Context())
		_, err := backup.Create(interrupted, w.access("orders"), w.folder, when, onStep(func(int) { cancel() }).of("backing up vbuckets"))
		require.ErrorIs(w, err, context.Canceled)
		require.Equal(w, []string{"1 complete", "2 unfinished"}, w.states(), "an interrupted backup stays")

		_, err = backup.Create(w.Context(), w.access("orders"), w.folder, when, nil)
		require.ErrorContains(w, err, "would be more than 89% full. Its unfinished files were deleted")
		assert.Less(w, fullest, size*9/10)
		assert.Equal(w, one, w.stored())
		assert.Equal(w, []string{"1 complete"}, w.states())
		w.requireRestorable()

		when.MaxDiskUse = 99
		assert.Equal(w, []int{1}, w.create(when).Deleted)
	})
}
