package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/test/long"
)

// folderFor returns a cluster's folder that lists one manager, which answers with handler.
func folderFor(t *testing.T, handler http.HandlerFunc) string {
	manager := httptest.NewServer(handler)
	t.Cleanup(manager.Close)
	dir := filepath.Join(t.TempDir(), "n0")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "token"), []byte("0123456789abcdef\n"), 0o600))
	text := fmt.Appendf(nil, "managers: [%q]\ncontrol: {listen: %q, token_file: token}\n", manager.URL, manager.Listener.Addr())
	require.NoError(t, os.WriteFile(filepath.Join(dir, defaultConfig), text, 0o600))
	return filepath.Dir(dir)
}

func TestAFolderThatLacksTheLeaderIsCalledOutdated(t *testing.T) {
	for obstacle, outdated := range map[string]bool{
		"a new manager leads": true, "its machine was retired": true, "a listed manager leads": false, "the store is unavailable": false,
	} {
		dir := folderFor(t, func(w http.ResponseWriter, r *http.Request) {
			leaders := map[string]string{"a new manager leads": "https://n3.test:8092", "a listed manager leads": "http://" + r.Host}
			web.Answer(w, http.StatusServiceUnavailable, client.Refusal{Error: &client.Problem{
				Code: client.CodeNotLeader, Text: "this manager does not lead: " + obstacle, Leader: leaders[obstacle],
			}})
		})
		status := start("", "status", "--config", dir)
		require.Equal(t, exitUnreachable, status.wait(t), status.err.String())
		if outdated {
			assert.Contains(t, status.err.String(), advice.OutdatedFolder(dir).Command)
		} else {
			assert.NotContains(t, status.err.String(), advice.OutdatedFolder(dir).Command)
		}
	}
}

func TestTheAdviceForAManagerThatDoesNotLeadFollowsItsObstacle(t *testing.T) {
	const misleading = "this manager does not lead: its machine was retired, or the store is unavailable"
	for _, c := range []struct {
		text, obstacle          string
		isOutdated, isEtcdNamed bool
	}{
		{"no", client.ObstacleRetired, true, false},
		{"no", client.ObstacleStore, false, true},
		{misleading, client.ObstacleOther, false, false},
	} {
		dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) {
			refusal := &client.Problem{Code: client.CodeNotLeader, Text: c.text, Obstacle: c.obstacle}
			web.Answer(w, http.StatusServiceUnavailable, client.Refusal{Error: refusal})
		})
		status := start("", "status", "--config", dir)
		require.Equal(t, exitUnreachable, status.wait(t), status.err.String())
		assert.Equal(t, c.isOutdated, strings.Contains(status.err.String(), advice.OutdatedFolder(dir).Command), c)
		assert.Equal(t, c.isEtcdNamed, strings.Contains(status.err.String(), "Start the members of etcd"), c)
	}
}

// A plan adds a node as soon as systemd has started its engine.
func TestANewEngineThatIsStillStartingIsNotCalledDown(t *testing.T) {
	long.Only(t)
	var asked atomic.Int32
	dir := folderFor(t, func(w http.ResponseWriter, _ *http.Request) {
		node := rebalance.NodeStatus{Node: "n3", State: rebalance.NodeDown, Problem: rebalance.NodeRefused, Reason: "nothing listens"}
		if asked.Add(1) > 2 {
			node = rebalance.NodeStatus{Node: "n3", State: rebalance.NodeUp}
		}
		web.Answer(w, http.StatusOK, rebalance.Status{Nodes: []rebalance.NodeStatus{node}})
	})
	add := start("", "nodes", "add", "n3=n3.test:11207", "--config", dir)
	require.Equal(t, exitComplete, add.wait(t), add.err.String())
	assert.NotContains(t, add.out.String(), "but n3")
}
