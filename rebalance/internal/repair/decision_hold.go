package repair

import (
	"strings"
	"time"
)

// A Hold is the reason why a decision leaves a vbucket unchanged. Such a vbucket is called held.
// Usually any change could lose data, or the decision needs more information first.
type Hold struct {
	Why Reason
	// Nodes are the nodes that the reason is about: see the constants of [Reason]. In a conflict,
	// the preferred node comes first.
	Nodes []string
	// Copies holds the conflicting copies, by node.
	Copies map[string]Copy
	// Since is only set for the reason [Incomplete]. The remaining copies may be missing changes
	// that were made after this time. It is the Unix epoch if the time is unknown.
	Since time.Time
}

// Reason is the kind of a [Hold].
type Reason uint8

const (
	// NoAnswer means that the nodes in [Hold].Nodes haven't answered, and that one of them may have
	// the active copy, or data that no other node has.
	NoAnswer Reason = iota
	// UnfencedTakeover means that the takeover of an interrupted move may still be running on the
	// nodes in [Hold].Nodes, and couldn't be stopped. It may make a copy there active at any
	// moment.
	UnfencedTakeover
	// HistoryNeeded means that the failover logs of the copies on [Hold].Nodes must be read first.
	// The caller then decides again.
	HistoryNeeded
	// Conflict means that no copy contains the data of all the others, so any choice would lose
	// acknowledged writes.
	Conflict
	// OrphanedData means that the vbucket's only copies with data are on nodes that the map doesn't
	// assign it to. [Hold].Nodes lists those nodes.
	OrphanedData
	// HalfBuilt means that the only copies left were still receiving their first snapshot. They are
	// on the nodes in [Hold].Nodes.
	HalfBuilt
	// NoData means that the chain is empty and no server has data.
	NoData
	// StillFed means that a survivor still replicates from a node that is being failed over, so its
	// data may change. [Hold].Nodes has the survivor, and then the producer.
	StillFed
	// Incomplete means that the copies that would survive a failover may lack acknowledged writes,
	// or may abort them. [Hold].Nodes lists the nodes of those copies.
	Incomplete
	// Damaged means that all copies that would survive a failover are known to be damaged, while
	// the active isn't. [Hold].Nodes lists the nodes of those copies.
	Damaged
	// WrongClock means that the copy that would become active is on a node whose clock is wrong.
	// [Hold].Nodes lists the nodes of such copies.
	WrongClock
	// HadSlowClock means that a slow clock may have shortened the expiries in all undamaged copies
	// that would survive a failover. [Hold].Nodes lists the nodes of those copies.
	HadSlowClock
	// Unpersisted means that the copy that would become active is dead, and has yet to write
	// changes to disk that its replicas would roll back. [Hold].Nodes has its node.
	Unpersisted
	// NotConcerned means that the chain names none of the nodes that are being failed over.
	NotConcerned
)

func (r Reason) String() string {
	return [...]string{
		"no answer", "unfenced takeover", "history needed", "conflict", "orphaned data",
		"half-built", "no data", "still fed", "incomplete", "damaged", "wrong clock", "had a slow clock", "unpersisted", "not concerned",
	}[r]
}

func (h *Hold) String() string {
	if len(h.Nodes) == 0 {
		return h.Why.String()
	}
	return h.Why.String() + ": " + strings.Join(h.Nodes, ", ")
}

// NeedsHistory reports whether the decision is only waiting for the failover logs of the copies on
// [Hold].Nodes. The hold may be nil.
func (h *Hold) NeedsHistory() bool { return h != nil && h.Why == HistoryNeeded }
