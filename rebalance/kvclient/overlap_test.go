package kvclient_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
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
	"github.com/shearpin/shearpin/rebalance/kvclient"
	"github.com/shearpin/shearpin/test/long"
)

func succeeded(answer mcbp.Frame) bool { return answer != nil && answer.Status() == mcbp.StatusSuccess }

// Batches and callbacks see the node's answers, so no retry would hide a SYNC_WRITE_IN_PROGRESS.
func TestAClientsOwnDurableWritesCauseNoRefusals(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		var writers sync.WaitGroup
		var refused atomic.Int64
		for writer := range uint64(24) {
			writers.Go(func() {
				random := rand.New(rand.NewPCG(1, writer))
				for range 20 {
					packet := durableUnder[[]string{"none", "majority"}[random.IntN(2)]]
					batch := make([]mcbp.Packet, 1+random.IntN(8))
					for i := range batch {
						batch[i] = packet(fmt.Sprint(random.IntN(40)))
					}
					var answers []mcbp.Frame
					var err error
					switch key := string(batch[0].Key); writer % 4 {
					case 0:
						err = writes["SetDurably"](t.Context(), c.Client, key, "")
					case 1:
						err = c.Do(t.Context(), key, func(ctx context.Context, node *kv.Client, _ uint16) (err error) {
							answers, err = node.DoAll(ctx, batch[:1])
							return err
						})
					default:
						answers, err = c.Batch(t.Context(), batch)
					}
					assert.NoError(t, err)
					last := map[string]uint64{}
					for i, answer := range answers {
						if !succeeded(answer) {
							refused.Add(1)
							continue
						}
						assert.Greater(t, answer.CAS(), last[string(batch[i].Key)], "a key's requests stay in order")
						last[string(batch[i].Key)] = answer.CAS()
					}
				}
			})
		}
		writers.Wait()
		assert.Zero(t, refused.Load())
	})
}

func TestABatchWaitsForASlowDurableWriteButItsOtherKeysDoNot(t *testing.T) {
	for name, write := range durableWrites {
		t.Run(name, func(t *testing.T) {
			withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
				stuck := key("n2")
				go write(within(t, 3*time.Second), client, stuck)
				actortest.Elapse(time.Second)
				answers, err := client.Batch(aSecond(t), []mcbp.Packet{setPacket(stuck, ""), setPacket(key("n2"), "")})
				require.NoError(t, err)
				assert.Nil(t, answers[0])
				assert.True(t, succeeded(answers[1]))
			})
		})
	}
}

// In the engine, each of them would wait for its own timeout, with the key in doubt all along.
func TestAbandonedDurableWritesToOneKeyDoNotPileUp(t *testing.T) {
	long.Only(t)
	for name, write := range durableWrites {
		t.Run(name, func(t *testing.T) {
			withDeadReplica(t, "none", func(t *testing.T, client *kvclient.Client, key func(string) string) {
				hot := key("n2")
				for range 10 {
					go write(aSecond(t), client, hot)
				}
				actortest.Elapse(31 * time.Second) // only one of them was sent
				assert.NoError(t, writes["Set"](aSecond(t), client, hot, ""))
			})
		})
	}
}

func TestASlowCallbackDoesNotHoldUpItsKey(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for name, write := range writes {
			go durableWrites["SetDurably"](t.Context(), c.Client, "k")
			synctest.Wait()
			assert.NoError(t, c.Do(within(t, 2*time.Second), "k", func(ctx context.Context, _ *kv.Client, _ uint16) error {
				actortest.Elapse(time.Second)
				return write(ctx, c.Client, "k", "")
			}), name)
		}
	})
}

func TestACallbackThatHidesItsTimeoutLeavesOnlyItsOwnKeyInDoubt(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		const neighbours = 16 // few enough to leave a connection idle
		var writers sync.WaitGroup
		for i := range neighbours {
			writers.Go(func() {
				assert.NoError(t, c.Do(t.Context(), fmt.Sprint(i), func(ctx context.Context, node *kv.Client, vb uint16) error {
					_, err := node.Set(ctx, vb, fmt.Sprint(i), nil, 0, 0, 0)
					<-time.After(time.Second)
					return err
				}))
			})
		}
		actortest.Elapse(15 * roundTrip)
		require.NoError(t, c.Do(t.Context(), "k", func(_ context.Context, node *kv.Client, vb uint16) error {
			_, err := node.Set(within(t, roundTrip), vb, "k", []byte("lost"), 0, 0, 0)
			assert.Error(t, err)
			return nil
		}))
		writers.Wait()
		for i := range neighbours {
			assert.NoError(t, writes["Set"](aSecond(t), c.Client, fmt.Sprint(i), ""))
		}
		assert.ErrorContains(t, writes["Set"](aSecond(t), c.Client, "k", ""), "has yet to answer")
	})
}

func TestDurableWritesGoOnBesideManySilentConnections(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for i := range 23 {
			require.Error(t, writes["SetDurably"](within(t, 20*roundTrip), c.Client, fmt.Sprint(i), "lost"))
		}
		assert.NoError(t, writes["SetDurably"](aSecond(t), c.Client, "k", ""))
	})
}

func TestCallsOfDifferentKindsShareAHotKey(t *testing.T) {
	for _, other := range []string{"Set", "Batch"} {
		withDistantClient(t, func(t *testing.T, c *distant) {
			var writers sync.WaitGroup
			var failed atomic.Int64
			for i := range 400 {
				writers.Go(func() {
					if writes[[]string{"Do", other}[i%2]](within(t, 50*roundTrip), c.Client, "k", "") != nil {
						failed.Add(1)
					}
				})
				actortest.Elapse(roundTrip / 2)
			}
			writers.Wait()
			assert.Zero(t, failed.Load(), other)
		})
	}
}

func TestARepeatedBatchWaitsWithoutAGoroutineForEachKey(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		batchOf := func(value string) (batch []mcbp.Packet) {
			for i := range 1000 {
				batch = append(batch, setPacket(fmt.Sprint(i), value))
			}
			return batch
		}
		_, err := c.Batch(within(t, 5*roundTrip), batchOf("late"))
		require.NoError(t, err)
		before, answered := runtime.NumGoroutine(), make(chan []mcbp.Frame)
		go func() {
			answers, _ := c.Batch(t.Context(), batchOf("newer")) // an error leaves no answers
			answered <- answers
		}()
		synctest.Wait()
		assert.Less(t, runtime.NumGoroutine(), before+100)
		answers := <-answered
		require.Len(t, answers, 1000)
		for i, answer := range answers {
			require.True(t, succeeded(answer))
			require.Equal(t, "newer", c.value(t, fmt.Sprint(i)))
		}
	})
}

func TestBatchesOfReadsDoNotWaitForAKeyInDoubt(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		require.Error(t, writes["Set"](aSecond(t), c.Client, "k", "lost"))
		for _, op := range []mcbp.Opcode{mcbp.OpGet, mcbp.OpGetMeta, mcbp.OpSubdocGet, mcbp.OpSubdocMultiLookup} {
			answers, err := c.Batch(aSecond(t), []mcbp.Packet{{Opcode: op, Key: []byte("k")}})
			require.NoError(t, err)
			assert.NotNil(t, answers[0], op)
		}
	})
}
