package catalog

import (
	"slices"
	"time"
)

// AutomaticFailover is the origin of automatic failovers and rebuilds.
const AutomaticFailover = "automatic failover"

// PendingReturn is a node that was failed over automatically, and that no command has been about since. If the node is an active member, it has
// been added back automatically, and its rebalance is still to be completed.
type PendingReturn struct {
	Node string `json:"node"`
	// Since is the time of the failover.
	Since time.Time `json:"since"`
	// Earlier counts the node's automatic failovers in the day before.
	Earlier int `json:"earlier,omitempty"`
	// Without are the buckets that the node had no part of.
	Without []string `json:"without,omitempty"`
}

// pastFailover is an automatic failover of a node.
type pastFailover struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// Failovers are remembered for a day, and only the last keptFailovers.
const keptFailovers = 256

// ExpectReturn records the automatic failover of a node.
func (h *Healing) ExpectReturn(node string, at time.Time, without []string) {
	pending := PendingReturn{Node: node, Since: at.UTC().Round(0), Without: without}
	h.Past = slices.DeleteFunc(slices.Clone(h.Past), func(p pastFailover) bool { return at.Sub(p.At) > 24*time.Hour })
	for _, p := range h.Past {
		if p.Node == node {
			pending.Earlier++
		}
	}
	h.Past = append(h.Past[max(0, len(h.Past)-keptFailovers+1):], pastFailover{node, pending.Since})
	h.EndReturn(node)
	h.Returns = append(slices.Clip(h.Returns), pending)
}

// Expects reports whether a node's return is pending.
func (h *Healing) Expects(node string) bool {
	return slices.ContainsFunc(h.Returns, func(r PendingReturn) bool { return r.Node == node })
}

// EndReturn ends a node's pending return, if there is one. From then on, only an operator brings the node back.
func (h *Healing) EndReturn(node string) {
	if h.Expects(node) {
		h.Returns = slices.DeleteFunc(slices.Clone(h.Returns), func(r PendingReturn) bool { return r.Node == node })
	}
}

// TellReturn adds a step to the last incident in which a node was failed over, unless that is its last step already.
func (h *Healing) TellReturn(node string, at time.Time, text string) {
	for i, incident := range slices.Backward(h.Incidents) {
		if incident.Refused == "" && slices.Contains(incident.Nodes, node) {
			if incident.Steps[len(incident.Steps)-1].Text != text {
				h.Tell(i, at, text)
			}
			return
		}
	}
}
