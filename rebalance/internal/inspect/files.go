package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/compaction"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file warns of two signs that a vbucket's file may be damaged: its compactions keep failing,
// or its engine doesn't finish loading the bucket. Both can have other causes too, so they are only
// warnings, and aren't recorded as findings.

var failingCompactionsDesc = newDesc("shearpin_compaction_failing_files",
	"Files whose last two compactions have failed, or lacked room.", "bucket", "node")

func (in *Inspector) collectCompactions(out chan<- prometheus.Metric, doc store.BucketDoc) {
	files := map[string]int{}
	for _, f := range in.failingCompactions(doc) {
		files[f.Node]++
	}
	for _, node := range doc.Servers {
		gauge(out, failingCompactionsDesc, files[node], doc.Name, node)
	}
}

// failingCompactions returns a bucket's files whose compactions keep failing. It leaves out the
// copies that the map no longer lists. Those get no writes, so their files won't grow for lack of
// compaction.
func (in *Inspector) failingCompactions(doc store.BucketDoc) []compaction.Failure {
	return slices.DeleteFunc(in.FailingCompactions(doc.Name), func(f compaction.Failure) bool {
		return int(f.VB) >= len(doc.Map) || !doc.Map[f.VB].Contains(f.Node)
	})
}

func (in *Inspector) fileWarnings(ctx context.Context, doc store.BucketDoc, nodes []cluster.NodeStatus) ([]cluster.NodeWarning, error) {
	found, err := in.Findings.Of(ctx, doc)
	return append(compactionWarnings(doc, found, in.failingCompactions(doc)), loadWarnings(doc.Name, found, nodes)...), err
}

// compactionWarnings returns the warnings about files whose compactions keep failing. If several
// files on a node would get the same advice, they are combined into one warning.
func compactionWarnings(doc store.BucketDoc, found findings.Bucket, failing []compaction.Failure) (warnings []cluster.NodeWarning) {
	type cure struct {
		node, keep string
		lacksRoom  bool
	}
	failingNodes := map[uint16][]string{}
	for _, f := range failing {
		failingNodes[f.VB] = append(failingNodes[f.VB], f.Node)
	}
	var cures []cure
	vbs, causes := map[cure][]uint16{}, map[cure]error{}
	for _, f := range failing {
		c := cure{node: f.Node, lacksRoom: errors.Is(f.Err, compaction.ErrNoRoom)}
		if !c.lacksRoom {
			c.keep = found[f.VB].Keep(lists.Exclude(doc.Map[f.VB], failingNodes[f.VB]...))
		}
		if vbs[c] == nil {
			cures = append(cures, c)
		}
		vbs[c], causes[c] = append(vbs[c], f.VB), cmp.Or(causes[c], f.Err)
	}
	for _, c := range cures {
		ranges := lists.Ranges(vbs[c])
		next := advice.CompactionFails(doc.Name, c.keep, ranges)
		if c.lacksRoom {
			next = advice.Advice{Text: "Make room on its disk"}
		}
		warnings = append(warnings, cluster.NodeWarning{Node: c.node, Kind: cluster.WarningCompaction, Text: fmt.Sprintf(
			"compactions of vb %s of %q keep failing, so the files grow without limit (%s). %v",
			strings.Join(ranges, ", "), doc.Name, printable.Line(causeText(causes[c])), next)})
	}
	return warnings
}

// loadWarnings warns about nodes that are still loading their buckets, or have failed to, and that
// have copies which were earlier found to be unreadable or wrong. The files of those copies may be
// what keeps the bucket from loading. Once such a node is failed over, nothing else in the status
// mentions them.
func loadWarnings(bucket string, found findings.Bucket, nodes []cluster.NodeStatus) (warnings []cluster.NodeWarning) {
	for _, n := range nodes {
		if n.Problem != cluster.NodeWarmupOOM && n.Problem != cluster.NodeWarmingUp {
			continue
		}
		isUnrelated := func(vb uint16) bool { return !slices.Contains(found[vb].Obsolete, n.Node) }
		vbs := slices.DeleteFunc(slices.Sorted(maps.Keys(found)), isUnrelated)
		if len(vbs) > 0 {
			warnings = append(warnings, cluster.NodeWarning{Node: n.Node, Kind: cluster.WarningFile, Text: fmt.Sprintf(
				"its copies of vb %s of %q were found unreadable or wrong, and other nodes have taken over. "+
					"If its engine can't load the bucket, move their files away, as the runbook for a damaged file describes",
				strings.Join(lists.Ranges(vbs), ", "), bucket)})
		}
	}
	return warnings
}
