package bench

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// BenchmarkMoves times the moves of empty vbuckets to a new node, without agents and with them. All
// run in this process.
func BenchmarkMoves(b *testing.B) {
	for _, vbuckets := range []int{64, 1024} {
		for _, agents := range []bool{false, true} {
			b.Run(fmt.Sprintf("vbuckets=%d/agents=%v", vbuckets, agents), func(b *testing.B) {
				var took time.Duration
				moves := 0
				for b.Loop() {
					report := movesToNewNode(b, vbuckets, agents)
					took += report.Ended.Sub(report.Started)
					moves += report.Moves
				}
				b.ReportMetric(0, "ns/op") // with the start of the nodes
				b.ReportMetric(float64(moves)/float64(b.N), "moves")
				b.ReportMetric(float64(took.Milliseconds())/float64(b.N), "ms/rebalance")
			})
		}
	}
}

func movesToNewNode(b *testing.B, vbuckets int, agents bool) *rebalance.Report {
	b.Helper()
	ctx, log := context.Background(), slog.New(slog.DiscardHandler)
	nodes := make([]rebalance.Node, 3)
	for i := range nodes {
		name := fmt.Sprintf("n%d", i)
		node, err := kvnode.Start(kvnode.Options{Name: name})
		require.NoError(b, err)
		defer func() { require.NoError(b, node.Close()) }()
		nodes[i] = rebalance.Node{Name: name, Addr: node.Addr()}
		if agents {
			agent, err := rebalance.OpenAgent(ctx, rebalance.AgentConfig{Node: name, Engine: node.Addr(), Listen: "127.0.0.1:0", Log: log})
			require.NoError(b, err)
			defer func() { require.NoError(b, agent.Close(ctx)) }()
			nodes[i].Agent = agent.Addr()
		}
	}
	cluster, err := rebalance.Open(ctx, rebalance.Config{Nodes: nodes[:2], Store: store.NewMemory(), Log: log})
	require.NoError(b, err)
	defer func() { require.NoError(b, cluster.Close(ctx)) }()
	require.NoError(b, cluster.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: vbuckets, Replicas: 1}))
	require.NoError(b, cluster.AddNode(ctx, nodes[2]))
	run, err := cluster.Rebalance(ctx, rebalance.Request{})
	require.NoError(b, err)
	report, err := run.Wait(ctx)
	require.NoError(b, err)
	require.Equal(b, rebalance.Complete, report.Outcome)
	return report
}
