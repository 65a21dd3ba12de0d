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

// This file handles engines that couldn't write to disk while they were warming up a bucket. Such
// an engine refuses to enable client traffic until the bucket has been unloaded and loaded again.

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

// RefusedIncarnation identifies a bucket on a node whose engine has refused to enable client
// traffic for it. A bucket gets a new ID each time the engine loads it, and each such load is
// called an incarnation. ID belongs to the latest one for which the engine has refused.
type RefusedIncarnation struct{ Bucket, Node, ID string }

// RefusedIncarnations lists the buckets and nodes where an engine has refused to enable client
// traffic, and still hasn't enabled it. It only covers the buckets whose trackers have been loaded
// from the store.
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

// ForgetRefusal forgets that a node's engine has refused to enable client traffic for a bucket.
// [insync.Tracker.ForgetRefusal] says when to call it.
func (r *Repairer) ForgetRefusal(ctx context.Context, doc store.BucketDoc, node string) error {
	return r.track(ctx, doc, func(t *insync.Tracker) { t.ForgetRefusal(node) })
}
