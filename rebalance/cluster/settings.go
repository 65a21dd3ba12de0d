package cluster

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// Node is one KV node.
type Node struct {
	// Name identifies the node in maps, topologies and connection names. It never changes.
	Name string `json:"name"`
	// Addr is the host:port of its KV service.
	Addr string `json:"addr"`
	// Group is the node's server group. If there are several groups, replicas are placed in a
	// different group from their active.
	Group string `json:"group,omitempty"`
	// Weight is the node's share of the copies, relative to the weights of the other nodes. It is
	// at most 1,048,576; 0 means 1.
	Weight int `json:"weight,omitempty"`
	// Agent is the host:port of the node's agent, which does all replication into the node and
	// makes all changes to the node. If Agent is empty, the manager's process does that work.
	Agent string `json:"agent,omitempty"`
	// External is the host:port of the node's KV service for clients that cannot reach Addr, such
	// as clients outside a container network. Maps advertise it as the alternate address
	// "external". The manager itself never uses it.
	External string `json:"external,omitempty"`
	// SystemPort is a second port of the node's KV service, on the host of Addr and with the same
	// TLS settings; 0 means none. Managers, agents and replication connect to it, so that they
	// still get in when applications have used up the engine's connections. Maps never advertise
	// it.
	SystemPort int `json:"system_port,omitempty"`
}

// SystemAddr returns the host:port that managers, agents and replication connect to: the system
// port if the node has one, otherwise Addr.
func (n Node) SystemAddr() string {
	host, _, err := net.SplitHostPort(n.Addr)
	if n.SystemPort == 0 || err != nil {
		return n.Addr
	}
	return net.JoinHostPort(host, strconv.Itoa(n.SystemPort))
}

// BucketConfig describes a new bucket. It is the argument of rebalance.Cluster.CreateBucket.
type BucketConfig struct {
	Name string
	// VBuckets is the number of vbuckets, a power of two up to 32,768; 0 means 1024. It cannot be
	// changed later. Engines expect 1024 or 128.
	VBuckets int
	// AnyVBuckets allows any number of vbuckets up to 65,535, so that a bucket with such a number
	// can be restored from its backup. rebalance.Cluster.BucketLimits says what then doesn't work.
	AnyVBuckets bool `json:"-"`
	// AllowLoss allows the bucket to be created on existing files that lack the active copies of
	// some vbuckets, because their nodes are gone for good. Vbuckets without any copy are then
	// lost: the creation reports them as an error, and a rebalance with [Request].AllowLoss
	// recreates them.
	AllowLoss bool `json:"-"`
	// Replicas is how many copies there are besides the active, up to 3. 0 means two, or one for an
	// ephemeral bucket, but at most one fewer than the cluster has nodes. If the nodes already have
	// the bucket's files, 0 means as many as those have.
	Replicas int
	// NoReplicas asks for a bucket without replicas, so that the loss of a node loses its
	// documents.
	NoReplicas bool `json:"-"`
	// QuotaBytes is the memory that each node may use for the bucket; 0 means 256 MiB.
	QuotaBytes int64
	// Directory is where each node keeps the bucket's files, a path on that node. Empty means
	// "data". Embedded nodes ignore it.
	Directory string
	// Eviction is the eviction policy, which cannot be changed later. Empty means [ValueEviction],
	// or [FailNewData] for an ephemeral bucket.
	Eviction Eviction `json:",omitempty"`
	// Copy is how rebalances build new copies. Empty means [CopyDCP].
	Copy CopyMethod `json:",omitempty"`
	// Kind is the kind of bucket, which cannot be changed later. Empty means [Persistent] or, if
	// the bucket already exists on the engines, the kind that it has there.
	Kind BucketKind `json:",omitempty"`
	// Backend is the storage back end of a persistent bucket, which cannot be changed later. Empty
	// means Couchstore, unless the bucket already exists on the engines. The only other back end is
	// "magma", which is untested.
	Backend string `json:",omitempty"`

	BucketSettings
}

// BucketKind specifies whether a bucket stores its documents on disk or only in memory.
type BucketKind string

const (
	// Persistent buckets write their documents to disk.
	Persistent BucketKind = "persistent"
	// Ephemeral buckets keep their documents only in memory. A restarted engine's copies are empty,
	// even after a clean stop, and are rebuilt from the copies on other nodes.
	Ephemeral BucketKind = "ephemeral"
)

// Eviction is a bucket's eviction policy: it decides what engines remove from memory when a bucket
// reaches its quota. Embedded nodes keep everything in memory.
type Eviction string

const (
	// ValueEviction evicts only the values of documents. All keys stay in memory, so they must fit
	// into the bucket's quota.
	ValueEviction Eviction = "value_only"
	// FullEviction evicts keys as well as values from memory. The bucket can then hold far more
	// documents, but even looking up a key that doesn't exist may need a disk read.
	FullEviction Eviction = "full_eviction"
	// FailNewData makes a full ephemeral bucket refuse writes.
	FailNewData Eviction = "fail_new_data"
	// AutoDelete makes a full ephemeral bucket delete the documents that are used least. Such a
	// bucket is called a cache.
	AutoDelete Eviction = "auto_delete"
)

// CopyMethod is how a new copy of a vbucket gets its documents.
type CopyMethod string

const (
	// CopyDCP streams every document.
	CopyDCP CopyMethod = "dcp"
	// CopyFiles copies the vbucket's file between the engines, and streams only later writes. It
	// needs [FullEviction] and engines 8.0. If copying the file is impossible or fails, the copy is
	// built by DCP; [PlannedMove] and [CopyReport] say why.
	CopyFiles CopyMethod = "files"
)

// ErrInvalidSetting means that a setting has an invalid value.
var ErrInvalidSetting = errors.New("invalid setting")

// BucketEdit describes the changes for rebalance.Cluster.EditBucket. Nil and empty
// fields change nothing.
type BucketEdit struct {
	// Replicas is how many copies there should be besides the active, 0 to 3.
	Replicas *int `json:"replicas,omitempty"`
	// QuotaBytes is the memory that each node may use for the bucket.
	QuotaBytes *int64 `json:"quota_bytes,omitempty"`
	// Compaction replaces the bucket's own compaction settings. A zero BucketCompaction selects the
	// cluster's settings.
	Compaction *BucketCompaction `json:"compaction,omitempty"`
	// Copy sets the method by which future rebalances build new copies of vbuckets.
	Copy *CopyMethod `json:"copy,omitempty"`
	// Eviction settles a disagreement between engines; it can't change a bucket's eviction policy.
	// If the engines run the bucket with different policies, and the store hasn't recorded one yet,
	// set Eviction to the policy that is correct.
	Eviction Eviction `json:"eviction,omitempty"`

	BucketSettings
	// Confirm accepts that existing documents may expire because of a new or lower MaxTTL.
	Confirm bool `json:"confirm,omitempty"`
}

// String describes the changes that e makes.
func (e BucketEdit) String() string {
	var changes []string
	if e.Replicas != nil {
		changes = append(changes, fmt.Sprintf("replicas %d", *e.Replicas))
	}
	if e.QuotaBytes != nil {
		changes = append(changes, fmt.Sprintf("quota %g MiB", float64(*e.QuotaBytes)/(1<<20)))
	}
	if e.Compaction != nil {
		changes = append(changes, "compaction "+e.Compaction.String())
	}
	if e.Copy != nil {
		changes = append(changes, "copy "+string(*e.Copy))
	}
	if e.Eviction != "" {
		changes = append(changes, "eviction "+string(e.Eviction))
	}
	return strings.Join(append(changes, e.describe()...), ", ")
}

// BucketChange is the result of changing a bucket.
type BucketChange struct {
	// Documents is the number of documents that were deleted.
	Documents uint64 `json:"documents,omitempty"`
	// Waiting lists the nodes that have not answered, sorted. The change is applied to each of them
	// when it returns.
	Waiting []string `json:"waiting,omitempty"`
	// Limits has warnings about the consequences of the change, such as:
	//   - restrictions that follow from a new number of replicas, as in [BucketStatus].Limits;
	//   - a new quota that is too low for the bucket's data on some node;
	//   - after the maximum TTL was raised, that existing documents still expire by the old limit.
	Limits []string `json:"limits,omitempty"`
}

// Throttle slows down rebalances. The zero value means no throttling.
type Throttle struct {
	// MovesPerNode is how many moves may involve one node at once. It can only lower the limit in
	// [Limits].Schedule; 0 leaves that limit unchanged.
	MovesPerNode int `json:"moves_per_node,omitempty"`
	// BytesPerSecond limits the average traffic of all moves together; 0 means no limit. The limit
	// is kept by delaying the start of further moves. A move that is running keeps its full speed,
	// because slowing it down would hold up the other streams on its connections.
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
}

// BucketCompaction overrides the cluster's [Compaction] for one bucket.
type BucketCompaction struct {
	// Disabled means that the bucket's files are not compacted.
	Disabled bool `json:"disabled,omitempty"`
	// Threshold is the percentage of a file that must be unused before it is compacted; 0 means the
	// cluster's threshold.
	Threshold int `json:"threshold,omitempty"`
}

func (c BucketCompaction) String() string {
	switch {
	case c.Disabled:
		return "off"
	case c.Threshold > 0:
		return fmt.Sprintf("at %d %%", c.Threshold)
	}
	return "as in the cluster"
}

// Verification selects how each new copy is compared with the active before a vbucket
// switches over.
type Verification string

const (
	// VerifyNothing makes no comparison, and trusts DCP to have built a correct copy. This is the
	// default.
	VerifyNothing Verification = ""
	// VerifySeqnos checks that the new copy and the active agree on their history branch and seqno.
	VerifySeqnos Verification = "seqnos"
	// VerifyData also compares digests of the documents if both nodes support digests. Embedded
	// nodes do; for other engines VerifyData works like VerifySeqnos. Digests can only be compared
	// while both copies are at the same seqno. If ongoing writes prevent that for one second, only
	// seqnos are compared.
	VerifyData Verification = "data"
)
