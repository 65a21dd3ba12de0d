package repair

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Env has the dependencies of a [Repairer].
type Env struct {
	Workers  Workers
	Maps     Maps
	Saver    diverged.Saver
	Findings *findings.Records
	Limits   Limits
	Log      *slog.Logger
	// MayBeEphemeral is nil if all buckets are persistent.
	MayBeEphemeral func(ctx context.Context, bucket string) bool
	// Polled gets the answers to each poll of [Repairer.Watch]. It may be nil.
	Polled func(ctx context.Context, bucket string, answers map[string]workercmd.Copies, asked time.Time)
	// HandedOver returns the nodes that have left a bucket in a handover, until their return is
	// complete. It may be nil.
	HandedOver func(bucket string) []string
}

// Workers change the copies of buckets on nodes. Calls for different nodes are made concurrently.
type Workers interface {
	// Start starts the worker of a bucket on a node unless it is running.
	Start(ctx context.Context, bucket, node string) error
	// Stop stops the worker of a bucket on a node, and closes its connections. It does not contact
	// the node.
	Stop(ctx context.Context, bucket, node string) error
	// Renew replaces the worker of a bucket on a node that does not answer. All streams into the
	// node end, and the new worker has none. Renew returns the seqnos that the node had confirmed
	// by then.
	Renew(ctx context.Context, bucket, node string) (workercmd.Confirmed, error)
	// Heard reports whether an unresponsive node may still serve clients, because other nodes still
	// receive messages from its engine.
	Heard(node string) bool
	// WritesFail reports whether a node is known to be failing to write to its disk.
	WritesFail(node string) bool
	// LastHeard returns when a node last sent something, zero if that is unknown.
	LastHeard(node string) time.Time
	// Interrupted returns when a node that has recovered from an outage was last heard from before
	// that outage, or the zero time if that is unknown.
	Interrupted(node string) time.Time
	// Dropped takes the error from a failed Stop, and returns the time by which the node's agent
	// will have discarded its queued commands. The time is zero if the agent isn't running, and ok
	// is false if the time is unknown.
	Dropped(node string, err error) (at time.Time, ok bool)
	// Create creates the bucket again on a node that has lost it.
	Create(ctx context.Context, bucket, node string) error
	// Demote makes the active copies among vbs dead. The node needs no worker.
	Demote(ctx context.Context, bucket, node string, vbs []uint16) error
	// Quiesce blocks new writes on a node. It then polls the node's copies until the callback
	// enough returns true, or a timeout expires. The node needs no worker. The result is nil unless
	// writes were blocked.
	Quiesce(ctx context.Context, bucket, node string, enough func(
		context.Context, map[uint16]kv.VBucketInfo,
	) bool) (*workercmd.Block, error)
	// Admit undoes Quiesce, unless the engine has restarted since.
	Admit(ctx context.Context, bucket, node string, block workercmd.Block) error
	// Newest returns the time of the newest change in a node's active copies, or the zero time if
	// there is none. The node has to open every data file to answer.
	Newest(ctx context.Context, bucket, node string) (time.Time, error)
	// PurgeSeqnos returns the purge seqnos of a node's copies of vbs, as far as it reports them.
	PurgeSeqnos(ctx context.Context, bucket, node string, vbs []uint16) (map[uint16]uint64, error)
	// LowerTTLs returns those of vbs in which a node's copy has a lower effective maximum TTL for
	// any collection than the bucket's manifest has.
	LowerTTLs(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) ([]uint16, error)
	// Ask sends a command to a worker and returns the answer. It waits at least for timeout.
	Ask(ctx context.Context, timeout time.Duration, bucket, node string, c workercmd.Command) (any, error)
}

// Maps gives access to the buckets' documents in the store, which contain their maps.
type Maps interface {
	Get(ctx context.Context, bucket string) (store.BucketDoc, error)
	NextEpoch(ctx context.Context) (uint64, error)
	Claim(ctx context.Context, bucket string, epoch uint64) error
	// Check returns an error if the map in doc is older than the nodes' maps. It is called once at
	// the start, without copies, and then in each round with the polled copies.
	Check(ctx context.Context, doc store.BucketDoc, copies map[string]workercmd.Copies) error
	UpdateChains(ctx context.Context, bucket string, epoch uint64, changes ...store.ChainChange) error
	UpdateClaimed(ctx context.Context, bucket string, epoch uint64, edit func(d *store.BucketDoc) error) (store.BucketDoc, error)
	// Changed schedules sending the map to all nodes. Publish sends it, and waits for the attempt.
	Changed(bucket string)
	Publish(ctx context.Context, bucket string)
	// Gaps returns the last value that KeepGaps was given, or nil.
	Gaps(ctx context.Context, bucket string) ([]byte, error)
	KeepGaps(ctx context.Context, bucket string, value []byte) error
}

// Limits are the timeouts for beginning or ending an epoch, for a query, and for changing all
// copies of a bucket.
type Limits struct{ Prepare, Query, Apply time.Duration }

// Repairer brings the copies of buckets back in line with their maps. It may be used for several
// buckets concurrently.
type Repairer struct {
	Env
	reservations
	promotions Promotions
	promoting  pendingPromotions
	records    sync.Map // from a bucket's name to its *record
	// now is the clock for everything that is recorded about copies. Its times keep their monotonic
	// reading, because the wall clock may jump.
	now func() time.Time
}

// New returns a repairer. All fields of e must be set.
func New(e Env) *Repairer {
	return &Repairer{Env: e, now: time.Now}
}

// Result is the outcome for one bucket.
type Result struct {
	// Epoch is 0 if nothing had to be changed.
	Epoch uint64
	// Chains, States, Deletions and Streams count the changes.
	Chains, States, Deletions, Streams int
	// CatchingUp counts the replicas that have answered and are not in sync, although their active
	// serves clients.
	CatchingUp int
	// Held has the vbuckets that could not be changed safely, and why.
	Held map[uint16]*Hold
	// Kept and Discarded list, by vbucket, the nodes whose diverged copies were kept or deleted, as
	// in [Decision].
	Kept, Discarded map[uint16][]string
	// KeptChanges and DiscardedChanges say how far those copies have diverged from their actives.
	KeptChanges, DiscardedChanges cluster.Divergence
	// Demoted has, by node, the actives that have become replicas because another copy
	// had more data.
	Demoted map[string][]uint16
	// DroppedReplicas means that a chain has become shorter, and still has an active.
	DroppedReplicas bool
	// Losses are changes that may be missing now, because no better copy was left.
	Losses []cluster.PossibleLoss
	// Problems are errors that affect the whole bucket, and a *[cluster.NodesError] for each step
	// that failed on some nodes.
	Problems []error
}

// run is the work on one bucket in one epoch.
type run struct {
	*Repairer
	bucket string
	result Result

	doc   store.BucketDoc
	token workercmd.Token
	// ready are the servers that are prepared for the epoch.
	ready []string
	// unfenced are the nodes on which an abandoned takeover may still complete, by vbucket.
	unfenced map[uint16][]string
	// rollBack is the set of streams that are allowed to roll back their consumer's copy: an
	// earlier rollback was refused, and the copies have been compared again since.
	rollBack map[vbmap.Stream]bool
	// unsaved are the nodes whose changes from before their admission couldn't be saved.
	unsaved []string
	// forecast means that nothing is recorded. A what-if check doesn't query the nodes that it
	// would fail over, so recording its poll would mark their copies as out of sync.
	forecast bool
	// checking means that this is the check before a failover: no streams have been ended yet, so
	// all links should work.
	checking bool
	// reinstating means that the run has used its one extra round for reinstating excluded
	// replicas. Replicas that are still excluded wait for the next run.
	reinstating bool
	// admitted means that the run has admitted clients on a node.
	admitted bool
	options  Options
	// known is a copy of the tracker, as of the last poll. Decisions are based on it.
	known *insync.Tracker
	// found has the copies that differ or are unreadable.
	found findings.Bucket
}

func (r *Repairer) begin(bucket string) *run {
	return &run{
		Repairer: r, bucket: bucket, rollBack: map[vbmap.Stream]bool{},
		result: Result{
			Held: map[uint16]*Hold{}, Kept: map[uint16][]string{}, Discarded: map[uint16][]string{}, Demoted: map[string][]uint16{},
		},
	}
}

func (r *run) recordFailure(err error) { r.result.Problems = append(r.result.Problems, err) }

// check records a non-nil err as a problem, and reports whether err is nil.
func (r *run) check(err error) bool {
	if err != nil {
		r.recordFailure(err)
	}
	return err == nil
}

func (r *run) log(part string) *slog.Logger {
	return r.Log.With("part", part, "bucket", r.bucket, "epoch", r.token.Epoch)
}

// note records the nodes on which a step has failed, if there are any.
func (r *run) note(activity string, failed engineconn.Failed) {
	r.check(engineconn.NodesError(activity, failed))
}

// each calls f for all nodes at once, and records the failures. done is sorted.
func (r *run) each(nodes []string, activity string, f func(node string) error) (done []string, failed engineconn.Failed) {
	succeeded, failed := engineconn.Each(nodes, func(node string) (any, error) { return nil, f(node) })
	r.note(activity, failed)
	return slices.Sorted(maps.Keys(succeeded)), failed
}

// send runs a command on a node's worker, and discards the answer.
func (r *run) send(ctx context.Context, timeout time.Duration, node string, c workercmd.Command) error {
	_, err := r.Workers.Ask(ctx, timeout, r.bucket, node, c)
	return err
}

// sendAll runs the same command on all nodes at once, and records the failures.
func (r *run) sendAll(
	ctx context.Context, timeout time.Duration, nodes []string, activity string, c workercmd.Command,
) (done []string, failed engineconn.Failed) {
	return r.each(nodes, activity, func(node string) error { return r.send(ctx, timeout, node, c) })
}

// ask runs a command on a node's worker within the query timeout, and returns the answer.
func ask[T any](ctx context.Context, r *run, node string, c workercmd.Command) (T, error) {
	value, err := r.Workers.Ask(ctx, r.Limits.Query, r.bucket, node, c)
	answer, _ := value.(T)
	return answer, err
}

// claim takes a new epoch, which fences out earlier runs on the bucket.
func (r *run) claim(ctx context.Context, owner string) error {
	epoch, err := r.Maps.NextEpoch(ctx)
	if err != nil {
		return err
	}
	if r.doc, err = r.Maps.Get(ctx, r.bucket); err != nil {
		return err
	}
	if err := r.update(ctx, func(t *insync.Tracker) { t.BeforeClaim(epoch, r.doc.Map) }); err != nil {
		return err
	}
	if err := r.Maps.Claim(ctx, r.bucket, epoch); err != nil {
		return err
	}
	r.result.Epoch, r.token = epoch, workercmd.Token{Epoch: epoch, Owner: owner}
	r.doc, err = r.Maps.Get(ctx, r.bucket)
	return err
}

func (r *run) start(ctx context.Context, servers []string) engineconn.Failed {
	_, failed := r.each(servers, "starting", func(node string) error { return r.Workers.Start(ctx, r.bucket, node) })
	return failed
}

// prepare prepares the workers on servers for the run's epoch. A server on which this fails is left
// unchanged, and vbuckets that depend on it are held.
func (r *run) prepare(ctx context.Context, servers []string) {
	ready, failed := r.sendAll(ctx, r.Limits.Prepare, servers, "preparing", workercmd.Prepare{Epoch: r.token.Epoch})
	r.ready, r.unfenced = ready, map[uint16][]string{}
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		var takeovers *dcp.UnfencedError
		if errors.As(failed[node], &takeovers) {
			for _, vb := range takeovers.VBs {
				r.unfenced[vb] = append(r.unfenced[vb], node)
			}
		}
	}
}

func (r *run) release(ctx context.Context) {
	_, _ = r.sendAll(ctx, r.Limits.Prepare, r.ready, "releasing", workercmd.Release{Token: r.token})
}

// commit records the decisions in the tracker, and then stores the changed chains. It runs before
// any action.
func (r *run) commit(ctx context.Context, decisions []Decision, answers map[string]workercmd.Copies) error {
	now, handedOver := r.now().UTC(), r.oldCopiesOn(ctx)
	if err := r.track(ctx, r.doc, func(t *insync.Tracker) {
		for _, d := range decisions {
			switch before := r.doc.Map[d.VB]; {
			case d.Hold != nil:
			case d.demotes(), d.Chain.Active() == vbmap.Undefined: // the active has yet to be chosen
				t.Rechained(d.VB, before, d.Chain)
				recordFallback(t, now, d, before, handedOver)
			default:
				if loss := t.Decided(now, d.VB, before, d.Chain, answers); loss != nil {
					r.result.Losses = insync.AddLoss(r.result.Losses, *loss, d.VB)
				}
			}
			for _, action := range d.Actions {
				t.Reinstate(d.VB, action.Topology)
				if action.State == mcbp.VBucketMissing && d.Chain.Contains(action.Node) && slices.Contains(d.Stale, action.Node) {
					t.MayRollBack(insync.Key{VB: d.VB, Node: action.Node})
				}
			}
			for _, s := range d.Streams {
				t.Compared(insync.Key{VB: d.VB, Node: s.Consumer})
			}
		}
	}); err != nil {
		return err
	}
	var changes []store.ChainChange
	for _, d := range decisions {
		if old := r.doc.Map[d.VB]; d.Hold == nil && !d.Chain.Equal(old) {
			changes = append(changes, store.ChainChange{VB: int(d.VB), Old: old, New: d.Chain})
		}
	}
	if len(changes) == 0 {
		return nil
	}
	if err := r.Maps.UpdateChains(ctx, r.bucket, r.token.Epoch, changes...); err != nil {
		return err
	}
	for _, change := range changes {
		r.doc.Map[change.VB] = change.New
		old, heir := change.Old.Active(), change.New.Active()
		if heir != vbmap.Undefined && len(change.New.Members()) < len(change.Old.Members()) {
			r.result.DroppedReplicas = true
		}
		if moved := r.doc.Target != nil && r.doc.Target[change.VB].Active() == heir; !moved && slices.Contains(change.New.Replicas(), old) {
			r.result.Demoted[old] = append(r.result.Demoted[old], uint16(change.VB))
		}
	}
	r.result.Chains += len(changes)
	r.Maps.Changed(r.bucket)
	return nil
}
