package managers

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
	"github.com/shearpin/shearpin/test/support/clustertest"
)

// In the tests of this file, n2 has missed a flush when the store comes into doubt.

var currentStore = map[string]route{"the current store": {}}

// missFlush writes documents, and flushes them while the manager can't reach n2.
func (r *rewound) missFlush() {
	r.Write(100, "old")
	r.cutOff("n2", true)
	change, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
	require.NoError(r.T, err)
	require.Equal(r.T, []string{"n2"}, change.Waiting)
	actortest.Elapse(20 * time.Second)
}

// reconnect lets the manager reach n2 again, and waits until the cluster has recovered.
func (r *rewound) reconnect() {
	r.cutOff("n2", false)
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

func TestAMissedFlushIsCompletedIfTheStoreIsCurrent(t *testing.T) {
	for name, doubt := range map[string]func(*rewound){
		"another bucket is adopted": func(r *rewound) { r.adoptWithoutN2("other") },
		"the manager supersedes":    (*rewound).supersede,
	} {
		t.Run(name, func(t *testing.T) {
			onRoutes(t, false, func(t *testing.T, r *rewound) {
				require.NoError(t, r.Cluster.CreateBucket(r.Ctx, rebalance.BucketConfig{Name: "other", VBuckets: 4, Replicas: 1}))
				r.missFlush()
				doubt(r)
				r.restartManager()
				r.reconnect()
				assert.Zero(t, r.documents())
			}, currentStore)
		})
	}
}

// The other nodes' maps can't prove that the store is current: those nodes may have missed the
// completion of the flush, and unrelated writes can raise an older store's revision above theirs.
func TestTheAdoptionOfTheFlushedBucketErasesNothing(t *testing.T) {
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.missFlush()
		log := r.recordLog()
		r.restartManager()
		r.adoptWithoutN2("orders")
		r.cutOff("n2", false)
		actortest.Elapse(time.Minute)
		assert.Equal(t, 1, log.count("erasure_not_resumed"))
		assert.Zero(t, log.count("documents_erased"))
	}, currentStore)
}

func TestACancelledFlushIsListedUntilItIsRepeated(t *testing.T) {
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.missFlush()
		r.adoptWithoutN2("orders")
		r.restartManager()
		r.reconnect()
		assert.Equal(t, []string{"orders on n2"}, r.cancelledErasures())

		_, err := r.Cluster.FlushBucket(r.Ctx, "orders", rebalance.DiscardDocuments())
		require.NoError(t, err)
		assert.Empty(t, r.cancelledErasures())
		r.restartManager()
		assert.Empty(t, r.cancelledErasures())
	}, currentStore)
}

func (r *rewound) cancelledErasures() (all []string) {
	status, err := r.Cluster.Status(r.Ctx)
	require.NoError(r.T, err)
	for _, e := range status.CancelledErasures {
		all = append(all, e.Bucket+" on "+strings.Join(e.Nodes, ", "))
	}
	return all
}

func TestAMissedFlushThatWasCompletedSinceIsNotRepeated(t *testing.T) {
	onRoutes(t, false, func(t *testing.T, r *rewound) {
		r.missFlush()
		r.copyNow()
		r.reconnect()
		written := r.Write(100, "new")

		log := r.recordLog()
		r.goBack()
		r.AwaitServed(written)
		assert.Equal(t, 1, log.count("erasure_not_resumed"))
		r.restartManager()
		assert.Equal(t, 1, log.count("erasure_not_resumed"))
		assert.Equal(t, []string{"orders on n2"}, r.cancelledErasures())
	}, adoptions, confirmations, map[string]route{"superseding and adopted": {supersedes: true, isAdopted: true}})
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
