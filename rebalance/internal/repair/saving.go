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

// saveDiscarded backs up the data that the given decisions would destroy, and must be called before
// they are carried out. For each copy that is to be deleted, it saves to files the changes that the
// active lacks.
//
// If it returns true, the decisions are outdated. The caller must then poll and decide again before
// it changes anything. That happens in two cases:
//   - The states of copies have changed, because a dead copy can only be read after it has been
//     made a replica.
//   - A copy couldn't be saved, and must now be kept.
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
		case errors.Is(err, diverged.ErrCannotSave) && (!agreed || !p.options.MustSave): // the report lists the changes all the same
			p.log("janitor").Warn("diverged_changes_not_saved", "node", node, "err", err)
		case err != nil && agreed:
			return false, err
		case err != nil:
			// It was the repair itself, and not the caller, that chose to discard these copies:
			// they are restarted actives that have diverged. Since they can't be saved, have the
			// next round leave their vbuckets unchanged. Don't abort the run, because the clients
			// of the node's other vbuckets are waiting for it.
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

// Save saves to files the changes that a node has, but that the bucket's actives lack. It deletes
// nothing. The node must have loaded the bucket, but must not be one of its servers, and must have
// no active copies. Nothing else may change the bucket meanwhile.
//
// If vbuckets are given, Save instead saves the node's entire copies of those vbuckets, and ignores
// all others. The node may then be one of the bucket's servers, as long as it isn't in those
// vbuckets' chains.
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
	isHandedOver := slices.Contains(run.handedOver(), node)
	for vb, chain := range run.doc.Map {
		if !differs[vb] || (isHandedOver && len(chain.Members()) == 0) {
			// There is nothing to save if the active has all the data of the node's copy. Nor is
			// there if the chain is empty and the node is returning from a planned stop, because
			// its copy is then going to become the active.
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
