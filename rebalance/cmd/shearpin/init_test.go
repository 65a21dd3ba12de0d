package main

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
)

func TestEveryKeyThatInitCommentsOutCanBeUsed(t *testing.T) {
	text, err := (&initCommand{Bucket: "orders", System: true}).text()
	require.NoError(t, err)
	all := regexp.MustCompile(`(?m)^( *)#(\w|  [\w-])`).ReplaceAll(text, []byte("$1$2"))
	file, err := config.Parse("cluster.yaml", all)
	require.NoError(t, err, "%s", all)
	assert.Equal(t, "/var/lib/shearpin/shearpin.db", file.Store)
	assert.Len(t, file.Control.Tokens, 1)
	assert.NotZero(t, file.Throttle.BytesPerSecond)
}

func TestInitTurnsAutomaticFailoverOnIfAllNodesHaveAgents(t *testing.T) {
	for agents, mode := range map[string]string{"": "", "a=a:2": "", "a=a:2 b=b:2": "on"} {
		command := &initCommand{Config: "cluster.yaml", Bucket: "orders", Node: []string{"a=a:1", "b=b:1"}, Agent: strings.Fields(agents)}
		require.NoError(t, command.validate())
		text, err := command.text()
		require.NoError(t, err)
		file, err := config.Parse("cluster.yaml", text)
		require.NoError(t, err, "%s", text)
		assert.Equal(t, mode, file.AutoFailover.Mode, agents)
		if settings := file.AutoFailover.Settings(); mode == "on" {
			assert.Equal(t, []string{"15s", "30s"}, []string{settings.After.Duration().String(), settings.AddBackAfter.Duration().String()})
			assert.Equal(t, 2*time.Minute, settings.DiskPeriod.Duration())
		}
		assert.True(t, file.Retry.Enabled)
	}
}

func TestInitDoesNotOverwriteExistingFiles(t *testing.T) {
	dir := t.TempDir()
	initialise := func(file string, args ...string) (status int, output string) {
		var errs strings.Builder
		status = run(append([]string{"init", "--config", filepath.Join(dir, file)}, args...), streams{out: io.Discard, err: &errs})
		return status, errs.String()
	}
	read := func(file string) string {
		text, err := os.ReadFile(filepath.Join(dir, file))
		require.NoError(t, err)
		return string(text)
	}
	status, output := initialise("a.yaml", "--node", "n0=a:1", "--node", "n0=b:1")
	assert.Equal(t, exitUsage, status, output)
	assert.NoFileExists(t, filepath.Join(dir, "a.yaml"))

	status, output = initialise(strings.Repeat("d", max(1, 92-len(dir))) + "/a.yaml") // the folder of its socket
	assert.Equal(t, exitUsage, status, output)
	assert.Contains(t, output, "control.socket")

	status, output = initialise("a.yaml", "--node", "n0=a:1")
	require.Equal(t, exitComplete, status, output)
	file, token := read("a.yaml"), read(tokenFile)
	assert.Contains(t, file, "replicas: 0", "one node has no room for a replica")
	status, output = initialise("a.yaml")
	assert.Equal(t, exitFailed, status)
	assert.Contains(t, output, "a.yaml exists")
	status, _ = initialise("b.yaml")
	assert.Equal(t, exitComplete, status)
	assert.Equal(t, []string{file, token}, []string{read("a.yaml"), read(tokenFile)})
}
