package daemon

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// clientLimit calculates as the daemon does, with unsigned numbers that wrap around.
func clientLimit(all, system, openFiles, threads uint64) uint64 {
	if reserved := 2050 + 3*(threads+2); openFiles < all+reserved {
		if all = openFiles - reserved; system > all {
			system = all / 2
		}
	}
	return all - system
}

func TestClientsGetSomeDescriptorsButNeverAll(t *testing.T) {
	for _, given := range []string{`{}`, `{"max_connections": 30000, "system_connections": 100}`} {
		for openFiles := uint64(256); openFiles < 16384; openFiles += 37 {
			settings, err := parseSettings([]byte(given))
			require.NoError(t, err)
			require.Contains(t, fitConnections(settings, openFiles), "open files")
			for _, threads := range []uint64{1, 64} {
				limit := clientLimit(settings["max_connections"].(uint64), settings["system_connections"].(uint64), openFiles, threads)
				require.GreaterOrEqual(t, limit, openFiles/4, "%s, %d files", given, openFiles)
				require.LessOrEqual(t, limit, max(openFiles/4, openFiles-min(openFiles, 2050)), "%s, %d files", given, openFiles)
			}
		}
	}
}

func TestConnectionLimitsThatFitAreLeftAlone(t *testing.T) {
	for openFiles, given := range map[uint64]string{0: `{}`, 16384: `{}`, 4096: `{"max_connections": 1000, "system_connections": 100}`} {
		settings, err := parseSettings([]byte(given))
		require.NoError(t, err)
		before := merge(object{}, settings)
		assert.Empty(t, fitConnections(settings, openFiles))
		assert.Equal(t, before, settings)
	}
}

func TestTheAgentWritesTheSettingsForTheEnginesContainer(t *testing.T) {
	c := &Config{Command: "/missing/here/memcached", Folder: t.TempDir(), Listen: ":1", Local: "127.0.0.1:2", Passwords: []string{"x"}}
	require.NoError(t, replace(c.path(launchFile), []byte(`{"root": "/opt/couchbase", "open_files": 8000}`)))
	settings, err := c.settings(t.Context(), "y")
	require.NoError(t, err)
	assert.Equal(t, "/opt/couchbase", settings["root"])
	assert.EqualValues(t, 5752, settings["max_connections"])
	assert.Contains(t, c.fewFiles(), "8000 open files, so it accepts at most 2876 connections")
}
