package atomicfile

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

// onSync calls f in place of each sync. The test runs in a new directory.
func onSync(t *testing.T, f func(name string) error) {
	needs.That(t, runtime.GOOS != "windows", "an operating system that can sync directories")
	t.Chdir(t.TempDir())
	syncFile = func(file *os.File) error { return f(file.Name()) }
	t.Cleanup(func() { syncFile = (*os.File).Sync })
}

func content(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

func TestTheContentIsSyncedBeforeTheRenameAndTheDirectoryAfterIt(t *testing.T) {
	var synced []string
	onSync(t, func(name string) error {
		if IsScratch(name, "key") {
			name = "scratch file with " + content(t, name)
		}
		synced = append(synced, name+", key is "+content(t, "key"))
		return nil
	})
	require.NoError(t, Replace("key", []byte("old"), 0o600, NoSync))
	require.NoError(t, Replace("key", []byte("new"), 0o600))
	assert.Equal(t, []string{"scratch file with new, key is old", "., key is new"}, synced)
}

func TestEveryDirectoryThatChangesIsSynced(t *testing.T) {
	var synced []string
	onSync(t, func(name string) error { synced = append(synced, name); return nil })
	require.NoError(t, MkdirAll("a/b/c/", 0o700))
	require.NoError(t, MkdirAll("a/b", 0o700))
	require.NoError(t, Rename("a/b/c", "a/c"))
	assert.Equal(t, []string{".", "a", "a/b", "a", "a/b"}, synced)
}

func TestAFailureLeavesTheOldFileAndNothingElse(t *testing.T) {
	broken := errors.New("the disk is broken")
	onSync(t, func(name string) error { return &fs.PathError{Op: "sync", Path: name, Err: broken} })
	require.NoError(t, os.WriteFile("key", []byte("old"), 0o600))
	assert.EqualError(t, Replace("key", []byte("new"), 0o600), "sync key: the disk is broken")
	assert.Equal(t, "old", content(t, "key"))
	left, err := filepath.Glob("*")
	require.NoError(t, err)
	assert.Equal(t, []string{"key"}, left)
	assert.Error(t, MkdirAll("key", 0o700))
}

func TestOnlyOldScratchFilesAreRemoved(t *testing.T) {
	onSync(t, func(string) error { return nil })
	stale, running, foreign := "key.new-"+rand.Text(), "key.new-"+rand.Text(), "key.new-draft"
	misdated := "key.new-" + rand.Text()
	for name, age := range map[string]time.Duration{stale: 2 * staleAfter, misdated: -2 * staleAfter, running: 0, foreign: 2 * staleAfter} {
		require.NoError(t, os.WriteFile(name, nil, 0o600))
		require.NoError(t, os.Chtimes(name, time.Time{}, time.Now().Add(-age)))
	}
	require.NoError(t, Replace("key", nil, 0o666, IgnoreUmask))
	left, err := filepath.Glob("*")
	require.NoError(t, err)
	assert.ElementsMatch(t, []string{"key", running, foreign}, left)
	info, err := os.Stat("key")
	require.NoError(t, err)
	assert.Equal(t, fs.FileMode(0o666), info.Mode())
}
