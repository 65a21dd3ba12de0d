package trouble

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// Nodes returns a finding for each problem of a node or agent. Problems that differ only in their
// node are merged into one finding.
func Nodes(statuses []cluster.NodeStatus) (found []Finding) {
	var names, lines []string
	add := func(node, line string) { names, lines = append(names, node), append(lines, line) }
	for _, n := range statuses {
		switch {
		case n.Agent == nil || n.Agent.Reason == "":
		case n.Agent.State == cluster.AgentRefused:
			add(n.Node, n.Agent.Reason)
		default:
			add(n.Node, fmt.Sprintf("the agent of %s does not answer; if it is not running, nothing is replicated to that node: %s",
				n.Node, n.Agent.Reason))
		}
		explained := n.State == cluster.NodeUp && n.Problem == cluster.NodeNoAgent && n.Agent != nil && n.Agent.Reason != ""
		if n.Problem != "" && !explained {
			add(n.Node, fmt.Sprintf("%s is %s: %s", n.Node, n.State, n.Reason))
		}
	}
	return each(Warning, advice.Once(names, lines))
}

// Warnings returns findings about the resources that nodes are running out of.
func Warnings(all []cluster.NodeWarning) []Finding {
	names, lines := make([]string, len(all)), make([]string, len(all))
	for i, w := range all {
		names[i], lines[i] = w.Node, w.Text
		if w.Node != "" {
			lines[i] = w.Node + ": " + w.Text
		}
	}
	return each(Warning, advice.Once(names, lines))
}

// ClientProblems returns findings that say why new clients can't work. Problems that differ only in
// their node are merged into one finding.
func ClientProblems(problems []cluster.HealthProblem) []Finding {
	var names, onEngines, others []string
	for _, p := range problems {
		if len(p.Nodes) == 1 && !p.IsManagement {
			names, onEngines = append(names, p.Nodes[0]), append(onEngines, p.Text)
		} else {
			others = append(others, p.Text)
		}
	}
	return each(Critical, append(advice.Once(names, onEngines), others...))
}

// Contested returns findings that explain why the manager leaves some members alone: their KV
// engine belongs to another cluster, is a member under two names, or has documents from a time when
// it ran without a manager.
func Contested(members []cluster.ContestedMember) []Finding {
	names, reasons := make([]string, len(members)), make([]string, len(members))
	for i, m := range members {
		names[i], reasons[i] = m.Node, m.Reason
	}
	return each(Critical, advice.Once(names, reasons))
}

// UsersBehind says which nodes lack the latest change of the users, and why.
func UsersBehind(reasons map[string]string) []Finding {
	names := slices.Sorted(maps.Keys(reasons))
	lines := make([]string, len(names))
	for i, name := range names {
		lines[i] = fmt.Sprintf("%s has not confirmed the latest user changes: %s", name, reasons[name])
	}
	return each(Warning, advice.Once(names, lines))
}

// Saved says where diverged changes were saved, and how to see them.
func Saved(all []cluster.SavedChanges) (found []Finding) {
	for _, s := range all {
		found = append(found, findingf(Note, "%v (%s). %v", s, Stamp(s.At), advice.Saved(s.Folder)))
	}
	return found
}

// Bucket returns the findings about one bucket: the problems that the janitor has found but could
// not repair, and any possible loss of data.
func Bucket(b cluster.BucketStatus) (found []Finding) {
	if b.Hold != "" {
		found = append(found, findingf(Critical, "%s is held: %s", b.Name, b.Hold))
	}
	for _, problem := range b.ProblemDetails {
		if problem.Kind != cluster.ProblemHold || b.Hold == "" { // otherwise the hold is already listed
			found = append(found, findingf(Warning, "%s: %s", b.Name, problem.Text))
		}
	}
	found = append(append(found, Replicas(b)...), heldFindings(b)...)
	if len(b.Kept) > 0 {
		kept := findingf(Warning, "%s: %d vbuckets have diverged copies, with data that the active lacks; those copies are kept",
			b.Name, len(b.Kept))
		if len(b.KeptChanges) > 0 {
			kept.Text += ": " + b.KeptChanges.String()
		}
		kept.Example = &VBucket{b.Name, slices.Min(slices.Collect(maps.Keys(b.Kept)))}
		found = append(found, kept)
	}
	for _, loss := range b.Losses {
		switch {
		case loss.Emptied:
			found = append(found, findingf(Critical, "%s: %s at %s. %s",
				b.Name, loss, Stamp(loss.Found), advice.Emptied(b.Name, lists.Ranges(loss.VBuckets))))
		case loss.Reason != "":
			found = append(found, findingf(Warning, "%s: %s (detected at %s)", b.Name, loss, Stamp(loss.Found)))
		default:
			found = append(found, findingf(Warning,
				"%s: %s (detected at %s; every node that had these changes was killed, restarted with older files, or failed over)",
				b.Name, loss, Stamp(loss.Found)))
		}
	}
	return found
}

// Replicas describes how missing and out-of-sync replicas affect clients.
func Replicas(b cluster.BucketStatus) (found []Finding) {
	if n := b.Map.NotDurable; n > 0 {
		found = append(found,
			vbucketFinding(Critical, b.Name, n, "cannot accept "+conditions.DurableWrites(b)+", because too few copies are up"))
	}
	for _, node := range slices.Sorted(maps.Keys(b.Map.AwaitingDisk)) {
		text := "cannot accept " + conditions.DurableWrites(b) + " until " + node + " has written its replicas to disk"
		found = append(found, vbucketFinding(Warning, b.Name, b.Map.AwaitingDisk[node], text))
	}
	if n := b.Map.OutOfSync; n > 0 {
		found = append(found, vbucketFinding(Warning, b.Name, n, "with a replica that is not in sync; a failover may be refused"))
	}
	return found
}

// IsTemporary reports whether a vbucket that is held for this reason will be released as soon as
// its nodes answer again.
func IsTemporary(kind cluster.HoldKind) bool {
	return kind == cluster.HeldWaiting || kind == cluster.HeldUnknown
}

// shownReasons limits how many different reasons [heldFindings] shows.
const shownReasons = 10

// heldFindings returns findings about the held vbuckets of b, which are those that the janitor has
// left unchanged because it can't repair them safely. There is one finding for each reason.
func heldFindings(b cluster.BucketStatus) (found []Finding) {
	type reason struct {
		kind cluster.HoldKind
		text string
	}
	var reasons []reason
	vbs, first := map[reason][]string{}, map[reason]uint16{}
	for _, h := range b.Held {
		key := reason{h.Kind, cmp.Or(h.Cause, h.Reason)}
		if vbs[key] == nil {
			reasons, first[key] = append(reasons, key), h.VB
		}
		vbs[key] = append(vbs[key], fmt.Sprint(h.VB))
	}
	for i, key := range reasons {
		if i == shownReasons {
			return append(found, findingf(Warning, "%s: … %d vbuckets are held in total", b.Name, len(b.Held)))
		}
		level, which := Critical, vbs[key]
		if IsTemporary(key.kind) {
			level = Warning
		}
		f := findingf(level, "%s: %d vbuckets are held (%s): %s (vb %s)", b.Name, len(which), key.kind, key.text, FirstOf(which))
		if len(which) == 1 {
			f = findingf(level, "%s: vb %s is held (%s): %s", b.Name, which[0], key.kind, key.text)
		}
		f.Example = &VBucket{b.Name, first[key]}
		found = append(found, f)
	}
	return found
}

// Erasing reports the nodes that still hold documents of a flushed or deleted bucket.
func Erasing(s cluster.Status) (found []Finding) {
	for _, e := range s.Erasing {
		outlook := "they will be deleted when the node returns"
		if slices.ContainsFunc(s.Buckets, func(b cluster.BucketStatus) bool { return b.Name == e.Bucket && b.Hold != "" }) {
			outlook = "the bucket is held, so they are only deleted once the hold has ended"
		}
		nodes := strings.Join(e.Nodes, ", ")
		found = append(found, findingf(Note, "%s: %s still has %s; %s", e.Bucket, nodes, unerased(e.Deleted), outlook))
		if len(e.Serving) > 0 {
			found = append(found, findingf(Warning, "%s: %s", e.Bucket, Unflushed(e.Serving)))
		}
	}
	return found
}

// UnknownBuckets reports the buckets that the nodes have and the store lacks.
func UnknownBuckets(s cluster.Status) (found []Finding) {
	for _, b := range s.UnknownBuckets {
		found = append(found, findingf(Warning, "%s", advice.UnknownBucket(b.Name, b.Nodes)))
	}
	return found
}

func unerased(isDeleted bool) string {
	if isDeleted {
		return "copies of this deleted bucket"
	}
	return "documents from before the flush"
}

// Unflushed returns the warning for nodes that were unreachable when a bucket was flushed, and may
// still be accepting writes that the flush will erase.
func Unflushed(nodes []string) string {
	return advice.And(nodes) +
		" may still serve clients. Writes that are acknowledged there will be erased as soon as the manager regains contact"
}

// Configuration says where the cluster differs from its configuration file.
func Configuration(s client.Status) (found []Finding) {
	config := s.Configuration
	for _, b := range config.Missing {
		if hasFinding(s.Status, b.Node) {
			b.Reason = ""
		}
		found = append(found, findingf(Warning, "%s", b))
	}
	if len(config.Errors) > 0 {
		found = append(found, Finding{Level: Warning, Text: config.File + " has changes that were not applied:", Details: config.Errors})
	}
	found = append(found, certificates(s, time.Now())...)
	if len(config.Restart) > 0 {
		found = append(found, findingf(Note, "%s: changed, but needs a restart: %s", config.File, strings.Join(config.Restart, ", ")))
	}
	for _, d := range config.Differences {
		found = append(found, findingf(Note, "%s:%d: %s", config.File, d.Line, d.Text))
	}
	return found
}

// hasFinding reports whether the node has a problem that is reported separately: a conflict over
// its KV engine (see [Contested]), or a problem with its agent.
func hasFinding(s cluster.Status, node string) bool {
	return slices.ContainsFunc(s.Contested, func(m cluster.ContestedMember) bool { return m.Node == node }) ||
		slices.ContainsFunc(s.Nodes, func(n cluster.NodeStatus) bool { return n.Node == node && n.Agent != nil && n.Agent.Reason != "" })
}

// WorstFirst returns members sorted by severity: first those that are down, then those
// that have a problem.
func WorstFirst(members []cluster.Member, statuses []cluster.NodeStatus) []cluster.Member {
	rank := map[string]int{}
	for _, n := range statuses {
		switch {
		case n.State == cluster.NodeDown:
			rank[n.Node] = -2
		case n.Problem != "", n.Agent != nil && n.Agent.Reason != "":
			rank[n.Node] = -1
		}
	}
	return slices.SortedStableFunc(slices.Values(members), func(a, b cluster.Member) int { return rank[a.Name] - rank[b.Name] })
}
