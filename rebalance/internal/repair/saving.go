package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Before a diverged copy is deleted, the changes that only it has are saved. A dead copy serves no stream, so it is a replica meanwhile, and
// stays one if the saving is interrupted. But a replica is taken to have nothing but an active's changes: it could be deleted unsaved, or be
// promoted. So the copy is first marked in the store, and a marked copy counts as dead.

// Saver writes diverged changes to files, and keeps the marks.
type Saver interface {
	Marks(ctx context.Context, bucket string) ([]Mark, error)
	KeepMarks(ctx context.Context, bucket string, marks []Mark) error
	// Save returns once the changes are on disk. It fails with [ErrCannotSave] even if there are no tails.
	Save(ctx context.Context, node string, what workercmd.Save) error
}

// ErrCannotSave means that a node's changes can't be saved until its setup changes.
var ErrCannotSave = errors.New("saving is not set up")

// Mark is a diverged copy whose changes are being saved, or have been. It only applies while the copy's high seqno is High.
type Mark struct {
	Node string `json:"node"`
	workercmd.Tail
	High  uint64 `json:"high"`
	Saved bool   `json:"saved,omitempty"`
}

// applyMarks makes marked copies count as dead. If the marks can't be read, that goes for all replicas outside their chains.
func (l *look) applyMarks(ctx context.Context) {
	var strays []copyKey
	for node, answer := range l.answers {
		for vb, is := range answer.Copies {
			if is.State == mcbp.VBucketReplica && int(vb) < len(l.doc.Map) && !l.doc.Map[vb].Contains(node) {
				strays = append(strays, copyKey{vb, node})
			}
		}
	}
	if l.Saver == nil || len(strays) == 0 {
		return
	}
	marks, err := l.marks(ctx)
	if err != nil {
		l.failed(err)
	}
	for _, at := range strays {
		is := l.answers[at.node].Copies[at.vb]
		if mark, marked := marks[at]; err != nil || marked && mark.High == is.HighSeqno {
			is.State = mcbp.VBucketDead
			l.answers[at.node].Copies[at.vb] = is
		}
	}
}

func (r *run) marks(ctx context.Context) (map[copyKey]Mark, error) {
	list, err := r.Saver.Marks(ctx, r.bucket)
	marks := make(map[copyKey]Mark, len(list))
	for _, mark := range list {
		marks[copyKey{mark.VB, mark.Node}] = mark
	}
	return marks, err
}

// setMarks replaces the marks of a node.
func (r *run) setMarks(ctx context.Context, node string, marks []Mark) error {
	all, err := r.Saver.Marks(ctx, r.bucket)
	others := slices.DeleteFunc(slices.Clone(all), func(m Mark) bool { return m.Node == node })
	if err != nil || len(marks) == 0 && len(others) == len(all) {
		return err
	}
	return r.Saver.KeepMarks(ctx, r.bucket, append(others, marks...))
}

// markOf returns the mark for a diverged copy. ok is false if clients could read none of the changes that only the copy has.
func markOf(vb uint16, node string, active, c Copy) (mark Mark, ok bool) {
	tail := workercmd.Tail{VB: vb, UUID: c.UUID, From: fork(active, c), To: c.HighSeqno}
	if c.Visible > 0 {
		tail.To = min(tail.To, c.Visible)
	}
	tail.Open = c.Unfinished || tail.To < c.HighSeqno
	return Mark{Node: node, Tail: tail, High: c.HighSeqno}, tail.To > tail.From
}

// saveDiscarded saves the copies that this look would discard. If it has saved any, the look is out of date.
func (l *look) saveDiscarded(ctx context.Context, discard []string) (saved bool, err error) {
	if l.Saver == nil || len(discard) == 0 {
		return false, nil
	}
	wanted := map[string][]Mark{}
	for vb := range l.doc.Map {
		d := l.decide(ctx, uint16(vb), discard)
		for _, node := range d.Discarded {
			copies := l.caseOf(d.VB).Copies
			if mark, ok := markOf(d.VB, node, copies[d.Chain.Active()], copies[node]); ok {
				wanted[node] = append(wanted[node], mark)
			}
		}
	}
	for _, node := range lists.SortedKeys(wanted) {
		did, err := l.save(ctx, node, wanted[node])
		if errors.Is(err, ErrCannotSave) && !l.mustSave { // an operator has agreed to lose the changes
			l.log("janitor").Warn("diverged_changes_not_saved", "node", node, "err", err)
		} else if err != nil {
			return false, err
		}
		saved = saved || did
	}
	return saved, nil
}

// save saves those of a node's copies that haven't been saved yet, and reports whether there were any.
func (l *look) save(ctx context.Context, node string, wanted []Mark) (saved bool, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("the changes that only %s has in %q can't be saved: %w", node, l.bucket, err)
		}
	}()
	known, err := l.marks(ctx)
	if err != nil {
		return false, err
	}
	what := workercmd.Save{Bucket: l.bucket, UUID: l.doc.UUID, VBuckets: l.doc.VBuckets}
	var tails []workercmd.Tail
	for _, mark := range wanted {
		at := copyKey{mark.VB, node}
		if was := known[at]; !was.Saved || was.UUID != mark.UUID || was.High != mark.High || was.From > mark.From {
			known[at], tails = mark, append(tails, mark.Tail)
		}
	}
	if len(tails) == 0 {
		return false, nil
	}
	record := func() error {
		var marks []Mark
		for vb := range l.doc.Map {
			if mark, ok := known[copyKey{uint16(vb), node}]; ok && mark.High == l.answers[node].Copies[mark.VB].HighSeqno {
				marks = append(marks, mark)
			}
		}
		return l.setMarks(ctx, node, marks)
	}
	if err := l.Saver.Save(ctx, node, what); err != nil {
		return false, err
	}
	if err := record(); err != nil {
		return false, err
	}
	what.Tails = tails
	if err = l.setTails(ctx, node, tails, mcbp.VBucketReplica); err == nil {
		err = l.Saver.Save(ctx, node, what)
	}
	if err == nil {
		for _, tail := range tails {
			mark := known[copyKey{tail.VB, node}]
			mark.Saved = true
			known[copyKey{tail.VB, node}] = mark
		}
		err = record()
	}
	if dead := l.setTails(ctx, node, tails, mcbp.VBucketDead); err == nil { // for managers that don't have the marks
		err = dead
	}
	return err == nil, err
}

// setTails sets the state of some copies on a node, and ends any streams into them.
func (l *look) setTails(ctx context.Context, node string, tails []workercmd.Tail, state mcbp.VBucketState) error {
	command := workercmd.ApplyStates{Token: l.token, Retain: map[uint16]string{}}
	for _, streams := range []map[uint16]string{l.answers[node].Streams, l.answers[node].Wanted} {
		for vb, producer := range streams {
			command.Retain[vb] = producer
		}
	}
	for _, tail := range tails {
		delete(command.Retain, tail.VB)
		command.States = append(command.States, workercmd.CopyState{VB: tail.VB, State: state})
	}
	_, err := l.Workers.Ask(ctx, l.Limits.Apply, l.bucket, node, command)
	return err
}

// dropMarks drops the marks of the nodes whose diverged copies have all been deleted.
func (r *run) dropMarks(ctx context.Context, discard []string) {
	if r.Saver == nil || len(r.result.Problems) > 0 || len(r.result.Held) > 0 {
		return
	}
	for _, node := range lists.Intersect(discard, r.ready) {
		if err := r.setMarks(ctx, node, nil); err != nil {
			r.failed(err)
		}
	}
}

// Save saves the diverged changes of a node that is not one of a bucket's servers, and deletes nothing. The node must have the bucket, without
// active copies. Nothing else may change the bucket meanwhile.
func (r *Repairer) Save(ctx context.Context, doc store.BucketDoc, node string) error {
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
	l := run.look(ctx, lists.Union(run.doc.Servers, []string{node}))
	if problems := run.result.Problems; len(problems) > 0 {
		return PublicError(problems[0])
	}
	var wanted []Mark
	for i, chain := range run.doc.Map {
		vb := uint16(i)
		active, c, diverged := l.compare(ctx, vb, chain.Active(), node)
		switch {
		case len(l.silent) > 0:
			return PublicError(&Failed{Doing: "query", Nodes: l.silent})
		case !diverged:
		case active.State != mcbp.VBucketActive:
			return fmt.Errorf("vb %d of %q has no active to compare the copy on %s with", vb, doc.Name, node)
		default:
			if mark, ok := markOf(vb, node, active, c); ok {
				wanted = append(wanted, mark)
			}
		}
	}
	_, err := l.save(ctx, node, wanted)
	return err
}

// compare returns the copies of a vbucket on two nodes, and whether the second has data that the first lacks.
func (l *look) compare(ctx context.Context, vb uint16, first, second string) (whole, part Copy, diverged bool) {
	for {
		copies := l.caseOf(vb).Copies
		whole, part = copies[first], copies[second]
		is := contains(whole, part)
		if is != unread || !l.readMore(ctx, vb, &Hold{Why: HistoryNeeded, Nodes: []string{first, second}}) {
			return whole, part, is != yes
		}
	}
}
