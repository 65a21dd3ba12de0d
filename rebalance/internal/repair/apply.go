package repair

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// phases carries out the decisions of one round in three phases: it closes streams on all nodes,
// then sets states and deletes copies, and then opens streams. A node that fails in one phase is
// skipped in the later phases, and so is every vbucket that depends on that node.
type phases struct {
	*poll
	decisions []Decision
	// retained has the streams that the first phase keeps open. For each node, it maps a vbucket to
	// the stream's producer. Every later [workercmd.ApplyStates] must list them again, because that
	// command closes all streams that it doesn't list.
	retained map[string]map[uint16]string
	// broken has the nodes on which a phase has failed. It is unknown which parts of the failed
	// command have taken effect there.
	broken engineconn.Failed
	// opened are the restarted nodes on which [phases.admit] has admitted clients.
	opened []string
	// refused lists the restarted nodes on which [phases.admit] couldn't admit clients, because the
	// engine refuses admission until it loads the bucket again: see refused.go.
	refused []string
	// defers makes [phases.setStates] put off the promotions that depend on whether a restarted
	// node can be admitted. The caller must then call [phases.promoteDeferred]: see deferred.go.
	defers bool
	// streamTimeout is how long [phases.openStreams] waits for streams to come up. Streams that
	// take longer are opened in the background: see [workercmd.OpenStreams].Patience. If it is 0,
	// openStreams waits until every stream has opened or failed.
	streamTimeout time.Duration
	// closeOnlyIfNeeded makes [phases.closeStreams] skip the nodes that have no stream to close,
	// which saves a round trip.
	closeOnlyIfNeeded bool
	// awaitsPromotions makes each node wait for the promotions in other buckets before it sets this
	// bucket's topologies: see apply_order.go.
	awaitsPromotions bool
}

func (p *poll) phases(decisions []Decision) *phases {
	return &phases{poll: p, decisions: decisions, retained: map[string]map[uint16]string{}, broken: engineconn.Failed{}}
}

// closeStreams closes the unwanted streams. It must be the first phase, because the next phase may
// give an empty active to an engine that has lost its copy. If a replica's worker then restored its
// old stream from that engine, the replica would be rolled back to zero.
func (p *phases) closeStreams(ctx context.Context) {
	for _, node := range p.ready {
		p.retained[node] = map[uint16]string{}
	}
	for _, d := range p.decisions {
		p.retain(d)
	}
	closing := lists.Keep(p.ready, func(node string) bool { return !p.closeOnlyIfNeeded || !p.retainsAll(node) })
	_, failed := p.each(closing, "closing streams", func(node string) error {
		return p.send(ctx, p.Limits.Apply, node, workercmd.ApplyStates{Token: p.token, Retain: p.retained[node]})
	})
	maps.Copy(p.broken, failed)
}

// retainsAll reports whether a node has answered, and may keep all of its streams.
func (p *phases) retainsAll(node string) bool {
	answer, answered := p.answers[node]
	for _, streams := range []map[uint16]string{answer.Streams, answer.Wanted} {
		for vb, producer := range streams {
			if p.retained[node][vb] != producer {
				return false
			}
		}
	}
	return answered
}

// retain adds the streams of one vbucket to those that stay open. Normally these are the streams
// that the decision asks for. A held vbucket keeps the streams that are up or being restored,
// except those into a copy that may be stale.
func (p *phases) retain(d Decision) {
	if d.Hold == nil {
		for _, s := range d.Streams {
			if retained := p.retained[s.Consumer]; retained != nil {
				retained[d.VB] = s.Producer
			}
		}
		return
	}
	for node, retained := range p.retained {
		answer, answered := p.answers[node]
		if p.mayBeStale(d.VB, node) {
			continue
		}
		if producer, up := answer.Streams[d.VB]; up {
			retained[d.VB] = producer
		} else if producer, wanted := answer.Wanted[d.VB]; wanted {
			retained[d.VB] = producer
		} else if chain := p.doc.Map[d.VB]; !answered && slices.Contains(chain.Replicas(), node) {
			// The node hasn't answered, but it should have this stream. Keep the stream, so that it
			// resumes when the node returns.
			retained[d.VB] = chain.Active()
		}
	}
}

// setStates is the second phase. It carries out the decisions' actions, with one batch for each
// node.
func (p *phases) setStates(ctx context.Context) {
	commands := map[string]*workercmd.ApplyStates{}
	for _, node := range p.ready {
		if p.broken[node] == nil {
			commands[node] = &workercmd.ApplyStates{Token: p.tokenFor(node), Retain: p.retained[node]}
		}
	}
	for _, d := range p.decisions {
		if p.mustSkip(d) {
			continue
		}
		for _, action := range d.Actions {
			c := commands[action.Node]
			if action.State == mcbp.VBucketMissing {
				c.Delete = append(c.Delete, d.VB)
			} else if !p.isDeferred(d, action) {
				c.States = append(c.States, workercmd.CopyState{VB: d.VB, State: action.State, Topology: action.Topology})
			}
		}
	}
	done, failed := p.each(slices.Sorted(maps.Keys(commands)), "applying states", func(node string) error {
		err := p.applyInOrder(ctx, node, *commands[node])
		if err == nil {
			p.rememberPromotions(ctx, node, commands[node].States)
		}
		return err
	})
	for _, node := range done {
		p.result.States += len(commands[node].States)
		p.result.Deletions += len(commands[node].Delete)
	}
	maps.Copy(p.broken, failed)
}

// rememberPromotions is called after a node has applied the given states. For each copy that has
// become active while some of its data was not on disk yet, it records the seqno that the copy had
// reached. That is needed because the engine's failover log starts the new branch at the last
// persisted seqno, which is too low: see [Promotions].
//
// It skips a copy that has less data now than in the poll. That copy's engine has restarted with
// only the persisted data, so its failover log is correct.
//
// It treats a copy of an ephemeral bucket as having nothing on disk, although such a copy is
// reported as fully persisted. The reason is that engine 7.6 always starts the new branch of an
// ephemeral copy at seqno 0.
func (p *phases) rememberPromotions(ctx context.Context, node string, states []workercmd.CopyState) {
	copies := p.answers[node].Copies
	hasNoDisk := p.MayBeEphemeral != nil && p.MayBeEphemeral(ctx, p.bucket)
	var promoted []uint16
	for _, s := range states {
		was := copies[s.VB]
		if hasNoDisk {
			was.Persisted = 0
		}
		if s.State == mcbp.VBucketActive && was.State != mcbp.VBucketActive && was.Persisted < was.Complete {
			promoted = append(promoted, s.VB)
		}
	}
	// If a failover log can't be read, no seqno is recorded for that copy. Later decisions then use
	// the engine's log without a correction.
	histories, _ := p.readHistories(ctx, node, promoted)
	for i, vb := range promoted {
		if history := histories[i]; len(history.Entries) > 0 && history.High >= copies[vb].Complete {
			p.promotions.Remember(p.bucket, vb, kv.FailoverEntry{UUID: history.Entries[0].UUID, Seqno: copies[vb].Complete})
		}
	}
}

// openStreams is the last phase, and opens the streams that the decisions ask for. It skips the
// vbuckets that involve a node on which an earlier phase has failed, because that node's copy may
// still be active, and an active must not get a stream.
//
// An active may have been killed since the copies were compared, and may have come back with less
// data than its replicas. So the first attempt to open a stream isn't allowed to roll a copy back.
// openStreams reports whether a stream was refused for that reason. The caller then has to compare
// the copies again, and only the next attempt may roll the copy back.
func (p *phases) openStreams(ctx context.Context) (refused bool) {
	wanted := map[string]*streams{}
	for _, d := range p.decisions {
		if p.involvesBroken(d) {
			continue
		}
		for _, s := range p.streamsOf(d) {
			if !p.mayConnect(s.Consumer) || !p.mayConnect(s.Producer) {
				continue
			}
			if wanted[s.Consumer] == nil {
				wanted[s.Consumer] = &streams{resume: map[uint16]string{}, open: map[uint16]string{}}
			}
			into := wanted[s.Consumer]
			if p.rollBack[s] && d.Hold == nil {
				into.open[d.VB] = s.Producer
			} else {
				into.resume[d.VB] = s.Producer
			}
			if p.answers[s.Consumer].Streams[d.VB] != s.Producer {
				into.opened++
			}
		}
	}
	if !p.check(p.track(ctx, p.doc, func(t *insync.Tracker) {
		for node, into := range wanted {
			for vb := range into.open {
				t.MayRollBack(insync.Key{VB: vb, Node: node})
			}
		}
	})) {
		return false
	}
	done, _ := p.each(slices.Sorted(maps.Keys(wanted)), "opening streams", func(node string) error {
		return p.openOn(ctx, node, wanted[node])
	})
	for node, into := range wanted {
		if slices.Contains(done, node) {
			p.result.Streams += into.opened - len(into.refused)
		}
		for _, vb := range into.refused {
			if p.result.Held[vb] != nil {
				// Don't allow this rollback in the next round. The decision has left the vbucket
				// unchanged without comparing its copies, so the rollback might lose data.
				continue
			}
			refused, p.rollBack[vbmap.Stream{VB: int(vb), Producer: cmp.Or(into.resume[vb], into.open[vb]), Consumer: node}] = true, true
		}
	}
	return refused
}

// mayConnect reports whether streams from or to a node may be opened. The node must be prepared for
// the epoch, and must not be known to refuse clients. A replication with a restarted node would
// only wait until that node admits clients.
func (p *phases) mayConnect(node string) bool {
	answer, answered := p.answers[node]
	return slices.Contains(p.ready, node) && (answer.Admits || slices.Contains(p.opened, node) || !answered)
}

// streamsOf returns the streams to open for a vbucket. Normally these are the streams of its
// decision.
//
// The exception is a vbucket that is held (left unchanged) only because one replica doesn't answer.
// Its decision lists no streams, but its other replicas should keep replicating. Most of them need
// no help, because a worker restores the streams that it knows of by itself. But a worker that has
// just been started knows of none. So streamsOf returns the streams for the replicas on such
// workers.
func (p *phases) streamsOf(d Decision) (streams []vbmap.Stream) {
	if !p.awaitsReplica(d) {
		return d.Streams
	}
	for _, node := range d.Chain.Replicas() {
		if p.mayBeStale(d.VB, node) {
			continue
		}
		_, unadmitted := p.known.Unadmitted(insync.Key{VB: d.VB, Node: node})
		if answer := p.answers[node]; answer.Copies[d.VB].State == mcbp.VBucketReplica && answer.Wanted[d.VB] == "" && !unadmitted {
			streams = append(streams, vbmap.Stream{VB: int(d.VB), Producer: d.Chain.Active(), Consumer: node})
		}
	}
	return streams
}

// streams lists the streams that [phases.openStreams] opens into one node, and records the outcome.
// The fields resume and open each map a vbucket to its producer.
type streams struct {
	// The field resume has the streams that are refused if they would roll their copy back. The
	// field open has the streams that were refused for that reason in an earlier round, and may now
	// roll their copy back. Even so, a rollback only happens if the producer hasn't restarted since
	// before the copies were compared.
	resume, open map[uint16]string
	// refused lists the vbuckets whose streams the worker has refused, because they would have
	// rolled a copy back.
	refused []uint16
	// opened counts the streams that were not up before.
	opened int
}

func (p *phases) openOn(ctx context.Context, node string, s *streams) error {
	var errs []error
	for _, part := range []workercmd.OpenStreams{
		{Token: p.token, Streams: s.resume, Resume: true, Patience: p.streamTimeout, ConnectTimeout: p.options.ConnectTimeout},
		{Token: p.token, Streams: s.open},
	} {
		if len(part.Streams) == 0 {
			continue
		}
		refused, err := rollbacks(p.send(ctx, p.Limits.Apply, node, part))
		s.refused, errs = append(s.refused, refused...), append(errs, err)
	}
	return errors.Join(errs...)
}

// rollbacks splits err into the vbuckets whose streams were refused because they would roll a copy
// back, and all other failures.
func rollbacks(err error) (refused []uint16, rest error) {
	var apply *dcp.ApplyError
	if !errors.As(err, &apply) {
		return nil, err
	}
	others := map[uint16]error{}
	for vb, failed := range apply.ByVB {
		if errors.As(failed, new(*dcp.RollbackRefused)) {
			refused = append(refused, vb)
		} else {
			others[vb] = failed
		}
	}
	if len(others) == 0 {
		return refused, nil
	}
	return refused, &dcp.ApplyError{ByVB: others}
}

// involvesBroken reports whether a decision involves a node that has failed in an earlier phase.
func (p *phases) involvesBroken(d Decision) bool {
	return slices.ContainsFunc(d.Chain, func(node string) bool { return p.broken[node] != nil }) ||
		slices.ContainsFunc(d.Actions, func(a Action) bool { return p.broken[a.Node] != nil })
}

// mustSkip reports whether a decision has to be skipped, because an earlier phase has failed on
// some node. That is so in two cases:
//
//   - The failed node may still have a stream of the vbucket, which should have been closed.
//   - The failed node is in the decision's chain, or has one of its actions.
func (p *phases) mustSkip(d Decision) bool {
	for node := range p.broken {
		_, up := p.answers[node].Streams[d.VB]
		_, wanted := p.answers[node].Wanted[d.VB]
		if up || wanted {
			return true
		}
	}
	return p.involvesBroken(d)
}

// admit admits clients to the restarted servers, which refuse them at first.
//
// Such a server may have the active copy of a vbucket that is held, or that could not be repaired.
// That copy is first set to dead, because it may be outdated, and writes to it would then be lost.
// Its data is kept, and a later decision makes either that copy or another one active.
func (p *phases) admit(ctx context.Context) {
	refusing := map[string][]uint16{} // servers that refuse clients, with the copies to make dead
	for node, answer := range p.answers {
		if !answer.Admits && p.broken[node] == nil {
			refusing[node] = nil
		}
	}
	for _, d := range p.decisions {
		for node, undecided := range refusing {
			switch {
			case p.answers[node].Copies[d.VB].State != mcbp.VBucketActive:
			case d.Hold != nil, p.mustSkip(d):
				refusing[node] = append(undecided, d.VB)
			case d.Again:
				// The decision isn't final, and the next round may still demote this active. So
				// don't let clients use its node yet.
				delete(refusing, node)
			}
		}
	}
	if len(refusing) == 0 || !p.check(p.track(ctx, p.doc, func(t *insync.Tracker) {
		for node := range refusing {
			if !p.known.HasRefused(node) {
				t.Admitting(node)
			}
		}
	})) {
		return
	}
	p.admitted = true
	var failed engineconn.Failed
	p.opened, failed = p.each(slices.Sorted(maps.Keys(refusing)), "letting clients in", func(node string) error {
		return p.admitOn(ctx, node, refusing[node])
	})
	p.refused = lists.Keep(p.ready, func(node string) bool { return errors.Is(failed[node], errAdmissionRefused) })
}

// awaitedAdmission reports whether another round is needed because this round has let clients into
// a restarted node. Two kinds of work have to wait for that:
//
//   - Deleting stale replicas, so that they can be rebuilt. That is only done while their active
//     serves clients.
//   - Putting the node's replicas back into their actives' topologies, if they were left out
//     because the node had refused to let clients in.
func (p *phases) awaitedAdmission() bool {
	hasStale := slices.ContainsFunc(p.decisions, func(d Decision) bool { return len(d.Stale) > 0 })
	return (len(p.opened) > 0 && hasStale) || len(p.known.Refusing(p.opened)) > 0
}

// admitOn lets clients into a restarted node. The argument undecided lists the vbuckets that this
// round couldn't repair, and whose copies on the node are active. Those copies may be outdated, so
// admitOn first sets them to dead.
func (p *phases) admitOn(ctx context.Context, node string, undecided []uint16) error {
	if err := p.silent[node]; err != nil {
		// The node has failed or restarted since the poll, so the decisions have ignored its
		// copies. One of them may be a second active of its vbucket, so don't let clients in.
		return err
	}
	if len(undecided) > 0 {
		p.log("janitor").Warn("undecided_copies_made_dead", "node", node, "vbs", undecided)
		dead := workercmd.ApplyStates{Token: p.tokenFor(node), Retain: p.retained[node]}
		for _, vb := range undecided {
			dead.States = append(dead.States, workercmd.CopyState{VB: vb, State: mcbp.VBucketDead})
		}
		if err := p.send(ctx, p.Limits.Apply, node, dead); err != nil {
			return err
		}
	}
	if p.known.HasRefused(node) {
		return errAdmissionRefused
	}
	if err := p.send(ctx, p.Limits.Query, node, workercmd.EnableTraffic{Token: p.tokenFor(node)}); isFinalRefusal(err) {
		return cmp.Or(p.track(ctx, p.doc, func(t *insync.Tracker) { t.AdmissionRefused(node) }), errAdmissionRefused)
	} else if err != nil {
		return err
	}
	return p.track(ctx, p.doc, func(t *insync.Tracker) { t.Admitted(node, p.now()) })
}
