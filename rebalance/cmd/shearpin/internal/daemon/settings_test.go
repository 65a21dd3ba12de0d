package daemon

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErrorNamesSettingWithWrongType(t *testing.T) {
	for text, want := range map[string]string{
		`{"max_connections": "70000"}`:    "max_connections must be a whole number",
		`{"max_connections": -1}`:         "max_connections must be a whole number",
		`{"num_reader_threads": "8"}`:     "num_reader_threads must be a whole number",
		`{"logger": {"console": "true"}}`: "logger.console must be true or false",
		`{"logger": null}`:                "logger must be an object",
		`{"interfaces": []}`:              "must not set interfaces",
		`{} {}`:                           "must be a JSON object",
	} {
		require.ErrorContains(t, CheckSettings([]byte(text)), want, text)
	}
	require.NoError(t, CheckSettings([]byte(`{"max_connections": 70000, "num_reader_threads": "default", "of_a_later_engine": 1.5}`)))
}

func TestSettingsAreMergedKeyByKey(t *testing.T) {
	c := &Config{
		Folder: "/engine", Listen: ":1", Local: "127.0.0.1:2", Passwords: []string{"secret"},
		Settings: []byte(`{"logger": {"cyclesize": 1000}}`),
	}
	settings, err := c.settings(t.Context(), "keeper")
	require.NoError(t, err)
	assert.Equal(t, object{"filename": c.path("log/memcached.log"), "cyclesize": json.Number("1000")}, settings["logger"])
}

func TestWildcardPortListensOnIPv4AndIPv6(t *testing.T) {
	for addr, want := range map[string]string{
		":1": "* required optional", "0.0.0.0:1": "* required optional", "[::]:1": "* optional required",
		"127.0.0.1:1": "127.0.0.1 required off", "[::1]:1": "::1 off required",
	} {
		value, err := port(t.Context(), "public", addr, false, false)
		require.NoError(t, err)
		assert.Equal(t, want, fmt.Sprintf("%s %s %s", value["host"], value["ipv4"], value["ipv6"]), addr)
	}
}

func TestOnlyALongPasswordSeedsTheSaltsOfUnknownUsers(t *testing.T) {
	first, second := strings.Repeat("a", 26), strings.Repeat("b", 26)
	long, short := &Config{Passwords: []string{strings.Repeat("c", 26)}}, &Config{Passwords: []string{"secret"}}
	assert.Equal(t, long.fallbackSalt(first), long.fallbackSalt(second))
	assert.NotEqual(t, short.fallbackSalt(first), short.fallbackSalt(second))
}

func TestOldLogsAreDeleted(t *testing.T) {
	c := &Config{Folder: t.TempDir(), Settings: []byte(`{"logger": {"max_aggregated_size": 25}}`)}
	require.NoError(t, os.Mkdir(c.path("log"), 0o700))
	for _, name := range []string{"memcached.log.000008.txt", "memcached.log.000009.txt", "memcached.log.000010.txt", "notes"} {
		require.NoError(t, os.WriteFile(c.path("log/"+name), make([]byte, 10), 0o600))
	}
	require.NoError(t, c.deleteOldLogs())
	left, err := filepath.Glob(c.path("log/*"))
	require.NoError(t, err)
	assert.Equal(t, []string{c.path("log/memcached.log.000009.txt"), c.path("log/memcached.log.000010.txt"), c.path("log/notes")}, left)
}
