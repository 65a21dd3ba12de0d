package daemon

import (
	"encoding/json"
	"fmt"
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

// written returns the connection limits that an engine with plenty of descriptors gets.
func written(t *testing.T, given string) (clients, system uint64) {
	c := &Config{Folder: t.TempDir(), Listen: ":1", Local: "127.0.0.1:2", Passwords: []string{"x"}, Settings: []byte(given)}
	settings, err := c.settings(t.Context(), "y")
	require.NoError(t, err)
	text, err := json.Marshal(settings)
	require.NoError(t, err)
	limits := struct {
		All    uint64 `json:"max_connections"`
		System uint64 `json:"system_connections"`
	}{60000, 5000}
	require.NoError(t, json.Unmarshal(text, &limits))
	return limits.All - limits.System, limits.System
}

func TestClientsGetAShareOfMaxConnections(t *testing.T) {
	for wanted, want := range map[int]uint64{
		0: 55000, 1: 1, 50: 25, 352: 176, 5000: 2500, 5001: 2501, 30000: 25000,
	} {
		clients, system := written(t, fmt.Sprintf(`{"max_connections": %d}`, wanted))
		assert.Equal(t, want, clients, wanted)
		assert.EqualValues(t, 5000, system, "replication needs as many connections as before")
	}
}

func TestTheSystemConnectionsOnlyTakeOpenFilesThatAreLeft(t *testing.T) {
	for openFiles, want := range map[uint64]uint64{2600: 176, 4000: 1576, 16384: 5000} {
		settings := object{"max_connections": 352}
		shareConnections(settings, openFiles)
		assert.Empty(t, fitConnections(settings, openFiles))
		assert.Equal(t, object{"max_connections": 176 + want, "system_connections": want}, settings)
	}
}

func TestAPairOfConnectionLimitsIsKeptButMayCauseAWarning(t *testing.T) {
	for given, want := range map[string]string{
		`{}`:                        "",
		`{"max_connections": 5000}`: "",
		`{"max_connections": 900, "system_connections": 100}`: "",
		`{"max_connections": 900, "system_connections": 900}`: "no client can connect",
		`{"max_connections": 900, "system_connections": 901}`: "no limit",
		`{"system_connections": 60000}`:                       "no client can connect",
	} {
		warning := (&Config{Settings: []byte(given)}).ConnectionsWarning()
		assert.Contains(t, warning, want, given)
		assert.Equal(t, want == "", warning == "", "%s: %s", given, warning)
	}
	clients, system := written(t, `{"max_connections": 900, "system_connections": 900}`)
	assert.Equal(t, [2]uint64{0, 900}, [2]uint64{clients, system})
}

func TestLimitsThatNeedARestartAreNamed(t *testing.T) {
	for _, test := range []struct{ settings, clients, system, want string }{
		{`{}`, "55000", "5000", ""},
		{`{"max_connections": 40}`, "20", "5000", ""},
		{`{"max_connections": 400}`, "20", "5000", "uses max_connections 5020 instead of 5200; restart the engine"},
		{`{}`, "50", "200", "max_connections 250 instead of 60000 and system_connections 200 instead of 5000; restart"},
	} {
		config := &Config{Folder: t.TempDir(), Settings: []byte(test.settings)}
		warning := config.unappliedLimits(object{"max_user_connections": test.clients, "max_system_connections": test.system})
		assert.Contains(t, warning, test.want, test.settings)
		assert.Equal(t, test.want == "", warning == "", warning)
	}
}
