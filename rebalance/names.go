package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// Details of reports, events and errors. Package [cluster] defines and explains them under the same names, for example:
//
//	go doc github.com/shearpin/shearpin/rebalance/cluster MoveError
//
//nolint:revive // one comment for all
type (
	MoveLimits                 = cluster.MoveLimits
	ManagementError            = cluster.ManagementError
	Management                 = cluster.Management
	Compaction                 = cluster.Compaction
	RetryConfig                = cluster.RetryConfig
	AbortRefused               = cluster.AbortRefused
	ActiveCopy                 = cluster.ActiveCopy
	AdoptIncompleteError       = cluster.AdoptIncompleteError
	AgentChanged               = cluster.AgentChanged
	AgentError                 = cluster.AgentError
	AgentRestartedError        = cluster.AgentRestartedError
	AgentState                 = cluster.AgentState
	AgentStatus                = cluster.AgentStatus
	Amount                     = cluster.Amount
	AnotherEngineError         = cluster.AnotherEngineError
	AnotherManagerError        = cluster.AnotherManagerError
	Audit                      = cluster.Audit
	AutoFailover               = cluster.AutoFailover
	AutoFailoverDecision       = cluster.AutoFailoverDecision
	AutoFailoverMode           = cluster.AutoFailoverMode
	AutoFailoverRefusal        = cluster.AutoFailoverRefusal
	AutoFailoverSettings       = cluster.AutoFailoverSettings
	BucketChange               = cluster.BucketChange
	BucketCompaction           = cluster.BucketCompaction
	CopyMethod                 = cluster.CopyMethod
	Eviction                   = cluster.Eviction
	BucketCreated              = cluster.BucketCreated
	BucketDeleted              = cluster.BucketDeleted
	BucketEdited               = cluster.BucketEdited
	BucketFailover             = cluster.BucketFailover
	BucketFlushed              = cluster.BucketFlushed
	BucketPlan                 = cluster.BucketPlan
	BucketRebalanceEnded       = cluster.BucketRebalanceEnded
	BucketRebalanceStarted     = cluster.BucketRebalanceStarted
	BucketReport               = cluster.BucketReport
	BucketSizeError            = cluster.BucketSizeError
	BucketStateError           = cluster.BucketStateError
	BucketTakenError           = cluster.BucketTakenError
	ChainChanged               = cluster.ChainChanged
	ClusterIdentity            = cluster.ClusterIdentity
	Conflict                   = cluster.Conflict
	ConflictingCopy            = cluster.ConflictingCopy
	ContestedMember            = cluster.ContestedMember
	CopyCount                  = cluster.CopyCount
	CopyReport                 = cluster.CopyReport
	DifferenceKind             = cluster.DifferenceKind
	DivergedCopy               = cluster.DivergedCopy
	Divergence                 = cluster.Divergence
	KeptPromotion              = cluster.KeptPromotion
	NoKeptCopyError            = cluster.NoKeptCopyError
	PromotionNotConfirmedError = cluster.PromotionNotConfirmedError
	DivergedCopies             = cluster.DivergedCopies
	DocumentsLostError         = cluster.DocumentsLostError
	Erasing                    = cluster.Erasing
	EstimateError              = cluster.EstimateError
	ExchangedNodesError        = cluster.ExchangedNodesError
	ExplainedCopy              = cluster.ExplainedCopy
	ExplainedStream            = cluster.ExplainedStream
	FailoverEnded              = cluster.FailoverEnded
	FailoverError              = cluster.FailoverError
	FailoverStarted            = cluster.FailoverStarted
	FilesCompacted             = cluster.FilesCompacted
	Finding                    = cluster.Finding
	FindingCode                = cluster.FindingCode
	FullNodesError             = cluster.FullNodesError
	HalfBuilt                  = cluster.HalfBuilt
	HeldVBucket                = cluster.HeldVBucket
	HistoryBranch              = cluster.HistoryBranch
	HistoryNeeded              = cluster.HistoryNeeded
	HoldKind                   = cluster.HoldKind
	IncompleteCopies           = cluster.IncompleteCopies
	JanitorBucketReport        = cluster.JanitorBucketReport
	JanitorEnded               = cluster.JanitorEnded
	JanitorError               = cluster.JanitorError
	JanitorReport              = cluster.JanitorReport
	JanitorStarted             = cluster.JanitorStarted
	Knowledge                  = cluster.Knowledge
	Leftovers                  = cluster.Leftovers
	LoggedEvent                = cluster.LoggedEvent
	LostVBuckets               = cluster.LostVBuckets
	Maintenance                = cluster.Maintenance
	MaintenanceEnded           = cluster.MaintenanceEnded
	MaintenanceStarted         = cluster.MaintenanceStarted
	Membership                 = cluster.Membership
	MoveEnded                  = cluster.MoveEnded
	MoveError                  = cluster.MoveError
	MoveKind                   = cluster.MoveKind
	MoveOutcome                = cluster.MoveOutcome
	MoveStarted                = cluster.MoveStarted
	MoveStatus                 = cluster.MoveStatus
	MoveStepped                = cluster.MoveStepped
	MovesAborted               = cluster.MovesAborted
	NoActive                   = cluster.NoActive
	NoConflictError            = cluster.NoConflictError
	NoData                     = cluster.NoData
	NoRoomError                = cluster.NoRoomError
	NoSuchVBucketError         = cluster.NoSuchVBucketError
	NodeAgent                  = cluster.NodeAgent
	NodeDisk                   = cluster.NodeDisk
	NodeDownError              = cluster.NodeDownError
	NodeEdit                   = cluster.NodeEdit
	NodeError                  = cluster.NodeError
	NodeInUseError             = cluster.NodeInUseError
	NodeMemory                 = cluster.NodeMemory
	NodeNotReadyError          = cluster.NodeNotReadyError
	NodePlan                   = cluster.NodePlan
	NodeProblem                = cluster.NodeProblem
	NodeResource               = cluster.NodeResource
	NodeRestartedError         = cluster.NodeRestartedError
	NodeRoom                   = cluster.NodeRoom
	NodeState                  = cluster.NodeState
	NodeTakenError             = cluster.NodeTakenError
	NodesError                 = cluster.NodesError
	NotActiveError             = cluster.NotActiveError
	Origin                     = cluster.Origin
	OrphanedData               = cluster.OrphanedData
	PendingRetry               = cluster.PendingRetry
	PlanChangedError           = cluster.PlanChangedError
	PlannedMove                = cluster.PlannedMove
	PlannedNode                = cluster.PlannedNode
	Rate                       = cluster.Rate
	RebalanceBegan             = cluster.RebalanceBegan
	RebalanceError             = cluster.RebalanceError
	RebalanceStarted           = cluster.RebalanceStarted
	RebalanceStuck             = cluster.RebalanceStuck
	RebalanceType              = cluster.RebalanceType
	RebalanceUnstuck           = cluster.RebalanceUnstuck
	Remedy                     = cluster.Remedy
	RemoteError                = cluster.RemoteError
	ReplacedError              = cluster.ReplacedError
	ReplicaDifference          = cluster.ReplicaDifference
	ReplicationRecord          = cluster.ReplicationRecord
	ReportNodes                = cluster.ReportNodes
	RetryState                 = cluster.RetryState
	RoomVerdict                = cluster.RoomVerdict
	SameEngineError            = cluster.SameEngineError
	Seconds                    = cluster.Seconds
	SeparateBucketsError       = cluster.SeparateBucketsError
	Stage                      = cluster.Stage
	Step                       = cluster.Step
	StepSummary                = cluster.StepSummary
	StepTime                   = cluster.StepTime
	StepTimeout                = cluster.StepTimeout
	StepUnanswered             = cluster.StepUnanswered
	StillReplicating           = cluster.StillReplicating
	StillServing               = cluster.StillServing
	StoppedByFailover          = cluster.StoppedByFailover
	StoreOlderError            = cluster.StoreOlderError
	StoreUnconfirmedError      = cluster.StoreUnconfirmedError
	StreamLost                 = cluster.StreamLost
	Stuck                      = cluster.Stuck
	TargetReset                = cluster.TargetReset
	TargetSet                  = cluster.TargetSet
	TwoNamesError              = cluster.TwoNamesError
	UnknownVBucket             = cluster.UnknownVBucket
	VBucketReport              = cluster.VBucketReport
	VBucketStateSet            = cluster.VBucketStateSet
	Verification               = cluster.Verification
	VerifyError                = cluster.VerifyError
	VerifyReport               = cluster.VerifyReport
	VerifyRequest              = cluster.VerifyRequest
	WaitingForNodes            = cluster.WaitingForNodes
)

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
	RoomShort             = cluster.RoomShort
	RoomUnknown           = cluster.RoomUnknown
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
