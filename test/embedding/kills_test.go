package embedding

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var kills = flag.Int("kills", 2, "how many kinds of process are killed in each situation; 0 means all")

var nodeName = regexp.MustCompile(`\bn\d\b`)

// processes returns one supervised process of each kind, by its path in the tree.
func (e *testEnv) processes(c *rebalance.Cluster) map[string]*actors.PID {
	found := map[string]*actors.PID{}
	var walk func(path string, parent supervisor.Node)
	walk = func(path string, parent supervisor.Node) {
		for _, child := range parent.Children {
			kind := path + "," + nodeName.ReplaceAllString(child.ID, "n")
			if child.PID != nil && !strings.Contains(kind, "@") { // connections to nodes on trial come and go
				found[kind] = child.PID
				walk(kind, child)
			}
		}
	}
	tree, err := c.Tree(e.ctx)
	require.NoError(e.t, err)
	walk("manager", tree)
	if e.agents {
		tree, err = e.machines["n1"].agent.Tree(e.ctx)
		require.NoError(e.t, err)
		walk("agent", tree)
	}
	return found
}

// killAndRecover kills a process of one kind, unless that is "", and returns all kinds.
func (e *testEnv) killAndRecover(kind string, rebalancing bool) []string {
	c, client := e.cluster("n0", "n1"), e.client("n0")
	e.write(client, "before")
	e.await(c, rebalance.Settled)
	if rebalancing {
		require.NoError(e.t, c.SetThrottle(e.ctx, rebalance.Throttle{MovesPerNode: 1, BytesPerSecond: 1}))
		require.NoError(e.t, c.AddNode(e.ctx, e.startNew("n2")[0]))
		_, err := c.Rebalance(e.ctx, rebalance.Request{})
		require.NoError(e.t, err)
		actortest.Elapse(100 * time.Millisecond)
		require.NotNil(e.t, c.CurrentRun())
	}
	before := e.processes(c)
	if kind != "" {
		require.Contains(e.t, before, kind)
		before[kind].Kill()
	}
	actortest.Elapse(5 * time.Second)
	require.NoError(e.t, c.SetThrottle(e.ctx, rebalance.Throttle{}))
	e.reconcile(c, c.Nodes())
	e.requireValue(client, "before")
	e.write(client, "after")
	kinds := slices.Sorted(maps.Keys(before))
	assert.Subset(e.t, slices.Collect(maps.Keys(e.processes(c))), kinds)
	return kinds
}

func TestAnyProcessMayBeKilled(t *testing.T) {
	long.Only(t)
	random := rand.New(rand.NewPCG(seeds.First(), 0))
	for _, s := range []struct{ agents, rebalancing bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		var kinds []string
		withEnv(t, s.agents, func(_ *testing.T, e *testEnv) { kinds = e.killAndRecover("", s.rebalancing) })
		for _, i := range random.Perm(len(kinds))[:min(len(kinds), cmp.Or(*kills, len(kinds)))] {
			t.Run(fmt.Sprintf("%+v %s", s, kinds[i]), func(t *testing.T) {
				withEnv(t, s.agents, func(_ *testing.T, e *testEnv) { e.killAndRecover(kinds[i], s.rebalancing) })
			})
		}
	}
}

// Their goroutines linger, with a state file and with sessions that their successors need.
func TestKilledProcessesMakeWayForTheirSuccessors(t *testing.T) {
	long.Only(t)
	for _, kind := range []string{"agent,server", "manager,remote agents"} {
		withEnv(t, true, func(_ *testing.T, e *testEnv) { e.killAndRecover(kind, false) })
	}
}

// slowHandler holds up the process that logs a certain message.
type slowHandler struct {
	slog.Handler
	message string
	delay   time.Duration
}

func (h slowHandler) Handle(ctx context.Context, record slog.Record) error {
	if record.Message == h.message {
		<-time.After(h.delay)
	}
	return h.Handler.Handle(ctx, record)
}

func (h slowHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.Handler = h.Handler.WithAttrs(attrs)
	return h
}

// The orchestrator traps exits, so it keeps its name until it has handled its supervisor's death.
func TestASupervisorMayBeKilledWhileTheOrchestratorIsBusy(t *testing.T) {
	long.Only(t)
	for _, delay := range []time.Duration{time.Second, 20 * time.Second} {
		withEnv(t, false, func(t *testing.T, e *testEnv) {
			config := e.config(e.startNew("n0", "n1")...)
			config.Log = slog.New(slowHandler{e.log.Handler(), "throttle_changed", delay})
			c := e.open(config)
			require.NoError(t, c.CreateBucket(e.ctx, orders))
			control := e.processes(c)["manager,control"]
			var busy sync.WaitGroup
			defer busy.Wait()
			busy.Go(func() { _ = c.SetThrottle(e.ctx, rebalance.Throttle{MovesPerNode: 1}) }) // it may fail with the orchestrator
			synctest.Wait()

			control.Kill()
			actortest.Elapse(6 * time.Second)
			require.NoError(t, c.Err())
			require.NoError(t, c.AddNode(e.ctx, e.startNew("n2")[0]))
			e.rebalance(c, rebalance.Request{})
			actortest.Elapse(delay)
			e.write(e.client("n0"), "after")
		})
	}
}
