package kvclient_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// withDeadReplica runs a test on a cluster in which n2 has just died. key returns a new key whose
// active is n0, and whose replica is the given node.
func withDeadReplica(t *testing.T, minimum string, test func(t *testing.T, client *kvclient.Client, key func(replica string) string)) {
	synctest.Test(t, func(t *testing.T) {
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 6, Replicas: 1})
		m, err := manager.Map(t.Context(), "orders")
		require.NoError(t, err)
		edit := rebalance.BucketEdit{BucketSettings: rebalance.BucketSettings{MinDurability: minimum}}
		_, err = manager.EditBucket(t.Context(), "orders", edit)
		require.NoError(t, err)
		actortest.Elapse(time.Second)
		kit.Kill("n2")
		last := 0
		test(t, kit.Client("orders"), func(replica string) string {
			chain := vbmap.Chain{"n0", replica}
			require.Contains(t, m, chain)
			for {
				last++
				if key := fmt.Sprint(last); m[vbmap.VBucketOf(key, len(m))].Equal(chain) {
					return key
				}
			}
		})
	})
}

func aSecond(t *testing.T) context.Context { return within(t, time.Second) }

func TestAWaitingDurableWriteBlocksNoOtherRequest(t *testing.T) {
	for name, write := range map[string]func(context.Context, *kvclient.Client, string){
		"SetDurably": func(ctx context.Context, c *kvclient.Client, key string) { _, _ = c.SetDurably(ctx, key, kv.Item{}) },
		"Do": func(ctx context.Context, c *kvclient.Client, key string) {
			_ = c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
				_, err := node.SetDurably(ctx, vb, key, nil, 0, 0, 0)
				return err
			})
		},
		"Batch": func(ctx context.Context, c *kvclient.Client, key string) {
			_, _ = c.Batch(ctx, []mcbp.Packet{{
				Magic: mcbp.MagicFramingRequest, FramingExtras: mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil),
				Opcode: mcbp.OpSet, Key: []byte(key), Extras: make([]byte, 8),
			}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
				ctx, giveUp := context.WithCancel(t.Context())
				defer giveUp()
				stuck := key("n2")
				go func() {
					write(ctx, client, stuck)
					giveUp()
				}()
				actortest.Elapse(time.Second)
				require.NoError(t, ctx.Err(), "the write waits")
				for _, when := range []string{"while it waits", "after its caller has given up"} {
					_, err := client.Get(aSecond(t), key("n2"))
					require.ErrorIs(t, err, mcbp.StatusKeyNotFound, when)
					_, err = client.Set(aSecond(t), key("n2"), kv.Item{})
					require.NoError(t, err, when)
					_, err = client.SetDurably(aSecond(t), key("n1"), kv.Item{})
					require.NoError(t, err, when)
					giveUp()
					synctest.Wait()
				}
			})
		})
	}
}

func TestManyWaitingDurableWritesOnlyDelayDurableWrites(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		var writers sync.WaitGroup
		defer writers.Wait()
		defer client.Close()
		for range 40 {
			stuck := key("n2")
			writers.Go(func() {
				_, err := client.SetDurably(t.Context(), stuck, kv.Item{})
				assert.Error(t, err)
				assert.NotErrorIs(t, err, context.DeadlineExceeded, "Close ends the wait")
			})
		}
		actortest.Elapse(time.Second)
		plain := key("n2")
		_, err := client.Set(aSecond(t), plain, kv.Item{})
		require.NoError(t, err)
		_, err = client.Get(aSecond(t), plain)
		require.NoError(t, err)

		_, err = client.SetDurably(aSecond(t), key("n1"), kv.Item{})
		require.ErrorContains(t, err, "all 16 connections")
		assert.NotErrorAs(t, err, new(*kvclient.UnansweredError), "it was never sent")
	})
}

func TestWritesRunInParallelUnderAMinimumDurability(t *testing.T) {
	withDeadReplica(t, "majority", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		var writers sync.WaitGroup
		defer writers.Wait()
		stuck := key("n2")
		writers.Go(func() { assert.Error(t, writes["Set"](within(t, 2*time.Second), client, stuck, "")) })
		synctest.Wait()
		for range 40 {
			free := key("n1")
			writers.Go(func() { assert.NoError(t, writes["Set"](aSecond(t), client, free, "")) })
		}
	})
}

func TestAbandonedDurableWritesDoNotUseUpTheConnections(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		for range 80 {
			_, err := client.SetDurably(within(t, 50*time.Millisecond), key("n2"), kv.Item{})
			require.ErrorAs(t, err, new(*kvclient.UnansweredError))
			_, err = client.SetDurably(aSecond(t), key("n1"), kv.Item{})
			require.NoError(t, err)
		}
	})
}
