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
	// MayBeEphemeral reports whether a bucket is ephemeral. It also returns true if the bucket's
	// type is unknown. The field may be nil if all buckets are persistent.
	MayBeEphemeral func(ctx context.Context, bucket string) bool
	// Health may be nil, in which case all clocks count as right, and no engine as having exited.
	Health Health
	// Polled gets the answers to each poll of [Repairer.Watch]. It may be nil.
	Polled func(ctx context.Context, bucket string, answers map[string]workercmd.Copies, asked time.Time)
	// HandedOver returns the nodes that have left a bucket for a planned stop, and haven't been
	// fully added back yet. The field may be nil.
	HandedOver func(bucket string) []string
	// LiftFences makes the copies that the nodes' agents have fenced active again, unless they have
	// been replaced. It returns the nodes that have agents. The field may be nil.
	LiftFences func(ctx context.Context, bucket string, nodes []string) (asked []string, err error)
}

// Workers change the copies of buckets on nodes. Calls for different nodes are made concurrently.
type Workers interface {
	// Start starts the worker of a bucket on a node unless it is running.
	Start(ctx context.Context, bucket, node string) error
	// Stop stops the worker of a bucket on a node, and closes its connections. It does not contact
	// the node.
	Stop(ctx context.Context, bucket, node string) error
	// Renew ends all of a bucket's streams into a node, even if the node's engine doesn't answer.
	// The streams run through the node's worker, so Renew replaces that worker. For each vbucket,
	// it returns the highest seqno that the node may have confirmed for durable writes.
	Renew(ctx context.Context, bucket, node string) (workercmd.Confirmed, error)
	// Heard reports whether an unresponsive node may still serve clients, because other nodes still
	// receive messages from its engine.
	Heard(node string) bool
	// WritesFail reports whether a node is known to be failing to write to its disk.
	WritesFail(node string) bool
	// LastHeard returns when the last message from a node was received, or the zero time if that is
	// unknown.
	LastHeard(node string) time.Time
	// Interrupted returns when a node was last heard from before an outage that has since ended, or
	// the zero time if that is unknown.
	Interrupted(node string) time.Time
	// Dropped returns the time by which a node's agent will have dropped its queued commands, or
	// the zero time if it already has. Call it if Stop has failed on the node, because the agent
	// may then still run those commands, and pass Stop's error. ok is false if the node has no
	// agent.
	Dropped(node string, err error) (at time.Time, ok bool)
	// Create creates the bucket again on a node that has lost it.
	Create(ctx context.Context, bucket, node string) error
	// Demote sets a node's copies of the given vbuckets to dead, if they are active. It works even
	// after Stop has been called for the node.
	Demote(ctx context.Context, bucket, node string, vbs []uint16) error
	// Quiesce makes a node refuse writes, and then lets the caller wait for replication to drain.
	// It polls the node's copies and passes them to the given function, until that function returns
	// true or a timeout expires.
	//
	// The Block is nil unless the node is known to refuse writes. Quiesce works even after Stop has
	// been called for the node.
	Quiesce(ctx context.Context, bucket, node string, enough func(
		context.Context, map[uint16]kv.VBucketInfo,
	) bool) (*workercmd.Block, error)
	// Drain follows Quiesce. It sets the actives in block.Drained to dead without ending their
	// streams, and then polls as Quiesce does.
	Drain(ctx context.Context, bucket, node string, block workercmd.Block, enough func(
		context.Context, map[uint16]kv.VBucketInfo,
	) bool) error
	// Admit undoes Quiesce and Drain, unless the engine has restarted since.
	Admit(ctx context.Context, bucket, node string, block workercmd.Block) error
	// Newest returns the time of the newest change in a node's active copies, or the zero time if
	// there is none. The node has to open every data file to answer.
	Newest(ctx context.Context, bucket, node string) (time.Time, error)
	// PurgeSeqnos returns the purge seqnos of a node's copies of the given vbuckets. A copy has no
	// entry if the node doesn't report its purge seqno.
	PurgeSeqnos(ctx context.Context, bucket, node string, vbs []uint16) (map[uint16]uint64, error)
	// LowerTTLs checks a node's copies of the given vbuckets. It returns the vbuckets whose copies
	// have missed an increase of a collection's maximum TTL, and so could expire documents too
	// early.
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
	// Check returns an error if the bucket's stored map must not be applied to the nodes, for
	// example because they have a newer one.
	//
	// A repair calls Check at its start, with nil for the copies. It calls it again in each round,
	// with the copies that the nodes have reported.
	Check(ctx context.Context, doc store.BucketDoc, copies map[string]workercmd.Copies) error
	UpdateChains(ctx context.Context, bucket string, epoch uint64, changes ...store.ChainChange) error
	UpdateClaimed(ctx context.Context, bucket string, epoch uint64, edit func(d *store.BucketDoc) error) (store.BucketDoc, error)
	// Changed arranges for the map to be sent to all nodes in the background. Publish sends the map
	// now, and returns when the sending has succeeded or failed.
	Changed(bucket string)
	Publish(ctx context.Context, bucket string)
	// PublishTo sends the map to one node, and waits for no other.
	PublishTo(ctx context.Context, bucket, node string) error
	// Gaps returns the stored record of a bucket's [insync.Tracker], or nil if there is none.
	// KeepGaps stores that record, or deletes it if the value is nil.
	Gaps(ctx context.Context, bucket string) ([]byte, error)
	KeepGaps(ctx context.Context, bucket string, value []byte) error
}

// Limits has the timeouts for the commands that a repair or failover sends to one node:
//   - Prepare applies to the commands that begin and end an epoch.
//   - Query applies to queries.
//   - Apply applies to a command that may change all the node's copies of a bucket.
type Limits struct{ Prepare, Query, Apply time.Duration }

// Repairer brings the copies of buckets back in line with their maps. It may be used for several
// buckets concurrently.
type Repairer struct {
	Env
	reservations
	// promotions has what is needed to correct the failover logs of the copies that this manager
	// has promoted: see [Promotions].
	promotions Promotions
	// promoting tracks the nodes that may still have replicas to promote in a failover. The
	// failovers of other buckets delay their less urgent work on those nodes: see
	// [phases.applyInOrder].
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

// Result is the outcome of repairing one bucket, or of failing nodes over in it.
type Result struct {
	// Epoch is the fencing number with which the repair or failover locked out earlier operations.
	// It is 0 if none was needed or obtained, for example because [Options].OnlyIfNeeded was set
	// and there was nothing to repair.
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
	// KeptChanges and DiscardedChanges describe the copies in Kept and in Discarded. For each copy,
	// they count the changes that only it has, and those that only its active has.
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

// run holds the state of one repair, failover or simulated failover of one bucket. Before it
// changes anything, it locks out earlier operations with [run.claim].
type run struct {
	*Repairer
	bucket string
	result Result

	// doc is the bucket's document. A run that has claimed the bucket applies its own changes of
	// chains to this copy too, so the map stays current.
	doc store.BucketDoc
	// token is sent with most commands that change a node. It carries the run's epoch, so that
	// workers can reject the commands of earlier runs. It is zero until [run.claim] has taken an
	// epoch.
	token workercmd.Token
	// ready lists the servers whose workers have accepted the run's epoch, so that no earlier
	// operation can change their copies any more. The repair only polls and changes these servers,
	// and treats the others as unresponsive.
	ready []string
	// unfenced lists, by vbucket, the nodes on which [run.prepare] couldn't stop the takeover of an
	// interrupted move. Those vbuckets are left unchanged.
	unfenced map[uint16][]string
	// lifted lists the nodes that [run.liftFences] has dealt with, and awaited those that
	// [run.awaitDeadCopies] needn't wait for again. stalled lists those whose disks it has waited
	// for until they made no more progress.
	lifted, awaited, stalled []string
	// unflushed lists the nodes whose actives must flush before the old actives can be deleted, as
	// of the last round: see [Decision].AwaitsFlush.
	unflushed []string
	// rollBack is the set of streams that may roll their replica back. A stream is first requested
	// without that permission. If the producer demands a rollback, the stream is added here, and is
	// retried after the copies have been compared again.
	rollBack map[vbmap.Stream]bool
	// unsaved lists the nodes whose diverged changes couldn't be saved to files: see
	// decision_unadmitted.go. Deleting the diverged copies would destroy those changes, so their
	// vbuckets are left unchanged.
	unsaved []string
	// forecast means that the run only asks what would happen if some running nodes were failed
	// over. It treats those nodes as unreachable, which makes copies look out of sync, so it must
	// record nothing in the bucket's [insync.Tracker].
	forecast bool
	// checking means that this is the dry run of a failover, which needs stricter proof that
	// replicas are in sync. A dry run ends no streams, so a node that seems to be down may still be
	// accepting and replicating writes.
	checking bool
	// reinstating means that the repair has already added a pass to put returning replicas back
	// into the replication topology. It adds at most one such pass.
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

// prepare announces the run's epoch to the workers on the given servers, so that no earlier
// operation can change their copies any more. If that fails on a server, the run changes neither
// that server nor the vbuckets that depend on it.
func (r *run) prepare(ctx context.Context, servers []string) {
	ready, failed := r.sendAll(ctx, r.Limits.Prepare, servers, "preparing", workercmd.Prepare{Epoch: r.token.Epoch})
	r.ready, r.unfenced = ready, map[uint16][]string{}
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		if takeovers, ok := errors.AsType[*dcp.UnfencedError](failed[node]); ok {
			for _, vb := range takeovers.VBs {
				r.unfenced[vb] = append(r.unfenced[vb], node)
			}
		}
	}
}

func (r *run) release(ctx context.Context) {
	_, _ = r.sendAll(ctx, r.Limits.Prepare, r.ready, "releasing", workercmd.Release{Token: r.token})
}

// commit stores the decisions. Call it before carrying out any of their actions.
//
// It makes two writes. The first updates the bucket's [insync.Tracker], for example about the
// copies that leave their chains. The second stores the new chains in the map. With that order, a
// crash in between never leaves the next manager with a new chain that the tracker knows nothing
// about.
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
				if action.State != mcbp.VBucketMissing || !d.Chain.Contains(action.Node) {
					continue
				}
				key := insync.Key{VB: d.VB, Node: action.Node}
				t.Deleting(key, answers[action.Node].Copies[d.VB].UUID)
				if slices.Contains(d.Stale, action.Node) {
					t.MayRollBack(key)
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
