package cluster

import (
	"errors"
	"time"
)

// AutoFailoverMode says what the manager does about nodes that have been down for too long.
type AutoFailoverMode string

const (
	// AutoFailoverOff leaves nodes that are down to the operator.
	AutoFailoverOff AutoFailoverMode = "off"
	// AutoFailoverWatch only reports whether nodes that are down would be failed over.
	AutoFailoverWatch AutoFailoverMode = "watch"
	// AutoFailoverOn fails over nodes that are down, if that is safe, and later rebuilds the
	// replicas.
	AutoFailoverOn AutoFailoverMode = "on"
)

// Never turns a feature off. It is a valid value for three fields of [AutoFailoverSettings]:
// RebuildAfter, AddBackAfter and DiskPeriod.
const Never Seconds = -1

// AutoFailoverSettings are the conditions for an automatic failover. A zero field selects the
// default, except in a call of rebalance.Cluster.SetAutoFailover, where it leaves the setting
// unchanged.
type AutoFailoverSettings struct {
	// Mode is off by default.
	Mode AutoFailoverMode `json:"mode"`
	// After is how long nodes must have been down before they are failed over, counted from their
	// last answer: 1 s to 1 h, by default 2 min.
	After Seconds `json:"after_s"`
	// MaxNodes limits the count of automatic failovers: 1 to 100, by default 1. A failover counts
	// until its node has returned or, unless its cause was a disk, until all buckets have their
	// replicas again.
	MaxNodes int `json:"max_nodes"`
	// RebuildAfter is the time from an automatic failover until the missing replicas are rebuilt:
	// 1 s to 24 h, by default 1 min, or [Never], which is -1.
	RebuildAfter Seconds `json:"rebuild_after_s,omitempty"`
	// AddBackAfter turns on the automatic return of nodes that were failed over automatically. It
	// is how long such a node must be healthy before the manager adds it back: 1 s to 24 h, or
	// [Never], the default. The delay doubles with each further failover of the same node within a
	// day.
	//
	// Setting AddBackAfter has a second effect, which gives engines time to restart. An engine that
	// is warming up or shutting down is not failed over until it has been down for 2 min.
	AddBackAfter Seconds `json:"add_back_after_s,omitempty"`
	// KeepDurable makes the manager refuse an automatic failover if too few copies are left to
	// guarantee that every durable write survives. It is true by default.
	KeepDurable *bool `json:"keep_durable,omitempty"`
	// StopRebalance lets the manager stop a rebalance that an operator has started, when a node
	// needs to be failed over. Otherwise the failover waits until that rebalance has ended. It is
	// true by default.
	StopRebalance *bool `json:"stop_rebalance,omitempty"`
	// DiskPeriod lets a bad disk lead to a failover. A node counts as down if its disk has been
	// failing for 60 % of this period, or has been hanging for the whole period. The range is 5 s
	// to 1 h. The default is [Never], which means that a bad disk causes no failover.
	DiskPeriod Seconds `json:"disk_period_s,omitempty"`
	// HandOver lets a node hand over its active vbuckets before its engine is stopped cleanly. When
	// the node announces the stop, the manager moves the actives to other nodes and fails the node
	// over. It adds the node back after the restart, so AddBackAfter must be set too.
	//
	// HandOver is false by default. A false value is omitted from the settings that a manager
	// reports.
	HandOver *bool `json:"hand_over,omitempty"`
}

// AutoFailover is the state of automatic failover: its settings, and the current decision about the
// nodes that are down.
type AutoFailover struct {
	AutoFailoverSettings
	// Decision says whether the nodes that are down get failed over. It is nil if no node has been
	// down for too long.
	Decision *AutoFailoverDecision `json:"decision,omitempty"`
	// Count is how many automatic failovers count towards MaxNodes.
	Count int `json:"count,omitempty"`
	// Rebuild is nil unless replicas are waiting to be rebuilt, or are being rebuilt.
	Rebuild *Rebuild `json:"rebuild,omitempty"`
	// Unfenced lists the nodes whose agents haven't confirmed that their fences are on. Such a node
	// isn't failed over automatically while it can't be reached: see [RefusedUnfenced]. It is nil
	// if there are none, and is a pointer so that this type stays comparable.
	Unfenced *[]string `json:"unfenced,omitempty"`
	// Warning has a line for each setting that won't have its expected effect in this cluster. Only
	// rebalance.Cluster.AutoFailover fills it in; in a [Status], it is always empty.
	Warning string `json:"warning,omitempty"`
}

// Rebuild is the rebalance that replaces the replicas lost in an automatic failover.
type Rebuild struct {
	// At is the earliest time at which the rebuild can start.
	At      time.Time `json:"at"`
	Running bool      `json:"running,omitempty"`
	// Obstacle says why the rebuild has not started although it is due.
	Obstacle string `json:"obstacle,omitempty"`
}

// Return is the progress of bringing a failed-over node back into the cluster automatically. The
// manager first adds the node back, and then runs a rebalance to move vbuckets onto it again.
type Return struct {
	Node string `json:"node"`
	// At is the earliest time at which the manager may start to add the node back. It is zero while
	// the node is unhealthy, and while the return is in progress, which the field Running shows.
	At      time.Time `json:"at,omitzero"`
	Running bool      `json:"running,omitempty"`
	// Obstacle says why the node is not added back even if it is up.
	Obstacle string `json:"obstacle,omitempty"`
	// Manual means that the problem described in Obstacle may not go away by itself, so an operator
	// may have to act.
	Manual bool `json:"manual,omitempty"`
	// Planned means that the node is expected to be away, because it has handed its actives over
	// for a clean stop. It is set for 2 min after the handover, and while the node is being added
	// back. If the node stays away for longer than 2 min, it counts as overdue, and Planned is
	// false.
	Planned bool `json:"planned,omitempty"`
	// Leaving means that the node is being removed from the cluster. The manager adds it back
	// nevertheless, because the cluster may still need the copies on it.
	Leaving bool `json:"leaving,omitempty"`
}

// Incident is the timeline of an automatic failover, or of one that was refused.
type Incident struct {
	Nodes []string `json:"nodes"`
	// Refused is why the manager most recently refused to fail the nodes over. It is empty if the
	// nodes were failed over.
	Refused AutoFailoverRefusal `json:"refused,omitempty"`
	// Planned means that the incident is not a reaction to a fault: the nodes asked to hand over
	// their active vbuckets before a clean stop. If Refused is set too, the handover was declined
	// or not completed.
	Planned bool `json:"planned,omitempty"`
	// Steps are in chronological order.
	Steps []IncidentStep `json:"steps"`
	// The field ToDo says what an operator still has to do. It is empty if the incident is over.
	ToDo string `json:"to_do,omitempty"`
}

// IncidentStep is one entry in the timeline of an [Incident]: a time, and a sentence that says what
// happened.
type IncidentStep struct {
	At   time.Time `json:"at"`
	Text string    `json:"text"`
}

// AutoFailoverDecision says whether the nodes that are down get failed over. In watch mode, it says
// whether they would be.
type AutoFailoverDecision struct {
	Nodes []string `json:"nodes"`
	// Refused is the reason for not failing the nodes over. It is empty if the failover is allowed.
	Refused AutoFailoverRefusal `json:"refused,omitempty"`
	// Reason explains Refused.
	Reason string `json:"reason,omitempty"`
	// Waiting lists the buckets for which the failover was refused as unsafe. They wait for the
	// nodes to return, while the failover goes ahead in any other buckets. Waiting is empty if the
	// reason in Refused concerns the cluster rather than particular buckets.
	Waiting []string  `json:"waiting,omitempty"`
	At      time.Time `json:"at"`
}

func (AutoFailoverDecision) clusterEvent() {}

// AutoFailoverRefusal is a reason for refusing an automatic failover.
type AutoFailoverRefusal string

const (
	// RefusedMaintenance means that a maintenance window is in effect, so the manager takes no
	// automatic action.
	RefusedMaintenance AutoFailoverRefusal = "maintenance"
	// RefusedHeld means that the manager refuses to change a bucket, because its nodes have a newer
	// map than the store.
	RefusedHeld AutoFailoverRefusal = "held"
	// RefusedNoMajority means that the manager sees too few nodes that are up. The fault may then
	// be that the manager itself is cut off, and not that nodes have failed. A failover normally
	// needs more than half of the nodes to be up. If several managers share the store, exactly half
	// is enough.
	RefusedNoMajority AutoFailoverRefusal = "no_majority"
	// RefusedMaxNodes means that the failover would exceed [AutoFailoverSettings].MaxNodes.
	RefusedMaxNodes AutoFailoverRefusal = "max_nodes"
	// RefusedNoCopy means that some vbuckets have no copy on any other node.
	RefusedNoCopy AutoFailoverRefusal = "no_copy"
	// RefusedDurableMajority means that the failover could lose an acknowledged durable write,
	// because the nodes that are down may be the only ones that have it.
	RefusedDurableMajority AutoFailoverRefusal = "durable_majority"
	// RefusedIncompleteCopy means that the copies on the remaining nodes may never have been built
	// completely.
	RefusedIncompleteCopy AutoFailoverRefusal = "incomplete_copy"
	// RefusedStaleCopy means that the copies on the remaining nodes have fallen behind.
	RefusedStaleCopy AutoFailoverRefusal = "stale_copy"
	// RefusedFull means that the nodes that would take over are full and can't accept writes, so a
	// failover would gain nothing.
	RefusedFull AutoFailoverRefusal = "full"
	// RefusedConflict means that the copies on the remaining nodes conflict: each has changes that
	// the others lack.
	RefusedConflict AutoFailoverRefusal = "conflict"
	// RefusedWrongCopy means that the remaining copies of some vbuckets are known to be damaged, or
	// are on nodes whose clocks are or were wrong. The other vbuckets have been failed over.
	RefusedWrongCopy AutoFailoverRefusal = "wrong_copy"
	// RefusedCopiesSilent means that nodes with the remaining copies don't answer.
	RefusedCopiesSilent AutoFailoverRefusal = "copies_silent"
	// RefusedUnfenced means that a node can't be reached, and may still be serving clients. Its
	// agent hasn't confirmed the order to stop the node's actives when the node is cut off.
	RefusedUnfenced AutoFailoverRefusal = "unfenced"
	// RefusedBusy means that another operation is running: a failover, a membership change, or a
	// rebalance that may not be stopped.
	RefusedBusy AutoFailoverRefusal = "busy"
	// RefusedOther is any other reason.
	RefusedOther AutoFailoverRefusal = "other"
)

// RefusalOf returns the [AutoFailoverRefusal] that matches an error from a failover that was
// refused or could not be completed. It returns "" for nil.
func RefusalOf(err error) AutoFailoverRefusal {
	var unsafe *UnsafeFailover
	switch {
	case err == nil:
		return ""
	case errors.As(err, &unsafe) && len(unsafe.Lost) > 0, errors.Is(err, ErrNoNodesLeft), errors.As(err, new(*NoData)):
		return RefusedNoCopy
	case unsafe != nil:
		return unsafe.refusal()
	case errors.As(err, new(*FullNodesError)):
		return RefusedFull
	case errors.As(err, new(*IncompleteCopies)), errors.As(err, new(*HalfBuilt)):
		return RefusedIncompleteCopy
	case errors.As(err, new(*Conflict)), errors.As(err, new(*OrphanedData)):
		return RefusedConflict
	case errors.As(err, new(*WaitingForNodes)):
		return RefusedCopiesSilent
	case errors.Is(err, ErrFailoverRunning), errors.As(err, new(*UnknownVBucket)):
		return RefusedBusy
	case errors.Is(err, ErrWrongCopy):
		return RefusedWrongCopy
	}
	return RefusedOther
}

// refusal returns the reason to report when an automatic failover is refused because it could lose
// changes. If vbuckets are at risk for different reasons, the most serious wins: an incomplete
// copy, then a stale copy, then the possible loss of a durable write.
func (e *UnsafeFailover) refusal() AutoFailoverRefusal {
	worst := RefusedDurableMajority
	for _, losses := range e.Incomplete {
		for _, loss := range losses {
			switch {
			case loss.InSync, loss.Since.IsZero():
			case loss.Since.Equal(Unwatched):
				return RefusedIncompleteCopy
			default:
				worst = RefusedStaleCopy
			}
		}
	}
	return worst
}
