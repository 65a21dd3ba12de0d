package catalog

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// PendingReturn records that the manager has failed a node over automatically, and may add it back
// when it recovers. An operator's command about the node normally deletes the record. Otherwise the
// record lasts until the node has been added back and its rebalance is complete, so the node may
// already be an active member again.
type PendingReturn struct {
	Node string `json:"node"`
	// Since is the time of the failover, and identifies it.
	Since time.Time `json:"since"`
	// Earlier counts the node's automatic failovers in the preceding 24 hours.
	Earlier int `json:"earlier,omitempty"`
	// Planned means that the failover was part of a handover.
	Planned bool `json:"planned,omitempty"`
	// Without lists the buckets that are left out when the node is added back. A bucket is listed
	// if the node wasn't serving it, if the failover skipped it, or if the node has already
	// rejoined it.
	//
	// An older manager can safely take over: every release that adds nodes back automatically
	// preserves this list, and keeps the node's copies of these buckets.
	Without []string `json:"without,omitempty"`
	// Emptied lists the ephemeral buckets whose copies on the node were proved gone.
	Emptied []string `json:"emptied,omitempty"`
	// AwaitsRebuild means that the node has to wait for the rebuild of replicas to end, instead of
	// having the rebuild stopped so that it can be added back. That is the case if the rebuild has
	// already been stopped for this node once, or if the node no longer has its data.
	AwaitsRebuild bool `json:"awaits_rebuild,omitempty"`
	// Known has the timestamps of the data losses and saves of diverged changes that were already
	// on record when the node was failed over. Any loss or save that isn't listed must have
	// happened later: see [PendingReturn.Precedes].
	Known []time.Time `json:"known,omitempty"`
}

// Precedes reports whether the node's failover happened before a data loss, or before a save of
// diverged changes. That event is identified by its timestamp. The timestamp may come from another
// manager's clock, so it isn't compared with the time of the failover. Instead, the event counts as
// later unless Known lists it.
func (p PendingReturn) Precedes(at time.Time) bool { return !slices.ContainsFunc(p.Known, at.Equal) }

// pastFailover is an automatic failover or a crash of a node.
type pastFailover struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// At most maxFailovers failovers are remembered, each for a day.
const maxFailovers = 256

// ExpectReturn records the automatic failover of a node.
func (h *Healing) ExpectReturn(pending PendingReturn) {
	h.Past = slices.DeleteFunc(slices.Clone(h.Past), func(p pastFailover) bool { return pending.Since.Sub(p.At) > 24*time.Hour })
	pending.Earlier = 0
	for _, p := range h.Past {
		if p.Node == pending.Node {
			pending.Earlier++
		}
	}
	h.Past = append(h.Past[max(0, len(h.Past)-maxFailovers+1):], pastFailover{pending.Node, pending.Since})
	h.SetReturn(pending)
}

// SetReturn adds or replaces a node's pending return.
func (h *Healing) SetReturn(pending PendingReturn) {
	h.EndReturn(pending.Node)
	h.Returns = append(slices.Clip(h.Returns), pending)
}

// AwaitedBy returns those of the given failed-over nodes that are still part of a bucket, and may
// serve it whenever they are up. That can be so for two reasons:
//
//   - The node's failover has skipped this bucket, which is now waiting for the node to come back.
//   - The node is known to have lost its copies of the bucket, but hasn't been removed from the
//     bucket yet. It is safe to let it serve, because it has no outdated data.
func (h *Healing) AwaitedBy(doc store.BucketDoc, failedOver []string) []string {
	return lists.Keep(failedOver, func(node string) bool {
		p := h.Return(node)
		return (slices.Contains(p.Without, doc.Name) || slices.Contains(p.Emptied, doc.Name)) && Needs(doc, node)
	})
}

// HandedOver returns the nodes that have left a bucket in a handover, and have yet to complete
// their return to it.
func (h *Healing) HandedOver(bucket string) (nodes []string) {
	for _, p := range h.Returns {
		if p.Planned && !slices.Contains(p.Without, bucket) {
			nodes = append(nodes, p.Node)
		}
	}
	return nodes
}

// Expects reports whether a node's return is pending.
func (h *Healing) Expects(node string) bool { return h.Return(node).Node != "" }

// Return returns a node's pending return, which is zero if there is none.
func (h *Healing) Return(node string) PendingReturn {
	if i := slices.IndexFunc(h.Returns, func(r PendingReturn) bool { return r.Node == node }); i >= 0 {
		return h.Returns[i]
	}
	return PendingReturn{}
}

// EndReturn ends a node's pending return, if there is one. From then on, only an operator brings
// the node back.
func (h *Healing) EndReturn(node string) {
	if h.Expects(node) {
		h.Returns = slices.DeleteFunc(slices.Clone(h.Returns), func(r PendingReturn) bool { return r.Node == node })
	}
}

// CancelReturn is called after an operator's command about a node. It ends the node's pending
// return, so that the node is no longer added back automatically.
//
// There is one exception. The node's failover may have skipped one of the given buckets, which is
// now waiting for the node to come back. The pending return is the only record of that, so it is
// kept.
func (d *ClusterDocument) CancelReturn(node string, buckets ...store.BucketDoc) {
	waits := func(doc store.BucketDoc) bool { return d.Healing.AwaitedBy(doc, []string{node}) != nil }
	if i := d.index(node); i < 0 || d.Members[i].Membership == cluster.Active || !slices.ContainsFunc(buckets, waits) {
		d.Healing.EndReturn(node)
	}
}

// AddReturnStep adds a step to the last incident in which node was failed over, unless the incident
// already ends with the same step.
func (h *Healing) AddReturnStep(node string, at time.Time, text string) {
	if i, steps := h.lastFailover(node); steps != nil && steps[len(steps)-1].Text != text {
		h.AddStep(i, at, text)
	}
}

// SortReturn puts the end of a node's latest failover incident into chronological order. It only
// sorts the steps since the given time at which the node came back. These can be out of order,
// because some of them aren't recorded until the node is added back. The step for the failover
// itself, and all earlier steps, stay where they are.
func (h *Healing) SortReturn(node string, back, now time.Time) {
	i, steps := h.lastFailover(node)
	for last, step := range slices.Backward(steps) {
		if step.At.Before(back) || step.At.After(now) || step.At.Equal(h.Return(node).Since) {
			h.Incidents = slices.Clone(h.Incidents)
			h.Incidents[i].Steps = slices.Concat(steps[:last+1], slices.SortedStableFunc(slices.Values(steps[last+1:]), ByTime))
			return
		}
	}
}

func (h *Healing) lastFailover(node string) (index int, steps []cluster.IncidentStep) {
	for i, incident := range slices.Backward(h.Incidents) {
		if incident.Refused == "" && slices.Contains(incident.Nodes, node) {
			return i, incident.Steps
		}
	}
	return -1, nil
}
