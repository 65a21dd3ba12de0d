package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// scriptedManager returns the flags for a manager that answers with a function.
func scriptedManager(t *testing.T, answer http.HandlerFunc) []string {
	manager := httptest.NewServer(answer)
	t.Cleanup(manager.Close)
	token := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("0123456789abcdef\n"), 0o600))
	return []string{"--control", manager.URL, "--token-file", token}
}

func TestAddBackWaitsAgainWhileTheNodeLoads(t *testing.T) {
	for name, test := range map[string]struct {
		flags []string
		// reasons are those of the node's warm-up after each request that fails. The next one
		// succeeds.
		reasons        []string
		requests, exit int
	}{
		"it makes progress":      {reasons: []string{"1 key", "2 keys", ""}, requests: 4, exit: exitComplete},
		"it hangs":               {reasons: []string{"1 key", "1 key"}, requests: 2, exit: exitFailed},
		"it is not loading":      {reasons: []string{""}, requests: 1, exit: exitFailed},
		"the user set a timeout": {flags: []string{"--timeout=1m"}, reasons: []string{"1 key"}, requests: 1, exit: exitFailed},
		"a rolling restart": {
			flags: []string{"--timeout=1m", "--while-loading"}, reasons: []string{"1 key"}, requests: 2, exit: exitComplete,
		},
	} {
		var requests atomic.Int32
		flags := scriptedManager(t, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Method == http.MethodGet:
				node := rebalance.NodeStatus{Node: "n1", Reason: test.reasons[requests.Load()-1]}
				if node.Reason != "" {
					node.Problem = rebalance.NodeWarmingUp
				}
				web.Answer(w, http.StatusOK, client.Status{Nodes: []rebalance.NodeStatus{node}})
			case int(requests.Add(1)) <= len(test.reasons):
				web.Answer(w, http.StatusGatewayTimeout, client.Refusal{
					Error: &client.Problem{Code: client.CodeNodeNotReady, Text: "not ready"},
				})
			default:
				web.Answer(w, http.StatusOK, client.AddedBack{})
			}
		})
		command := start("", append(append([]string{"add-back", "n1"}, test.flags...), flags...)...)
		assert.Equal(t, test.exit, command.wait(t), "%s: %s", name, command.err.String())
		assert.EqualValues(t, test.requests, requests.Load(), name)
	}
}

// The bucket has three vbuckets, and each request only has time for one.
func TestVerifyContinuesWhileItMakesProgress(t *testing.T) {
	for unreadable, equal := range map[string]int{"": 3, "2": 2} {
		flags := scriptedManager(t, func(w http.ResponseWriter, r *http.Request) {
			vbs := r.URL.Query()["vb"]
			if vbs == nil {
				vbs = strings.Fields("0 1 2")
			}
			report := rebalance.VerifyReport{Started: time.Now(), Ended: time.Now().Add(client.Longest), Replicas: len(vbs)}
			for i, vb := range vbs {
				if i == 0 && vb != unreadable {
					report.EqualReplicas, report.DocumentsRead = 1, 10
				} else {
					report.Differences = append(report.Differences, rebalance.ReplicaDifference{
						VB: uint16(vb[0] - '0'), Kind: rebalance.NotCompared,
					})
				}
			}
			web.Answer(w, http.StatusOK, report)
		})
		command := start("", append([]string{"verify", "orders", "--documents", "--json"}, flags...)...)
		assert.Equal(t, equal == 3, command.wait(t) == exitComplete, command.err.String())
		var report rebalance.VerifyReport
		require.NoError(t, json.Unmarshal([]byte(command.out.String()), &report))
		assert.Equal(t, []int{3, equal, 10 * equal, 3 - equal}, []int{
			report.Replicas, report.EqualReplicas, report.DocumentsRead, len(report.Differences),
		})
	}
}
