package inspect

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/store"
)

// condition describes how available a bucket is, and how safe its data is.
type condition struct {
	insync.Safety
	// noActive counts the vbuckets without an active that works.
	noActive int
}

func (in *Inspector) conditionOf(ctx context.Context, doc store.BucketDoc, statuses []cluster.NodeStatus) (condition condition, err error) {
	running, unloaded := map[string]bool{}, map[string]bool{}
	for _, n := range statuses {
		node := in.Health.Node(n.Node)
		unloaded[n.Node] = !n.Gone() && node.HasNotLoaded(doc.Name)
		// A node counts as down until it has loaded all buckets, but already serves those that it
		// has.
		running[n.Node] = n.State != cluster.NodeDown || (node.Starting() && !unloaded[n.Node])
	}
	condition.Safety, err = in.Safety(ctx, doc, func(node string) bool { return running[node] })
	condition.noActive = condition.Dead
	for _, chain := range doc.Map {
		if !running[chain.Active()] {
			condition.noActive++
			if unloaded[chain.Active()] {
				condition.Dead++
			}
		}
	}
	return condition, err
}

var (
	vbucketsDesc = newDesc("shearpin_bucket_vbuckets",
		"VBuckets by problem: no_active, not_durable, awaiting_disk, too_few_replicas, out_of_sync, possible_loss.", "bucket", "problem")
	lagDesc = newDesc("shearpin_bucket_replication_lag",
		"Changes that replicas had yet to receive at the last poll.", "bucket")
)

// collectTimeout bounds a scrape. It may have to read from the store.
const collectTimeout = 5 * time.Second

// collectBuckets collects the metrics of the buckets. It fails the scrape if the store can't be
// read, because leaving out the series instead would make firing alerts look resolved.
func (in *Inspector) collectBuckets(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	docs, err := in.Buckets.List(ctx)
	if err != nil {
		out <- prometheus.NewInvalidMetric(vbucketsDesc, err)
	}
	in.collectClients(out, docs)
	collectBackups(out, docs, in.Members.Latest().Backups)
	statuses := in.NodeStatuses()
	for _, doc := range docs {
		in.collectComparison(ctx, out, doc)
		in.collectCompactions(out, doc)
		condition, err := in.conditionOf(ctx, doc, statuses)
		if err != nil {
			out <- prometheus.NewInvalidMetric(vbucketsDesc, err)
			return
		}
		lost := map[uint16]bool{}
		for _, loss := range condition.Losses {
			for _, vb := range loss.VBuckets {
				lost[vb] = true
			}
		}
		awaitingDisk := 0
		for _, n := range condition.AwaitingDisk {
			awaitingDisk += n
		}
		for problem, n := range map[string]int{
			"no_active": condition.noActive, "not_durable": condition.NotDurable,
			"too_few_replicas": summarise(doc).Short, "out_of_sync": condition.OutOfSync,
			"awaiting_disk": awaitingDisk, "possible_loss": len(lost),
		} {
			gauge(out, vbucketsDesc, n, doc.Name, problem)
		}
		gauge(out, lagDesc, condition.Lag, doc.Name)
	}
}
