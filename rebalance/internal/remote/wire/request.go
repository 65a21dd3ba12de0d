package wire

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// Request is the body of every request. Hello has neither session nor instance.
type Request struct {
	// Cluster is the cluster's UUID.
	Cluster string `json:"cluster,omitempty"`
	// Term is the sender's term. Manager is a random ID for each start of a manager, because
	// managers on two copies of a store have the same term.
	Term    Term   `json:"term,omitzero"`
	Manager string `json:"manager,omitempty"`
	// Session is from [Welcome]. Instance is the agent process that the request was first sent to.
	Session  string `json:"session,omitempty"`
	Instance string `json:"instance,omitempty"`
	// ID stays the same if a request is repeated because it may not have arrived.
	ID string `json:"id,omitempty"`
	// BeginMS is the number of milliseconds after its arrival within which the request must start;
	// 0 means no limit.
	BeginMS int64 `json:"begin_ms,omitempty"`
	// Known is the [Answer.Digest] of the last answer to the same request.
	Known string `json:"known,omitempty"`
	// Packed allows the agent to answer a command in the form of [Pack].
	Packed bool `json:"packed,omitempty"`
	// MaxValue, unless 0, is the largest value in bytes that the answer to a read may have. A
	// larger one is left out, and only has its digest. It needs [MaxValueFeature].
	MaxValue int `json:"max_value,omitempty"`
	// Bucket is the bucket that a command is for.
	Bucket string          `json:"bucket,omitempty"`
	Args   json.RawMessage `json:"args,omitempty"`
	// Next is started if this request succeeds, as if it had been sent with [NextID]. If its answer
	// comes soon, it is appended to this one's.
	Next *Next `json:"next,omitempty"`
	// Attachment follows the JSON and an [AttachmentMark]. See [Detachable].
	Attachment []byte `json:"-"`
}

// AttachmentMark ends the JSON of a request with an attachment. JSON never contains it.
const AttachmentMark = 0

// Detachable arguments have a large part that the agent only passes on. An agent with
// [AttachmentsFeature] gets that part as an attachment, which nobody has to encode or parse.
type Detachable interface {
	Detach() (rest any, attachment []byte)
}

// Order is a request within an [ExchangeRequest]. It inherits the sender and session
// from that request.
type Order struct {
	Name string `json:"name"`
	Request
}

// Next is a command that is sent ahead with the [Request] before it.
type Next struct {
	Name string          `json:"name"`
	Args json.RawMessage `json:"args,omitempty"`
}

// NextID returns the ID of the [Next] of a request.
func NextID(id string) string { return id + "+" }

// Answer is the body of every answer.
type Answer struct {
	Value json.RawMessage `json:"value,omitempty"`
	Error *errdata.Data   `json:"error,omitempty"`
	// Digest is the hash of a large value, or of packed copies. Unchanged means that it matches
	// [Request].Known, and the value is left out: the states of 65 536 vbuckets take 13 MB, and are
	// requested every few seconds.
	Digest    string `json:"digest,omitempty"`
	Unchanged bool   `json:"unchanged,omitempty"`
	// Event is the number of the last [Event] before the answer. The manager must
	// deliver that first.
	Event uint64 `json:"event,omitempty"`
	// Carried is as in [Report]. Managers limit the rate of that traffic, so they need it more
	// often than once per beat.
	Carried uint64 `json:"carried,omitempty"`
	// Next is the answer to [Request].Next, if it has arrived.
	Next *Answer `json:"-"`
}

// Term is a manager's term as leader. Later terms are higher.
type Term struct {
	// Generation grows when a store is restored or copied, Revision with each start of a manager on
	// the store.
	Generation uint64 `json:"generation,omitempty"`
	Revision   uint64 `json:"revision,omitempty"`
}

// Compare returns -1, 0 or 1.
func (t Term) Compare(other Term) int {
	return cmp.Or(cmp.Compare(t.Generation, other.Generation), cmp.Compare(t.Revision, other.Revision))
}

func (t Term) String() string { return fmt.Sprintf("%d.%d", t.Generation, t.Revision) }

// The requests that are not commands, with the types of their arguments and answers.
const (
	HelloRequest  = "hello"  // Hello, Welcome
	BeatRequest   = "beat"   // Beat, Report
	EventsRequest = "events" // Events; the answer is a stream of lines, each an Event
	// Events, then an Order on each line; the answer is as for events, with lines of an order's ID
	// and answer
	ExchangeRequest  = "exchange"
	DirectoryRequest = "directory" // Directory
	StartRequest     = "start"     // Start, Started
	EndRequest       = "end"       // End, Ended
	RecordsRequest   = "records"   // Records, []Record
	TreeRequest      = "tree"      // none, []Branch
	CountRequest     = "count"     // Count
	NodeRequest      = "node"      // NodeChange
	ExpectRequest    = "expect"    // Expect
	DemoteRequest    = "demote"    // Demote, Demoted
	ProbeRequest     = "probe"     // Probe, Probed
	UsersRequest     = "users"     // Users, UsersSet
	LogRequest       = "log"       // Log, LogTail
	SaveRequest      = "save"      // workercmd.Save, workercmd.Saved
	LeaveRequest     = "leave"     // none; the agent ends all replications and leaves the cluster
)

// AttachmentsFeature means that an agent accepts a [Request].Attachment.
const AttachmentsFeature = "attachments"

// MaxValueFeature means that an agent obeys [Request].MaxValue.
const MaxValueFeature = "max_value"

// EphemeralFeature means that an agent reports the copies of an ephemeral bucket as persisted.
const EphemeralFeature = "ephemeral"

// Features are the requests and capabilities that were added after the first release with agents.
var Features = []string{
	ExchangeRequest, TreeRequest, ProbeRequest, UsersRequest, LogRequest,
	SaveRequest, AttachmentsFeature, MaxValueFeature, EphemeralFeature,
}

// Log asks for the end of the engine's log, up to a size in bytes.
type Log struct {
	Bytes int `json:"bytes"`
}

// LogTail is the answer to [Log], without what the engine has marked as user data. Absent says why
// there is no log.
type LogTail struct {
	Text   string `json:"text,omitempty"`
	Absent string `json:"absent,omitempty"`
}

// Users gives an engine the accounts of applications, in the formats of its two files. A request
// may be delayed, so an agent ignores one with a lower Revision than the last from the same Sender.
type Users struct {
	Sender     string          `json:"sender"`
	Revision   uint64          `json:"revision"`
	Hashes     json.RawMessage `json:"hashes"`
	Privileges json.RawMessage `json:"privileges"`
}

// UsersSet is the answer to [Users]. Unmanaged means that the agent does not manage the users of
// its engine.
type UsersSet struct {
	Unmanaged bool `json:"unmanaged,omitempty"`
}

// Probe asks an agent to try the engine of another node.
type Probe struct {
	Node string `json:"node"`
}

// Probed is the answer to a [Probe]. Gone means that the engine has refused the connection, or has
// not answered in time.
type Probed struct {
	Gone bool `json:"gone"`
}

// Hello opens a session. A manager may only send it while it leads.
type Hello struct {
	// Node is the name of the node whose agent the manager expects.
	Node string `json:"node"`
	// Release is for display only.
	Release   string   `json:"release,omitempty"`
	Protocols []int    `json:"protocols"`
	Features  []string `json:"features,omitempty"`
	LeaseMS   int64    `json:"lease_ms"`
	// Former are the UUIDs of clusters that this one has taken the node over from. An agent that
	// belongs to one of them joins this cluster, and ignores the old one's terms.
	Former []string `json:"former,omitempty"`
}

// Welcome is the answer to [Hello].
type Welcome struct {
	Node     string   `json:"node"`
	Release  string   `json:"release,omitempty"`
	Instance string   `json:"instance"`
	Session  string   `json:"session"`
	Protocol int      `json:"protocol"`
	Features []string `json:"features,omitempty"`
	// Engine is the address at which the agent reaches its KV engine.
	Engine string `json:"engine,omitempty"`
	// User is the name with which the agent logs in to engines. Older agents leave it empty.
	User string `json:"user,omitempty"`
	// Buckets lists the buckets whose replications and worker are running.
	Buckets []string `json:"buckets,omitempty"`
	// Event is the number of the last event so far.
	Event uint64 `json:"event"`
	// ClockMS is the time on the agent's clock, from an arbitrary start.
	ClockMS int64 `json:"clock_ms,omitempty"`
}

// InstanceID is the ID under which an agent process is registered in its program's Proto.Actor
// system. A manager that finds it there knows that the agent's events are already on the
// EventStream.
func InstanceID(instance string) string { return "shearpin-agent-instance/" + instance }

// Beat is the heartbeat that renews a session: it ends LeaseMS after the last heartbeat has
// arrived, or at UntilMS on the agent's clock if that is earlier and not 0. So a delayed heartbeat
// can't extend a session that has already ended for the manager.
type Beat struct {
	LeaseMS int64 `json:"lease_ms"`
	UntilMS int64 `json:"until_ms,omitempty"`
}

// Report is the answer to [Beat].
type Report struct {
	// Heard is how many milliseconds ago each other node's engine last sent something over a
	// replication.
	Heard map[string]int64 `json:"heard_ms,omitempty"`
	// Carried is the traffic of moves since the agent's start, in bytes.
	Carried uint64 `json:"carried"`
	// Buckets lists the buckets whose replications and worker are running.
	Buckets []string `json:"buckets,omitempty"`
	// ClockMS is as in [Welcome].
	ClockMS int64 `json:"clock_ms,omitempty"`
}

// Events asks for all events after a number.
type Events struct {
	After uint64 `json:"after"`
}

// Directory has the addresses of the nodes' engines. Older revisions are ignored.
type Directory struct {
	Revision uint64          `json:"revision"`
	Nodes    []DirectoryNode `json:"nodes"`
}

// DirectoryNode is one node.
type DirectoryNode struct {
	Name string `json:"name"`
	Addr string `json:"addr"`
}

// Start starts the replications and the worker of a bucket. If they are already
// running, it changes nothing.
type Start struct {
	// Connections is the number of connections per replication.
	Connections int `json:"connections"`
	// State, Query, Grace and Replication are the manager's limits.
	State       time.Duration `json:"state"`
	Query       time.Duration `json:"query"`
	Grace       time.Duration `json:"grace"`
	Replication dcp.Limits    `json:"replication"`
}

// Started is the answer to [Start].
type Started struct {
	// Running means that the bucket's replications and worker were already running.
	Running bool `json:"running"`
}

// End stops the replications and the worker of a bucket. Nothing is sent to the node.
type End struct{}

// Ended is the answer to [End]. Older agents leave it empty.
type Ended struct {
	Confirmed workercmd.Confirmed `json:"confirmed,omitempty"`
}

// Count sets the vbuckets whose traffic counts as move traffic.
type Count struct {
	VBuckets []uint16 `json:"vbuckets,omitempty"`
}

// NodeChange says that another node no longer answers, with the reason in Silent, or that it can be
// reached again.
type NodeChange struct {
	Node   string        `json:"node"`
	Silent *errdata.Data `json:"silent,omitempty"`
}

// Expect sets the nodes that a bucket should be replicated from, for the metrics.
type Expect struct {
	Producers []string `json:"producers,omitempty"`
}

// Demote sets copies to the dead state after other nodes have taken over their vbuckets. The agent
// first ends all streams of the bucket into the node's engine. If the engine does not answer, the
// agent keeps trying until it gets a newer Demote, or an epoch is prepared for the bucket.
type Demote struct {
	VBuckets []uint16 `json:"vbuckets"`
	// Wait is how long the agent waits for its engine before it answers. 0 means 1.5 s, which is
	// also what older agents wait.
	Wait time.Duration `json:"wait,omitempty"`
}

// Demoted is the answer to [Demote]: the copies that were active, or Trying if the engine has not
// answered in time.
type Demoted struct {
	Active []uint16 `json:"active,omitempty"`
	Trying bool     `json:"trying,omitempty"`
}
