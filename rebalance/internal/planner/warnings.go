package planner

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// A planned operation may leave a vbucket with fewer than the majority of copies that durable
// writes need. That loses no data, and an operator may have no choice, so the operation goes ahead
// with a warning. The warnings are computed from the store, without querying any node.

// RebalanceWarning returns one line of warning for each bucket that would have too few copies after
// the requested rebalance, followed by the result of [Planner.EngineWarning]. The request must be
// valid.
func (p *Planner) RebalanceWarning(ctx context.Context, request cluster.Request) string {
	kept := lists.Union(request.Keep)
	if request.Plan != nil {
		kept = NodeNames(request.Plan)
		request.Buckets = BucketNames(request.Plan)
	} else if len(kept) == 0 {
		kept = settings.NamesOf(p.Members.Active())
	}
	copies := p.warnings(ctx, func(doc store.BucketDoc, s cluster.BucketSettings) string {
		switch {
		case (request.Plan != nil || len(request.Buckets) > 0) && !slices.Contains(request.Buckets, doc.Name):
			return ""
		case request.Plan != nil && len(kept) > doc.Replicas: // it may have been edited
			return insync.MajorityWarning(doc.Name, s, bucketPlan(request.Plan, doc.Name).Target)
		}
		return tooFewNodes(doc, s, kept)
	})
	return strings.TrimSpace(copies + "\n" + p.EngineWarning())
}

// EngineWarning returns a warning that names the active nodes whose engines should be upgraded, or
// "" if there are none. Those engines silently skip a document that they can't read, so a copy that
// is built from them may be incomplete: see [vbstream.SkipsUnreadable].
func (p *Planner) EngineWarning() string {
	isOld := func(node string) bool { return vbstream.SkipsUnreadable(p.Health.Node(node).Version) }
	if old := lists.Keep(settings.NamesOf(p.Members.Active()), isOld); old != nil {
		return fmt.Sprintf("upgrade %s: %s", advice.And(old), vbstream.SkipWarning)
	}
	return ""
}

// FailoverWarning returns one line of warning for each bucket in which failing over the given nodes
// would leave vbuckets with fewer than the majority of copies that durable writes need. The
// argument lost lists, by bucket, the vbuckets that the failover would lose altogether.
func (p *Planner) FailoverWarning(ctx context.Context, nodes []string, lost map[string][]uint16) string {
	return p.warnings(ctx, func(doc store.BucketDoc, s cluster.BucketSettings) string {
		chains := vbmap.Failover(doc.Map, nodes...)
		for vb := range chains {
			if _, found := slices.BinarySearch(lost[doc.Name], uint16(vb)); found {
				chains[vb] = nil
			}
		}
		return insync.MajorityWarning(doc.Name, s, chains)
	})
}

// EditWarnings returns warnings about too few copies, for a bucket whose number of replicas or
// minimum durability was edited. A new number of replicas only changes the chains at the next
// rebalance. So there can be two warnings: one about the current map, and one about the map after
// that rebalance.
//
// The warnings don't include the bucket's name, because they are listed with the bucket's other
// limitations, which don't include it either.
func (p *Planner) EditWarnings(doc store.BucketDoc, s cluster.BucketSettings) (warnings []string) {
	if now := insync.MajorityWarning(doc.Name, s, doc.Map); now != "" {
		warnings = append(warnings, strings.TrimPrefix(now, doc.Name+": "))
	}
	if later := tooFewNodes(doc, s, settings.NamesOf(p.Members.Active())); later != "" {
		warnings = append(warnings, "after the next rebalance, "+strings.TrimPrefix(later, doc.Name+": "))
	}
	return warnings
}

// tooFewNodes returns a warning if the nodes in the argument kept are too few to hold all copies of
// a bucket's vbuckets. Otherwise it returns "".
func tooFewNodes(doc store.BucketDoc, s cluster.BucketSettings, kept []string) string {
	if len(kept) > doc.Replicas {
		return ""
	}
	chains := slices.Repeat(vbmap.Map{vbmap.Chain(kept).Aligned(doc.Replicas + 1)}, doc.VBuckets)
	warning := insync.MajorityWarning(doc.Name, s, chains)
	if warning == "" {
		warning = doc.Name + ": all vbuckets will lack a replica"
	}
	return fmt.Sprintf("%s; the bucket needs %d nodes or fewer replicas", warning, doc.Replicas+1)
}

// warningTimeout is the timeout for reading the store to compute warnings. It is short, so that a
// store that hangs doesn't hold up the operation that the warnings are about.
const warningTimeout = time.Second

// warnings joins the warnings of all buckets. If the store can't be read, the error is returned as
// a warning too. Such an error must not prevent the operation, but returning no warning would
// suggest that writes are sure to keep working.
func (p *Planner) warnings(ctx context.Context, of func(store.BucketDoc, cluster.BucketSettings) string) string {
	const unknown = "can't tell whether writes will fail: "
	ctx, cancel := context.WithTimeout(ctx, warningTimeout)
	defer cancel()
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		return unknown + err.Error()
	}
	var lines []string
	for _, doc := range docs {
		if config, err := p.Creator.Config(ctx, doc.Name); err != nil {
			lines = append(lines, unknown+err.Error())
		} else if line := of(doc, config.BucketSettings); line != "" {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n")
}
