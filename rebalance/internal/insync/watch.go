package insync

import (
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A replica only counts as in sync if a poll of the last few seconds has shown that it keeps up.
// The janitor's polls aren't regular enough for that: its periodic runs pause during a rebalance or
// a maintenance window, and may wait a long time for an unresponsive node. So the copies are also
// polled at a fixed interval. This file evaluates those polls, and summarises them for the
// cluster's status.

// watched is the result of the last poll that was passed to [Tracker.Watch]. Clones of the tracker
// share its maps, so these are never changed in place.
type watched struct {
	at time.Time
	// missed lists the nodes that didn't answer the poll in time.
	missed []string
	// streamless is the set of replicas that had no stream, although their active served clients.
	// They are only marked as out of sync if the next poll finds no stream either.
	streamless map[Key]bool
	// actives holds the polled state of each copy that the map names as active. Copies whose nodes
	// didn't answer have no entry.
	actives map[Key]watchedActive
	// uneventful is the last poll that [Tracker.Watch] evaluated in full, provided that the poll
	// showed nothing new or unresolved. Otherwise it is nil. Watch skips its loop over the vbuckets
	// while later polls have the same result: see steady.go.
	uneventful *Poll
}

// watchedActive is what the polls have shown about a copy that should be active.
type watchedActive struct {
	// state is the copy's state at the latest poll, and refusedAt is normally zero. If the node had
	// client traffic disabled, state is set to [mcbp.VBucketMissing], and refusedAt to the time of
	// the poll.
	state     mcbp.VBucketState
	refusedAt time.Time
	// prepared is the copy's prepared seqno when it was first seen to be active. The check for
	// stuck durable writes ignores seqnos up to this one, because a backfill raises the prepared
	// seqno even without durable writes.
	prepared uint64
	// stuck means that a durable write has been waiting for its confirmations for longer than
	// [maxLag]. The replicas may already have the write, and merely be slow to confirm it.
	stuck bool
	// unheard names a node whose link from the active seems to hang during a move: the node has
	// received nothing for longer than [maxLag]. It is empty if there is no such node. The
	// candidates are the nodes in the second chain of the active's topology.
	unheard string
}

// Watch updates which replicas are in sync, using one of the periodic polls. Unlike
// [Tracker.Observe], it accepts a poll that overlapped with other operations. It doesn't detect
// restarts or advance a [proof], and it skips actives that serve no clients.
//
// The other arguments describe the poll:
//   - asked lists the nodes that were polled.
//   - latest is the map after the poll. Vbuckets whose chains changed meanwhile are skipped.
//   - stale says that the tracker's stored state changed during the poll. The replies may then be
//     outdated, so no [Gap] is added or removed.
func (t *Tracker) Watch(in Poll, asked []string, latest vbmap.Map, stale bool) {
	p := &poll{Poll: in}
	t.watched.at, t.watched.missed = p.At, lists.Keep(asked, func(node string) bool { return !p.hasAnswered(node) })
	t.noteSignsOfLife(p)
	t.noteResumed(p)
	defer t.takeSnapshots(p)
	if stale || (!t.tracking && !p.hasDocuments()) {
		return
	} else if !t.tracking {
		t.tracking = true
		t.noted = p.At
		t.dirty = true
	}
	sameMap := p.Map.Equal(latest)
	if sameMap && t.isSteady(p, t.watched.uneventful) {
		return
	}
	t.refreshTraces(p)
	streamless := map[Key]bool{}
	actives := make(map[Key]watchedActive, len(p.Map))
	settled := !t.Unsettled()
	for i, chain := range p.Map {
		active := Key{uint16(i), chain.Active()}
		if !p.hasAnswered(active.Node) || !chain.Equal(latest[i]) {
			continue
		}
		actives[active] = t.watchActive(p, active)
		if !p.serves(active.VB, active.Node) {
			continue
		}
		for _, node := range chain.Replicas() {
			c := member{Key{active.VB, node}, active.Node}
			if !p.isStreaming(c) {
				streamless[c.Key] = true
			}
			// Only treat a missing stream as a problem if it was missing at the previous poll too.
			// A stream can be gone for a moment because a move is replacing it, or because the
			// active died just after answering.
			if p.isStreaming(c) || t.watched.streamless[c.Key] {
				t.watchReplica(p, c)
			}
		}
	}
	t.watched.uneventful = t.keepIf(settled && sameMap && len(streamless) == 0 && maps.Equal(actives, t.watched.actives), p)
	t.watched.streamless, t.watched.actives = streamless, actives
}

func (t *Tracker) watchActive(p *poll, key Key) watchedActive {
	vbCopy, was := p.copy(key.VB, key.Node), t.watched.actives[key]
	if !p.Answers[key.Node].Admits {
		return watchedActive{state: mcbp.VBucketMissing, refusedAt: p.At}
	}
	if vbCopy.State != mcbp.VBucketActive || was.state != mcbp.VBucketActive {
		return watchedActive{state: vbCopy.State, prepared: vbCopy.HighPrepared}
	}
	was.stuck = vbCopy.Completed > 0 && slices.ContainsFunc(t.node(key.Node).snapshots, func(s snapshot) bool {
		return p.At.Sub(s.at) > maxLag && s.copies[key.VB].UUID == vbCopy.UUID &&
			s.copies[key.VB].HighPrepared > max(was.prepared, vbCopy.Completed)
	})
	was.unheard = ""
	if len(vbCopy.Topology) > 1 {
		for _, node := range vbCopy.Topology[1] {
			if node != key.Node && silence(p.Answers[node], key.Node) > maxLag {
				was.unheard = node
			}
		}
	}
	return was
}

// watchReplica marks a replica as out of sync if a poll shows that it has fallen behind, and as in
// sync again once it has caught up.
func (t *Tracker) watchReplica(p *poll, c member) {
	gap, behind := t.gaps[c.Key]
	active, keepsUp := p.copy(c.VB, c.active), p.isStreaming(c) && !t.isLagging(p, c)
	switch {
	case !behind && keepsUp:
		return
	case !behind:
		t.setGap(c.Key, Gap{Since: t.inSyncUntil(c.Node)})
	case gap.Excluded && !Names(active.Topology, c.Node):
		// The replica was dropped from the active's topology, and hasn't been put back yet. Keep
		// its [Gap] even if it has caught up, because nothing else records that it was dropped.
	case keepsUp && t.hasCaughtUp(p, c) && t.inSync(Key{c.VB, c.active}):
		t.closeGap(c.Key)
		// If the replica has only caught up in memory, a crash would lose what it has just
		// received. So record that the node's disk is only complete up to when the replica fell
		// behind.
		if vbCopy, until := p.copy(c.VB, c.Node), earlier(t.inSyncUntil(c.Node), gap.Since); vbCopy.Persisted < vbCopy.Complete {
			t.savedUntil[c.Node], t.node(c.Node).persisting = until, persistGoal{began: until}
		}
		return
	}
	t.goals[c.Key] = active.HighSeqno
}

// MissedPoll reports whether a node failed to answer the last periodic poll. It returns false if
// another kind of poll, such as the janitor's, has since found the node serving clients.
func (t *Tracker) MissedPoll(node string) bool {
	return slices.Contains(t.watched.missed, node) && !t.latest(node).at.After(t.watched.at)
}

// Refused records that a node was rejecting clients at the given time. [Tracker.Safety] then
// reports the outage at once, instead of after the next poll.
func (t *Tracker) Refused(node string, at time.Time) { t.node(node).refused = at }

// refuses reports whether a node has been found closed to clients since the last poll that found it
// open.
func (t *Tracker) refuses(node string) bool { return t.latest(node).at.Before(t.node(node).refused) }

// Served reports whether a copy was active when its node was last seen serving clients.
func (t *Tracker) Served(key Key) bool {
	return t.latest(key.Node).copies[key.VB].State == mcbp.VBucketActive
}

// Seqnos returns the high seqno of each copy in a chain, by node. The seqnos are from the last poll
// of [Tracker.Observe] at which the node admitted clients. Copies that this manager has never seen
// in such a poll are left out.
func (t *Tracker) Seqnos(vb uint16, chain vbmap.Chain) map[string]uint64 {
	seqnos := map[string]uint64{}
	for _, node := range chain.Members() {
		if vbCopy, seen := t.node(node).lastAdmitting.Copies[vb]; seen {
			seqnos[node] = vbCopy.HighSeqno
		}
	}
	return seqnos
}

// Safety summarises the last polls of a bucket's copies.
type Safety struct {
	// Losses lists the changes that may be missing from all copies, oldest first.
	Losses []cluster.PossibleLoss
	// OutOfSync counts the vbuckets with a replica that is not in sync. It also counts those for
	// which the latest polls leave that in doubt, for example because a replica's node has missed a
	// poll, or its link is slow.
	OutOfSync int
	// Lag is the total number of changes that the replicas had yet to receive.
	Lag uint64
	// Refilling are the nodes with a replica that is new or has lost data, and is catching up.
	Refilling []string
	// Dead counts the vbuckets that serve no clients although their active's node is up: the node
	// refuses clients, or its copy isn't in the active state. NotDurable counts the vbuckets that
	// do serve clients, but have too few working copies for durable writes.
	Dead, NotDurable int
	// AwaitingDisk counts the vbuckets that have enough copies for a majority, but whose durable
	// writes have to wait for a replica's disk. Each vbucket is counted under the node of the first
	// such replica.
	AwaitingDisk map[string]int
	// Lagging has one example of a bad stream for each producer that has any. A stream is bad if
	// its replica has been behind for [longLag], or if its link seems to be slow or to hang.
	Lagging []vbmap.Stream
	// Unpolled are the nodes that are up, but have missed the last poll.
	Unpolled []string
}

func (s *Safety) addLagging(stream vbmap.Stream) {
	if !slices.ContainsFunc(s.Lagging, func(other vbmap.Stream) bool { return other.Producer == stream.Producer }) {
		s.Lagging = append(s.Lagging, stream)
	}
}

func (s *Safety) addAwaitingDisk(node string) {
	if s.AwaitingDisk == nil {
		s.AwaitingDisk = map[string]int{}
	}
	s.AwaitingDisk[node]++
}

// longLag is how long a replica must be behind before its link is suspected.
const longLag = 20 * time.Second

// Safety summarises the last polls. It ignores replicas that are down, and vbuckets
// whose active is down.
func (t *Tracker) Safety(now time.Time, chains vbmap.Map, up func(node string) bool) Safety {
	s := Safety{Losses: t.reportableLosses(now, chains), Unpolled: lists.Keep(lists.Keep(t.watched.missed, up), t.MissedPoll)}
	for i, chain := range chains {
		vb, active := uint16(i), chain.Active()
		if !up(active) {
			continue
		}
		replicas, stuck := lists.Keep(chain.Replicas(), up), false
		gaps := t.Gaps(vb, replicas)
		absent := func(node string) bool { return !up(node) || gaps[node].Excluded || t.HasRefused(node) }
		waiting := lists.Keep(replicas, func(node string) bool { return !absent(node) && t.awaitsDisk(member{Key{vb, node}, active}) })
		switch {
		case t.isActiveDown(Key{vb, active}):
			s.Dead++
		case !Durable(Topology(chain, absent)):
			s.NotDurable++
		case len(waiting) > 0 &&
			!Durable(Topology(chain, func(node string) bool { return absent(node) || slices.Contains(waiting, node) })):
			s.addAwaitingDisk(waiting[0])
		default:
			stuck = t.watched.actives[Key{vb, active}].stuck
		}
		slow := func(node string) bool {
			return stuck || t.MissedPoll(active) || t.slowLink(member{Key{vb, node}, active})
		}
		unproved := func(node string) bool {
			return t.MissedPoll(node) || t.refuses(node) || t.isInterrupted(member{Key{vb, node}, active})
		}
		unheard := t.watched.actives[Key{vb, active}].unheard
		if unheard != "" && up(unheard) {
			s.addLagging(vbmap.Stream{VB: i, Producer: active, Consumer: unheard})
		}
		if len(gaps) > 0 || slices.ContainsFunc(replicas, slow) || slices.ContainsFunc(replicas, unproved) || unheard != "" {
			s.OutOfSync++
		}
		high := t.latest(active).copies[vb].HighSeqno
		for _, node := range replicas {
			gap, behind := gaps[node]
			if gap.Forgot && !slices.Contains(s.Refilling, node) {
				s.Refilling = append(s.Refilling, node)
			}
			if (len(gaps) == 0 && slow(node)) || (behind && !gap.Forgot && !gap.Excluded && now.Sub(gap.Since) >= longLag) {
				s.addLagging(vbmap.Stream{VB: i, Producer: active, Consumer: node})
			}
			if vbCopy, seen := t.latest(node).copies[vb]; seen {
				// A copy that a move has just built is not in its node's snapshot yet, and adds no
				// lag.
				s.Lag += high - min(high, vbCopy.HighSeqno)
			}
		}
	}
	return s
}

// isActiveDown reports whether the copy that should be active serves no clients.
func (t *Tracker) isActiveDown(key Key) bool {
	latest, snapshots := t.latest(key.Node), t.node(key.Node).snapshots
	watched, named := t.watched.actives[key] // named is false if the map is newer than the poll
	switch state := latest.copies[key.VB].State; {
	case t.refuses(key.Node):
		return true
	case !watched.refusedAt.IsZero():
		return latest.at.Before(watched.refusedAt)
	case latest.copies == nil:
		return false
	case state == mcbp.VBucketDead:
		// In every takeover, the old active is dead for a moment before the map changes. So only
		// count the active as down if the previous poll found it dead too.
		return len(snapshots) > 1 && snapshots[len(snapshots)-2].copies[key.VB].State == mcbp.VBucketDead
	default:
		return state != mcbp.VBucketActive && named && watched.state == state
	}
}

// awaitsDisk reports whether a replica is holding up durable writes because it is waiting for its
// disk. That is normal after a backfill, until the backfill is on disk.
//
// It looks for a durable write that the replica has received, but has neither confirmed nor
// persisted, and which therefore blocks all later confirmations. Every write is briefly in that
// state, so one of these must hold too:
//   - The active had already committed or aborted the write at an earlier poll.
//   - The write is still pending after [maxLag]. This covers writes that the active took over from
//     its predecessor, which never time out.
func (t *Tracker) awaitsDisk(c member) bool {
	latest := t.latest(c.Node)
	vbCopy := latest.copies[c.VB]
	isUnconfirmed := func(seqno uint64) bool {
		return max(vbCopy.HighPrepared, vbCopy.Persisted) < seqno && seqno <= vbCopy.Complete
	}
	return vbCopy.Persisted < vbCopy.Complete && slices.ContainsFunc(t.node(c.active).snapshots, func(s snapshot) bool {
		active, age := s.copies[c.VB], latest.at.Sub(s.at)
		return (age >= snapshotSpacing && isUnconfirmed(active.Completed)) ||
			(age > maxLag && active.Completed > 0 && isUnconfirmed(active.HighPrepared))
	})
}

// slowLink reports whether a replica's lag, in time, exceeds [maxLag]. The agent on the replica's
// node measures the lag by polling the active over the same network route as the stream. So a slow
// link shows as lag even if there are no writes.
//
// The result is false just after either copy has changed its state, as in a takeover, because the
// agent may not have polled the new active yet.
func (t *Tracker) slowLink(c member) bool {
	steady := func(node string, state mcbp.VBucketState) bool {
		return !slices.ContainsFunc(t.node(node).snapshots, func(s snapshot) bool { return s.copies[c.VB].State != state })
	}
	return t.latest(c.Node).copies[c.VB].Lag > maxLag && steady(c.active, mcbp.VBucketActive) && steady(c.Node, mcbp.VBucketReplica)
}
