package repair

import (
	"context"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The janitor doesn't run during a rebalance or a maintenance window, and a run may wait a long time for a silent node. But proof that a
// replica keeps up expires within seconds. So the copies are also polled in every state, by something that changes no node.

// WatchInterval is how often [Repairer.Watch] must be called for each bucket. It is also how long a call waits for the nodes.
const WatchInterval = 2 * time.Second

// Watch polls the copies of a bucket, and records which replicas keep up. It may run at the same time as anything else.
func (r *Repairer) Watch(ctx context.Context, doc store.BucketDoc) error {
	record, version := r.gaps.record(doc.Name), r.gaps.version(doc.Name)
	run, asked := r.begin(doc.Name), r.now().UTC().Round(0)
	// A slow node delays the verdicts of the whole poll, so nodes without copies are left out.
	nodes := lists.Intersect(doc.Servers, lists.Union(doc.Map.Nodes(), doc.Target.Nodes()))
	answers := run.queryWithin(ctx, WatchInterval, nodes)
	latest, err := r.Maps.Get(ctx, doc.Name)
	if err != nil || latest.UUID != doc.UUID {
		return err
	}
	return r.withGaps(ctx, latest, func(g *Gaps) bool {
		g.lags.missed, g.lags.polled = lists.Exclude(nodes, lists.SortedKeys(answers)...), asked
		g.lags.listen(asked, answers)
		defer g.lags.remark(asked, answers)
		// If the gaps have changed meanwhile, the answers may be older than the reason for that.
		return record.version == version && g.watch(asked, doc.Map, latest.Map, answers)
	})
}

// watch judges the replicas of actives that serve clients. It leaves restarts to [Gaps.Observe], and skips vbuckets whose chains have changed
// since the nodes were queried.
func (g *Gaps) watch(now time.Time, chains, latest vbmap.Map, answers map[string]workercmd.Copies) (changed bool) {
	if !g.used {
		if !hasDocuments(answers) {
			return false
		}
		g.used, g.noted, changed = true, now, true
	}
	l, streamless, actives := &gapLook{last: g, now: now, answers: answers}, map[copyKey]bool{}, map[copyKey]watchedActive{}
	for i, chain := range chains {
		vb, source := uint16(i), chain.Active()
		if _, answered := answers[source]; !answered || !chain.Equal(latest[i]) {
			continue
		}
		active := l.watchActive(copyKey{vb, source})
		if actives[copyKey{vb, source}] = active; active.state != mcbp.VBucketActive {
			continue
		}
		for _, node := range chain.Replicas() {
			key, fed := copyKey{vb, node}, answers[node].Streams[vb] == source
			if !fed {
				streamless[key] = true
			}
			// A stream may be missing for a moment: a move replaces it, or its active has died just after answering.
			if fed || g.streamless[key] {
				changed = l.watchReplica(seenCopy{key, chain, true, fed}) || changed
			}
		}
	}
	g.streamless, g.actives = streamless, actives
	return changed
}

// watchedActive is what polls have shown about a copy that the map names as active. It only serves the status.
type watchedActive struct {
	// state is missing if the node refuses clients. shut is then the time of the poll.
	state mcbp.VBucketState
	shut  time.Time
	// prepared is the copy's prepared seqno when it was first seen active. That needn't belong to a durable write, but any higher one does.
	prepared uint64
	// stuck means that a durable write has waited for longer than [maxLag]. Replicas may have it all the same, if their confirmations are slow.
	stuck bool
}

func (l *gapLook) watchActive(key copyKey) watchedActive {
	is, was := l.answers[key.node].Copies[key.vb], l.last.actives[key]
	if !l.answers[key.node].Admits {
		return watchedActive{state: mcbp.VBucketMissing, shut: l.now}
	}
	if is.State != mcbp.VBucketActive || was.state != mcbp.VBucketActive {
		return watchedActive{state: is.State, prepared: is.HighPrepared}
	}
	was.stuck = is.Completed > 0 && slices.ContainsFunc(l.last.lags.marks[key.node], func(m mark) bool {
		return l.now.Sub(m.at) > maxLag && m.copies[key.vb].UUID == is.UUID && m.copies[key.vb].HighPrepared > max(was.prepared, is.Completed)
	})
	return was
}

// watchReplica opens or closes the gap of one replica.
func (l *gapLook) watchReplica(c seenCopy) (changed bool) {
	g, source := l.last, c.chain.Active()
	keepsUp := c.fed && !l.lagging(c)
	gap, had := g.of[c.copyKey]
	is, high := l.answers[c.node].Copies[c.vb], l.answers[source].Copies[c.vb].HighSeqno
	switch {
	case !had && keepsUp:
		return false
	case !had:
		g.of[c.copyKey] = Gap{Since: g.inSyncUntil(c.node)}
	case gap.Fenced && !counts(l.answers[source].Copies[c.vb].Topology, c.node): // only the janitor lifts a fence
	case keepsUp && l.answers[c.node].Admits && l.reached(c) && g.of.state(c.active()) == inSync:
		delete(g.of, c.copyKey)
		delete(g.goals, c.copyKey)
		if until := earlier(g.inSyncUntil(c.node), gap.Since); is.Persisted < is.Complete { // a crash would open the gap again
			g.progress[c.node] = progress{until: until, next: until}
		}
		return true
	}
	g.goals[c.copyKey] = high
	return !had
}
