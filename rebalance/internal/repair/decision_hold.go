package repair

import (
	"strings"
	"time"
)

// Hold is why a vbucket must not be changed: any change could lose data.
type Hold struct {
	Why Reason
	// Nodes are the nodes concerned, sorted. In a conflict the preferred one comes first.
	Nodes []string
	// Copies holds the conflicting copies, by node.
	Copies map[string]Copy
	// Since is the time from which the copies of an [Incomplete] vbucket may be missing changes, or
	// the Unix epoch if that time is unknown.
	Since time.Time
}

// Reason is the kind of a [Hold].
type Reason uint8

const (
	// NoAnswer means that one of Nodes may have the only active copy, or the only data.
	NoAnswer Reason = iota
	// UnfencedTakeover means that an abandoned takeover may make a copy on Nodes active
	// at any moment.
	UnfencedTakeover
	// HistoryNeeded means that the failover logs of Nodes must be read first.
	HistoryNeeded
	// Conflict means that no copy contains the data of all the others, so any choice would lose
	// acknowledged writes.
	Conflict
	// OrphanedData means that only Nodes have data, and no chain names them.
	OrphanedData
	// HalfBuilt means that the only copies left, on Nodes, were still receiving their first
	// snapshot.
	HalfBuilt
	// NoData means that the chain is empty and no server has data.
	NoData
	// StillFed means that the first of Nodes still replicates from the second, which is being
	// failed over, so its data may change.
	StillFed
	// Incomplete means that only the copies on Nodes would be left, and each of them may lack
	// acknowledged changes.
	Incomplete
	// NotConcerned means that the chain names none of the nodes that are being failed over.
	NotConcerned
)

func (r Reason) String() string {
	return [...]string{
		"no answer", "unfenced takeover", "history needed", "conflict", "orphaned data",
		"half-built", "no data", "still fed", "incomplete", "not concerned",
	}[r]
}

func (h *Hold) String() string {
	if len(h.Nodes) == 0 {
		return h.Why.String()
	}
	return h.Why.String() + ": " + strings.Join(h.Nodes, ", ")
}

// NeedsHistory reports whether the decision can be made once the failover logs of Nodes
// have been read.
func (h *Hold) NeedsHistory() bool { return h != nil && h.Why == HistoryNeeded }
