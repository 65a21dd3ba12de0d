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
	// MayBeEphemeral reports whether a bucket is ephemeral, or its kind can't be found out. It may
	// be nil if all buckets are persistent.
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
	// Renew replaces the worker of a bucket on a node whose engine doesn't answer. That ends all
	// streams into the node, and the new worker has none. For each vbucket, Renew returns the seqno
	// up to which the node may have confirmed durable writes before its streams ended.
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
	// Dropped is for a node whose worker couldn't be stopped, so that its agent may still have
	// queued commands. The argument err is the error from Stop.
	//
	// Dropped returns the time by which the agent will have discarded those commands, or the zero
	// time if the agent isn't running. The result ok is false if no such time is known.
	Dropped(node string, err error) (at time.Time, ok bool)
	// Create creates the bucket again on a node that has lost it.
	Create(ctx context.Context, bucket, node string) error
	// Demote sets a node's copies of the given vbuckets to dead, if they are active. The node needs
	// no worker.
	Demote(ctx context.Context, bucket, node string, vbs []uint16) error
	// Quiesce makes a node refuse writes. It then polls the node's copies, and passes them to the
	// function enough, until that function returns true or a timeout expires. The node needs no
	// worker. The result is nil unless the node is known to have blocked writes.
	Quiesce(ctx context.Context, bucket, node string, enough func(
		context.Context, map[uint16]kv.VBucketInfo,
	) bool) (*workercmd.Block, error)
	// Admit undoes Quiesce, unless the engine has restarted since.
	Admit(ctx context.Context, bucket, node string, block workercmd.Block) error
	// Newest returns the time of the newest change in a node's active copies, or the zero time if
	// there is none. The node has to open every data file to answer.
	Newest(ctx context.Context, bucket, node string) (time.Time, error)
	// PurgeSeqnos returns the purge seqnos of a node's copies of the given vbuckets. A copy has no
	// entry if the node doesn't report its purge seqno.
	PurgeSeqnos(ctx context.Context, bucket, node string, vbs []uint16) (map[uint16]uint64, error)
	// LowerTTLs returns those of the given vbuckets whose copies on a node are behind on a maximum
	// TTL: for some collection, the limit in effect in the copy is lower than the limit according
	// to the bucket's manifest.
	LowerTTLs(ctx context.Context, doc store.BucketDoc, node string, vbs []uint16) ([]uint16, error)
	// Ask sends a command to a worker, and returns the answer. It waits for the given timeout, or
	// for the worker's own timeout if that is longer. It gives up earlier if the node is found to
	// be down.
	Ask(ctx context.Context, timeout time.Duration, bucket, node string, c workercmd.Command) (any, error)
}

// Maps gives access to the buckets' documents in the store, which contain their maps.
type Maps interface {
	Get(ctx context.Context, bucket string) (store.BucketDoc, error)
	NextEpoch(ctx context.Context) (uint64, error)
	Claim(ctx context.Context, bucket string, epoch uint64) error
	// Check returns an error if the stored map in doc must not be applied to the nodes, for example
	// because they have a newer map. The argument copies has the nodes' answers to a poll.
	//
	// A repair calls Check at its start, when it has no answers yet and passes nil. It calls it
	// again in each round, with that round's answers.
	Check(ctx context.Context, doc store.BucketDoc, copies map[string]workercmd.Copies) error
	UpdateChains(ctx context.Context, bucket string, epoch uint64, changes ...store.ChainChange) error
	UpdateClaimed(ctx context.Context, bucket string, epoch uint64, edit func(d *store.BucketDoc) error) (store.BucketDoc, error)
	// Changed schedules sending the map to all nodes. Publish sends it, and waits for the attempt.
	Changed(bucket string)
	Publish(ctx context.Context, bucket string)
	// Gaps returns the stored record of a bucket's [insync.Tracker], or nil if there is none.
	// KeepGaps stores that record, or deletes it if the value is nil.
	Gaps(ctx context.Context, bucket string) ([]byte, error)
	KeepGaps(ctx context.Context, bucket string, value []byte) error
}

// Limits are a run's timeouts for one node. Prepare is for beginning or ending an epoch, Query is
// for a query, and Apply is for changing all the node's copies of a bucket.
type Limits struct{ Prepare, Query, Apply time.Duration }

// Repairer brings the copies of buckets back in line with their maps. It may be used for several
// buckets concurrently.
type Repairer struct {
	Env
	reservations
	// promotions remembers the seqnos at which this manager has promoted copies, because the
	// engines' failover logs may show lower ones: see [Promotions].
	promotions Promotions
	// promoting lets the failovers of different buckets wait for each other's promotions.
	promoting pendingPromotions
	records   sync.Map // from a bucket's name to its *record
	// now is the clock for everything that is recorded about copies. Its times keep their monotonic
	// reading, because the wall clock may jump.
	now func() time.Time
}

// New returns a repairer. All fields of e must be set, except those that [Env] allows to be nil.
func New(e Env) *Repairer {
	return &Repairer{Env: e, now: time.Now}
}

// Result is the outcome for one bucket.
type Result struct {
	// Epoch is the epoch that the run has taken. It is 0 if the run took none, for example because
	// [Options].OnlyIfNeeded was set and there was nothing to repair.
	Epoch uint64
	// Chains, States, Deletions and Streams count the chains that the run has changed, the states
	// or topologies that it has set, the copies that it has deleted, and the streams that it has
	// opened.
	Chains, States, Deletions, Streams int
	// CatchingUp counts the replicas that have answered and are not in sync, although their active
	// serves clients.
	CatchingUp int
	// Held has the vbuckets that could not be changed safely, and why.
	Held map[uint16]*Hold
	// Kept and Discarded list, by vbucket, the nodes whose diverged copies were kept or deleted, as
	// in [Decision].
	Kept, Discarded map[uint16][]string
	// KeptChanges and DiscardedChanges say how far the copies in Kept and in Discarded have
	// diverged from their actives.
	KeptChanges, DiscardedChanges cluster.Divergence
	// Demoted has, by node, the actives that have become replicas because another copy
	// had more data.
	Demoted map[string][]uint16
	// DroppedReplicas means that a chain has fewer members than before, but still has an active.
	DroppedReplicas bool
	// Losses are changes that may be missing now, because no better copy was left.
	Losses []cluster.PossibleLoss
	// Problems are errors that affect the whole bucket, and a *[cluster.NodesError] for each step
	// that failed on some nodes.
	Problems []error
}

// run is one repair, failover or dry run of one bucket. It has at most one epoch.
type run struct {
	*Repairer
	bucket string
	result Result

	// doc is the bucket's document. A run that has claimed the bucket applies its own changes of
	// chains to this copy too, so the map stays current.
	doc store.BucketDoc
	// token has the run's epoch, and goes with every command that changes a node. It is zero until
	// the run has claimed the bucket.
	token workercmd.Token
	// ready lists the servers whose workers are prepared for the epoch, so that nothing from an
	// earlier epoch can change their copies any more. A round only polls and changes these servers.
	// The others count as not answering.
	ready []string
	// unfenced lists, by vbucket, the nodes on which the takeover of an interrupted move may still
	// be running, because preparing the node for the run's epoch has failed to stop it. The run
	// leaves those vbuckets unchanged.
	unfenced map[uint16][]string
	// rollBack is the set of streams that may roll back their consumer's copy. A stream is added
	// when it has been refused because it needs a rollback. It is only opened again in a later
	// round, after the copies have been compared once more.
	rollBack map[vbmap.Stream]bool
	// unsaved lists the nodes with restarted actives that have diverged, and whose extra changes
	// this run has failed to save to files: see decision_unadmitted.go. Later rounds leave those
	// vbuckets unchanged, instead of deleting the diverged copies.
	unsaved []string
	// forecast means that the run only asks what a failover would do, and that no real failover is
	// about to follow. Such a run records nothing in the tracker.
	//
	// The reason is that it doesn't poll the nodes that it pretends to fail over, although they
	// keep running. The tracker would take their missing answers for a fault, and would wrongly
	// mark copies as out of sync.
	forecast bool
	// checking means that this is a dry run of a failover. Unlike a real failover, it doesn't end
	// the streams from the failed-over nodes. So a node that doesn't answer the manager, but that
	// other nodes still hear from, may be accepting writes right now. Its replicas then only count
	// as in sync if they prove that they keep up with it.
	checking bool
	// reinstating means that the run has already been given its one extra round for replicas that
	// are out of their actives' topologies. Such a replica can only be put back once it has a
	// stream, so the run makes another round after it has opened those streams. Replicas that are
	// still out after that round wait for the next run.
	reinstating bool
	// admitted means that the run has admitted clients on a node.
	admitted bool
	options  Options
	// known is the run's own copy of the tracker, as of the last call of [run.update]. Decisions
	// are based on it, so that a concurrent [Repairer.Watch] can't change the facts in the middle
	// of a round. It is nil until it is first needed.
	known *insync.Tracker
	// found has the bucket's findings, which say which copies differ or are unreadable.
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

// each calls f for all the given nodes at once, and records the failures as a problem. The result
// done lists the other nodes, sorted by name.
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

// prepare prepares the workers on the given servers for the run's epoch. If that fails on a server,
// the run leaves the server unchanged, and holds the vbuckets that depend on it.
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

// commit stores the decisions, before any of their actions is carried out. That takes two writes.
// The first updates the tracker's record, for example with the copies that leave their chains. The
// second stores the changed chains in the map.
//
// The order matters if the manager dies between the two writes. The next manager must never find a
// new chain of which the tracker knows nothing.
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
