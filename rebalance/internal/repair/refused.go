package repair

import (
	"context"
	"errors"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file handles incarnations of a bucket that refuse to admit clients because their warm-up
// couldn't write to disk.

var errAdmissionRefused = errors.New("the engine couldn't write to its disk when it loaded the bucket; " +
	"the manager loads the bucket again once there is room")

// isFinalRefusal reports whether err means that an engine will refuse to admit clients until it
// loads the bucket again. Such an error proves that the engine has served no clients since it
// loaded the bucket.
//
// The status code alone wouldn't prove that, because the same code might have another cause. So
// isFinalRefusal checks the error's message too.
func isFinalRefusal(err error) bool {
	e, ok := errors.AsType[*kv.StatusError](err)
	return ok && e.Op == mcbp.OpEnableTraffic && e.Status == mcbp.StatusInternalError && strings.Contains(e.Message, "write failures")
}

// RefusedIncarnation says that a node's engine has refused to admit clients to a bucket. An
// incarnation is one lifetime of the bucket in the engine, from when it is loaded until it is
// unloaded. ID identifies the latest incarnation that has refused.
type RefusedIncarnation struct{ Bucket, Node, ID string }

// RefusedIncarnations returns the incarnations that have refused admission, on the nodes that
// haven't been admitted since. It covers all buckets whose trackers are loaded.
func (r *Repairer) RefusedIncarnations() (incarnations []RefusedIncarnation) {
	for bucket, found := range r.records.Range {
		record := found.(*record)
		record.mu.Lock()
		if record.tracker != nil {
			for node, id := range record.tracker.RefusedIncarnations() {
				incarnations = append(incarnations, RefusedIncarnation{bucket.(string), node, id})
			}
		}
		record.mu.Unlock()
	}
	return incarnations
}

// ForgetRefusal clears the record that a node has refused admission: see
// [insync.Tracker.ForgetRefusal].
func (r *Repairer) ForgetRefusal(ctx context.Context, doc store.BucketDoc, node string) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.ForgetRefusal(node) })
}
