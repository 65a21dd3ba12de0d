package repair

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A look is one query of all nodes for their copies.
//
// A copy is in sync if it has every acknowledged change. The copy itself can't tell: one that was away looks like any other, and
// if all remaining copies have missed something, comparing them shows nothing. So gaps are recorded while some copy still has
// everything, and kept in the store for the next manager.

// Gap says that a copy may lack acknowledged changes.
type Gap struct {
	// Since is when the first of these changes may have been made. It is zero if no manager was watching then.
	Since time.Time
	// Forgot means that the copy may even lack durable writes that it had confirmed itself: its engine was killed or given older
	// files, or the copy is new.
	Forgot bool
	// Fenced means that the copy can confirm no durable write, and that the copies without a gap have every write that it has confirmed
	// before. A failover need not wait for it, and may drop whatever else it has.
	Fenced bool
}

// Gaps are the gaps of a bucket's copies. A copy without a gap is in sync.
type Gaps struct {
	of copyGaps
	// used means that clients may have written to the bucket. Until then it is being set up, and a missing copy has lost nothing.
	used bool
	// unknown means that the gaps were lost, and the copies have not been looked at since.
	unknown   bool
	inherited inheritances
	// Losses are changes that may be missing from all copies, oldest first.
	Losses []cluster.PossibleLoss

	// epoch is the last epoch of the bucket for which the fences are known to hold.
	epoch uint64
	// noted is when the gaps were last stored.
	noted time.Time
	// traces has what each node had at the last look.
	traces map[string]trace

	// progress is how far each node's copies are complete on disk. Its until times and silent are stored; the other fields below are not.
	progress map[string]progress
	// shut has the nodes that refused clients when they last answered, because they had been restarted.
	shut map[string]bool
	// answers has the last answer of each node that let clients in.
	answers map[string]workercmd.Copies
	// silent are the nodes that did not answer at the last look, and were not heard by others either.
	silent map[string]bool
	// goals has, for each copy with a gap, the seqno that its active had at the last look.
	goals map[copyKey]uint64
	// unanswered is when each node that does not answer first failed to.
	unanswered map[string]time.Time
	pending    map[copyKey]pendingFence
	// streamless are the replicas that had no stream when they were last watched.
	streamless map[copyKey]bool
	// actives are the copies that the map named as active when they were last watched.
	actives map[copyKey]watchedActive
	// confirmed is the most that each node can have confirmed, for nodes that have not answered since. Their agents report it
	// only once.
	confirmed map[string]workercmd.Confirmed
	lags      lags
}

func newGaps() *Gaps {
	return &Gaps{
		of: copyGaps{}, progress: map[string]progress{}, shut: map[string]bool{}, answers: map[string]workercmd.Copies{}, traces: map[string]trace{},
		goals: map[copyKey]uint64{}, silent: map[string]bool{}, confirmed: map[string]workercmd.Confirmed{},
		unanswered: map[string]time.Time{}, pending: map[copyKey]pendingFence{}, inherited: inheritances{}, lags: newLags(),
	}
}

// clone returns gaps that can be changed without changing the original.
func (g *Gaps) clone() *Gaps {
	c := *g
	c.of, c.progress, c.shut, c.answers = maps.Clone(g.of), maps.Clone(g.progress), maps.Clone(g.shut), maps.Clone(g.answers)
	c.traces, c.goals, c.silent, c.confirmed = maps.Clone(g.traces), maps.Clone(g.goals), maps.Clone(g.silent), maps.Clone(g.confirmed)
	c.inherited, c.lags, c.Losses = maps.Clone(g.inherited), g.lags.clone(), g.losses()
	c.unanswered, c.pending = maps.Clone(g.unanswered), maps.Clone(g.pending)
	return &c
}

// unknownGaps returns the gaps of a bucket whose records are lost: any copy may lack anything.
func unknownGaps(chains vbmap.Map) *Gaps {
	g := newGaps()
	g.used, g.unknown = true, true
	for vb, chain := range chains {
		for _, node := range chain.Members() {
			g.of[copyKey{uint16(vb), node}] = Gap{Forgot: true}
		}
	}
	return g
}

// copyGaps are the gaps of some copies.
type copyGaps map[copyKey]Gap

// at returns the gaps in the copies of a chain, by node.
func (g copyGaps) at(vb uint16, chain vbmap.Chain) map[string]Gap {
	var found map[string]Gap
	for _, node := range chain {
		if gap, ok := g[copyKey{vb, node}]; ok {
			if found == nil {
				found = map[string]Gap{}
			}
			found[node] = gap
		}
	}
	return found
}

// noteEvery is how often the time is stored, so that the next manager knows how long copies were watched.
const noteEvery = time.Minute

// Observe takes the nodes' answers to a query sent at the time now, and reports whether the gaps have changed. Nodes in heard did
// not answer, but may still serve clients.
func (g *Gaps) Observe(now time.Time, chains vbmap.Map, answers map[string]workercmd.Copies, heard []string) (changed bool) {
	restarts, changed := g.restarts(answers)
	for node := range answers {
		delete(g.confirmed, node)
		delete(g.unanswered, node)
	}
	for _, node := range chains.Nodes() {
		if _, answered := answers[node]; !answered && g.unanswered[node].IsZero() {
			g.unanswered[node] = now
		}
	}
	g.lags.listen(now, answers)
	defer g.lags.remark(now, answers)
	if !g.used {
		if !hasDocuments(answers) && !allServed(chains, answers) {
			if len(g.unanswered) == 0 { // a silent node may have documents
				for node := range answers {
					g.progress[node] = progress{until: now, next: now}
				}
			}
			return false
		}
		g.used, changed = true, true
	}
	if g.unknown {
		g.trustActives(chains, answers)
		changed = true
	}
	l := &gapLook{last: g, now: now, answers: answers, restarts: restarts, gaps: make(copyGaps, len(g.of)), goals: map[copyKey]uint64{}, disks: map[string]*disk{}}
	for vb, chain := range chains {
		l.vbucket(uint16(vb), chain)
	}
	l.proveFences(chains)
	g.advance(now, answers, l.disks)
	silent := map[string]bool{}
	for node := range g.traces {
		_, answered := answers[node]
		silent[node] = !answered && !slices.Contains(heard, node)
	}
	changed = changed || !maps.Equal(g.of, l.gaps) || !maps.Equal(g.silent, silent) || now.Sub(g.noted) >= noteEvery
	if changed {
		g.noted = now
	}
	g.of, g.goals, g.silent = l.gaps, l.goals, silent
	return g.recommitted(chains, answers) || changed
}

// trustActives is for the first look after the gaps were lost. Actives that let clients in count as in sync: whatever they lacked
// was given up before that.
func (g *Gaps) trustActives(chains vbmap.Map, answers map[string]workercmd.Copies) {
	g.unknown = false
	for vb, chain := range chains {
		active := chain.Active()
		if answer := answers[active]; answer.Admits && answer.Copies[uint16(vb)].State == mcbp.VBucketActive {
			delete(g.of, copyKey{uint16(vb), active})
		}
	}
}

// Dismiss is for a failover of the nodes in lost, whose topologies can't be changed any more. confirmed is from the agents of replicas that do
// not answer: they have ended the replicas' streams, and say how much these can have confirmed. If an in-sync copy has all of that, the
// replicas are fenced.
func (g *Gaps) Dismiss(chains vbmap.Map, lost []string, answers map[string]workercmd.Copies, confirmed map[string]workercmd.Confirmed) (changed bool) {
	for node, seqnos := range confirmed {
		if g.confirmed[node] == nil {
			g.confirmed[node] = workercmd.Confirmed{}
		}
		for vb, seqno := range seqnos {
			g.confirmed[node][vb] = max(g.confirmed[node][vb], seqno)
		}
	}
	for vb, chain := range chains {
		if slices.Contains(lost, chain.Active()) {
			changed = g.dismiss(uint16(vb), chain, lists.Exclude(chain, lost...), answers) || changed
		}
	}
	return changed && g.used
}

func (g *Gaps) dismiss(vb uint16, chain vbmap.Chain, left []string, answers map[string]workercmd.Copies) (changed bool) {
	synced, silent, most := []string(nil), []string(nil), uint64(0)
	for _, node := range left {
		_, incomplete := g.of[copyKey{vb, node}]
		if answer, answered := answers[node]; !answered {
			silent = append(silent, node)
		} else if !incomplete {
			synced, most = append(synced, node), max(most, answer.Copies[vb].Complete)
		}
	}
	want, needed := uint64(0), len(synced) == 0
	for _, node := range silent {
		gap := g.of[copyKey{vb, node}]
		if seqno, known := g.confirmed[node][vb]; !gap.Fenced {
			needed = needed || !known || seqno > most || gap.Forgot // what it has forgotten counts too
			want = max(want, seqno)
		}
	}
	if needed {
		return changed
	}
	since := g.inSyncUntil(chain.Active())
	for _, node := range synced {
		if answers[node].Copies[vb].Complete < want {
			g.of[copyKey{vb, node}], changed = Gap{Since: earlier(since, g.inSyncUntil(node))}, true
		}
	}
	for _, node := range silent {
		gap, had := g.of[copyKey{vb, node}]
		if !had {
			gap.Since = earlier(since, g.inSyncUntil(node))
		}
		gap.Fenced, changed = true, changed || !gap.Fenced
		g.of[copyKey{vb, node}] = gap
	}
	return changed
}

// Admitted records that a node accepts clients from now on. If it refuses them later, it has been restarted again.
func (g *Gaps) Admitted(node string, now time.Time) {
	g.shut[node] = false
	g.lags.marks[node] = []mark{{at: now}} // clients have written nothing yet
}

// Joined records new replicas in a chain, which may still be incomplete.
func (g *Gaps) Joined(vb uint16, before, after vbmap.Chain) (changed bool) {
	for _, node := range after.Replicas() {
		if !before.Contains(node) {
			changed = g.forget(vb, node) || changed
		}
	}
	return changed
}

// forget records that a copy may lose what it has confirmed, for example in a rollback.
func (g *Gaps) forget(vb uint16, node string) (changed bool) {
	key := copyKey{vb, node}
	gap, had := g.of[key]
	g.of[key] = Gap{Since: gap.Since, Forgot: true}
	delete(g.goals, key)
	return !had || !gap.Forgot || gap.Fenced
}

// Settle takes the new chain of a vbucket, chosen by comparing the copies that answered. From then on its active counts as in
// sync: what it lacks is gone. If that may include acknowledged changes, the loss is recorded and returned.
func (g *Gaps) Settle(now time.Time, vb uint16, chain, updated vbmap.Chain, answers map[string]workercmd.Copies) (loss *cluster.PossibleLoss, changed bool) {
	key := copyKey{vb, updated.Active()}
	if _, had := g.of[key]; (had || updated.Active() != chain.Active()) && len(chain.Members()) > 0 {
		left := keep(chain.Members(), func(node string) bool { _, answered := answers[node]; return answered })
		loss = lacks(chain, left, g.of.at(vb, chain), g.progress)
		delete(g.of, key)
		changed = had
		if had { // others may have confirmed what it lacks
			g.revoke(vb, [][]string{updated})
		}
	}
	if loss = g.inherited.widen(loss, vb, chain, updated.Members()); loss != nil {
		g.lose(now, loss.Since, vb)
		changed = true
	}
	changed = g.inherit(vb, chain, answers[updated.Active()]) || changed
	changed = g.Joined(vb, chain, updated) || changed
	changed = g.outrun(vb, chain, updated, updated[:1], answers) || changed
	return loss, changed
}

// outrun records a gap for each replica in a changed chain that has less than one of the copies in leaders. A durable write may have been
// confirmed by a copy that has left the chain, and not by this one. If the active was lost, its last changes may not have reached the replica.
func (g *Gaps) outrun(vb uint16, before, chain vbmap.Chain, leaders []string, answers map[string]workercmd.Copies) (changed bool) {
	if chain.Equal(before) {
		return false
	}
	want := uint64(0)
	for _, node := range leaders {
		want = max(want, answers[node].Copies[vb].Complete)
	}
	for _, node := range chain.Replicas() {
		key := copyKey{vb, node}
		if _, had := g.of[key]; !had && answers[node].Copies[vb].Complete < want {
			g.of[key], g.goals[key] = Gap{Since: earlier(g.inSyncUntil(before.Active()), g.inSyncUntil(node))}, want
			changed = true
		}
	}
	return changed
}
