package inspect

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/problems"
)

func TestAdviceAllowsForUnfinishedWork(t *testing.T) {
	addBack, rebalance := bringBack("n0"), buildReplicas()
	remedies := func(ways ...cluster.Remedy) []cluster.Remedy { return ways }
	choose := cluster.Remedy{Kind: cluster.ProblemDiverged, Bucket: "orders"}
	choose.Text = "First choose whether to keep the diverged copies on n1, because a rebalance " +
		`that would overwrite them is refused; explain shows the choices for vb 3 of "orders"`
	refused := &cluster.Report{LoadError: "the files are too new"}
	diverged := func(node string) []cluster.BucketStatus {
		return []cluster.BucketStatus{{Name: "orders", KeptChanges: cluster.Divergence{{VB: 3, Node: node}}}}
	}
	restart := func(node string) cluster.RollingRestart {
		return cluster.RollingRestart{Unfinished: true, Reboot: true, Node: node}
	}
	for name, test := range map[string]struct {
		status cluster.Status
		want   []cluster.Remedy
	}{
		"nothing is unfinished": {cluster.Status{Advice: remedies(addBack)}, remedies(addBack)},
		"a restart has taken the node out": {
			cluster.Status{RollingRestart: restart("n0"), Advice: remedies(addBack, rebalance)},
			remedies(problems.Remedy(cluster.ProblemRollingRestart, advice.UnfinishedRestart("n0", "--reboot"))),
		},
		"another node was failed over during a restart": {
			cluster.Status{RollingRestart: restart("n1"), Advice: remedies(addBack)},
			remedies(addBack, problems.Remedy(cluster.ProblemRollingRestart, advice.UnfinishedRestart("", "--reboot"))),
		},
		"a replacement": {
			cluster.Status{Replacement: cluster.Replacement{Unfinished: true}},
			problems.Remedies(cluster.ProblemReplacement, advice.UnfinishedReplacement()),
		},
		"a rebalance would fail again": {
			cluster.Status{LastReport: refused, Buckets: diverged("n1"), Advice: remedies(rebalance)},
			remedies(problems.Remedy(cluster.ProblemUnfinished, advice.FixEngineFirst(refused.LoadError)), choose, rebalance),
		},
		"no rebalance is advised":            {cluster.Status{LastReport: refused, Buckets: diverged("n1")}, nil},
		"the diverged copy isn't in its way": {cluster.Status{Buckets: diverged("n0"), Advice: remedies(rebalance)}, remedies(rebalance)},
	} {
		test.status.Members = []cluster.Member{
			{Name: "n0", Membership: cluster.FailedOver}, {Name: "n1", Membership: cluster.Active},
		}
		assert.Equal(t, test.want, allowForUnfinishedWork(test.status), name)
	}
}
