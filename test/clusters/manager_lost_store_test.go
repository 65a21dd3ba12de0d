//go:build long

package clusters

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// The backup has n2, and the configuration has n3 at the same address.
func TestAdoptedCopiesBelongToTheMemberThatHasThem(t *testing.T) {
	for name, c := range map[string]struct{ hasJoined, restarts bool }{
		"n3 has replaced n2": {true, false}, "n3 has restarted since": {true, true}, "n3 is new and empty": {},
	} {
		t.Run(name, func(t *testing.T) {
			clustertest.InVirtualTime(t, func(t *testing.T) {
				var config rebalance.Config
				agents := clustertest.Agents{}
				w := clustertest.NewWith(t, 3, 3, clustertest.Orders, clustertest.LikeRealEngines(t), agents.OnMembers(t),
					func(c *rebalance.Config) { config = *c })
				written := w.Write(100, "doc")
				var backup bytes.Buffer
				require.NoError(t, w.Cluster.Backup(w.Ctx, &backup))
				if c.hasJoined {
					require.NoError(t, w.Rebalance(rebalance.Request{Keep: []string{"n0", "n1"}}).Err)
					require.NoError(t, w.Cluster.RemoveNode(w.Ctx, "n2"))
				}
				require.NoError(t, agents["n2"].Close(w.Ctx))
				n3 := rebalance.Node{Name: "n3", Addr: w.Node("n2").Addr}
				n3.Agent = agents.Start(t, w.Node("n2"), func(c *rebalance.AgentConfig) { c.Node = "n3" })
				w.Nodes["n3"] = w.Nodes["n2"]
				if c.hasJoined {
					require.NoError(t, w.Cluster.AddNode(w.Ctx, n3))
					require.NoError(t, w.Rebalance(rebalance.Request{}).Err)
				}
				newest := w.Map()
				require.NoError(t, w.Cluster.Close(w.Ctx))
				if c.restarts || !c.hasJoined { // the engine then has neither a bucket nor a map
					w.Restart("n2")
				}

				config.Store, config.Supersede = store.NewMemory(), true
				require.NoError(t, store.Restore(w.Ctx, &backup, config.Store))
				if c.hasJoined {
					unaware := clustertest.Open(t, config)
					require.ErrorContains(t, unaware.Adopt(w.Ctx, "orders", rebalance.AdoptWithout("n2")), "add n3 to the configuration")
					require.NoError(t, unaware.Close(w.Ctx))
				}
				config.Nodes = append(config.Nodes[:2:2], n3)
				w.Cluster = clustertest.Open(t, config)
				require.NoError(t, w.Cluster.Adopt(w.Ctx, "orders", rebalance.AdoptWithout("n2")))
				require.Equal(t, newest, w.Map())
				if c.hasJoined {
					require.NoError(t, w.Cluster.RemoveNodeWith(w.Ctx, "n2", rebalance.Removal{AllowLoss: true}))
					w.AwaitServed(written)
					err := w.Cluster.Await(w.Ctx, rebalance.Healthy)
					require.NoError(t, err)
				}
			})
		})
	}
}

// Only the engine of n0 has users, from before the store was lost.
func TestNodeMissingUsersThatOtherNodesHaveIsUnhealthy(t *testing.T) {
	clustertest.InVirtualTime(t, func(t *testing.T) {
		w := clustertest.New(t, 2, 2, clustertest.Orders, func(c *rebalance.Config) {
			c.Store = store.NewMemory()
			for i, accounts := range []string{`{"shop":{}}`, `{}`} {
				c.Nodes[i].Agent = clustertest.Agents{}.Start(t, c.Nodes[i], func(c *rebalance.AgentConfig) {
					c.EngineFolder, c.SetUsers = t.TempDir(), func(context.Context, []byte, []byte) error { return nil }
					text := fmt.Appendf(nil, `{"hashes":%s,"privileges":%[1]s}`, accounts)
					require.NoError(t, os.WriteFile(filepath.Join(c.EngineFolder, "users.json"), text, 0o600))
				})
			}
		})
		ctx, cancel := context.WithTimeout(w.Ctx, 10*time.Second)
		defer cancel()
		err := w.Cluster.Await(ctx, rebalance.Healthy)
		require.ErrorContains(t, err, "add all users again")
		assert.NotContains(t, w.Cluster.Users().Behind, "n0")

		user := cluster.NewUser{Name: "shop", Roles: []cluster.Role{"data_writer:orders"}, Password: "the password"}
		require.NoError(t, w.Cluster.AddUser(w.Ctx, user))
		err = w.Cluster.Await(w.Ctx, rebalance.Healthy)
		require.NoError(t, err)
	})
}
