package catalog

import (
	"slices"
	"time"
)

// Failback lists active vbuckets that should be moved back to a node. The node has lost them to
// their replicas, either because it came back from a crash with less data, or because it handed
// them over before a shutdown. The node is still in the chains of these vbuckets.
type Failback struct {
	Node     string   `json:"node"`
	Bucket   string   `json:"bucket"`
	VBuckets []uint16 `json:"vbuckets"`
}

// ExpectFailback records that a node's actives were demoted after a crash, and should be moved back
// to it: see [Healing.AddFailback]. It also counts the crash, unless the node was already waiting
// for a failback.
func (h *Healing) ExpectFailback(demoted Failback, at time.Time) {
	waiting := len(h.FailbackNodes())
	h.AddFailback(demoted)
	if len(h.FailbackNodes()) > waiting {
		h.CountCrash(demoted.Node, at)
	}
}

// AddFailback records that the vbuckets in the argument demoted should be moved back to the node
// that had their actives. It leaves out any vbucket that is already in a pending failback, even if
// that failback is for another node.
func (h *Healing) AddFailback(demoted Failback) {
	for _, earlier := range h.Failbacks {
		if earlier.Bucket == demoted.Bucket {
			isOwed := func(vb uint16) bool { return slices.Contains(earlier.VBuckets, vb) }
			demoted.VBuckets = slices.DeleteFunc(slices.Clone(demoted.VBuckets), isOwed)
		}
	}
	if len(demoted.VBuckets) == 0 {
		return
	}
	h.Failbacks = append(slices.Clip(h.Failbacks), demoted)
}

// FailbackNodes returns the nodes that have a pending failback.
func (h *Healing) FailbackNodes() (nodes []string) {
	for _, f := range h.Failbacks {
		nodes = append(nodes, f.Node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// EndFailbacks removes the pending failbacks for which ends returns true.
func (h *Healing) EndFailbacks(ends func(Failback) bool) {
	if slices.ContainsFunc(h.Failbacks, ends) {
		h.Failbacks = slices.DeleteFunc(slices.Clone(h.Failbacks), ends)
	}
}

// CountCrash records a crash, and drops the crashes that happened more than a day before it.
func (h *Healing) CountCrash(node string, at time.Time) {
	h.Crashes = slices.DeleteFunc(slices.Clone(h.Crashes), func(p pastFailover) bool { return p.isForgotten(at) })
	h.Crashes = append(h.Crashes[max(0, len(h.Crashes)-maxFailovers+1):], pastFailover{node, at.UTC().Round(0)})
}

// CrashesOf counts the recorded crashes of a node.
func (h *Healing) CrashesOf(node string) (count int) {
	for _, crash := range h.Crashes {
		if crash.Node == node {
			count++
		}
	}
	return count
}
