package kvclient_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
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
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/lateconn"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// withDeadReplica runs a test on a cluster in which n2 has just died. key returns a new key whose
// active is n0, and whose replica is the given node.
func withDeadReplica(t *testing.T, minimum string, test func(t *testing.T, client *kvclient.Client, key func(replica string) string)) {
	withDeadNode(t, minimum, func(t *testing.T, kit *rebalancetest.Kit, _ *rebalance.Cluster, key func(string) string) {
		test(t, kit.Client("orders"), key)
	})
}

// withDeadNode is like [withDeadReplica], for tests that make their own client.
func withDeadNode(t *testing.T, minimum string, test func(*testing.T, *rebalancetest.Kit, *rebalance.Cluster, func(string) string)) {
	synctest.Test(t, func(t *testing.T) {
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 6, Replicas: 1})
		m, err := manager.Map(t.Context(), "orders")
		require.NoError(t, err)
		edit := rebalance.BucketEdit{MinDurability: minimum}
		_, err = manager.EditBucket(t.Context(), "orders", edit)
		require.NoError(t, err)
		actortest.Elapse(time.Second)
		kit.Kill("n2")
		last := 0
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // for what is in transit
		test(t, kit, manager, func(replica string) string {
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

func durablePacket(key string) mcbp.Packet {
	p := setPacket(key, "")
	p.Magic, p.FramingExtras = mcbp.MagicFramingRequest, mcbp.Durability{Level: mcbp.DurabilityMajority}.AppendInfo(nil)
	return p
}

// durableUnder makes a durable request for each minimum durability.
var durableUnder = map[string]func(key string) mcbp.Packet{
	"none":     durablePacket,
	"majority": func(key string) mcbp.Packet { return setPacket(key, "") },
}

var durableWrites = map[string]func(context.Context, *kvclient.Client, string){
	"SetDurably": func(ctx context.Context, c *kvclient.Client, key string) { _, _ = c.SetDurably(ctx, key, kv.Item{}) },
	"Do": func(ctx context.Context, c *kvclient.Client, key string) {
		_ = c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
			_, err := node.SetDurably(ctx, vb, key, nil, 0, 0, 0)
			return err
		})
	},
	"Batch": func(ctx context.Context, c *kvclient.Client, key string) {
		_, _ = c.Batch(ctx, []mcbp.Packet{durablePacket(key)})
	},
}

func TestAWaitingDurableWriteBlocksNoOtherRequest(t *testing.T) {
	for name, write := range durableWrites {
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

func TestADurableWriteOnlyHoldsUpItsOwnKeyInARepeatedBatch(t *testing.T) {
	withDeadNode(t, "none", func(t *testing.T, kit *rebalancetest.Kit, _ *rebalance.Cluster, key func(string) string) {
		c := connectFromAfar(t, kit.Config())
		keys := []string{key("n2"), key("n2"), key("n2")}
		batchOf := func(value string) []mcbp.Packet {
			return []mcbp.Packet{setPacket(keys[0], value), setPacket(keys[1], value), setPacket(keys[2], value)}
		}
		_, err := c.Batch(aSecond(t), batchOf("first"))
		require.NoError(t, err)
		_, err = c.Batch(within(t, 5*roundTrip), batchOf("late"))
		require.NoError(t, err)
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() { assert.Error(t, writes["SetDurably"](within(t, 2*time.Second), c.Client, keys[0], "")) })
		synctest.Wait()
		answers, err := c.Batch(aSecond(t), batchOf("newer"))
		require.NoError(t, err)
		assert.True(t, succeeded(answers[1]) && succeeded(answers[2]))
	})
}

func TestManyWaitingDurableWritesOnlyDelayThoseForTheSameReplica(t *testing.T) {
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
		writers.Go(func() {
			assert.Error(t, writes["SetDurably"](t.Context(), client, plain, ""), "it waits for a connection")
		})
		synctest.Wait()
		_, err := client.Set(aSecond(t), plain, kv.Item{})
		require.NoError(t, err)
		_, err = client.Get(aSecond(t), plain)
		require.NoError(t, err)
		_, err = client.SetDurably(aSecond(t), key("n1"), kv.Item{})
		require.NoError(t, err)

		_, err = client.SetDurably(aSecond(t), key("n2"), kv.Item{})
		require.ErrorContains(t, err, "has yet to answer an earlier write")
		assert.NotErrorAs(t, err, new(*kvclient.UnansweredError), "it was never sent")
	})
}

func TestPlainCallbacksAvoidThoseThatWaitForADeadReplica(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		var writers sync.WaitGroup
		defer writers.Wait()
		for range 16 {
			stuck := key("n2")
			writers.Go(func() { durableWrites["Do"](within(t, 3*time.Second), client, stuck) })
		}
		actortest.Elapse(time.Second)
		for range 100 {
			plain := key("n2")
			writers.Go(func() { assert.NoError(t, writes["Do"](aSecond(t), client, plain, "")) })
		}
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
			require.ErrorIs(t, err, context.DeadlineExceeded)
			_, err = client.SetDurably(aSecond(t), key("n1"), kv.Item{})
			require.NoError(t, err)
		}
	})
}

func TestADurableWriteDoesNotHoldUpThePlainOnesOfItsBatch(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		answers, err := client.Batch(t.Context(), []mcbp.Packet{durablePacket(key("n2")), setPacket(key("n2"), "")})
		require.NoError(t, err)
		assert.Nil(t, answers[0])
		assert.True(t, succeeded(answers[1]))
	})
}

func TestAnAbandonedDurableBatchLeavesNoBacklog(t *testing.T) {
	long.Only(t)
	for minimum, packet := range durableUnder {
		for name, send := range map[string]func(context.Context, *kvclient.Client, []mcbp.Packet){
			"Batch": func(ctx context.Context, c *kvclient.Client, batch []mcbp.Packet) { _, _ = c.Batch(ctx, batch) },
			"Do": func(ctx context.Context, c *kvclient.Client, batch []mcbp.Packet) {
				_ = c.Do(ctx, string(batch[0].Key), func(ctx context.Context, node *kv.Client, vb uint16) error {
					for i := range batch {
						batch[i].VBucket = vb
					}
					_, err := node.DoAll(ctx, batch)
					return err
				})
			},
		} {
			t.Run(minimum+"/"+name, func(t *testing.T) {
				withDeadNode(t, minimum, func(t *testing.T, kit *rebalancetest.Kit, _ *rebalance.Cluster, key func(string) string) {
					client, batch := kit.Client("orders"), make([]mcbp.Packet, 50)
					for i := range batch {
						batch[i] = packet(key("n2"))
					}
					send(aSecond(t), client, batch)
					actortest.Elapse(31 * time.Second)
					kit.Restart("n2")
					actortest.Elapse(40 * time.Second)
					for _, request := range batch {
						_, err := client.Get(t.Context(), string(request.Key))
						require.ErrorIs(t, err, mcbp.StatusKeyNotFound)
					}
					assert.NoError(t, writes["SetDurably"](aSecond(t), client, string(batch[0].Key), ""))
				})
			})
		}
	}
}

// countedConn keeps count of the open connections.
type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

func TestConnectionsAreLimitedAndIdleOnesClosed(t *testing.T) {
	withDeadNode(t, "none", func(t *testing.T, kit *rebalancetest.Kit, _ *rebalance.Cluster, key func(string) string) {
		var open atomic.Int64
		config := kit.Config()
		client := connect(t, kvclient.Options{
			Bucket: "orders", Seeds: []string{config.Nodes[0].Addr}, Credentials: config.Credentials,
			Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := config.Dial(ctx, network, addr)
				if err != nil || addr != config.Nodes[0].Addr {
					return conn, err
				}
				assert.LessOrEqual(t, open.Add(1), int64(100))
				return countedConn{conn, sync.OnceFunc(func() { open.Add(-1) })}, nil
			},
		})
		var writers sync.WaitGroup
		for range 100 {
			for _, write := range durableWrites {
				stuck := key("n2")
				writers.Go(func() { write(aSecond(t), client, stuck) })
			}
		}
		writers.Wait()
		for range 50 {
			for name, write := range writes {
				free := key("n1")
				writers.Go(func() { assert.NoError(t, write(aSecond(t), client, free, ""), name) })
			}
		}
		assert.NoError(t, writes["Set"](aSecond(t), client, key("n2"), ""))
		writers.Wait()
		assert.Greater(t, open.Load(), int64(64))
		actortest.Elapse(95 * time.Second)
		assert.EqualValues(t, 4, open.Load())
	})
}

func TestABatchWithAMalformedRequestSendsNothing(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		lacksMagic, other := durablePacket("a"), mcbp.Packet{Opcode: mcbp.OpDelete, Key: []byte("a")}
		lacksMagic.Magic = 0
		for want, request := range map[string]mcbp.Packet{"MagicFramingRequest": lacksMagic, "can't have both": other} {
			_, err := c.Batch(t.Context(), []mcbp.Packet{setPacket("k", "written"), request})
			require.ErrorContains(t, err, want)
			assert.Empty(t, c.value(t, "k"))
		}
	})
}

func TestSetsToAPendingVBucketHoldUpNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: 2}, rebalance.BucketConfig{
			Name: "orders", VBuckets: 2, NoReplicas: true,
		})
		m, err := manager.Map(t.Context(), "orders")
		require.NoError(t, err)
		require.NoError(t, manager.Close(t.Context()))
		config := kit.Config()
		dial := config.Dial
		config.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return lateconn.New(conn, delayActivation), nil
		}
		manager = testbed.OpenManager(t, config)
		_, err = manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{"n0"}})
		require.NoError(t, err)
		actortest.Elapse(2 * time.Second)
		client := kit.Client("orders")
		for i := range 100 {
			key := fmt.Sprint(i)
			err := writes["Set"](within(t, 100*time.Millisecond), client, key, "")
			require.Equal(t, m[vbmap.VBucketOf(key, 2)].Active() == "n0", err == nil, "%s: %v", key, err)
		}
	})
}

// delayActivation keeps the vbucket of a takeover pending for 15 s.
func delayActivation(sent []byte) time.Duration {
	i := bytes.LastIndex(sent, []byte{byte(mcbp.MagicRequest), byte(mcbp.OpDCPSetVBucketState), 0, 0, 1})
	if i >= 0 && sent[i+mcbp.HeaderLen] == byte(mcbp.VBucketActive) {
		return 15 * time.Second
	}
	return 0
}

// The deadline is enough for one write of each other writer.
func TestWritersOfAKeyWithDurableWritesDoNotStarve(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		var writers sync.WaitGroup
		for i := range 16 {
			writers.Go(func() {
				for range 20 {
					assert.NoError(t, writes[[]string{"Set", "SetDurably"}[i%2]](within(t, 25*roundTrip), c.Client, "k", ""))
				}
			})
		}
		writers.Wait()
	})
}

func TestADurableWriteToABusyKeyNeitherStarvesNorBlocksOtherKeys(t *testing.T) {
	for name, write := range durableWrites {
		t.Run(name, func(t *testing.T) {
			withDeadNode(t, "none", func(t *testing.T, kit *rebalancetest.Kit, _ *rebalance.Cluster, key func(string) string) {
				client := connectFromAfar(t, kit.Config()).Client
				stuck, free := key("n2"), key("n1")
				require.NoError(t, writes["Set"](t.Context(), client, free, ""))
				var writers sync.WaitGroup
				defer writers.Wait()
				busy := aSecond(t)
				for _, k := range []string{stuck, free, stuck, free} {
					writers.Go(func() {
						for busy.Err() == nil {
							if err := writes["Set"](aSecond(t), client, k, ""); k == free {
								assert.NoError(t, err)
							}
						}
					})
					actortest.Elapse(roundTrip / 4)
				}
				write(within(t, 30*roundTrip), client, stuck)
				require.NoError(t, writes["SetDurably"](busy, client, free, ""))
			})
		})
	}
}

func TestAKeyThatWaitsDoesNotHoldUpTheRestOfABatch(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		stuck := key("n2")
		require.Error(t, writes["SetDurably"](aSecond(t), client, stuck, ""))
		batch := []mcbp.Packet{setPacket(stuck, "")}
		for i := range 20 {
			batch = append(batch, setPacket(fmt.Sprint("k", i), ""))
		}
		alone, err := client.Batch(within(t, 3*time.Second), batch[1:])
		require.NoError(t, err)
		answers, err := client.Batch(within(t, 3*time.Second), batch)
		require.NoError(t, err)
		assert.Nil(t, answers[0])
		for i, answer := range alone { // the dead node's keys get no answer
			require.Equal(t, answer == nil, answers[i+1] == nil, i)
		}
	})
}

// An engine executes the durable writes of one connection one at a time.
func TestADurableBatchWritesItsVBucketsInParallelAndEachInOrder(t *testing.T) {
	for minimum, packet := range durableUnder {
		t.Run(minimum, func(t *testing.T) {
			withDeadReplica(t, minimum, func(t *testing.T, client *kvclient.Client, key func(string) string) {
				var batch []mcbp.Packet
				for range 20 {
					batch = append(batch, packet(key("n2")), packet(key("n1")))
				}
				answers, err := client.Batch(aSecond(t), batch)
				require.NoError(t, err)
				var last uint64
				for i := 0; i < len(batch); i += 2 {
					assert.Nil(t, answers[i])
					require.NotNil(t, answers[i+1])
					item, err := client.Get(t.Context(), string(batch[i+1].Key))
					require.NoError(t, err)
					assert.Equal(t, item.CAS, answers[i+1].CAS())
					assert.Greater(t, item.CAS, last)
					last = item.CAS
				}
			})
		})
	}
}

func TestWaitingDurableBatchesDoNotHoldUpOtherWrites(t *testing.T) {
	withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
		batchFor := func(replicas ...string) (batch []mcbp.Packet) {
			for _, replica := range replicas {
				batch = append(batch, durablePacket(key(replica)))
			}
			return batch
		}
		var writers sync.WaitGroup
		defer writers.Wait()
		for range 16 {
			stuck := batchFor("n2", "n2", "n2", "n1")
			writers.Go(func() { _, _ = client.Batch(within(t, 2*time.Second), stuck) })
		}
		synctest.Wait()
		for _, name := range []string{"Set", "SetDurably", "Do"} {
			free := key("n1")
			writers.Go(func() { assert.NoError(t, writes[name](aSecond(t), client, free, ""), name) })
		}
		answers, err := client.Batch(aSecond(t), batchFor("n1", "n1", "n1"))
		require.NoError(t, err)
		assert.NotContains(t, answers, mcbp.Frame(nil))
	})
}

// Until its next poll, the client pipelines writes that have become durable.
func TestWritesStayInOrderWhenTheMinimumDurabilityIsRaised(t *testing.T) {
	for _, patience := range []time.Duration{time.Second, 15 * time.Second} {
		t.Run(patience.String(), func(t *testing.T) {
			withDeadNode(t, "none", func(t *testing.T, kit *rebalancetest.Kit, manager *rebalance.Cluster, key func(string) string) {
				client, stuck, k := kit.Client("orders"), key("n2"), key("n1")
				batch := []mcbp.Packet{setPacket(stuck, ""), setPacket(k, "older")}
				_, err := client.Batch(t.Context(), batch) // a new connection would fetch the map
				require.NoError(t, err)
				edit := rebalance.BucketEdit{MinDurability: "majority"}
				go func() {
					_, err := manager.EditBucket(t.Context(), "orders", edit)
					assert.NoError(t, err)
				}()
				actortest.Elapse(time.Second)
				_, err = client.Batch(within(t, patience), batch)
				require.NoError(t, err)
				actortest.Elapse(5 * time.Second)
				require.NoError(t, writes["Set"](aSecond(t), client, key("n1"), ""), "other keys don't wait")
				require.NoError(t, writes["Set"](t.Context(), client, k, "newer"))
				actortest.Elapse(25 * time.Second) // the node gives up on the first write
				item, err := client.Get(t.Context(), k)
				require.NoError(t, err)
				assert.Equal(t, "newer", string(item.Value))
			})
		})
	}
}

// Lowering the minimum doesn't end the wait of a write that has already become durable.
func TestWritesStayInOrderWhenTheMinimumDurabilityIsLoweredAgain(t *testing.T) {
	withDeadNode(t, "none", func(t *testing.T, kit *rebalancetest.Kit, manager *rebalance.Cluster, key func(string) string) {
		setMinimum := func(minimum string) {
			edit := rebalance.BucketEdit{MinDurability: minimum, Confirm: true}
			_, err := manager.EditBucket(t.Context(), "orders", edit)
			assert.NoError(t, err)
		}
		client, k := kit.Client("orders"), key("n1")
		write := func(value string) error {
			_, err := client.Batch(aSecond(t), []mcbp.Packet{setPacket(key("n2"), ""), setPacket(k, value)})
			require.NoError(t, err)
			return writes["Set"](aSecond(t), client, key("n2"), "")
		}
		require.NoError(t, write(""))
		go setMinimum("majority")
		actortest.Elapse(time.Second)
		require.Error(t, write("older"))
		actortest.Elapse(3 * time.Second)
		go setMinimum("none")
		actortest.Elapse(4 * time.Second)
		assert.NoError(t, writes["Set"](aSecond(t), client, key("n1"), ""), "other keys don't wait")
		assert.ErrorContains(t, writes["Set"](aSecond(t), client, k, "older"), "has yet to answer an earlier write")
		require.NoError(t, writes["SetDurably"](t.Context(), client, k, "newer"))
		actortest.Elapse(25 * time.Second) // the node gives up on the first write
		item, err := client.Get(t.Context(), k)
		require.NoError(t, err)
		assert.Equal(t, "newer", string(item.Value))
	})
}

func TestQueuedWritesDoNotTryANodeThatWasFailedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, manager := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 1, Replicas: 2})
		m, err := manager.Map(t.Context(), "orders")
		require.NoError(t, err)
		config, active := kit.Config(), m[0][0]
		var silent atomic.Value
		client := connect(t, kvclient.Options{
			Bucket: "orders", Seeds: []string{config.Nodes[0].Addr}, Credentials: config.Credentials,
			Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if silent.Load() == addr {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return config.Dial(ctx, network, addr)
			},
		})
		published, err := client.Map(t.Context())
		require.NoError(t, err)
		addr, _ := published.Active(0)
		silent.Store(addr)
		kit.Kill(active)
		var writers sync.WaitGroup
		defer writers.Wait()
		for range 5 {
			for _, name := range []string{"Set", "SetDurably"} {
				writers.Go(func() { assert.NoError(t, writes[name](t.Context(), client, "k", ""), name) })
				synctest.Wait()
			}
		}
		_, err = manager.Failover(t.Context(), rebalance.FailoverRequest{Nodes: []string{active}})
		require.NoError(t, err)
	})
}
