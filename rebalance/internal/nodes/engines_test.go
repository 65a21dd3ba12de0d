package nodes

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
)

// After an adoption, a member that was away still has the cluster's former UUID. On another node,
// the same UUID is that of a cluster in use, such as the one whose store was copied.
func TestAFormerUUIDIsAcceptedFromFormerMembersOnly(t *testing.T) {
	e := &Engines{}
	e.Identity.Store(&knownIdentity{
		UUID: "new", Former: []string{"old"}, FormerNodes: []string{"n2"},
	})
	assert.Nil(t, e.checkNotForeign("n2", publish.Identity{ClusterUUID: "old"}))
	assert.Nil(t, e.checkNotForeign("n9", publish.Identity{ClusterUUID: "new"}))
	assert.Equal(t, &cluster.NodeTakenError{Node: "n9", Cluster: "production", UUID: "old"},
		e.checkNotForeign("n9", publish.Identity{ClusterUUID: "old", ClusterName: "production"}))
	assert.NotNil(t, e.checkNotForeign("n2", publish.Identity{ClusterUUID: "another"}))
}

// An engine with two names is refused, even by a failover.
func TestANodeHasOneNameWhileItsMembershipChanges(t *testing.T) {
	node := cluster.Node{Name: "n0", Addr: "n0:11210"}
	members := catalog.NewMembers(cluster.Config{Nodes: []cluster.Node{node}})
	e := &Engines{members: members, seen: map[string]SeenEngine{"n0": {addr: node.Addr, Engine: "e"}}}
	var changing sync.WaitGroup
	t.Cleanup(changing.Wait)
	changing.Go(func() {
		memberships := []cluster.Membership{cluster.Active, cluster.FailedOver}
		for revision := uint64(1); t.Context().Err() == nil; revision++ {
			members.Follow(&catalog.ClusterDocument{Members: []cluster.Member{{Node: node, Membership: memberships[revision%2]}}}, revision)
		}
	})
	for range 50_000 {
		require.Equal(t, []string{"n0"}, e.NamesOf("e"))
	}
}
