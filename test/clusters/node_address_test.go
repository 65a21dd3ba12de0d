package clusters

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// A node that was shut down comes back at another address, with its files. The manager,
// replications and clients all switch to that address.
func TestANodeMovesToAnotherAddress(t *testing.T) {
	long.Only(t)
	folders := map[string]string{}
	onDisk := func(o *kvnode.Options) {
		folders[o.Name] = t.TempDir()
		o.Dir, o.DiskNoSync, o.BucketsOnDemand = folders[o.Name], true, true // as engines do
	}
	w := clustertest.NewWith(t, 3, 2, rebalance.BucketConfig{Name: "orders", VBuckets: 8, Replicas: 0}, onDisk)
	written := w.Write(40, "before ")
	status, text := w.ManageCollections("POST", "/_default/collections", "name=paid")
	require.Equal(t, http.StatusOK, status, text)
	n1, other := w.Node("n1"), w.Node("n2")

	var another *rebalance.AnotherEngineError
	require.ErrorAs(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: other.Addr}), &another)
	assert.Equal(t, "the node still answers at "+n1.Addr, another.Why)
	var same *rebalance.SameEngineError
	require.ErrorAs(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: w.Node("n0").Addr}), &same)

	require.NoError(t, w.Nodes["n1"].Close())
	require.ErrorAs(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: other.Addr}), &another)
	assert.Equal(t, `it has none of the node's copies of bucket "orders"`, another.Why)
	assert.Zero(t, w.Nodes["n2"].VBuckets("orders"), "nothing is left there")
	assert.Equal(t, n1, w.Cluster.Nodes()[1])

	script := fault.NewScript(1)
	moved, err := kvnode.Start(kvnode.Options{
		Name: "n1", User: clustertest.Admin.User, Password: clustertest.Admin.Password,
		Dir: folders["n1"], DiskNoSync: true, BucketsOnDemand: true, Faults: script,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = moved.Close() })
	w.Nodes["n1"] = moved
	w.ForgetClient("n1")
	_, err = script.Add(fault.Rule{Match: fault.Match{
		Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket},
	}, Times: 1, Do: fault.Close{How: fault.RST}})
	require.NoError(t, err)
	_, err = script.Add(fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpCreateBucket}, Where: func(f mcbp.Frame) bool {
			return !strings.Contains(string(f.Value()), "collection_manifest=") // an 8.0 engine would serve without the collections
		}}, Do: fault.Answer{Status: mcbp.StatusInvalid},
	})
	require.NoError(t, err)
	var failed *rebalance.NodeError
	require.ErrorAs(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: moved.Addr()}), &failed, "another attempt may do better")
	require.NoError(t, w.Cluster.EditNode(w.Ctx, "n1", rebalance.NodeEdit{Addr: moved.Addr(), Group: new("b"), Weight: new(2)}))
	assert.Equal(t, rebalance.Node{Name: "n1", Addr: moved.Addr(), Group: "b", Weight: 2}, w.Cluster.Nodes()[1])
	report, err := w.Cluster.Janitor(w.Ctx)
	require.NoError(t, err)
	require.NoError(t, report.Problem())
	w.RequireDocuments(written)
	require.Eventually(t, func() bool {
		text, err := w.Client("n0").ClusterConfig(w.Ctx)
		return err == nil && strings.Contains(string(text), moved.Addr())
	}, 10*time.Second, 10*time.Millisecond, "the map has the new address")
	require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
	w.RequireDocuments(written)
}
