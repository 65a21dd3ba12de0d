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

// phases carries out the decisions that one round of repair has made for a bucket's vbuckets. It
// works in three phases, and finishes each on all nodes before it begins the next:
//  1. Close the unwanted streams.
//  2. Set the states of the copies, and delete surplus copies.
//  3. Open the missing streams.
//
// If a phase fails on a node, the later phases skip that node, and every vbucket that depends on
// it.
type phases struct {
	*poll
	decisions []Decision
	// retained lists the streams that [phases.closeStreams] leaves open. It maps each consuming
	// node and vbucket to the stream's producer. A [workercmd.ApplyStates] command closes every
	// stream that it doesn't list, so each later command has to repeat this list.
	retained map[string]map[uint16]string
	// broken has the nodes on which a phase has failed. It is unknown which parts of the failed
	// command have taken effect there.
	broken engineconn.Failed
	// opened are the restarted nodes on which [phases.admit] has admitted clients.
	opened []string
	// refused lists the restarted nodes on which [phases.admit] has failed to enable client
	// traffic. Their engines couldn't write to disk during warm-up, and won't serve clients until
	// they load the bucket again: see refused.go.
	refused []string
	// defers lets [phases.setStates] postpone a promotion until it is known whether the restarted
	// replicas can confirm durable writes: see deferred.go. The caller must then call
	// [phases.promoteDeferred].
	defers bool
	// streamTimeout is how long [phases.openStreams] waits for streams to come up. Streams that
	// take longer are opened in the background: see [workercmd.OpenStreams].Patience. If it is 0,
	// openStreams waits until every stream has opened or failed.
	streamTimeout time.Duration
	// closeOnlyIfNeeded makes [phases.closeStreams] skip the nodes that have no stream to close,
	// which saves a round trip.
	closeOnlyIfNeeded bool
	// awaitsPromotions is true in a failover, where promotions are the most urgent work. It delays
	// a node's topology updates for this bucket until that node has promoted its replicas in the
	// other buckets too: see apply_order.go.
	awaitsPromotions bool
}

func (p *poll) phases(decisions []Decision) *phases {
	return &phases{poll: p, decisions: decisions, retained: map[string]map[uint16]string{}, broken: engineconn.Failed{}}
}

// closeStreams closes the streams that the decisions don't want.
//
// This must happen before any state is set. If an engine has lost its active, the next phase may
// create an empty one in its place. A replica that reconnected its old stream to that empty active
// would be rolled back to zero.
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

// retainsAll reports whether a node is known to have no stream that must be closed. That is unknown
// if the node hasn't answered the poll, so the result is then false.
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

// retain adds a vbucket's streams to the list of streams that must not be closed. Normally these
// are the streams in its [Decision]. If the Decision has a [Hold], they are the vbucket's current
// streams, including those that are reconnecting.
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
		// A copy that may have to be rebuilt from scratch must not resume from its old data.
		if p.mayBeStale(d.VB, node) {
			continue
		}
		if producer, up := answer.Streams[d.VB]; up {
			retained[d.VB] = producer
		} else if producer, wanted := answer.Wanted[d.VB]; wanted {
			retained[d.VB] = producer
		} else if chain := p.doc.Map[d.VB]; !answered && slices.Contains(chain.Replicas(), node) {
			// A command closes every stream that it doesn't list as retained. This node hasn't
			// reported its streams, so assume that it has the one in the map.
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

// rememberPromotions records the seqnos at which a node has just promoted its copies to active, so
// that their failover logs can be corrected later: see [Promotions]. Only copies with unpersisted
// data need that correction.
func (p *phases) rememberPromotions(ctx context.Context, node string, states []workercmd.CopyState) {
	copies := p.answers[node].Copies
	hasNoDisk := p.MayBeEphemeral != nil && p.MayBeEphemeral(ctx, p.bucket)
	var promoted []uint16
	for _, s := range states {
		was := copies[s.VB]
		if hasNoDisk {
			// In an ephemeral bucket, engine version 7.6 starts the new log entry at seqno 0,
			// whatever the copy reports as persisted.
			was.Persisted = 0
		}
		if s.State == mcbp.VBucketActive && was.State != mcbp.VBucketActive && was.Persisted < was.Complete {
			promoted = append(promoted, s.VB)
		}
	}
	// The error can be ignored. If a copy's failover log can't be read, that log merely goes
	// uncorrected.
	histories, _ := p.readHistories(ctx, node, promoted)
	for i, vb := range promoted {
		// If the copy has lost data since its promotion, its engine has restarted from disk. The
		// logged seqno is then accurate, and needs no correction.
		if history := histories[i]; len(history.Entries) > 0 && history.High >= copies[vb].Complete {
			p.promotions.Remember(p.bucket, vb, kv.FailoverEntry{UUID: history.Entries[0].UUID, Seqno: copies[vb].Complete})
		}
	}
}

// openStreams is the last phase. It opens the streams that the decisions ask for, and reports
// whether any of them was refused because it would have rolled a replica back.
//
// The first attempt to open a stream never allows a rollback, because the active may have crashed
// and lost data since the copies were compared. After a refusal, the caller must compare the copies
// again. The second attempt then allows the rollback.
//
// A vbucket is skipped if an earlier phase has failed on one of its nodes. That node's copy may
// still be active, and nothing may be streamed into an active.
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
				// Don't add the stream to p.rollBack, which would let its next attempt roll the
				// replica back. This vbucket's copies haven't been compared, so a rollback might
				// lose data.
				continue
			}
			refused, p.rollBack[vbmap.Stream{VB: int(vb), Producer: cmp.Or(into.resume[vb], into.open[vb]), Consumer: node}] = true, true
		}
	}
	return refused
}

// mayConnect reports whether streams from or to a node may be opened. The node must be ready: see
// [run.prepare]. Nodes that are known to refuse clients, as they do after a restart, are ruled out
// too, because a connection to them would just hang.
func (p *phases) mayConnect(node string) bool {
	answer, answered := p.answers[node]
	return slices.Contains(p.ready, node) && (answer.Admits || slices.Contains(p.opened, node) || !answered)
}

// streamsOf returns the streams to open for a vbucket, which are normally those in its [Decision].
//
// While a replica is unresponsive, no decision is possible, but the other replicas should keep
// replicating. streamsOf then returns the streams that their nodes have forgotten, and so wouldn't
// reopen by themselves.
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

// streams describes the streams that [phases.openStreams] opens into one node, and the outcome of
// opening them.
type streams struct {
	// Both fields map a vbucket to the producer of its stream. The streams in s.resume must
	// continue without a rollback. Those in s.open may roll this node's copy back, unless the
	// producer has restarted since the copies were compared.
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

// mustSkip reports whether a [Decision] has to be skipped because an earlier phase has failed on
// some node. That is so if the Decision involves that node, or if the node had a stream of the
// vbucket, which it may have failed to close.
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

// admit enables client traffic on the restarted servers. An engine starts with traffic disabled, so
// that its copies can be checked first.
//
// Such a server may have the active copy of a vbucket that couldn't be repaired, because of a
// [Hold] or a failed command. That copy is first set to dead, because it may be outdated, and
// writes to it would be lost. Its data is kept, and a later decision makes either that copy or
// another one active.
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
				// The next decision may still demote this active, so don't enable client traffic on
				// its node yet.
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

// awaitedAdmission reports whether the repair needs another round, because some work had to wait
// for [phases.admit] to enable client traffic on a node:
//   - A replica that has to be rebuilt from scratch can only be deleted while its active serves
//     clients.
//   - A node that had refused to enable traffic may have to be put back into the topologies.
func (p *phases) awaitedAdmission() bool {
	hasStale := slices.ContainsFunc(p.decisions, func(d Decision) bool { return len(d.Stale) > 0 })
	return (len(p.opened) > 0 && hasStale) || len(p.known.Refusing(p.opened)) > 0
}

// admitOn enables client traffic on a restarted node. First it sets the node's copies of the given
// vbuckets to dead, because they are actives that couldn't be repaired, and may be outdated.
func (p *phases) admitOn(ctx context.Context, node string, undecided []uint16) error {
	if err := p.silent[node]; err != nil {
		// The node failed or restarted while its copies were being examined, so the repair has
		// ignored them. One of them may be a second active of its vbucket, so don't let clients in.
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
