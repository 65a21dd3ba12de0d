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

// selfHealing is a cluster of three nodes whose manager fails them over and adds them back. Its
// agents are of the other release.
type selfHealing struct{ *session }

func newSelfHealing(t *testing.T, buckets string) selfHealing {
	s := selfHealing{&session{t: t, dir: t.TempDir(), processes: map[string]*process{}, known: map[string]string{}}}
	var nodes []string
	for i := range 3 {
		s.start(fmt.Sprint("n", i), fmt.Sprint("shearpin kvnode --listen 127.0.0.1:0 --name n", i))
		s.startAgent("neighbour", i, "127.0.0.1:0")
		nodes = append(nodes, fmt.Sprintf(`{name: n%d, addr: "$n%[1]d", agent: "$a%[1]d"}`, i))
	}
	s.write("cluster.yaml", `{nodes: [`+strings.Join(nodes, ", ")+`], store: store.db, control: {socket: c.sock}, buckets: [`+buckets+`]}`)
	s.start("m", "shearpin serve")
	require.True(t, s.succeeds("shearpin wait --healthy"))
	require.True(t, s.succeeds("shearpin auto-failover on --after 1s --add-back-after 1s --rebuild-after never"))
	return s
}

func (s selfHealing) write(name, text string) {
	require.NoError(s.t, os.WriteFile(filepath.Join(s.dir, name), []byte(s.fill(text)), 0o600))
}

func (s selfHealing) succeeds(line string) bool { return s.run(line)["exit 0: "+line] }

func (s selfHealing) startAgent(program string, i int, listen string) {
	s.write("agent.yaml", fmt.Sprintf(`{node: n%d, engine: "$n%[1]d", listen: %q, state: a%[1]d.state}`, i, listen))
	s.start(fmt.Sprint("a", i), program+" agent")
}

func (s selfHealing) await(condition func(rebalance.Status) bool) (status rebalance.Status) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		_, _, answer := s.processes["m"].ask(s.t, "GET /api/v1/status")
		status = rebalance.Status{}
		require.NoError(c, json.Unmarshal(answer, &status))
		assert.True(c, condition(status), "%s", answer)
	}, 2*within, 100*time.Millisecond)
	return status
}

// A manager of the other release leaves a waiting bucket alone, and keeps its record when it writes
// to the store.
func TestNeighbouringReleasesKeepAWaitingBucket(t *testing.T) {
	t.Parallel()
	s := newSelfHealing(t, `{name: cache, vbuckets: 8, replicas: 0}, {name: orders, vbuckets: 8, replicas: 1}`)
	isRefused := func(status rebalance.Status) bool {
		d := status.AutoFailover.Decision
		return d != nil && d.Refused == rebalance.RefusedNoCopy
	}
	engine := s.processes["n1"].cmd.Process
	require.NoError(t, engine.Signal(syscall.SIGSTOP))
	before := s.await(isRefused)
	require.NotContains(t, before.Buckets[1].Servers, "n1")

	s.end("m", "KILL")
	s.start("m", "neighbour serve")
	assert.Equal(t, before.Buckets[0].Map.Nodes, s.await(isRefused).Buckets[0].Map.Nodes)
	require.True(t, s.succeeds("neighbour auto-failover reset"))

	s.end("m", "KILL")
	require.NoError(t, engine.Signal(syscall.SIGCONT))
	s.start("m", "shearpin serve")
	for _, b := range s.await(func(status rebalance.Status) bool { return len(status.Returns) == 0 }).Buckets {
		assert.Empty(t, b.Losses)
	}
	assert.True(t, s.succeeds("shearpin wait --healthy --balanced"))
}

// An agent that can't save diverged changes keeps its node out until it is upgraded.
func TestNeighbouringReleasesAddANodeBack(t *testing.T) {
	t.Parallel()
	s := newSelfHealing(t, `{name: orders, vbuckets: 8, replicas: 1}`)

	// Without its agent, the engine doesn't learn of its failover, and takes writes.
	engine := s.processes["n1"].cmd.Process
	require.NoError(t, engine.Signal(syscall.SIGSTOP))
	s.end("a1", "KILL")
	s.await(func(status rebalance.Status) bool { return len(status.Returns) == 1 && status.State == rebalance.Idle })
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

	s.startAgent("neighbour", 1, "$a1")
	if !s.succeeds("neighbour backup list --help") {
		s.await(func(status rebalance.Status) bool {
			return len(status.Returns) == 1 && strings.Contains(status.Returns[0].Obstacle, "must be upgraded first")
		})
		t.Log("the node has stayed out")
		s.end("a1", "TERM")
		s.startAgent("shearpin", 1, "$a1")
	}
	status := s.await(func(current rebalance.Status) bool { return len(current.Returns) == 0 })
	require.Len(t, status.Saved, 1)
	assert.Equal(t, written, status.Saved[0].Changes)
	assert.True(t, s.succeeds("shearpin wait --healthy --balanced"))
}
