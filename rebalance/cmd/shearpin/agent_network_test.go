package main

import (
	"context"
	"flag"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

var replicated = flag.Int("agents.documents", 200, "how many documents of 16 KiB are replicated to count the bytes on the network")

// networkProxy is a proxy that stands for the network between two machines. Processes on the same
// machine bypass it.
type networkProxy struct {
	net.Listener
	to    string
	bytes *atomic.Int64
}

// layCable returns the address of a cable that counts the bytes in both directions.
func layCable(t *testing.T, to string, bytes *atomic.Int64) (addr string) {
	t.Helper()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	np := &networkProxy{Listener: listener, to: to, bytes: bytes}
	t.Cleanup(func() { require.NoError(t, np.Close()) })
	go np.serve(t.Context())
	return listener.Addr().String()
}

func (np *networkProxy) serve(ctx context.Context) {
	for {
		near, err := np.Accept()
		if err != nil {
			return
		}
		far, err := (&net.Dialer{}).DialContext(ctx, "tcp", np.to)
		if err != nil {
			_ = near.Close()
			continue
		}
		go np.carry(near, far)
		go np.carry(far, near)
	}
}

func (np *networkProxy) carry(from, to net.Conn) {
	_, _ = io.Copy(to, io.TeeReader(from, np))
	_ = from.Close()
	_ = to.Close()
}

func (np *networkProxy) Write(p []byte) (int, error) {
	np.bytes.Add(int64(len(p)))
	return len(p), nil
}

func TestWithAgentsDataCrossesTheNetworkOnce(t *testing.T) {
	long.Only(t)
	const size = 16 << 10
	deployment := newProcesses(t, processes.Options{Agents: true})
	var bytes atomic.Int64
	direct := map[string]string{}
	var nodes []workload.Node
	for _, name := range []string{"n0", "n1"} {
		node, err := deployment.StartNode(t.Context(), name)
		require.NoError(t, err)
		nodes = append(nodes, workload.Node{Name: name, Addr: node.Member.Addr})
		engine := node.Member.Addr
		node.Member.Addr, node.Member.Agent = layCable(t, engine, &bytes), layCable(t, node.Member.Agent, &bytes)
		direct[node.Member.Addr] = engine
	}
	manager, err := deployment.StartManager(t.Context(), "m0", processes.DefaultStore)
	require.NoError(t, err)
	commands := manager.Client()
	defer commands.Close()
	require.NoError(t, commands.Do(t.Context(), http.MethodPost, client.Prefix+"/buckets",
		client.Bucket{Name: "orders", VBuckets: 8, Replicas: new(1)}, nil))

	writer := kvclient.New(kvclient.Options{
		Bucket: "orders", Credentials: login, Seeds: []string{nodes[0].Addr},
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if engine, ok := direct[addr]; ok { // clients are not counted
				addr = engine
			}
			return (&net.Dialer{}).DialContext(ctx, network, addr)
		},
	})
	defer writer.Close()
	corpus := workload.NewCorpus(workload.NewContent(1, size), *replicated)
	require.NoError(t, workload.Load(t.Context(), []*kvclient.Client{writer}, corpus, func(int) {}))
	var chains vbmap.Map
	require.NoError(t, commands.Do(t.Context(), http.MethodGet, client.Prefix+"/buckets/orders/map", nil, &chains))
	names := make([][]string, len(chains))
	for vb, chain := range chains {
		names[vb] = chain
	}
	differ, err := workload.VerifyReplicas(t.Context(), nodes, login, "orders", names)
	require.NoError(t, err)
	require.Empty(t, differ)
	ratio := float64(bytes.Load()) / float64(*replicated*size)
	t.Logf("%d bytes on the network for %d documents of %d bytes: %.3f", bytes.Load(), *replicated, size, ratio)
	assert.Greater(t, ratio, 1.0)
	assert.Less(t, ratio, 1.05)
}
