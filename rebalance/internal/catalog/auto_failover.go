package catalog

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// CommandedAutoFailover holds the settings for automatic failover that an operator has made with a
// command. Each overrides the configured setting until someone changes that one. To detect such a
// change, the field Instead records the configured settings at the time of the last write.
type CommandedAutoFailover struct {
	cluster.AutoFailoverSettings

	Instead cluster.AutoFailoverSettings `json:"instead,omitzero"`
}

// KeepAutoFailover returns a handle for the stored settings of automatic failover. These are the
// settings that an operator has made with a command, as opposed to those in the configuration.
func KeepAutoFailover(s store.Store) *Cached[CommandedAutoFailover] {
	return Keep[CommandedAutoFailover](s, record.AutoFailover)
}

// Healing is the state of automatic failover. It is in the cluster document, so that a single write
// both records a failover and counts it.
//
// # After a restore
//
// If the store is restored from a backup, the field Leaving is dropped, because it would make the
// manager move data off nodes that are wanted again.
//
// The other fields are kept, although they may be outdated. That is safe, because the manager plans
// each action from the current map, and leaves a bucket alone while its nodes have a newer map than
// the store. In detail:
//
//   - Rebuild only fills empty replica slots, and RebuildCancelled leaves them to an operator.
//   - Returns is needed for [Healing.AwaitedBy]. At worst, an outdated entry adds back a node
//     against an operator's wishes, after saving its diverged changes. Nodes that were failed over
//     after the backup have to be added back by hand.
//   - Failbacks only swap an active with a replica that is in sync.
//   - Stops and MembersChanged only make the manager wait for a limited time.
//   - Count, Releasable, Past and Crashes only limit or delay automatic actions.
//   - Incidents only tells the manager which failovers were automatic, so that it can complete them
//     with the usual checks.
type Healing struct {
	// Count is how many failovers count towards the limit max_nodes.
	Count int `json:"count,omitempty"`
	// Releasable names the nodes whose failovers stop counting once all buckets have their replicas
	// again. A failover for a disk isn't listed, and nor is one that release 1.3 has made, because
	// its cause is unknown.
	Releasable []string `json:"releasable,omitempty"`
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
	// Stops lists the planned engine shutdowns, each from its start until the engine is back.
	Stops []CleanStop `json:"stops,omitempty"`
	// MembersChanged is when the membership last changed while a node was waiting for permission to
	// shut down. Such a change suggests that machines are being replaced, and no other node should
	// go down meanwhile. The time is stored so that a new leader withholds the permission too.
	MembersChanged time.Time `json:"members_changed,omitzero"`
	// Incidents are the most recent incidents, oldest first.
	Incidents []cluster.Incident `json:"incidents,omitempty"`
}

// ResetCount sets the count of failovers to zero.
func (h *Healing) ResetCount() { h.Count, h.Releasable = 0, nil }

// PendingRebuild says when replicas are due to be rebuilt.
type PendingRebuild struct {
	// Since is the time of the failover, or of the last failed rebuild. Failures counts the failed
	// rebuilds.
	Since    time.Time `json:"since"`
	Failures int       `json:"failures,omitempty"`
	// Planned means that the node was failed over because of a planned shutdown, rather than a
	// failure.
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
