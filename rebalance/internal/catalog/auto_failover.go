package catalog

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// CommandedAutoFailover holds the settings for automatic failover that an operator has made with a
// command. They override the settings in the configuration, but only until those are edited. To
// detect such an edit, the field Instead records the configured settings at the time of the
// command.
//
// If the store is replaced with an older copy, the settings in that copy apply again, and the
// status shows them. They can't cause a failover in a bucket whose nodes have a newer map than the
// store, because the manager leaves such a bucket alone.
type CommandedAutoFailover struct {
	cluster.AutoFailoverSettings

	Instead cluster.AutoFailoverSettings `json:"instead,omitzero"`
}

// KeepAutoFailover returns a handle for the stored settings of automatic failover. These are the
// settings that an operator has made with a command, as opposed to those in the configuration.
func KeepAutoFailover(s store.Store) *Cached[CommandedAutoFailover] {
	return Keep[CommandedAutoFailover](s, "auto_failover")
}

// Healing is the state of automatic failover. It is in the cluster document, so that a single write
// both records a failover and counts it.
//
// # After a restore
//
// If the store is replaced with an older copy, the field Leaving is dropped, because it would make
// the manager move data off nodes that are wanted again.
//
// The other fields are kept, although they may be outdated. That is safe for two general reasons.
// No automatic step begins while a bucket is held, which it is if its nodes have a newer map than
// the store. And each step is planned from the current map. For the individual fields:
//
//   - Rebuild only fills empty replica slots, and RebuildCancelled leaves them to an operator.
//   - Returns are the only record that a failover has skipped a bucket, which now waits for the
//     node to come back. Before a node is added back, its diverged changes are saved. So at worst,
//     an outdated entry brings back a node that an operator has since kept out. If the node is back
//     already, its entry is removed when the manager adopts the nodes' newer map. A node that was
//     failed over after the copy was made has to be added back by an operator.
//   - Failbacks only swap an active with a replica that is in sync.
//   - Stops and MembersChanged only make the manager wait, for a limited time after their
//     timestamps.
//   - Count, Past and Crashes limit or delay automatic steps. They lack the later failures, and
//     Count may have been reset since.
//   - Incidents lacks the later incidents. The manager only uses the list to tell which failovers
//     were automatic, so that it can complete those, with the usual checks.
type Healing struct {
	// Count is how many nodes were failed over since the last reset.
	Count int `json:"count,omitempty"`
	// Rebuild is nil unless replicas are still to be rebuilt.
	Rebuild *PendingRebuild `json:"rebuild,omitempty"`
	// RebuildCancelled keeps Reconcile from starting a rebuild that an operator has cancelled or
	// stopped. It lasts until the next failover or complete rebalance.
	RebuildCancelled bool `json:"rebuild_cancelled,omitempty"`
	// Returns lists the nodes that may be added back automatically. Past lists the failovers of the
	// last day.
	Returns []PendingReturn `json:"returns,omitempty"`
	Past    []pastFailover  `json:"past,omitempty"`
	Leaving Leaving         `json:"leaving,omitzero"`
	// Failbacks lists the active vbuckets that should be moved back to engines that lost them in a
	// crash. Crashes lists the crashes of those engines during the last day.
	Failbacks []Failback     `json:"failbacks,omitempty"`
	Crashes   []pastFailover `json:"crashes,omitempty"`
	// Stops lists the engines that are being shut down on purpose, or have been, and are not back
	// yet.
	Stops []CleanStop `json:"stops,omitempty"`
	// MembersChanged is when the members last changed while a node was waiting for permission to
	// shut down. Such a change suggests that machines are being replaced, so the permission is
	// delayed. The time is stored so that a new leader delays it too.
	MembersChanged time.Time `json:"members_changed,omitzero"`
	// Incidents are the most recent incidents, oldest first.
	Incidents []cluster.Incident `json:"incidents,omitempty"`
}

// PendingRebuild says when replicas are due to be rebuilt.
type PendingRebuild struct {
	// Since is the time of the failover, or of the last failed rebuild. Failures counts the failed
	// rebuilds.
	Since    time.Time `json:"since"`
	Failures int       `json:"failures,omitempty"`
	// Planned means that the failover was part of a handover.
	Planned bool `json:"planned,omitempty"`
}

// A long incident keeps only its first and last steps.
const (
	maxIncidents = 10
	maxSteps     = 20
)

// ByTime orders steps by time. Only use it for steps that were recorded by the same manager.
func ByTime(a, b cluster.IncidentStep) int { return a.At.Compare(b.At) }

// AddStep appends a step to an incident. It doesn't sort by time, because the earlier steps may
// have timestamps from another clock. It changes no slice in place, because documents share their
// slices.
func (h *Healing) AddStep(incident int, at time.Time, text string) {
	h.Incidents = slices.Clone(h.Incidents)
	steps := append(slices.Clone(h.Incidents[incident].Steps), cluster.IncidentStep{At: at.UTC().Round(0), Text: text})
	if len(steps) > maxSteps {
		steps = slices.Delete(steps, maxSteps/2, maxSteps/2+1)
	}
	h.Incidents[incident].Steps = steps
}

// Begin adds an incident to the history, and returns its index.
//
// If the history is full, one incident is dropped. If possible, that is the oldest planned handover
// that is over or was refused, so that a round of reboots doesn't push out the record of a real
// failure. If there is no such handover, it is the oldest incident.
func (h *Healing) Begin(nodes []string) int {
	isOldHandover := func(i cluster.Incident) bool {
		return i.Planned && (i.Refused != "" || !slices.ContainsFunc(i.Nodes, h.Expects))
	}
	if i := slices.IndexFunc(h.Incidents, isOldHandover); i >= 0 && len(h.Incidents) >= maxIncidents {
		h.Incidents = slices.Delete(slices.Clone(h.Incidents), i, i+1)
	}
	h.Incidents = append(slices.Clone(h.Incidents[max(0, len(h.Incidents)-maxIncidents+1):]), cluster.Incident{Nodes: nodes})
	return len(h.Incidents) - 1
}

// AddFailoverStep adds a step to the last incident in which nodes were failed over.
func (h *Healing) AddFailoverStep(at time.Time, text string) {
	for i, incident := range slices.Backward(h.Incidents) {
		if incident.Refused == "" {
			h.AddStep(i, at, text)
			return
		}
	}
}

// EndRebuild ends a pending rebuild, if there is one, and records why.
func (h *Healing) EndRebuild(at time.Time, why string) {
	if h.Rebuild != nil {
		h.Rebuild = nil
		h.AddFailoverStep(at, why)
	}
}
