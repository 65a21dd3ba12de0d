package progress

import (
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// moveProgress is the progress of one move.
type moveProgress struct {
	plan move.Plan
	// started and ended are zero until the move has started and ended. advanced is when it last
	// made progress.
	started, advanced, ended time.Time
	// err is why the move ended without being done.
	err error
	// steps are the steps so far. The last one has no duration until it is over.
	steps   []cluster.StepTime
	waiting string
	copies  []copyProgress
	// behind has the seqnos of the copy that is furthest behind.
	behind workercmd.Seqnos
	// furthest is the completed fraction of the move, from 0 to 1. It never decreases.
	furthest float64
}

// copyProgress is how much of the vbucket a new copy has.
type copyProgress struct {
	node  string
	items itemCount
	// least is the smallest backlog, in documents, that the DCP producer has reported for this
	// copy. It is only valid if heard is true, which it is from the producer's first report on.
	least uint64
	heard bool
	// by, fileBytes and noFiles are as in [cluster.CopyReport].
	by        cluster.CopyMethod
	fileBytes uint64
	noFiles   string
}

func newMoveProgress(plan move.Plan) *moveProgress {
	p := &moveProgress{plan: plan}
	for _, node := range plan.Build {
		c := copyProgress{node: node, items: itemCount{copies: 1}, noFiles: plan.NoFiles[node]}
		if !slices.Contains(plan.Files, node) && !plan.Old.Contains(node) {
			c.by = cluster.CopyDCP
		}
		p.copies = append(p.copies, c)
	}
	return p
}

func (p *moveProgress) over() bool { return !p.ended.IsZero() }

// step returns the current step, or "" before the first.
func (p *moveProgress) step() cluster.Step {
	if len(p.steps) == 0 {
		return ""
	}
	return p.steps[len(p.steps)-1].Step
}

// enter begins a step.
func (p *moveProgress) enter(step cluster.Step, now time.Time) {
	p.endStep(now)
	p.steps = append(p.steps, cluster.StepTime{Step: step, Started: now})
	p.advanced = now
	if p.isBackfilled() {
		p.fill()
	}
}

func (p *moveProgress) endStep(now time.Time) {
	if len(p.steps) > 0 {
		last := &p.steps[len(p.steps)-1]
		last.Took = Took(last.Started, now)
	}
}

func (p *moveProgress) end(err error, now time.Time) {
	p.endStep(now)
	p.ended, p.err = now, err
	if err == nil {
		p.fill()
	}
}

// isBackfilled reports whether the backfill is over.
func (p *moveProgress) isBackfilled() bool {
	switch p.step() {
	case "", cluster.StepFiles, cluster.StepReplica, cluster.StepStream, cluster.StepBackfill:
		return false
	}
	return true
}

// fill records that the copies have all documents.
func (p *moveProgress) fill() {
	for i := range p.copies {
		p.copies[i].items.done = p.copies[i].items.total
	}
}

func (p *moveProgress) copy(node string) *copyProgress {
	i := slices.IndexFunc(p.copies, func(c copyProgress) bool { return c.node == node })
	if i < 0 {
		return nil
	}
	return &p.copies[i]
}

// setTotal sets the total number of documents that the node's new copy has to receive, as counted
// when the moves were planned. If the DCP producer has already reported a larger backlog, the total
// stays at that number.
func (p *moveProgress) setTotal(node string, items uint64) {
	c := p.copy(node)
	if c == nil {
		return
	}
	left := c.items.total - c.items.done
	c.items.total, c.items.counted = max(c.items.total, items), 1
	switch {
	case p.isBackfilled() || (p.over() && p.err == nil):
		c.items.done = c.items.total
	case left > 0:
		c.items.done = max(c.items.done, c.items.total-left)
	}
}

// setMissing records how many documents the DCP producer still has to send to the node's new copy.
// It reports whether this backlog has reached a new low, which counts as progress. Client writes
// can make the backlog grow, but the number of documents shown as done never goes down.
func (p *moveProgress) setMissing(node string, left uint64) (advanced bool) {
	c := p.copy(node)
	if c == nil || p.isBackfilled() {
		return false
	}
	c.items.total, c.items.counted = max(c.items.total, left), 1
	c.items.done = max(c.items.done, c.items.total-left)
	advanced = c.heard && left < c.least
	if !c.heard || advanced {
		c.least, c.heard = left, true
	}
	return advanced
}

// fraction returns the completed fraction of the move, from 0 to 1. The backfill counts as 80%. A
// backfill in progress counts as 0 if its total number of documents is unknown.
func (p *moveProgress) fraction() float64 {
	const backfill = 0.8
	if p.isBackfilled() {
		return backfill
	}
	if items := p.items().amount(); items.Known == cluster.Counted && items.Total > 0 {
		return backfill * float64(items.Done) / float64(items.Total)
	}
	return 0
}

// items returns the sum of the document counts of all new copies.
func (p *moveProgress) items() (all itemCount) {
	for _, c := range p.copies {
		all = all.plus(c.items)
	}
	return all
}

func (p *moveProgress) status(bucket string) cluster.MoveStatus {
	s := cluster.MoveStatus{
		Bucket: bucket, VB: p.plan.VB, From: p.plan.From, To: p.plan.Destination(), Step: p.step(), Since: p.started,
		WaitingFor: p.waiting, Started: p.started, Advanced: p.advanced, Items: p.items().amount(),
	}
	if len(p.steps) > 0 {
		s.Since = p.steps[len(p.steps)-1].Started
	}
	return s
}

// report returns the report on the move. cause is why the rebalance failed, if it did.
func (p *moveProgress) report(cause error, now time.Time) cluster.VBucketReport {
	if !p.over() {
		p.endStep(now)
	}
	v := cluster.VBucketReport{
		VB: p.plan.VB, Outcome: p.outcome(cause), Before: p.plan.Old, After: p.plan.New,
		Started: p.started, Ended: p.ended, Took: Took(p.started, p.ended),
		Steps: append([]cluster.StepTime{}, p.steps...), // never null in JSON
		Cause: cluster.Causes(p.err),
	}
	if p.err == nil && v.Outcome == cluster.MoveFailed {
		v.Cause = cluster.Causes(cause)
	}
	for _, c := range p.copies {
		v.Copies = append(v.Copies, cluster.CopyReport{
			Node: c.node, Items: c.items.amount(), By: c.by, Bytes: c.fileBytes, NoFiles: c.noFiles,
		})
	}
	return v
}

func (p *moveProgress) outcome(cause error) cluster.MoveOutcome {
	var failed *cluster.MoveError
	switch {
	case p.over() && p.err == nil:
		return cluster.MoveDone
	case errors.As(cause, &failed) && failed.VB == p.plan.VB:
		return cluster.MoveFailed
	case !p.over():
		return cluster.MoveUnfinished
	}
	return OutcomeOf(p.err)
}

// itemCount counts the documents for new copies.
type itemCount struct {
	total, done uint64
	// copies is the number of copies. counted is the number of copies whose documents
	// have been counted.
	copies, counted int
}

func (c itemCount) plus(o itemCount) itemCount {
	return itemCount{c.total + o.total, c.done + o.done, c.copies + o.copies, c.counted + o.counted}
}

func (c itemCount) minus(o itemCount) itemCount {
	return itemCount{c.total - o.total, c.done - o.done, c.copies - o.copies, c.counted - o.counted}
}

func (c itemCount) amount() cluster.Amount {
	switch c.counted {
	case 0:
		return cluster.Amount{Known: cluster.Uncounted}
	case c.copies:
		return cluster.Amount{Done: c.done, Total: c.total, Known: cluster.Counted}
	}
	return cluster.Amount{Done: c.done, Total: c.total, Known: cluster.PartlyCounted}
}

// CopyNeed says how many documents must be transferred to build a vbucket's new copy on a node.
type CopyNeed struct {
	VB    uint16
	Node  string
	Items uint64
}

// CopyNeeds returns how many documents each new copy in the plans lacks, given the nodes' answers.
// It leaves out a copy unless both its own node and the node of the vbucket's active have answered.
//
// If the node already has an old copy, all documents in that copy are assumed to be in the active
// too, so only the difference between the two counts is needed.
func CopyNeeds(plans []move.Plan, answers map[string]workercmd.Copies) []CopyNeed {
	var needs []CopyNeed
	for _, plan := range plans {
		active, has := answers[plan.From].Copies[plan.VB]
		if !has {
			continue
		}
		for _, node := range plan.Build {
			if answer, answered := answers[node]; answered {
				items := answer.Copies[plan.VB].Items
				needs = append(needs, CopyNeed{VB: plan.VB, Node: node, Items: active.Items - min(items, active.Items)})
			}
		}
	}
	return needs
}

// PlannedNeeds is like [CopyNeeds], but takes the document counts from the plans instead of from
// the nodes' answers. It assumes that no node has an old copy to resume from, so each new copy
// needs all documents of its vbucket. known is false if a plan lacks its document count.
func PlannedNeeds(plans []move.Plan) (needs []CopyNeed, known bool) {
	for _, plan := range plans {
		for _, node := range plan.Build {
			need := CopyNeed{VB: plan.VB, Node: node}
			if !plan.Old.Contains(node) {
				if plan.Items == nil {
					return nil, false
				}
				need.Items = *plan.Items
			}
			needs = append(needs, need)
		}
	}
	return needs, true
}
