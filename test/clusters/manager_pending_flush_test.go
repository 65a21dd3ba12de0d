package clusters

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/rebalancetest"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// In the tests of this file, n2 misses a flush.

var currentStore = map[string]route{"the current store": {}}

// withAndWithoutAgents is [onRoutes] for both kinds of cluster.
func withAndWithoutAgents(t *testing.T, test func(t *testing.T, r *rewound), routes ...map[string]route) {
	t.Run("with agents", func(t *testing.T) { onRoutes(t, true, test, routes...) })
	t.Run("without agents", func(t *testing.T) { onRoutes(t, false, test, routes...) })
}

// missFlush writes documents, and flushes them while the engine of n2 is stopped.
func (r *rewound) missFlush() {
	r.Write(100, "old")
	require.NoError(r.T, r.Nodes["n2"].Stop())
	r.ForgetClient("n2")
	actortest.Elapse(3 * time.Second)
	change, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(r.T, err)
	require.Equal(r.T, []string{"n2"}, change.Waiting)
	actortest.Elapse(5 * time.Second)
}

// reconnect starts the engine of n2 again, and waits until the cluster has recovered.
func (r *rewound) reconnect() {
	r.StartAgain("n2")
	actortest.Elapse(20 * time.Second)
	r.Janitor()
	require.NoError(r.T, r.Cluster.Await(r.Ctx, rebalance.Healthy))
}

func (r *rewound) supersede() {
	require.NoError(r.T, r.Cluster.Close(r.Ctx))
	config := r.config
	config.Supersede = true
	r.Cluster = clustertest.Open(r.T, config)
}

func (r *rewound) adoptWithoutN2(bucket string) {
	require.NoError(r.T, r.Cluster.Adopt(r.Ctx, bucket, rebalance.AdoptWithout("n2")))
}

func (r *rewound) documents() uint64 {
	_, err := r.Cluster.FlushBucket(r.Ctx, "orders") // without consent, it only counts
	var refusal *rebalance.DocumentsLostError
	require.ErrorAs(r.T, err, &refusal)
	require.Zero(r.T, refusal.Uncounted)
	return refusal.Documents
}

func TestABucketIsNotErasedWhileANodeMayBeServingIt(t *testing.T) {
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		written := r.Write(100, "old")
		clustertest.Network(t).Stall(rebalancetest.Manager, r.Node("n2").Addr, true)
		_, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
		require.ErrorIs(t, err, rebalance.ErrMayBeServing)
		require.ErrorContains(t, err, "shearpin failover n2")
		_, err = r.Cluster.DeleteBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
		require.ErrorIs(t, err, rebalance.ErrMayBeServing)
		r.AwaitServed(written)

		_, err = r.Cluster.Failover(r.Ctx, rebalance.FailoverRequest{Nodes: []string{"n2"}, AllowUnsafe: true})
		require.NoError(t, err)
		change, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		assert.Equal(t, []string{"n2"}, change.Waiting)
	}, currentStore)
}

// A firewall that refuses the manager's connections makes the engine look as if it had exited.
func TestLaterWritesAreSavedIfAnEngineHadNotExitedAfterAll(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.config.DivergedFolder = t.TempDir()
		r.restartManager()
		r.Write(100, "old")
		r.cutOff("n2", true)
		_, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		r.Write(100, "new")

		r.cutOff("n2", false)
		actortest.Elapse(20 * time.Second)
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		assert.Len(t, status.Saved, 1)
		assert.NotEmpty(t, status.Buckets[0].Losses)
	}, currentStore)
}

func TestNoAdoptionCancelsAMissedFlush(t *testing.T) {
	long.Only(t)
	for name, doubt := range map[string]func(*rewound){
		"another bucket is adopted": func(r *rewound) { r.adoptWithoutN2("other") },
		"the bucket is adopted":     func(r *rewound) { r.adoptWithoutN2("orders") },
		"the manager supersedes":    (*rewound).supersede,
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutAgents(t, func(t *testing.T, r *rewound) {
				require.NoError(t, r.Cluster.CreateBucket(r.Ctx, rebalance.BucketConfig{Name: "other", VBuckets: 4, Replicas: 1}))
				r.missFlush()
				doubt(r)
				r.Restart("n1")
				r.restartManager()
				r.reconnect()
				assert.Zero(t, r.documents())
			}, currentStore)
		})
	}
}

func TestAnOlderStoreCompletesAFlushThatIsStillDue(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, r *rewound) {
		r.missFlush()
		r.copyNow()
		require.NoError(t, r.Cluster.Close(r.Ctx))
		r.StartAgain("n2")

		r.goBack()
		require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
		assert.Zero(t, r.documents())
	}, confirmations)
}

func TestAMissedFlushThatWasCompletedSinceIsNotRepeated(t *testing.T) {
	long.Only(t)
	withAndWithoutAgents(t, func(t *testing.T, r *rewound) {
		r.missFlush()
		r.copyNow()
		r.reconnect()
		written := r.Write(100, "new")

		log := r.recordLog()
		r.goBack()
		r.AwaitServed(written)
		assert.Zero(t, log.count("documents_erased"))
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		assert.Empty(t, status.Erasing)
	}, adoptions, confirmations, map[string]route{"copied, and not noticed": {}})
}

// leaveFlushOfRelease13 stores a flush that n2 has yet to carry out, as release 1.3 recorded it.
func (r *rewound) leaveFlushOfRelease13(serving string) {
	status, err := r.Cluster.Status(r.Ctx)
	require.NoError(r.T, err)
	require.NoError(r.T, r.Cluster.Close(r.Ctx))
	record := `{"schema":1,"erasures":[{"bucket":"orders","uuid":"` + status.Buckets[0].UUID + `","config":"","nodes":["n2"]` + serving + `}]}`
	_, err = r.config.Store.CompareAndSet(r.Ctx, "erasures", []byte(record), 0)
	require.NoError(r.T, err)
}

func TestLaterWritesAreSavedBeforeAFlushOfRelease13IsCompleted(t *testing.T) {
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		later := 0
		for key := range r.Write(100, "later") {
			if r.Map()[r.VB(key)].Active() == "n2" {
				later++
			}
		}
		r.leaveFlushOfRelease13(`,"serving":["n2"]`)
		r.restartManager()
		status, err := r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		require.Len(t, status.Erasing, 1, "there is no folder to save them in")

		r.config.DivergedFolder = t.TempDir()
		r.restartManager()
		require.NoError(t, r.Cluster.Await(r.Ctx, rebalance.Healthy))
		status, err = r.Cluster.Status(r.Ctx)
		require.NoError(t, err)
		assert.Empty(t, status.Erasing)
		require.Len(t, status.Saved, 1)
		assert.Equal(t, later, status.Saved[0].Changes)
		assert.NotEmpty(t, status.Buckets[0].Losses)
	}, currentStore)
}

// The record has no branches, and the store may be older than the flush's completion.
func TestCopiesOfUnknownAgeAreKept(t *testing.T) {
	long.Only(t)
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		written := r.Write(100, "new")
		r.leaveFlushOfRelease13("")
		r.copyNow()

		log := r.recordLog()
		r.goBack()
		r.AwaitServed(written)
		assert.Equal(t, 1, log.count("erasure_not_resumed"))
	}, confirmations)
}

// recordLog records what later managers log.
func (r *rewound) recordLog() *recordedLog {
	log := &recordedLog{}
	r.config.Log = slog.New(slog.NewTextHandler(log, nil))
	return log
}

type recordedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *recordedLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *recordedLog) count(event string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), "msg="+event+" ")
}
