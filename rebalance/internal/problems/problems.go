// Package problems answers the question "what is wrong?". [Of] turns a status into one list of
// problems, each with a kind, a level, a subject and its remedies. The commands, the web page, the
// conditions and the permission to reboot only filter that list, and print it.
//
// The list is a pure function of the status, and isn't sent along with it. The command computes it
// anew, so it also understands a manager of the previous release, which knows no such list.
//
// Most remedies depend on the maps, which a status lacks. So the manager chooses those, in package
// inspect, and says which kind of problem each one is for.
package problems

import (
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// Problem is a [cluster.Problem], with what the filters and the printers need to know about it.
type Problem struct {
	cluster.Problem
	// Unmet is the problem as a reason to wait. Several problems may share one reason.
	Unmet cluster.Unmet

	// IsQuiet means that a [List.Summary] leaves the problem out, because it only matters to
	// somebody who waits, or because another problem says the same.
	IsQuiet bool
	// IsDueToOutage means that the problem is explained by the [cluster.ProblemOutage].
	IsDueToOutage bool
	// IsOfClients marks an entry of [cluster.Status].ClientProblems. IsManagement is as in that
	// entry.
	IsOfClients, IsManagement bool
	// Warning is the entry of [cluster.Status].Warnings that the problem stands for.
	Warning cluster.NodeWarning
	// Code describes a node's [cluster.NodeProblem] without any address or user name.
	Code string

	// predicate is the end of a text such as "orders: 12 vbuckets without an active", after the
	// count. The problems of several buckets can be merged if it is the same.
	predicate string
	// quotesRemedies means that Text ends with the remedies.
	quotesRemedies bool
}

// List is a list of problems.
type List []Problem

// Of returns all problems that a status shows. The time only decides whether a backup is too old.
func Of(s cluster.Status, now time.Time) List {
	down := goneWithCopies(s)
	nodes, buckets := ofNodes(s, down), ofBuckets(s, down)
	ofCluster := slices.Concat(ofOutage(s, down, buckets), ofClients(s), ofFailedOver(s), ofAutoFailover(s), nodes,
		ofWarnings(s), ofContested(s), ofUsers(s))
	all := slices.Concat(ofCluster, ofRebalance(s, slices.Concat(ofCluster, buckets)), buckets, ofMoves(s), ofMaintenance(s),
		ofRestoring(s.Restoring), ofBackups(s.Buckets, now), ofComparisons(s.Buckets), ofUnknownBuckets(s), ofErasing(s),
		ofSaved(s.Saved), ofDeleted(s.Deleted))
	return all.withRemedies(s.Advice)
}

// Where returns the problems for which keep is true.
func (l List) Where(keep func(Problem) bool) List {
	return slices.DeleteFunc(slices.Clone(l), func(p Problem) bool { return !keep(p) })
}

// Only returns the problems of the given kinds.
func (l List) Only(kinds ...cluster.ProblemKind) List {
	return l.Where(func(p Problem) bool { return slices.Contains(kinds, p.Kind) })
}

// Texts returns the sentences of the problems.
func (l List) Texts() (texts []string) {
	for _, p := range l {
		texts = append(texts, p.Text)
	}
	return texts
}

// Public returns the problems as the API has them.
func (l List) Public() []cluster.Problem {
	all := make([]cluster.Problem, len(l))
	for i, p := range l {
		all[i] = p.Problem
	}
	return all
}

// Critical returns a problem of the whole cluster at the level [cluster.LevelCritical].
func Critical(kind cluster.ProblemKind, format string, args ...any) Problem {
	return Problem{Kind: kind, Level: cluster.LevelCritical, Text: fmt.Sprintf(format, args...)}
}

// Warning is like [Critical], at the level [cluster.LevelWarning].
func Warning(kind cluster.ProblemKind, format string, args ...any) Problem {
	return Problem{Kind: kind, Level: cluster.LevelWarning, Text: fmt.Sprintf(format, args...)}
}

// Note is like [Critical], at the level [cluster.LevelNote].
func Note(kind cluster.ProblemKind, format string, args ...any) Problem {
	return Problem{Kind: kind, Level: cluster.LevelNote, Text: fmt.Sprintf(format, args...)}
}

// on says which nodes have the problem. A machine may reboot in spite of most problems that only
// its own node has, so a node that is merely involved must not be named.
func (p Problem) on(nodes ...string) Problem {
	p.Nodes = nodes
	return p
}

// in says which bucket has the problem.
func (p Problem) in(bucket string) Problem {
	p.Bucket = bucket
	return p
}

func (p Problem) quietly() Problem {
	p.IsQuiet = true
	return p
}

// preventing says which condition the problem prevents. Call it once the subject is set.
func (p Problem) preventing(condition cluster.Condition) Problem {
	p.Prevents = condition
	p.Unmet = cluster.Unmet{Condition: condition, Kind: p.Kind, Bucket: p.Bucket, VBuckets: p.VBuckets, Reason: p.Text}
	if len(p.Nodes) > 0 && slices.Min(p.Nodes) == slices.Max(p.Nodes) {
		p.Unmet.Node = p.Nodes[0]
	}
	return p
}

// because follows [Problem.preventing] if somebody who waits is told the problem in other words.
func (p Problem) because(format string, args ...any) Problem {
	p.Unmet.Reason = fmt.Sprintf(format, args...)
	return p
}

// partOf is like [Problem.preventing], for one of several problems that are one reason to wait.
func (p Problem) partOf(whole Problem) Problem {
	p.Prevents, p.Unmet = whole.Prevents, whole.Unmet
	return p
}

// advising gives the problem a remedy, and quotes that remedy at the end of its text.
func (p Problem) advising(way advice.Advice) Problem {
	p.Text += ". " + way.String()
	p.Remedies, p.quotesRemedies = Remedies(p.Kind, way), true
	return p
}
