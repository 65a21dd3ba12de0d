package nodes

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/maintenance"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A restarted KV engine has no buckets, and refuses clients even after its buckets have been
// recreated. To keep the outage short, the manager watches a connection to each bucket on each
// node, and recreates a missing bucket at once.

// WatcherName is the registered name of the process that [Nodes.Watcher] returns.
const WatcherName = "watcher"

// Messages to the process.
type (
	watchNode      bucketOn
	forgetNode     bucketOn
	clientsLetIn   bucketOn
	editMissed     bucketOn
	nodeWatchEnded struct{ watch *nodeWatch }
)

// PushSettings asks the watcher process to apply a bucket's stored settings to a node in the
// background. It is for a node that has missed an edit of the bucket.
func (c *Creator) PushSettings(bucket, node string) { c.toWatcher(editMissed{bucket, node}) }

// Watcher returns the process that watches the nodes.
func (n *Nodes) Watcher(
	p *publish.Publisher, m *maintenance.Window, back func(node string), returned *actors.Bus[NodeReturned],
) actors.Process {
	return &watcher{
		buckets: n.Buckets, guard: n.Guard, staleness: n.Staleness, creator: n.Creator,
		warmups: n.Warmups, retirer: n.Retirer, durable: &n.Durable,
		reported: &n.Reported, dial: n.DialLiveness, refused: n.Refused, send: n.send, limits: n.Limits, log: n.Log,
		publisher: p, maintenance: m, back: back, returned: returned, watches: map[bucketOn]*nodeWatch{},
	}
}

// watcher runs a goroutine for each bucket on each of the bucket's nodes. If the watcher crashes,
// the janitor's next run starts the goroutines again.
type watcher struct {
	actors.Base
	buckets   *store.Buckets
	guard     *Guard
	staleness *Staleness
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
	// maintenance says whether a maintenance window is open. During a window, the watcher doesn't
	// recreate the buckets of restarted engines.
	maintenance *maintenance.Window
	// back is called when a node can be reached again, so that everything that is waiting to
	// reconnect to that node retries at once.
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
	// admitted is true if the janitor has enabled client traffic since the current poll of the node
	// began. The poll may then wrongly show traffic as disabled.
	admitted atomic.Bool
	// admission signals that the janitor has admitted clients.
	admission chan struct{}
	// edited signals that an edit of the bucket didn't reach the node, so the stored settings must
	// be applied to it.
	edited chan struct{}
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
	case editMissed:
		if watch := w.watches[bucketOn(m)]; watch != nil {
			notify(watch.edited)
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
		watcher: w, bucketOn: at, log: log, cancel: cancel, admission: make(chan struct{}, 1), edited: make(chan struct{}, 1),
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
		var admission enginecmd.Admission
		if err == nil {
			admission, err = enginecmd.Ask(ctx, w.send, 0, w.node, w.bucket, enginecmd.ReadAdmission{})
		}
		w.publisher.SetAdmission(ctx, w.bucket, w.node, err == nil && admission.Admits)
		if engineconn.WithoutBucket(err) || (err == nil && !admission.Admits) {
			w.refused(w.bucket, w.node, asked)
		}
		if engineconn.WithoutBucket(err) {
			// The engine doesn't have the bucket. It only counts as having lost the bucket if it
			// had it earlier, or is one of the bucket's servers. Otherwise it is getting the bucket
			// for the first time.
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
			w.staleness.handleDisconnect(w.bucketOn)
			timing.Sleep(ctx, watchInterval)
			continue
		}
		w.warmups.forget(w.bucketOn)
		w.durable.note(w.bucketOn, admission.DurableReplicas)
		restarted := !admission.Admits && !w.admitted.Load() &&
			(lostBucket || (last != nil && (admission.Load != last.Load || admission.Load == "")))
		last = &admission
		if away || restarted {
			w.log.Info("node_returned", "restarted", restarted)
			w.back(w.node)
			w.publisher.Returned(w.bucket, w.node)
			w.returned.Publish(NodeReturned{w.node, restarted})
			away, lostBucket = false, false
		}
		connected, cancel := context.WithCancel(ctx)
		polling := task.Group{Cancel: cancel}
		if !admission.Admits {
			polling.Go(func() { w.awaitAdmission(connected) })
		}
		w.whileConnected(connected, lost)
		cancel()
		w.publisher.SetAdmission(ctx, w.bucket, w.node, false) // at once, because the engine refuses clients as soon as it is back
		polling.Wait()
		w.reported.forget(w.bucketOn)
		if ctx.Err() == nil {
			w.staleness.handleDisconnect(w.bucketOn)
		}
	}
}

// admissionInterval is how often a node that refuses clients is polled, to see whether it admits
// them now. When the janitor lets clients in, the watcher is notified at once. Polling is still
// needed, because the node's answer to the janitor may get lost, and because flushes and failovers
// also let clients in.
const admissionInterval = 2 * time.Second

// awaitAdmission waits until the node accepts clients' requests for the bucket, and then notifies
// the publisher.
func (w *nodeWatch) awaitAdmission(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.admission:
		case <-time.After(admissionInterval):
		}
		stats, err := StatsOn(ctx, w.send, w.limits.Query, w.node, w.bucket, "")
		if err == nil && stats.AdmitsClients() {
			w.publisher.SetAdmission(ctx, w.bucket, w.node, true)
			return
		}
	}
}

const (
	// settingsInterval is the time between two comparisons of an engine's settings with the store.
	settingsInterval = time.Minute
	// settingsRetry is the delay before a failed attempt to read, store or correct the
	// settings is retried.
	settingsRetry = 5 * time.Second
)

// whileConnected blocks until the connection to a node is lost. Until then it keeps the bucket's
// settings there up to date: the node may have missed an edit, and other programs can change them.
func (w *nodeWatch) whileConnected(ctx context.Context, lost <-chan struct{}) {
	var watching task.Group
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	logged, needsQuota := map[string]bool{}, true
	isNew := func(step string, err error) bool {
		first := err != nil && !logged[step] && ctx.Err() == nil
		logged[step] = err != nil
		return first
	}
	compare := func() (next time.Duration) {
		learnErr, correctErr := w.compareSettings(ctx)
		if isNew("learn", learnErr) {
			w.log.Info("bucket_kind_not_learned", "err", learnErr)
		}
		if isNew("correct", correctErr) {
			w.log.Info("settings_not_corrected", "err", correctErr)
		}
		if needsQuota || w.creator.quotaDiffers(ctx, w.bucketOn) {
			err := w.setQuota(ctx)
			needsQuota = err != nil
			if isNew("quota", err) {
				w.log.Info("quota_not_set", "err", err)
			}
		}
		if learnErr != nil || correctErr != nil || needsQuota {
			return settingsRetry
		}
		return time.Until(time.Now().Truncate(settingsInterval).Add(settingsInterval)) // all watches share a wake-up
	}
	next := compare()
	watching.Go(func() { // a query that hangs must not delay the return of a restarted engine
		select {
		case <-lost:
			cancel()
		case <-ctx.Done():
		}
	})
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.edited:
			needsQuota = true
		case <-time.After(next):
		}
		next = compare()
	}
}

// setQuota applies the stored quota to the node, unless the store is known to be outdated. An
// outdated store is later rebuilt from the nodes, so their quotas must not be overwritten.
func (w *nodeWatch) setQuota(ctx context.Context) error {
	if err := w.guard.Pass(ctx, Configure, w.bucket, w.node); err != nil {
		return err
	}
	return w.creator.RestoreQuota(ctx, w.bucket, w.node)
}

// compareSettings records the settings with which the node runs the bucket. If the store lacks a
// setting, compareSettings stores the node's value. If the store has a different value, it corrects
// the setting on the node.
func (w *nodeWatch) compareSettings(ctx context.Context) (learnErr, correctErr error) {
	engine, err := RunningOn(ctx, w.send, w.limits.Query, w.node, w.bucket)
	if err != nil {
		return err, nil
	}
	w.reported.note(w.bucketOn, engine)
	learnErr, correctErr = w.creator.learn(ctx, w.bucket, w.node), w.creator.correctIfNeeded(ctx, w.bucketOn, engine)
	w.reported.visit(w.bucketOn, func(r *report) { r.failure = cmp.Or(correctErr, learnErr) })
	return learnErr, correctErr
}

func (w *nodeWatch) isServer(ctx context.Context) bool {
	doc, err := w.buckets.Get(ctx, w.bucket)
	return err == nil && slices.Contains(doc.Servers, w.node)
}

// errMaintenance means that a bucket is missing on a node, but the watcher won't recreate it there
// until the maintenance window ends.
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
	// Restarted means that the node's KV engine was restarted and the janitor has not handled that
	// yet. The engine admits no clients, and may have lost data that was not on disk.
	Restarted bool
}
