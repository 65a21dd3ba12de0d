// Package failover decides whether nodes may be failed over, and fails them over in all buckets. Package repair chooses the new active of
// each vbucket, and the orchestrator ensures that nothing else runs meanwhile.
package failover

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/health"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Failovers checks and runs failovers. All fields are required.
type Failovers struct {
	Limits   *cluster.Limits
	Log      *slog.Logger
	Members  *catalog.Members
	Buckets  *catalog.Buckets
	Guard    *nodes.Guard
	Router   *nodes.Router
	Health   *health.Monitor
	Repairer *repair.Repairer
	Events   *actors.Bus[cluster.Event]
}

// Confirm makes the final decision on an automatic failover. problem is non-nil if the failover would be unsafe or incomplete, and Confirm must then
// return an error. edit, if not nil, is applied in the same store write that records the failover.
type Confirm func(ctx context.Context, problem error) (edit func(*catalog.Healing), err error)

// Run carries out a failover, outside the orchestrator's mailbox. The failover is recorded in the store before anything
// changes, so that it can be resumed. confirm is nil unless the failover is automatic.
func (f *Failovers) Run(ctx context.Context, request cluster.FailoverRequest, confirm Confirm) (_ *cluster.FailoverReport, err error) {
	var edit func(*catalog.Healing)
	if confirm == nil {
		checked := request
		checked.Force = true // the caller has checked for full nodes
		err = f.admit(ctx, checked, false)
	} else {
		dryRun, problem := f.assess(ctx, request, false)
		if problem == nil {
			problem = dryRun.Err
		}
		edit, err = confirm(ctx, problem)
	}
	if err != nil {
		return nil, err
	}
	report := &cluster.FailoverReport{
		ID: nodes.RandomHex(8), Nodes: request.Nodes, AllowUnsafe: request.AllowUnsafe, Who: request.Who, Reason: request.Reason, Started: time.Now(),
	}
	log := f.Log.With("part", "failover", "failover_id", report.ID)
	log.Info("failover_started", "nodes", request.Nodes, "allow_unsafe", request.AllowUnsafe)
	if err := f.Members.RecordFailover(ctx, request, edit); err != nil {
		return nil, err
	}
	f.Events.Publish(cluster.FailoverStarted{ID: report.ID, Nodes: request.Nodes, At: report.Started, Who: request.Who, Reason: request.Reason})
	report.Err = f.eachBucket(ctx, report, func(doc store.BucketDoc) repair.FailoverResult {
		return f.Repairer.Failover(ctx, doc.Name, settings.NamesOf(f.Members.FailedOver()), repair.RiskOf(request))
	})
	if report.Err == nil {
		report.Err = f.Members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Failover = nil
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
	}
	if report.Err != nil {
		log.Warn("failover_incomplete", "err", report.Err)
	} else {
		log.Info("failover_complete")
	}
	f.Events.Publish(cluster.FailoverEnded{Report: *report})
	return report, nil
}

// DryRun returns the report that a failover would have now, and changes nothing. It fails if [Failovers.Check] refuses the failover.
func (f *Failovers) DryRun(ctx context.Context, request cluster.FailoverRequest) (*cluster.FailoverReport, error) {
	return f.assess(ctx, request, true)
}

// parallelBuckets is how many buckets are failed over at a time.
const parallelBuckets = 32

// eachBucket calls do for each bucket that needs the report's nodes, and adds the results to the report. It only fails if the
// buckets can't be listed or ctx ends.
func (f *Failovers) eachBucket(ctx context.Context, report *cluster.FailoverReport, do func(doc store.BucketDoc) repair.FailoverResult) error {
	docs, err := f.Buckets.List(ctx)
	if err != nil {
		return err
	}
	docs = slices.DeleteFunc(docs, func(doc store.BucketDoc) bool {
		return !slices.ContainsFunc(report.Nodes, func(node string) bool { return catalog.Needs(doc, node) })
	})
	report.Buckets = make([]cluster.BucketFailover, len(docs))
	var group errgroup.Group
	group.SetLimit(parallelBuckets)
	for i, doc := range docs {
		group.Go(func() error {
			report.Buckets[i] = bucketReport(doc.Name, do(doc))
			return nil
		})
	}
	_ = group.Wait() // failures are in the report
	return ctx.Err()
}

func bucketReport(bucket string, r repair.FailoverResult) cluster.BucketFailover {
	report := cluster.BucketFailover{
		Name: bucket, Epoch: r.Epoch, Promoted: r.Promoted, Shortened: r.Shortened, Lost: r.Lost, Overruled: r.Overruled, HalfBuilt: r.HalfBuilt,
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
