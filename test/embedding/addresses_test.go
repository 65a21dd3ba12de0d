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

// written opens a settled cluster of a, b and c, in which all keys have the value "first".
func (s *site) written() *rebalance.Cluster {
	s.t.Helper()
	c := s.cluster("a", "b", "c")
	s.write(s.client("a", "b", "c"), "first")
	s.await(c, rebalance.Settled)
	return c
}

func (s *site) await(c *rebalance.Cluster, condition rebalance.Condition) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 5*time.Minute) // a replication that has lost its name to an old agent pauses for a minute or more
	defer cancel()
	require.NoError(s.t, c.Await(ctx, condition))
}

// requireServes checks that the cluster settles with the value "first", and takes durable writes.
func (s *site) requireServes(c *rebalance.Cluster) {
	s.t.Helper()
	s.await(c, rebalance.Settled)
	client := s.client("a", "b", "c")
	s.requireValue(client, "first")
	s.write(client, "second")
}

// clone starts a node on another host, with a copy of its disk. The old machine goes on running.
func (s *site) clone(name, host string) *machine {
	s.t.Helper()
	disk := s.t.TempDir()
	require.NoError(s.t, os.CopyFS(disk, os.DirFS(s.machines[name].disk)))
	return s.start(name, host, disk)
}

// connect connects to a machine's engine from the machine itself.
func (s *site) connect(m *machine, bucket string) *kv.Client {
	s.t.Helper()
	engine, err := kv.Connect(s.ctx, kv.Endpoint{Node: m.Name, Addr: m.Addr, Dial: s.dialer(m.host)}, bucket)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, engine.Close()) })
	return engine
}

func TestANodeMovesAwayFromAnUnresponsiveAddress(t *testing.T) {
	for _, pause := range long.Choose([]time.Duration{0}, []time.Duration{0, time.Minute}) {
		t.Run(fmt.Sprint("after ", pause), func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, s *site) {
				c := s.written()
				moved := s.move("b", "elsewhere")
				actortest.Elapse(pause)
				require.NoError(t, c.EditNode(s.ctx, "b", editsTo(moved)["b"]))
				s.requireServes(c)
			})
		})
	}
}

func TestAFailedMoveChangesNothing(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, s *site) {
		c := s.written()
		before := c.Nodes()
		a, b := s.move("a", "a2"), s.move("b", "b2")
		s.cut("b2", everybody, true)
		require.Error(t, c.EditNodes(s.ctx, editsTo(a, b)))
		assert.Equal(t, before, c.Nodes())
		list, _ := s.connect(a, "").ClusterConfig(s.ctx) // an engine without a list is just as good
		assert.NotContains(t, string(list), "clusterUUID")

		s.cut("b2", everybody, false)
		require.NoError(t, c.EditNodes(s.ctx, editsTo(a, b)))
		s.requireServes(c)
	})
}

func TestNodesSwapAddresses(t *testing.T) {
	long.Only(t)
	for name, follow := range map[string]func(s *site, c *rebalance.Cluster) error{
		"EditNodes": func(s *site, c *rebalance.Cluster) error {
			return c.EditNodes(s.ctx, editsTo(s.machines["a"], s.machines["b"]))
		},
		"Reconfigure": func(s *site, c *rebalance.Cluster) error {
			_, err := c.Reconfigure(s.ctx, s.config(s.machines["a"].Node, s.machines["b"].Node, s.machines["c"].Node))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, s *site) {
				c := s.written()
				a, b := s.machines["a"], s.machines["b"]
				s.stop(a)
				s.stop(b)
				s.start("a", "b", a.disk)
				s.start("b", "a", b.disk)
				actortest.Elapse(20 * time.Second)
				if status, err := c.Status(s.ctx); s.agents {
					require.NoError(t, err)
					require.Len(t, status.Advice, 1)
					assert.Equal(t, "shearpin nodes edit a=b:11210,b:11299 b=a:11210,a:11299", status.Advice[0].Command)
				}
				require.NoError(t, follow(s, c))
				s.requireServes(c)
			})
		})
	}
}

// The caller is wrong: the old machine is only cut off from the manager, and still has its streams to the replicas.
func TestAnOldEngineGetsNoConfirmationsAndIsDemotedWhenItIsReached(t *testing.T) {
	long.Only(t)
	for name, follow := range map[string]func(s *site, c *rebalance.Cluster) *rebalance.Cluster{
		"EditNodes": func(s *site, c *rebalance.Cluster) *rebalance.Cluster {
			require.NoError(s.t, c.EditNodes(s.ctx, editsTo(s.machines["b"])))
			return c
		},
		"Open": func(s *site, c *rebalance.Cluster) *rebalance.Cluster {
			require.NoError(s.t, c.Close(s.ctx))
			return s.open(s.config(s.machines["a"].Node, s.machines["b"].Node, s.machines["c"].Node))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, s *site) {
				c := s.written()
				m, err := c.Map(s.ctx, bucket)
				require.NoError(t, err)
				key := "0"
				for m[vbmap.VBucketOf(key, vbuckets)].Active() != "b" {
					key += "0"
				}
				vb, old := vbmap.VBucketOf(key, vbuckets), s.machines["b"]
				s.cut("b", "manager", true)
				s.cut("b", "client", true)
				s.cut("b", "elsewhere", true)
				moved := s.clone("b", "elsewhere")
				c = follow(s, c)

				client := s.client("b")
				_, err = client.Set(s.ctx, key, kv.Item{Value: []byte("new")})
				require.NoError(t, err)
				writing, cancel := context.WithTimeout(s.ctx, 10*time.Second)
				defer cancel()
				_, err = s.connect(old, bucket).SetDurably(writing, vb, key, []byte("old"), 0, 0, 0)
				require.Error(t, err, "the new engine has clients, and a replica has confirmed a write of the old one")

				s.cut("b", "manager", false)
				actortest.Elapse(20 * time.Second)
				_, err = s.connect(old, bucket).Get(s.ctx, vb, key)
				require.ErrorIs(t, err, mcbp.StatusNotMyVBucket)
				if s.agents {
					assert.Empty(t, old.agent.Status().Cluster)
				}
				s.await(c, rebalance.Settled)
				item, err := s.connect(moved, bucket).Get(s.ctx, vb, key)
				require.NoError(t, err)
				assert.Equal(t, "new", string(item.Value))
			})
		})
	}
}

// Only the old agent can reach the old engine, which hangs at first.
func TestTheDemotionOfAnOldEngineIsRepeated(t *testing.T) {
	long.Only(t)
	onSite(t, true, func(t *testing.T, s *site) {
		c := s.written()
		old := s.machines["b"]
		s.cut("b", everybody, true)
		require.NoError(t, c.EditNodes(s.ctx, editsTo(s.clone("b", "elsewhere"))))
		s.cut("b", "a", true)
		s.cut("b", "c", true)
		s.cut("b", everybody, false)
		s.net.Stall("b", old.Addr, true)
		s.net.Stall("manager", old.Addr, true)
		actortest.Elapse(30 * time.Second)
		s.net.Stall("b", old.Addr, false)
		actortest.Elapse(30 * time.Second)
		copies, err := s.connect(old, bucket).VBucketStates(s.ctx)
		require.NoError(t, err)
		require.NotEmpty(t, copies)
		for _, is := range copies {
			assert.NotEqual(t, mcbp.VBucketActive, is.State)
		}
		assert.Empty(t, old.agent.Status().Cluster)
	})
}

// The manager can't tell the replicas' agents of the move, so they go on confirming the writes of the old engine.
func TestANewEngineGetsNoClientsWhileReplicasFollowTheOldOne(t *testing.T) {
	long.Only(t)
	onSite(t, true, func(t *testing.T, s *site) {
		c := s.written()
		m, err := c.Map(s.ctx, bucket)
		require.NoError(t, err)
		vb := uint16(slices.IndexFunc(m, func(chain vbmap.Chain) bool { return chain.Active() == "b" }))
		replica := m[vb][1]
		for _, cut := range [][2]string{{"b", "manager"}, {"b", "elsewhere"}, {replica, "manager"}} {
			s.cut(cut[0], cut[1], true)
		}
		moved := s.clone("b", "elsewhere")
		require.NoError(t, c.EditNodes(s.ctx, editsTo(moved)))
		actortest.Elapse(time.Minute)
		_, err = s.connect(moved, bucket).Set(s.ctx, vb, "key", []byte("new"), 0, 0, 0)
		require.Error(t, err)

		s.cut(replica, "manager", false)
		s.cut("b", "manager", false)
		s.requireServes(c)
	})
}

func TestAMembersEngineIsNotDemotedAtAFormerAddress(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, s *site) {
		c := s.written()
		require.NoError(t, c.EditNodes(s.ctx, editsTo(s.move("b", "elsewhere"))))
		s.await(c, rebalance.Settled)
		s.cut("b", everybody, false)
		require.NoError(t, c.EditNodes(s.ctx, editsTo(s.move("a", "b"))))
		s.requireServes(c)
		actortest.Elapse(time.Minute)
		s.write(s.client("a"), "third")
	})
}

// The files were closed cleanly, but the old engine may have been started on them again, and taken writes that the manager never saw.
func TestAMoveCountsAsACrash(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, s *site) {
		c := s.open(s.config(s.startNew("a", "b")...))
		require.NoError(t, c.CreateBucket(s.ctx, rebalance.BucketConfig{Name: bucket, VBuckets: vbuckets}))
		s.write(s.client("a"), "first")
		s.await(c, rebalance.Settled)
		require.NoError(t, c.EditNodes(s.ctx, editsTo(s.move("b", "elsewhere"))))
		s.await(c, rebalance.Settled)
		status, err := c.Status(s.ctx)
		require.NoError(t, err)
		assert.NotEmpty(t, status.Buckets[0].Losses, "without replicas, nothing shows that no write is missing")
	})
}

func TestANodeDoesNotMoveWhileItsOldAgentOrEngineMayInterfere(t *testing.T) {
	long.Only(t)
	t.Run("the engine is the same, and its agent is silent", func(t *testing.T) {
		onSite(t, true, func(t *testing.T, s *site) {
			c := s.written()
			agent, err := rebalance.OpenAgent(s.ctx, rebalance.AgentConfig{
				Node: "b", Engine: "b" + enginePort, Listener: s.net.Listen("other" + agentPort), Dial: s.dialer("other"),
			})
			require.NoError(t, err)
			defer agent.Close(s.ctx)
			s.cut("b", "manager", true)
			assert.ErrorContains(t, c.EditNode(s.ctx, "b", rebalance.NodeEdit{Agent: new("other" + agentPort)}), "stop that agent first")
		})
	})
	t.Run("the new agent reaches the old engine", func(t *testing.T) {
		onSite(t, true, func(t *testing.T, s *site) {
			c := s.written()
			require.NoError(t, s.machines["b"].agent.Close(s.ctx))
			assert.ErrorContains(t, c.EditNodes(s.ctx, editsTo(s.clone("b", "elsewhere"))), "the node still answers at b:11210")
		})
	})
}
