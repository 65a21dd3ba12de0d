package interop

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/couchbase/gocbcore/v10"
	"github.com/couchbase/gocbcore/v10/memd"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// timedSet writes a document before the deadline of ctx.
type timedSet func(ctx context.Context, key string, value []byte, durably bool) error

var timedClients = map[string]func(*testing.B, kvclient.Options) timedSet{"kvclient": timedKVClient, "gocbcore": timedCore}

// BenchmarkClients compares the writes of kvclient and gocbcore, on three nodes with one replica.
// Each writer has its own key, and writes 256 bytes again and again for three seconds. Add
// -link.delay for a distant cluster. Only kvclient's logins are counted.
func BenchmarkClients(b *testing.B) {
	const connectTimeout = 10 * time.Second
	mc := newMovingCluster(b, movingShape{nodes: 3, vbuckets: 64, bucket: "quota: 1GiB, replicas: 1"})
	m, err := mc.data.Map(b.Context())
	require.NoError(b, err)
	for _, load := range []writeLoad{{1, false}, {64, false}, {2000, false}, {64, true}} {
		for _, name := range slices.Sorted(maps.Keys(timedClients)) {
			b.Run(fmt.Sprintf("writers=%d/durable=%t/%s", load.writers, load.durably, name), func(b *testing.B) {
				var logins atomic.Int64
				set := timedClients[name](b, kvclient.Options{
					Bucket: bucketName, Seeds: m.Addrs(), Credentials: kv.Credentials{User: user, Password: password},
					Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
						logins.Add(1)
						return new(net.Dialer).DialContext(ctx, network, addr)
					},
				})
				ctx, cancel := context.WithTimeout(b.Context(), connectTimeout)
				defer cancel()
				require.NoError(b, set(ctx, "first", nil, false))
				_, failed := load.run(b.Context(), set, time.Second, connectTimeout)
				require.Zero(b, failed, "while connecting")
				var written float64
				for b.Loop() {
					good, bad := load.run(b.Context(), set, 3*time.Second, 500*time.Millisecond)
					written, failed = written+good, failed+bad
				}
				b.ReportMetric(written/b.Elapsed().Seconds(), "writes/s")
				b.ReportMetric(100*failed/(written+failed), "%-failed")
				if logins.Load() > 0 {
					b.ReportMetric(float64(logins.Load()), "logins")
				}
			})
		}
	}
}

type writeLoad struct {
	writers int
	durably bool
}

func (l writeLoad) run(ctx context.Context, set timedSet, period, timeout time.Duration) (written, failed float64) {
	var good, bad atomic.Int64
	var writers sync.WaitGroup
	end, value := time.Now().Add(period), make([]byte, 256)
	for i := range l.writers {
		writers.Go(func() {
			for key := fmt.Sprint("writer-", i); time.Now().Before(end); {
				ctx, cancel := context.WithTimeout(ctx, timeout)
				if set(ctx, key, value, l.durably) == nil {
					good.Add(1)
				} else {
					bad.Add(1)
				}
				cancel()
			}
		})
	}
	writers.Wait()
	return float64(good.Load()), float64(bad.Load())
}

func timedKVClient(b *testing.B, o kvclient.Options) timedSet {
	client := kvclient.New(o)
	b.Cleanup(client.Close)
	return func(ctx context.Context, key string, value []byte, durably bool) error {
		set := client.Set
		if durably {
			set = client.SetDurably
		}
		_, err := set(ctx, key, kv.Item{Value: value})
		return err
	}
}

func timedCore(b *testing.B, o kvclient.Options) timedSet {
	agent, err := gocbcore.CreateAgent(&gocbcore.AgentConfig{
		BucketName: o.Bucket, UserAgent: distantSDK, SeedConfig: gocbcore.SeedConfig{MemdAddrs: o.Seeds},
		SecurityConfig: gocbcore.SecurityConfig{
			Auth:           gocbcore.PasswordAuthProvider{Username: user, Password: password},
			AuthMechanisms: []gocbcore.AuthMechanism{gocbcore.ScramSha512AuthMechanism},
		},
		IoConfig:             gocbcore.IoConfig{UseMutationTokens: true, UseCollections: true, UseOutOfOrderResponses: true},
		DefaultRetryStrategy: gocbcore.NewBestEffortRetryStrategy(nil),
	})
	require.NoError(b, err)
	b.Cleanup(func() { _ = agent.Close() })
	return func(ctx context.Context, key string, value []byte, durably bool) error {
		options := gocbcore.SetOptions{Key: []byte(key), Value: value}
		options.Deadline, _ = ctx.Deadline()
		if durably {
			options.DurabilityLevel = memd.DurabilityLevelMajority
			options.DurabilityLevelTimeout = 30 * time.Second // the engines' default, which kvclient uses
		}
		done := make(chan error, 1)
		if _, err := agent.Set(options, func(_ *gocbcore.StoreResult, err error) { done <- err }); err != nil {
			return err
		}
		return <-done
	}
}
