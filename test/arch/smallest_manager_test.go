//go:build long

package arch

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
)

func TestTheSmallestSafeManagerRunsAsPrinted(t *testing.T) {
	programs := regexp.MustCompile("(?ms)^```go\n(package main.*?)^```").FindAllStringSubmatch(readDoc(t, "docs/embedding.md"), -1)
	require.Len(t, programs, 1)
	m := installAsIn(t, "README.md")
	m.build(programs[0][1])

	admin := kv.Credentials{User: "admin", Password: "secret"}
	t.Setenv("SHEARPIN_PASSWORD", admin.Password)
	var args, seeds []string
	for i := range 3 {
		name := fmt.Sprint("n", i)
		node, err := kvnode.Start(kvnode.Options{Name: name, User: admin.User, Password: admin.Password})
		require.NoError(t, err)
		defer node.Close()
		agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
			Node: name, Engine: node.Addr(), Listen: "127.0.0.1:0", Credentials: admin,
		})
		require.NoError(t, err)
		defer agent.Close(context.Background())
		args, seeds = append(args, strings.Join([]string{name, node.Addr(), agent.Addr()}, ",")), append(seeds, node.Addr())
	}
	orders := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: seeds, Credentials: admin})
	defer orders.Close()
	for run := range 2 { // the second run finds the bucket
		out, log := m.execute(args...)
		require.Contains(t, out, "Ctrl-C")
		assert.NotContains(t, log, "process_crashed")
		_, err := orders.SetDurably(t.Context(), fmt.Sprint("order-", run), kv.Item{})
		require.NoError(t, err, "the agents replicate while the manager is down")
	}

	state, err := store.OpenFile(filepath.Join(m.dir, "cluster.db"))
	require.NoError(t, err)
	defer state.Close()
	buckets, err := store.NewBuckets(t.Context(), state)
	require.NoError(t, err)
	doc, err := buckets.Get(t.Context(), "orders")
	require.NoError(t, err)
	assert.Equal(t, 2, doc.Replicas)
}
