package failover

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Failovers checks and runs failovers. All fields are required.
type Failovers struct {
	Limits   *cluster.Limits
	Log      *slog.Logger
	Members  *catalog.Members
	Buckets  *catalog.Buckets
	Findings *findings.Records
	Guard    *nodes.Guard
	Router   *nodes.Router
	Health   *health.Monitor
	Repairer *repair.Repairer
	Events   *actors.Bus[cluster.Event]
	// Automatic is the bus that tells package healing when an automatic failover has ended. The
	// same event is also published on Events.
	Automatic *actors.Bus[cluster.FailoverEnded]
}

// Scope has an entry for each bucket that a failover changes.
type Scope map[string]Part

// Part is the failover of one bucket.
type Part struct {
	// Nodes are the nodes that leave the bucket.
	Nodes []string
	// Emptied means that Nodes have lost their copies, because the bucket is ephemeral and their
	// engines have exited. The failover then accepts the loss of data that only those copies had.
	Emptied bool
}

func (s Scope) among(docs []store.BucketDoc) []store.BucketDoc {
	return slices.DeleteFunc(slices.Clone(docs), func(doc store.BucketDoc) bool { return s[doc.Name].Nodes == nil })
}

func (p Part) risk(request cluster.FailoverRequest) repair.Risk {
	if p.Emptied {
		return repair.RiskEmptied
	}
	return repair.RiskOf(request)
}

// Run checks a failover, and carries it out. It is used for a new failover that an operator has
// requested, and to resume an interrupted failover of any kind. It is called on behalf of the
// orchestrator, but outside the orchestrator's message loop.
func (f *Failovers) Run(ctx context.Context, request catalog.Failover) (*cluster.FailoverReport, error) {
	checked := request
	checked.Force = true // the caller has checked for full nodes
	if err := f.admit(ctx, checked, false); err != nil {
		return nil, err
	}
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	return f.Execute(ctx, request, f.storedFacts(request, docs).scope(), nil)
}

// Execute carries out a failover that has already passed its checks. Before it changes anything, it
// records the failover in the store, so that another manager can resume it. The last argument is an
// optional edit of the [catalog.Healing] state, which is stored in the same write.
func (f *Failovers) Execute(
	ctx context.Context, request catalog.Failover, scope Scope, edit func(*catalog.Healing),
) (*cluster.FailoverReport, error) {
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return nil, err
	}
	report := &cluster.FailoverReport{
		ID: nodes.RandomHex(8), Nodes: request.Nodes, AllowUnsafe: request.AllowUnsafe,
		Who: request.Who, Reason: request.Reason, Started: time.Now(),
	}
	log := f.Log.With("part", "failover", "failover_id", report.ID)
	log.Info("failover_started", "nodes", request.Nodes, "allow_unsafe", request.AllowUnsafe)
	if err := f.Members.RecordFailover(ctx, request, edit); err != nil {
		return nil, err
	}
	f.Events.Publish(cluster.FailoverStarted{
		ID: report.ID, Nodes: request.Nodes, At: report.Started, Who: request.Who, Reason: request.Reason,
	})
	report.Buckets = eachBucket(scope.among(docs), func(doc store.BucketDoc) repair.FailoverResult {
		return f.Repairer.Failover(ctx, doc.Name, scope[doc.Name].Nodes, scope[doc.Name].risk(request.FailoverRequest))
	})
	if report.Err = ctx.Err(); report.Err == nil {
		report.Err = f.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Failover = nil
			for _, b := range report.Buckets {
				if onlyAwaitsActives(&b) {
					doc.Healing.Hold(b.Name, scope[b.Name].Nodes)
				}
			}
			return nil
		})
	}
	if report.Err == nil {
		report.Err = report.Problem()
	}
	report.Ended, report.Cause = time.Now(), cluster.Causes(report.Err)
	for _, b := range report.Buckets {
		f.Log.With("part", "failover", "bucket", b.Name, "epoch", b.Epoch).Info("bucket_failed_over",
			"promoted", len(b.Promoted), "shortened", b.Shortened, "lost", len(b.Lost), "refused", len(b.Refused), "errors", len(b.Errs))
		if len(b.InDoubt) > 0 {
			log.Warn("doubtful_copies_promoted", "bucket", b.Name, "vbs", lists.Ranges(b.InDoubt))
		}
	}
	if report.Err != nil {
		log.Warn("failover_incomplete", "err", report.Err)
	} else {
		log.Info("failover_complete")
	}
	if request.IsAutomatic() {
		f.Automatic.Publish(cluster.FailoverEnded{Report: *report})
	}
	f.Events.Publish(cluster.FailoverEnded{Report: *report})
	return report, nil
}

// DryRun returns the report that a failover would have now, and changes nothing. It fails if
// [Failovers.Check] refuses the failover.
func (f *Failovers) DryRun(ctx context.Context, request cluster.FailoverRequest) (*cluster.FailoverReport, error) {
	return f.assess(ctx, catalog.Requested(request), true)
}

// parallelBuckets is how many buckets are failed over at a time.
const parallelBuckets = 32

// eachBucket calls do for the buckets in parallel, and returns their reports in order.
func eachBucket(docs []store.BucketDoc, do func(doc store.BucketDoc) repair.FailoverResult) []cluster.BucketFailover {
	reports := make([]cluster.BucketFailover, len(docs))
	var group task.ErrGroup
	group.SetLimit(parallelBuckets)
	for i, doc := range docs {
		group.Go(func() error {
			reports[i] = bucketReport(doc.Name, do(doc))
			return nil
		})
	}
	_ = group.Wait() // failures are in the reports
	return reports
}

func bucketReport(bucket string, r repair.FailoverResult) cluster.BucketFailover {
	report := cluster.BucketFailover{
		Name: bucket, Epoch: r.Epoch, Promoted: r.Promoted, Shortened: r.Shortened,
		Lost: r.Lost, Overruled: r.Overruled, HalfBuilt: r.HalfBuilt, InDoubt: r.InDoubt,
		NotDurable: r.NotDurable, Losses: r.Losses, Refused: r.HeldErrors(bucket), Errs: r.Problems,
	}
	for vb, err := range report.Refused {
		if report.Reasons == nil {
			report.Reasons = map[uint16]string{}
		}
		report.Reasons[vb] = err.Error()
	}
	for _, err := range report.Errs {
		report.Problems = append(report.Problems, err.Error())
	}
	return report
}
