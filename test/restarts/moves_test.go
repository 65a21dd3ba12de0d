package restarts

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	types "github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/test/long"
)

// onActives calls f for each vbucket, with a connection to its active.
func (c *cluster) onActives(f func(active *kv.Client, vb uint16) error) {
	c.t.Helper()
	chains, err := c.manager.Map(c.t.Context(), "b")
	require.NoError(c.t, err)
	for vb, chain := range chains {
		c.onEngine(chain.Active(), "b", func(active *kv.Client) error { return f(active, uint16(vb)) })
	}
}

// writeAll makes a plain write in each vbucket.
func (c *cluster) writeAll(key string) {
	c.t.Helper()
	c.onActives(func(active *kv.Client, vb uint16) error {
		_, err := active.Set(c.t.Context(), vb, key, []byte("value"), 0, 0, 0)
		return err
	})
}

func (c *cluster) requireInAll(key string) {
	c.t.Helper()
	c.onActives(func(active *kv.Client, vb uint16) error {
		_, err := active.Get(c.t.Context(), vb, key)
		return err
	})
}

// crashAfterMarkers kills an engine when each of its actives has sent the snapshot marker for a
// write, but not the write itself.
func (c *cluster) crashAfterMarkers(name string, vbuckets uint16) {
	drop, err := c.faults.Add(fault.Rule{
		Match: fault.Match{Node: name, Direction: fault.Sent, Opcodes: []mcbp.Opcode{mcbp.OpDCPMutation}},
		Do:    fault.Drop{},
	})
	require.NoError(c.t, err)
	defer drop.Remove()
	c.onEngine(name, "b", func(engine *kv.Client) error {
		for vb := range vbuckets {
			_, err := engine.Set(c.t.Context(), vb, "last", []byte("value"), 0, 0, 0)
			if err != nil && !errors.Is(err, mcbp.StatusNotMyVBucket) {
				return err
			}
		}
		return nil
	})
	actortest.Elapse(10 * time.Millisecond)
	c.kill(name)
}

// Some of the replicas are on nodes that have deleted or taken over other vbuckets since the last
// poll, and some are younger than that poll.
func TestAnEphemeralReplicaTakesOverFromAnActiveThatCrashesDuringARebalance(t *testing.T) {
	long.Only(t)
	for _, moves := range []int32{1, 5} {
		t.Run(fmt.Sprint("after ", moves, " moves"), func(t *testing.T) {
			withoutBucket(t, 3, time.Millisecond, func(t *testing.T, c *cluster) {
				bucket := rebalance.BucketConfig{Name: "b", VBuckets: 24, AnyVBuckets: true, Replicas: 1, Kind: rebalance.Ephemeral}
				require.NoError(t, c.manager.CreateBucket(t.Context(), bucket))
				c.writeAll("old")
				c.settle()
				var committed atomic.Int32
				reached := make(chan struct{})
				defer c.manager.Events().Hear(func(e rebalance.Event) {
					if step, ok := e.(types.MoveStepped); ok && step.Step == types.StepCommit && committed.Add(1) == moves {
						close(reached)
					}
				})()
				run, err := c.manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0", "n1"}})
				require.NoError(t, err)
				<-reached
				require.NoError(t, run.Pause(t.Context()))
				actortest.Elapse(200 * time.Millisecond) // the moves that have begun are completed

				c.crashAfterMarkers("n0", 24)
				c.start("n0")
				c.settle()
				c.requireHealthy()
				c.requireInAll("old")
			})
		})
	}
}

// Only the manager's workers knew that the replica had been complete.
func TestAnIncompleteCopyCanBePromotedIfNoOtherIsLeft(t *testing.T) {
	long.Only(t)
	bucket := rebalance.BucketConfig{Name: "b", VBuckets: 1, Replicas: 1, Kind: rebalance.Ephemeral}
	inClusterOf(t, bucket, time.Millisecond, func(t *testing.T, c *cluster) {
		chain := c.chain()
		c.writeAll("old")
		c.settle()
		c.crashAfterMarkers(chain[0], 1)
		require.NoError(t, c.manager.Close(t.Context()))
		c.start(chain[0])
		c.openManager()
		c.settle()
		explanation, err := c.manager.Explain(t.Context(), "b", 0)
		require.NoError(t, err)
		require.Contains(t, fmt.Sprint(explanation.Findings), "shearpin promote b 0 "+chain[1])

		require.NoError(t, c.manager.Promote(t.Context(), "b", 0, chain[1]))
		c.requireInAll("old")
		require.NotEmpty(t, c.status().Buckets[0].Losses)
	})
}
