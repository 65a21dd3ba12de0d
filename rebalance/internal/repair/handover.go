package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A node that hands over takes working replicas out of their chains. If it had simply stopped, they
// would have made up for a second fault, so these rules do that instead:
//
//   - The actives persist all that the node has before it leaves: [failover.awaitDisks]. A node
//     that asks for permission stays unless all other copies have done so:
//     [Repairer.AwaitPersisted].
//   - If the remaining copies vanish, the vbucket waits for the node's: [view.decideWithoutData].
//   - If the node still has more than an active that has lost writes, its return keeps that copy
//     for the operator: [poll.discardable].

// handedOver returns the nodes that have left the bucket in a handover, and whose return is not
// complete.
func (r *run) handedOver() []string {
	if r.HandedOver == nil {
		return nil
	}
	return r.HandedOver(r.bucket)
}

const (
	// diskTimeout is short, because durable writes may hang during that wait.
	diskTimeout = 2 * time.Second
	// diskStallTimeout is how long a wait for disks goes on while no vbucket finishes it.
	diskStallTimeout = time.Minute
)

var errDisksStalled = errors.New("no progress for a minute")

// awaitDisks must be called after the streams into the leaving nodes have ended.
func (f *failover) awaitDisks(ctx context.Context) {
	leaving := lists.Intersect(f.nodes, f.handedOver())
	concerns := func(c vbmap.Chain) bool {
		return slices.ContainsFunc(leaving, c.Contains) && slices.Contains(f.ready, c.Active())
	}
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	isPersisted := func(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool { return active.Persisted >= high }
	if _, err := f.awaitCopies(ctx, f.ready, concerns, ofActive(isPersisted)); err != nil { // the return compares the copies in any case
		f.log("failover").Info("disks_not_awaited", "err", err)
	}
}

// AwaitInherited waits until the durable writes that new actives have inherited from nodes no
// longer depend on these nodes:
//
//   - They are on the new active's disk. A write that only had to be persisted by its active may
//     otherwise be on no disk that stays.
//   - They are committed, in the chains that have no majority without these nodes. Such writes have
//     no timeout, so their keys would refuse reads and writes until the chain has a majority again.
//
// The nodes still replicate meanwhile, so clients don't notice the wait. Only the first condition
// can make it fail, because the nodes may be leaving for the very disk that a commit waits for.
func (r *Repairer) AwaitInherited(ctx context.Context, doc store.BucketDoc, nodes []string) error {
	if slices.ContainsFunc(nodes, r.Workers.WritesFail) {
		return nil
	}
	run := r.begin(doc.Name)
	run.doc = doc
	var waits task.Group
	var uncommitted, notOnDisk error
	waits.Go(func() { uncommitted = run.awaitCommits(ctx, nodes) })
	waits.Go(func() { notOnDisk = run.awaitDurableOnDisk(ctx, nodes) })
	waits.Wait()
	if err := cmp.Or(notOnDisk, uncommitted); err != nil {
		run.log("failover").Warn("durable_writes_not_awaited", "nodes", nodes, "err", err)
	}
	return notOnDisk
}

// AwaitPersisted waits until all copies of a bucket, except those on leaving, have persisted all
// writes that were acknowledged before the call. leaving must have no active.
func (r *Repairer) AwaitPersisted(ctx context.Context, doc store.BucketDoc, leaving string) error {
	run := r.begin(doc.Name)
	run.doc = doc
	run.doc.Map = make(vbmap.Map, len(doc.Map))
	for vb, chain := range doc.Map {
		run.doc.Map[vb] = lists.Exclude(chain.Members(), leaving)
	}
	hasCopies := func(c vbmap.Chain) bool { return len(c) > 0 }
	behind, err := run.awaitCopies(ctx, run.doc.Map.Nodes(), hasCopies, unpersisted)
	if len(behind) > 0 {
		return fmt.Errorf("in %q, writes have not reached the disk of %s: %w", doc.Name, advice.And(behind), err)
	}
	return err
}

// A copyCheck returns the positions in a chain of the copies that a wait for high is waiting for.
type copyCheck func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int)

func unpersisted(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int) {
	for i, c := range append([]workercmd.Copy{active}, replicas...) {
		if c.Persisted < high {
			behind = append(behind, i)
		}
	}
	return behind
}

// ofActive turns a condition into a check that blames the active.
func ofActive(isDone func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) bool) copyCheck {
	return func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) []int {
		if isDone(high, active, replicas) {
			return nil
		}
		return []int{0}
	}
}

func (r *run) awaitCommits(ctx context.Context, leaving []string) error {
	losesMajority := func(c vbmap.Chain) bool {
		return insync.Durable(c) && !insync.Majority(len(lists.Exclude(c, leaving...)), len(c)) && !slices.Contains(leaving, c.Active())
	}
	// A replica only confirms whole snapshots, and the last may end after the first round's seqno.
	for range 2 {
		if _, err := r.awaitCopies(ctx, r.doc.Map.Nodes(), losesMajority, ofActive(canCommit)); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) awaitDurableOnDisk(ctx context.Context, leaving []string) error {
	isLeft := func(c vbmap.Chain) bool {
		return slices.ContainsFunc(leaving, c.Contains) && !slices.Contains(leaving, c.Active())
	}
	slow, err := r.awaitCopies(ctx, lists.Exclude(r.doc.Map.Nodes(), leaving...), isLeft, ofActive(hasDurableOnDisk))
	if len(slow) == 0 {
		return err
	}
	return fmt.Errorf("in %q, durable writes have not reached the disk of %s: %w", r.bucket, advice.And(slow), err)
}

// hasDurableOnDisk reports whether the active has persisted its durable writes up to a seqno. Its
// prepared seqno stops at a write that waits for its disk, even if others have confirmed more.
func hasDurableOnDisk(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool {
	return active.Persisted >= min(high, max(active.HighPrepared, active.Completed))
}

// canCommit reports whether no durable write up to a seqno is waiting for a disk. The active's
// seqnos can't always show that, because a backfill raises the prepared seqno too.
func canCommit(high uint64, active workercmd.Copy, replicas []workercmd.Copy) bool {
	isBehind := func(c workercmd.Copy) bool { return c.Persisted < high }
	return !isBehind(active) && (active.Completed >= min(high, active.HighPrepared) || !slices.ContainsFunc(replicas, isBehind))
}

// awaitCopies polls nodes until check has found no copy behind, for each vbucket whose chain is
// concerned. high is the active's seqno in the first poll. If time runs out, it also returns the
// nodes that are known to be behind.
func (r *run) awaitCopies(
	ctx context.Context, nodes []string, concerns func(vbmap.Chain) bool, check copyCheck,
) (behind []string, err error) {
	var pending []uint16
	for vb, chain := range r.doc.Map {
		if concerns(chain) {
			pending = append(pending, uint16(vb))
		}
	}
	var first map[string]workercmd.Copies
	progressed := time.Now()
	for delay := time.Duration(0); len(pending) > 0; delay = min(2*delay+10*time.Millisecond, 250*time.Millisecond) {
		timing.Sleep(ctx, delay)
		answers, failed := r.query(ctx, nodes)
		switch {
		case ctx.Err() != nil && first != nil:
			return behind, context.Cause(ctx)
		case len(failed) > 0:
			return nil, engineconn.NodesError("query", failed)
		case first == nil:
			first = answers
		}
		before := len(pending)
		behind = nil
		pending = slices.DeleteFunc(pending, func(vb uint16) bool {
			chain := r.doc.Map[vb]
			var replicas []workercmd.Copy
			for _, node := range chain.Replicas() {
				replicas = append(replicas, answers[node].Copies[vb])
			}
			waitsFor := check(first[chain.Active()].Copies[vb].HighSeqno, answers[chain.Active()].Copies[vb], replicas)
			for _, i := range waitsFor {
				if !slices.Contains(behind, chain[i]) {
					behind = append(behind, chain[i])
				}
			}
			return waitsFor == nil
		})
		if len(pending) < before {
			progressed = time.Now()
		} else if time.Since(progressed) >= diskStallTimeout {
			return behind, errDisksStalled
		}
	}
	return nil, nil
}

// oldCopiesOn returns the nodes that may have a copy from before their handover.
func (r *run) oldCopiesOn(ctx context.Context) []string {
	nodes := r.handedOver()
	if len(nodes) > 0 && r.MayBeEphemeral != nil && r.MayBeEphemeral(ctx, r.bucket) {
		return nil
	}
	return nodes
}

// recordFallback records a loss if a vbucket has only the old copies on nodes left.
func recordFallback(t *insync.Tracker, now time.Time, d Decision, before vbmap.Chain, nodes []string) {
	if copies := len(before.Members()); len(nodes) > 0 && len(d.Chain.Members()) == 0 && 0 < copies && copies < len(before) {
		t.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Reason: "only the copies from before a handover were left"}, d.VB)
	}
}

// discardable returns, by vbucket, the nodes whose diverged copies may be deleted.
func (p *poll) discardable() func(vb uint16) []string {
	spared, hasLoss := lists.Intersect(p.options.Discard, p.handedOver()), map[uint16]bool{}
	if len(spared) > 0 {
		for _, loss := range p.known.Safety(p.now(), p.doc.Map, func(string) bool { return false }).Losses {
			for _, vb := range loss.VBuckets {
				hasLoss[vb] = true
			}
		}
	}
	return func(vb uint16) []string {
		if hasLoss[vb] {
			return lists.Exclude(p.options.Discard, spared...)
		}
		return p.options.Discard
	}
}
