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

// A handover prepares a node for a planned stop: the node moves its actives away, and is then
// failed over. That removes its copies from their chains, although they are intact. Had the node
// simply stopped, they would have stayed in the chains, and could have saved the data after a
// second fault, such as a crash of a new active.
//
// Three rules make up for that:
//   - Before the node leaves, the actives get a short time to persist every write that the node
//     has: see [failover.awaitDisks]. If the node has asked for permission to stop, it also has to
//     wait until all other copies have persisted those writes: see [Repairer.AwaitPersisted].
//   - If a vbucket's remaining copies vanish, it isn't recreated empty. It waits for the node to
//     return with its old copy: see [view.decideWithoutData].
//   - If an active loses writes that the node's old copy still has, that copy isn't discarded when
//     the node returns. It is kept for an operator to deal with: see [poll.discardable].

// handedOver returns the nodes that have left the bucket for a planned stop, and haven't been fully
// added back yet.
func (r *run) handedOver() []string {
	if r.HandedOver == nil {
		return nil
	}
	return r.HandedOver(r.bucket)
}

const (
	// diskTimeout is how long a failover waits for the actives to persist their data: see
	// [failover.awaitDisks]. It is short, because some durable writes hang during that wait. The
	// leaving nodes no longer replicate, but the actives still count on them for a majority.
	diskTimeout = 2 * time.Second
	// awaitedValidFor is how long after [Repairer.AwaitPersisted] a failover may rely on that wait.
	awaitedValidFor = 5 * time.Second
	// diskStallTimeout is how long [run.awaitCopies] keeps waiting without progress, that is,
	// without being done with any further vbucket.
	diskStallTimeout = time.Minute
)

var errDisksStalled = errors.New("no progress for a minute")

// awaitDisks keeps a planned stop from removing the only persisted copy of a write. For each
// vbucket with a copy on a leaving node, it waits until the active has persisted its current data.
//
// A busy engine needs longer than [diskTimeout] for that. But if [Repairer.AwaitPersisted] has just
// succeeded, all copies have the older writes on disk. For the writes since then, it is enough that
// a majority of the chain has them without the leaving nodes, because a crash of one node then
// loses none.
//
// Call awaitDisks after the streams into the leaving nodes have ended, so that those nodes can't
// receive any later changes.
func (f *failover) awaitDisks(ctx context.Context) {
	leaving := lists.Intersect(f.nodes, f.handedOver())
	concerns := func(c vbmap.Chain) bool {
		return slices.ContainsFunc(leaving, c.Contains) && slices.Contains(f.ready, c.Active())
	}
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	awaited := f.record(f.bucket).awaited.Load()
	hasOlderOnDisk := awaited != nil && slices.Equal(leaving, []string{awaited.leaving}) && f.now().Sub(awaited.at) < awaitedValidFor
	isSafe := func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) bool {
		return active.Persisted >= high || (hasOlderOnDisk && isOnMajority(high, active, replicas))
	}
	if _, err := f.awaitCopies(ctx, f.ready, concerns, ofActive(isSafe)); err != nil {
		// Go ahead although some actives may have unpersisted writes. If a crash loses those
		// writes, the manager notices when the leaving node returns, because its copies are always
		// compared with the actives.
		f.log("failover").Info("disks_not_awaited", "err", err)
	}
}

// isOnMajority reports whether an active and the given replicas have the changes up to a seqno on a
// majority of the active's topology.
func isOnMajority(seqno uint64, active workercmd.Copy, replicas []workercmd.Copy) bool {
	having := 1
	for _, c := range replicas {
		if c.UUID == active.UUID && c.Complete >= seqno {
			having++
		}
	}
	return len(active.Topology) == 1 && insync.Majority(having, len(active.Topology[0]))
}

// AwaitInherited waits until nodes that have moved their actives away can leave without endangering
// the durable writes that they accepted. It returns an error if the new actives don't persist those
// writes.
//
// Clients don't notice the wait, because the leaving nodes still replicate. AwaitInherited returns
// at once if a leaving node is known to be failing to write to its disk.
func (r *Repairer) AwaitInherited(ctx context.Context, doc store.BucketDoc, nodes []string) error {
	if slices.ContainsFunc(nodes, r.Workers.WritesFail) {
		return nil
	}
	run := r.begin(doc.Name)
	run.doc = doc
	var waits task.Group
	var uncommitted, notOnDisk error
	// Wait for pending durable writes to commit while the leaving nodes still count towards a
	// majority. A write from the previous active never times out, so it would otherwise keep
	// blocking its key.
	waits.Go(func() { uncommitted = run.awaitCommits(ctx, nodes) })
	// Also wait for the new actives to persist the durable writes, some of which may so far be only
	// on a leaving node's disk.
	waits.Go(func() { notOnDisk = run.awaitDurableOnDisk(ctx, nodes) })
	waits.Wait()
	if err := cmp.Or(notOnDisk, uncommitted); err != nil {
		run.log("failover").Warn("durable_writes_not_awaited", "nodes", nodes, "err", err)
	}
	// Let the nodes leave even if some durable writes are still uncommitted. A leaving node's bad
	// disk may be what holds them up.
	return notOnDisk
}

// AwaitPersisted waits until the copies of a bucket have persisted all writes that were
// acknowledged before the call. It ignores the copies on the given node, which is about to stop and
// must have no actives.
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
	if err == nil {
		r.record(doc.Name).awaited.Store(&awaitedDisks{leaving, r.now()})
	}
	return err
}

// awaitedDisks says for which leaving node [Repairer.AwaitPersisted] has succeeded, and when.
type awaitedDisks struct {
	leaving string
	at      time.Time
}

// A copyCheck returns the chain positions of the copies that [run.awaitCopies] still has to wait
// for, or nil if there are none. Position 0 is the active.
//
// Its arguments are the active's high seqno at the start of the wait, and the current state of the
// vbucket's copies.
type copyCheck func(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int)

func unpersisted(high uint64, active workercmd.Copy, replicas []workercmd.Copy) (behind []int) {
	for i, c := range append([]workercmd.Copy{active}, replicas...) {
		if c.Persisted < high {
			behind = append(behind, i)
		}
	}
	return behind
}

// ofActive turns a condition into a [copyCheck] that makes [run.awaitCopies] wait for the active
// until the condition is true.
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
	// One wait isn't enough. It only waits for the seqno that the active has when the wait begins.
	// But a replica only confirms a durable write once it has the write's whole snapshot, which may
	// end after that seqno. The second wait covers the rest of the snapshot.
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

// hasDurableOnDisk reports whether an active has persisted all its durable writes up to the given
// seqno.
func hasDurableOnDisk(high uint64, active workercmd.Copy, _ []workercmd.Copy) bool {
	// The prepared seqno stops at a write that waits for the active's disk. The replicas can still
	// confirm later writes, so the completed seqno may be higher.
	return active.Persisted >= min(high, max(active.HighPrepared, active.Completed))
}

// canCommit reports whether the durable writes up to the given seqno have reached all the disks
// that they need in order to be committed.
func canCommit(high uint64, active workercmd.Copy, replicas []workercmd.Copy) bool {
	isBehind := func(c workercmd.Copy) bool { return c.Persisted < high }
	// After a backfill, the active may seem to have a pending write that never completes. So don't
	// insist on completion if every replica has persisted the given seqno.
	return !isBehind(active) && (active.Completed >= min(high, active.HighPrepared) || !slices.ContainsFunc(replicas, isBehind))
}

// awaitCopies polls the given nodes until the [copyCheck] has nothing left to wait for. It only
// checks the vbuckets whose chains satisfy the given predicate.
//
// If the context ends, or the wait stops making progress, awaitCopies returns an error, and the
// nodes that it was still waiting for.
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

// oldCopiesOn returns the nodes that have left the bucket for a planned stop (a handover), and may
// still have their old copies. It returns nil if the bucket may be ephemeral, because a node loses
// such copies when it stops.
func (r *run) oldCopiesOn(ctx context.Context) []string {
	nodes := r.handedOver()
	if len(nodes) > 0 && r.MayBeEphemeral != nil && r.MayBeEphemeral(ctx, r.bucket) {
		return nil
	}
	return nodes
}

// recordFallback records a possible loss of data if a decision empties a vbucket's chain, because
// all of its current copies are gone. The vbucket then waits for the given nodes, which left
// earlier for a planned stop, and so lack the later writes.
func recordFallback(t *insync.Tracker, now time.Time, d Decision, before vbmap.Chain, nodes []string) {
	if copies := len(before.Members()); len(nodes) > 0 && len(d.Chain.Members()) == 0 && 0 < copies && copies < len(before) {
		t.Lose(cluster.PossibleLoss{Since: cluster.Unwatched, Found: now, Reason: "only the copies from before a handover were left"}, d.VB)
	}
}

// discardable returns a function that lists, for a vbucket, the nodes whose copies may be deleted
// even if they have data that the active lacks. Normally these are the nodes in [Options].Discard.
//
// If a vbucket may have lost writes, nodes that are back from a planned stop are spared. Their
// copies date from before the stop, and may still have those writes.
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
