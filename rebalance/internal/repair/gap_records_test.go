package repair

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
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

func TestAFenceIsOnlyBelievedIfNobodyElseHasClaimedTheBucket(t *testing.T) {
	const record = `{"schema":1,"uuid":"u","noted":"2030-01-01T00:00:00Z",%s"gaps":[{"node":"c",%s,"vbuckets":[[0,0]]}]}`
	for name, c := range map[string]struct {
		stored string
		safe   bool
	}{
		"fenced":                {fmt.Sprintf(record, `"epoch":7,`, `"fenced":true`), true},
		"claimed since":         {fmt.Sprintf(record, `"epoch":6,`, `"fenced":true`), false},
		"by an earlier release": {fmt.Sprintf(record, "", `"covered":true,"sealed":true`), false},
	} {
		t.Run(name, func(t *testing.T) {
			doc := store.BucketDoc{Name: "orders", UUID: "u", Epoch: 7, Map: vbmap.Map{{"a", "b", "c"}}}
			r := New(Env{Maps: keptGaps{of: map[string]string{"orders": c.stored}}})
			losses, err := r.KnownLosses(t.Context(), doc, []string{"a", "c"}, func(node string) bool { return node == "b" })
			require.NoError(t, err)
			assert.Equal(t, c.safe, len(losses) == 0)
		})
	}
}
