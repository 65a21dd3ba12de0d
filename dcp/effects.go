package dcp

import (
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// replicationEffect is an action that one of a replication's machines asks its process to carry
// out. A process carries out effects in the order in which it gets them.
type replicationEffect interface{ isReplicationEffect() }

// Effects of a [consumerMachine].
type (
	// injectEffect writes a frame to one of the sockets, at a frame boundary in the relayed
	// traffic.
	injectEffect struct {
		To    relay.Side
		Frame mcbp.Frame
	}
	// answerEffect answers a call. The call succeeded for every vbucket that is not in Errs.
	answerEffect struct {
		Call callID
		Errs map[uint16]error
	}
	// streamEndedEffect reports that a live stream ended although no call closed it.
	streamEndedEffect struct {
		VB     uint16
		Opaque mcbp.Opaque
		Reason mcbp.EndReason
	}
	// watchEffect lists the vbuckets whose frames from the producer the process must count from now
	// on, so that the machine can tell a slow operation from one that is stuck.
	watchEffect struct{ VBs []uint16 }
	// crashEffect ends the connection. The process closes both sockets and fails every open call
	// with the reason. The machine accepts no more events.
	crashEffect struct{ Reason error }
	// shutDoneEffect reports that a planned stop has finished.
	shutDoneEffect struct{ Call callID }
)

func (injectEffect) isReplicationEffect()      {}
func (answerEffect) isReplicationEffect()      {}
func (streamEndedEffect) isReplicationEffect() {}
func (watchEffect) isReplicationEffect()       {}
func (crashEffect) isReplicationEffect()       {}
func (shutDoneEffect) isReplicationEffect()    {}

// Effects of a [replicatorMachine].
type (
	// joinEffect starts relaying frames between the consumer's and the producer's socket.
	joinEffect struct{}
	// forwardEffect passes a call to the consumer connection. Its result belongs to
	// [replicatorMachine.handleAnswer].
	forwardEffect struct {
		Call    callID
		Changes []streamChange
	}
	// replyEffect is the result of a request or a fence. Err is set if the whole call failed, and
	// Errs has the failures of individual vbuckets. Incarnation is the number of the consumer
	// connection that got the call, counting from 1, or 0 if none did.
	replyEffect struct {
		Call        callID
		Errs        map[uint16]error
		Err         error
		Incarnation uint64
	}
	// publishEffect is an event for subscribers.
	publishEffect struct{ Event Event }
	// closeConsumerEffect ends the consumer connection, so that it is restarted.
	closeConsumerEffect struct{ Reason error }
)

func (joinEffect) isReplicationEffect()          {}
func (forwardEffect) isReplicationEffect()       {}
func (replyEffect) isReplicationEffect()         {}
func (publishEffect) isReplicationEffect()       {}
func (closeConsumerEffect) isReplicationEffect() {}
