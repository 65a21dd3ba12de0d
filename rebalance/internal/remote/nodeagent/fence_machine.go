package nodeagent

import "time"

const (
	// suspicionDelay is how long the leader must have been silent before the agent probes the other
	// nodes. A leader sends a heartbeat every second.
	suspicionDelay = 2500 * time.Millisecond
	// The agent fences its node between minFenceDelay and maxFenceDelay after the leader's last
	// heartbeat. Before the first, the leader's session hasn't expired. The second leaves
	// fenceMargin to stop the actives within 10 s of a cut.
	minFenceDelay = 5 * time.Second
	maxFenceDelay = 8 * time.Second
	fenceMargin   = 2 * time.Second
	// silentRounds is how many rounds of probes in a row must find most nodes silent. One isn't
	// enough, because the agent itself may have been frozen while its probes timed out.
	silentRounds = 2
	// roundInterval is the shortest time between the starts of two rounds. A round that overruns
	// its timeout by as much shows that the agent wasn't running.
	roundInterval = time.Second
	// liftDelay is how long a fenced node must have reached the others again before its agent lifts
	// the fence without a leader, and the time between two attempts. By then, a failover that was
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
	// rounds counts the latest rounds in a row in which most other nodes were silent.
	rounds int
	// liftAt is the silence of the leader at which the agent next tries to lift the fence. It is 0
	// unless the agent has fenced the node and heard no leader since, because a leader may have had
	// a reason to leave the fence in place.
	liftAt time.Duration
	// leaderSilence is that of the last round.
	leaderSilence time.Duration
}

// A round is one attempt to reach all other nodes.
type round struct {
	took time.Duration
	// others counts the other nodes, and silent those of them that haven't answered.
	others, silent int
	// leaderSilence is the time since the leader's last heartbeat, as of the end of the round.
	leaderSilence time.Duration
}

// delay returns how long the leader must have been silent before the node is fenced. It is as long
// as the failover allows, because a standby may take over meanwhile, or the network may recover.
func (m *fenceMachine) delay() time.Duration {
	return min(max(m.after-fenceMargin, minFenceDelay), maxFenceDelay)
}

// probeTimeout returns how long a round waits for the other nodes.
func (m *fenceMachine) probeTimeout() time.Duration {
	return (m.delay() - suspicionDelay) / silentRounds
}

// untilRound returns how long to wait before the next round can be due, or 0 if it is due.
func (m *fenceMachine) untilRound(isArmed bool, leaderSilence time.Duration) time.Duration {
	if isArmed && leaderSilence >= suspicionDelay {
		return 0
	}
	m.rounds, m.liftAt = 0, 0
	if !isArmed {
		return roundInterval
	}
	return suspicionDelay - leaderSilence
}

// handleRound takes the result of a round, and returns what the agent must do now.
func (m *fenceMachine) handleRound(r round) fenceStep {
	if r.leaderSilence < m.leaderSilence { // a heartbeat has arrived since the last round
		m.liftAt = 0
	}
	m.leaderSilence = r.leaderSilence
	wasFrozen, isCutOff := r.took > m.probeTimeout()+roundInterval, 2*r.silent > r.others
	if m.rounds++; wasFrozen || !isCutOff {
		m.rounds = 0
	}
	switch {
	case m.rounds >= silentRounds && r.leaderSilence >= m.delay():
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
