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
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/layout"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/release"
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
			kinds := map[string]string{"its machine was retired": client.ObstacleRetired, "the store is unavailable": client.ObstacleStore}
			web.Answer(w, http.StatusServiceUnavailable, client.Refusal{Error: &client.Problem{
				Code: client.CodeNotLeader, Text: "this manager does not lead: " + obstacle, Leader: leaders[obstacle],
				Obstacle: kinds[obstacle],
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

// The replacement of n2 has rewritten the folder, and was interrupted while n2 leads.
func TestTheFolderOfAnUnfinishedReplacementStillReachesTheLeavingLeader(t *testing.T) {
	const leader = "https://127.0.0.1:8092"
	dir := folderFor(t, http.NotFound)
	private := filepath.Join(dir, layout.Private)
	require.NoError(t, os.Mkdir(private, 0o700))
	describe := func(change string) {
		text := `{"format": 3, "change": {"id": "X", "leaving": [{"name": "n2", "address": "127.0.0.1", "manager": true}]` + change + "}}"
		require.NoError(t, os.WriteFile(filepath.Join(private, layout.Description), []byte(text), 0o600))
	}
	flags := &managerFlags{Config: dir}
	c, err := config.LoadControl(flags.choice().file)
	require.NoError(t, err)
	redirected := &client.Problem{Code: client.CodeNotLeader, Leader: leader}

	describe(`, "recovery": {}`)
	assert.NotContains(t, flags.choice().remoteManagers(c), leader, "a lost machine may come back with an old store")

	describe("")
	assert.Contains(t, flags.choice().remoteManagers(c), leader)
	require.ErrorContains(t, flags.withFolderAdvice(redirected), "finish that first, with: shearpin machines retire n2")
	assert.NotContains(t, flags.withFolderAdvice(redirected).Error(), advice.OutdatedFolder(dir).Command)

	require.NoError(t, os.WriteFile(filepath.Join(private, layout.Finished), []byte("X\n"), 0o600))
	assert.NotContains(t, flags.choice().remoteManagers(c), leader)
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

func TestTheLastLinesOfAnUpgradeFitItsDirection(t *testing.T) {
	for name, isOlder := range map[string]bool{"shearpin 1.4": true, release.Name: false, "shearpin 1.100": false} {
		require.Equal(t, isOlder, isOlderRelease(name), name)
		var out strings.Builder
		flags := rollingFlags{Folder: t.TempDir()}
		require.NoError(t, flags.concludeUpgrade(client.Status{}, isOlder, streams{err: &out}))
		assert.Equal(t, isOlder, strings.Contains(out.String(), advice.RolledBack().String()), name)
		assert.Equal(t, !isOlder, strings.Contains(out.String(), "disk_period"), name)
	}
}
