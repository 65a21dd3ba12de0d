package rebalancer

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// No move gives an active to a node whose clock is wrong, because the active would expire documents
// at the wrong time.

// avoidWrongClocks reads the clocks of the nodes that are to get actives. It fails if one of them
// is wrong. A [Return] instead leaves such a node its replicas only, so that the returning nodes
// needn't wait for it.
func (w *bucketWork) avoidWrongClocks(ctx context.Context, doc store.BucketDoc, target vbmap.Map) (vbmap.Map, error) {
	var heirs []string
	for _, change := range vbmap.Diff(doc.Map, target) {
		if heir := change.New.Active(); heir != change.Old.Active() && heir != vbmap.Undefined && !slices.Contains(heirs, heir) {
			heirs = append(heirs, heir)
		}
	}
	if failed := w.Health.CheckClocks(ctx, w.name, heirs); len(failed) > 0 {
		return nil, engineconn.NodesError("reading the clock", failed)
	}
	wrong := lists.Intersect(heirs, w.Health.WrongClocks())
	if len(wrong) == 0 {
		return target, nil
	}
	if w.order.Kind != Return {
		return target, w.Health.Node(wrong[0]).ClockError()
	}
	target = target.Clone()
	for vb, chain := range target {
		switch others := lists.Exclude(chain.Members(), wrong...); {
		case !slices.Contains(wrong, chain.Active()):
		case len(others) == 0:
			target[vb] = doc.Map[vb]
		default:
			target[vb] = vbmap.Chain(lists.Union(others, chain.Members())).Aligned(len(chain))
		}
	}
	return target, nil
}

// recheckClock returns an error if the clock of a move's new active has gone wrong since the move
// was planned.
func (w *bucketWork) recheckClock(plan move.Plan) error {
	if plan.New.Active() == plan.Old.Active() {
		return nil
	}
	return w.Health.Node(plan.New.Active()).ClockError()
}
