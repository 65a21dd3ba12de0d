// Package trouble analyses a status and describes what is wrong, in the same words for the terminal
// and the web page.
package trouble

import (
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/conditions"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Level is how urgent a finding is.
type Level string

// The levels.
const (
	// Critical means that clients or data are affected now, or that a repair is blocked until an
	// operator steps in.
	Critical Level = "critical"
	// Warning means that the cluster is less able to survive a failure, for example because
	// replicas are missing, or that something has failed or needs attention.
	Warning Level = "warning"
	// Note is not a problem, but explains what the cluster is doing.
	Note Level = "note"
)

var mostUrgentFirst = []Level{Critical, Warning, Note}

// Finding is one problem or remark.
type Finding struct {
	Level Level  `json:"level"`
	Text  string `json:"text"`
	// Cause is the chain of wrapped errors behind the finding, outermost first. Details is a list
	// to show below Text.
	Cause   []string `json:"cause,omitempty"`
	Details []string `json:"details,omitempty"`
	// Example is one of the affected vbuckets. The operator can learn what to do by asking the
	// manager to explain that vbucket.
	Example *VBucket `json:"example,omitempty"`
	// Down names the nodes of an outage. An outage has no Example, because the status doesn't say
	// which vbuckets have their actives on those nodes. A caller that has the maps can choose one.
	Down []string `json:"-"`

	// vbuckets and condition are only set for a finding such as "orders: 12 vbuckets without an
	// active", where they are 12 and "without an active". They allow the findings of several
	// buckets with the same condition to be merged.
	vbuckets  int
	condition string
}

// VBucket names a vbucket.
type VBucket struct {
	Bucket string `json:"bucket"`
	VB     uint16 `json:"vb"`
}

func findingf(level Level, format string, args ...any) Finding {
	return Finding{Level: level, Text: fmt.Sprintf(format, args...)}
}

// vbucketFinding returns a finding that the given number of vbuckets in bucket are in the given
// condition.
func vbucketFinding(level Level, bucket string, vbuckets int, condition string) Finding {
	f := findingf(level, "%s: %s %s", bucket, printable.Count(vbuckets, "vbucket"), condition)
	f.vbuckets, f.condition = vbuckets, condition
	return f
}

// Buckets calls its function argument for each bucket, and collects the resulting [Finding] values.
// It first removes from each bucket's status the problems that are caused by nodes being down,
// because [Outage] reports those.
//
// If many buckets have the same problem, such as too few replicas, Buckets merges their findings
// into one.
func Buckets(s cluster.Status, of func(cluster.BucketStatus) []Finding) (found []Finding) {
	var all []Finding
	buckets, vbuckets := map[string]int{}, map[string]int{}
	down := goneWithCopies(s)
	for _, b := range s.Buckets {
		_, rest := split(b, down)
		all = append(all, of(rest)...)
	}
	for _, f := range all {
		buckets[f.condition]++
		vbuckets[f.condition] += f.vbuckets
	}
	reported := map[string]bool{}
	for _, f := range all {
		switch n := buckets[f.condition]; {
		case f.condition == "" || n <= namedBuckets:
			found = append(found, f)
		case !reported[f.condition]:
			reported[f.condition] = true
			found = append(found, vbucketFinding(f.Level, printable.Count(n, "bucket"), vbuckets[f.condition], f.condition))
		}
	}
	return found
}

func each(level Level, texts []string) (found []Finding) {
	for _, text := range texts {
		found = append(found, Finding{Level: level, Text: text})
	}
	return found
}

// Texts returns the sentences of findings.
func Texts(found []Finding) (texts []string) {
	for _, f := range found {
		texts = append(texts, f.Text)
	}
	return texts
}

// Report lists all problems, the most urgent first, and the advice for them.
type Report struct {
	Findings []Finding        `json:"findings"`
	Advice   []cluster.Remedy `json:"advice"`
}

// Of builds the report for a cluster from its status and the list of replications that are not up.
// The report is self-contained: it includes even those problems that "shearpin status" shows in its
// tables.
func Of(s client.Status, broken []cluster.ReplicationRecord) Report {
	r := Report{Findings: []Finding{}, Advice: append([]cluster.Remedy{}, s.Advice...)}
	down, others := goneWithCopies(s.Status), s.Status
	others.Nodes = slices.DeleteFunc(slices.Clone(s.Nodes), func(n cluster.NodeStatus) bool { return slices.Contains(down, n.Node) })
	for _, outage := range Outage(s.Status) {
		why := Nodes(slices.DeleteFunc(slices.Clone(s.Nodes), func(n cluster.NodeStatus) bool { return !slices.Contains(down, n.Node) }))
		outage.Details = append(Texts(why), outage.Details...)
		r.add(outage)
	}
	r.add(Contested(s.Contested)...)
	r.add(ClientProblems(s.ClientProblems)...)
	r.nodes(others)
	r.add(Warnings(s.Warnings)...)
	r.replications(s.Status, broken)
	r.rebalance(s.Status)
	r.add(Buckets(s.Status, func(b cluster.BucketStatus) (found []Finding) {
		if b.Map.Lost > 0 {
			found = append(found, vbucketFinding(Critical, b.Name, b.Map.Lost, "without an active"))
		}
		if b.Map.Short > 0 {
			found = append(found, vbucketFinding(Warning, b.Name, b.Map.Short, "with too few replicas"))
		}
		return append(found, Bucket(b)...)
	})...)
	if s.Maintenance != nil {
		r.add(findingf(Note, "maintenance %s", Maintenance(*s.Maintenance)))
	}
	r.add(AutoFailoverActivity(s.Status)...)
	r.add(Saved(s.Saved)...)
	r.add(Deleted(s.Deleted)...)
	r.add(Restoring(s.Restoring)...)
	r.add(slices.DeleteFunc(Backups(s.Buckets, time.Now()), func(f Finding) bool { return f.Level == Note })...)
	r.add(slices.DeleteFunc(Comparisons(s.Buckets), func(f Finding) bool { return f.Level == Note })...)
	r.add(UsersBehind(s.UsersBehind)...)
	r.add(UnknownBuckets(s.Status)...)
	r.add(Erasing(s.Status)...)
	r.add(Managers(s.Managers)...)
	r.advise(ManagerAdvice(s.Managers, s.Members)...)
	r.add(Configuration(s)...)
	slices.SortStableFunc(r.Findings, func(a, b Finding) int {
		return slices.Index(mostUrgentFirst, a.Level) - slices.Index(mostUrgentFirst, b.Level)
	})
	return r
}

func (r *Report) add(found ...Finding) { r.Findings = append(r.Findings, found...) }

func (r *Report) advise(all ...advice.Advice) {
	for _, a := range all {
		r.Advice = append(r.Advice, cluster.Remedy(a))
	}
}

// nodes adds the findings for nodes that are down, have a problem, or were failed over.
func (r *Report) nodes(s cluster.Status) {
	failedOver := map[string]bool{}
	for _, m := range s.Members {
		switch buckets := conditions.BucketsOn(s, m.Name); {
		case m.Membership == cluster.Active:
		case buckets != nil:
			r.add(findingf(Note, "%s was failed over, but still has copies of %s", m.Name, advice.Buckets(buckets)))
		default:
			failedOver[m.Name] = true
			r.add(findingf(Note, "%s was failed over", m.Name))
		}
	}
	byLevel := map[Level][]cluster.NodeStatus{}
	for _, n := range s.Nodes {
		level := Warning
		switch {
		case failedOver[n.Node]:
			level = Note
		case n.State == cluster.NodeDown, n.Problem == cluster.NodeFull, n.Problem == cluster.NodeNotPersisting:
			level = Critical
		case n.State == cluster.NodeUnknown && n.Problem == "":
			r.add(findingf(Warning, "%s has not answered yet", n.Node))
		}
		byLevel[level] = append(byLevel[level], n)
	}
	for _, level := range mostUrgentFirst {
		r.add(each(level, Texts(Nodes(byLevel[level])))...)
	}
}

// shownReplications limits how many broken replications are reported individually. There can be
// many, because each bucket has a replication for each pair of nodes.
const shownReplications = 5

// replications adds findings for broken replications, except those that are explained by a node
// being down.
func (r *Report) replications(s cluster.Status, broken []cluster.ReplicationRecord) {
	down := map[string]bool{}
	for _, n := range s.Nodes {
		down[n.Node] = n.State != cluster.NodeUp
	}
	broken = slices.DeleteFunc(slices.Clone(broken), func(b cluster.ReplicationRecord) bool {
		return down[b.Consumer] || down[b.Status.Producer]
	})
	for _, b := range broken[:min(len(broken), shownReplications)] {
		f := findingf(Warning, "%s: the replication from %s to %s is %s, so replicas fall behind",
			b.Bucket, b.Status.Producer, b.Consumer, b.Status.State)
		if err := b.Status.LastError; err != nil {
			f.Cause = cluster.Causes(err)
		}
		r.add(f)
	}
	if len(broken) > shownReplications {
		r.add(findingf(Warning, "… %d replications in total are not up", len(broken)))
	}
}

// rebalance adds findings that explain why vbuckets are not moving.
func (r *Report) rebalance(s cluster.Status) {
	if s.Progress != nil && s.Progress.Stuck != nil {
		r.add(findingf(Warning, "the rebalance has made no progress since %s: %s", Stamp(s.Progress.Stuck.Since), s.Progress.Stuck))
	}
	if s.State == cluster.Paused {
		r.add(findingf(Note, "the rebalance is paused; nothing else can start meanwhile, not even the janitor"))
		r.advise(advice.Paused())
	}
	if s.State != cluster.Idle {
		return
	}
	moving := 0
	for _, b := range s.Buckets {
		moving += b.Map.Moving
	}
	// Only recommend a rebalance if nothing else needs attention first. For example, a rebalance
	// would fail while nodes are down.
	mayAdvise := len(r.Advice) == 0 && s.Retry == nil && !rebalancePending(s) &&
		!slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Level == Critical })
	last := s.LastReport
	// If the last rebalance failed before it had removed its nodes, the recommended command must
	// name those nodes again, or the new rebalance would move vbuckets back to them.
	//
	// A graceful failover is different. If a node that it removed is active again, an operator has
	// added that node back and wants it to stay.
	var leaving []string
	for _, m := range s.Members {
		if last != nil && last.Failover == nil && m.Membership == cluster.Active && slices.Contains(last.Nodes.Eject, m.Name) {
			leaving = append(leaving, m.Name)
		}
	}
	switch {
	case last != nil && last.Outcome != cluster.Complete && (moving > 0 || leaving != nil):
		level := Warning
		if last.Outcome == cluster.Stopped || last.Outcome == cluster.Partial {
			level = Note
		}
		r.add(Finding{
			Level: level, Cause: last.Cause, Text: fmt.Sprintf("the last rebalance did not finish: %s at %s, after %d of %d moves",
				last.Outcome, Stamp(last.Ended), last.Moves, last.MovesPlanned),
		})
		if mayAdvise && last.LoadError != "" {
			r.advise(advice.FixEngineFirst(last.LoadError))
		}
		if mayAdvise && leaving != nil {
			r.advise(advice.Advice{Text: "To empty " + advice.And(leaving) + ", enter the same command again"})
		} else if mayAdvise {
			r.advise(advice.Unfinished())
		}
	case leaving != nil:
		r.add(findingf(Note, "the last rebalance moved vbuckets off %s; a rebalance that includes all nodes would move them back",
			advice.And(leaving)))
	case moving > 0 && mayAdvise:
		r.add(findingf(Note, "the cluster is not balanced: a rebalance would move %s", printable.Count(moving, "vbucket")))
		r.advise(advice.NotBalanced()...)
	}
	r.add(Retry(s.Retry)...)
}

// Retry announces the retry of a failed rebalance, if one is waiting to start.
func Retry(retry *cluster.PendingRetry) []Finding {
	if retry == nil || retry.State != cluster.RetryPending {
		return nil
	}
	return []Finding{findingf(Note, "the rebalance will be retried automatically at %s. %s", Stamp(retry.At), advice.PendingRetry())}
}
