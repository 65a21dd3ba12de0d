package catalog

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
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
	// Planned means that the node was failed over because of a planned shutdown, rather than a
	// failure.
	Planned bool `json:"planned,omitempty"`
	// Evacuated means that the node's actives had all moved away before its failover, as they do
	// from a bad disk.
	Evacuated bool `json:"evacuated,omitempty"`
	// Released means that the failover no longer counts: see [Healing].Releasable.
	Released bool `json:"released,omitempty"`
	// The Without field lists the buckets that the node doesn't have to rejoin: those that it
	// wasn't serving, those that its failover skipped, and those that it has already rejoined.
	//
	// Every release that adds nodes back automatically respects this list.
	Without []string `json:"without,omitempty"`
	// Emptied lists the ephemeral buckets whose data on the node is gone because its engine has
	// exited. There is no point in waiting for the node to recover their lost writes.
	Emptied []string `json:"emptied,omitempty"`
	// Held lists the buckets in which the failover has left some vbuckets on the node, because
	// their other copies are known to be wrong. These vbuckets wait for the node.
	Held []string `json:"held,omitempty"`
	// AwaitsRebuild means that the node has to wait for the rebuild of replicas to end, instead of
	// having the rebuild stopped so that it can be added back. That is the case if the rebuild has
	// already been stopped for this node once, or if the node no longer has its data.
	AwaitsRebuild bool `json:"awaits_rebuild,omitempty"`
	// Known has the timestamps of the data losses and [cluster.SavedChanges] that were already on
	// record when the node was failed over. [PendingReturn.Precedes] uses it to tell those apart
	// from later ones, without comparing clocks. A loss is left out if the node may still have its
	// writes.
	Known []time.Time `json:"known,omitempty"`
}

// Precedes reports whether the node was failed over before a data loss or [cluster.SavedChanges].
// The timestamp only identifies that event, because managers' clocks may differ. An event counts as
// later if it is missing from p.Known.
func (p PendingReturn) Precedes(at time.Time) bool { return !slices.ContainsFunc(p.Known, at.Equal) }

// pastFailover is an automatic failover or a crash of a node.
type pastFailover struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// isForgotten reports whether the event is a day old.
func (p pastFailover) isForgotten(now time.Time) bool {
	return !clocks.IsWithin(24*time.Hour, p.At, now)
}

// At most maxFailovers failovers are remembered, each for a day.
const maxFailovers = 256

// ExpectReturn records that a node has been failed over automatically, and should be added back
// when it recovers.
func (h *Healing) ExpectReturn(pending PendingReturn) {
	h.Past = slices.DeleteFunc(slices.Clone(h.Past), func(p pastFailover) bool { return p.isForgotten(pending.Since) })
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

// Hold adds a bucket to [PendingReturn].Held of those nodes that are expected to return.
func (h *Healing) Hold(bucket string, nodes []string) {
	for _, node := range lists.Keep(nodes, h.Expects) {
		p := h.Return(node)
		p.Held = lists.Union(p.Held, []string{bucket})
		h.SetReturn(p)
	}
}

// AwaitedBy returns the failed-over nodes that the given bucket still uses, and that may safely
// serve it when they come back. That is safe if the failover skipped the bucket, or if the bucket
// is ephemeral and the node has no outdated data left. It is also safe if the failover has taken
// the node out of every chain except those of vbuckets that have had no other active since.
func (h *Healing) AwaitedBy(doc store.BucketDoc, failedOver []string) []string {
	return lists.Keep(failedOver, func(node string) bool {
		p := h.Return(node)
		return slices.Contains(slices.Concat(p.Without, p.Emptied, p.Held), doc.Name) && Needs(doc, node)
	})
}

// HandedOver returns the nodes that were failed over in the given bucket for a planned shutdown,
// and haven't fully rejoined it yet.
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

// Return looks up the node's [PendingReturn]. The result is the zero value if there is none.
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

// CancelReturn deletes the node's [PendingReturn], so that the manager doesn't add the node back
// automatically after an operator has taken charge of it.
//
// It keeps the record if one of the given buckets is still waiting for the node, because
// [Healing.AwaitedBy] depends on it.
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

// SortReturn sorts by time the events in a node's latest failover [cluster.Incident] that have
// happened since the node came back. They can be out of order, because some aren't recorded until
// the node is added back.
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
