package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/seeds"
)

var nodeKills = flag.Int("kills", 3, "how often TestKilledNodeKeepsPersistedWrites kills its node")

const (
	killedVBuckets = 8
	killedWriters  = 3
	killedKeys     = 40
)

// connectDurably returns a client that can write durably.
func connectDurably(t *testing.T, node *processes.Node) *kv.Client {
	t.Helper()
	c, err := kv.Connect(t.Context(), kv.Endpoint{Node: "n0", Addr: node.Member.Addr, Credentials: login}, "orders")
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	var features []byte
	for _, f := range []mcbp.Feature{mcbp.FeatureMutationSeqno, mcbp.FeatureJSON, mcbp.FeatureAltRequest, mcbp.FeatureSyncReplication} {
		features = binary.BigEndian.AppendUint16(features, uint16(f))
	}
	f, err := c.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpHello, Key: []byte("killed"), Value: features})
	require.NoError(t, err)
	require.Equal(t, mcbp.StatusSuccess, f.Status())
	return c
}

// killedWriter writes its own keys, and knows for each the values that it may have: the newest one
// that was acknowledged as persisted, and all later attempts. A missing document is an empty value.
type killedWriter struct {
	name   int
	rng    *rand.Rand
	values map[string][]string
	// persisted is the number of writes acknowledged as persisted.
	persisted int
}

func (w *killedWriter) key(i int) (key string, vb uint16) {
	return fmt.Sprintf("key-%d-%d", w.name, i), uint16(i % killedVBuckets)
}

// write writes until the node is gone.
func (w *killedWriter) write(ctx context.Context, c *kv.Client, acknowledged func()) error {
	for {
		key, vb := w.key(w.rng.IntN(killedKeys))
		value := fmt.Sprintf("%d-%s", w.rng.Uint64(), strings.Repeat("x", w.rng.IntN(3000)))
		p := &mcbp.Packet{Opcode: mcbp.OpSet, VBucket: vb, Key: []byte(key), Value: []byte(value), Extras: make([]byte, 8)}
		if w.rng.IntN(6) == 0 {
			p.Opcode, p.Value, p.Extras, value = mcbp.OpDelete, nil, nil, ""
		}
		durable := w.rng.IntN(3) == 0
		if durable {
			p.Magic = mcbp.MagicFramingRequest
			p.FramingExtras = mcbp.Durability{Level: mcbp.DurabilityPersistToMajority}.AppendInfo(nil)
		}
		w.values[key] = append(w.values[key], value)
		f, err := c.Do(ctx, p)
		switch {
		case errors.Is(err, kv.ErrClosed):
			return nil
		case err != nil:
			return err
		case f.Status() == mcbp.StatusKeyNotFound && value == "":
			continue
		case f.Status() != mcbp.StatusSuccess:
			return fmt.Errorf("%v, durable %t: %w", p.Opcode, durable, f.Status())
		}
		upTo := binary.BigEndian.Uint64(f.Extras()[8:])
		switch {
		case durable:
			w.values[key] = []string{value}
		case w.rng.IntN(4) == 0:
			if err := c.SeqnoPersistence(ctx, vb, upTo); errors.Is(err, kv.ErrClosed) {
				return nil
			} else if err != nil {
				return err
			}
			w.markPersisted(vb)
		case w.rng.IntN(4) == 0:
			f, err := c.Do(ctx, &mcbp.Packet{Opcode: mcbp.OpObserveSeqno, VBucket: vb, Value: f.Extras()[:8]})
			if errors.Is(err, kv.ErrClosed) {
				return nil
			} else if err != nil {
				return err
			}
			if persisted := binary.BigEndian.Uint64(f.Value()[11:]); persisted < upTo {
				continue
			}
			w.markPersisted(vb)
		default:
			continue
		}
		w.persisted++
		acknowledged()
	}
}

// markPersisted records that everything that the writer has written to a vbucket is on disk.
func (w *killedWriter) markPersisted(vb uint16) {
	for i := range killedKeys {
		if key, of := w.key(i); of == vb && len(w.values[key]) > 0 {
			w.values[key] = w.values[key][len(w.values[key])-1:]
		}
	}
}

// compare requires that the node has one of the values that each key may have.
func (w *killedWriter) compare(t *testing.T, c *kv.Client) {
	t.Helper()
	for i := range killedKeys {
		key, vb := w.key(i)
		var f mcbp.Frame
		require.Eventually(t, func() (decided bool) { // a durable write that was in progress is committed first
			var err error
			f, err = c.Do(t.Context(), &mcbp.Packet{Opcode: mcbp.OpGet, VBucket: vb, Key: []byte(key)})
			return assert.NoError(t, err) && f.Status() != mcbp.StatusSyncWriteRecommitInProgress
		}, within, time.Millisecond)
		value := ""
		if f.Status() != mcbp.StatusKeyNotFound {
			require.Equal(t, mcbp.StatusSuccess, f.Status(), key)
			value = string(f.Value())
		}
		if len(w.values[key]) == 0 {
			w.values[key] = []string{""}
		}
		require.Contains(t, w.values[key], value, "%s is lost; the first of these was persisted", key)
		w.values[key] = []string{value} // it was read from disk
	}
}

// A node that is killed at random moments, also while it starts, comes back with every write that
// it acknowledged as persisted: durable ones, those before a SEQNO_PERSISTENCE, and those that
// OBSERVE_SEQNO called persisted.
func TestKilledNodeKeepsPersistedWrites(t *testing.T) {
	long.Only(t)
	seed := seeds.First()
	moments := rand.New(rand.NewPCG(seed, 0))
	var writers []*killedWriter
	for i := range killedWriters {
		writers = append(writers, &killedWriter{name: i, rng: rand.New(rand.NewPCG(seed, uint64(i+1))), values: map[string][]string{}})
	}
	deployment := newProcesses(t, processes.Options{
		Engine: []string{"--data", "data", "--bucket", fmt.Sprintf("orders:%d", killedVBuckets)},
	})
	node, err := deployment.StartNode(t.Context(), "n0")
	require.NoError(t, err)
	for round := range *nodeKills + 1 {
		if moments.IntN(5) == 0 {
			node.Engine.Kill()
			require.NoError(t, deployment.StartEngine(t.Context(), node))
		}
		c := connectDurably(t, node)
		require.Eventually(t, func() bool {
			w, err := c.Warmup(t.Context())
			return assert.NoError(t, err) && w.Complete
		}, within, time.Millisecond)
		for vb := range uint16(killedVBuckets) {
			if state, err := c.VBucketState(t.Context(), vb); round == 0 || errors.Is(err, mcbp.StatusNotMyVBucket) {
				require.NoError(t, c.SetVBucket(t.Context(), vb, mcbp.VBucketActive, [][]string{{"n0"}}))
			} else {
				require.NoError(t, err)
				require.Equal(t, mcbp.VBucketActive, state)
			}
		}
		for _, w := range writers {
			w.compare(t, c)
		}
		if round == *nodeKills {
			break
		}
		var acknowledged atomic.Int64
		until, reached := 1+moments.Int64N(60), make(chan struct{})
		errs := make([]error, len(writers))
		var group sync.WaitGroup
		for i, w := range writers {
			c := connectDurably(t, node)
			group.Go(func() {
				errs[i] = w.write(t.Context(), c, func() {
					if acknowledged.Add(1) == until {
						close(reached)
					}
				})
			})
		}
		select {
		case <-reached:
		case <-time.After(within):
			assert.Fail(t, "the node persists nothing")
		}
		node.Engine.Kill()
		group.Wait()
		require.NoError(t, errors.Join(errs...))
		require.NoError(t, deployment.StartEngine(t.Context(), node))
	}
	persisted := 0
	for _, w := range writers {
		persisted += w.persisted
	}
	t.Logf("%d kills; %d acknowledgements that everything so far is persisted, all true", *nodeKills, persisted)
}
