package insync

import (
	"slices"
	"time"
)

// The streams into a node end with its workers: when its agent restarts, or its address or agent
// changes. The manager knows of that seconds before a poll opens the gaps. Meanwhile the status
// must not call the replicas in sync, or a script would go on to stop the next node. Handovers and
// failbacks use the same count. A failover doesn't, because it makes its own poll.

// interruption is the state of a node whose streams may have ended. The zero value means that they
// haven't, or are all back.
type interruption struct {
	at time.Time
	// streams are the node's streams at its last poll since then.
	streams map[uint16]string
}

// StreamsInterrupted records that the streams into a node may have ended at the given time.
func (t *Tracker) StreamsInterrupted(node string, at time.Time) {
	t.node(node).interruption = interruption{at: at}
}

// noteResumed records which streams of interrupted nodes are back.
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

// isInterrupted reports whether a replica has yet to show its stream after an interruption.
func (t *Tracker) isInterrupted(c member) bool {
	i := t.node(c.Node).interruption
	return !i.at.IsZero() && i.streams[c.VB] != c.active
}
