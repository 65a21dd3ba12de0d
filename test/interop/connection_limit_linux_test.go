package interop

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/test/needs"
)

func TestARaisedConnectionLimitAsksForARestart(t *testing.T) {
	needs.That(t, *engine != "", "-engine")
	h := initHosts(newEmptyCluster(t), 1, 1, "vbuckets: 1024", "vbuckets: 16")
	setLimit := func(limit int) {
		text := fmt.Appendf(nil, `{"max_connections": %d, "system_connections": 200}`, limit)
		require.NoError(t, os.WriteFile(h.path("cluster/n0/settings.json"), text, 0o600))
	}
	awaitStatus := func(text string, isWanted bool) {
		h.eventually("the status changes", func() error {
			status, err := h.command("status")
			if err == nil && strings.Contains(string(status), text) != isWanted {
				return fmt.Errorf("it says: %s", status)
			}
			return err
		})
	}
	setLimit(300)
	h.edit(h.path("cluster/n0/agent.yaml"), "\ndaemon:\n", "\ndaemon:\n  settings_file: settings.json\n")
	h.start()

	setLimit(400)
	h.agents[0].signal("HUP")
	awaitStatus("max_connections 300 instead of 400; restart the engine", true)

	h.engines[0].kill()
	h.engines[0].start()
	h.must("wait", "--healthy")
	h.eventually("the engine has the new limit", func() error {
		if limit := h.fullStatus().Nodes[0].Connections.User.Limit; limit != 200 {
			return fmt.Errorf("clients get %d connections", limit)
		}
		return nil
	})
	awaitStatus("max_connections", false)
}
