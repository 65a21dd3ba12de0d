package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Options are for one run.
type Options struct {
	// OnlyIfNeeded takes no epoch and writes nothing if there is nothing to repair.
	OnlyIfNeeded bool
	// Discard lists nodes whose copies may be deleted even if they have data that the active lacks. That data is saved first.
	Discard []string
	// MustSave keeps these copies even if saving is not set up for their node.
	MustSave bool
	// ConnectTimeout is as in [workercmd.OpenStreams].
	ConnectTimeout time.Duration
}

// maxRounds is how often a run may decide. Two rounds are normal: a second active must be demoted first, or a new one promoted
// first.
const maxRounds = 4

var errNotSettled = errors.New("the vbuckets are still changing after several rounds of repair")

// Bucket repairs a bucket. It does nothing if the bucket is gone or still being created.
func (r *Repairer) Bucket(ctx context.Context, bucket string, o Options) Result {
	run := r.begin(bucket)
	run.mustSave, run.connectTimeout = o.MustSave, o.ConnectTimeout
	if err := run.repair(ctx, o); err != nil {
		run.failed(err)
	}
	return run.result
}

func (r *run) repair(ctx context.Context, o Options) (err error) {
	r.doc, err = r.Maps.Get(ctx, r.bucket)
	if errors.Is(err, store.ErrNotFound) || err == nil && r.doc.Map == nil {
		return nil
	}
	if err == nil {
		err = r.Maps.Check(ctx, r.doc, nil)
	}
	if err != nil || o.OnlyIfNeeded && r.allWell(ctx) {
		return err
	}
	if err := r.claim(ctx, "janitor"); err != nil {
		return err
	}
	_ = r.start(ctx, r.doc.Servers)
	r.createAgain(ctx)
	r.prepare(ctx, r.doc.Servers)
	again := true
	for round := 0; again && round < maxRounds; round++ {
		again = r.round(ctx, o.Discard, round == 0)
	}
	if again {
		r.failed(errNotSettled)
	}
	if len(r.result.Discarded) > 0 {
		r.log("janitor").Warn("copies_discarded", "copies", r.result.Discarded, "changes", r.result.DiscardedChanges.String())
	}
	r.dropMarks(ctx, o.Discard)
	r.end(ctx)
	return nil
}

// allWell reports whether there is nothing to do. It records gaps only if all copies match the map: otherwise they may be other
// nodes' copies, which only the first round detects.
func (r *run) allWell(ctx context.Context) bool {
	asked := r.now()
	answers, failed := r.query(ctx, r.doc.Servers)
	if len(failed) > 0 || r.doc.Target != nil {
		return false
	}
	for node, answer := range answers {
		if !answer.Admits {
			return false
		}
		for vb := range answer.Copies {
			if int(vb) < len(r.doc.Map) && !r.doc.Map[vb].Contains(node) {
				return false
			}
		}
	}
	if len(Differences(r.doc.Map, answers, nil)) > 0 {
		return false
	}
	gaps, err := r.observe(ctx, asked, answers)
	for vb, chain := range r.doc.Map {
		if _, incomplete := gaps[copyKey{uint16(vb), chain.Active()}]; incomplete { // a possible loss has to be reported
			return false
		}
		topology := answers[chain.Active()].Copies[uint16(vb)].Topology
		if len(topology) > 0 && !all(chain.Replicas(), func(node string) bool { return counts(topology, node) }) { // a fence has to be lifted
			return false
		}
	}
	return err == nil
}

// createAgain creates the bucket on servers that answer but don't have it, because they came back with an empty disk. After that,
// their copies are handled like any other missing copy.
func (r *run) createAgain(ctx context.Context) {
	_, failed := r.query(ctx, r.doc.Servers)
	var bare []string
	for _, node := range slices.Sorted(maps.Keys(failed)) {
		if engineconn.WithoutBucket(failed[node]) {
			bare = append(bare, node)
		}
	}
	if len(bare) == 0 {
		return
	}
	r.log("janitor").Warn("bucket_created_again", "nodes", bare)
	_, _ = each(r, bare, "creating the bucket again", func(node string) (struct{}, error) {
		return struct{}{}, r.Workers.Create(ctx, r.bucket, node)
	})
}

// round queries the nodes, decides and repairs once. It reports whether another round could do more.
func (r *run) round(ctx context.Context, discard []string, first bool) (again bool) {
	l := r.look(ctx, r.ready)
	if err := r.Maps.Check(ctx, r.doc, l.answers); err != nil {
		r.failed(err)
		return false
	}
	var err error
	if l.gaps, err = r.observe(ctx, l.asked, l.answers); err != nil {
		r.failed(err)
		return false
	}
	if saved, err := l.saveDiscarded(ctx, discard); saved || err != nil {
		if err != nil {
			r.failed(err)
		}
		return saved
	}
	clear(r.result.Held)
	clear(r.result.Kept)
	r.result.KeptChanges = nil
	decisions := make([]Decision, len(r.doc.Map))
	for i := range decisions {
		d := l.decide(ctx, uint16(i), discard)
		if d.Hold != nil {
			r.result.Held[d.VB] = d.Hold
		}
		if len(d.Kept) > 0 {
			r.result.Kept[d.VB] = d.Kept
			r.result.KeptChanges = append(r.result.KeptChanges, l.divergence(d, d.Kept)...)
		}
		if len(d.Discarded) > 0 && r.result.Discarded[d.VB] == nil {
			r.result.Discarded[d.VB] = d.Discarded
			r.result.DiscardedChanges = append(r.result.DiscardedChanges, l.divergence(d, d.Discarded)...)
		}
		again = again || d.Again
		decisions[i] = d
	}
	if err := r.commit(ctx, decisions, l.answers); err != nil {
		r.failed(err)
		return false
	}
	p := l.phases(decisions)
	p.closeStreams(ctx)
	p.setStates(ctx)
	p.admit(ctx) // clients need not wait for the streams
	p.fence(ctx)
	if first && again && len(p.broken) == 0 { // clients wait for the next round, and a link that hangs would delay it
		return true
	}
	problems := len(r.result.Problems)
	refused := p.openStreams(ctx)
	again = again || p.liftsFence() && len(r.result.Problems) == problems && !r.lifted
	r.lifted = r.lifted || p.liftsFence() && !refused
	return refused || again && len(p.broken) == 0 // refused streams involve no broken node
}

func (l *look) decide(ctx context.Context, vb uint16, discard []string) Decision {
	for {
		c := l.caseOf(vb)
		c.Discard = discard
		if d := Decide(c); !l.readMore(ctx, vb, d.Hold) {
			return d
		}
	}
}

// divergence compares the copies on some nodes with the active.
func (l *look) divergence(d Decision, nodes []string) (all cluster.Divergence) {
	copies := l.caseOf(d.VB).Copies
	active := copies[d.Chain.Active()]
	for _, node := range nodes {
		shared := fork(active, copies[node])
		all = append(all, cluster.DivergedCopy{VB: d.VB, Node: node, Changes: copies[node].content() - shared, Missing: active.content() - shared})
	}
	return all
}

// end releases the bucket. If nothing is left to repair, the target of the last rebalance no longer matters and is cleared.
func (r *run) end(ctx context.Context) {
	r.watchCopiesCatchUp(ctx)
	r.release(ctx)
	if r.doc.Target != nil && len(r.result.Problems) == 0 && len(r.result.Held) == 0 {
		_, err := r.Maps.UpdateClaimed(ctx, r.bucket, r.token.Epoch, func(d *store.BucketDoc) error {
			d.Target = vbmap.Map(nil)
			return nil
		})
		if err != nil {
			r.failed(err)
		}
	}
	r.Maps.Changed(r.bucket)
}

// looksToCatchUp is how many looks it takes to see that a copy has caught up while clients write: one look sets a goal, and the
// next one checks whether the copy has reached it.
const looksToCatchUp = 3

// watchCopiesCatchUp looks again at copies that had to catch up. Most do so at once, but a failover would be refused until a look
// has confirmed it. It also looks if there are new actives: if an engine were stopped before that, it would seem to have been
// killed. And it looks if clients have been let in, because from then on a replica without a stream falls behind.
func (r *run) watchCopiesCatchUp(ctx context.Context) {
	for look := range looksToCatchUp {
		again := look == 0 && (r.result.States > 0 || r.admitted)
		if err := r.withGaps(ctx, r.doc, func(g *Gaps) bool { again = again || len(g.of)+len(g.inherited) > 0; return false }); err != nil || !again {
			return
		}
		asked := r.now()
		answers, _ := r.query(ctx, r.ready)
		if _, err := r.observe(ctx, asked, answers); err != nil {
			return
		}
	}
}
