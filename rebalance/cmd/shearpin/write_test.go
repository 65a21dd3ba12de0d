package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// In a folder like /tmp, somebody else may have put links where files are about to be written.
func TestFileWritesDoNotFollowLinks(t *testing.T) {
	dir := t.TempDir()
	victim, plan := filepath.Join(dir, "victim"), filepath.Join(dir, "plan.json")
	require.NoError(t, os.WriteFile(victim, []byte("mine"), 0o600))
	require.NoError(t, os.Symlink(victim, plan))
	require.NoError(t, os.Symlink(victim, plan+".new"))
	require.NoError(t, writeWhole("--out", plan, []byte("plan"), 0o644))
	text, err := os.ReadFile(victim)
	require.NoError(t, err)
	assert.Equal(t, "mine", string(text))
	info, err := os.Lstat(plan)
	require.NoError(t, err)
	assert.True(t, info.Mode().IsRegular())
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, entries, 3, "nothing else is left")

	require.NoError(t, os.Mkdir(filepath.Join(dir, "folder"), 0o700))
	require.ErrorContains(t, writeWhole("--out", filepath.Join(dir, "folder"), nil, 0o644), "--out: ")
	entries, err = os.ReadDir(dir)
	require.NoError(t, err)
	assert.Len(t, entries, 4, "nor after an error")
	missing := filepath.Join(dir, "missing", "plan")
	require.EqualError(t, writeWhole("--out", missing, nil, 0o644), "--out: open "+missing+": no such file or directory")
}
