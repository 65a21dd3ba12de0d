package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Details of reports, events and errors. For their fields, see package cluster:
//
//	go doc github.com/shearpin/shearpin/rebalance/cluster MoveError

// AbortRefused is returned by [Run.AbortMove] if it did not abort the move. See [cluster.AbortRefused].
type AbortRefused = cluster.AbortRefused

// ActiveCopy is the error for an attempt to delete an active copy. See [cluster.ActiveCopy].
type ActiveCopy = cluster.ActiveCopy

// AdoptIncompleteError means that a bucket was not adopted because a node that may have a newer map does not answer. See [cluster.AdoptIncompleteError].
type AdoptIncompleteError = cluster.AdoptIncompleteError

// AgentChanged is published when the manager reaches a node's agent, loses contact with it, or is refused by it. See [cluster.AgentChanged].
type AgentChanged = cluster.AgentChanged

// AgentError means that a node's agent did not do what it was asked to do. See [cluster.AgentError].
type AgentError = cluster.AgentError

// AgentRestartedError means that a node's agent was restarted, which also restarted all replications into the node. See [cluster.AgentRestartedError].
type AgentRestartedError = cluster.AgentRestartedError

// AgentState is the state of the manager's connection to a node's agent. See [cluster.AgentState].
type AgentState = cluster.AgentState

// AgentStatus is what an agent reports about its managers. See [cluster.AgentStatus].
type AgentStatus = cluster.AgentStatus

// Amount is a quantity and how much of it is done. See [cluster.Amount].
type Amount = cluster.Amount

// AnotherEngineError means that a node's new address was refused, because a different node's KV engine listens there. See [cluster.AnotherEngineError].
type AnotherEngineError = cluster.AnotherEngineError

// AnotherManagerError means that another manager replicates the same bucket, so the two keep closing each other's replications.
// See [cluster.AnotherManagerError].
type AnotherManagerError = cluster.AnotherManagerError

// Audit is one entry of the audit log: a command to change something, after it has been carried out or refused. See [cluster.Audit].
type Audit = cluster.Audit

// AutoFailover is the state of automatic failover. See [cluster.AutoFailover].
type AutoFailover = cluster.AutoFailover

// AutoFailoverDecision says whether the nodes that are down get failed over. See [cluster.AutoFailoverDecision].
type AutoFailoverDecision = cluster.AutoFailoverDecision

// AutoFailoverMode says what the manager does about nodes that have been down for too long. See [cluster.AutoFailoverMode].
type AutoFailoverMode = cluster.AutoFailoverMode

// AutoFailoverRefusal is a reason for refusing an automatic failover. See [cluster.AutoFailoverRefusal].
type AutoFailoverRefusal = cluster.AutoFailoverRefusal

// AutoFailoverSettings are the conditions for an automatic failover. See [cluster.AutoFailoverSettings].
type AutoFailoverSettings = cluster.AutoFailoverSettings

// BucketChange is the result of changing a bucket. See [cluster.BucketChange].
type BucketChange = cluster.BucketChange

// BucketCompaction overrides the cluster's [Compaction] for one bucket. See [cluster.BucketCompaction].
type BucketCompaction = cluster.BucketCompaction

// BucketCreated is published when a new bucket has all its copies and is replicated. See [cluster.BucketCreated].
type BucketCreated = cluster.BucketCreated

// BucketDeleted is published when a bucket has been deleted on all nodes that answer. See [cluster.BucketDeleted].
type BucketDeleted = cluster.BucketDeleted

// BucketEdited is published when a bucket's settings have been changed. See [cluster.BucketEdited].
type BucketEdited = cluster.BucketEdited

// BucketFailover says what a failover did with one bucket. See [cluster.BucketFailover].
type BucketFailover = cluster.BucketFailover

// BucketFlushed is published when the documents of a bucket have been deleted on all nodes that answer. See [cluster.BucketFlushed].
type BucketFlushed = cluster.BucketFlushed

// BucketKind says whether a bucket has files. See [cluster.BucketKind].
type BucketKind = cluster.BucketKind

// BucketPlan describes what happens to one bucket. See [cluster.BucketPlan].
type BucketPlan = cluster.BucketPlan

// BucketRebalanceEnded is published when the bucket is done. See [cluster.BucketRebalanceEnded].
type BucketRebalanceEnded = cluster.BucketRebalanceEnded

// BucketRebalanceStarted is published when the rebalance starts on a bucket. See [cluster.BucketRebalanceStarted].
type BucketRebalanceStarted = cluster.BucketRebalanceStarted

// BucketReport says what a rebalance did with one bucket. See [cluster.BucketReport].
type BucketReport = cluster.BucketReport

// BucketSizeError means that a node has a bucket of the same name with too few vbuckets. See [cluster.BucketSizeError].
type BucketSizeError = cluster.BucketSizeError

// BucketStateError means that a node has a bucket that cannot be used, for example because it is paused. See [cluster.BucketStateError].
type BucketStateError = cluster.BucketStateError

// BucketTakenError means that a node has the bucket already and another manager publishes its map. See [cluster.BucketTakenError].
type BucketTakenError = cluster.BucketTakenError

// ChainChanged is published when a vbucket's chain changes in the current map. See [cluster.ChainChanged].
type ChainChanged = cluster.ChainChanged

// ClusterIdentity tells clusters apart. See [cluster.ClusterIdentity].
type ClusterIdentity = cluster.ClusterIdentity

// Compaction tells nodes when to compact vbucket files. See [cluster.Compaction].
type Compaction = cluster.Compaction

// Conflict means that no copy has all the data, so that any choice would lose acknowledged writes. See [cluster.Conflict].
type Conflict = cluster.Conflict

// ConflictingCopy is one side of a [Conflict]. See [cluster.ConflictingCopy].
type ConflictingCopy = cluster.ConflictingCopy

// ContestedMember is a member that the manager leaves unchanged until a conflict over its KV engine is resolved. See [cluster.ContestedMember].
type ContestedMember = cluster.ContestedMember

// CopyCount counts the copies that the map gives a node. See [cluster.CopyCount].
type CopyCount = cluster.CopyCount

// CopyMethod is how a new copy of a vbucket gets its documents. See [cluster.CopyMethod].
type CopyMethod = cluster.CopyMethod

// CopyReport describes how one new copy was built. See [cluster.CopyReport].
type CopyReport = cluster.CopyReport

// DifferenceKind is the kind of a [ReplicaDifference]. See [cluster.DifferenceKind].
type DifferenceKind = cluster.DifferenceKind

// DivergedCopies means that a rebalance would delete or overwrite copies with data that no active has. See [cluster.DivergedCopies].
type DivergedCopies = cluster.DivergedCopies

// DivergedCopy is a copy of a vbucket that is not in the vbucket's chain and has changes that the active lacks. See [cluster.DivergedCopy].
type DivergedCopy = cluster.DivergedCopy

// Divergence lists diverged copies of one bucket, sorted by vbucket. See [cluster.Divergence].
type Divergence = cluster.Divergence

// DocumentsLostError means that a bucket was not flushed or deleted, because the caller did not confirm the loss with [DiscardDocuments].
// See [cluster.DocumentsLostError].
type DocumentsLostError = cluster.DocumentsLostError

// Erasing describes an unfinished flush or deletion of a bucket: some nodes did not answer at the time. See [cluster.Erasing].
type Erasing = cluster.Erasing

// EstimateError means that a backfill cannot be tracked. See [cluster.EstimateError].
type EstimateError = cluster.EstimateError

// Eviction is a bucket's eviction policy. See [cluster.Eviction].
type Eviction = cluster.Eviction

// ExchangedNodesError means that the manager refuses to change a bucket, because KV engines have swapped addresses. See [cluster.ExchangedNodesError].
type ExchangedNodesError = cluster.ExchangedNodesError

// ExplainedCopy is a copy of a vbucket as its node describes it. See [cluster.ExplainedCopy].
type ExplainedCopy = cluster.ExplainedCopy

// ExplainedStream is the replication of one copy. See [cluster.ExplainedStream].
type ExplainedStream = cluster.ExplainedStream

// FailoverEnded is published when the report is complete. See [cluster.FailoverEnded].
type FailoverEnded = cluster.FailoverEnded

// FailoverError lists what a failover could not do in a bucket. See [cluster.FailoverError].
type FailoverError = cluster.FailoverError

// FailoverStarted is published when a failover has been recorded, before anything changes. See [cluster.FailoverStarted].
type FailoverStarted = cluster.FailoverStarted

// FilesCompacted is published when a node has compacted a bucket's files. See [cluster.FilesCompacted].
type FilesCompacted = cluster.FilesCompacted

// Finding is one observation about a vbucket in an [Explanation]. See [cluster.Finding].
type Finding = cluster.Finding

// FindingCode identifies the kind of a [Finding]. See [cluster.FindingCode].
type FindingCode = cluster.FindingCode

// FullNodesError means that a failover of working nodes was refused. See [cluster.FullNodesError].
type FullNodesError = cluster.FullNodesError

// HalfBuilt means that the only copies left were still receiving their first snapshot. See [cluster.HalfBuilt].
type HalfBuilt = cluster.HalfBuilt

// HeldVBucket is a vbucket that the janitor left unchanged because it could not repair it safely. See [cluster.HeldVBucket].
type HeldVBucket = cluster.HeldVBucket

// HistoryBranch is an entry of a failover log. See [cluster.HistoryBranch].
type HistoryBranch = cluster.HistoryBranch

// HistoryNeeded means that a decision needs failover logs that could not be read. See [cluster.HistoryNeeded].
type HistoryNeeded = cluster.HistoryNeeded

// HoldKind is a short code for the reason why the janitor left a vbucket unchanged. See [cluster.HoldKind].
type HoldKind = cluster.HoldKind

// IncompleteCopies means that a failover would leave only copies that may lack acknowledged changes. See [cluster.IncompleteCopies].
type IncompleteCopies = cluster.IncompleteCopies

// JanitorBucketReport says what the janitor did with one bucket, and what it could not do. See [cluster.JanitorBucketReport].
type JanitorBucketReport = cluster.JanitorBucketReport

// JanitorEnded is published when the run ends. See [cluster.JanitorEnded].
type JanitorEnded = cluster.JanitorEnded

// JanitorError lists what the janitor could not repair in a bucket. See [cluster.JanitorError].
type JanitorError = cluster.JanitorError

// JanitorReport says what a run of the janitor did. See [cluster.JanitorReport].
type JanitorReport = cluster.JanitorReport

// JanitorStarted is published when the janitor starts a run. See [cluster.JanitorStarted].
type JanitorStarted = cluster.JanitorStarted

// KeptPromotion is a request to make kept copies active. See [cluster.KeptPromotion].
type KeptPromotion = cluster.KeptPromotion

// Knowledge says whether the numbers in an [Amount] come from a complete count, a partial count, or no count at all. See [cluster.Knowledge].
type Knowledge = cluster.Knowledge

// Leftovers means that a bucket still differed from its map at the end of a rebalance. See [cluster.Leftovers].
type Leftovers = cluster.Leftovers

// LoggedEvent is an entry of a cluster's event log. See [cluster.LoggedEvent].
type LoggedEvent = cluster.LoggedEvent

// LostVBuckets means that a rebalance would recreate vbuckets empty while failed-over nodes may still have their data. See [cluster.LostVBuckets].
type LostVBuckets = cluster.LostVBuckets

// Maintenance is a maintenance window: a period in which the manager takes no automatic action. See [cluster.Maintenance].
type Maintenance = cluster.Maintenance

// MaintenanceEnded is published when a maintenance window ends. See [cluster.MaintenanceEnded].
type MaintenanceEnded = cluster.MaintenanceEnded

// MaintenanceStarted is published when a maintenance window begins or is changed, and when a manager starts during one. See [cluster.MaintenanceStarted].
type MaintenanceStarted = cluster.MaintenanceStarted

// Management configures the manager's HTTP port for SDK clients, which cluster maps list as "mgmt". See [cluster.Management].
type Management = cluster.Management

// ManagementError means that a [Management] cannot be used. See [cluster.ManagementError].
type ManagementError = cluster.ManagementError

// Membership is a node's role in the cluster. See [cluster.Membership].
type Membership = cluster.Membership

// MoveEnded is published when a move ends. See [cluster.MoveEnded].
type MoveEnded = cluster.MoveEnded

// MoveError says which vbucket could not be moved. See [cluster.MoveError].
type MoveError = cluster.MoveError

// MoveKind is what a move changes. See [cluster.MoveKind].
type MoveKind = cluster.MoveKind

// MoveLimits say how long each step of a move may go without progress. See [cluster.MoveLimits].
type MoveLimits = cluster.MoveLimits

// MoveOutcome is how a move ended. See [cluster.MoveOutcome].
type MoveOutcome = cluster.MoveOutcome

// MoveStarted is published when the move of a vbucket begins. See [cluster.MoveStarted].
type MoveStarted = cluster.MoveStarted

// MoveStatus is a move under way. See [cluster.MoveStatus].
type MoveStatus = cluster.MoveStatus

// MoveStepped is published when a move reaches a step, and without a Step when it ends. See [cluster.MoveStepped].
type MoveStepped = cluster.MoveStepped

// MovesAborted is the error of a rebalance that ended as [Partial]. See [cluster.MovesAborted].
type MovesAborted = cluster.MovesAborted

// NoActive means that a vbucket cannot be moved. See [cluster.NoActive].
type NoActive = cluster.NoActive

// NoConflictError means that a request to resolve a conflict was refused. See [cluster.NoConflictError].
type NoConflictError = cluster.NoConflictError

// NoData means that a vbucket is lost: its chain is empty, and none of the bucket's current nodes has its data. See [cluster.NoData].
type NoData = cluster.NoData

// NoKeptCopyError means that a [KeptPromotion] selects no copy at all, or names a vbucket of which the node has no kept copy.
// See [cluster.NoKeptCopyError].
type NoKeptCopyError = cluster.NoKeptCopyError

// NoRoomError means that a rebalance was refused, because nodes have too little memory or disk for the copies that they would get.
// See [cluster.NoRoomError].
type NoRoomError = cluster.NoRoomError

// NoSuchVBucketError means that a bucket has no vbucket with this number. See [cluster.NoSuchVBucketError].
type NoSuchVBucketError = cluster.NoSuchVBucketError

// NodeAgent describes a node's agent. See [cluster.NodeAgent].
type NodeAgent = cluster.NodeAgent

// NodeDisk is the disk space of a node's buckets, in bytes. See [cluster.NodeDisk].
type NodeDisk = cluster.NodeDisk

// NodeDownError means that an operation needs a node that is down, or that has too little memory or disk space. See [cluster.NodeDownError].
type NodeDownError = cluster.NodeDownError

// NodeEdit describes the changes for [Cluster.EditNode]. See [cluster.NodeEdit].
type NodeEdit = cluster.NodeEdit

// NodeError says which node something failed on. See [cluster.NodeError].
type NodeError = cluster.NodeError

// NodeInUseError means that a node cannot be removed because a bucket still needs it. See [cluster.NodeInUseError].
type NodeInUseError = cluster.NodeInUseError

// NodeMemory is the memory of a node's buckets, in bytes; 0 means unknown. See [cluster.NodeMemory].
type NodeMemory = cluster.NodeMemory

// NodeNotReadyError means that a node was not ready in time. See [cluster.NodeNotReadyError].
type NodeNotReadyError = cluster.NodeNotReadyError

// NodePlan counts the copies on one node. See [cluster.NodePlan].
type NodePlan = cluster.NodePlan

// NodeProblem is why a node is down, or what is wrong with it although it is up. See [cluster.NodeProblem].
type NodeProblem = cluster.NodeProblem

// NodeResource is what a node may run out of. See [cluster.NodeResource].
type NodeResource = cluster.NodeResource

// NodeRestartedError means that a KV engine was restarted during a rebalance. See [cluster.NodeRestartedError].
type NodeRestartedError = cluster.NodeRestartedError

// NodeRoom says whether a node has room for the copies that it gets. See [cluster.NodeRoom].
type NodeRoom = cluster.NodeRoom

// NodeState says whether a node is working. See [cluster.NodeState].
type NodeState = cluster.NodeState

// NodeTakenError means that a node belongs to another cluster. See [cluster.NodeTakenError].
type NodeTakenError = cluster.NodeTakenError

// NodesError lists the nodes on which something failed. See [cluster.NodesError].
type NodesError = cluster.NodesError

// NotActiveError means that a failed-over node cannot be given data. See [cluster.NotActiveError].
type NotActiveError = cluster.NotActiveError

// Origin says who asked for a change, and why. See [cluster.Origin].
type Origin = cluster.Origin

// OrphanedData means that a vbucket's data exists only on nodes outside its chain. See [cluster.OrphanedData].
type OrphanedData = cluster.OrphanedData

// PendingRetry is a failed rebalance that will be retried, or is being retried. See [cluster.PendingRetry].
type PendingRetry = cluster.PendingRetry

// PlanChangedError means that the cluster has changed since the plan was made. See [cluster.PlanChangedError].
type PlanChangedError = cluster.PlanChangedError

// PlannedMove is the move of one vbucket. See [cluster.PlannedMove].
type PlannedMove = cluster.PlannedMove

// PlannedNode describes a node as it was when the plan was made. See [cluster.PlannedNode].
type PlannedNode = cluster.PlannedNode

// PromotionNotConfirmedError is returned for a [KeptPromotion] without Confirm. See [cluster.PromotionNotConfirmedError].
type PromotionNotConfirmedError = cluster.PromotionNotConfirmedError

// Rate is the speed of a rebalance, per second; 0 while unknown. See [cluster.Rate].
type Rate = cluster.Rate

// RebalanceBegan is published when the buckets and nodes are known, before anything changes. See [cluster.RebalanceBegan].
type RebalanceBegan = cluster.RebalanceBegan

// RebalanceError says which bucket a rebalance failed in. See [cluster.RebalanceError].
type RebalanceError = cluster.RebalanceError

// RebalanceStarted is published when a rebalance is accepted. See [cluster.RebalanceStarted].
type RebalanceStarted = cluster.RebalanceStarted

// RebalanceStuck is published when a rebalance has made no progress for Limits.Stuck. See [cluster.RebalanceStuck].
type RebalanceStuck = cluster.RebalanceStuck

// RebalanceType says what a rebalance did to the set of nodes. See [cluster.RebalanceType].
type RebalanceType = cluster.RebalanceType

// RebalanceUnstuck is published when a stuck rebalance makes progress again. See [cluster.RebalanceUnstuck].
type RebalanceUnstuck = cluster.RebalanceUnstuck

// Remedy is something that an operator can do. See [cluster.Remedy].
type Remedy = cluster.Remedy

// RemoteError stands in for an error whose original type was not preserved. See [cluster.RemoteError].
type RemoteError = cluster.RemoteError

// ReplacedError means that the agents now follow another manager. See [cluster.ReplacedError].
type ReplacedError = cluster.ReplacedError

// ReplicaDifference is a replica that does not equal its active, or was not compared. See [cluster.ReplicaDifference].
type ReplicaDifference = cluster.ReplicaDifference

// ReplicationRecord describes one replication, including the last messages on its connections. See [cluster.ReplicationRecord].
type ReplicationRecord = cluster.ReplicationRecord

// ReportNodes lists the nodes by their part in a rebalance. See [cluster.ReportNodes].
type ReportNodes = cluster.ReportNodes

// RetryConfig configures automatic retries of rebalances and graceful failovers that have failed. See [cluster.RetryConfig].
type RetryConfig = cluster.RetryConfig

// RetryState is the state of a retry. See [cluster.RetryState].
type RetryState = cluster.RetryState

// RoomVerdict says whether a node has room. See [cluster.RoomVerdict].
type RoomVerdict = cluster.RoomVerdict

// SameEngineError means that a KV engine is already a member under another name. See [cluster.SameEngineError].
type SameEngineError = cluster.SameEngineError

// Seconds is a duration in seconds. See [cluster.Seconds].
type Seconds = cluster.Seconds

// SeparateBucketsError means that buckets of the same name cannot be merged. See [cluster.SeparateBucketsError].
type SeparateBucketsError = cluster.SeparateBucketsError

// Stage is what a rebalance does with a bucket. See [cluster.Stage].
type Stage = cluster.Stage

// Step is one stage of a vbucket's move. See [cluster.Step].
type Step = cluster.Step

// StepSummary summarises how long one step, or the whole move, took across the moves of a bucket. See [cluster.StepSummary].
type StepSummary = cluster.StepSummary

// StepTime is how long a move spent in one step. See [cluster.StepTime].
type StepTime = cluster.StepTime

// StepTimeout means that a step of a move made no progress within its timeout. See [cluster.StepTimeout].
type StepTimeout = cluster.StepTimeout

// StepUnanswered means that a node, or the store, did not answer in time during a step of a move. See [cluster.StepUnanswered].
type StepUnanswered = cluster.StepUnanswered

// StillReplicating means that a copy was not promoted because its stream from a failed-over node could not be ended, so the copy may still change.
// See [cluster.StillReplicating].
type StillReplicating = cluster.StillReplicating

// StillServing means that a failover was refused, with nothing changed, because some of the nodes still serve clients and cannot be told to stop.
// See [cluster.StillServing].
type StillServing = cluster.StillServing

// StoppedByFailover is the cause in the report of a rebalance that was stopped to make way for a failover. See [cluster.StoppedByFailover].
type StoppedByFailover = cluster.StoppedByFailover

// StoreOlderError means that the manager refuses to change a bucket, because its nodes have newer state than the store. See [cluster.StoreOlderError].
type StoreOlderError = cluster.StoreOlderError

// StoreUnconfirmedError means that the store was restored from a backup, and the manager refuses to change a bucket until all its nodes have reported
// which map they have. See [cluster.StoreUnconfirmedError].
type StoreUnconfirmedError = cluster.StoreUnconfirmedError

// StreamLost means that a stream ended on its own while a move needed it. See [cluster.StreamLost].
type StreamLost = cluster.StreamLost

// Stuck describes a rebalance that makes no progress. See [cluster.Stuck].
type Stuck = cluster.Stuck

// TargetReset is published when the fast-forward map is removed. See [cluster.TargetReset].
type TargetReset = cluster.TargetReset

// TargetSet is published when a bucket gets a fast-forward map. See [cluster.TargetSet].
type TargetSet = cluster.TargetSet

// TwoNamesError means that several members are the same KV engine. See [cluster.TwoNamesError].
type TwoNamesError = cluster.TwoNamesError

// UnknownVBucket means that it is not known which copy of a vbucket will end up active. See [cluster.UnknownVBucket].
type UnknownVBucket = cluster.UnknownVBucket

// UnmetError means that a wait has ended before its conditions held. See [cluster.UnmetError].
type UnmetError = cluster.UnmetError

// VBucketReport says what happened to one vbucket. See [cluster.VBucketReport].
type VBucketReport = cluster.VBucketReport

// VBucketStateSet is published when a node has confirmed the state of a copy. See [cluster.VBucketStateSet].
type VBucketStateSet = cluster.VBucketStateSet

// Verification selects how each new copy is compared with the active before a vbucket switches over. See [cluster.Verification].
type Verification = cluster.Verification

// VerifyError means that a new copy differs from its active. See [cluster.VerifyError].
type VerifyError = cluster.VerifyError

// VerifyReport says whether the replicas of a bucket equal their actives. See [cluster.VerifyReport].
type VerifyReport = cluster.VerifyReport

// VerifyRequest says how to compare replicas with their actives. See [cluster.VerifyRequest].
type VerifyRequest = cluster.VerifyRequest

// WaitingForNodes means that nodes did not answer, and one of them may have the only active copy, or the only data. See [cluster.WaitingForNodes].
type WaitingForNodes = cluster.WaitingForNodes

// Constants of the types above. Package [cluster] explains them under the same names.
const (
	AutoFailoverOff       = cluster.AutoFailoverOff
	AutoFailoverWatch     = cluster.AutoFailoverWatch
	AutoFailoverOn        = cluster.AutoFailoverOn
	RefusedMaintenance    = cluster.RefusedMaintenance
	RefusedNoMajority     = cluster.RefusedNoMajority
	RefusedMaxNodes       = cluster.RefusedMaxNodes
	RefusedNoCopy         = cluster.RefusedNoCopy
	RefusedIncompleteCopy = cluster.RefusedIncompleteCopy
	RefusedConflict       = cluster.RefusedConflict
	RefusedCopiesSilent   = cluster.RefusedCopiesSilent
	RefusedBusy           = cluster.RefusedBusy
	RefusedOther          = cluster.RefusedOther
	Active                = cluster.Active
	AgentConnected        = cluster.AgentConnected
	AgentConnecting       = cluster.AgentConnecting
	AgentRefused          = cluster.AgentRefused
	Balanced              = cluster.Balanced
	ChangingMembers       = cluster.ChangingMembers
	ComparedDocuments     = cluster.ComparedDocuments
	ComparedSeqnos        = cluster.ComparedSeqnos
	ComparedValues        = cluster.ComparedValues
	Complete              = cluster.Complete
	Counted               = cluster.Counted
	DiffersBehind         = cluster.DiffersBehind
	DiffersDocuments      = cluster.DiffersDocuments
	DiffersHistory        = cluster.DiffersHistory
	DiffersMissing        = cluster.DiffersMissing
	DiskResource          = cluster.DiskResource
	Failed                = cluster.Failed
	FailedOver            = cluster.FailedOver
	FailingOver           = cluster.FailingOver
	FoundBucketHeld       = cluster.FoundBucketHeld
	FoundDiverged         = cluster.FoundDiverged
	FoundHeld             = cluster.FoundHeld
	FoundInPlace          = cluster.FoundInPlace
	FoundLost             = cluster.FoundLost
	FoundMoving           = cluster.FoundMoving
	FoundNoStream         = cluster.FoundNoStream
	FoundShort            = cluster.FoundShort
	FoundSilent           = cluster.FoundSilent
	FoundState            = cluster.FoundState
	FoundUnmoved          = cluster.FoundUnmoved
	FoundWaiting          = cluster.FoundWaiting
	GracefulFailoverType  = cluster.GracefulFailoverType
	Healthy               = cluster.Healthy
	HeldConflict          = cluster.HeldConflict
	HeldLost              = cluster.HeldLost
	HeldOrphaned          = cluster.HeldOrphaned
	HeldOther             = cluster.HeldOther
	HeldUnknown           = cluster.HeldUnknown
	HeldWaiting           = cluster.HeldWaiting
	Idle                  = cluster.Idle
	Interrupted           = cluster.Interrupted
	MemoryResource        = cluster.MemoryResource
	MoveAborted           = cluster.MoveAborted
	MoveActive            = cluster.MoveActive
	MoveCreate            = cluster.MoveCreate
	MoveDone              = cluster.MoveDone
	MoveFailed            = cluster.MoveFailed
	MoveReplicas          = cluster.MoveReplicas
	MoveStopped           = cluster.MoveStopped
	MoveUnfinished        = cluster.MoveUnfinished
	NodeAddition          = cluster.NodeAddition
	NodeDown              = cluster.NodeDown
	NodeForeign           = cluster.NodeForeign
	NodeFrozen            = cluster.NodeFrozen
	NodeDiskFailing       = cluster.NodeDiskFailing
	NodeFlapping          = cluster.NodeFlapping
	NodeWarmupOOM         = cluster.NodeWarmupOOM
	NodeFull              = cluster.NodeFull
	NodeLogin             = cluster.NodeLogin
	NodeNoAgent           = cluster.NodeNoAgent
	NodeNoBucket          = cluster.NodeNoBucket
	NodeOther             = cluster.NodeOther
	NodeRefused           = cluster.NodeRefused
	NodeRemoval           = cluster.NodeRemoval
	NodeSlow              = cluster.NodeSlow
	NodeTLS               = cluster.NodeTLS
	NodeUnknown           = cluster.NodeUnknown
	NodeUnreachable       = cluster.NodeUnreachable
	NodeUp                = cluster.NodeUp
	NodeWarmingUp         = cluster.NodeWarmingUp
	NormalRebalance       = cluster.NormalRebalance
	NotCompared           = cluster.NotCompared
	Partial               = cluster.Partial
	PartlyCounted         = cluster.PartlyCounted
	Paused                = cluster.Paused
	Rebalancing           = cluster.Rebalancing
	RetryInProgress       = cluster.RetryInProgress
	RetryNotPending       = cluster.RetryNotPending
	RetryPending          = cluster.RetryPending
	RoomEjects            = cluster.RoomEjects
	RoomEnough            = cluster.RoomEnough
	CopyDCP               = cluster.CopyDCP
	CopyFiles             = cluster.CopyFiles
	FullEviction          = cluster.FullEviction
	ValueEviction         = cluster.ValueEviction
	FailNewData           = cluster.FailNewData
	AutoDelete            = cluster.AutoDelete
	Persistent            = cluster.Persistent
	Ephemeral             = cluster.Ephemeral
	RoomShort             = cluster.RoomShort
	RoomUnknown           = cluster.RoomUnknown
	Settled               = cluster.Settled
	StageFinishing        = cluster.StageFinishing
	StageMoving           = cluster.StageMoving
	StagePreparing        = cluster.StagePreparing
	StepActivate          = cluster.StepActivate
	StepBackfill          = cluster.StepBackfill
	StepBarrier           = cluster.StepBarrier
	StepClose             = cluster.StepClose
	StepCommit            = cluster.StepCommit
	StepDelete            = cluster.StepDelete
	StepFiles             = cluster.StepFiles
	StepOpen              = cluster.StepOpen
	StepPersist           = cluster.StepPersist
	StepReplica           = cluster.StepReplica
	StepState             = cluster.StepState
	StepStream            = cluster.StepStream
	StepTakeover          = cluster.StepTakeover
	StepTopology          = cluster.StepTopology
	StepUndoStreams       = cluster.StepUndoStreams
	StepUndoTopology      = cluster.StepUndoTopology
	StepVerify            = cluster.StepVerify
	Stopped               = cluster.Stopped
	Stopping              = cluster.Stopping
	SwapRebalance         = cluster.SwapRebalance
	Uncounted             = cluster.Uncounted
	VerifyData            = cluster.VerifyData
	VerifyNothing         = cluster.VerifyNothing
	VerifySeqnos          = cluster.VerifySeqnos
)

// Sentinel errors and other variables. Package [cluster] explains them under the same names.
var (
	ErrClosed           = cluster.ErrClosed
	ErrFailoverRunning  = cluster.ErrFailoverRunning
	ErrInterrupted      = cluster.ErrInterrupted
	ErrInvalidSetting   = cluster.ErrInvalidSetting
	ErrMapChanged       = cluster.ErrMapChanged
	ErrMembersChanging  = cluster.ErrMembersChanging
	ErrMoveAborted      = cluster.ErrMoveAborted
	ErrNoNodesLeft      = cluster.ErrNoNodesLeft
	ErrNoPublishedMap   = cluster.ErrNoPublishedMap
	ErrNoReport         = cluster.ErrNoReport
	ErrNotMoving        = cluster.ErrNotMoving
	ErrNotRunning       = cluster.ErrNotRunning
	ErrRebalanceRunning = cluster.ErrRebalanceRunning
	ErrStopped          = cluster.ErrStopped
	ErrSwitchBegun      = cluster.ErrSwitchBegun
	ErrUnknownNode      = cluster.ErrUnknownNode
)

// Causes is [cluster.Causes].
func Causes(err error) []string { return cluster.Causes(err) }

// WithOrigin is [cluster.WithOrigin].
func WithOrigin(ctx context.Context, origin Origin) context.Context {
	return cluster.WithOrigin(ctx, origin)
}

// Old names.
type (
	// KeptCopies is a [DivergedCopies].
	//
	// Deprecated: use DivergedCopies.
	KeptCopies = DivergedCopies
	// StrayData is an [OrphanedData].
	//
	// Deprecated: use OrphanedData.
	StrayData = OrphanedData
)

// HeldStray is [HeldOrphaned].
//
// Deprecated: use HeldOrphaned.
const HeldStray = HeldOrphaned
