package catalog

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// CleanStop records that an engine is being shut down on purpose. The record is kept until the
// engine is back. It has to be in the store, because a manager that takes over can't ask the node's
// agent while the node's machine is off.
type CleanStop struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// StoppedAt returns the time of a node's clean stop, or zero.
func (h *Healing) StoppedAt(node string) time.Time {
	if i := slices.IndexFunc(h.Stops, func(s CleanStop) bool { return s.Node == node }); i >= 0 {
		return h.Stops[i].At
	}
	return time.Time{}
}

// SetStop records a [CleanStop] for a node, replacing any earlier one.
func (h *Healing) SetStop(node string, at time.Time) {
	h.EndStop(node)
	h.Stops = append(h.Stops, CleanStop{node, at.UTC().Round(0)})
}

// EndStop removes a node's [CleanStop] record, if any.
func (h *Healing) EndStop(node string) {
	h.Stops = slices.DeleteFunc(slices.Clone(h.Stops), func(s CleanStop) bool { return s.Node == node })
}

// AddDeclined records why a node has not handed over its active vbuckets before a shutdown, or has
// only handed them over in some buckets.
func (h *Healing) AddDeclined(node string, at time.Time, why string) {
	i := h.Begin([]string{node})
	h.Incidents[i].Planned, h.Incidents[i].Refused = true, cluster.RefusedOther
	h.AddStep(i, at, why)
	// Only the last incident is checked for being resolved. So if the previous incident still needs
	// an operator's action, move it back to the end of the list.
	if i > 0 && h.Incidents[i-1].ToDo != "" {
		h.Incidents[i-1], h.Incidents[i] = h.Incidents[i], h.Incidents[i-1]
	}
}
