package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// ofBuckets returns the problems of the buckets' vbuckets and copies. The argument down names the
// nodes of the outage.
func ofBuckets(s cluster.Status, down []string) (all List) {
	for _, b := range s.Buckets {
		all = slices.Concat(all, ofActives(s, b, down), ofFences(b), ofShortChains(s, b), ofRepairs(b, down), ofReplicas(b, down),
			ofHeld(b, down), ofKept(b), ofLosses(b))
	}
	return all
}

// ofVBuckets returns a problem such as "orders: 12 vbuckets without an active".
func ofVBuckets(level cluster.ProblemLevel, kind cluster.ProblemKind, bucket string, vbuckets int, predicate string) Problem {
	return Problem{Kind: kind, Level: level, Bucket: bucket, Text: bucket}.counting(vbuckets, predicate)
}

// counting completes a text that only names buckets so far.
func (p Problem) counting(vbuckets int, predicate string) Problem {
	p.Text += ": " + printable.Count(vbuckets, "vbucket") + " " + predicate
	p.VBuckets, p.predicate = vbuckets, predicate
	return p
}

// ofActives returns the reasons why some or all of a bucket's vbuckets may be unavailable to
// clients.
func ofActives(s cluster.Status, b cluster.BucketStatus, down []string) (all List) {
	withoutActive := func(n int, predicate string) Problem {
		return ofVBuckets(cluster.LevelCritical, cluster.ProblemNoActive, b.Name, n, predicate)
	}
	lost, offline := b.Map.Lost, Unreachable(s, b)
	whole := withoutActive(lost+offline, "").preventing(cluster.Healthy).because("%s: %d vbuckets have no active", b.Name, lost+offline)
	if b.Hold != "" {
		whole = Critical(cluster.ProblemHold, "%s is held: %s", b.Name, b.Hold).in(b.Name).preventing(cluster.Healthy)
		all = append(all, whole)
	}
	if lost > 0 {
		all = append(all, withoutActive(lost, "without an active").partOf(whole))
	}
	if offline > 0 {
		p := withoutActive(offline, "with an active that serves no clients").partOf(whole)
		p.IsDueToOutage, p.IsQuiet = len(down) > 0, len(down) > 0 // the outage counts them
		all = append(all, p)
	}
	if b.Hold == "" && b.Checked.IsZero() {
		p := Note(cluster.ProblemUnchecked, "%s has not been checked yet", b.Name).in(b.Name)
		all = append(all, p.preventing(cluster.Healthy).quietly())
	}
	return all
}

// ofFences returns the nodes that are fenced, although the map gives them actives.
func ofFences(b cluster.BucketStatus) (all List) {
	for _, node := range b.Fenced {
		if b.Map.Nodes[node].Active > 0 {
			all = append(all, Critical(cluster.ProblemFenced, "%s: %s is fenced: its agent has stopped its actives while it was cut off. "+
				"The manager lifts the fence once the other nodes have shown that none has taken over", b.Name, node).in(b.Name).on(node))
		}
	}
	return all
}

// Unreachable counts the vbuckets of b whose active copy is dead, or is on a node that
// is not running.
func Unreachable(s cluster.Status, b cluster.BucketStatus) (vbuckets int) {
	for _, n := range s.Nodes {
		if n.Gone() {
			vbuckets += b.Map.Nodes[n.Node].Active
		}
	}
	return vbuckets + b.Map.Dead
}

// ofShortChains returns the vbuckets to which the map gives too few replicas.
func ofShortChains(s cluster.Status, b cluster.BucketStatus) List {
	if b.Map.Short == 0 {
		return nil
	}
	p := ofVBuckets(cluster.LevelWarning, cluster.ProblemTooFewReplicas, b.Name, b.Map.Short, "with too few replicas")
	p = p.preventing(cluster.Healthy).because("%s: %d vbuckets have too few replicas", b.Name, b.Map.Short)
	nodes := len(slices.DeleteFunc(slices.Clone(s.Members), func(m cluster.Member) bool { return m.Membership != cluster.Active }))
	if b.Replicas >= nodes { // neither waiting nor another rebalance would help
		p = p.because("%s: %s need %s, and there are %d",
			p.Unmet.Reason, printable.Count(b.Replicas, "replica"), printable.Count(b.Replicas+1, "active node"), nodes)
	}
	return List{p}
}

// ofRepairs returns what the janitor and other checks have found, but could not repair.
func ofRepairs(b cluster.BucketStatus, down []string) (all List) {
	for _, d := range b.ProblemDetails {
		if d.Kind == cluster.ProblemHold && b.Hold != "" { // the hold is already listed
			continue
		}
		p := Warning(d.Kind, "%s: %s", b.Name, d.Text).in(b.Name).on(d.Nodes...).preventing(cluster.Healthy)
		p.IsDueToOutage = d.Kind != cluster.ProblemHold && len(lists.Intersect(d.Nodes, down)) > 0
		all = append(all, p)
	}
	return all
}

// ofReplicas describes how missing and out-of-sync replicas affect clients.
func ofReplicas(b cluster.BucketStatus, down []string) (all List) {
	add := func(p Problem) {
		if p = p.preventing(cluster.Healthy); p.VBuckets > 0 {
			all = append(all, p)
		}
	}
	refuses := "cannot accept " + DurableWrites(b)
	p := ofVBuckets(cluster.LevelCritical, cluster.ProblemNotDurable, b.Name, b.Map.NotDurable, refuses+", because too few copies are up")
	p.IsDueToOutage = slices.ContainsFunc(down, func(node string) bool { return b.Map.Nodes[node] != cluster.CopyCount{} })
	add(p)
	for _, node := range slices.Sorted(maps.Keys(b.Map.AwaitingDisk)) {
		predicate := refuses + " until " + node + " has written its replicas to disk"
		add(ofVBuckets(cluster.LevelWarning, cluster.ProblemAwaitingDisk, b.Name, b.Map.AwaitingDisk[node], predicate).on(node))
	}
	add(ofVBuckets(cluster.LevelWarning, cluster.ProblemOutOfSync, b.Name, b.Map.OutOfSync,
		"with a replica that is not in sync; a failover may be refused"))
	return all
}

// DurableWrites returns a phrase for messages that describes which writes to b need a majority of
// the copies.
func DurableWrites(b cluster.BucketStatus) string {
	if b.HasMinDurability() {
		return "any writes (the bucket has a minimum durability)"
	}
	return "durable writes"
}

// IsTemporary reports whether a vbucket that is held for this reason will be released as soon as
// its nodes answer again.
func IsTemporary(kind cluster.HoldKind) bool {
	return kind == cluster.HeldWaiting || kind == cluster.HeldUnknown
}

// ofHeld returns the held vbuckets of b, which are those that the janitor has left unchanged
// because it can't repair them safely.
func ofHeld(b cluster.BucketStatus, down []string) (all List) {
	if len(b.Held) == 0 {
		return nil
	}
	whole := Warning(cluster.ProblemHeldVBuckets, "%s: %d vbuckets are held: %s", b.Name, len(b.Held), b.Held[0].Reason).in(b.Name)
	whole.VBuckets = len(b.Held)
	for _, isDueToOutage := range []bool{true, false} {
		held := slices.DeleteFunc(slices.Clone(b.Held), func(h cluster.HeldVBucket) bool {
			return isDueToOutage != (IsTemporary(h.Kind) && slices.Contains(down, h.Node))
		})
		for _, p := range byReason(b.Name, held) {
			p.IsDueToOutage = isDueToOutage
			all = append(all, p.in(b.Name).partOf(whole.preventing(cluster.Healthy)))
		}
	}
	return all
}

// shownReasons limits how many different reasons [byReason] shows.
const shownReasons = 10

// byReason returns one problem for each reason why vbuckets are held.
func byReason(bucket string, held []cluster.HeldVBucket) (all List) {
	const kind = cluster.ProblemHeldVBuckets
	type reason struct {
		kind cluster.HoldKind
		text string
	}
	var reasons []reason
	vbs, first := map[reason][]string{}, map[reason]uint16{}
	for _, h := range held {
		key := reason{h.Kind, cmp.Or(h.Cause, h.Reason)}
		if vbs[key] == nil {
			reasons, first[key] = append(reasons, key), h.VB
		}
		vbs[key] = append(vbs[key], fmt.Sprint(h.VB))
	}
	rest := Warning(kind, "%s: … %d vbuckets are held in total", bucket, len(held))
	rest.VBuckets = len(held)
	for i, key := range reasons {
		if i == shownReasons {
			return append(all, rest)
		}
		which := vbs[key]
		p := Critical(kind, "%s: %d vbuckets are held (%s): %s (vb %s)", bucket, len(which), key.kind, key.text, printable.FirstOf(which))
		if len(which) == 1 {
			p = Critical(kind, "%s: vb %s is held (%s): %s", bucket, which[0], key.kind, key.text)
		}
		if IsTemporary(key.kind) {
			p.Level = cluster.LevelWarning
		}
		p.VBuckets, p.Example = len(which), new(first[key])
		rest.VBuckets -= len(which)
		all = append(all, p)
	}
	return all
}

// ofKept returns the diverged copies that the janitor keeps.
func ofKept(b cluster.BucketStatus) List {
	if len(b.Kept) == 0 {
		return nil
	}
	p := Warning(cluster.ProblemDiverged, "%s: %d vbuckets have diverged copies, with data that the active lacks; those copies are kept",
		b.Name, len(b.Kept)).in(b.Name)
	if len(b.KeptChanges) > 0 {
		p.Text += ": " + b.KeptChanges.String()
	}
	p.VBuckets, p.Example = len(b.Kept), new(slices.Min(slices.Collect(maps.Keys(b.Kept))))
	return List{p}
}

// ofLosses returns the possible losses of acknowledged changes.
func ofLosses(b cluster.BucketStatus) (all List) {
	for _, loss := range b.Losses {
		found := printable.Stamp(loss.Found)
		var p Problem
		switch {
		case loss.Emptied:
			p = Critical(cluster.ProblemLoss, "%s: %s at %s", b.Name, loss, found).
				advising(advice.Emptied(b.Name, lists.Ranges(loss.VBuckets)))
		case loss.Reason != "":
			p = Warning(cluster.ProblemLoss, "%s: %s (detected at %s)", b.Name, loss, found)
		default:
			p = Warning(cluster.ProblemLoss,
				"%s: %s (detected at %s; every node that had these changes was killed, restarted with older files, or failed over)",
				b.Name, loss, found)
		}
		p.VBuckets = len(loss.VBuckets)
		all = append(all, p.in(b.Name))
	}
	return all
}
