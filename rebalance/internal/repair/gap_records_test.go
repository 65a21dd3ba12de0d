package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// keptGaps are those in the store, by bucket.
type keptGaps struct {
	currentMaps
	of map[string]string
}

func (k keptGaps) Gaps(_ context.Context, bucket string) ([]byte, error) {
	if text, ok := k.of[bucket]; ok {
		return []byte(text), nil
	}
	return nil, nil
}

func (k keptGaps) KeepGaps(_ context.Context, bucket string, value []byte) error {
	if value == nil {
		delete(k.of, bucket)
	} else {
		k.of[bucket] = string(value)
	}
	return nil
}

// A record that cannot be read holds up neither janitor nor failovers. It is kept, and no copy counts as in sync because of it.
func TestUnreadableGapsBlockNothing(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1", "n2"}}, Servers: []string{"n1", "n2"}}
	for _, text := range []string{"", "{", "null", `{"schema":1,"uuid":"u","gaps":[{"vbuckets":[[0,70000]]}]}`} {
		t.Run(text, func(t *testing.T) {
			var log bytes.Buffer
			maps := keptGaps{of: map[string]string{"orders": text}}
			r := New(Env{Workers: askWorkers(nil), Maps: maps, Log: slog.New(slog.NewTextHandler(&log, nil))})
			down := func(string) bool { return true }
			losses, err := r.KnownLosses(t.Context(), doc, []string{"n1"}, down)
			require.NoError(t, err)
			assert.Equal(t, []cluster.PossibleLoss{{Since: cluster.Unwatched, VBuckets: []uint16{0}}}, losses, "n2 may lack anything")
			assert.Contains(t, log.String(), "level=ERROR msg=gaps_unreadable")
			assert.Equal(t, text, maps.of["orders/unreadable"])

			run := r.begin("orders")
			run.doc = doc
			is := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 9, Complete: 9, Persisted: 9}
			answers := map[string]workercmd.Copies{"n1": {Admits: true, Copies: map[uint16]workercmd.Copy{0: is}}}
			is.State = mcbp.VBucketReplica
			answers["n2"] = workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{0: is}, Streams: map[uint16]string{0: "n1"}}
			gaps, err := run.observe(t.Context(), time.Now(), answers)
			require.NoError(t, err)
			assert.Empty(t, gaps, "n2 has what n1 has, which serves")
			_, err = decodeGaps(doc, []byte(maps.of["orders"]))
			require.NoError(t, err)

			require.NoError(t, r.Forget(t.Context(), "orders"))
			assert.Empty(t, maps.of)
		})
	}
}

// Managers wrote these records in epoch 7, half a minute after n0 was killed. Don't adapt them to a change: clusters have such records.
func TestAFenceIsOnlyBelievedIfNobodyElseHasClaimedTheBucket(t *testing.T) {
	for name, c := range map[string]struct {
		record string
		epoch  uint64
		safe   bool
	}{
		"fenced":                {"fenced.json", 7, true},
		"claimed since":         {"fenced.json", 8, false},
		"by an earlier release": {"0738cc3.json", 7, false},
	} {
		t.Run(name, func(t *testing.T) {
			stored, err := os.ReadFile(filepath.Join("testdata", "records", c.record))
			require.NoError(t, err)
			var record gapDocument
			require.NoError(t, json.Unmarshal(stored, &record))
			doc := store.BucketDoc{Name: "orders", UUID: record.UUID, Epoch: c.epoch, Map: vbmap.Map{{"n2", "n1", "n0"}}}
			r := New(Env{Maps: keptGaps{of: map[string]string{"orders": string(stored)}}})
			losses, err := r.KnownLosses(t.Context(), doc, []string{"n2", "n0"}, func(node string) bool { return node == "n1" })
			require.NoError(t, err)
			assert.Equal(t, c.safe, len(losses) == 0)
		})
	}
}
