package rebalance

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/janitor"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Bugs that others had with what is around the moves as tests. What each was is in
// test/arch/testdata/history.txt.

// A node that is down is not waited for as one that warms up is.
func TestHistory_21(t *testing.T) {
	const warm = 30 * time.Second
	for name, test := range map[string]struct {
		down, warming string
		warm          time.Duration
		took          time.Duration
		want          string // of the error; empty for none
	}{
		"one that warms up":                 {warming: "n3", warm: warm, took: warm},
		"one that never does":               {warming: "n3", warm: time.Hour, took: time.Minute, want: "node n3"},
		"one that is down":                  {down: "n3", want: "creating the bucket failed: node n3: injected"},
		"one of each, the former first":     {down: "n3", warming: "n4", warm: time.Hour, want: "creating the bucket failed: node n3: injected"},
		"one of each, the latter by chance": {down: "n4", warming: "n3", warm: time.Hour, want: "creating the bucket failed: node n4: injected"},
	} {
		t.Run(name, func(t *testing.T) {
			inFakes(t, 5, 3, BucketConfig{VBuckets: 4, Replicas: 1}, func(t *testing.T, i *interrupted) {
				w, c := i.world, i.cluster
				require.NoError(t, c.AddNode(t.Context(), fakeNodeNamed(3)))
				require.NoError(t, c.AddNode(t.Context(), fakeNodeNamed(4)))
				before, err := c.Map(t.Context(), "orders")
				require.NoError(t, err)
				began := time.Now()
				w.setGate(func(_ context.Context, op fakeOp) error {
					switch {
					case op.Node == test.down && (op.What == "create bucket" || op.What == "warm-up"):
						return errInjected
					case op.Node == test.warming && op.What == "warm-up" && time.Since(began) < test.warm:
						return mcbp.StatusTemporaryFailure
					}
					return nil
				})
				run, err := c.Rebalance(t.Context(), Request{})
				require.NoError(t, err)
				report, err := run.Wait(t.Context())
				require.NoError(t, err)
				if test.want == "" {
					require.NoError(t, report.Err)
					assert.GreaterOrEqual(t, time.Since(began), test.took)
					return
				}
				require.ErrorContains(t, report.Err, test.want)
				assert.Equal(t, test.took, report.Ended.Sub(report.Started))
				w.setGate(nil)
				m, err := c.Map(t.Context(), "orders")
				require.NoError(t, err)
				assert.Equal(t, before, m)
			})
		})
	}
}

// An order is for one epoch, one node and one copy, and no active copy is ever deleted, whoever says so. Nodes that have
// changed places lose nothing.
func TestHistory_23(t *testing.T) {
	t.Run("orders of the epoch before", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			older := i.prepared()
			i.prepared()
			for _, o := range []workercmd.Change{
				workercmd.DeleteCopy{Token: older, VB: 0},
				workercmd.SetState{Token: older, VB: 0, State: isDead},
				workercmd.SetStream{Token: older, VB: 0},
				workercmd.Takeover{Token: older, VB: 0, Producer: "n0"},
				workercmd.ApplyStates{Token: older, Delete: []uint16{0}},
				workercmd.OpenStreams{Token: older},
			} {
				_, err := i.ask(o)
				var stale *dcp.StaleEpoch
				require.ErrorAs(t, err, &stale, o)
			}
			assert.Equal(t, i.before, i.world.data())
		})
	})
	t.Run("the deletion of an active copy", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			current := i.prepared()
			for vb, chain := range i.chains() {
				if chain.Active() != "n1" {
					continue
				}
				for _, o := range []workercmd.Change{
					workercmd.DeleteCopy{Token: current, VB: uint16(vb)},
					workercmd.ApplyStates{Token: current, Retain: i.world.replications["n1"].streams, Delete: []uint16{uint16(vb)}},
				} {
					_, err := i.ask(o)
					var refused *ActiveCopy
					require.ErrorAs(t, err, &refused)
					assert.Equal(t, uint16(vb), refused.VB)
				}
			}
			assert.Equal(t, i.before, i.world.data())
		})
	})
	t.Run("two nodes under each other's address", func(t *testing.T) {
		inFakeCluster(t, func(t *testing.T, i *interrupted) {
			i.close()
			n0, n1 := i.world.nodes["n0"], i.world.nodes["n1"]
			i.world.mu.Lock()
			i.world.nodes["n0"], i.world.nodes["n1"] = n1, n0
			i.world.mu.Unlock()
			i.open(4)
			require.ErrorContains(t, i.janitor().Problem(), "the addresses of n0 and n1 are wrong")
			assert.Equal(t, i.before, i.world.data(), "nothing is done before they are right")
		})
	})
}

// Between looking and acting somebody else takes the bucket over: what was decided before is not written any more.
func TestHistory_24(t *testing.T) {
	overtaken := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		var mu sync.Mutex
		var claimed vbmap.Map
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			if op.Number != at {
				return nil
			}
			mu.Lock() // before the claim, which ends the rebalance
			defer mu.Unlock()
			buckets := i.cluster.buckets
			epoch, err := buckets.NextEpoch(ctx)
			require.NoError(t, err)
			require.NoError(t, buckets.Claim(ctx, "orders", epoch))
			doc, err := buckets.Get(ctx, "orders")
			require.NoError(t, err)
			claimed = doc.Map
			return nil
		})
		report, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		mu.Lock()
		defer mu.Unlock()
		var stale *store.StaleEpochError
		if report.Outcome == Failed && assert.ErrorAs(t, report.Err, &stale) {
			overtaken++
			doc, err := i.cluster.buckets.Get(t.Context(), "orders")
			require.NoError(t, err)
			if doc.Epoch == stale.Current { // the janitor, with an epoch of its own, has not been here yet
				assert.Equal(t, claimed, doc.Map)
			}
		}
		i.repaired()
	})
	assertOften(t, overtaken)
}

// However many ticks and crashes come while the janitor is at work, or while nothing runs at all, they are one reason.
func TestHistory_27(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		release := make(chan struct{})
		i.world.setGate(func(ctx context.Context, op fakeOp) error {
			select {
			case <-release:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
		reasons := i.starts()
		cleaned := make(chan struct{})
		go func() {
			defer close(cleaned)
			_, _ = i.cluster.Janitor(context.Background())
		}()
		synctest.Wait()
		usual := i.cluster.settings.Load()
		often := *usual
		often.JanitorInterval = time.Millisecond
		i.cluster.settings.Store(&often)
		require.NoError(t, i.cluster.control.SettingsChanged(t.Context()))
		require.NoError(t, after(t.Context(), 100*time.Millisecond))
		i.cluster.settings.Store(usual)
		require.NoError(t, i.cluster.control.SettingsChanged(t.Context()))
		for range 100 {
			i.cluster.ReplicationEvents().Publish(dcp.ReplicationCrashed{Link: dcp.Replication{Bucket: "orders", Producer: "n0", Consumer: "n1"}, Reason: errInjected})
		}
		require.NoError(t, after(t.Context(), time.Second))
		close(release)
		<-cleaned
		require.NoError(t, after(t.Context(), time.Minute))
		assert.Equal(t, []string{janitor.ReasonDemand, "link lost"}, reasons())
	})
}
