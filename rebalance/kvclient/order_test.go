package kvclient_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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
	"github.com/shearpin/shearpin/test/support/lateconn"
)

const roundTrip = 10 * time.Millisecond

// distant is a client whose requests take roundTrip. The value "late" takes 300 ms, and "lost" a
// minute.
type distant struct {
	*kvclient.Client
	logins atomic.Int64
}

func connectFromAfar(t *testing.T, config rebalance.Config) *distant {
	c := new(distant)
	c.Client = connect(t, kvclient.Options{
		Bucket: "orders", Seeds: []string{config.Nodes[0].Addr}, Credentials: config.Credentials,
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
				case bytes.HasSuffix(sent, []byte("lost")):
					return time.Minute
				}
				return roundTrip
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

var writes = map[string]func(ctx context.Context, c *kvclient.Client, key, value string) error{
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
					go func() {
						assert.Equal(t, timeout < time.Second, early(within(t, timeout), c.Client, "k", "late") != nil)
					}()
					actortest.Elapse(60 * time.Millisecond)
					require.NoError(t, next(t.Context(), c.Client, "k", "newer"))
					actortest.Elapse(400 * time.Millisecond)
					assert.Equal(t, "newer", c.value(t, "k"), "%s with a timeout of %v, then %s", first, timeout, second)
				}
			}
		}
	})
}

func TestASilentConnectionIsReplacedAndDeliversNothingMore(t *testing.T) {
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			withDistantClient(t, func(t *testing.T, c *distant) {
				require.Error(t, write(aSecond(t), c.Client, "k", "lost"))
				for failures := 0; write(aSecond(t), c.Client, "k", "newer") != nil; failures++ {
					require.Less(t, failures, 12)
				}
				actortest.Elapse(time.Minute)
				assert.Equal(t, "newer", c.value(t, "k"))
			})
		})
	}
}

func TestPlainWritesArePipelined(t *testing.T) {
	for name, logins := range map[string]int64{"Set": 0, "Do": 15, "Batch": 15} {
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
		kit, _ := rebalancetest.Open(t, rebalancetest.Options{}, rebalance.BucketConfig{Name: "orders", VBuckets: 1})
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
