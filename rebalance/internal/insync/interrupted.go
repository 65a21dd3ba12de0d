package insync

import (
	"slices"
	"time"
)

// All streams into a node end when the node's agent restarts, or when the node gets another address
// or another agent, because the workers that run the streams end too. The manager learns of such an
// event a few seconds before a poll shows that the streams are gone, and the replicas are marked as
// out of sync.
//
// During those seconds, the status must not say that the node's replicas are in sync, or a script
// would go on to stop the next node. So [Tracker.Safety] counts them as out of sync until a poll
// shows their streams again. The manager checks that count too, before it moves actives back to a
// node that has returned. A failover doesn't, because it makes its own poll.

// interruption tracks the recovery of a node's incoming DCP streams after an event that may have
// ended them, such as a restart of the node's agent. The zero value means that no recovery is
// pending.
type interruption struct {
	// at is the time of the event, such as an agent's restart, that may have ended the streams.
	// Only a later poll can show that they are open again.
	at time.Time
	// streams maps each vbucket to the producer of its live stream into the node. It is nil until
	// the node has answered a poll that was sent after the interruption.
	streams map[uint16]string
}

// StreamsInterrupted records that the streams into a node may have ended at the given time.
func (t *Tracker) StreamsInterrupted(node string, at time.Time) {
	t.node(node).interruption = interruption{at: at}
}

// noteResumed updates the [interruption] of each node whose incoming streams may have ended. It
// records which of those streams the poll shows to be open again, and ends the interruption once
// they all are.
func (t *Tracker) noteResumed(p *poll) {
	for name, answer := range p.Answers {
		switch n := t.node(name); {
		case n.interruption.at.IsZero() || p.At.Before(n.interruption.at):
		case p.hasAllStreams(name):
			n.interruption = interruption{}
		default:
			n.interruption.streams = answer.Streams
		}
	}
}

func (p *poll) hasAllStreams(node string) bool {
	for vb, chain := range p.Map {
		if slices.Contains(chain.Replicas(), node) && !p.follows(uint16(vb), node, chain.Active()) {
			return false
		}
	}
	return true
}

// isInterrupted reports whether the streams into a replica's node were interrupted, and no poll has
// shown the replica's stream since.
func (t *Tracker) isInterrupted(c member) bool {
	i := t.node(c.Node).interruption
	return !i.at.IsZero() && i.streams[c.VB] != c.active
}
