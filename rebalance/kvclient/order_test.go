package kvclient_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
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
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/memnet"
	"github.com/shearpin/shearpin/test/support/lateconn"
	"github.com/shearpin/shearpin/test/support/testbed"
)

const roundTrip = 10 * time.Millisecond

// distant is a client whose requests take roundTrip. The value "late" takes 300 ms, "slow" 15 s,
// and "lost" 90 s.
type distant struct {
	*kvclient.Client
	logins atomic.Int64
	// log may be read once the client is closed.
	log bytes.Buffer
}

func connectFromAfar(t *testing.T, config rebalance.Config) *distant {
	return connectOver(t, config, roundTrip)
}

func connectOver(t *testing.T, config rebalance.Config, delay time.Duration) *distant {
	c := new(distant)
	c.Client = connect(t, kvclient.Options{
		Bucket: "orders", Seeds: []string{config.Nodes[0].Addr}, Credentials: config.Credentials,
		Log: slog.New(slog.NewTextHandler(&c.log, nil)),
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			c.logins.Add(1)
			conn, err := config.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return lateconn.New(conn, func(sent []byte) time.Duration {
				switch {
				case bytes.HasSuffix(sent, []byte("late")):
					return 300 * time.Millisecond
				case bytes.HasSuffix(sent, []byte("slow")):
					return 15 * time.Second
				case bytes.HasSuffix(sent, []byte("lost")):
					return 90 * time.Second
				}
				return delay
			}), nil
		},
	})
	return c
}

func withDistantClient(t *testing.T, test func(t *testing.T, c *distant)) {
	synctest.Test(t, func(t *testing.T) {
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 1, Replicas: 1})
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // for what is in transit
		c := connectFromAfar(t, kit.Config())
		for _, write := range writes {
			require.NoError(t, write(t.Context(), c.Client, "k", ""))
		}
		actortest.Elapse(6 * time.Second) // until the polls have reached every node
		c.logins.Store(0)
		test(t, c)
	})
}

func (c *distant) value(t *testing.T, key string) string {
	item, err := c.Get(t.Context(), key)
	require.NoError(t, err)
	return string(item.Value)
}

func setPacket(key, value string) mcbp.Packet {
	return mcbp.Packet{Opcode: mcbp.OpSet, Key: []byte(key), Value: []byte(value), Extras: make([]byte, 8)}
}

type writeFunc func(ctx context.Context, c *kvclient.Client, key, value string) error

var writes = map[string]writeFunc{
	"Set": func(ctx context.Context, c *kvclient.Client, key, value string) error {
		_, err := c.Set(ctx, key, kv.Item{Value: []byte(value)})
		return err
	},
	"SetDurably": func(ctx context.Context, c *kvclient.Client, key, value string) error {
		_, err := c.SetDurably(ctx, key, kv.Item{Value: []byte(value)})
		return err
	},
	"Do": func(ctx context.Context, c *kvclient.Client, key, value string) error {
		return c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
			_, err := node.Set(ctx, vb, key, []byte(value), 0, 0, 0)
			return err
		})
	},
	"Batch": func(ctx context.Context, c *kvclient.Client, key, value string) error {
		answers, err := c.Batch(ctx, []mcbp.Packet{setPacket(key+value, ""), setPacket(key, value)})
		for _, answer := range answers {
			if answer == nil || answer.Status() != mcbp.StatusSuccess {
				return errors.New("not written")
			}
		}
		return err
	},
}

func within(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

func TestAWriteDoesNotOvertakeAnEarlierOneToItsKey(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for first, early := range writes {
			for second, next := range writes {
				for _, timeout := range []time.Duration{50 * time.Millisecond, time.Second} {
					assert.Equal(t, timeout < time.Second, early(within(t, timeout), c.Client, "k", "late") != nil)
					require.NoError(t, next(t.Context(), c.Client, "k", "newer"))
					actortest.Elapse(400 * time.Millisecond)
					assert.Equal(t, "newer", c.value(t, "k"), "%s with a timeout of %v, then %s", first, timeout, second)
				}
			}
		}
	})
}

// setInCollection negotiates collections, so the key on the wire begins with the default one's ID.
func setInCollection(ctx context.Context, c *kvclient.Client, key, value string) error {
	return c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
		_, err := node.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpHello, Value: mcbp.AppendFeatures(nil, []mcbp.Feature{mcbp.FeatureCollections})})
		if err == nil {
			_, err = node.Set(ctx, vb, "\x00"+key, []byte(value), 0, 0, 0)
		}
		return err
	})
}

func TestACallbacksKeyIsInDoubtWhateverIsOnTheWire(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for i, next := range []writeFunc{setInCollection, writes["Set"], writes["SetDurably"], writes["Batch"]} {
			require.Error(t, setInCollection(within(t, 5*roundTrip), c.Client, "k", "late"))
			require.NoError(t, next(t.Context(), c.Client, "k", "newer"))
			actortest.Elapse(time.Second)
			assert.Equal(t, "newer", c.value(t, "k"), i)
		}
	})
}

// The node would take the first byte of their keys for a collection's ID.
func TestOtherWritesAvoidTheConnectionOfACallback(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for _, name := range []string{"Set", "SetDurably", "Batch"} {
			go func() { assert.NoError(t, setInCollection(t.Context(), c.Client, "k", "late")) }()
			actortest.Elapse(2 * roundTrip)
			assert.NoError(t, writes[name](t.Context(), c.Client, "k", ""), name)
			actortest.Elapse(time.Second)
		}
	})
}

func TestWritersWithShortDeadlinesRecoverFromAStall(t *testing.T) {
	long.Only(t)
	const often, seldom = roundTrip / 5, roundTrip * 3 / 2 // durable writes to one key can't overlap
	for name, interval := range map[string]time.Duration{"Set": often, "Do": often, "Batch": often, "SetDurably": seldom} {
		withDistantClient(t, func(t *testing.T, c *distant) {
			go func() { _ = writes[name](within(t, roundTrip), c.Client, "k", "late") }() // it times out
			var writers sync.WaitGroup
			for began := time.Now(); time.Since(began) < 1500*time.Millisecond; actortest.Elapse(interval) {
				hasPassed := time.Since(began) > time.Second
				writers.Go(func() {
					if err := writes[name](within(t, 2*roundTrip-time.Millisecond), c.Client, "k", ""); hasPassed {
						assert.NoError(t, err, name)
					}
				})
			}
			writers.Wait()
		})
	}
}

func TestOnlyKeysInDoubtWaitUntilASilentConnectionIsGivenUp(t *testing.T) {
	long.Only(t)
	for name, inDoubt := range map[string]int{"Set": 1, "SetDurably": 1, "Do": 1, "Batch": 2} {
		t.Run(name, func(t *testing.T) {
			withDistantClient(t, func(t *testing.T, c *distant) {
				write := writes[name]
				require.Error(t, write(aSecond(t), c.Client, "k", "lost"))
				require.NoError(t, write(aSecond(t), c.Client, "other", ""))
				assert.Empty(t, c.value(t, "k"))
				for range 2 {
					err := write(within(t, 29*time.Second), c.Client, "k", "held")
					require.Error(t, err)
					assert.NotErrorAs(t, err, new(*kvclient.UnansweredError), "it was never sent")
				}
				require.NoError(t, write(within(t, 3*time.Second), c.Client, "k", "newer"))
				actortest.Elapse(30 * time.Second)
				assert.Equal(t, "newer", c.value(t, "k"), "the reset has discarded the first write")
				c.Close()
				assert.Regexp(t, fmt.Sprintf("kv_connection_given_up .* writes_in_doubt=%d ", inDoubt), c.log.String())
			})
		})
	}
}

func TestANewActiveTakesWritesToAKeyInDoubt(t *testing.T) {
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				kit, manager := rebalancetest.Open(t, rebalancetest.Options{Nodes: 2}, rebalance.BucketConfig{
					Name: "orders", VBuckets: 1, NoReplicas: true,
				})
				m, err := manager.Map(t.Context(), "orders")
				require.NoError(t, err)
				c := connectFromAfar(t, kit.Config())
				require.Error(t, write(aSecond(t), c.Client, "k", "lost"))
				other := map[string]string{"n0": "n1", "n1": "n0"}[m[0].Active()]
				_, err = manager.Rebalance(t.Context(), rebalance.Request{Keep: []string{other}})
				require.NoError(t, err)
				require.NoError(t, write(within(t, 3*time.Second), c.Client, "k", ""), "after the next poll")
			})
		})
	}
}

// withLosableConnections runs a test on one node. lose makes the client's open connections silent
// for ever, but new ones work.
func withLosableConnections(t *testing.T, test func(t *testing.T, client *kvclient.Client, lose func())) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { actortest.Elapse(time.Second) }) // for what is in transit
		bed := testbed.New(t, memnet.New(1, time.Millisecond))
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1}, rebalance.BucketConfig{Name: "orders", VBuckets: 1})
		test(t, kit.Client("orders"), func() { bed.Net.Lose("client", kit.Engine("n0").Addr()) })
	})
}

// Package kv has limits of its own for both.
func TestNeitherAFullSocketNorManyTimeoutsEndADoubt(t *testing.T) {
	for writers, size := range map[int]int{1: 1 << 20, 5000: 0} {
		withLosableConnections(t, func(t *testing.T, client *kvclient.Client, lose func()) {
			require.NoError(t, writes["Set"](t.Context(), client, "k", ""))
			lose()
			require.Error(t, writes["Set"](within(t, time.Millisecond), client, "k", ""))
			ctx := aSecond(t)
			for i := range writers {
				go func() { _, _ = client.Set(ctx, fmt.Sprint(i), kv.Item{Value: make([]byte, size)}) }()
			}
			actortest.Elapse(55 * time.Second)
			assert.ErrorContains(t, writes["Set"](aSecond(t), client, "k", ""), "has yet to answer", "%d writers", writers)
			assert.NoError(t, writes["Set"](t.Context(), client, "k", ""))
		})
	}
}

func TestIdleConnectionsAreReplacedWhenABusyOneIsSilent(t *testing.T) {
	withLosableConnections(t, func(t *testing.T, client *kvclient.Client, lose func()) {
		for name, write := range writes {
			require.NoError(t, write(t.Context(), client, name, ""))
		}
		lose()
		require.ErrorAs(t, writes["Set"](t.Context(), client, "k", ""), new(*kvclient.UnansweredError))
		for name, write := range writes {
			assert.NoError(t, write(aSecond(t), client, name, ""), name)
		}
	})
}

func TestWritesDoNotUseUpTheIdleConnectionsThatWereLost(t *testing.T) {
	for name, write := range writes {
		withLosableConnections(t, func(t *testing.T, client *kvclient.Client, lose func()) {
			var writers sync.WaitGroup
			for i := range 50 {
				writers.Go(func() { assert.NoError(t, write(t.Context(), client, fmt.Sprint("burst", i), "")) })
			}
			actortest.Elapse(time.Second)
			lose()
			for i := range 50 {
				actortest.Elapse(100 * time.Millisecond)
				writers.Go(func() {
					if err := write(aSecond(t), client, fmt.Sprint(i), ""); i >= 5 {
						assert.NoError(t, err, "%s %d", name, i)
					}
				})
			}
			writers.Wait()
		})
	}
}

func TestNeitherASlowLinkNorSlowCallbacksMakeConnectionsLookLost(t *testing.T) {
	pausing := func(ctx context.Context, c *kvclient.Client, key, value string) error {
		return c.Do(ctx, key, func(ctx context.Context, node *kv.Client, vb uint16) error {
			<-time.After(400 * time.Millisecond)
			_, err := node.Set(ctx, vb, key, []byte(value), 0, 0, 0)
			return err
		})
	}
	for name, load := range map[string]struct {
		write func(context.Context, *kvclient.Client, string, string) error
		delay time.Duration
	}{
		"plain":     {writes["Set"], 300 * time.Millisecond},
		"durable":   {writes["SetDurably"], 300 * time.Millisecond},
		"callbacks": {pausing, roundTrip},
	} {
		synctest.Test(t, func(t *testing.T) {
			kit, _ := rebalancetest.Open(t, rebalancetest.Options{Nodes: 1}, rebalance.BucketConfig{Name: "orders", VBuckets: 1})
			t.Cleanup(func() { actortest.Elapse(time.Second) }) // for what is in transit
			c := connectOver(t, kit.Config(), load.delay)
			var writers sync.WaitGroup
			for i := range 200 {
				if i == 100 { // the client has the connections that it needs
					c.logins.Store(0)
				}
				writers.Go(func() { assert.NoError(t, load.write(t.Context(), c.Client, fmt.Sprint(i), "")) })
				actortest.Elapse(time.Duration(i%3) * 280 * time.Millisecond)
			}
			writers.Wait()
			assert.Zero(t, c.logins.Load(), name)
		})
	}
}

func TestCloseEndsTheWaitForAKeyInDoubt(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		require.Error(t, writes["Set"](aSecond(t), c.Client, "k", "lost"))
		var writers sync.WaitGroup
		writers.Go(func() { assert.ErrorIs(t, writes["Set"](t.Context(), c.Client, "k", ""), kvclient.ErrClosed) })
		writers.Go(func() { assert.Error(t, writes["Batch"](t.Context(), c.Client, "k", "")) })
		synctest.Wait()
		c.Close()
		writers.Wait()
	})
}

func TestPlainWritesArePipelined(t *testing.T) {
	for name, logins := range map[string]int64{"Set": 0, "Do": 17, "Batch": 10} {
		t.Run(name, func(t *testing.T) {
			withDistantClient(t, func(t *testing.T, c *distant) {
				ctx := within(t, 15*roundTrip) // enough for a login
				var writers sync.WaitGroup
				var failed atomic.Int64
				for i := range 400 {
					writers.Go(func() {
						if writes[name](ctx, c.Client, fmt.Sprint(i), "") != nil {
							failed.Add(1)
						}
					})
				}
				writers.Wait()
				assert.Zero(t, failed.Load())
				assert.Equal(t, logins, c.logins.Load())
			})
		})
	}
}

func TestNeitherADeadlineNorACallbacksErrorCostsALogin(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		own := errors.New("sold out")
		for _, write := range writes {
			require.ErrorIs(t, c.Do(t.Context(), "k", func(context.Context, *kv.Client, uint16) error { return own }), own)
			require.Error(t, write(within(t, roundTrip/2), c.Client, "k", ""))
			require.NoError(t, write(t.Context(), c.Client, "k", ""))
		}
		assert.Zero(t, c.logins.Load())
	})
}

func TestACallbackCanWriteItsOwnKeyThroughTheClient(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for name, write := range writes {
			nested := func(ctx context.Context, _ *kv.Client, _ uint16) error { return write(ctx, c.Client, "k", name) }
			require.NoError(t, c.Do(aSecond(t), "k", nested))
			assert.Equal(t, name, c.value(t, "k"))
		}
	})
}

func TestACallbackCanWriteItsOwnKeyWithAnotherContext(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for name, write := range writes {
			nested := func(context.Context, *kv.Client, uint16) error { return write(aSecond(t), c.Client, "k", name) }
			require.NoError(t, c.Do(t.Context(), "k", nested), name)
			assert.Equal(t, name, c.value(t, "k"))
		}
	})
}

func TestACallbackCanWriteItsOwnKeyOnceItsDoubtHasEnded(t *testing.T) {
	withDistantClient(t, func(t *testing.T, c *distant) {
		for name, write := range writes {
			require.Error(t, writes["Do"](within(t, 5*roundTrip), c.Client, "k", "late"))
			nested := func(ctx context.Context, _ *kv.Client, _ uint16) error { return write(ctx, c.Client, "k", name) }
			require.NoError(t, c.Do(aSecond(t), "k", nested), name)
			actortest.Elapse(time.Second)
			assert.Equal(t, name, c.value(t, "k"))
		}
	})
}

// narrowConn sends 1,000 bytes a second.
type narrowConn struct{ net.Conn }

func (c narrowConn) Write(p []byte) (sent int, err error) {
	for chunk := range slices.Chunk(p, 500) {
		<-time.After(time.Duration(len(chunk)) * time.Millisecond)
		n, err := c.Conn.Write(chunk)
		if sent += n; err != nil {
			return sent, err
		}
	}
	return sent, nil
}

func TestAConnectionThatKeepsAnsweringIsNotReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 1, NoReplicas: true})
		config := kit.Config()
		client := connect(t, kvclient.Options{
			Bucket: "orders", Seeds: []string{config.Nodes[0].Addr}, Credentials: config.Credentials,
			Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := config.Dial(ctx, network, addr)
				return narrowConn{conn}, err
			},
		})
		require.NoError(t, writes["Set"](t.Context(), client, "k", ""))
		var writers sync.WaitGroup
		for i := range 15 {
			writers.Go(func() {
				assert.NoError(t, writes["Set"](t.Context(), client, fmt.Sprint(i), strings.Repeat("v", 1000)))
			})
		}
		synctest.Wait()
		assert.Error(t, writes["Set"](aSecond(t), client, "abandoned", ""))
		writers.Wait()
	})
}
