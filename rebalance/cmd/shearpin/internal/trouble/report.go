package trouble

import (
	"slices"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

// Report is the top of the web page: the problems, the most urgent first, and the advice for them.
type Report struct {
	Findings []cluster.Problem `json:"findings"`
	Advice   []cluster.Remedy  `json:"advice"`
}

var mostUrgentFirst = []cluster.ProblemLevel{cluster.LevelCritical, cluster.LevelWarning, cluster.LevelNote}

// ReportOf builds the report for a cluster from its status and the list of replications that are
// not up.
func ReportOf(s client.Status, broken []cluster.ReplicationRecord) Report {
	all := Of(s)
	summary := append(all.Summary(), replications(s.Status, broken)...)
	shown := summary.Where(func(p problems.Problem) bool {
		isRoutine := p.Level == cluster.LevelNote && (p.Kind == cluster.ProblemBackup || p.Kind == cluster.ProblemComparison)
		return !isRoutine && !p.IsDueToOutage
	})
	for i, p := range shown {
		if p.Kind == cluster.ProblemOutage {
			shown[i].Details = append(summary.Where(func(p problems.Problem) bool { return p.IsDueToOutage }).Texts(), p.Details...)
		}
	}
	slices.SortStableFunc(shown, func(a, b problems.Problem) int {
		return slices.Index(mostUrgentFirst, a.Level) - slices.Index(mostUrgentFirst, b.Level)
	})
	return Report{shown.Public(), append(all.Advice(s.Advice), problems.Remedies(OfManagers, ManagerAdvice(s)...)...)}
}

// shownReplications limits how many broken replications are reported individually. There can be
// many, because each bucket has a replication for each pair of nodes.
const shownReplications = 5

// replications describes the broken replications, except those that are explained by a node being
// down.
func replications(s cluster.Status, broken []cluster.ReplicationRecord) (found problems.List) {
	down := map[string]bool{}
	for _, n := range s.Nodes {
		down[n.Node] = n.State != cluster.NodeUp
	}
	broken = slices.DeleteFunc(slices.Clone(broken), func(b cluster.ReplicationRecord) bool {
		return down[b.Consumer] || down[b.Status.Producer]
	})
	for _, b := range broken[:min(len(broken), shownReplications)] {
		p := problems.Warning(OfReplication, "%s: the replication from %s to %s is %s, so replicas fall behind",
			b.Bucket, b.Status.Producer, b.Consumer, b.Status.State)
		if err := b.Status.LastError; err != nil {
			p.Cause = cluster.Causes(err)
		}
		found = append(found, p)
	}
	if len(broken) > shownReplications {
		found = append(found, problems.Warning(OfReplication, "… %d replications in total are not up", len(broken)))
	}
	return found
}
