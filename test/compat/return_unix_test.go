//go:build long && unix

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

// An agent that can't save diverged changes keeps its node out until it is upgraded.
func TestNeighbouringReleasesAddANodeBack(t *testing.T) {
	t.Parallel()
	s := &session{t: t, dir: t.TempDir(), processes: map[string]*process{}, known: map[string]string{}}
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(s.dir, name), []byte(s.fill(text)), 0o600))
	}
	succeeds := func(line string) bool { return s.run(line)["exit 0: "+line] }
	startAgent := func(program string, i int, listen string) {
		write("agent.yaml", fmt.Sprintf(`{node: n%d, engine: "$n%[1]d", listen: %q, state: a%[1]d.state}`, i, listen))
		s.start(fmt.Sprint("a", i), program+" agent")
	}
	await := func(condition func(rebalance.Status) bool) (status rebalance.Status) {
		t.Helper()
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			_, _, answer := s.processes["m"].ask(t, "GET /api/v1/status")
			status = rebalance.Status{}
			require.NoError(c, json.Unmarshal(answer, &status))
			assert.True(c, condition(status), "%s", answer)
		}, 2*within, 100*time.Millisecond)
		return status
	}
	var nodes []string
	for i := range 3 {
		s.start(fmt.Sprint("n", i), fmt.Sprint("shearpin kvnode --listen 127.0.0.1:0 --name n", i))
		startAgent("neighbour", i, "127.0.0.1:0")
		nodes = append(nodes, fmt.Sprintf(`{name: n%d, addr: "$n%[1]d", agent: "$a%[1]d"}`, i))
	}
	write("cluster.yaml", `{nodes: [`+strings.Join(nodes, ", ")+`], store: store.db, control: {socket: c.sock}, buckets: [{name: orders, vbuckets: 6}]}`)
	s.start("m", "shearpin serve")
	require.True(t, succeeds("shearpin wait --healthy"))
	require.True(t, succeeds("shearpin auto-failover on --after 1s --add-back-after 1s --rebuild-after never"))

	// Without its agent, the engine doesn't hear of its failover, and takes writes.
	engine := s.processes["n1"].cmd.Process
	require.NoError(t, engine.Signal(syscall.SIGSTOP))
	s.end("a1", "KILL")
	await(func(is rebalance.Status) bool { return len(is.Returns) == 1 && is.State == rebalance.Idle })
	require.NoError(t, engine.Signal(syscall.SIGCONT))
	client, err := kv.Connect(t.Context(), kv.Endpoint{Addr: s.known["$n1"]}, "orders")
	require.NoError(t, err)
	defer client.Close()
	written := 0
	for vb := range uint16(6) {
		if _, err := client.Set(t.Context(), vb, "lost", nil, 0, 0, 0); err == nil {
			written++
		}
	}
	require.Equal(t, 2, written)

	startAgent("neighbour", 1, "$a1")
	if !succeeds("neighbour backup list --help") {
		await(func(is rebalance.Status) bool {
			return len(is.Returns) == 1 && strings.Contains(is.Returns[0].Obstacle, "must be upgraded first")
		})
		t.Log("the node has stayed out")
		s.end("a1", "TERM")
		startAgent("shearpin", 1, "$a1")
	}
	status := await(func(is rebalance.Status) bool { return len(is.Returns) == 0 })
	require.Len(t, status.Saved, 1)
	assert.Equal(t, written, status.Saved[0].Changes)
	assert.True(t, succeeds("shearpin wait --healthy --balanced"))
}
