//go:build long

package arch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/store"
)

// grow adds a node to a cluster and moves its share of the vbuckets to it.
func grow(ctx context.Context, out io.Writer, nodes []rebalance.Node, added rebalance.Node, admin kv.Credentials) error {
	maps, err := store.OpenFile("cluster.db") // without it, the next run would find nodes that belong to another manager
	if err != nil {
		return err
	}
	defer maps.Close()
	manager, err := rebalance.Open(ctx, rebalance.Config{Name: "shop", Nodes: nodes, Credentials: admin, Store: maps})
	if err != nil {
		return err
	}
	defer manager.Close(context.WithoutCancel(ctx)) // replication runs as long as it is open

	err = manager.CreateBucket(ctx, rebalance.BucketConfig{Name: "orders", VBuckets: 128, Replicas: 1})
	if err != nil && !errors.Is(err, store.ErrConflict) { // an earlier run has created it
		return err
	}
	if err := manager.AddNode(ctx, added); err != nil {
		return err
	}
	run, err := manager.Rebalance(ctx, rebalance.Request{})
	if err != nil {
		return err
	}
	for p := range run.Progress() {
		fmt.Fprintf(out, "%d of %d moves\n", p.MovesDone, p.MovesPlanned)
	}
	report, err := run.Wait(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%s after %d moves\n", report.Outcome, report.Moves)
	return report.Err // it names every cause, down to the frame
}

// The manual shows the code above.
func TestTheManualsProgramGrowsACluster(t *testing.T) {
	defer goleak.VerifyNone(t)
	admin := kv.Credentials{User: "manager", Password: "secret"}
	var nodes []rebalance.Node
	for i := range 3 {
		name := fmt.Sprintf("n%d", i)
		node, err := kvnode.Start(kvnode.Options{Name: name, User: admin.User, Password: admin.Password})
		require.NoError(t, err)
		defer node.Close()
		nodes = append(nodes, rebalance.Node{Name: name, Addr: node.Addr()})
	}
	t.Chdir(t.TempDir())
	for _, moves := range []string{`[1-9]\d*`, "0"} { // a second run finds everything done
		var out strings.Builder
		require.NoError(t, grow(t.Context(), &out, nodes[:2], nodes[2], admin))
		assert.Regexp(t, "complete after "+moves+" moves\n$", out.String())
	}
}
