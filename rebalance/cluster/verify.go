package cluster

import (
	"time"
)

// VerifyRequest says how to compare replicas with their actives.
type VerifyRequest struct {
	// VBuckets are the vbuckets to compare; nil means all.
	VBuckets []uint16
	// Documents extends the comparison to every document's key, seqno, CAS, flags and expiry. This
	// makes the nodes read all copies, four vbuckets at a time. Values that are cached in memory
	// aren't read from disk, so damage to them on disk goes unnoticed.
	Documents bool
	// Values compares the values of the documents too. For that, the nodes have to send all values.
	Values bool
}

// VerifyReport says whether the replicas of a bucket equal their actives.
type VerifyReport struct {
	Bucket  string    `json:"bucket"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	// Equal is true if there are replicas, and all of them were compared and found
	// equal to their actives.
	Equal bool `json:"equal"`
	// Replicas is the number of replicas that there should be. EqualReplicas is the number of
	// replicas that equal their active.
	Replicas      int `json:"replicas"`
	EqualReplicas int `json:"equal_replicas"`
	// Compared says what was compared: [ComparedSeqnos], [ComparedDocuments] or [ComparedValues].
	// DocumentsRead is the number of documents read, summed over all copies.
	Compared      string `json:"compared"`
	DocumentsRead int    `json:"documents_read,omitempty"`
	// Differences lists the replicas that differ from their active or could not be compared. It is
	// sorted by vbucket.
	Differences []ReplicaDifference `json:"differences,omitempty"`
}

// The values of [VerifyReport].Compared.
const (
	ComparedSeqnos    = "history and seqnos"
	ComparedDocuments = "history, seqnos and all documents without their values"
	ComparedValues    = "history, seqnos and all documents with their values"
)

// ReplicaDifference is a replica that does not equal its active, or was not compared.
type ReplicaDifference struct {
	VB uint16 `json:"vb"`
	// Active is the node that has the active, and Replica the node that should have the replica.
	// Either is empty if the map names no node.
	Active  string         `json:"active"`
	Replica string         `json:"replica"`
	Kind    DifferenceKind `json:"kind"`
	// Behind is how many changes a replica lacks.
	Behind uint64 `json:"behind,omitempty"`
	// Documents is how many documents were found to differ. The true number may be higher.
	Documents int `json:"documents,omitempty"`
	// Keep recommends whose copy of the vbucket to keep: it names the node with the best copy. It
	// is empty if that is not known.
	Keep string `json:"keep,omitempty"`
	// Text describes the difference, and Consequence explains its effect.
	Text        string `json:"text"`
	Consequence string `json:"consequence"`
}

// DifferenceKind is the kind of a [ReplicaDifference].
type DifferenceKind string

// The kinds.
const (
	// DiffersBehind means that the replica lacks changes that its active had when the active was
	// first queried.
	DiffersBehind DifferenceKind = "behind"
	// DiffersHistory means that the replica has changes that its active lacks, or was written under
	// another branch of history.
	DiffersHistory DifferenceKind = "history"
	// DiffersDocuments means that the replica has different documents at the same seqno.
	DiffersDocuments DifferenceKind = "documents"
	// DiffersExpiry means that the replica has the same documents as its active, but some have
	// different expiry times. It is only reported if neither the nodes' clocks nor the current
	// maximum TTL explain the difference.
	DiffersExpiry DifferenceKind = "expiry"
	// DiffersUnreadable means that a node can't read all documents of the replica or of its active.
	DiffersUnreadable DifferenceKind = "unreadable"
	// DiffersMissing means that there is no replica.
	DiffersMissing DifferenceKind = "missing"
	// NotCompared means that the replica could not be compared, so it may or may not be equal.
	NotCompared DifferenceKind = "not_compared"
)

// Comparison is the state of the periodic background check that compares a bucket's copies with
// each other: see [Config].VerifyInterval. Its lists include the differences found by explicit
// calls to rebalance.Cluster.VerifyReplicas.
type Comparison struct {
	// Completed is when the last complete pass ended; zero if there was none.
	Completed time.Time `json:"completed,omitzero"`
	// Overdue means that the background comparison has not completed a pass over the bucket for
	// twice as long as [Config].VerifyInterval.
	Overdue bool `json:"overdue,omitempty"`
	// Problem says why the comparison is waiting, or why a vbucket could not be compared.
	Problem string `json:"problem,omitempty"`
	// Differences are sorted by vbucket, and limited to 4096 vbuckets.
	Differences []DifferingCopies `json:"differences,omitempty"`
	// Unreadable lists the copies with documents that can't be read from disk, sorted by vbucket.
	Unreadable []UnreadableCopy `json:"unreadable,omitempty"`
}

// DifferingCopies are two copies of a vbucket that have different documents at the same seqno.
type DifferingCopies struct {
	VB    uint16   `json:"vb"`
	Nodes []string `json:"nodes"`
	// Kind, Documents and Keep are as in [ReplicaDifference].
	Kind      DifferenceKind `json:"kind"`
	Documents int            `json:"documents"`
	Keep      string         `json:"keep,omitempty"`
	// Outside names a node that has left the vbucket's chain, but whose old copy may be the one
	// with the correct documents. It is empty if there is no such node.
	Outside string `json:"outside,omitempty"`
}

// UnreadableCopy is a copy with documents that its node can't read from disk.
type UnreadableCopy struct {
	VB   uint16 `json:"vb"`
	Node string `json:"node"`
	// Keep and Outside are as in [DifferingCopies].
	Keep    string `json:"keep,omitempty"`
	Outside string `json:"outside,omitempty"`
}
