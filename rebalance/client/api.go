package client

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/printable"
)

// Prefix starts all paths of this version, except those of probes and metrics.
const Prefix = "/api/v1"

// ReasonKey is the query parameter that gives the reason for a change.
const ReasonKey = "reason"

// IncompleteHeader marks an incomplete response. Its value is the reason, as a quoted ASCII string.
const IncompleteHeader = "Shearpin-Incomplete"

// Current stands for the ID of the running rebalance.
const Current = "current"

// Heartbeat is the longest that a stream stays silent. A client may give up after several heartbeats without any data.
const Heartbeat = 2 * time.Second

// Longest is the manager's timeout for requests that have to wait for the nodes.
const Longest = 10 * time.Minute

// RebalanceRequest starts a rebalance.
type RebalanceRequest struct {
	// Add are nodes to add to the cluster first.
	Add []cluster.Node `json:"add,omitempty"`
	// Keep are the nodes that should hold data afterwards. Remove are those that should not; they leave the cluster
	// once the rebalance is complete. Set at most one of the two; with neither, all nodes of the cluster hold data.
	Keep   []string `json:"keep,omitempty"`
	Remove []string `json:"remove,omitempty"`
	// Buckets are the buckets to rebalance, in this order; empty means all.
	Buckets []string `json:"buckets,omitempty"`
	// Plan is executed as it is. All other fields but Force must be empty then.
	Plan *cluster.Plan `json:"plan,omitempty"`
	// Force starts the rebalance even if nodes lack memory or disk for what they get.
	Force bool `json:"force,omitempty"`
}

// Started has the ID of a new rebalance.
type Started struct {
	ID string `json:"id"`
	// Resumes means that the next manager goes on with it if this one is lost. It is found under the same ID there.
	Resumes bool `json:"resumes,omitempty"`
}

// Update is one line in the stream of a rebalance. The last one has the report, or a problem if the outcome will never
// be known; the others have progress.
type Update struct {
	Progress *cluster.Progress `json:"progress,omitempty"`
	Report   *cluster.Report   `json:"report,omitempty"`
	Problem  *Problem          `json:"error,omitempty"`
}

// Bucket is a bucket to create.
type Bucket struct {
	Name     string `json:"name"`
	VBuckets int    `json:"vbuckets,omitempty"`
	// Replicas is 1 if it is missing.
	Replicas   *int   `json:"replicas"`
	QuotaBytes int64  `json:"quota_bytes,omitempty"`
	Directory  string `json:"directory,omitempty"`
	// Eviction is value_only (the default) or full_eviction. Copy is dcp (the default) or files.
	Eviction cluster.Eviction   `json:"eviction,omitempty"`
	Copy     cluster.CopyMethod `json:"copy,omitempty"`
}

// NewBucket is a bucket that was created.
type NewBucket struct {
	Bucket
	// Limits say what it can't do because of its settings, in a sentence each.
	Limits []string `json:"limits,omitempty"`
}

// Erase flushes or deletes a bucket.
type Erase struct {
	// Confirm is needed, because the documents are deleted for good. Without it, the answer says how many there are.
	Confirm bool `json:"confirm,omitempty"`
}

// Promotion ends the conflict of a vbucket.
type Promotion struct {
	VB uint16 `json:"vb"`
	// Node has the copy that becomes the active.
	Node string `json:"node"`
}

// Janitor is the result of a janitor run.
type Janitor struct {
	cluster.JanitorReport
	// Problems is what could not be repaired: messages by bucket.
	Problems map[string][]string `json:"problems,omitempty"`
}

// FailoverRequest says which nodes to fail over.
type FailoverRequest struct {
	cluster.FailoverRequest
	// Graceful moves their vbuckets away first. The answer is then [Started].
	Graceful bool `json:"graceful,omitempty"`
}

// Failover is the result of a failover.
type Failover struct {
	*cluster.FailoverReport
	// Problems is what was not done: messages by bucket.
	Problems map[string][]string `json:"problems,omitempty"`
	// Short is what the nodes that are left lack for the copies that the next rebalance would give them.
	Short []cluster.NodeRoom `json:"short,omitempty"`
}

// AddBack says what may happen to the copies of a node that is added back.
type AddBack struct {
	// DiscardDiverged lets the next rebalance delete copies with data that their active lacks.
	DiscardDiverged bool `json:"discard_diverged,omitempty"`
	// WaitSeconds is how long to wait until the node answers, is added back, and does its work. Without it, a node that does not
	// answer is refused at once.
	WaitSeconds float64 `json:"wait_s,omitempty"`
}

// AddedBack is the result of adding a node back.
type AddedBack struct {
	// Was is the node's membership before. For a node that was active already, only DiscardDiverged is applied.
	Was cluster.Membership `json:"was,omitempty"`
	// DiscardDiverged means that the next rebalance may delete copies with data that their active lacks.
	DiscardDiverged bool `json:"discard_diverged,omitempty"`
	// Diverged says how much such copies have, in the buckets in which a rebalance has compared them. The status has the figures.
	Diverged string `json:"diverged,omitempty"`
}

// MaintenanceRequest begins a maintenance, or changes when it ends.
type MaintenanceRequest struct {
	// For is how long it lasts from now on, in seconds.
	For cluster.Seconds `json:"for_s"`
}

// Maintenance is the current maintenance, if there is one.
type Maintenance struct {
	On bool `json:"on"`
	*cluster.Maintenance
}

// Adopt names nodes that need not answer when a bucket's map is adopted.
type Adopt struct {
	Without []string `json:"without,omitempty"`
}

// Readiness is the answer of a manager that is ready.
type Readiness struct {
	// Status is "ready".
	Status string `json:"status"`
	// Missing is what is not as it should be, such as nodes that are down.
	Missing []string `json:"missing,omitempty"`
}

// Status is the status of the cluster, and how its configuration relates to it.
type Status struct {
	cluster.Status
	Configuration Configuration `json:"configuration"`
	// Managers is nil unless the store is in etcd.
	Managers *Managers `json:"managers,omitempty"`
}

// Managers describes the managers of a cluster, and their etcd. It may be two seconds old.
type Managers struct {
	Leader   Manager   `json:"leader"`
	Standbys []Manager `json:"standbys"`
	// Missing is how many of the configuration's managers neither lead nor stand by.
	Missing int          `json:"missing,omitempty"`
	Etcd    []EtcdMember `json:"etcd"`
	// EmptyStore means that the store has no buckets, although the agents already follow another leader.
	EmptyStore bool `json:"empty_store,omitempty"`
}

// Manager is a leader or a standby.
type Manager struct {
	Name string `json:"name"`
	// URL is its entry in the configuration's managers; empty if it has not found one with an address of its machine.
	URL string `json:"url,omitempty"`
	// Unfit is why it can't do a leader's work, such as an expired certificate.
	Unfit string `json:"unfit,omitempty"`
}

// EtcdMember is one of the endpoints of etcd.
type EtcdMember struct {
	Endpoint string `json:"endpoint"`
	Version  string `json:"version,omitempty"`
	// Problem is why it can't be used. Full means that etcd has no space left, Outdated that it is older than the manual demands.
	Problem  string `json:"problem,omitempty"`
	Full     bool   `json:"full,omitempty"`
	Outdated bool   `json:"outdated,omitempty"`
}

// Configuration is the manager's configuration file.
type Configuration struct {
	File string `json:"file"`
	// Read is when the configuration in force was read.
	Read time.Time `json:"read"`
	// Errors are the mistakes for which the file was refused later, or what the cluster did not take over from it.
	Errors []string `json:"errors,omitempty"`
	// Expiring has a sentence for each certificate that has expired, or will within two weeks.
	Expiring []string `json:"expiring,omitempty"`
	// Restart are the keys that have changed since the manager was started and need a restart.
	Restart []string `json:"restart,omitempty"`
	// Missing are buckets that the manager has yet to create.
	Missing []MissingBucket `json:"missing_buckets,omitempty"`
	// Differences are the points in which the cluster is not as the configuration says.
	Differences []Difference `json:"differences,omitempty"`
}

// MissingBucket is a bucket of the configuration that does not exist yet. Reason is empty as long as nothing has failed.
type MissingBucket struct {
	Name   string `json:"name"`
	Reason string `json:"reason,omitempty"`
}

func (b MissingBucket) String() string {
	text := fmt.Sprintf("bucket %q does not exist yet", b.Name)
	if b.Reason != "" {
		text += ": " + b.Reason
	}
	return text
}

// Difference is one point in which a cluster is not as its configuration says.
type Difference struct {
	// Field is the key, such as nodes[2].addr, and Line where it is. Name is the node or bucket.
	Field string `json:"field"`
	Line  int    `json:"line,omitempty"`
	Name  string `json:"name"`
	// Configured and Cluster are the two values, empty if it is not there.
	Configured string `json:"configured,omitempty"`
	Cluster    string `json:"cluster,omitempty"`
	// Text says it in a sentence, with what to do.
	Text string `json:"text"`
}

// Reloaded is the result of reading the configuration again.
type Reloaded struct {
	// Changed are the keys that have changed and count from now on. Restart are those that need a restart.
	Changed []string `json:"changed"`
	Restart []string `json:"restart,omitempty"`
	// Errors are what the cluster did not take over, such as a node of another cluster.
	Errors []string `json:"errors,omitempty"`
}

// Move names one move of a rebalance.
type Move struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
}

// Process is one process of the supervision tree.
type Process struct {
	ID         string    `json:"id"`
	PID        string    `json:"pid,omitempty"`
	Kind       string    `json:"kind,omitempty"`
	Supervisor bool      `json:"supervisor"`
	State      string    `json:"state"`
	Since      time.Time `json:"since"`
	Restarts   int       `json:"restarts"`
	LastExit   string    `json:"last_exit,omitempty"`
	Mailbox    int       `json:"mailbox"`
	// Error says why nothing is known about the children.
	Error    string    `json:"error,omitempty"`
	Children []Process `json:"children,omitempty"`
	// Agents are the trees of the agents beside the nodes. Only the root has them.
	Agents []Process `json:"agents,omitempty"`
}

// Problem says why a request was refused or failed.
type Problem struct {
	// Code is for programs.
	Code string `json:"code"`
	// Text is for people. Cause has the same, layer by layer, outermost first.
	Text  string   `json:"text"`
	Cause []string `json:"cause,omitempty"`
	// Documents is how many a request would delete that has to be confirmed.
	Documents *uint64 `json:"documents,omitempty"`
	// Unsafe is what a refused failover would lose. Text may name only the first of the vbuckets.
	Unsafe *cluster.UnsafeFailover `json:"unsafe,omitempty"`
	// Leader is the URL of the manager that leads, if a standby knows it.
	Leader string `json:"leader,omitempty"`
	// Field and Value are what was wrong in the request.
	Field string `json:"field,omitempty"`
	Value string `json:"value,omitempty"`
}

// Error returns Text in a form that is safe to print on a terminal.
func (p *Problem) Error() string { return printable.Text(p.Text) }

// The values of [Problem].Code.
const (
	CodeBadRequest   = "bad_request"
	CodeUnauthorised = "unauthorised"
	CodeForbidden    = "forbidden"
	CodeNotFound     = "not_found"
	CodeTooLarge     = "too_large"
	CodeNotJSON      = "not_json"
	CodeBusy         = "too_many_requests"
	CodeRunning      = "rebalance_running"
	CodeUnknownNode  = "unknown_node"
	CodeNoRebalance  = "no_rebalance"
	CodeNotAborted   = "not_aborted"
	CodeNotRunning   = "rebalance_not_running"
	CodeFailover     = "failover_running"
	CodeMembers      = "members_changing"
	CodeNoNodesLeft  = "no_nodes_left"
	CodeUnsafe       = "unsafe_failover"
	CodeExists       = "exists"
	CodeTaken        = "bucket_taken"
	CodeStoreOlder   = "store_older"
	CodeNodeTaken    = "node_taken"
	CodeSameEngine   = "same_engine"
	CodeConflict     = "conflict"
	CodeTimeout      = "timeout"
	CodeClosing      = "closing"
	CodeNotLeader    = "not_leader"
	CodeNotReady     = "not_ready"
	CodePlanChanged  = "plan_changed"
	CodeNodeInUse    = "node_in_use"
	CodeNotActive    = "not_active"
	CodeNodeNotReady = "node_not_ready"
	CodeKeptCopies   = "kept_copies"
	CodeNoRoom       = "no_room"
	CodeBadConfig    = "bad_configuration"
	CodeNotConfirmed = "not_confirmed"
	CodeOtherEngine  = "another_engine"
	CodeFailed       = "failed"
)

// Refusal is the body of every answer that reports an error.
type Refusal struct {
	Error *Problem `json:"error"`
}
