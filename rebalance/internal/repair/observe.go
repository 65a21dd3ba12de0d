package repair

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file polls the nodes for the [insync.Tracker], which records which copies are in sync.
// Besides the nodes' answers, it tells the tracker when unresponsive nodes were last heard from,
// and how old the data files of restarted nodes are.

// Watch polls the copies of a bucket, and records which replicas keep up. It must be called every
// [insync.WatchInterval], and waits no longer than that for the nodes' answers. It may run at the
// same time as a repair, a failover or a rebalance.
func (r *Repairer) Watch(ctx context.Context, doc store.BucketDoc) error {
	var version uint64
	if err := r.withRecord(ctx, doc, func(record *record) error { version = record.version; return nil }); err != nil {
		return err
	}
	record := r.record(doc.Name)
	// A slow node delays the whole poll, so skip nodes without copies.
	nodes, asked := lists.Intersect(doc.Servers, lists.Union(doc.Map.Nodes(), doc.Target.Nodes())), r.now()
	answers := r.begin(doc.Name).queryWithin(ctx, insync.WatchInterval, nodes)
	if r.Polled != nil {
		r.Polled(ctx, doc.Name, answers, asked)
	}
	in := insync.Poll{At: asked, Map: doc.Map, Answers: answers}
	sources, purged := r.readSources(ctx, doc.Name, in)
	latest, err := r.Maps.Get(ctx, doc.Name)
	if err != nil || latest.UUID != doc.UUID {
		return err
	}
	return r.track(ctx, latest, func(t *insync.Tracker) {
		t.Purged(sources, purged)
		t.Watch(in, nodes, latest.Map, record.version != version)
	})
}

// update calls f to change the bucket's [insync.Tracker], and stores the changes, like
// [Repairer.track]. It then refreshes r.known, the run's snapshot of that tracker.
//
// If [run].forecast is set, f changes the snapshot alone, and nothing is stored.
func (r *run) update(ctx context.Context, f func(*insync.Tracker)) error {
	switch {
	case !r.forecast:
		return r.track(ctx, r.doc, func(t *insync.Tracker) { f(t); r.known = t.Clone() })
	case r.known == nil:
		return r.peek(ctx, r.doc, func(t *insync.Tracker) { r.known = t.Clone(); f(r.known) })
	}
	f(r.known)
	return nil
}

// observe passes the answers of a poll to the tracker, along with the times at which unresponsive
// or restarted nodes were last heard from.
func (r *run) observe(ctx context.Context, asked time.Time, answers map[string]workercmd.Copies) (err error) {
	in := insync.Poll{At: asked, Map: r.doc.Map, Target: r.doc.Target, Answers: answers, Successors: map[uint16]string{}}
	for vb := range r.doc.Target {
		if node := insync.SoleSuccessor(r.doc, uint16(vb)); node != vbmap.Undefined {
			in.Successors[uint16(vb)] = node
		}
	}
	if in.Newest, err = r.ageOfFiles(ctx, in.Answers); err != nil {
		return err
	}
	sources, purged := r.readSources(ctx, r.bucket, in)
	return r.update(ctx, func(t *insync.Tracker) {
		t.Purged(sources, purged)
		for _, node := range r.doc.Servers {
			switch answer, answered := answers[node]; {
			case answer.Admits:
			case answered:
				// The node answers but has client traffic disabled, so it has restarted. It may
				// have served clients for a long time between the last poll and the restart. Tell
				// the tracker when it was last heard from before it went down.
				t.LastHeard(node, r.Workers.Interrupted(node))
			case !r.Workers.Heard(node):
				t.LastHeard(node, r.Workers.LastHeard(node))
			default:
				in.Heard = append(in.Heard, node)
				if r.checking {
					t.LastHeard(node, r.Workers.LastHeard(node))
					t.MayServe(node, asked)
				}
			}
		}
		t.Observe(in)
		r.result.CatchingUp = t.CatchingUp()
	})
}

// ageOfFiles helps to detect nodes that were restarted with older data files. It asks
// [insync.Tracker.Suspects] which nodes may be affected, and returns the time of the newest change
// in each one's files. The result goes into [insync.Poll].Newest.
func (r *run) ageOfFiles(ctx context.Context, answers map[string]workercmd.Copies) (map[string]time.Time, error) {
	var aged []string
	var branches map[string]insync.Branch
	if err := r.peek(ctx, r.doc, func(t *insync.Tracker) { aged, branches = t.Suspects(answers) }); err != nil {
		return nil, err
	}
	continues, _ := engineconn.Each(slices.Sorted(maps.Keys(branches)), func(node string) (bool, error) {
		history, err := ask[workercmd.History](ctx, r, node, workercmd.ReadHistory{VB: branches[node].VB})
		return slices.ContainsFunc(history.Entries, func(e kv.FailoverEntry) bool { return e.UUID == branches[node].UUID }), err
	})
	newest, failed := engineconn.Each(aged, func(node string) (time.Time, error) { return r.Workers.Newest(ctx, r.bucket, node) })
	for node := range branches {
		if !continues[node] {
			newest[node] = time.Time{}
		}
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx) // the next poll has to ask again
	}
	if len(failed) > 0 {
		r.log("janitor").Warn("age_of_copies_unknown", "err", failed)
	}
	return newest, nil
}

// confirmDelays are the delays before the polls of [run.confirm]. While clients write, it takes two
// polls to see that a replica has caught up: one reads the active's seqno, and the next finds that
// the replica has reached it.
var confirmDelays = []time.Duration{0, 0, 0, 20 * time.Millisecond, 200 * time.Millisecond}

// confirm polls the given nodes after a repair or failover, so that the [insync.Tracker] learns
// which copies are now in sync. Without that knowledge, the next failover may be refused.
//
// If changed is true, confirm polls at least once. It makes only a few polls (see [confirmDelays]),
// and leaves the rest to the janitor's next run.
func (r *run) confirm(ctx context.Context, nodes []string, timeout time.Duration, changed bool) {
	var answers map[string]workercmd.Copies
	err := r.update(ctx, func(*insync.Tracker) {}) // refreshes r.known, which is from before the change
	for _, delay := range confirmDelays {
		// The first polls have no delay, and go on while the tracker is waiting for anything. The
		// delayed ones are only made while [insync.Tracker.Proving] expects them to help.
		if err != nil || (delay == 0 && !changed && !r.known.Unsettled()) || (delay > 0 && !r.known.Proving(r.doc.Map, answers)) {
			break
		}
		if !timing.Sleep(ctx, delay) {
			return
		}
		asked := r.now()
		answers = r.queryWithin(ctx, timeout, nodes)
		_ = r.recheck(ctx, answers) // the next run reports nodes that don't answer
		nodes = slices.Sorted(maps.Keys(answers))
		changed = false
		err = r.observe(ctx, asked, answers)
	}
	if err != nil && ctx.Err() == nil { // the change itself has succeeded
		r.log("janitor").Warn("copies_not_watched", "err", err)
	}
}
