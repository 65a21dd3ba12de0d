package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Before a diverged copy is deleted, the changes that only this copy has are saved to files. This
// file finds the range of seqnos to save in each copy, which is called its tail. Package diverged
// does the saving.

// appendTail appends to tails the range of seqnos that has to be saved from the copy c: the changes
// that c has, and that the given active lacks. It appends nothing if none of those changes was
// visible to clients.
func appendTail(tails []workercmd.Tail, vb uint16, active, c Copy) []workercmd.Tail {
	tail := workercmd.Tail{VB: vb, UUID: c.UUID, From: forkSeqno(active, c), To: c.HighSeqno}
	if c.Visible > 0 {
		tail.To = min(tail.To, c.Visible)
	}
	tail.Open = c.Unfinished || tail.To < c.HighSeqno
	if tail.To <= tail.From {
		return tails
	}
	return append(tails, tail)
}

// saveDiscarded writes to files the data that the given decisions would destroy. Call it before
// carrying them out.
//
// A true result means that the caller must poll and decide again. Either a copy was saved, which
// changes its state, or a copy couldn't be saved and must now be kept.
func (p *poll) saveDiscarded(ctx context.Context, decisions []Decision) (saved bool, err error) {
	tails := map[string][]workercmd.Tail{}
	for _, d := range decisions {
		for _, node := range d.Discarded {
			copies := p.caseOf(d.VB).Copies
			tails[node] = appendTail(tails[node], d.VB, copies[d.Chain.Active()], copies[node])
		}
	}
	for _, node := range slices.Sorted(maps.Keys(tails)) {
		did, err := p.save(ctx, node, tails[node])
		switch agreed := slices.Contains(p.options.Discard, node); {
		case errors.Is(err, diverged.ErrCannotSave) && agreed && !p.options.MustSave: // the report lists the changes all the same
			p.log("janitor").Warn("diverged_changes_not_saved", "node", node, "err", err)
		case err != nil && agreed:
			return false, err
		case err != nil:
			// Saving has failed, and the caller didn't ask for these copies to be discarded, so
			// keep them. Don't abort the repair, because clients of the node's other vbuckets are
			// waiting for it.
			p.recordFailure(err)
			p.unsaved, did = append(p.unsaved, node), true
		}
		saved = saved || did
	}
	return saved, nil
}

func (p *poll) save(ctx context.Context, node string, tails []workercmd.Tail) (saved bool, err error) {
	answer := p.answers[node]
	setState := func(ctx context.Context, tails []workercmd.Tail, state mcbp.VBucketState) error {
		command := workercmd.ApplyStates{Token: p.tokenFor(node), Retain: map[uint16]string{}}
		maps.Copy(command.Retain, answer.Streams)
		maps.Copy(command.Retain, answer.Wanted)
		for _, tail := range tails {
			delete(command.Retain, tail.VB)
			command.States = append(command.States, workercmd.CopyState{VB: tail.VB, State: state})
		}
		return p.send(ctx, p.Limits.Apply, node, command)
	}
	if saved, err = diverged.Save(ctx, p.Saver, p.doc,
		diverged.Node{Name: node, Copies: answer.Copies, SetState: setState}, tails); err != nil {
		return false, fmt.Errorf("the changes that only %s has in %q can't be saved: %w", node, p.bucket, err)
	}
	return saved, nil
}

// Save backs up a node's changes that the bucket's actives lack. It writes them to files, and
// deletes nothing. The node must still have the bucket loaded, but must have no active copies, and
// must not be in doc.Servers. Nothing else may change the bucket meanwhile.
//
// If vbuckets are given, Save backs up only those, but in full. In that case the node may be in
// doc.Servers, as long as it isn't in those vbuckets' chains.
func (r *Repairer) Save(ctx context.Context, doc store.BucketDoc, node string, whole ...uint16) error {
	run := r.begin(doc.Name)
	if err := r.Maps.Check(ctx, doc, nil); err != nil {
		return err
	}
	if err := run.claim(ctx, "saving"); err != nil {
		return err
	}
	_ = run.start(ctx, []string{node})
	run.prepare(ctx, []string{node})
	defer run.release(ctx)
	p := run.poll(ctx, lists.Union(run.doc.Servers, []string{node}))
	if problems := run.result.Problems; len(problems) > 0 {
		return problems[0]
	}
	if len(whole) > 0 {
		return p.saveWhole(ctx, node, whole)
	}
	differs := make([]bool, len(run.doc.Map))
	p.decideEach(ctx, func(vb uint16) *Hold {
		copies, active := p.caseOf(vb).Copies, run.doc.Map[vb].Active()
		verdict := contains(copies[active], copies[node])
		differs[vb] = verdict != yes
		if verdict != unread {
			return nil
		}
		return &Hold{Why: HistoryNeeded, Nodes: []string{active, node}}
	})
	if len(p.silent) > 0 {
		return engineconn.NodesError("query", p.silent)
	}
	var tails []workercmd.Tail
	for vb, chain := range run.doc.Map {
		if !differs[vb] || len(chain.Members()) == 0 {
			// Skip the copy if the active has all its data. Also skip it if the vbucket is lost,
			// because the copy becomes the active if the node returns.
			continue
		}
		copies := p.caseOf(uint16(vb)).Copies
		active := copies[chain.Active()]
		if active.State != mcbp.VBucketActive {
			return fmt.Errorf("vb %d of %q has no active to compare the copy on %s with", vb, doc.Name, node)
		}
		tails = appendTail(tails, uint16(vb), active, copies[node])
	}
	_, err := p.save(ctx, node, tails)
	return err
}

func (p *poll) saveWhole(ctx context.Context, node string, vbs []uint16) error {
	var tails []workercmd.Tail
	for _, vb := range vbs {
		tails = appendTail(tails, vb, Copy{}, p.caseOf(vb).Copies[node])
	}
	for i := range tails {
		tails[i].Whole = true
	}
	_, err := p.save(ctx, node, tails)
	return err
}
