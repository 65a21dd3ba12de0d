package embedding

import (
	"context"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

func editsTo(machines ...*machine) map[string]rebalance.NodeEdit {
	edits := map[string]rebalance.NodeEdit{}
	for _, m := range machines {
		edits[m.Name] = rebalance.NodeEdit{Addr: m.Addr, Agent: &m.Agent}
	}
	return edits
}

// openWithData opens a settled cluster of a, b and c, in which all keys have the value "first".
func (e *testEnv) openWithData() *rebalance.Cluster {
	e.t.Helper()
	c := e.cluster("a", "b", "c")
	e.write(e.client("a", "b", "c"), "first")
	e.await(c, rebalance.Settled)
	return c
}

func (e *testEnv) await(c *rebalance.Cluster, condition rebalance.Condition) {
	e.t.Helper()
	// a replication that has lost its name to an old agent pauses for a minute or more
	ctx, cancel := context.WithTimeout(e.ctx, 5*time.Minute)
	defer cancel()
	require.NoError(e.t, c.Await(ctx, condition))
}

// requireServes checks that the cluster settles with the value "first", and takes durable writes.
func (e *testEnv) requireServes(c *rebalance.Cluster) {
	e.t.Helper()
	e.await(c, rebalance.Settled)
	client := e.client("a", "b", "c")
	e.requireValue(client, "first")
	e.write(client, "second")
}

// clone starts a node on another host, with a copy of its disk. The old machine goes on running.
func (e *testEnv) clone(name, host string) *machine {
	e.t.Helper()
	disk := e.t.TempDir()
	require.NoError(e.t, os.CopyFS(disk, os.DirFS(e.machines[name].disk)))
	return e.start(name, host, disk)
}

// connect connects to a machine's engine from the machine itself.
func (e *testEnv) connect(m *machine, bucket string) *kv.Client {
	e.t.Helper()
	engine, err := kv.Connect(e.ctx, kv.Endpoint{Node: m.Name, Addr: m.Addr, Dial: e.dialer(m.host)}, bucket)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { assert.NoError(e.t, engine.Close()) })
	return engine
}

func TestANodeMovesAwayFromAnUnresponsiveAddress(t *testing.T) {
	for _, pause := range long.Choose([]time.Duration{0}, []time.Duration{0, time.Minute}) {
		t.Run(fmt.Sprint("after ", pause), func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
				c := e.openWithData()
				moved := e.move("b", "elsewhere")
				actortest.Elapse(pause)
				require.NoError(t, c.EditNode(e.ctx, "b", editsTo(moved)["b"]))
				e.requireServes(c)
			})
		})
	}
}

func TestFailedAddressChangeHasNoEffect(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		c := e.openWithData()
		before := c.Nodes()
		a, b := e.move("a", "a2"), e.move("b", "b2")
		e.cut("b2", everybody, true)
		require.Error(t, c.EditNodes(e.ctx, editsTo(a, b)))
		assert.Equal(t, before, c.Nodes())
		list, _ := e.connect(a, "").ClusterConfig(e.ctx) // an engine without a list is just as good
		assert.NotContains(t, string(list), "clusterUUID")

		e.cut("b2", everybody, false)
		require.NoError(t, c.EditNodes(e.ctx, editsTo(a, b)))
		e.requireServes(c)
	})
}

func TestNodesSwapAddresses(t *testing.T) {
	long.Only(t)
	for name, follow := range map[string]func(e *testEnv, c *rebalance.Cluster) error{
		"EditNodes": func(e *testEnv, c *rebalance.Cluster) error {
			return c.EditNodes(e.ctx, editsTo(e.machines["a"], e.machines["b"]))
		},
		"Reconfigure": func(e *testEnv, c *rebalance.Cluster) error {
			_, err := c.Reconfigure(e.ctx, e.config(e.machines["a"].Node, e.machines["b"].Node, e.machines["c"].Node))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
				c := e.openWithData()
				a, b := e.machines["a"], e.machines["b"]
				e.stop(a)
				e.stop(b)
				e.start("a", "b", a.disk)
				e.start("b", "a", b.disk)
				actortest.Elapse(20 * time.Second)
				if status, err := c.Status(e.ctx); e.agents {
					require.NoError(t, err)
					require.Len(t, status.Advice, 1)
					assert.Equal(t, "shearpin nodes edit a=b:11210,b:11299 b=a:11210,a:11299", status.Advice[0].Command)
				}
				require.NoError(t, follow(e, c))
				e.requireServes(c)
			})
		})
	}
}

// The caller is wrong: the old machine is only cut off from the manager, and still has its streams
// to the replicas.
func TestAnOldEngineGetsNoConfirmationsAndIsDemotedWhenItIsReached(t *testing.T) {
	long.Only(t)
	for name, follow := range map[string]func(e *testEnv, c *rebalance.Cluster) *rebalance.Cluster{
		"EditNodes": func(e *testEnv, c *rebalance.Cluster) *rebalance.Cluster {
			require.NoError(e.t, c.EditNodes(e.ctx, editsTo(e.machines["b"])))
			return c
		},
		"Open": func(e *testEnv, c *rebalance.Cluster) *rebalance.Cluster {
			require.NoError(e.t, c.Close(e.ctx))
			return e.open(e.config(e.machines["a"].Node, e.machines["b"].Node, e.machines["c"].Node))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
				c := e.openWithData()
				m, err := c.Map(e.ctx, bucket)
				require.NoError(t, err)
				key := "0"
				for m[vbmap.VBucketOf(key, vbuckets)].Active() != "b" {
					key += "0"
				}
				vb, old := vbmap.VBucketOf(key, vbuckets), e.machines["b"]
				e.cut("b", "manager", true)
				e.cut("b", "client", true)
				e.cut("b", "elsewhere", true)
				moved := e.clone("b", "elsewhere")
				c = follow(e, c)

				client := e.client("b")
				_, err = client.Set(e.ctx, key, kv.Item{Value: []byte("new")})
				require.NoError(t, err)
				writing, cancel := context.WithTimeout(e.ctx, 10*time.Second)
				defer cancel()
				_, err = e.connect(old, bucket).SetDurably(writing, vb, key, []byte("old"), 0, 0, 0)
				require.Error(t, err, "the new engine has clients, and a replica has confirmed a write of the old one")

				e.cut("b", "manager", false)
				actortest.Elapse(20 * time.Second)
				_, err = e.connect(old, bucket).Get(e.ctx, vb, key)
				require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
				if e.agents {
					assert.Empty(t, old.agent.Status().Cluster)
				}
				e.await(c, rebalance.Settled)
				item, err := e.connect(moved, bucket).Get(e.ctx, vb, key)
				require.NoError(t, err)
				assert.Equal(t, "new", string(item.Value))
			})
		})
	}
}

// Only the old agent can reach the old engine, which hangs at first.
func TestTheDemotionOfAnOldEngineIsRepeated(t *testing.T) {
	long.Only(t)
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		c := e.openWithData()
		old := e.machines["b"]
		e.cut("b", everybody, true)
		require.NoError(t, c.EditNodes(e.ctx, editsTo(e.clone("b", "elsewhere"))))
		e.cut("b", "a", true)
		e.cut("b", "c", true)
		e.cut("b", everybody, false)
		e.net.Stall("b", old.Addr, true)
		e.net.Stall("manager", old.Addr, true)
		actortest.Elapse(30 * time.Second)
		e.net.Stall("b", old.Addr, false)
		actortest.Elapse(30 * time.Second)
		copies, err := e.connect(old, bucket).VBucketStates(e.ctx)
		require.NoError(t, err)
		require.NotEmpty(t, copies)
		for _, info := range copies {
			assert.NotEqual(t, mcbp.VBucketActive, info.State)
		}
		assert.Empty(t, old.agent.Status().Cluster)
	})
}

// The manager can't tell the replicas' agents of the move, so they go on confirming the writes of
// the old engine.
func TestANewEngineGetsNoClientsWhileReplicasFollowTheOldOne(t *testing.T) {
	long.Only(t)
	withEnv(t, true, func(t *testing.T, e *testEnv) {
		c := e.openWithData()
		m, err := c.Map(e.ctx, bucket)
		require.NoError(t, err)
		vb := uint16(slices.IndexFunc(m, func(chain vbmap.Chain) bool { return chain.Active() == "b" }))
		replica := m[vb][1]
		for _, cut := range [][2]string{{"b", "manager"}, {"b", "elsewhere"}, {replica, "manager"}} {
			e.cut(cut[0], cut[1], true)
		}
		moved := e.clone("b", "elsewhere")
		require.NoError(t, c.EditNodes(e.ctx, editsTo(moved)))
		actortest.Elapse(time.Minute)
		_, err = e.connect(moved, bucket).Set(e.ctx, vb, "key", []byte("new"), 0, 0, 0)
		require.Error(t, err)

		e.cut(replica, "manager", false)
		e.cut("b", "manager", false)
		e.requireServes(c)
	})
}

func TestAMembersEngineIsNotDemotedAtAFormerAddress(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		c := e.openWithData()
		require.NoError(t, c.EditNodes(e.ctx, editsTo(e.move("b", "elsewhere"))))
		e.await(c, rebalance.Settled)
		e.cut("b", everybody, false)
		require.NoError(t, c.EditNodes(e.ctx, editsTo(e.move("a", "b"))))
		e.requireServes(c)
		actortest.Elapse(time.Minute)
		e.write(e.client("a"), "third")
	})
}

// The files were closed cleanly, but the old engine may have been started on them again, and taken
// writes that the manager never saw.
func TestAddressChangeCountsAsCrash(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, e *testEnv) {
		c := e.open(e.config(e.startNew("a", "b")...))
		require.NoError(t, c.CreateBucket(e.ctx, rebalance.BucketConfig{
			Name: bucket, VBuckets: vbuckets, AnyVBuckets: true, NoReplicas: true,
		}))
		e.write(e.client("a"), "first")
		e.await(c, rebalance.Settled)
		require.NoError(t, c.EditNodes(e.ctx, editsTo(e.move("b", "elsewhere"))))
		e.await(c, rebalance.Settled)
		status, err := c.Status(e.ctx)
		require.NoError(t, err)
		assert.NotEmpty(t, status.Buckets[0].Losses, "without replicas, nothing shows that no write is missing")
	})
}

func TestAddressDoesNotChangeWhileOldAgentOrEngineMayInterfere(t *testing.T) {
	long.Only(t)
	t.Run("the engine is the same, and its agent is silent", func(t *testing.T) {
		withEnv(t, true, func(t *testing.T, e *testEnv) {
			c := e.openWithData()
			agent, err := rebalance.OpenAgent(e.ctx, rebalance.AgentConfig{
				Node: "b", Engine: "b" + enginePort, Listener: e.net.Listen("other" + agentPort), Dial: e.dialer("other"),
			})
			require.NoError(t, err)
			defer agent.Close(e.ctx)
			e.cut("b", "manager", true)
			assert.ErrorContains(t, c.EditNode(e.ctx, "b", rebalance.NodeEdit{Agent: new("other" + agentPort)}), "stop that agent first")
		})
	})
	t.Run("the new agent reaches the old engine", func(t *testing.T) {
		withEnv(t, true, func(t *testing.T, e *testEnv) {
			c := e.openWithData()
			require.NoError(t, e.machines["b"].agent.Close(e.ctx))
			assert.ErrorContains(t, c.EditNodes(e.ctx, editsTo(e.clone("b", "elsewhere"))), "the node still answers at b:11210")
		})
	})
}
