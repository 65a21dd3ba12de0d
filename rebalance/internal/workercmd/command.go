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

// Command is a request to a worker, the process that controls one bucket on one node. A command
// either modifies the node (see [Change]) or only reads from it.
type Command interface {
	// String describes the command, for messages such as "waited for n3: …".
	String() string
}

// Change is a [Command] that modifies a node. It carries an epoch, a number that identifies the
// rebalance or other operation that sends it. The worker only executes the change if it has
// accepted that epoch in its latest [Prepare] command. Changes to the same vbucket run in the order
// in which they arrive.
type Change interface {
	Command
	UnderEpoch() uint64
}

// Token is the fencing token of a [Change].
type Token struct {
	// Epoch is a number that identifies the operation that sends the change, such as a rebalance or
	// a janitor run. Each operation gets a higher epoch from the store than all before it. That
	// lets a worker refuse late changes from an older operation.
	Epoch uint64 `json:"epoch"`
	// Owner names the operation that takes charge of the streams that this command opens, such as a
	// rebalance. If one of these streams breaks, only that operation may reopen it, until the
	// operation sends [Release]. If Owner is empty, the node's replication manager reopens the
	// streams automatically after a crash.
	Owner string `json:"owner"`
	// Load guards against the engine having reloaded the bucket since the sender last looked at it,
	// for example after a restart. It is the ID that the sender saw in [Copies].Load. If the bucket
	// now has a different ID, [ApplyStates] sets no states, and [EnableTraffic] fails. An empty
	// Load turns the check off.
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

// ApplyStates changes many vbuckets on a node at once. It takes three steps, in this order:
//
//   - It closes all streams into the node, except those listed in Retain.
//   - It sets the vbucket states listed in States.
//   - It deletes the copies listed in Delete.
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
	// Resume is true if the streams must continue from where their copies are. A stream that would
	// need a rollback fails with a *dcp.RollbackRefused.
	//
	// To allow that rollback, send the command again without Resume. This only works on the
	// connection on which the rollback was refused. After a reconnect it is refused again, because
	// the producer may have lost more data.
	Resume bool `json:"resume,omitempty"`
	// Patience limits how long the command waits for its streams to come up, if Resume is set.
	// After that time, the worker goes on opening the remaining streams in the background, and
	// doesn't report them as failed. The field is ignored if it is 0.
	Patience time.Duration `json:"patience,omitempty"`
	// ConnectTimeout limits how long a command with Resume waits for the connection to a producer.
	// If a stream has no connection by then, the command reports a *dcp.NotConnectedError for it,
	// but the worker keeps trying to open it in the background. The field is ignored if it is 0.
	ConnectTimeout time.Duration `json:"connect_timeout,omitempty"`
}

// EndStreams cuts a node off from the given producers. It ends all streams from them, even streams
// that hang, and the streams are not reopened automatically. Once the command has succeeded, the
// node receives no more data from these producers.
type EndStreams struct {
	Token
	Producers []string `json:"producers"`
}

// EnableTraffic lets clients use the bucket on the node. Until a restarted engine gets this
// command, it refuses clients' writes. However, it already executes their reads, deletes and
// touches.
type EnableTraffic struct{ Token }

// Release ends an operation's ownership of the streams that it has opened: see [Token].Owner. From
// then on, the node's replication manager reopens those streams if they break. An operation such as
// a rebalance sends Release when it has finished.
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
	var text strings.Builder
	text.WriteString("topology")
	for _, chain := range chains {
		text.WriteString(" " + vbmap.Chain(chain).String())
	}
	return text.String()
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

// EndReplications closes the replications into a node that no longer has any copies.
//
// Unlike a [Change], it carries no fencing token. Such a node no longer learns of new epochs
// through [Prepare], so its worker would reject the token.
type EndReplications struct{}

// Expel stops takeovers from the producer's side, for when the manager can't reach the consumers'
// agents. The producer's engine closes all its streams to those consumers. Ordinary replications
// simply reconnect.
//
// The reply, [Expelled], comes once the takeovers can no longer change the state of the producer's
// copies. Unlike a [Change], Expel carries no fencing token.
type Expel struct {
	Consumers []string `json:"consumers"`
}

// Expelled is the reply to [Expel]. Dead lists the vbuckets whose copies on this node are in the
// dead state. If a takeover has set that state, its consumer is now active, or will be as soon as
// it receives the takeover's last message.
type Expelled struct {
	Dead []uint16 `json:"dead,omitempty"`
}

func (c Prepare) String() string       { return fmt.Sprintf("preparation for epoch %d", c.Epoch) }
func (EndReplications) String() string { return "the close of its streams" }
func (c Expel) String() string {
	return "the end of the takeovers by " + strings.Join(c.Consumers, ", ")
}

// These commands don't modify the node. So they carry no epoch as a fencing token, and a worker
// answers them at any time.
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
	// Durable says how far the copy has got with durable writes.
	Durable DurablePosition `json:"durable,omitzero"`
}

// DurablePosition says how far a copy has got with durable writes. It has the copy's UUID, and the
// seqnos of the last durable write that was prepared and of the last that was completed.
//
// If an active reports the same position twice, it has acknowledged no durable write in between,
// and hasn't lost its history.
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
	// Heard maps each producer to the time since this node last received anything from it over a
	// replication. The times are rounded up to whole minutes, so that an unchanged node gives
	// identical replies to successive queries.
	Heard map[string]time.Duration `json:"heard,omitempty"`
	// Silent lists the producers that have sent this node nothing for longer than is normal for a
	// healthy replication. It maps each to the length of that silence.
	Silent map[string]time.Duration `json:"silent,omitempty"`
	// Admits means that client traffic is enabled for the bucket on this node: see [EnableTraffic].
	Admits bool `json:"admits"`
	// Load is an ID that the engine is given each time it loads the bucket. So a different ID shows
	// that the bucket was reloaded, for example after a restart. It is empty if the bucket was
	// loaded under an agent that assigned none.
	Load string `json:"load,omitempty"`
	// Loaded holds the seqno that each active copy had in its file when the bucket was loaded, if
	// the engine reports that. Loaded is only set while clients haven't been admitted yet.
	Loaded map[uint16]uint64 `json:"loaded,omitempty"`
	// FencedLoad is the Load of an earlier incarnation whose actives the agent has fenced, if the
	// engine has now loaded those copies as the fence left them. They then have all their writes.
	FencedLoad string `json:"fenced_load,omitempty"`
	// Addr is the node's address at the time of the query. The manager sets it.
	Addr string `json:"-"`
}

// Repeats is a quick check for whether c is the same as an earlier reply. It doesn't compare the
// vbuckets one by one, but checks whether the two replies point to the same Go maps. So it can
// return false for replies that have equal contents.
func (c Copies) Repeats(earlier Copies) bool {
	return lists.Shared(c.Copies, earlier.Copies) && lists.Shared(c.Streams, earlier.Streams) && lists.Shared(c.Wanted, earlier.Wanted) &&
		maps.Equal(c.Heard, earlier.Heard) && maps.Equal(c.Silent, earlier.Silent) &&
		c.Admits == earlier.Admits && c.Load == earlier.Load && c.FencedLoad == earlier.FencedLoad &&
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
	// It is 0 if unknown. Workers that run inside a manager don't measure it.
	Lag time.Duration `json:"lag,omitempty"`
}

// LastDurable returns an upper bound for the seqnos of the durable writes in the copy. This is
// normally the high prepared seqno.
func (c Copy) LastDurable() uint64 {
	// After a backfill, a replica's high prepared seqno is too low until the changes are persisted,
	// and can even be below the completed seqno. In that case, assume that any change may have been
	// a durable write.
	if c.Completed > c.HighPrepared && c.Persisted < c.Complete {
		return max(c.HighPrepared, c.Complete)
	}
	return c.HighPrepared
}
