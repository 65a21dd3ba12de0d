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

// In a handover, a node that is about to stop moves its actives away, and is then failed over. The
// failover takes the node's copies out of their chains, although they are intact. That has a risk.
// If the node had simply stopped, its copies would have stayed in their chains, and could have made
// up for a second fault, such as a crash of the new active.
//
// Three rules make sure that a handover is no less safe than a simple stop:
//
//   - Before the node leaves, the new actives persist every write that the node has: see
//     [failover.awaitDisks]. If the node has asked for permission to stop, it only gets that
//     permission once all other copies have persisted those writes too: see
//     [Repairer.AwaitPersisted].
//   - If the remaining copies of a vbucket vanish, the vbucket isn't recreated empty, but waits for
//     the node to return with its old copy: see [view.decideWithoutData].
//   - If an active loses writes that the node's old copy still has, that copy isn't discarded when
//     the node returns. It is kept for an operator: see [poll.discardable].

// handedOver returns the nodes that have left the bucket in a handover, and whose return is not
// complete.
func (r *run) handedOver() []string {
	if r.HandedOver == nil {
		return nil
	}
	return r.HandedOver(r.bucket)
}

const (
	// diskTimeout is the timeout of [failover.awaitDisks]. It is short, because the leaving nodes
	// have lost their streams by then, but are still in the topologies. Durable writes that need
	// those nodes hang until the failover continues.
	diskTimeout = 2 * time.Second
	// diskStallTimeout ends a wait for disks if not a single vbucket has become ready for that
	// long.
	diskStallTimeout = time.Minute
)

var errDisksStalled = errors.New("no progress for a minute")

// awaitDisks makes sure that a node that leaves in a handover has no write that isn't on an
// active's disk. For each vbucket with a copy on such a node, it waits until the active has
// persisted the changes that it has now.
//
// It must be called after the streams into the leaving nodes have ended, so that those nodes
// receive no later changes.
func (f *failover) awaitDisks(ctx context.Context) {
	leaving := lists.Intersect(f.nodes, f.handedOver())
	concerns := func(c vbmap.Chain) bool {
		return slices.ContainsFunc(leaving, c.Contains) && slices.Contains(f.ready, c.Active())
	}
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	isPersisted := func(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool { return active.Persisted >= high }
	if _, err := f.awaitCopies(ctx, f.ready, concerns, ofActive(isPersisted)); err != nil {
		// Go ahead with the failover even though the wait has failed. If an active then loses
		// writes, that is noticed when the leaving node returns, because its copies are always
		// compared with the actives.
		f.log("failover").Info("disks_not_awaited", "err", err)
	}
}

// AwaitInherited is called after the given nodes have handed their actives over, and before they
// leave. The new actives have inherited durable writes from them. AwaitInherited waits until those
// writes no longer depend on the leaving nodes, which takes two things:
//
//   - The writes are on the new active's disk. One durability level only requires the active to
//     persist a write, so such a write might otherwise be on no disk but the leaving node's.
//   - The writes are committed, if the chain has no majority without the leaving nodes. An
//     inherited write never times out, so its key would otherwise refuse reads and writes until the
//     chain has a majority again.
//
// The leaving nodes still replicate meanwhile, so clients don't notice the wait.
//
// AwaitInherited only returns an error if the first condition isn't met. A missing commit is no
// error, because the commit may be waiting for the disk of a leaving node, and that disk may be the
// very reason why the node is leaving. If one of the nodes is already known to fail to write to its
// disk, AwaitInherited doesn't wait at all.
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

// AwaitPersisted waits until the copies of a bucket have persisted all writes that were
// acknowledged before the call. The argument leaving names a node that is about to stop, and whose
// copies are not waited for. That node must not be the active of any vbucket.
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

// A copyCheck is the condition that [run.awaitCopies] waits for in one vbucket. The argument high
// is the seqno that the active had when the wait began. The result lists the copies that are still
// behind, by their positions in the chain, so 0 is the active. It is nil once the condition is met.
type copyCheck func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int)

func unpersisted(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int) {
	for i, c := range append([]workercmd.Copy{active}, replicas...) {
		if c.Persisted < high {
			behind = append(behind, i)
		}
	}
	return behind
}

// ofActive turns a condition into a [copyCheck] that names the active as being behind for as long
// as the condition isn't met.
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
	// Wait twice. Each wait aims for the seqno that the active has when that wait begins. But a
	// replica only confirms a durable write once it has the whole snapshot with that write, and
	// that snapshot may end after the first wait's seqno. The second wait covers the rest of the
	// snapshot.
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

// hasDurableOnDisk reports whether an active has persisted all its durable writes up to the seqno
// in the argument high.
//
// The last durable write is taken to be at the higher of the active's prepared and completed
// seqnos. The prepared seqno alone could be too low. It doesn't advance past a write that is
// waiting for the active's disk, even if the replicas have confirmed later writes.
func hasDurableOnDisk(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool {
	return active.Persisted >= min(high, max(active.HighPrepared, active.Completed))
}

// canCommit reports whether no durable write up to the seqno in the argument high is still waiting
// for a disk. The active must have persisted that seqno, and one of these must be true:
//
//   - The active has completed all its durable writes up to that seqno.
//   - All replicas have persisted that seqno too.
//
// The first test alone could fail for ever. It compares the active's completed seqno with its
// prepared seqno, but a backfill also raises the prepared seqno. So an active that was built by a
// backfill may seem to have a pending durable write when it has none.
func canCommit(high uint64, active workercmd.Copy, replicas []workercmd.Copy) bool {
	isBehind := func(c workercmd.Copy) bool { return c.Persisted < high }
	return !isBehind(active) && (active.Completed >= min(high, active.HighPrepared) || !slices.ContainsFunc(replicas, isBehind))
}

// awaitCopies polls the given nodes until a check has passed for all selected vbuckets. The
// function in the argument concerns selects the vbuckets by their chains. The check is given the
// seqno that the vbucket's active had in the first poll.
//
// If the context ends, or the wait stalls, awaitCopies returns an error, together with the nodes
// that are known to be behind.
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

// oldCopiesOn returns the nodes that have left the bucket in a handover, and may still have the
// copies that they had then. It returns nil if the bucket is or may be ephemeral, because the
// copies of such a bucket are lost when their node stops.
func (r *run) oldCopiesOn(ctx context.Context) []string {
	nodes := r.handedOver()
	if len(nodes) > 0 && r.MayBeEphemeral != nil && r.MayBeEphemeral(ctx, r.bucket) {
		return nil
	}
	return nodes
}

// recordFallback records a possible loss if the decision d gives up a vbucket's chain, in order to
// wait for an old copy: see [view.decideWithoutData]. The argument nodes lists the nodes that have
// left in a handover, and may have such a copy. Their copies lack everything that was written after
// the handover. The argument before is the vbucket's chain before the decision.
func recordFallback(t *insync.Tracker, now time.Time, d Decision, before vbmap.Chain, nodes []string) {
	if copies := len(before.Members()); len(nodes) > 0 && len(d.Chain.Members()) == 0 && 0 < copies && copies < len(before) {
		t.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Reason: "only the copies from before a handover were left"}, d.VB)
	}
}

// discardable returns a function that lists, for a vbucket, the nodes whose copies may be deleted
// even if they have data that the active lacks. Normally these are the nodes in [Options].Discard.
//
// The exception is a vbucket for which the tracker has recorded a possible loss of writes. Nodes
// that return from a handover are then left off the list, because their copies may still have the
// lost writes.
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
