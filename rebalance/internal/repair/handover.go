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

// In a handover, a node that is about to stop moves its actives away, and is then failed over. That
// takes working replicas out of their chains. If the node had simply stopped, its copies would have
// stayed in their chains, and could have made up for a second fault, such as a crash of the new
// active. Three rules make sure that a handover is no less safe:
//
//   - Before the node leaves, the new actives persist everything that it has: see
//     [failover.awaitDisks]. If the node has asked for permission to stop, it only gets it once all
//     other copies have persisted those writes: see [Repairer.AwaitPersisted].
//   - If the remaining copies of a vbucket vanish, the vbucket waits for the node's old copy: see
//     [view.decideWithoutData].
//   - If an active loses writes that the node still has, the node's return keeps that copy for an
//     operator, instead of discarding it: see [poll.discardable].

// handedOver returns the nodes that have left the bucket in a handover, and whose return is not
// complete.
func (r *run) handedOver() []string {
	if r.HandedOver == nil {
		return nil
	}
	return r.HandedOver(r.bucket)
}

const (
	// diskTimeout is the timeout of [failover.awaitDisks]. It is short, because durable writes may
	// hang during that wait.
	diskTimeout = 2 * time.Second
	// diskStallTimeout ends a wait for disks if not a single vbucket has become ready for that
	// long.
	diskStallTimeout = time.Minute
)

var errDisksStalled = errors.New("no progress for a minute")

// awaitDisks waits until the actives have persisted their changes, in the vbuckets that have a copy
// on a node that leaves in a handover. It must be called after the streams into the leaving nodes
// have ended, so that those nodes can have nothing newer.
func (f *failover) awaitDisks(ctx context.Context) {
	leaving := lists.Intersect(f.nodes, f.handedOver())
	concerns := func(c vbmap.Chain) bool {
		return slices.ContainsFunc(leaving, c.Contains) && slices.Contains(f.ready, c.Active())
	}
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	isPersisted := func(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool { return active.Persisted >= high }
	if _, err := f.awaitCopies(ctx, f.ready, concerns, ofActive(isPersisted)); err != nil {
		// The failover goes ahead all the same. When the node returns, its copies are compared with
		// the actives in any case.
		f.log("failover").Info("disks_not_awaited", "err", err)
	}
}

// AwaitInherited is called after the given nodes have handed their actives over, and before they
// leave. It waits until the durable writes that the new actives have inherited no longer depend on
// these nodes. That takes two things:
//
//   - The writes are on the new active's disk. Otherwise a write that only had to be persisted by
//     its active might be on no disk that stays.
//   - The writes are committed, in the chains that have no majority without these nodes. An
//     inherited write has no timeout, so its key would otherwise refuse reads and writes until the
//     chain has a majority again.
//
// The nodes still replicate meanwhile, so clients don't notice the wait. AwaitInherited only
// returns an error if the writes aren't on the new active's disk. A missing commit is no error,
// because the commit may be waiting for the disk of a leaving node, and that disk may be the very
// reason why the node is leaving. If one of the nodes is already known to fail to write,
// AwaitInherited doesn't wait at all.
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
// acknowledged before the call. It doesn't wait for the copies on the node in the argument leaving.
// That node must have no active.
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
	// Wait twice. A replica only confirms whole snapshots, and its last snapshot may end after the
	// seqno that the first wait aims for.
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
// high. The active's prepared seqno alone doesn't show where its durable writes end. That seqno
// stops at a write that is waiting for the active's disk, even if the replicas have confirmed later
// writes. So the seqno of the last completed write counts too.
func hasDurableOnDisk(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool {
	return active.Persisted >= min(high, max(active.HighPrepared, active.Completed))
}

// canCommit reports whether no durable write up to the seqno high is waiting for a disk. The active
// must have persisted that seqno. In addition, it must either have completed all its durable writes
// up to there, or all replicas must have persisted the seqno too.
//
// The replicas' disks are accepted as an alternative because a backfill also raises the prepared
// seqno. After a backfill, the active may therefore seem to have a pending durable write for ever.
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

// oldCopiesOn returns the nodes that may still have a copy from before their handover. There are
// none if the bucket may be ephemeral, because its copies don't survive the node's stop.
func (r *run) oldCopiesOn(ctx context.Context) []string {
	nodes := r.handedOver()
	if len(nodes) > 0 && r.MayBeEphemeral != nil && r.MayBeEphemeral(ctx, r.bucket) {
		return nil
	}
	return nodes
}

// recordFallback records a possible loss if a decision empties a chain in order to wait for the old
// copies on the given nodes: see [view.decideWithoutData]. Those copies lack everything that was
// written after the handover.
func recordFallback(t *insync.Tracker, now time.Time, d Decision, before vbmap.Chain, nodes []string) {
	if copies := len(before.Members()); len(nodes) > 0 && len(d.Chain.Members()) == 0 && 0 < copies && copies < len(before) {
		t.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Reason: "only the copies from before a handover were left"}, d.VB)
	}
}

// discardable returns a function that lists the nodes whose diverged copies of a vbucket may be
// deleted. Normally these are the nodes in [Options].Discard. But if the vbucket has a possible
// loss in its history, the nodes that return from a handover are spared, because their copies may
// have the lost writes.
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
