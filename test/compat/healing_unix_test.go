//go:build long && unix

package compat

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// Today's manager is lost once it has recorded a failover, or has completed a run's first move. A
// manager of the other release then has to finish the work.
func TestNeighbouringReleasesTakeOverAnyHealing(t *testing.T) {
	race.Slow(t)
	t.Parallel()
	for kind, who := range map[string]string{
		"automatic": "", "rebuild": "automatic failover", "return": "automatic add-back", "failback": "automatic failback",
		"reconciliation": "reconciliation",
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := newSelfHealing(t, `{name: orders, vbuckets: 16, replicas: 1}`)
			s.eachKey(func(c *kvclient.Client, key string) error {
				_, err := c.SetDurably(t.Context(), key, kv.Item{Value: []byte(key)})
				return err
			})
			s.end("m", "TERM")
			s.interrupt(kind, who)

			s.start("m", "neighbour serve")
			switch kind {
			case "automatic", "rebuild":
				s.await(func(status rebalance.Status) bool {
					return len(status.Buckets) == 1 && !slices.Contains(status.Buckets[0].Servers, "n1") && status.Buckets[0].Map.Short == 0
				})
				require.NoError(t, s.processes["n1"].cmd.Process.Signal(syscall.SIGCONT))
			case "reconciliation": // no manager continues it by itself
				require.True(t, s.succeeds("neighbour wait --healthy"))
				require.True(t, s.succeeds("neighbour rebalance"))
			}
			s.await(func(status rebalance.Status) bool { return len(status.Returns) == 0 && status.AutoFailover.Count == 0 })
			require.True(t, s.succeeds("neighbour wait --healthy --balanced"))
			s.eachKey(func(c *kvclient.Client, key string) error {
				_, err := c.Get(t.Context(), key)
				return err
			})
		})
	}
}

// A manager of the other release brings back a node that has handed over.
func TestNeighbouringReleasesEndAHandover(t *testing.T) {
	t.Parallel()
	s := newSelfHealing(t, `{name: orders, vbuckets: 16, replicas: 1}`)
	s.eachKey(func(c *kvclient.Client, key string) error {
		_, err := c.Set(t.Context(), key, kv.Item{Value: []byte(key)})
		return err
	})
	s.end("a1", "TERM")
	agent, err := rebalance.OpenAgent(t.Context(), rebalance.AgentConfig{
		Node: "n1", Engine: s.known["$n1"], Listen: s.known["$a1"], State: filepath.Join(s.dir, "a1.state"),
	})
	require.NoError(t, err)
	defer agent.Close(context.Background())
	require.True(t, s.succeeds("shearpin auto-failover --after 1m --hand-over"))
	require.True(t, s.succeeds("shearpin wait --healthy"))
	require.NoError(t, agent.HandOver(t.Context()))
	s.end("n1", "TERM")
	s.end("m", "KILL")

	s.start("m", "neighbour serve")
	s.start("n1", "shearpin kvnode --listen $n1 --name n1")
	status := s.await(func(status rebalance.Status) bool { return len(status.Returns) == 0 && status.AutoFailover.Count == 0 })
	assert.Contains(t, status.Buckets[0].Servers, "n1")
	assert.Empty(t, status.Buckets[0].Losses)
	require.True(t, s.succeeds("neighbour wait --healthy --balanced"))
	s.eachKey(func(c *kvclient.Client, key string) error {
		_, err := c.Get(t.Context(), key)
		return err
	})
}

// A graceful failover swaps roles in batches, and without a second chain if there are two copies.
func TestNeighbouringReleasesSwapInBatches(t *testing.T) {
	t.Parallel()
	s := newSelfHealing(t, `{name: orders, vbuckets: 128, replicas: 1}, {name: stock, vbuckets: 64, replicas: 2}`)
	require.True(t, s.succeeds("shearpin auto-failover off"))
	write := func(c *kvclient.Client, key string) error {
		_, err := c.SetDurably(t.Context(), key, kv.Item{Value: []byte(key)})
		return err
	}
	s.eachKey(write)
	for _, command := range []string{"failover n1 --graceful", "add-back n1", "rebalance", "wait --healthy --balanced"} {
		require.True(t, s.succeeds("shearpin "+command), command)
	}
	s.eachKey(func(c *kvclient.Client, key string) error {
		_, err := c.Get(t.Context(), key)
		return err
	})
	s.eachKey(write)
}

func (s selfHealing) eachKey(do func(*kvclient.Client, string) error) {
	c := kvclient.New(kvclient.Options{Bucket: "orders", Seeds: []string{s.known["$n0"]}})
	defer c.Close()
	for i := range 100 {
		require.NoError(s.t, do(c, fmt.Sprint("key", i)))
	}
}

// interrupt runs a manager in this process, provokes a kind of healing, and closes the manager's
// store in the middle of it. who is the origin of the run, or "" for the failover.
func (s selfHealing) interrupt(kind, who string) {
	t := s.t
	ctx, cancel := context.WithTimeout(t.Context(), 4*within)
	defer cancel()
	file, err := store.OpenFile(filepath.Join(s.dir, "store.db"))
	require.NoError(t, err)
	manager := testbed.OpenManager(t, rebalance.Config{
		Store: file, Throttle: rebalance.Throttle{MovesPerNode: 1}, Management: rebalance.Management{Disabled: true},
	})
	var isRunning, isLost atomic.Bool
	lose := func(key string) {
		record, _, err := file.Get(ctx, key)
		assert.NoError(t, err)
		assert.Contains(t, string(record), `"kind":"`+kind+`"`)
		assert.NoError(t, file.Close())
		isLost.Store(true)
	}
	var once sync.Once
	manager.Events().Hear(func(event rebalance.Event) {
		switch e := event.(type) {
		case rebalance.FailoverStarted:
			if who == "" {
				once.Do(func() { lose("cluster") })
			}
		case rebalance.RebalanceStarted:
			isRunning.Store(e.Who == who)
		case rebalance.MoveEnded:
			if isRunning.Load() {
				once.Do(func() { lose("running") })
			}
		}
	})
	require.NoError(t, manager.SetAutoFailover(ctx, rebalance.AutoFailoverSettings{RebuildAfter: 1}))
	require.NoError(t, manager.Await(ctx, rebalance.Settled))
	s.provoke(ctx, manager, kind)
	require.Eventually(t, isLost.Load, 2*within, 10*time.Millisecond)
	require.NoError(t, manager.Close(ctx))
}

func (s selfHealing) provoke(ctx context.Context, manager *rebalance.Cluster, kind string) {
	t, engine := s.t, s.processes["n1"].cmd.Process
	switch kind {
	case "automatic", "rebuild":
		require.NoError(t, engine.Signal(syscall.SIGSTOP))
	case "return":
		require.NoError(t, engine.Signal(syscall.SIGSTOP))
		require.Eventually(t, func() bool {
			return len(manager.Incidents()) > 0 && manager.AutoFailover().Rebuild == nil
		}, 2*within, 100*time.Millisecond)
		require.NoError(t, engine.Signal(syscall.SIGCONT))
	case "failback":
		require.NoError(t, manager.SetAutoFailover(ctx, rebalance.AutoFailoverSettings{After: 600}))
		s.end("n1", "KILL")
		s.start("n1", "shearpin kvnode --listen $n1 --name n1")
	case "reconciliation":
		wanted := manager.Nodes()
		wanted[0].Weight = 4
		require.Eventually(t, func() bool {
			_, err := manager.Reconcile(ctx, wanted)
			return err != nil || manager.CurrentRun() != nil
		}, 2*within, 100*time.Millisecond)
	}
}
