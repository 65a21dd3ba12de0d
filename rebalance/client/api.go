package client

import (
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Prefix is the path prefix of this API version. Probes and metrics are outside it.
const Prefix = "/api/v1"

// ReasonKey is the query parameter that gives the reason for a change.
const ReasonKey = "reason"

// IncompleteHeader marks an incomplete response. Its value is the reason, as a quoted ASCII string.
const IncompleteHeader = "Shearpin-Incomplete"

// Current can be used in place of an ID to refer to the running rebalance.
const Current = "current"

// Heartbeat is the longest interval between two writes to a streamed response. A client may give up
// after several heartbeats without any data.
const Heartbeat = 2 * time.Second

// Longest is the manager's timeout for requests that have to wait for the nodes.
const Longest = 10 * time.Minute

// RebalanceRequest starts a rebalance.
type RebalanceRequest struct {
	// Add lists nodes to add to the cluster before the rebalance starts.
	Add []cluster.Node `json:"add,omitempty"`
	// Keep are the nodes that should hold data afterwards. Remove are those that should not; they
	// leave the cluster once the rebalance is complete. Set at most one of the two; with neither,
	// all nodes of the cluster hold data.
	Keep   []string `json:"keep,omitempty"`
	Remove []string `json:"remove,omitempty"`
	// Buckets are the buckets to rebalance, in this order; empty means all.
	Buckets []string `json:"buckets,omitempty"`
	// Plan is a plan to execute exactly as given, instead of computing a new one. It can only be
	// combined with Force, AllowExpiry and AllowLoss.
	Plan *cluster.Plan `json:"plan,omitempty"`
	// Force starts the rebalance even if nodes lack memory or disk space for their new copies.
	Force bool `json:"force,omitempty"`
	// RebuildOnly builds the missing replicas on the nodes that already have copies, and moves
	// nothing else. It can only be combined with Buckets and Force, and a request for a plan
	// doesn't accept it.
	RebuildOnly bool `json:"rebuild_only,omitempty"`
	// AllowExpiry lets the rebalance run even if it would make documents expire early. That risk
	// arises if a bucket's default collection has a higher maximum TTL than the bucket itself. A
	// newly built copy then applies the bucket's lower limit to the collection's older documents.
	AllowExpiry bool `json:"allow_expiry,omitempty"`
	// AllowLoss lets the rebalance recreate lost vbuckets empty.
	AllowLoss bool `json:"allow_loss,omitempty"`
}

// Started holds the ID of a new rebalance.
type Started struct {
	ID string `json:"id"`
	// Resumes means that the rebalance survives the loss of this manager: the next manager resumes
	// it, and it can still be found under this ID.
	Resumes bool `json:"resumes,omitempty"`
	// Warning has a line for each bucket that will be left with too few copies, and says which
	// writes will fail.
	Warning string `json:"warning,omitempty"`
}

// Update is one line in the stream of a rebalance. Every update except the last contains the
// progress. The last contains the report, or a problem if the outcome will never be known.
type Update struct {
	Progress *cluster.Progress `json:"progress,omitempty"`
	Report   *cluster.Report   `json:"report,omitempty"`
	Problem  *Problem          `json:"error,omitempty"`
}

// Bucket is a bucket to create.
type Bucket struct {
	Name     string `json:"name"`
	VBuckets int    `json:"vbuckets,omitempty"`
	// AnyVBuckets allows a number of vbuckets that isn't a power of two up to 32,768, so that such
	// a bucket can be restored from its backup.
	AnyVBuckets bool `json:"any_vbuckets,omitempty"`
	// AllowLoss allows the bucket to be created on existing files that lack some of its vbuckets.
	AllowLoss bool `json:"allow_loss,omitempty"`
	// Replicas defaults to 2, or to 1 for an ephemeral bucket, but to at most one fewer than the
	// cluster has nodes. 0 means none.
	Replicas   *int   `json:"replicas"`
	QuotaBytes int64  `json:"quota_bytes,omitempty"`
	Directory  string `json:"directory,omitempty"`
	// Eviction is value_only (the default) or full_eviction; for an ephemeral bucket, fail_new_data
	// (the default) or auto_delete. Copy is dcp (the default) or files.
	Eviction cluster.Eviction   `json:"eviction,omitempty"`
	Copy     cluster.CopyMethod `json:"copy,omitempty"`
	// Kind is persistent or ephemeral. Without it, an existing bucket keeps its kind, and a new one
	// is persistent.
	Kind cluster.BucketKind `json:"kind,omitempty"`
	// Backend selects the storage backend. Leave it empty for Couchstore. The other value is magma,
	// which is untested.
	Backend string `json:"backend,omitempty"`

	cluster.BucketSettings
}

// NewBucket is a bucket that was created.
type NewBucket struct {
	Bucket
	// Limits lists the restrictions that follow from the bucket's settings, one sentence each.
	Limits []string `json:"limits,omitempty"`
}

// ThrottleEdit changes the limits in [cluster.Throttle]. Fields that are nil change nothing.
type ThrottleEdit struct {
	MovesPerNode   *int   `json:"moves_per_node,omitempty"`
	BytesPerSecond *int64 `json:"bytes_per_second,omitempty"`
}

// Erase is the body of a request to flush or delete a bucket.
type Erase struct {
	// Confirm is required, because the documents are permanently deleted. Without it, the answer
	// says how many documents would be deleted.
	Confirm bool `json:"confirm,omitempty"`
}

// Promotion resolves a conflict between the copies of a vbucket.
type Promotion struct {
	VB uint16 `json:"vb"`
	// Node is the node whose copy becomes the active.
	Node string `json:"node"`
}

// Janitor is the result of a run of the janitor, which checks and repairs all buckets.
type Janitor struct {
	cluster.JanitorReport
	// Problems describes, for each bucket, what could not be repaired.
	Problems map[string][]string `json:"problems,omitempty"`
	// Held lists, for each bucket, the vbuckets that were left unchanged. Their reasons are among
	// the problems.
	Held map[string][]cluster.HeldVBucket `json:"held,omitempty"`
}

// FailoverRequest says which nodes to fail over.
type FailoverRequest struct {
	cluster.FailoverRequest
	// Graceful moves the nodes' vbuckets away first. The answer is then [Started].
	Graceful bool `json:"graceful,omitempty"`
}

// Failover is the result of a failover.
type Failover struct {
	*cluster.FailoverReport
	// Problems describes, for each bucket, what could not be done.
	Problems map[string][]string `json:"problems,omitempty"`
	// Held lists, for each bucket, the vbuckets that the failover had to leave unchanged. The field
	// Problems includes the reasons.
	Held map[string][]cluster.HeldVBucket `json:"held,omitempty"`
	// Short lists the remaining nodes that lack memory or disk space for the copies that the next
	// rebalance would give them.
	Short []cluster.NodeRoom `json:"short,omitempty"`
}

// AddBack is the body of a request to add a failed-over node back. It says whether the node's
// diverged copies may be deleted, and how long to wait for the node.
type AddBack struct {
	// DiscardDiverged lets the next rebalance delete the node's diverged copies. A copy has
	// diverged if it has changes that the active copy of its vbucket lacks.
	DiscardDiverged bool `json:"discard_diverged,omitempty"`
	// WaitSeconds is the total time to wait for the node to answer, to be added back, and to become
	// ready. If it is 0, a node that does not answer is refused at once.
	WaitSeconds float64 `json:"wait_s,omitempty"`
}

// AddedBack is the result of adding a node back.
type AddedBack struct {
	// Was is the membership state that the node had before the request. If that is active, the node
	// didn't need adding back, and only the request's option DiscardDiverged has taken effect.
	Was cluster.Membership `json:"was,omitempty"`
	// DiscardDiverged means that the next rebalance may delete copies with data that
	// their active lacks.
	DiscardDiverged bool `json:"discard_diverged,omitempty"`
	// Diverged is a message that says how many changes the node's copies have that the active
	// copies lack. It only covers buckets whose copies a rebalance has already compared. The status
	// has the same numbers in structured form.
	Diverged string `json:"diverged,omitempty"`
}

// MaintenanceRequest begins a maintenance window, or changes when it ends.
type MaintenanceRequest struct {
	// For is how long the window lasts from now on, in seconds.
	For cluster.Seconds `json:"for_s"`
}

// Maintenance is the current maintenance window, if there is one.
type Maintenance struct {
	On bool `json:"on"`
	*cluster.Maintenance
}

// Adopt is the body of a request to recover a bucket's vbucket map from its nodes and save it in
// the store. The request fails if a node that may have a newer map doesn't respond, unless the
// field Without lists that node.
type Adopt struct {
	Without []string `json:"without,omitempty"`
}

// Readiness is the answer of a manager that is ready.
type Readiness struct {
	// Status is "ready".
	Status string `json:"status"`
	// Missing lists problems that don't keep the manager from being ready, such as nodes that are
	// down.
	Missing []string `json:"missing,omitempty"`
}

// Status is the status of the cluster, and how the cluster compares with its configuration file.
type Status struct {
	cluster.Status
	Configuration Configuration `json:"configuration"`
	// Managers is nil unless the store is in etcd.
	Managers *Managers `json:"managers,omitempty"`
	// Release is the version of the manager, such as "shearpin 1.4".
	Release string `json:"release,omitempty"`
}

// Managers describes the managers of a cluster, and the etcd cluster that holds their store. The
// leader checks both every two seconds.
type Managers struct {
	// Age is the time since the leader's latest check began.
	Age time.Duration `json:"age_ns,omitempty"`

	Leader   Manager   `json:"leader"`
	Standbys []Manager `json:"standbys"`
	// Missing is the number of configured managers that are neither the leader nor a standby.
	Missing int `json:"missing,omitempty"`
	// MissingURLs lists the configured URLs of the managers that the field Missing counts. It is
	// empty if they can't be identified, which happens if one of the running managers doesn't know
	// which URL is its own.
	MissingURLs []string `json:"missing_urls,omitempty"`

	Etcd []EtcdMember `json:"etcd"`
	// EtcdPeers lists the peer URLs of etcd's actual members, whereas Etcd lists the configured
	// endpoints. It is empty if etcd doesn't report its members.
	EtcdPeers []string `json:"etcd_peers,omitempty"`
	// EmptyStore warns that this manager's store is probably the wrong one or has been wiped: the
	// store has no buckets, and all agents that respond reject this manager. The cluster may
	// already have another leader.
	EmptyStore bool `json:"empty_store,omitempty"`
	// LostButAnswering lists nodes that were declared lost in a disaster recovery in the last 30
	// days, but whose addresses accept connections again. That is dangerous if it is the old
	// machine: clients that reach it read old data, and their writes are lost.
	LostButAnswering []cluster.Node `json:"lost_but_answering,omitempty"`
	// Strays are managers that are running, but don't belong to the cluster. They are not in
	// Standbys.
	Strays []StrayManager `json:"strays,omitempty"`
}

// StrayManager is a manager that was retired, or that the leader's configuration doesn't list.
type StrayManager struct {
	Name string `json:"name"`
	// ClaimedURL is the URL that the stray manager reports for itself. It doesn't come from the
	// leader's configuration, so it can't be trusted: don't send an API token to it.
	ClaimedURL string `json:"claimed_url,omitempty"`
	// Reason says why the manager doesn't belong to the cluster.
	Reason string `json:"reason"`
}

// Manager is a leader or a standby.
type Manager struct {
	Name string `json:"name"`
	// URL is this manager's URL, from the configured list of managers. It is empty if no URL in
	// that list has an address of this manager's machine.
	URL string `json:"url,omitempty"`
	// Unfit is the reason why this manager can't act as leader, such as an expired certificate.
	Unfit string `json:"unfit,omitempty"`
	// Differs lists the configuration keys that should be the same on all managers, but have
	// different values on this standby and on the leader. The keys are separated by commas.
	Differs string `json:"differs,omitempty"`
}

// EtcdMember is one of the endpoints of etcd.
type EtcdMember struct {
	Endpoint string `json:"endpoint"`
	Version  string `json:"version,omitempty"`
	// Problem says why the etcd member can't be used. Full means that etcd has no space left.
	// Outdated means that the member's etcd version is too old to be supported, even if the member
	// works.
	Problem  string `json:"problem,omitempty"`
	Full     bool   `json:"full,omitempty"`
	Outdated bool   `json:"outdated,omitempty"`
}

// Configuration describes the manager's configuration file, and how far it is in effect.
type Configuration struct {
	File string `json:"file"`
	// Read is when the configuration in force was read.
	Read time.Time `json:"read"`
	// Errors lists why the last reload rejected the file, or which of the file's settings could not
	// be applied.
	Errors []string `json:"errors,omitempty"`
	// Expiring contains a message for each certificate that has expired, or soon will.
	Expiring []string `json:"expiring,omitempty"`
	// Certificates gives the details of each certificate that has expired, or soon will. This
	// manager's own certificates come first, followed by those of the standbys and of
	// etcd's members.
	Certificates []ManagerCertificate `json:"certificates,omitempty"`
	// Restart lists the keys that have changed since the manager was started, and only take effect
	// when it restarts.
	Restart []string `json:"restart,omitempty"`
	// Missing lists the configured buckets that the manager has yet to create.
	Missing []MissingBucket `json:"missing_buckets,omitempty"`
	// Differences lists where the cluster differs from the configuration.
	Differences []Difference `json:"differences,omitempty"`
}

// ManagerCertificate describes a certificate chain that has expired, or soon will. The chain
// belongs either to a manager or to an etcd member. For an etcd member, the field Key
// identifies the endpoint, as in etcd.endpoints[0].certificate.
type ManagerCertificate struct {
	cluster.CertificateExpiry
	// Manager is the name of the manager. It is empty if the store isn't in etcd.
	Manager string `json:"manager,omitempty"`
}

// MissingBucket is a configured bucket that does not exist yet. Reason is empty as long as nothing
// has failed.
type MissingBucket struct {
	Name   string `json:"name"`
	Reason string `json:"reason,omitempty"`
	// Node is the node that keeps the bucket from being created, or one of them. It is empty if no
	// node is to blame.
	Node string `json:"node,omitempty"`
}

func (b MissingBucket) String() string {
	text := fmt.Sprintf("bucket %q does not exist yet", b.Name)
	if b.Reason != "" {
		text += ": " + b.Reason
	}
	return text
}

// Difference is one setting in which a cluster differs from its configuration.
type Difference struct {
	// Field is the configuration key, such as nodes[2].addr, and Line is its line in the file. Name
	// is the node or bucket that the setting belongs to.
	Field string `json:"field"`
	Line  int    `json:"line,omitempty"`
	Name  string `json:"name"`
	// Configured and Cluster are the values in the file and in the cluster; a missing
	// value is empty.
	Configured string `json:"configured,omitempty"`
	Cluster    string `json:"cluster,omitempty"`
	// Text describes the difference and how to resolve it.
	Text string `json:"text"`
}

// Reloaded is the result of reading the configuration again.
type Reloaded struct {
	// Changed lists the configuration keys whose new values are now in effect. Restart lists the
	// keys whose new values only take effect when the manager restarts.
	Changed []string `json:"changed"`
	Restart []string `json:"restart,omitempty"`
	// Overridden lists the keys under auto_failover and throttle whose values in the file are not
	// in effect, because a command has set others. Each stays so until its value in the file
	// changes.
	Overridden []string `json:"overridden,omitempty"`
	// Errors are the changes that could not be applied, such as adding a node that belongs to
	// another cluster.
	Errors []string `json:"errors,omitempty"`
	// Leader is the name of the manager that has reloaded. It is only set if the store is in etcd,
	// where there may also be standbys, each with its own file.
	Leader string `json:"leader,omitempty"`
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
	// Error says why the process's children could not be listed.
	Error    string    `json:"error,omitempty"`
	Children []Process `json:"children,omitempty"`
	// Agents are the supervision trees of the nodes' agents. It is only set on the root process.
	Agents []Process `json:"agents,omitempty"`
}

// Problem says why a request was refused or failed.
type Problem struct {
	// Code identifies the problem for programs.
	Code string `json:"code"`
	// Text is the message for people. Cause is the same message split into its chain of causes,
	// outermost first.
	Text  string   `json:"text"`
	Cause []string `json:"cause,omitempty"`
	// Documents is set if a request was refused because it didn't confirm the deletion of
	// documents. It is the number of documents that the request would have deleted.
	Documents *uint64 `json:"documents,omitempty"`
	// Unsafe is set if a failover was refused because it could lose data. It lists all the vbuckets
	// at risk, whereas the message in Text may list only the first few.
	Unsafe *cluster.UnsafeFailover `json:"unsafe,omitempty"`
	// Leader is the URL of the leading manager, if the standby that refused the request knows it.
	Leader string `json:"leader,omitempty"`
	// Obstacle says why a manager doesn't lead. It is only set with CodeNotLeader.
	Obstacle string `json:"obstacle,omitempty"`
	// Field and Value identify the invalid part of the request. Field is "path" if the manager has
	// no such route.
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

// The values of [Problem].Obstacle. Later releases may add values.
const (
	// ObstacleRetired means that the manager's machine was retired, so it will never lead again.
	ObstacleRetired = "retired"
	// ObstacleStore means that the manager can't use etcd.
	ObstacleStore = "store"
	// ObstacleOther stands for all other reasons. Usually another manager leads.
	ObstacleOther = "other"
)

// Refusal is the body of every answer that reports an error.
type Refusal struct {
	Error *Problem `json:"error"`
}
