package main

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
	"github.com/shearpin/shearpin/test/long"
)

func TestWaitNamesEachUnmetCondition(t *testing.T) {
	const healthy, balanced, serving = "healthy", "balanced", "serving"
	member := func(name string) rebalance.Member {
		return rebalance.Member{Name: name, Membership: rebalance.Active}
	}
	for name, c := range map[string]struct {
		change func(*rebalance.Status)
		want   map[string][]string
	}{
		"nothing": {func(*rebalance.Status) {}, nil},
		"a node that this manager has not heard of": {
			func(s *rebalance.Status) { s.Nodes = s.Nodes[:1] }, map[string][]string{healthy: {"n1 has not answered yet"}},
		},
		"a node that is down": {
			func(s *rebalance.Status) {
				s.Nodes[1] = rebalance.NodeStatus{Node: "n1", State: rebalance.NodeDown, Reason: "nothing listens"}
			},
			map[string][]string{healthy: {"n1 is down: nothing listens"}},
		},
		"a dead node with actives": {
			func(s *rebalance.Status) {
				s.Nodes[1] = rebalance.NodeStatus{
					Node: "n1", State: rebalance.NodeDown, Problem: rebalance.NodeRefused, Reason: "nothing listens",
				}
				s.Buckets[0].Map.Nodes = map[string]rebalance.CopyCount{"n0": {Active: 3}, "n1": {Active: 4, Replica: 3}}
			},
			map[string][]string{healthy: {
				"n1 is down: nothing listens", "orders: 4 vbuckets have no active",
			}, serving: {"orders: 4 vbuckets have no active"}},
		},
		"a node that was failed over": {
			func(s *rebalance.Status) {
				s.Members[1].Membership, s.Nodes[1].State = rebalance.FailedOver, rebalance.NodeDown
			}, nil,
		},
		"a full node": {
			func(s *rebalance.Status) { s.Nodes[0].Problem, s.Nodes[0].Reason = rebalance.NodeFull, "no disk" },
			map[string][]string{healthy: {"n0: no disk"}},
		},
		"an agent that has just ended": {
			func(s *rebalance.Status) {
				s.Nodes[1].Agent = &rebalance.NodeAgent{State: rebalance.AgentConnecting, Reason: "connection refused"}
			},
			map[string][]string{healthy: {"n1: its agent is not connected: connection refused"}},
		},
		"an agent that was not reached yet": {
			func(s *rebalance.Status) { s.Nodes[1].Agent = &rebalance.NodeAgent{State: rebalance.AgentConnecting} },
			map[string][]string{healthy: {"n1: its agent is not connected"}},
		},
		"an agent": {
			func(s *rebalance.Status) { s.Nodes[1].Agent = &rebalance.NodeAgent{State: rebalance.AgentConnected} }, nil,
		},
		"a slow node": {func(s *rebalance.Status) { s.Nodes[0].Problem = rebalance.NodeSlow }, nil},
		"replicas": {
			func(s *rebalance.Status) { s.Buckets[0].Map.Short = 3 },
			map[string][]string{healthy: {"orders: 3 vbuckets have too few replicas"}},
		},
		"more replicas than nodes": {
			func(s *rebalance.Status) { s.Buckets[0].Map.Short, s.Buckets[0].Replicas = 8, 2 },
			map[string][]string{healthy: {"orders: 8 vbuckets have too few replicas: 2 replicas need 3 active nodes, and there are 2"}},
		},
		"a bucket that is held": {
			func(s *rebalance.Status) {
				s.Buckets[0].Hold = "old"
				s.Buckets[0].ProblemDetails = []rebalance.HealthProblem{
					{Kind: rebalance.ProblemHold, Text: "old"}, {Kind: rebalance.ProblemRepair, Text: "disk"},
				}
			},
			map[string][]string{healthy: {"orders is held: old", "orders: disk"}, serving: {"orders is held: old"}},
		},
		"actives": {
			func(s *rebalance.Status) { s.Buckets[0].Map.Lost = 2 },
			map[string][]string{healthy: {"orders: 2 vbuckets have no active"}, serving: {"orders: 2 vbuckets have no active"}},
		},
		"the janitor's first run": {
			func(s *rebalance.Status) { s.Buckets[0].Checked = time.Time{} },
			map[string][]string{healthy: {"orders has not been checked yet"}, serving: {"orders has not been checked yet"}},
		},
		"the bucket": {
			func(s *rebalance.Status) { s.Buckets = nil }, map[string][]string{serving: {`there is no bucket "orders"`}},
		},
		"moves": {
			func(s *rebalance.Status) { s.State, s.Buckets[0].Map.Moving = rebalance.Rebalancing, 7 },
			map[string][]string{balanced: {"the manager is rebalancing", "orders: 7 vbuckets have to move"}},
		},
		"a retry": {
			func(s *rebalance.Status) { s.Retry = &rebalance.PendingRetry{} },
			map[string][]string{balanced: {"a failed rebalance will start again"}},
		},
	} {
		status := rebalance.Status{
			State: rebalance.Idle, Members: []rebalance.Member{member("n0"), member("n1")},
			Nodes:   []rebalance.NodeStatus{{Node: "n0", State: rebalance.NodeUp}, {Node: "n1", State: rebalance.NodeUp}},
			Buckets: []rebalance.BucketStatus{{Name: "orders", Checked: time.Now()}},
		}
		c.change(&status)
		whole := client.Status{Status: status}
		assert.Equal(t, c.want[healthy], reasons(status, rebalance.Healthy), name)
		assert.Equal(t, c.want[balanced], unbalanced(whole), name)
		assert.Equal(t, c.want[serving], unservedBuckets(whole, []string{"orders"}), name)
	}
}

// The manager reports a check from before the command, then a new one in which a standby is
// missing, and then one in which it is back.
func TestWaitingForManagersIgnoresAnEarlierCheck(t *testing.T) {
	long.Only(t)
	var asked atomic.Int32
	manager := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		checks := []client.Managers{{Age: time.Hour}, {Age: 1, Missing: 1}, {Age: 1}}
		managers := checks[min(int(asked.Add(1)), len(checks))-1]
		managers.Etcd = make([]client.EtcdMember, 2) // status warns of that, but waiting would not help
		web.Answer(w, http.StatusOK, client.Status{Managers: &managers})
	}))
	defer manager.Close()
	token := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("0123456789abcdef\n"), 0o600))
	wait := start("", "wait", "--managers", "--timeout", "30s", "--control", manager.URL, "--token-file", token)
	assert.Equal(t, exitComplete, wait.wait(t), wait.err.String())
	assert.EqualValues(t, 3, asked.Load())
}

// Errors may contain text from nodes and other users.
func TestControlCharactersInErrorsAreEscaped(t *testing.T) {
	var out bytes.Buffer
	s := streams{out: &out, err: &out}
	reportError(&client.Problem{Cause: []string{"a", "b", "c\x1b[2J"}}, exitFailed, false, s)
	new(waitCommand).show(waitResult{Missing: []string{"d\x1b[2J"}}, "", s)
	assert.Contains(t, out.String(), `c\x1b[2J`)
	assert.Contains(t, out.String(), `d\x1b[2J`)
	assert.NotContains(t, out.String(), "\x1b")
}

// The cluster is healthy without the node, but a rolling restart should not go on to the next one.
func TestWaitNamesTheNodesThatAreFailedOver(t *testing.T) {
	manager := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		web.Answer(w, http.StatusOK, client.Status{
			State: rebalance.Idle, Nodes: []rebalance.NodeStatus{{Node: "n0", State: rebalance.NodeUp}},
			Members: []rebalance.Member{{Name: "n0", Membership: rebalance.Active}, {
				Name: "n1", Membership: rebalance.FailedOver,
			}},
		})
	}))
	defer manager.Close()
	token := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("0123456789abcdef\n"), 0o600))
	printed := func(flag string) string {
		wait := start("", "wait", "--healthy", flag, "--control", manager.URL, "--token-file", token)
		require.Equal(t, exitComplete, wait.wait(t), wait.err.String())
		return wait.out.String()
	}
	assert.Equal(t, "healthy, balanced: 2 nodes, 0 buckets; still failed over: n1\n", printed("--balanced"))
	assert.JSONEq(t, `{"done": true, "missing": [], "failed_over": ["n1"]}`, printed("--json"))
}
