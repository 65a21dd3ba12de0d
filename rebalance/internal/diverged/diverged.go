// Package diverged saves the changes that only one copy of a vbucket has, before that
// copy is deleted.
//
// Such a copy is in the dead state, and an engine doesn't stream a dead copy. So the copy is made a
// replica while it is read. If the save is interrupted, it stays a replica, which is dangerous: the
// manager assumes that a replica only has changes from an active, so it might delete the copy
// without saving it, or promote it. To prevent that, the copy is first marked in the store, and the
// manager treats a marked copy as dead.
package diverged

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Saver writes to files the changes that only one copy of a vbucket has. It also keeps a [Mark] in
// the store for each copy whose changes it saves.
type Saver interface {
	Marks(ctx context.Context, bucket string) ([]Mark, error)
	KeepMarks(ctx context.Context, bucket string, marks []Mark) error
	// Save writes the requested changes of a node's copies to disk, and waits until they are there.
	// If saving isn't set up, it returns [ErrCannotSave], even for an empty request.
	Save(ctx context.Context, node string, what workercmd.Save) error
}

// ErrCannotSave means that a node's diverged copies can't be saved until an operator steps in, for
// example by configuring a folder for them.
var ErrCannotSave = errors.New("saving diverged changes is not set up")

// Mark is a note in the store that a copy is diverged, and that its changes are being saved or have
// been saved. High is the copy's high seqno at that time. If the copy's high seqno changes, the
// mark no longer applies.
type Mark struct {
	Node string `json:"node"`
	workercmd.Tail
	High  uint64 `json:"high"`
	Saved bool   `json:"saved,omitempty"`
}

// CountAsDead edits the nodes' reports of their copies, so that a diverged copy isn't mistaken for
// an ordinary replica.
//
// A dead copy can't be streamed, so a diverged copy is made a replica while its changes are saved.
// If the save is interrupted, it stays a replica. CountAsDead recognises such a copy by its [Mark]
// in the store, and reports it as dead. If the marks can't be read, it plays safe, and reports as
// dead every replica that isn't in its vbucket's chain.
func CountAsDead(ctx context.Context, s Saver, doc store.BucketDoc, answers map[string]workercmd.Copies) (err error) {
	var marks []Mark
	read := false
	for node, answer := range answers {
		answer.Copies = maps.Clone(answer.Copies)
		answers[node] = answer
		for vb, vbCopy := range answer.Copies {
			if vbCopy.State != mcbp.VBucketReplica || int(vb) >= len(doc.Map) || doc.Map[vb].Contains(node) {
				continue
			}
			if !read {
				marks, err = s.Marks(ctx, doc.Name)
				read = true
			}
			if err != nil ||
				slices.ContainsFunc(marks, func(m Mark) bool { return m.VB == vb && m.Node == node && m.High == vbCopy.HighSeqno }) {
				vbCopy.State = mcbp.VBucketDead
				answer.Copies[vb] = vbCopy
			}
		}
	}
	return err
}

// Node is a node whose copies of some vbuckets have changes that no other copy has.
type Node struct {
	Name   string
	Copies map[uint16]workercmd.Copy
	// SetState changes the state of the copies in tails, and ends any streams into them.
	SetState func(ctx context.Context, tails []workercmd.Tail, state mcbp.VBucketState) error
}

// Save saves the diverged changes of a node's copies. Each element of the argument tails describes
// the changes that one copy has and its active lacks. Save skips the changes that have been saved
// before, and reports whether any were left to save. If it returns no error, all of the changes are
// on disk.
func Save(ctx context.Context, s Saver, doc store.BucketDoc, node Node, tails []workercmd.Tail) (saved bool, err error) {
	all, err := s.Marks(ctx, doc.Name)
	if err != nil {
		return false, err
	}
	own := map[uint16]Mark{}
	for _, mark := range all {
		if mark.Node == node.Name && mark.High == node.Copies[mark.VB].HighSeqno {
			own[mark.VB] = mark
		}
	}
	tails = slices.DeleteFunc(slices.Clone(tails), func(t workercmd.Tail) bool {
		return own[t.VB].Saved && own[t.VB].UUID == t.UUID && own[t.VB].From <= t.From
	})
	if len(tails) == 0 {
		return false, nil
	}
	mark := func(saved bool) error {
		for _, t := range tails {
			own[t.VB] = Mark{Node: node.Name, Tail: t, High: node.Copies[t.VB].HighSeqno, Saved: saved}
		}
		return s.KeepMarks(ctx, doc.Name,
			append(except(all, node.Name), slices.SortedFunc(maps.Values(own), func(a, b Mark) int { return int(a.VB) - int(b.VB) })...))
	}
	what := workercmd.Save{Bucket: doc.Name, UUID: doc.UUID, VBuckets: doc.VBuckets}
	if err := s.Save(ctx, node.Name, what); err != nil { // a call without tails only checks that saving is set up
		return false, err
	}
	if err := mark(false); err != nil {
		return false, err
	}
	what.Tails = tails
	if err = node.SetState(ctx, tails, mcbp.VBucketReplica); err == nil {
		err = s.Save(ctx, node.Name, what)
	}
	if err == nil {
		err = mark(true)
	}
	if dead := node.SetState(ctx, tails, mcbp.VBucketDead); err == nil { // for managers that don't read the marks
		err = dead
	}
	return err == nil, err
}

// Unmark deletes each [Mark] that the store has for the given nodes in a bucket. Call it once all
// diverged copies on those nodes have been deleted.
func Unmark(ctx context.Context, s Saver, bucket string, nodes []string) error {
	all, err := s.Marks(ctx, bucket)
	if others := except(all, nodes...); err == nil && len(others) < len(all) {
		return s.KeepMarks(ctx, bucket, others)
	}
	return err
}

func except(marks []Mark, nodes ...string) []Mark {
	return slices.DeleteFunc(slices.Clone(marks), func(m Mark) bool { return slices.Contains(nodes, m.Node) })
}
