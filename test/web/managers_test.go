package web

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

// freeAddr returns an address for a process that others must know of before it starts.
func freeAddr(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
	return listener.Addr().String()
}

func (m *testManager) run(program string, args ...string) *exec.Cmd {
	process := exec.Command(program, args...)
	process.Dir = m.dir
	require.NoError(m, process.Start())
	m.Cleanup(func() { kill(process) })
	return process
}

func TestPageFollowsLeaderChange(t *testing.T) {
	m := &testManager{T: t, dir: t.TempDir()}
	member, endpoint := filepath.Join(m.dir, "etcd"), "http://"+freeAddr(t)
	out, err := exec.Command("go", "-C", "../../rebalance/cmd/shearpin/etcd", "build", "-o", member, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	m.run(member, "--listen-client-urls", endpoint, "--data-dir", "etcd.data")
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{Node: "n0", Engine: node.Addr(), Listen: "127.0.0.1:0"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, agent.Close(context.Background())) })
	m.write("admin.token", adminToken)
	first, second := freeAddr(t), freeAddr(t)
	manage := func(file, listen string) *exec.Cmd {
		m.write(file, fmt.Sprintf(`{nodes: [{name: n0, addr: %q, agent: %q}], buckets: [{name: orders, vbuckets: 4, replicas: 0}],
 etcd: {endpoints: [%q], prefix: /shop}, managers: ["http://%s", "http://%s"], control: {listen: %q, token_file: admin.token}}`,
			node.Addr(), agent.Addr(), endpoint, first, second, listen))
		return m.run(program, "serve", "--config", file)
	}

	leader, api := manage("first.yaml", first), client.NewTCPClient(first, adminToken)
	defer api.Close()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		_, err := api.Ready(t.Context())
		assert.NoError(c, err)
	}, testTimeout, often)
	p := open(t, "http://"+first+"/#token="+url.QueryEscape(adminToken))
	p.shows("#findings", "1 of 2 managers are running")
	manage("second.yaml", second)
	p.shows("#manager-list", "standby", second, endpoint)
	p.shows("#headline", "All is well")
	p.picture("managers")
	standby := open(t, "http://"+second+"/#token="+url.QueryEscape(adminToken))
	standby.holds(fmt.Sprintf(`document.querySelector("#connection a").host === %q`, first))

	kill(leader)
	p.holds(fmt.Sprintf(`location.host === %q`, second))
	p.shows("#findings", "1 of 2 managers are running")
}
