package route

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
)

// oneNode is a node with the bucket orders, and a client that has its first map.
type oneNode struct {
	*testing.T
	node   *kvnode.Node
	admin  *kv.Session
	client *Client
	first  *Map
}

func startOneNode(t *testing.T) *oneNode {
	t.Helper()
	node, err := kvnode.Start(kvnode.Options{Name: "n0"})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, node.Close()) })
	require.NoError(t, node.CreateBucket("orders", 2))
	n := &oneNode{T: t, node: node, client: New(Options{Bucket: "orders", Seeds: []string{node.Addr()}})}
	t.Cleanup(n.client.Close)
	n.admin = kv.NewSession(n.client.Endpoint(node.Addr()), "", nil)
	t.Cleanup(func() { assert.NoError(t, n.admin.Close()) })
	n.publish(1, "old", "[0],[0]")
	n.first, err = n.client.Map(t.Context())
	require.NoError(t, err)
	require.True(t, n.sends(n.first))
	return n
}

func (n *oneNode) manage() *kv.Client {
	admin, err := n.admin.Client(n.Context())
	require.NoError(n, err)
	return admin
}

func (n *oneNode) publish(rev int64, uuid, chains string) {
	_, port, err := net.SplitHostPort(n.node.Addr())
	require.NoError(n, err)
	config := fmt.Sprintf(`{"rev":%d,"revEpoch":1,"uuid":%q,"nodesExt":[{"services":{"kv":%s}}],"vBucketServerMap":{"vBucketMap":[%s]}}`,
		rev, uuid, port, chains)
	require.NoError(n, n.manage().SetClusterConfig(n.Context(), "orders", 1, rev, []byte(config)))
}

// createAgain replaces the bucket with one that has no map yet, and waits until the client has lost
// its connection.
func (n *oneNode) createAgain(vbuckets int) {
	session, err := n.client.session(n.node.Addr())
	require.NoError(n, err)
	old, err := session.Client(n.Context())
	require.NoError(n, err)
	require.NoError(n, n.manage().DeleteBucket(n.Context(), "orders"))
	require.NoError(n, n.node.CreateBucket("orders", vbuckets))
	_, err = old.ClusterConfig(n.Context())
	require.Error(n, err)
	<-old.Done()
}

// sends reports whether a request that a map has routed is sent.
func (n *oneNode) sends(routed *Map) (sent bool) {
	err := n.client.Attempt(n.Context(), routed, n.node.Addr(), func(context.Context, *kv.Client) error {
		sent = true
		return nil
	})
	assert.Equal(n, sent, err == nil, "%v", err)
	return sent
}

// Both requests were routed before the client knew of the new bucket. The second arrives just after
// the first has checked the connection.
func TestARequestIsOnlySentToTheBucketWhoseMapRoutedIt(t *testing.T) {
	for name, chains := range map[string]string{"more vbuckets": "[0],[0],[0],[0]", "as many vbuckets": "[0],[0]"} {
		t.Run(name, func(t *testing.T) {
			n := startOneNode(t)
			n.createAgain(strings.Count(chains, "["))
			n.publish(2, "new", chains)
			assert.False(t, n.sends(n.first), "the first request")
			assert.False(t, n.sends(n.first), "the second request")
			newest, err := n.client.Map(t.Context())
			require.NoError(t, err)
			assert.True(t, n.sends(newest))
		})
	}
}

func TestNothingIsSentToABucketThatHasNoMapYet(t *testing.T) {
	n := startOneNode(t)
	n.createAgain(4)
	assert.False(t, n.sends(n.first), "it may be another bucket")
	n.publish(2, "new", "[0],[0],[0],[0]")
	assert.False(t, n.sends(n.first), "it is another bucket")
}

func TestNewerMapOfSameBucketDoesNotAbortRequests(t *testing.T) {
	n := startOneNode(t)
	n.publish(2, "old", "[0],[0]")
	newest, err := n.client.Newest(t.Context())
	require.NoError(t, err)
	require.True(t, newest.NewerThan(n.first))
	assert.True(t, n.sends(n.first))
}
