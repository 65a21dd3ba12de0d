package repair

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// Resume opens missing streams, and repairs nothing else. It is for a manager that starts while repairs are not allowed. It
// leaves a vbucket alone if it needs more than streams, or has a copy on a node that lets no clients in.
func (r *Repairer) Resume(ctx context.Context, bucket string) Result {
	run := r.begin(bucket)
	if err := run.resume(ctx); err != nil {
		run.failed(err)
	}
	return run.result
}

func (r *run) resume(ctx context.Context) (err error) {
	r.doc, err = r.Maps.Get(ctx, r.bucket)
	if errors.Is(err, store.ErrNotFound) || err == nil && r.doc.Map == nil {
		return nil
	}
	if err == nil {
		err = r.Maps.Check(ctx, r.doc, nil)
	}
	if err != nil {
		return err
	}
	if err := r.claim(ctx, "janitor"); err != nil {
		return err
	}
	defer r.release(ctx)
	r.prepare(ctx, r.doc.Servers)
	l := r.look(ctx, r.ready)
	if err := r.Maps.Check(ctx, r.doc, l.answers); err != nil {
		return err
	}
	if err := r.withGaps(ctx, r.doc, func(g *Gaps) bool { l.gaps = maps.Clone(g.of); return false }); err != nil {
		return err
	}
	var sound []Decision
	for vb := range r.doc.Map {
		if d := l.decide(ctx, uint16(vb), nil); l.sound(d) {
			sound = append(sound, d)
		}
	}
	l.phases(sound).openStreams(ctx)
	return nil
}

// sound reports whether the copies match the map. Leftover copies that only need to be deleted don't matter, and neither does a fence that
// has yet to be lifted.
func (l *look) sound(d Decision) bool {
	chain := l.doc.Map[d.VB]
	matters := func(a Action) bool {
		if a.Node == chain.Active() && a.State == mcbp.VBucketActive {
			is := l.answers[a.Node].Copies[d.VB]
			return is.State != mcbp.VBucketActive || len(is.Topology) != 1 || len(lists.Exclude(vbmap.Chain(is.Topology[0]).Members(), chain...)) > 0
		}
		return a.State != mcbp.VBucketMissing || chain.Contains(a.Node)
	}
	return d.Hold == nil && d.Chain.Equal(chain) &&
		!slices.ContainsFunc(d.Actions, matters) &&
		!slices.ContainsFunc(chain.Members(), func(node string) bool { return !l.answers[node].Admits })
}
