package interop

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/couchbase/gocb/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
)

// Each port is forwarded to another one, as that of a container is.
func TestClientsOutsideUseTheExternalAddresses(t *testing.T) {
	management := freeAddress(t)
	forwarded := newLink(t, management)
	w := newManagedWorld(t, func(c *rebalance.Config) {
		c.Management = rebalance.Management{Listen: management, External: forwarded.addr}
	})
	inside := w.coreAgent()
	external := map[string]string{}
	forward := func(name string) {
		external[name] = newLink(t, w.nodes[name].Addr()).addr
		require.NoError(t, w.cluster.EditNode(w.ctx, name, rebalance.NodeEdit{External: new(external[name])}))
	}
	for name := range w.nodes {
		forward(name)
	}
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		for _, name := range []string{"n0", "n1", "n2"} {
			published := w.publishedMap(c, name)
			for _, other := range []string{"n0", "n1", "n2"} {
				assert.Contains(c, published, strings.TrimPrefix(external[other], "127.0.0.1:"))
			}
		}
	}, testTimeout, 10*time.Millisecond)

	w.outside = []string{external["n0"], external["n1"], external["n2"]}
	outside := w.coreAgent()
	assert.Equal(t, []string{"http://" + forwarded.addr}, outside.agent.MgmtEps())
	require.NoError(t, w.connectBy("couchbase", gocb.SecurityConfig{}).WaitUntilReady(testTimeout/2, nil))
	written := w.writeThroughRebalances(outside)
	w.requireWritten(w.sdk(), written)
	w.requireWritten(inside, written)

	forward("n2")
	uses := func(c *coreClient, addrs ...string) {
		require.Eventually(t, func() bool {
			endpoints := strings.ReplaceAll(strings.Join(c.agent.MemdEps(), " "), "couchbase://", "")
			return slices.Equal(slices.Sorted(slices.Values(addrs)), slices.Sorted(strings.FieldsSeq(endpoints)))
		}, testTimeout, 10*time.Millisecond, "not %v", addrs)
	}
	uses(outside, external["n1"], external["n2"], external["n3"])
	uses(inside, w.nodes["n1"].Addr(), w.nodes["n2"].Addr(), w.nodes["n3"].Addr())
}

// publishedMap returns the map that a node gives to clients.
func (w *world) publishedMap(t require.TestingT, node string) string {
	client, err := kv.Connect(w.ctx,
		kv.Endpoint{Addr: w.nodes[node].Addr(), Credentials: kv.Credentials{User: user, Password: password}}, bucketName)
	require.NoError(t, err)
	defer client.Close()
	text, err := client.ClusterConfig(w.ctx)
	require.NoError(t, err)
	return string(text)
}
