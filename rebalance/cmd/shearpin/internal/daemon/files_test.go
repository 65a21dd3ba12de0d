package daemon

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAnEngineStartsOnAFullDiskAndAfterDamage(t *testing.T) {
	c := &Config{Command: Embedded, Folder: t.TempDir(), Listen: "0.0.0.0:11210", Local: "127.0.0.1:11209", User: "manager", Passwords: []string{"secret"}}
	require.NoError(t, c.write(t.Context(), []byte(`{"hashes": {"shop": {}}, "privileges": {"shop": {}}}`)))
	good, err := os.ReadFile(c.path(passwordsFile))
	require.NoError(t, err)
	assert.Contains(t, string(good), "shop")

	require.NoError(t, os.WriteFile(c.path(passwordsFile), good[:10], 0o600))
	require.NoError(t, c.write(t.Context(), nil))
	repaired, err := os.ReadFile(c.path(passwordsFile))
	require.NoError(t, err)
	assert.Equal(t, good, repaired)

	for _, name := range []string{settingsFile, passwordsFile, privilegesFile} {
		require.NoError(t, os.Mkdir(c.path(name+".new"), 0o700)) // now no file can be replaced
	}
	require.NoError(t, c.write(t.Context(), nil))
	c.Passwords = []string{"another"}
	require.Error(t, c.write(t.Context(), nil))
}
