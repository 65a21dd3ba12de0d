package daemon

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/long"
)

func TestAnEngineStartsOnAFullDiskAndAfterDamage(t *testing.T) {
	long.Only(t)
	c := &Config{
		Command: Embedded, Folder: t.TempDir(), Listen: "0.0.0.0:11210",
		Local: "127.0.0.1:11209", User: "manager", Passwords: []string{"secret"},
	}
	require.NoError(t, c.write(t.Context(), []byte(`{"hashes": {"shop": {}}, "privileges": {"shop": {}}}`), hashCache{}))
	good, err := os.ReadFile(c.path(passwordsFile))
	require.NoError(t, err)
	assert.Contains(t, string(good), "shop")

	require.NoError(t, os.WriteFile(c.path(passwordsFile), good[:10], 0o600))
	require.NoError(t, c.write(t.Context(), nil, hashCache{}))
	repaired, err := os.ReadFile(c.path(passwordsFile))
	require.NoError(t, err)
	assert.Equal(t, good, repaired)

	before := map[string]os.FileInfo{}
	for _, name := range []string{settingsFile, passwordsFile, privilegesFile} {
		before[name], err = os.Stat(c.path(name))
		require.NoError(t, err)
	}
	replaced := func(name string) bool {
		now, err := os.Stat(c.path(name))
		require.NoError(t, err)
		return !os.SameFile(before[name], now)
	}
	require.NoError(t, c.write(t.Context(), nil, hashCache{}))
	for name := range before {
		assert.False(t, replaced(name), "%s is up to date, and the disk may be full", name)
	}
	c.Passwords = []string{"another"}
	require.NoError(t, c.write(t.Context(), nil, hashCache{}))
	assert.True(t, replaced(passwordsFile))
}

func TestUnchangedPasswordsAreNotHashedAgain(t *testing.T) {
	c := &Config{
		Command: Embedded, Folder: t.TempDir(), Listen: "0.0.0.0:11210",
		Local: "127.0.0.1:11209", User: "manager", Passwords: []string{"secret"},
	}
	hashed := hashCache{}
	hashOf := func(user string) *byte { return &hashed[user].hashes.Plain.Hashes[0][0] }
	require.NoError(t, c.write(t.Context(), nil, hashed))
	manager, keeper := hashOf(c.User), hashOf(keeperUser)

	require.NoError(t, c.write(t.Context(), []byte(`{"hashes": {"shop": {}}, "privileges": {"shop": {}}}`), hashed))
	assert.Same(t, manager, hashOf(c.User))
	assert.Same(t, keeper, hashOf(keeperUser))

	c.Passwords = append(c.Passwords, "another")
	require.NoError(t, c.write(t.Context(), nil, hashed))
	assert.Len(t, hashed[c.User].hashes.Plain.Hashes, 2)
	assert.Same(t, keeper, hashOf(keeperUser))
}
