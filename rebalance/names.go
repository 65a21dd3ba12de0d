package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

//nolint:revive // package cluster explains them
type (
	Request                    = cluster.Request
	MoveLimits                 = cluster.MoveLimits
	ManagementError            = cluster.ManagementError
	Management                 = cluster.Management
	Compaction                 = cluster.Compaction
	RetryConfig                = cluster.RetryConfig
	Limits                     = cluster.Limits
	Config                     = cluster.Config
	AgentConfig                = cluster.AgentConfig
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
	BucketConfig               = cluster.BucketConfig
	BucketCreated              = cluster.BucketCreated
	BucketDeleted              = cluster.BucketDeleted
	BucketEdit                 = cluster.BucketEdit
	BucketEdited               = cluster.BucketEdited
	BucketFailover             = cluster.BucketFailover
	BucketFlushed              = cluster.BucketFlushed
	BucketPlan                 = cluster.BucketPlan
	BucketRebalanceEnded       = cluster.BucketRebalanceEnded
	BucketRebalanceStarted     = cluster.BucketRebalanceStarted
	BucketReport               = cluster.BucketReport
	BucketSizeError            = cluster.BucketSizeError
	BucketStateError           = cluster.BucketStateError
	BucketStatus               = cluster.BucketStatus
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
	Event                      = cluster.Event
	ExchangedNodesError        = cluster.ExchangedNodesError
	ExplainedCopy              = cluster.ExplainedCopy
	ExplainedStream            = cluster.ExplainedStream
	Explanation                = cluster.Explanation
	FailoverEnded              = cluster.FailoverEnded
	FailoverError              = cluster.FailoverError
	FailoverReport             = cluster.FailoverReport
	FailoverRequest            = cluster.FailoverRequest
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
	MapSummary                 = cluster.MapSummary
	Member                     = cluster.Member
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
	Node                       = cluster.Node
	NodeAgent                  = cluster.NodeAgent
	NodeChanged                = cluster.NodeChanged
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
	NodeStatus                 = cluster.NodeStatus
	NodeTakenError             = cluster.NodeTakenError
	NodesError                 = cluster.NodesError
	NotActiveError             = cluster.NotActiveError
	Origin                     = cluster.Origin
	OrphanedData               = cluster.OrphanedData
	Outcome                    = cluster.Outcome
	PendingRetry               = cluster.PendingRetry
	Plan                       = cluster.Plan
	PlanChangedError           = cluster.PlanChangedError
	PlannedMove                = cluster.PlannedMove
	PlannedNode                = cluster.PlannedNode
	PossibleLoss               = cluster.PossibleLoss
	Progress                   = cluster.Progress
	Rate                       = cluster.Rate
	RebalanceBegan             = cluster.RebalanceBegan
	RebalanceEnded             = cluster.RebalanceEnded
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
	Report                     = cluster.Report
	ReportNodes                = cluster.ReportNodes
	RetryState                 = cluster.RetryState
	RoomVerdict                = cluster.RoomVerdict
	SameEngineError            = cluster.SameEngineError
	Seconds                    = cluster.Seconds
	SeparateBucketsError       = cluster.SeparateBucketsError
	Stage                      = cluster.Stage
	State                      = cluster.State
	Status                     = cluster.Status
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
	Throttle                   = cluster.Throttle
	TwoNamesError              = cluster.TwoNamesError
	UnknownVBucket             = cluster.UnknownVBucket
	UnsafeFailover             = cluster.UnsafeFailover
	VBucketReport              = cluster.VBucketReport
	VBucketStateSet            = cluster.VBucketStateSet
	Verification               = cluster.Verification
	VerifyError                = cluster.VerifyError
	VerifyReport               = cluster.VerifyReport
	VerifyRequest              = cluster.VerifyRequest
	WaitingForNodes            = cluster.WaitingForNodes
)

// Values of these types.
const (
	AutoFailoverOff       = cluster.AutoFailoverOff
	AutoFailoverWatch     = cluster.AutoFailoverWatch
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

// Errors that errors.Is finds, and others.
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
