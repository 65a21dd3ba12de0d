package healing

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// describeOutage describes how a node went down, and who observed it.
func describeOutage(n node) string {
	switch {
	case n.hasBadDisk() && (n.Machine.Unwritable+n.Refuses != "" || n.Problem == cluster.NodeNotPersisting):
		return fmt.Sprintf("the disk of %s counts as failed: %s", n.Name, n.Reason)
	case n.BadDisk:
		return fmt.Sprintf("the disk of %s counts as failed. Its engine reports: %s", n.Name, strings.Trim(n.Full+"; "+n.Unreadable, "; "))
	case n.Problem == cluster.NodeNoAgent:
		if len(n.Witnesses) == 0 {
			return fmt.Sprintf("the agent of %s stopped answering", n.Name)
		}
		return fmt.Sprintf("%s and its agent stopped answering. %s can't reach its engine either",
			n.Name, advice.And(n.Witnesses[:min(len(n.Witnesses), 3)]))
	}
	return fmt.Sprintf("%s went down. Its agent reports: %s", n.Name, n.Reason)
}

// outageSteps returns an incident step for each of the nodes, dated when the node went down.
func (m *machine) outageSteps(nodes []string) (steps []cluster.IncidentStep) {
	for _, n := range m.last.Nodes {
		if at := n.Since; slices.Contains(nodes, n.Name) && n.isSuspect() {
			if n.hasBadDisk() {
				at = m.since[n.Name]
			}
			steps = append(steps, cluster.IncidentStep{At: at, Text: describeOutage(n)})
		}
	}
	return steps
}

// incidentOf returns the index of the [cluster.Incident] under which to record a failover of the
// given nodes. If the latest incident is still open because the failover of at least one of these
// nodes was refused, it is reused. Otherwise a new one begins.
//
// The given observations are added to the incident's timeline, without duplicates.
func incidentOf(h *catalog.Healing, nodes []string, seen []cluster.IncidentStep) int {
	i := len(h.Incidents) - 1
	if i < 0 || h.Incidents[i].ToDo == "" || len(lists.Intersect(h.Incidents[i].Nodes, nodes)) == 0 {
		endRefusal(h, time.Time{}, "")
		i = h.Begin(nodes)
	}
	for _, step := range slices.SortedStableFunc(slices.Values(seen), catalog.ByTime) {
		if !slices.ContainsFunc(h.Incidents[i].Steps, func(known cluster.IncidentStep) bool { return known.Text == step.Text }) {
			h.AddStep(i, step.At, step.Text)
		}
	}
	h.Incidents = slices.Clone(h.Incidents)
	h.Incidents[i].Nodes = nodes
	return i
}

// recordRefusal records a refused failover as an incident. The argument seen describes how the
// nodes went down, and the argument toDo is what the operator should do.
//
// It records nothing in two cases:
//
//   - The last incident already has the same refusal, perhaps from another manager.
//   - The argument seen is empty. The refusal is then about completing an earlier failover, whose
//     own incident already gives the reason.
func recordRefusal(h *catalog.Healing, d *cluster.AutoFailoverDecision, seen []cluster.IncidentStep, toDo string) {
	if len(seen) == 0 {
		return
	}
	if last := len(h.Incidents) - 1; last >= 0 && h.Incidents[last].ToDo != "" &&
		h.Incidents[last].Refused == d.Refused && slices.Equal(h.Incidents[last].Nodes, d.Nodes) {
		return
	}
	i := incidentOf(h, d.Nodes, seen)
	h.AddStep(i, d.At, fmt.Sprintf("the automatic failover of %s was refused (%s): %s", advice.And(d.Nodes), d.Refused, d.Reason))
	h.Incidents[i].Refused, h.Incidents[i].ToDo = d.Refused, toDo
}

// remedy says what an operator should do about a refused failover.
func (f *facts) remedy(d *cluster.AutoFailoverDecision) string {
	isStalled := func(n node) bool { return n.Problem == cluster.NodeNotPersisting }
	if stalled := lists.Intersect(d.Nodes, f.names(isStalled)); len(stalled) > 0 {
		return "Don't restart " + advice.And(stalled) + " yet, but first save the changes that are only in memory, as the status advises"
	}
	switch d.Refused {
	case cluster.RefusedMaintenance:
		return "Start " + advice.And(d.Nodes) + ", or end the maintenance window"
	case cluster.RefusedMaxNodes:
		return "Start " + advice.And(d.Nodes) + ", fail over by hand, or raise max_nodes or reset the count"
	case cluster.RefusedNoMajority:
		return "Check the manager's network, and start the nodes that are down"
	case cluster.RefusedUnfenced:
		return "Check the network to " + advice.And(d.Nodes) + ", or make sure that the engine is stopped, and fail over by hand"
	case cluster.RefusedBusy:
		return "Wait for the running operation, or stop it"
	}
	return advice.Refused(d.Nodes).String()
}

// endRefusal marks the latest incident as resolved, if it is about a refused failover that is still
// waiting for an operator. A non-empty text is appended to the incident's timeline.
func endRefusal(h *catalog.Healing, at time.Time, text string) {
	last := len(h.Incidents) - 1
	if last < 0 || h.Incidents[last].ToDo == "" {
		return
	}
	if text != "" {
		h.AddStep(last, at, text)
	}
	h.Incidents = slices.Clone(h.Incidents)
	h.Incidents[last].ToDo = ""
}

// refusalOver checks whether the latest incident is about a refused failover that no longer needs
// an operator, for example because the nodes came back. If so, it returns the closing entry for the
// incident's timeline. Otherwise it returns "".
func (f *facts) refusalOver() string {
	last := len(f.Incidents) - 1
	if last < 0 || f.Incidents[last].ToDo == "" {
		return ""
	}
	nodes := f.Incidents[last].Nodes
	// Keep the incident open if the node is in a crash loop, even though it is up right now.
	// Otherwise each crash would start a new incident, and these would soon push all others out of
	// the history.
	back := f.names(func(n node) bool { return n.up() && !n.isInCrashLoop() })
	switch members := lists.Intersect(nodes, f.names(func(node) bool { return true })); {
	case f.Settings.Mode != cluster.AutoFailoverOn:
		return "automatic failover was turned off"
	case len(members) == 0 && slices.ContainsFunc(nodes, f.Expects):
		return "no bucket waits for " + advice.And(nodes) + " any more"
	case len(members) == 0:
		return "an operator has failed over or removed " + advice.And(nodes)
	case len(lists.Exclude(members, back...)) == 0:
		return advice.And(members) + " came back"
	}
	return ""
}

// recordFailover records and counts a failover that is about to begin, and schedules the rebuild of
// the replicas that it will remove. It does nothing for a retry of a failover that stopped halfway.
func recordFailover(h *catalog.Healing, p plan, seen []cluster.IncidentStep, f *facts) {
	nodes, rest := lists.Exclude(p.nodes, f.FailedOver...), ""
	for _, doc := range f.Buckets {
		part := p.scope[doc.Name]
		nodes = lists.Union(nodes, lists.Intersect(f.AwaitedBy(doc, f.FailedOver), part.Nodes))
		if part.Emptied {
			rest = ", or is ephemeral and has lost its copy when the engine exited"
		}
	}
	if len(nodes) == 0 {
		return
	}
	i := incidentOf(h, nodes, seen)
	h.Incidents[i].Refused, h.Incidents[i].ToDo = "", ""
	h.Incidents[i].Planned = p.isHandover
	expectReturns(h, nodes, p, f)
	if !p.isHandover || h.Rebuild == nil || h.Rebuild.Planned { // a reboot must not delay the rebuild after a crash
		h.Rebuild = &catalog.PendingRebuild{Since: f.At.UTC().Round(0), Planned: p.isHandover}
	}
	subject := advice.And(nodes)
	if len(p.waiting) > 0 && len(p.scope) > 0 {
		subject += " only in " + advice.Buckets(slices.Sorted(maps.Keys(p.scope)))
	}
	text := fmt.Sprintf("the manager decided to fail over %s: every vbucket has another copy that is in sync%s", subject, rest)
	if p.isHandover {
		// The rest only applies to unplanned failovers. The limit (max_nodes) isn't checked for a
		// planned stop, so the incident doesn't mention it. A planned stop also leaves the
		// automatic add-back in place for a node that was being removed, because its copies may be
		// needed.
		h.AddStep(i, f.At, text)
		return
	}
	h.AddStep(i, f.At,
		fmt.Sprintf("%s. The count is now %d, and the limit is %s", text, h.Count,
			printable.Count(f.Settings.MaxNodes, "automatic failover")))
	for _, name := range lists.Intersect(nodes, h.Leaving.Nodes) {
		if len(catalog.InChains(named(f.Buckets, p.waiting.names()), []string{name})) > 0 {
			continue // the node has to return before its removal can be finished
		}
		h.EndReturn(name)
		h.AddStep(i, f.At,
			fmt.Sprintf("%s will not be added back automatically, because rebalance %s was removing it", name, h.Leaving.Rebalance))
	}
}

// outcome says what a failover has done, and what clients have lost.
func outcome(r *cluster.FailoverReport, isHandover bool) string {
	promoted := 0
	notDurable := 0
	left := 0
	var losses []string
	for _, b := range r.Buckets {
		promoted = promoted + len(b.Promoted)
		notDurable = notDurable + b.NotDurable
		left = left + len(b.Refused)
		if len(b.InDoubt) > 0 {
			losses = append(losses, fmt.Sprintf("In %q, %s", b.Name, findings.Promoted(b.InDoubt)))
		}
		for _, loss := range b.Losses {
			losses = append(losses, fmt.Sprintf("In %q, %s", b.Name, loss))
		}
	}
	sentences := []string{"other nodes have taken over " + printable.Count(promoted, "vbucket")}
	if isHandover && promoted == 0 {
		sentences[0] = "the replicas on " + advice.And(r.Nodes) + " have left the map"
	}
	if len(losses) == 0 {
		losses = []string{"No acknowledged durable write was lost"}
	}
	sentences = append(sentences, losses...)
	if promoted > 0 {
		sentences = append(sentences, fmt.Sprintf(
			"Non-durable writes that %s accepted in the last 5 s before the outage, or during it, may be missing", advice.And(r.Nodes)))
	}
	if notDurable > 0 {
		sentences = append(sentences,
			"Until there are replicas again, "+printable.Count(notDurable, "vbucket")+" cannot accept durable writes")
	}
	if r.Err != nil {
		sentences = append(sentences,
			fmt.Sprintf("The failover is incomplete, with %s still to do: %v", printable.Count(left, "vbucket"), r.Err))
	}
	return strings.Join(sentences, ". ")
}

// rebuildResult describes the result of a finished rebuild.
func (f *facts) rebuildResult() string {
	short, waiting := 0, []string{}
	for _, doc := range f.Buckets {
		if len(lists.Exclude(f.AwaitedBy(doc, f.FailedOver), f.names(node.up)...)) > 0 {
			waiting = append(waiting, doc.Name)
		}
		for _, chain := range doc.Map {
			if len(chain.Members()) < len(chain) {
				short++
			}
		}
	}
	if short > 0 {
		return "too few nodes are left for the replicas of " + printable.Count(short, "vbucket")
	}
	if len(waiting) > 0 {
		return "all vbuckets have their replicas again, except in " + advice.Buckets(waiting)
	}
	return "all vbuckets have their replicas again"
}

// incidents returns the recorded incidents, newest first, with what is left to do about each
// failover.
func incidents(doc *catalog.ClusterDocument, returns []cluster.Return) []cluster.Incident {
	var failedOver, awaited []string
	// Give no advice about nodes that a failed rebalance was removing. The usual advice is to run a
	// plain rebalance, which would undo their removal. The cluster's status says how to finish the
	// removal instead.
	leaving := doc.Healing.Leaving.Emptying()
	for _, m := range doc.Members {
		switch i := slices.IndexFunc(returns, func(r cluster.Return) bool { return r.Node == m.Name }); {
		case m.Membership != cluster.FailedOver, slices.Contains(leaving, m.Name): // it needs no advice
		case i < 0, returns[i].Manual:
			failedOver = append(failedOver, m.Name)
		case returns[i].At.IsZero() && !returns[i].Running && !returns[i].Planned:
			awaited = append(awaited, m.Name)
		}
	}
	all, counted := []cluster.Incident{}, doc.Healing.Count > 0 && len(returns)+len(leaving) == 0
	for _, incident := range slices.Backward(doc.Healing.Incidents) {
		// A failover that was refused in some buckets may have succeeded in others. The remaining
		// buckets are waiting for the nodes to come back, so don't advise a rebalance, which would
		// be refused.
		if incident.ToDo != "" && len(lists.Intersect(incident.Nodes, failedOver)) > 0 {
			failedOver, counted = lists.Exclude(failedOver, incident.Nodes...), false
		}
		if incident.Refused == "" {
			// Give advice about the incident's nodes that are still failed over.
			//
			// If the incident was a planned stop, or the failover count has been reset, only
			// include nodes that will be added back automatically. The others are presumably in an
			// operator's hands.
			out := lists.Intersect(incident.Nodes, failedOver)
			if incident.Planned || doc.Healing.Count == 0 {
				out = lists.Keep(out, doc.Healing.Expects)
			}
			if len(out) > 0 || counted {
				incident.ToDo = advice.Healed(out).String()
				if len(leaving) > 0 {
					incident.ToDo = advice.Healed(out).Text
				}
			} else if nodes := lists.Intersect(incident.Nodes, awaited); len(nodes) > 0 {
				incident.ToDo = advice.Awaited(nodes).String()
			}
			failedOver = lists.Exclude(failedOver, incident.Nodes...)
			awaited = lists.Exclude(awaited, incident.Nodes...)
			counted = false
		}
		all = append(all, incident)
	}
	return all
}
