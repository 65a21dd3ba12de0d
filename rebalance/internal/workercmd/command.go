// Package workercmd defines the commands for the worker of a bucket on a node, and their answers.
// Both are plain data that can be encoded as JSON, so that a worker can run in its own process.
package workercmd

import (
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Command is a change or a read.
type Command interface {
	// String describes the command, for messages such as "waited for n3: …".
	String() string
}

// Change is a [Command] that modifies state. A worker only executes changes of the epoch that the
// worker is prepared for. It executes changes to the same vbucket in the order of their arrival.
type Change interface {
	Command
	UnderEpoch() uint64
}

// Ahead pairs a command with the next command for the same vbucket. A remote agent may start the
// second command as soon as the first has succeeded, which saves a round trip. The caller still has
// to send the second command to get its answer.
type Ahead struct {
	Command
	Next Command
}

// Token is the fencing token of a [Change].
type Token struct {
	// Epoch identifies the operation that sends the change. Each rebalance and each janitor run
	// gets a new, higher epoch from the store, so that a worker can refuse the changes of an older
	// operation.
	Epoch uint64 `json:"epoch"`
	// Owner names who is responsible for the streams that the command opens. Until that owner sends
	// [Release], only the owner may reopen such a stream. If Owner is empty, the node's replication
	// manager is responsible, and reopens the streams by itself after a crash.
	Owner string `json:"owner"`
	// Load, if set, identifies the incarnation of the bucket that the command relies on, as in
	// [Copies].Load. On any other incarnation, the worker refuses to set states or admit clients.
	Load string `json:"load,omitempty"`
}

// UnderEpoch returns the token's epoch. Through this method, every command that embeds a Token
// implements [Change].
func (t Token) UnderEpoch() uint64 { return t.Epoch }

// SetState makes a copy active, replica or dead, and creates it if there is none.
type SetState struct {
	Token
	VB    uint16            `json:"vb"`
	State mcbp.VBucketState `json:"state"`
	// Topology has the one or two chains that durable writes must satisfy. Only an active has one.
	Topology [][]string `json:"topology,omitempty"`
}

// SetStream makes a copy replicate from Producer, or closes the copy's stream if Producer is empty.
// It is answered once the stream is up, or closed. A stream that would roll the copy back is
// refused with a *dcp.RollbackRefused, because a producer that was killed may come back with less
// data than its replicas.
type SetStream struct {
	Token
	VB       uint16 `json:"vb"`
	Producer string `json:"producer"`
}

// Takeover makes the node the active in place of Producer. It cannot be cancelled once started.
// Like [SetStream], it never rolls the copy back.
type Takeover struct {
	Token
	VB       uint16 `json:"vb"`
	Producer string `json:"producer"`
}

// DeleteCopy deletes a copy unless it is active. It succeeds if there is none.
type DeleteCopy struct {
	Token
	VB uint16 `json:"vb"`
}

// ApplyStates does three things in this order: it closes all streams but those in Retain, sets
// states, and deletes copies.
type ApplyStates struct {
	Token
	Retain map[uint16]string `json:"retain"`
	States []CopyState       `json:"states"`
	Delete []uint16          `json:"delete"`
}

// CopyState is what [ApplyStates] sets on one vbucket.
type CopyState struct {
	VB       uint16            `json:"vb"`
	State    mcbp.VBucketState `json:"state"`
	Topology [][]string        `json:"topology,omitempty"`
}

// OpenStreams opens the given streams, a map from vbucket to producer, unless they are already up.
type OpenStreams struct {
	Token
	Streams map[uint16]string `json:"streams"`
	// Resume forbids rollbacks: a stream that would roll its copy back fails with a
	// *dcp.RollbackRefused. The manager then compares the copies, and may send the command again
	// with Resume set to false.
	//
	// That allows the rollback, but only on the connection on which it was refused. If that
	// connection has been lost since, the producer may have lost more data, so the manager's
	// comparison may be out of date.
	Resume bool `json:"resume,omitempty"`
	// Patience, unless 0, is how long to wait for resumed streams. Those that are not up by then
	// are opened in the background, and don't count as a failure. Agents of earlier releases ignore
	// it.
	Patience time.Duration `json:"patience,omitempty"`
	// ConnectTimeout, unless 0, is how long to wait for the connection to a producer if Resume is
	// set. If a stream has no connection by then, the command reports a *dcp.NotConnectedError for
	// it, but the worker keeps trying to open it in the background. Agents of earlier releases
	// ignore this field.
	ConnectTimeout time.Duration `json:"connect_timeout,omitempty"`
}

// EndStreams ends all streams from the given producers, even hung ones, and does not restore the
// streams. Once it has succeeded, no more data arrives from these producers.
type EndStreams struct {
	Token
	Producers []string `json:"producers"`
}

// EnableTraffic lets clients use the bucket on the node. Until a restarted engine gets this
// command, it refuses clients' writes. However, it already executes their reads, deletes and
// touches.
type EnableTraffic struct{ Token }

// Release says that the token's Owner has finished with its streams. From then on, the node's
// replication manager is responsible for them again, and reopens them after a crash.
type Release struct{ Token }

func (c SetState) String() string {
	if len(c.Topology) == 0 {
		return "state " + c.State.String()
	}
	return "state " + c.State.String() + " with " + TopologyText(c.Topology)
}

// TopologyText returns a topology as text, empty if there is none.
func TopologyText(chains [][]string) string {
	if len(chains) == 0 {
		return ""
	}
	text := "topology"
	for _, chain := range chains {
		text += " " + vbmap.Chain(chain).String()
	}
	return text
}

func (c SetStream) String() string {
	if c.Producer == "" {
		return "close of its stream"
	}
	return "stream from " + c.Producer
}

func (c Takeover) String() string { return "takeover from " + c.Producer }
func (DeleteCopy) String() string { return "deletion of its copy" }
func (c ApplyStates) String() string {
	return fmt.Sprintf("%d states, %d deletions", len(c.States), len(c.Delete))
}
func (c OpenStreams) String() string { return fmt.Sprintf("%d streams", len(c.Streams)) }
func (c EndStreams) String() string {
	return "end of the streams from " + strings.Join(c.Producers, ", ")
}
func (EnableTraffic) String() string { return "admission of clients" }
func (c Release) String() string     { return "release by " + c.Owner }

// Prepare makes a worker accept an epoch and refuse lower ones. The answer comes when everything
// from lower epochs has ended.
type Prepare struct {
	Epoch uint64 `json:"epoch"`
}

// EndReplications ends the replications into a node that no longer has any copies. Unlike a
// [Change], it has no epoch: such a node gets no further [Prepare], so its worker would refuse the
// current epoch.
type EndReplications struct{}

// Expel makes the node's own engine close its streams to the consumers whose agents can't be
// reached. Otherwise a takeover by such a consumer could still change the state of a copy on this
// node. Closing ordinary replications does no harm, because they reconnect by themselves. Expel
// needs no epoch, and is answered with [Expelled] once no takeover by these consumers can change
// anything on this node.
type Expel struct {
	Consumers []string `json:"consumers"`
}

// Expelled lists the vbuckets whose copies a takeover has set to dead. For each of them, one of the
// consumers has become active instead, or will when the takeover's last message reaches it.
type Expelled struct {
	Dead []uint16 `json:"dead,omitempty"`
}

func (c Prepare) String() string       { return fmt.Sprintf("preparation for epoch %d", c.Epoch) }
func (EndReplications) String() string { return "the close of its streams" }
func (c Expel) String() string {
	return "the end of the takeovers by " + strings.Join(c.Consumers, ", ")
}

// These commands only read. A worker answers them at any time, whichever epoch it is prepared for.
type (
	// ReadSeqno is answered with [Seqnos].
	ReadSeqno struct {
		VB uint16 `json:"vb"`
	}
	// AwaitPersisted waits until the copy has persisted Seqno, and is answered with [Persisted].
	AwaitPersisted struct {
		VB    uint16 `json:"vb"`
		Seqno uint64 `json:"seqno"`
	}
	// ReadBackfill asks a producer how much it still has to send to Consumer, and is answered with
	// [Backfill].
	ReadBackfill struct {
		VB       uint16 `json:"vb"`
		Consumer string `json:"consumer"`
	}
	// ReadDigest is answered with [Digest].
	ReadDigest struct {
		VB uint16 `json:"vb"`
		// Data asks for a digest of the documents, not just seqnos.
		Data bool `json:"data"`
	}
	// ReadHistory is answered with [History].
	ReadHistory struct {
		VB uint16 `json:"vb"`
	}
	// ReadReplication asks which node the copy replicates from, and is answered with [Replication].
	ReadReplication struct {
		VB uint16 `json:"vb"`
	}
	// Query asks for all copies and streams, and is answered with [Copies]. Set Items sparingly: to
	// count items, an engine opens every copy's file.
	Query struct {
		Items bool `json:"items,omitempty"`
	}
)

func (c ReadSeqno) String() string      { return "its seqno" }
func (c AwaitPersisted) String() string { return fmt.Sprintf("persistence of seqno %d", c.Seqno) }
func (c ReadBackfill) String() string   { return "the backfill of " + c.Consumer }
func (c ReadDigest) String() string     { return "its digest" }
func (ReadHistory) String() string      { return "its failover log" }
func (ReadReplication) String() string  { return "its stream" }
func (Query) String() string            { return "its vbucket states" }

// Seqnos are the position of a copy.
type Seqnos struct {
	High      uint64 `json:"high"`
	Persisted uint64 `json:"persisted"`
	// Durable is zero if an agent before 1.1 has answered.
	Durable DurablePosition `json:"durable,omitzero"`
}

// DurablePosition is a copy's UUID, and the seqnos of its last prepared and last completed durable
// writes. If two readings of an active are equal, the active has neither acknowledged a durable
// write nor lost its history in between.
type DurablePosition struct {
	UUID      uint64 `json:"uuid"`
	Prepared  uint64 `json:"prepared"`
	Completed uint64 `json:"completed"`
}

// Persisted is the answer to [AwaitPersisted]. Again means that the engine timed out before the
// seqno was persisted. The engine is alive, so ask again.
type Persisted struct {
	Again bool `json:"again"`
}

// Backfill is the answer to [ReadBackfill]. Status is the state of the stream, in the producer's
// own words. Items estimates how many items the producer still has to send. It is only meaningful
// if Status shows a live stream, because the producer also reports 0 for a stream that doesn't
// exist.
type Backfill struct {
	Status string `json:"status"`
	Items  uint64 `json:"items"`
}

// Digest summarises a copy's data at one moment.
type Digest struct {
	High uint64 `json:"high"`
	UUID uint64 `json:"uuid"`
	// Digest is empty if the engine doesn't support digests.
	Digest string `json:"digest,omitempty"`
	// Inside means that the copy was in the middle of a snapshot, so its documents are not
	// consistent at any seqno.
	Inside bool `json:"inside,omitempty"`
}

// History is a copy's failover log.
type History struct {
	// Entries has the newest branch first.
	Entries []kv.FailoverEntry `json:"entries"`
	// High and HighPrepared are the copy's high seqno and high prepared seqno. They were read after
	// the failover log, and are 0 if the engine doesn't report them for this copy.
	High         uint64 `json:"high,omitempty"`
	HighPrepared uint64 `json:"high_prepared,omitempty"`
	// Load is as in [Copies].
	Load string `json:"load,omitempty"`
}

// Replication is the state of the stream into a copy.
type Replication struct {
	// Producer is where the live stream comes from, Wanted where it should come from. They are
	// empty if there is no such stream.
	Producer string `json:"producer,omitempty"`
	Wanted   string `json:"wanted,omitempty"`
	// Problem is why there is no live stream, if known. RetryAt is the time of the next attempt.
	Problem string    `json:"problem,omitempty"`
	RetryAt time.Time `json:"retry_at,omitzero"`
}

// Copies is the answer to [Query]. It describes all copies of a bucket on a node, and their
// streams. Successive answers with the same content may share the Go maps in their fields, so clone
// such a map before you change it.
type Copies struct {
	Copies map[uint16]Copy `json:"copies"`
	// Streams lists the streams that are up, and Wanted those that should be up. Both map a vbucket
	// to its producer.
	Streams map[uint16]string `json:"streams"`
	Wanted  map[uint16]string `json:"wanted"`
	// Heard is, for each other node, the time since it last sent anything over a replication into
	// this node. It is in whole minutes, so that answers stay the same unless something has
	// changed.
	Heard map[string]time.Duration `json:"heard,omitempty"`
	// Silent is like Heard, but in whole seconds. It only lists nodes that have sent nothing for
	// longer than a healthy replication would.
	Silent map[string]time.Duration `json:"silent,omitempty"`
	// Admits means that clients are admitted.
	Admits bool `json:"admits"`
	// Load identifies the bucket's incarnation: it is the ID that the engine was given when it
	// loaded the bucket. It is empty if the agent runs release 0.6, or if the bucket was loaded
	// under that release.
	Load string `json:"load,omitempty"`
	// Loaded holds the seqno that each active copy had in its file when the bucket was loaded, if
	// the engine reports that. Loaded is only set while clients haven't been admitted yet.
	Loaded map[uint16]uint64 `json:"loaded,omitempty"`
	// Addr is the node's address at the time of the query. The manager sets it.
	Addr string `json:"-"`
}

// Repeats reports whether c is known to equal earlier, without comparing the individual copies. It
// returns false for equal answers that don't share their maps.
func (c Copies) Repeats(earlier Copies) bool {
	return lists.Shared(c.Copies, earlier.Copies) && lists.Shared(c.Streams, earlier.Streams) && lists.Shared(c.Wanted, earlier.Wanted) &&
		maps.Equal(c.Heard, earlier.Heard) && maps.Equal(c.Silent, earlier.Silent) &&
		c.Admits == earlier.Admits && c.Load == earlier.Load &&
		c.Addr == earlier.Addr
}

// Copy is one vbucket on one node.
type Copy struct {
	State    mcbp.VBucketState `json:"state"`
	Topology [][]string        `json:"topology,omitempty"`
	// HighSeqno is the last change received. Complete is the seqno up to which nothing is missing.
	// They differ in the middle of a snapshot.
	HighSeqno    uint64 `json:"high_seqno"`
	Complete     uint64 `json:"complete"`
	HighPrepared uint64 `json:"high_prepared"`
	// Completed is the seqno of the last durable write that was committed or aborted, or 0 if there
	// is none or the agent doesn't report it.
	Completed uint64 `json:"completed,omitempty"`
	// Visible is the seqno of the last change that clients can read, or 0 if the node doesn't
	// report it.
	Visible   uint64 `json:"visible,omitempty"`
	Persisted uint64 `json:"persisted"`
	UUID      uint64 `json:"uuid"`
	Items     uint64 `json:"items"`
	// Lag is the replication lag: the replica has every change that its active had this long ago.
	// It is 0 if unknown. Neither workers that run inside a manager nor agents of earlier releases
	// measure it.
	Lag time.Duration `json:"lag,omitempty"`
}

// LastDurable returns the seqno up to which the copy may have durable writes. This is normally
// HighPrepared.
//
// But HighPrepared lags while a copy is waiting for its disk, as a replica does after a backfill.
// Such a copy can be recognised because it has received the commit or abort of a durable write
// beyond HighPrepared, and hasn't persisted everything. Any of its changes may be durable then, so
// the result is at least Complete.
func (c Copy) LastDurable() uint64 {
	if c.Completed > c.HighPrepared && c.Persisted < c.Complete {
		return max(c.HighPrepared, c.Complete)
	}
	return c.HighPrepared
}
