package repair

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// storedGaps are the gap records in the store, by bucket.
type storedGaps struct {
	currentMaps
	of map[string]string
}

func (g storedGaps) Gaps(_ context.Context, bucket string) ([]byte, error) {
	if text, ok := g.of[bucket]; ok {
		return []byte(text), nil
	}
	return nil, nil
}

func (g storedGaps) KeepGaps(_ context.Context, bucket string, value []byte) error {
	if value == nil {
		delete(g.of, bucket)
	} else {
		g.of[bucket] = string(value)
	}
	return nil
}

// A record that cannot be read holds up neither janitor nor failovers. It is kept, and no copy
// counts as in sync because of it.
func TestUnreadableGapRecordBlocksNeitherJanitorNorFailover(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1", "n2"}}, Servers: []string{"n1", "n2"}}
	for _, text := range []string{"", "{", "null", `{"schema":1,"uuid":"u","gaps":[{"vbuckets":[[0,70000]]}]}`} {
		t.Run(text, func(t *testing.T) {
			var log bytes.Buffer
			maps := storedGaps{of: map[string]string{"orders": text}}
			r := New(Env{Workers: askWorkers(nil), Maps: maps, Log: slog.New(slog.NewTextHandler(&log, nil))})
			down := func(string) bool { return true }
			losses, err := r.KnownLosses(t.Context(), doc, []string{"n1"}, down)
			require.NoError(t, err)
			assert.Equal(t, []cluster.PossibleLoss{{Since: cluster.Unwatched, VBuckets: []uint16{0}}}, losses, "n2 may lack anything")
			assert.Contains(t, log.String(), "level=ERROR msg=gaps_unreadable")
			assert.Equal(t, text, maps.of["orders/unreadable"])

			run := r.begin("orders")
			run.doc = doc
			vbCopy := workercmd.Copy{State: mcbp.VBucketActive, HighSeqno: 9, Complete: 9, Persisted: 9}
			answers := map[string]workercmd.Copies{"n1": {Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}}}
			vbCopy.State = mcbp.VBucketReplica
			answers["n2"] = workercmd.Copies{
				Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}, Streams: map[uint16]string{0: "n1"},
			}
			require.NoError(t, run.observe(t.Context(), time.Now(), answers))
			assert.Empty(t, run.known.Gaps(0, doc.Map[0]), "n2 has what n1 has, which serves")
			_, err = insync.Load(doc, []byte(maps.of["orders"]))
			require.NoError(t, err)

			require.NoError(t, r.Forget(t.Context(), "orders"))
			assert.Empty(t, maps.of)
		})
	}
}

func TestALossIsReportedForAWeekOrUntilItIsAcknowledged(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1"}}}
	found := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	const week = 7 * 24 * time.Hour
	maps := storedGaps{of: map[string]string{}}
	managerAfter := func(age time.Duration) *Repairer {
		r := New(Env{Maps: maps})
		r.now = func() time.Time { return found.Add(age) }
		return r
	}
	reportedAfter := func(age time.Duration) []cluster.PossibleLoss {
		safety, err := managerAfter(age).Safety(t.Context(), doc, func(string) bool { return true })
		require.NoError(t, err)
		return safety.Losses
	}
	require.NoError(t, managerAfter(0).track(t.Context(), doc, func(t *insync.Tracker) { t.Lose(cluster.PossibleLoss{Found: found}, 0) }))
	assert.Len(t, reportedAfter(week), 1)
	assert.Empty(t, reportedAfter(week+time.Second))

	acknowledged, err := managerAfter(time.Hour).AcknowledgeLosses(t.Context(), doc)
	require.NoError(t, err)
	assert.Len(t, acknowledged, 1)
	assert.Empty(t, reportedAfter(time.Hour), "the next manager knows")
}

// storedMaps has one bucket and its record.
type storedMaps struct {
	storedGaps
	claimed claimedMaps
}

func (m storedMaps) NextEpoch(ctx context.Context) (uint64, error)        { return m.claimed.NextEpoch(ctx) }
func (storedMaps) Claim(context.Context, string, uint64) error            { return nil }
func (m storedMaps) Get(context.Context, string) (store.BucketDoc, error) { return m.claimed.doc, nil }

// A failover of n1 has dismissed n3, and was interrupted. The topology of n1 still names n3, which
// confirms writes again once it has a stream.
func TestADismissedReplicaIsAVoterBeforeItsStreamIsResumed(t *testing.T) {
	chain := vbmap.Chain{"n1", "n2", "n3"}
	maps := storedMaps{
		storedGaps{
			of: map[string]string{"orders": `{"uuid":"u","voters_epoch":6,"gaps":[{"node":"n3","fenced":true,"vbuckets":[[0,0]]}]}`},
		},
		claimedMaps{doc: store.BucketDoc{Name: "orders", UUID: "u", Epoch: 6, Map: vbmap.Map{chain}, Servers: chain}},
	}
	var atOpening string
	r := New(Env{Maps: maps, Workers: askWorkers(func(node string, c workercmd.Command) (any, error) {
		vbCopy := workercmd.Copy{State: mcbp.VBucketReplica, HighSeqno: 9, Complete: 9, UUID: 1}
		if _, opens := c.(workercmd.OpenStreams); opens && node == "n3" {
			atOpening = maps.of["orders"]
		} else if node == "n1" {
			vbCopy.State, vbCopy.Topology = mcbp.VBucketActive, [][]string{chain}
		}
		return workercmd.Copies{Admits: true, Copies: map[uint16]workercmd.Copy{0: vbCopy}}, nil
	})})
	require.Empty(t, r.Resume(t.Context(), "orders").Problems)
	assert.Contains(t, atOpening, `"node":"n3"`)
	assert.NotContains(t, atOpening, "fenced")
}

// fullStore fails all writes while full is true.
type fullStore struct {
	storedMaps
	full *bool
}

var errFull = errors.New("no space left on device")

func (s fullStore) KeepGaps(ctx context.Context, bucket string, value []byte) error {
	if *s.full {
		return errFull
	}
	return s.storedMaps.KeepGaps(ctx, bucket, value)
}

func TestFailedStoreWriteKeepsPollResultsAndIsRetried(t *testing.T) {
	doc, full := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1"}}, Servers: []string{"n1"}}, true
	maps := fullStore{storedMaps{storedGaps{of: map[string]string{}}, claimedMaps{doc: doc}}, &full}
	r := New(Env{Maps: maps, Workers: askWorkers(func(string, workercmd.Command) (any, error) {
		return workercmd.Copies{Copies: map[uint16]workercmd.Copy{0: {State: mcbp.VBucketActive, HighSeqno: 9}}}, nil
	})})
	require.ErrorIs(t, r.Watch(t.Context(), doc), errFull)
	safety, err := r.Safety(t.Context(), doc, func(string) bool { return true })
	require.NoError(t, err)
	assert.Equal(t, 1, safety.Dead, "n1 refuses clients")

	unchanged := func(*insync.Tracker) {}
	require.ErrorIs(t, r.track(t.Context(), doc, unchanged), errFull, "nothing may rely on facts that aren't stored")
	full = false
	require.NoError(t, r.track(t.Context(), doc, unchanged))
	assert.Contains(t, maps.of, "orders")
}

func TestALossIsStillReportedIfItsAcknowledgementFails(t *testing.T) {
	doc, full := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1"}}}, false
	r := New(Env{Maps: fullStore{storedMaps{of: map[string]string{}}, &full}})
	require.NoError(t, r.Lose(t.Context(), doc, cluster.PossibleLoss{VBuckets: []uint16{0}}))
	full = true
	_, err := r.AcknowledgeLosses(t.Context(), doc)
	require.ErrorIs(t, err, errFull)
	safety, err := r.Safety(t.Context(), doc, func(string) bool { return true })
	require.NoError(t, err)
	assert.Len(t, safety.Losses, 1)
}

// Otherwise, after the wall clock has jumped back, old polls would prove that replicas keep up.
func TestPollsAreTimedByTheMonotonicClock(t *testing.T) {
	assert.Contains(t, New(Env{}).now().String(), " m=")
}

// purgingWorkers answers the queries for purge seqnos.
type purgingWorkers struct {
	askWorkers
	read func(node string) (map[uint16]uint64, error)
}

func (w purgingWorkers) PurgeSeqnos(_ context.Context, _, node string, _ []uint16) (map[uint16]uint64, error) {
	return w.read(node)
}

func TestAMoveThatBuildsACopyStoresThePurgeSeqnoOfItsSource(t *testing.T) {
	doc := store.BucketDoc{Name: "orders", UUID: "u", Map: vbmap.Map{{"n1", "n2"}}}
	swapped, replaced := vbmap.Chain{"n2", "n1"}, vbmap.Chain{"n3", "n2"}
	for name, c := range map[string]struct {
		to           vbmap.Chain
		gaps         string
		silent, full bool
		asked        []string
		// stored is the seqno from which the next manager lets an old copy resume.
		stored uint64
		err    error
	}{
		"a new copy":               {to: replaced, asked: []string{"n1"}, stored: 9},
		"a swap":                   {to: swapped, stored: 5},
		"a swap that catches up":   {to: swapped, gaps: `{"node":"n2","vbuckets":[[0,0]]}`, asked: []string{"n1"}, stored: 9},
		"the source doesn't reply": {to: replaced, silent: true, asked: []string{"n1"}, stored: math.MaxUint64},
		"the store is full":        {to: replaced, full: true, asked: []string{"n1"}, stored: 5, err: errFull},
	} {
		t.Run(name, func(t *testing.T) {
			records := map[string]string{"orders": `{"uuid":"u","purged":{"seqnos":[5]},"gaps":[` + c.gaps + `]}`}
			var asked []string
			r := New(Env{
				Maps: fullStore{storedMaps{of: records}, &c.full}, Log: slog.New(slog.DiscardHandler),
				Workers: purgingWorkers{read: func(node string) (map[uint16]uint64, error) {
					asked = append(asked, node)
					if c.silent {
						return nil, context.DeadlineExceeded
					}
					return map[uint16]uint64{0: 9}, nil
				}},
			})
			require.NoError(t, r.peek(t.Context(), doc, func(*insync.Tracker) {})) // reads the record
			require.ErrorIs(t, r.RecordSources(t.Context(), "orders", store.ChainChange{Old: doc.Map[0], New: c.to}), c.err)
			assert.Equal(t, c.asked, asked)
			next, err := insync.Load(doc, []byte(records["orders"]))
			require.NoError(t, err)
			assert.Equal(t, c.stored, next.ResumesFrom(insync.Key{Node: "n4"}, c.to))
		})
	}
}
