package embedding

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// gatedNode is a cluster of one node, whose agent sets the engine's users. It has a document in the
// bucket orders, a user for that bucket, and a user for all buckets.
type gatedNode struct {
	*rebalancetest.Kit
	t       *testing.T
	manager *rebalance.Cluster
	script  *fault.Script
	// isBroken makes SetUsers fail.
	isBroken atomic.Bool
	// opensNothing makes SetUsers fail if it would let applications into the bucket.
	opensNothing atomic.Bool
	// isSlow makes SetUsers take 4 s.
	isSlow atomic.Bool
	// privileges is the latest argument of SetUsers.
	privileges atomic.Value
}

var applications = map[string]cluster.Role{"shop": "bucket_full_access:orders", "reports": "data_reader:*"}

const applicationPassword = "a long password"

func withGatedNode(t *testing.T, onDemand bool, test func(t *testing.T, n *gatedNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &gatedNode{t: t, script: fault.NewScript(1)}
		n.Kit, n.manager = rebalancetest.Open(t, rebalancetest.Options{
			Nodes: 1, Agents: true,
			ConfigureEngine: func(o *kvnode.Options) { o.BucketsOnDemand, o.Faults = onDemand, n.script },
			ConfigureAgent: func(c *rebalance.AgentConfig) {
				setUsers := c.SetUsers
				c.SetUsers = func(ctx context.Context, passwords, privileges []byte) error {
					n.privileges.Store(string(privileges))
					if n.isBroken.Load() || (n.opensNothing.Load() && bytes.Contains(privileges, []byte(`"orders"`))) {
						return errors.New("the disk is full")
					}
					if n.isSlow.Load() {
						select {
						case <-time.After(4 * time.Second):
						case <-ctx.Done():
							return ctx.Err()
						}
					}
					return setUsers(ctx, passwords, privileges)
				}
			},
		}, rebalance.BucketConfig{Name: bucket, VBuckets: 1})
		for name, role := range applications {
			user := cluster.NewUser{Name: name, Password: applicationPassword, Roles: []cluster.Role{role}}
			require.NoError(t, n.manager.AddUser(t.Context(), user))
		}
		shop, err := n.connect("shop")
		require.NoError(t, err)
		_, err = shop.Set(t.Context(), 0, "order", []byte("paid"), 0, 0, 0)
		require.NoError(t, errors.Join(err, shop.Close()))
		actortest.Elapse(5 * time.Second)
		test(t, n)
	})
}

func (n *gatedNode) connect(user string) (*kv.Client, error) {
	config := n.Config()
	return kv.Connect(n.t.Context(), kv.Endpoint{
		Node: "n0", Addr: config.Nodes[0].Addr, Dial: config.Dial, Credentials: kv.Credentials{User: user, Password: applicationPassword},
	}, bucket)
}

func (n *gatedNode) read(user string) error {
	client, err := n.connect(user)
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(n.t.Context(), 0, "order")
	return err
}

// requireAccess checks that all applications get want, which is nil if they can read.
func (n *gatedNode) requireAccess(want error) {
	n.t.Helper()
	for user := range applications {
		require.ErrorIs(n.t, n.read(user), want, user)
	}
}

// requireNoReads checks that no application can read at any moment of the next seconds.
func (n *gatedNode) requireNoReads() {
	n.t.Helper()
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); actortest.Elapse(200 * time.Millisecond) {
		for user := range applications {
			require.Error(n.t, n.read(user), "%s has read a copy that no manager has checked", user)
		}
	}
}

// refuseAdmission keeps the manager from admitting clients.
func (n *gatedNode) refuseAdmission() *fault.Fault {
	refusal, err := n.script.Add(fault.Rule{
		Match: fault.Match{Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpEnableTraffic}},
		Do:    fault.Answer{Status: mcbp.StatusTemporaryFailure},
	})
	require.NoError(n.t, err)
	return refusal
}

func TestASlowChangeOfTheUsersLetsApplicationsInAgain(t *testing.T) {
	withGatedNode(t, true, func(_ *testing.T, n *gatedNode) {
		n.isSlow.Store(true)
		n.Engine("n0").Kill()
		n.Restart("n0")
		actortest.Elapse(2 * time.Minute)
		n.requireAccess(nil)
	})
}

func TestTheStatusShowsThatApplicationsCannotBeLetInAgain(t *testing.T) {
	withGatedNode(t, true, func(t *testing.T, n *gatedNode) {
		warnings := func() []cluster.NodeWarning {
			actortest.Elapse(time.Minute)
			status, err := n.manager.Status(t.Context())
			require.NoError(t, err)
			return status.Warnings
		}
		n.opensNothing.Store(true)
		n.Engine("n0").Kill()
		n.Restart("n0")
		shown := warnings()
		n.requireAccess(mcbp.StatusNoAccess)
		require.Len(t, shown, 1)
		assert.Regexp(t, "applications.*the disk is full", shown[0].Text)

		n.opensNothing.Store(false)
		assert.Empty(t, warnings())
		n.requireAccess(nil)
	})
}

func TestApplicationsAreKeptOutOfARestartedEngineUntilItIsAdmitted(t *testing.T) {
	for name, restart := range map[string]func(n *gatedNode){
		"the engine": func(n *gatedNode) {
			n.Engine("n0").Kill()
			n.Restart("n0")
		},
		"the machine and the manager": func(n *gatedNode) {
			require.NoError(n.t, n.manager.Close(n.t.Context()))
			require.NoError(n.t, n.Agent("n0").Close(n.t.Context())) // before it can notice anything
			n.Engine("n0").Kill()
			n.Restart("n0")
			n.manager = testbed.OpenManager(n.t, n.Config())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGatedNode(t, true, func(t *testing.T, n *gatedNode) {
				refusal := n.refuseAdmission()
				restart(n)
				n.requireNoReads()
				require.Equal(t, []string{bucket}, n.Engine("n0").Buckets())
				n.requireAccess(mcbp.StatusNoAccess)

				refusal.Remove()
				require.NoError(t, n.manager.Await(t.Context(), rebalance.Healthy))
				n.requireAccess(nil)
			})
		})
	}
}

func TestApplicationsAreKeptOutOfANodeThatLoadsItsBucketsItself(t *testing.T) {
	withGatedNode(t, false, func(t *testing.T, n *gatedNode) {
		require.NoError(t, n.manager.Close(t.Context()))
		n.Engine("n0").Kill()
		n.Restart("n0")
		actortest.Elapse(2 * time.Second)
		n.requireNoReads()

		require.NoError(t, testbed.OpenManager(t, n.Config()).Await(t.Context(), rebalance.Healthy))
		n.requireAccess(nil)
	})
}

func TestApplicationsLoseTheirAccessWhenTheEngineExits(t *testing.T) {
	withGatedNode(t, true, func(t *testing.T, n *gatedNode) {
		require.Contains(t, n.privileges.Load(), `"orders"`)
		require.NoError(t, n.Engine("n0").Close())
		actortest.Elapse(2 * time.Second)
		assert.NotContains(t, n.privileges.Load(), `"orders"`)
		assert.NotContains(t, n.privileges.Load(), `"*"`)
	})
}

func TestABucketIsNotLoadedUnlessApplicationsCanBeKeptOut(t *testing.T) {
	withGatedNode(t, true, func(t *testing.T, n *gatedNode) {
		n.isBroken.Store(true)
		n.Engine("n0").Kill()
		n.Restart("n0")
		n.requireNoReads()
		assert.Empty(t, n.Engine("n0").Buckets())

		n.isBroken.Store(false)
		require.NoError(t, n.manager.Await(t.Context(), rebalance.Healthy))
		n.requireAccess(nil)
	})
}

func TestApplicationsKeepTheirAccessToAnEngineThatHasNotRestarted(t *testing.T) {
	withGatedNode(t, true, func(t *testing.T, n *gatedNode) {
		require.NoError(t, n.Agent("n0").Close(t.Context()))
		n.Restart("n0")
		require.NoError(t, n.manager.Await(t.Context(), rebalance.Healthy))
		actortest.Elapse(5 * time.Second)
		n.requireAccess(nil)

		refusal := n.refuseAdmission()
		require.Error(t, n.manager.CreateBucket(t.Context(), rebalance.BucketConfig{Name: "carts", VBuckets: 1}))
		n.requireAccess(nil) // although another bucket is closed
		refusal.Remove()
	})
}
