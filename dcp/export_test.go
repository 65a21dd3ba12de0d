//go:build !race

package dcp

import (
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/dcp/relay"
)

// This file lets the exploration (explore_test.go) drive the machines that we ship. The exploration
// is in package dcp_test, so that its referee can't borrow their logic.

// RawConsumer is the state machine of a replication connection, without the process that normally
// runs it. Each method takes an event and its time, and returns the effects to carry out, in order.
type RawConsumer struct{ machine *consumerMachine }

type (
	// RawChange is an operation on one vbucket's stream, such as opening or closing it. If a call
	// has several operations for the same vbucket, they run in order.
	RawChange = streamChange
	// RawKind is what an operation does.
	RawKind = opKind
	// RawCall identifies a call. Use each value only once.
	RawCall = callID
)

// The operations.
const (
	RawAdd      = opAdd
	RawClose    = opClose
	RawTakeover = opTakeover
)

// The effects of the two machines.
type (
	RawEffect        = replicationEffect
	RawInject        = injectEffect
	RawAnswer        = answerEffect
	RawStreamEnded   = streamEndedEffect
	RawWatch         = watchEffect
	RawCrash         = crashEffect
	RawShutDone      = shutDoneEffect
	RawJoin          = joinEffect
	RawForward       = forwardEffect
	RawReply         = replyEffect
	RawPublish       = publishEffect
	RawCloseConsumer = closeConsumerEffect
)

// RawTraffic lets [RawConsumer.Tick] query the traffic on the sockets, to tell an operation that is
// slow from one that is stuck.
type RawTraffic struct {
	// Progress returns a counter that rises with each CONTROL frame on the connection, and with
	// each frame of the vbucket's stream. A rise counts as progress for the vbucket's pending
	// stream operation.
	Progress func(vb uint16) uint64
	// Unwritten reports whether frames from a [RawInject] are still waiting to be written to the
	// given socket.
	Unwritten func(side relay.Side) bool
}

func (t RawTraffic) progress(vb uint16) uint64         { return t.Progress(vb) }
func (t RawTraffic) hasUnwritten(side relay.Side) bool { return t.Unwritten(side) }

// NewRawConsumer returns the state machine of a new connection, in which frames are not yet relayed
// between the consumer's and the producer's socket.
func NewRawConsumer(limits Limits) *RawConsumer { return &RawConsumer{newConsumerMachine(limits)} }

// Opened tells the machine that frames are now relayed between the consumer's and the
// producer's socket.
func (c *RawConsumer) Opened(now time.Time) []RawEffect {
	c.machine.handleOpened(now)
	return c.machine.takeEffects()
}

// Request accepts a call. It is answered by one [RawAnswer], or by a crash.
func (c *RawConsumer) Request(call RawCall, changes []RawChange, now time.Time) []RawEffect {
	c.machine.request(call, changes, now)
	return c.machine.takeEffects()
}

// Shut begins the planned stop. It is answered by one [RawShutDone], or by a crash.
func (c *RawConsumer) Shut(call RawCall, now time.Time) []RawEffect {
	c.machine.shut(call, now)
	return c.machine.takeEffects()
}

// Frame shows the machine a control frame from one of the nodes, and returns whether to forward or
// drop it. Call it for every frame for which [relay.DefaultTable] has the action [relay.ActionAsk].
// Pass each socket's frames in the order in which they were read.
func (c *RawConsumer) Frame(from relay.Side, f mcbp.Frame, now time.Time) (relay.Verdict, []RawEffect) {
	verdict := c.machine.handleFrame(from, f, now)
	return verdict, c.machine.takeEffects()
}

// Tick checks the deadlines. Call it regularly while [RawConsumer.Awaits] is true.
func (c *RawConsumer) Tick(now time.Time, seen RawTraffic) []RawEffect {
	c.machine.tick(now, seen)
	return c.machine.takeEffects()
}

// Awaits reports whether the machine is waiting for an answer from a node.
func (c *RawConsumer) Awaits() bool { return c.machine.isAwaitingAnswer() }

// Streams returns the vbuckets with a live stream, sorted.
func (c *RawConsumer) Streams() []uint16 { return c.machine.streams() }

// RawReplicator is the state machine that sits between a [Manager] and the connections of one
// replication. It forwards calls to the consumer connection, and makes sure that each gets a reply
// even if a connection crashes.
type RawReplicator struct{ machine *replicatorMachine }

// RawConn is one incarnation of a connection process.
type RawConn struct{ pid *actors.PID }

// NewRawConn returns a new incarnation.
func NewRawConn() *RawConn { return &RawConn{pid: new(actors.PID)} }

// NewRawReplicator returns the state machine of a replication that has no connections yet.
func NewRawReplicator(replication Replication, limits Limits) *RawReplicator {
	return &RawReplicator{newReplicatorMachine(replication, limits)}
}

// Started reports that a connection process has been started or restarted, and has yet to open its
// socket. The role is [RoleConsumer] or [RoleProducer].
func (r *RawReplicator) Started(role string, conn *RawConn, now time.Time) []RawEffect {
	r.machine.handleStarted(role, conn.pid, now)
	return r.machine.take()
}

// Refused reports a failed attempt to open a connection.
func (r *RawReplicator) Refused(err error) []RawEffect {
	r.machine.handleConnectFailed(err)
	return r.machine.take()
}

// Opened reports that a connection has opened its socket for DCP.
func (r *RawReplicator) Opened(role string, conn *RawConn, now time.Time) []RawEffect {
	r.machine.handleOpened(role, conn.pid, now)
	return r.machine.take()
}

// Down reports that a connection process has exited.
func (r *RawReplicator) Down(role string, conn *RawConn, reason error, now time.Time) []RawEffect {
	r.machine.handleDown(role, conn.pid, reason, now)
	return r.machine.take()
}

// Request accepts a call. It is answered by one [RawReply].
func (r *RawReplicator) Request(call RawCall, changes []RawChange, now time.Time) []RawEffect {
	r.machine.request(call, changes, now)
	return r.machine.take()
}

// Answered handles the connection machine's answer to a forwarded call.
func (r *RawReplicator) Answered(call RawCall, errs map[uint16]error) []RawEffect {
	r.machine.handleAnswer(call, errs)
	return r.machine.take()
}

// CancelWaiting fails the calls that have not been forwarded to a connection yet.
func (r *RawReplicator) CancelWaiting(err error) []RawEffect {
	r.machine.cancelWaiting(err)
	return r.machine.take()
}

// Fence asks for the consumer connection to be closed and reopened, which ends all its streams. The
// call is answered by a [RawReply] once the consumer connection has been reopened.
func (r *RawReplicator) Fence(call RawCall) []RawEffect {
	r.machine.fence(call)
	return r.machine.take()
}

// FenceAfter is like [RawReplicator.Fence], but only has to end the streams of the consumer
// connection with the given number; see [RawReplicator.Incarnation]. The reply comes as soon as any
// later connection is open, which may be at once.
func (r *RawReplicator) FenceAfter(call RawCall, incarnation uint64) []RawEffect {
	r.machine.fenceAfter(call, incarnation)
	return r.machine.take()
}

// BeginShut begins the planned stop: later calls are refused.
func (r *RawReplicator) BeginShut() []RawEffect {
	r.machine.beginShut()
	return r.machine.take()
}

// Tick checks the deadlines. Call it regularly while [RawReplicator.Waits] is true.
func (r *RawReplicator) Tick(now time.Time) []RawEffect {
	r.machine.tick(now)
	return r.machine.take()
}

// Waits reports whether a call is waiting for the sockets to be connected.
func (r *RawReplicator) Waits() bool { return r.machine.isWaiting() }

// Joined reports whether frames are being relayed between the consumer's and the producer's socket.
func (r *RawReplicator) Joined() bool { return r.machine.joined }

// Incarnation returns the number of the current consumer connection, counting from 1.
func (r *RawReplicator) Incarnation() uint64 { return r.machine.incarnation }
