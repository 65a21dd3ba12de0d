package inspect

import (
	"context"
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Descriptions of the metrics of the background comparison. These metrics aren't exported while the
// comparison is turned off, unless differences or damage are on record.
var (
	differingDesc = newDesc("shearpin_verify_differing_vbuckets",
		"VBuckets whose copy on the node has different documents than another copy.", "bucket", "node")
	unreadableDesc = newDesc("shearpin_verify_unreadable_vbuckets",
		"VBuckets whose copy on the node has documents that can't be read from disk.", "bucket", "node")
	comparedDesc = newDesc("shearpin_verify_completed_timestamp_seconds",
		"When the last complete comparison of a bucket's copies ended; missing if there was none.", "bucket")
	overdueDesc = newDesc("shearpin_verify_overdue",
		"Whether no comparison of a bucket's copies has been completed for two intervals.", "bucket")
)

func (in *Inspector) collectComparison(ctx context.Context, out chan<- prometheus.Metric, doc store.BucketDoc) {
	c, err := in.Comparison(ctx, doc)
	if err != nil {
		out <- prometheus.NewInvalidMetric(differingDesc, err)
		return
	}
	if c == nil {
		return
	}
	vbs := map[string][]uint16{}
	for _, d := range c.Differences {
		for _, node := range d.Nodes {
			vbs[node] = append(vbs[node], d.VB)
		}
	}
	unreadable := map[string]int{}
	for _, u := range c.Unreadable {
		unreadable[u.Node]++
	}
	for _, node := range lists.Union(doc.Servers, slices.Collect(maps.Keys(vbs)), slices.Collect(maps.Keys(unreadable))) {
		gauge(out, unreadableDesc, unreadable[node], doc.Name, node)
		gauge(out, differingDesc, len(slices.Compact(vbs[node])), doc.Name, node)
	}
	if !c.Completed.IsZero() {
		gauge(out, comparedDesc, c.Completed.Unix(), doc.Name)
	}
	gauge(out, overdueDesc, oneIf(c.Overdue), doc.Name)
}
