package cluster

import (
	"encoding/json"
	"math"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Outcome is how a rebalance ended.
type Outcome string

// The outcomes.
const (
	Complete Outcome = "complete"
	Stopped  Outcome = "stopped"
	Failed   Outcome = "failed"
	// Partial means that the rebalance is complete except for moves that were aborted on request.
	// Nodes that should be empty may still hold vbuckets: check [BucketReport.Aborted] before you
	// shut such a node down.
	Partial Outcome = "partial"
	// Interrupted means that the manager or its orchestrator died, so it is unknown how far the
	// rebalance got.
	Interrupted Outcome = "interrupted"
)

// RebalanceType says what a rebalance did to the set of nodes.
type RebalanceType string

// The types of rebalances. NodeAddition only adds nodes, and NodeRemoval only removes nodes.
// SwapRebalance adds as many nodes as it removes. NormalRebalance is any rebalance that has no
// other type.
const (
	NormalRebalance RebalanceType = "normal"
	NodeAddition    RebalanceType = "node_addition"
	NodeRemoval     RebalanceType = "node_removal"
	SwapRebalance   RebalanceType = "swap_rebalance"
	// GracefulFailoverType ends with a failover of the removed nodes.
	GracefulFailoverType RebalanceType = "graceful_failover"
	// RebuildType only builds the replicas that were lost in an automatic failover.
	RebuildType RebalanceType = "rebuild"
)

// Seconds is a duration in seconds.
type Seconds float64

// MarshalJSON implements [json.Marshaler]. It rounds to microseconds.
func (s Seconds) MarshalJSON() ([]byte, error) { return json.Marshal(math.Round(float64(s)*1e6) / 1e6) }

// Duration converts s to a [time.Duration].
func (s Seconds) Duration() time.Duration { return time.Duration(float64(s) * float64(time.Second)) }

// Report says what a rebalance did. testdata/report.json is an example in JSON.
type Report struct {
	ID      string        `json:"id"`
	Outcome Outcome       `json:"outcome"`
	Type    RebalanceType `json:"type"`
	// Who and Reason say who asked for the rebalance, and why. A retry keeps the values of the
	// original rebalance.
	Who    string `json:"who,omitempty"`
	Reason string `json:"reason,omitempty"`
	// StoppedBy says who first asked to stop the rebalance, and why. It is nil if nobody asked, if
	// the request had no [Origin], or if the rebalance completed or failed all the same.
	StoppedBy *Origin `json:"stopped_by,omitempty"`
	// Message is the outcome in one sentence.
	Message string `json:"completion_message"`
	// MovesPlanned counts the vbuckets to be moved, and Moves the vbuckets that were moved.
	MovesPlanned int `json:"moves_planned"`
	Moves        int `json:"moves"`
	// Fraction is how far the rebalance got, from 0 to 1.
	Fraction float64 `json:"fraction"`
	// Items counts the documents that the rebalance has to copy to build its new copies.
	// Items.Known says whether that count is available and complete.
	Items Amount `json:"items"`
	// Bytes is the traffic of the moves, as in [Progress].
	Bytes Amount `json:"bytes"`
	// Started and Ended are zero if the rebalance has not started or not ended. For an interrupted
	// rebalance, Ended is when the interruption was discovered.
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	Took    Seconds   `json:"took_s"`
	// Err is why the rebalance did not complete, nil if it did. Cause is the text of Err, one entry
	// per wrapped error, outermost first.
	Err   error    `json:"-"`
	Cause []string `json:"cause"`
	// LoadError is an engine's reason for refusing to load a bucket, if the rebalance has failed
	// because of that.
	LoadError string `json:"load_error,omitempty"`
	// NodesAdded are the nodes that held no data of these buckets before. NodesRemoved are the
	// nodes that should hold none afterwards. Both are sorted.
	NodesAdded   []string    `json:"nodes_added"`
	NodesRemoved []string    `json:"nodes_removed"`
	Nodes        ReportNodes `json:"nodes_info"`
	// Remove and OnlyBuckets are the fields Remove and Buckets of the rebalance's [Request].
	Remove      []string `json:"remove,omitempty"`
	OnlyBuckets []string `json:"only_buckets,omitempty"`
	// Buckets lists the buckets that the rebalance reached, in order.
	Buckets []BucketReport `json:"buckets"`
	// RetryOf is set if this rebalance is an automatic retry, or continues an interrupted one. It
	// is the ID of the rebalance that failed first.
	RetryOf string `json:"retry_of,omitempty"`
	// Failover is only set for a graceful failover, which first moves the actives away and then
	// fails the nodes over. It is the report of that second part, and is nil if the run did not get
	// that far.
	Failover *FailoverReport `json:"failover,omitempty"`
}

// ReportNodes lists the nodes by their part in a rebalance. All lists are sorted.
type ReportNodes struct {
	// Active are the nodes that had data when the rebalance began.
	Active []string `json:"active_nodes"`
	// Keep are the nodes that should have data afterwards, and Eject the nodes that should not.
	Keep  []string `json:"keep_nodes"`
	Eject []string `json:"eject_nodes"`
	// Failed lists the nodes that had been failed over when the rebalance began. Delta lists the
	// nodes that had been added back after a failover.
	Failed []string `json:"failed_nodes"`
	Delta  []string `json:"delta_nodes"`
}

// BucketReport says what a rebalance did with one bucket.
type BucketReport struct {
	Name         string    `json:"name"`
	Epoch        uint64    `json:"epoch"`
	MovesPlanned int       `json:"moves_planned"`
	Moves        int       `json:"moves"`
	Started      time.Time `json:"started"`
	Ended        time.Time `json:"ended"`
	Took         Seconds   `json:"took_s"`
	// Nodes maps each node to the fraction, from 0 to 1, of that node's moves that were completed.
	Nodes map[string]float64 `json:"nodes,omitempty"`
	// Discarded lists the copies that were deleted although they had changes that their actives
	// lack. That happens, for example, if the node was added back with rebalance.DiscardDiverged.
	Discarded Divergence `json:"discarded,omitempty"`
	// Evicts estimates how many documents the bucket has to delete to make room for the new copies.
	// It is only set for an ephemeral bucket with the [AutoDelete] policy.
	//
	// The estimate is made before the moves start. Counting the evictions when the rebalance ends
	// would miss some, because engines go on evicting afterwards.
	Evicts uint64 `json:"evicts,omitempty"`
	// Leftovers are copies that could not be deleted. The janitor deletes them later.
	Leftovers []string `json:"leftovers,omitempty"`
	// Aborted are the vbuckets whose moves were aborted on request, sorted. Their chains are
	// unchanged, so the nodes in those chains still serve the bucket.
	Aborted []uint16 `json:"aborted,omitempty"`
	// InDoubt lists the vbuckets that the rebalance did not move to their planned chains, because
	// their copies have different documents, or have documents that can't be read.
	InDoubt []uint16 `json:"in_doubt,omitempty"`
	// Steps summarises the duration of each step across all moves, including unfinished moves.
	Steps map[Step]StepSummary `json:"steps,omitempty"`
	// Move summarises the total durations of the completed moves.
	Move StepSummary `json:"move"`
	// Items counts the documents that the rebalance has to copy to build this bucket's new copies.
	// Items.Known says whether that count is available and complete.
	Items Amount `json:"items"`
	// VBuckets has a report for each move that was started. In a very large rebalance, it only has
	// the failed and the slowest moves, and Omitted is the number of moves left out.
	VBuckets []VBucketReport `json:"vbuckets,omitempty"`
	Omitted  int             `json:"omitted,omitempty"`
}

// StepSummary summarises how long one step, or the whole move, took across the moves of a bucket.
type StepSummary struct {
	Count   int     `json:"count"`
	Total   Seconds `json:"total_s"`
	Average Seconds `json:"average_s"`
	Longest Seconds `json:"longest_s"`
}

// MoveOutcome is how a move ended.
type MoveOutcome string

// The outcomes of moves.
const (
	MoveDone MoveOutcome = "done"
	// MoveFailed means that the move made the rebalance fail, or failed along with the rebalance.
	MoveFailed MoveOutcome = "failed"
	// MoveStopped means that the rebalance was stopped, which ended the move before it switched to
	// the new chain.
	MoveStopped MoveOutcome = "stopped"
	// MoveAborted means that the move was aborted on request.
	MoveAborted MoveOutcome = "aborted"
	// MoveUnfinished means that the move was still running when the rebalance ended. The janitor
	// cleans up after it.
	MoveUnfinished MoveOutcome = "unfinished"
)

// VBucketReport says what happened to one vbucket.
type VBucketReport struct {
	VB      uint16      `json:"vb"`
	Outcome MoveOutcome `json:"outcome"`
	// Before and After are the vbucket's old and new chain. If the move did not complete, the map
	// says which of them is in force.
	Before vbmap.Chain `json:"before_chain"`
	After  vbmap.Chain `json:"after_chain"`
	// Started and Ended are zero if the move has not started or not ended.
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended"`
	Took    Seconds   `json:"took_s"`
	// Steps lists the move's steps in order. If the move hadn't finished, its last step is timed up
	// to the moment when the report was made.
	Steps []StepTime `json:"steps"`
	// Copies has an entry for each node that received the vbucket's documents.
	Copies []CopyReport `json:"copies,omitempty"`
	// Cause says why the move did not complete, one entry per wrapped error, outermost first.
	Cause []string `json:"cause,omitempty"`
}

// StepTime is how long a move spent in one step.
type StepTime struct {
	Step    Step      `json:"step"`
	Started time.Time `json:"started"`
	Took    Seconds   `json:"took_s"`
}

// CopyReport describes how one new copy was built.
type CopyReport struct {
	Node  string `json:"node"`
	Items Amount `json:"items"`
	// By is the method by which the copy was built. It is empty if the node was already in the
	// vbucket's chain, or if the move ended before a planned file transfer had succeeded or failed.
	By CopyMethod `json:"by,omitempty"`
	// Bytes is the size of the files, if the copy was built from files.
	Bytes uint64 `json:"bytes,omitempty"`
	// NoFiles is set if the bucket is configured with [CopyFiles], but this copy was built over DCP
	// instead. It gives the reason.
	NoFiles string `json:"no_files,omitempty"`
}
