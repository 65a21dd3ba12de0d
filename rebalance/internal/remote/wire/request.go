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

// Request is the body of every request. A Hello request leaves Session and Instance empty.
type Request struct {
	// Cluster is the cluster's UUID.
	Cluster string `json:"cluster,omitempty"`
	// Term is the sender's term as leader. Manager is a random ID that a manager chooses each time
	// it starts. The term alone doesn't identify the sender, because two managers that run on
	// separate copies of a store can have the same term.
	Term    Term   `json:"term,omitzero"`
	Manager string `json:"manager,omitempty"`
	// Session is the session's ID, which the agent has sent in its [Welcome]. Instance identifies
	// the agent process that the request was first sent to, so that a restarted agent can refuse
	// it.
	Session  string `json:"session,omitempty"`
	Instance string `json:"instance,omitempty"`
	// ID stays the same if a request is repeated because it may not have arrived.
	ID string `json:"id,omitempty"`
	// BeginMS limits how long the request may wait in the agent before it starts, in milliseconds.
	// After that, the agent refuses it with [TooLate]. 0 means no limit.
	BeginMS int64 `json:"begin_ms,omitempty"`
	// Known works like an HTTP ETag. It is the [Answer.Digest] of the value that the manager got
	// when it last sent this request. If the value is still the same, the agent omits it.
	Known string `json:"known,omitempty"`
	// Packed allows the agent to answer a command in the form of [Pack].
	Packed bool `json:"packed,omitempty"`
	// MaxValue, unless 0, limits the size in bytes of the value in the answer to a read. A larger
	// value is omitted, and only its digest is returned.
	MaxValue int `json:"max_value,omitempty"`
	// Bucket is the bucket that a command is for.
	Bucket string          `json:"bucket,omitempty"`
	Args   json.RawMessage `json:"args,omitempty"`
	// Attachment follows the JSON and an [AttachmentMark]. See [Detachable].
	Attachment []byte `json:"-"`
}

// AttachmentMark is the byte that separates a request's JSON from its attachment. It
// never occurs in JSON.
const AttachmentMark = 0

// Detachable is implemented by request arguments that contain a large payload, which the agent
// passes on to its engine unchanged. Detach separates that payload from the rest of the arguments.
//
// The manager sends the payload as raw bytes after the request's JSON. So the manager needn't
// encode the payload, and the agent needn't parse it.
type Detachable interface {
	Detach() (rest any, attachment []byte)
}

// Order is one of the many requests that a manager sends over the long-lived HTTP stream of an
// [ExchangeRequest]. It inherits the sender and session from the request that opened the stream.
type Order struct {
	Name string `json:"name"`
	Request
}

// Answer is the body of every answer.
type Answer struct {
	Value json.RawMessage `json:"value,omitempty"`
	Error *errdata.Data   `json:"error,omitempty"`
	// Digest is a hash of the value. It is set for large values, and for lists of copies in the
	// form of [Pack]. If it equals [Request].Known, the manager already has the value, so the agent
	// omits it and sets Unchanged. That saves much traffic: the states of 65 536 vbuckets take 13
	// MB, and are requested every few seconds.
	Digest    string `json:"digest,omitempty"`
	Unchanged bool   `json:"unchanged,omitempty"`
	// Event is the number of the last [Event] that the agent had emitted when it answered. To keep
	// the order, the manager must pass on all events up to that one before it passes on the answer.
	Event uint64 `json:"event,omitempty"`
	// Carried is the number of bytes that vbucket moves have replicated to this node since the
	// agent started, as in [Report]. Managers rate-limit this traffic, so they need the figure more
	// often than once per heartbeat.
	Carried uint64 `json:"carried,omitempty"`
}

// Term is a manager's term as leader. Later terms are higher.
type Term struct {
	// Generation is increased when the store is restored or copied. Revision is increased each time
	// a manager starts on that store.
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
	HelloRequest = "hello" // Hello, Welcome
	BeatRequest  = "beat"  // Beat, Report
	// ExchangeRequest carries requests and events on one long-lived HTTP stream. The manager sends
	// an Events value, and then one Order per line. The agent responds with its events, mixed with
	// lines that each hold an Order's ID and its answer.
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
	ReachRequest     = "reach"     // Probe, Probed; the only request that another node's agent sends
	UsersRequest     = "users"     // Users, UsersSet
	LogRequest       = "log"       // Log, LogTail
	SaveRequest      = "save"      // workercmd.Save, workercmd.Saved
	HandoverRequest  = "handover"  // handover.Answer
	StallsRequest    = "stalls"    // backlog.Stalls
	ArmRequest       = "arm"       // Arm
	LiftRequest      = "lift"      // Lift
	RecallRequest    = "recall"    // none, Mirror
	MirrorRequest    = "mirror"    // Mirror
	LeaveRequest     = "leave"     // none; the agent ends all replications and leaves the cluster
)

// Features are what a manager announces in its [Hello]. An agent with release 1.4 lifts its fence
// unless its leader announces the first, and voids its copy of the store's records without the
// second.
var Features = []string{ArmRequest, MirrorRequest}

// Log asks for the end of the engine's log, up to a size in bytes.
type Log struct {
	Bytes int `json:"bytes"`
}

// LogTail is the answer to [Log]. It omits any text that the engine has marked as user data. If
// there is no log, Absent gives the reason.
type LogTail struct {
	Text   string `json:"text,omitempty"`
	Absent string `json:"absent,omitempty"`
}

// Users delivers the application accounts to an engine, in the formats of its password file and
// RBAC file. Requests may be delayed, so an agent ignores a request whose Revision is lower than
// the last one from the same Sender.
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

// Probe asks an agent to check whether it can reach the engine of another node.
type Probe struct {
	Node string `json:"node"`
	// Timeout shortens the time that the engine has to answer, unless it is 0.
	Timeout time.Duration `json:"timeout,omitempty"`
	// Buckets are the buckets that [Probed].Serves is about.
	Buckets []string `json:"buckets,omitempty"`
}

// Probed is the answer to a [Probe]. Gone means that the engine has refused the connection, or has
// not answered in time.
type Probed struct {
	Gone bool `json:"gone"`
	// Serves means that the engine was seen to admit clients to an active.
	Serves bool `json:"serves,omitempty"`
}

// Hello is the request with which a manager opens a session with an agent. Only the cluster's
// leading manager may send it.
type Hello struct {
	// Node is the name of the node whose agent the manager expects.
	Node string `json:"node"`
	// Release is for display only.
	Release   string   `json:"release,omitempty"`
	Protocols []int    `json:"protocols"`
	Features  []string `json:"features,omitempty"`
	LeaseMS   int64    `json:"lease_ms"`
	// Former lets a cluster take a node over from another cluster. It lists the UUIDs of the
	// clusters that the node used to belong to.
	//
	// Normally an agent refuses the manager of any cluster but its own. But if its own cluster is
	// in this list, the agent switches to the sender's cluster, even if the sender's [Term] is
	// lower than that of its previous manager.
	Former []string `json:"former,omitempty"`
}

// Welcome is the answer to [Hello].
type Welcome struct {
	Node     string `json:"node"`
	Release  string `json:"release,omitempty"`
	Instance string `json:"instance"`
	Session  string `json:"session"`
	Protocol int    `json:"protocol"`
	// Engine is the address at which the agent reaches its KV engine.
	Engine string `json:"engine,omitempty"`
	// User is the name with which the agent logs in to engines.
	User string `json:"user,omitempty"`
	// Buckets lists the buckets whose replications and worker are running.
	Buckets []string `json:"buckets,omitempty"`
	// Event is the number of the last event so far.
	Event uint64 `json:"event"`
	// ClockMS is the time on the agent's clock, from an arbitrary start.
	ClockMS int64 `json:"clock_ms,omitempty"`
}

// InstanceID returns the ID under which an agent registers itself in its Proto.Actor system.
//
// A manager looks this ID up to find out whether the agent runs in the same program, and shares its
// actor system. Such an agent has already published its events on the system's EventStream, so the
// manager must not publish them again.
func InstanceID(instance string) string { return "shearpin-agent-instance/" + instance }

// Beat is the manager's heartbeat, which keeps its session with an agent alive for another LeaseMS
// milliseconds after it arrives.
//
// If UntilMS isn't 0, the heartbeat doesn't extend the session beyond that time on the agent's
// clock. This keeps a delayed heartbeat from extending a session that the manager already considers
// expired.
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
	// Fenced lists the buckets in which the agent has stopped actives, and waits for a [Lift].
	Fenced []string `json:"fenced,omitempty"`
	// ClockMS is as in [Welcome].
	ClockMS int64 `json:"clock_ms,omitempty"`
}

// Events requests all events that follow a given event number.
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
	// ClientAddr is the node's address in the buckets' maps, if that isn't Addr.
	ClientAddr string `json:"client_addr,omitempty"`
	// Agent is the address of the node's agent. Only an [Arm] has it.
	Agent string `json:"agent,omitempty"`
}

// Start starts the replications and the worker of a bucket. If they are already
// running, it changes nothing.
type Start struct {
	// Connections is the number of connections per replication.
	Connections int `json:"connections"`
	// State, Query, Grace and Replication are the timeouts that the manager is configured with: see
	// the fields of the same names in [workercmd.Limits].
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

// Ended is the answer to [End].
type Ended struct {
	Confirmed workercmd.Confirmed `json:"confirmed,omitempty"`
}

// Count tells an agent which vbuckets are being moved to its node. The agent counts their
// replication traffic, so that the manager can limit the bandwidth of a rebalance.
type Count struct {
	VBuckets []uint16 `json:"vbuckets,omitempty"`
}

// NodeChange tells an agent that another node has become unresponsive, or is reachable again.
// Silent says why the node is unresponsive, and is nil if it is reachable.
type NodeChange struct {
	Node   string        `json:"node"`
	Silent *errdata.Data `json:"silent,omitempty"`
}

// Expect tells an agent which nodes its own node should be replicating a bucket from. The agent
// only uses this for its metrics, which report a missing replication as down.
type Expect struct {
	Producers []string `json:"producers,omitempty"`
}

// Demote tells an agent to set its node's copies of some vbuckets to dead, because other nodes have
// taken them over. The agent first ends all of the bucket's streams into its node.
//
// If the engine doesn't respond, the agent keeps trying in the background. It stops when it gets a
// newer Demote, when the bucket's worker is started again, or when the manager is gone.
type Demote struct {
	VBuckets []uint16 `json:"vbuckets"`
	// Wait is how long the agent waits for its engine before it answers. 0 means 1.5 s.
	Wait time.Duration `json:"wait,omitempty"`
}

// Demoted is the answer to [Demote]. Active lists the vbuckets whose copies were active until then.
// Trying means that the engine hasn't responded in time, and that the agent is still trying.
type Demoted struct {
	Active []uint16 `json:"active,omitempty"`
	Trying bool     `json:"trying,omitempty"`
}
