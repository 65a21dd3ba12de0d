package nodes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A restarted KV engine has no buckets, and does not let clients in when they are created again. To keep the outage short, a connection to
// each bucket on each of its nodes is watched, and a lost bucket is recreated at once.

// WatcherName is the name of the process.
const WatcherName = "watcher"

// Messages to the process.
type (
	watchNode      bucketOn
	forgetNode     bucketOn
	clientsLetIn   bucketOn
	quotaMissing   bucketOn
	nodeWatchEnded struct{ watch *nodeWatch }
)

// PushQuota makes the watcher set the bucket's memory quota on a node.
func (n *Creator) PushQuota(bucket, node string) { n.toWatcher(quotaMissing{bucket, node}) }

// Watcher returns the process that watches the nodes.
func (n *Nodes) Watcher(p *publish.Publisher, m *catalog.MaintenanceWindow, back func(node string), returned *actors.Bus[NodeReturned]) actors.Process {
	return &watcher{
		buckets: n.Buckets, guard: n.Guard, age: n.Age, creator: n.Creator, warmups: n.Warmups, retirer: n.Retirer, durable: &n.Durable,
		reported: &n.Reported, dial: n.DialLiveness, refused: n.Refused, send: n.send, limits: n.Limits, log: n.Log,
		publisher: p, maintenance: m, back: back, returned: returned, watches: map[bucketOn]*nodeWatch{},
	}
}

// watcher has a goroutine for each bucket on each of its nodes. After a crash, the next run of the janitor starts them again.
type watcher struct {
	actors.Base
	buckets   *store.Buckets
	guard     *Guard
	age       *StoreAge
	creator   *Creator
	warmups   *Warmups
	retirer   *Retirer
	durable   *DurableReplicas
	reported  *Reported
	dial      func(node, bucket string) (enginecmd.LivenessConn, error)
	refused   func(bucket, node string, asked time.Time)
	send      enginecmd.Send
	limits    *cluster.Limits
	log       *slog.Logger
	publisher *publish.Publisher
	// maintenance stops buckets from being created again.
	maintenance *catalog.MaintenanceWindow
	// back cancels the backoff of all attempts to reach a node.
	back     func(node string)
	returned *actors.Bus[NodeReturned]

	watches map[bucketOn]*nodeWatch
}

// nodeWatch watches a bucket on one node.
type nodeWatch struct {
	*watcher
	bucketOn
	log    *slog.Logger
	cancel context.CancelFunc
	// admitted means that the janitor has let clients in while the node was being queried.
	admitted atomic.Bool
	// admission signals that the janitor has let clients in.
	admission chan struct{}
	// quota signals that the bucket's quota must be set on the node.
	quota chan struct{}
}

// Init starts the retries of the [Retirer].
func (w *watcher) Init(c *actors.Context) error {
	c.Go(func(ctx context.Context) any {
		w.retirer.retry(ctx)
		return nil
	})
	return nil
}

// HandleCast starts and stops watches, and forwards events about a node to its watches.
func (w *watcher) HandleCast(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case watchNode:
		if w.watches[bucketOn(m)] == nil {
			w.begin(c, bucketOn(m))
		}
	case forgetNode:
		if watch := w.watches[bucketOn(m)]; watch != nil {
			watch.cancel()
			delete(w.watches, bucketOn(m))
			w.durable.forget(bucketOn(m))
			w.publisher.ForgetAdmission(m.bucket, m.node)
		}
	case clientsLetIn:
		if watch := w.watches[bucketOn(m)]; watch != nil {
			watch.admitted.Store(true)
			notify(watch.admission)
		}
	case quotaMissing:
		if watch := w.watches[bucketOn(m)]; watch != nil {
			notify(watch.quota)
		}
	default:
		return w.Base.HandleCast(c, msg)
	}
	return nil
}

func notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default: // already signalled
	}
}

// HandleInfo handles the end of a watch.
func (w *watcher) HandleInfo(c *actors.Context, msg any) error {
	ended, ok := msg.(nodeWatchEnded)
	if !ok {
		return w.Base.HandleInfo(c, msg)
	}
	if w.watches[ended.watch.bucketOn] == ended.watch {
		delete(w.watches, ended.watch.bucketOn)
	}
	return nil
}

func (w *watcher) begin(c *actors.Context, at bucketOn) {
	ctx, cancel := context.WithCancel(c.Ctx())
	log := w.log.With("part", "watcher", "bucket", at.bucket, "node", at.node)
	watch := &nodeWatch{
		watcher: w, bucketOn: at, log: log, cancel: cancel, admission: make(chan struct{}, 1), quota: make(chan struct{}, 1),
	}
	w.watches[at] = watch
	c.Go(func(context.Context) any {
		defer cancel()
		watch.run(ctx)
		return nodeWatchEnded{watch}
	})
}

// watchInterval is the time between two attempts to reach a node.
const watchInterval = 200 * time.Millisecond

func (w *nodeWatch) run(ctx context.Context) {
	conn, err := w.dial(w.node, w.bucket)
	if err != nil {
		w.log.Info("node_not_watched", "err", err) // it is no longer a member
		return
	}
	defer func() { _ = conn.Close() }()
	var last *enginecmd.Admission // nil until the node has had the bucket
	away, lostBucket := false, false
	var read time.Time // when the progress of a warm-up was last read
	for ctx.Err() == nil {
		asked := time.Now()
		w.admitted.Store(false)
		lost, err := conn.Connected(ctx)
		var is enginecmd.Admission
		if err == nil {
			is, err = enginecmd.Ask(ctx, w.send, 0, w.node, w.bucket, enginecmd.ReadAdmission{})
		}
		w.publisher.SetAdmission(ctx, w.bucket, w.node, err == nil && is.Admits)
		if engineconn.WithoutBucket(err) || err == nil && !is.Admits {
			w.refused(w.bucket, w.node, asked)
		}
		if engineconn.WithoutBucket(err) {
			// A node that gets the bucket for the first time has not lost it.
			away, lostBucket = true, lostBucket || last != nil || w.isServer(ctx)
			err = w.createAgain(ctx)
			if err == nil {
				continue
			}
		}
		if err != nil {
			if errors.Is(err, mcbp.StatusTemporaryFailure) && time.Since(read) >= stall.Interval {
				read = time.Now()
				_, _ = w.warmups.read(ctx, w.bucketOn) // only for the status
			}
			away = true
			w.age.disconnected(w.bucketOn)
			pause(ctx, watchInterval)
			continue
		}
		w.warmups.forget(w.bucketOn)
		w.durable.note(w.bucketOn, is.DurableReplicas)
		restarted := !is.Admits && !w.admitted.Load() && (lostBucket || last != nil && (is.Load != last.Load || is.Load == ""))
		last = &is
		if away || restarted {
			w.log.Info("node_returned", "restarted", restarted)
			w.back(w.node)
			w.publisher.Returned(w.bucket, w.node)
			w.returned.Publish(NodeReturned{w.node, restarted})
			away, lostBucket = false, false
		}
		var polling sync.WaitGroup
		connected, cancel := context.WithCancel(ctx)
		if !is.Admits {
			polling.Go(func() { w.awaitAdmission(connected) })
		}
		w.whileConnected(ctx, lost)
		cancel()
		w.publisher.SetAdmission(ctx, w.bucket, w.node, false) // at once, because the engine refuses clients as soon as it is back
		polling.Wait()
		w.reported.forget(w.bucketOn)
		if ctx.Err() == nil {
			w.age.disconnected(w.bucketOn)
		}
	}
}

// admissionInterval is the time between two checks whether a node admits clients. The janitor reports
// its admissions at once, but an answer may get lost, and flushes and failovers admit clients too.
const admissionInterval = 2 * time.Second

// awaitAdmission tells the publisher when the node admits clients.
func (w *nodeWatch) awaitAdmission(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.admission:
		case <-time.After(admissionInterval):
		}
		stats, err := StatsOn(ctx, w.send, w.limits.Query, w.node, w.bucket, "")
		if degraded := stats["ep_degraded_mode"]; err == nil && (degraded == "false" || degraded == "0") {
			w.publisher.SetAdmission(ctx, w.bucket, w.node, true)
			return
		}
	}
}

// quotaInterval is the time between two attempts to set a node's quota.
const quotaInterval = 5 * time.Second

// whileConnected blocks until the connection to a node is lost. Until then it keeps the bucket's quota on the node up to date: it may have been changed while the
// node was away, or while no manager was running.
func (w *nodeWatch) whileConnected(ctx context.Context, lost <-chan struct{}) {
	next := make(<-chan time.Time)
	var kindLogged, quotaLogged bool
	for {
		kindErr, quotaErr := w.noteSettings(ctx), w.setQuota(ctx)
		if kindErr != nil && !kindLogged && ctx.Err() == nil {
			kindLogged = true
			w.log.Info("bucket_kind_not_learned", "err", kindErr)
		}
		if quotaErr != nil && !quotaLogged && ctx.Err() == nil {
			quotaLogged = true
			w.log.Info("quota_not_set", "err", quotaErr)
		}
		if kindErr != nil || quotaErr != nil {
			next = time.After(quotaInterval)
		}
		select {
		case <-lost:
			return
		case <-ctx.Done():
			return
		case <-w.quota:
		case <-next:
		}
	}
}

// setQuota keeps the node's quota while the store is known to be outdated, because an adoption reads the quota from the node.
func (w *nodeWatch) setQuota(ctx context.Context) error {
	if err := w.guard.Pass(ctx, restoreQuota, w.bucket, w.node); err != nil {
		return err
	}
	return w.creator.SetQuota(ctx, w.bucket, w.node)
}

// noteSettings records the settings with which the node runs the bucket, and stores its kind if the store lacks that.
func (w *nodeWatch) noteSettings(ctx context.Context) error {
	is, err := RunningOn(ctx, w.send, w.limits.Query, w.node, w.bucket)
	if err != nil {
		return err
	}
	if w.reported.note(w.bucketOn, is); is.storage.isDefault() {
		return nil
	}
	if err := w.guard.Pass(ctx, restoreQuota, w.bucket, w.node); err != nil { // an outdated store may know another bucket by this name
		return err
	}
	return w.creator.storeReportedKind(ctx, w.bucket, w.reported)
}

func (w *nodeWatch) isServer(ctx context.Context) bool {
	doc, err := w.buckets.Get(ctx, w.bucket)
	return err == nil && slices.Contains(doc.Servers, w.node)
}

// errMaintenance means that a lost bucket is not recreated until the maintenance window ends.
var errMaintenance = errors.New("a maintenance window is open")

func (w *nodeWatch) createAgain(ctx context.Context) error {
	if w.maintenance.On() {
		return errMaintenance
	}
	if err := w.creator.CreateAgain(ctx, w.bucket, w.node); err != nil {
		w.log.Debug("bucket_not_created_again", "err", err) // the janitor logs this too
		return err
	}
	w.log.Warn("bucket_created_again")
	return nil
}

// NodeReturned reports to the orchestrator that a node can be reached again.
type NodeReturned struct {
	Node string
	// Restarted means that its KV engine was restarted and the janitor has not handled that yet. It lets no clients in, and may have lost
	// data that was not on disk.
	Restarted bool
}
