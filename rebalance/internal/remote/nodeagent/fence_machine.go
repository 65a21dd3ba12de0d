package nodeagent

import (
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// An agent that has lost the leader only lets its node serve while it has proof that the node isn't
// being replaced. The proof has two parts:
//
//   - At least half of the other nodes show that they can reach this node's engine. A leader only
//     fails an unreachable node over if most of the others can't. So this part ends first.
//   - No node that answers has a map that gives away a copy which is still active here. This part
//     catches what the first can't know, such as a failover by hand, or a node's new address.

const (
	// suspicionDelay is how long the leader must have been silent before the agent asks the other
	// nodes. A leader sends a heartbeat every second.
	suspicionDelay = 2500 * time.Millisecond
	// The agent fences its node between minFenceDelay and maxFenceDelay after the leader's last
	// heartbeat. Before the first, the leader's session hasn't expired. The second leaves
	// fenceMargin to stop the actives within 10 s of a cut.
	minFenceDelay = 5 * time.Second
	maxFenceDelay = 8 * time.Second
	fenceMargin   = 2 * time.Second
	// fewestRounds is how many rounds in a row must lack the proof. One isn't enough, because the
	// agent itself may have been frozen while its questions timed out.
	fewestRounds = 2
	// roundInterval is the shortest time between the starts of two rounds. A round that overruns
	// its timeout by as much shows that the agent wasn't running.
	roundInterval = time.Second
	// liftDelay is how long a fenced node must have had the proof again before its agent lifts the
	// fence without a leader, and the time between two attempts. By then, a failover that was
	// decided during the cut has sent the other nodes its map.
	liftDelay = 10 * time.Second
)

// A fenceStep is what an agent does after a [round].
type fenceStep uint8

const (
	keepState fenceStep = iota
	fenceNode
	liftFence
)

// fenceMachine decides when an agent that has lost the leader fences its node, and when it tries to
// lift that fence.
type fenceMachine struct {
	// after is the delay of an automatic failover.
	after time.Duration
	// unproved is how long the latest rounds in a row have taken in which too few nodes reached
	// this one, and rounds counts them.
	unproved time.Duration
	rounds   int
	// liftAt is the silence of the leader at which the agent next tries to lift the fence. It is 0
	// unless the agent has fenced the node and heard no leader since, because a leader may have had
	// a reason to leave the fence in place.
	liftAt time.Duration
	// leaderSilence is that of the last round.
	leaderSilence time.Duration
}

// evidence is what another node has shown in a [round].
type evidence struct {
	// replicates means that the own engine has heard from that node's replication since the round
	// before.
	replicates bool
	// agent is the answer of that node's agent, or nil.
	agent *wire.Probed
	// isEngineGone means that the network has failed on the way to that node's engine, in any way.
	// A name that can't be resolved doesn't count, nor does a refused certificate or password.
	isEngineGone bool
}

// reaches reports whether the other node counts as reaching this one. Without an answer from its
// agent, it is enough that its engine answers, because that engine would show a failover's map.
func (e evidence) reaches() bool {
	if e.agent != nil {
		return e.replicates || !e.agent.Gone
	}
	return e.replicates || !e.isEngineGone
}

// A round is one attempt to get the proof.
type round struct {
	took   time.Duration
	others []evidence
	// isEngineSilent means that the node's engine doesn't even answer its own agent.
	isEngineSilent bool
	// isReplaced means that another node's map gives away a copy that is active here.
	isReplaced bool
	// isPaused means that a maintenance window rules out an automatic failover.
	isPaused bool
	// leaderSilence is the time since the leader's last heartbeat, as of the end of the round.
	leaderSilence time.Duration
}

// reachedBy counts the other nodes that reach this one.
//
// A frozen engine answers no agent, even without a cut. Its fence would only take effect once it
// has recovered. So while it is frozen, another node counts if that node's engine answers, which
// would show a failover's map.
func (r round) reachedBy() (count int) {
	for _, e := range r.others {
		if r.isEngineSilent && e.agent != nil && e.agent.Gone {
			e.agent = nil
		}
		if e.reaches() {
			count++
		}
	}
	return count
}

// delay returns how long the leader must have been silent before the node is fenced. It is as long
// as the failover allows, because a standby may take over meanwhile, or the network may recover.
func (m *fenceMachine) delay() time.Duration {
	return min(max(m.after-fenceMargin, minFenceDelay), maxFenceDelay)
}

// probeTimeout returns how long a round waits for the other nodes.
func (m *fenceMachine) probeTimeout() time.Duration {
	return (m.delay() - suspicionDelay) / fewestRounds
}

// untilRound returns how long to wait before the next round can be due, or 0 if it is due.
func (m *fenceMachine) untilRound(isArmed bool, leaderSilence time.Duration) time.Duration {
	if isArmed && leaderSilence >= suspicionDelay {
		return 0
	}
	*m = fenceMachine{after: m.after}
	if !isArmed {
		return roundInterval
	}
	return suspicionDelay - leaderSilence
}

// handleRound takes the result of a round, and returns what the agent must do now.
func (m *fenceMachine) handleRound(r round) fenceStep {
	if r.leaderSilence < m.leaderSilence { // a heartbeat has arrived since the last round
		*m = fenceMachine{after: m.after}
	}
	m.leaderSilence = r.leaderSilence
	wasFrozen, isCutOff := r.took > m.probeTimeout()+roundInterval, 2*r.reachedBy() < len(r.others)
	if wasFrozen || !isCutOff {
		m.rounds, m.unproved = 0, 0
	} else {
		m.rounds, m.unproved = m.rounds+1, m.unproved+max(r.took, roundInterval)
	}
	isOverdue := m.rounds >= fewestRounds && m.unproved >= m.delay()-suspicionDelay && r.leaderSilence >= m.delay()
	switch {
	case isOverdue && !r.isPaused, r.isReplaced && r.leaderSilence >= suspicionDelay:
		m.liftAt = r.leaderSilence + liftDelay
		return fenceNode
	case m.liftAt == 0:
	case wasFrozen || isCutOff:
		m.liftAt = r.leaderSilence + liftDelay
	case r.leaderSilence >= m.liftAt:
		m.liftAt = r.leaderSilence + liftDelay
		return liftFence
	}
	return keepState
}
