package janitor

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// saver implements [diverged.Saver]. Changes are saved by the node's agent on its machine, or by
// the manager if the node has no agent.
type saver struct{ parts *Parts }

// marks returns a bucket's marks. Each says that a diverged copy's changes are being saved to a
// file, or have been. It keeps the copy from being mistaken for an ordinary replica.
func (s saver) marks(bucket string) record.Record[[]diverged.Mark] {
	return record.At[[]diverged.Mark](s.parts.Store, record.Diverged.Of(bucket))
}

func (s saver) Marks(ctx context.Context, bucket string) ([]diverged.Mark, error) {
	marks, _, err := s.marks(bucket).Read(ctx)
	return marks, err
}

func (s saver) KeepMarks(ctx context.Context, bucket string, marks []diverged.Mark) error {
	defer s.parts.Mirror.Share(ctx)
	return s.marks(bucket).Save(ctx, marks)
}

// send passes a request to a node's agent. If the node has no agent, the manager carries the
// request out itself.
func (s saver) send(ctx context.Context, node string, request workercmd.Save) (saved workercmd.Saved, err error) {
	p := s.parts
	_, hasAgent := p.Members.AgentOf(node)
	sent := enginecmd.Counters(p.Guard.SendFor(nodes.Look), node, request.Bucket, "dcp", func(name string) bool {
		return strings.Contains(name, backup.DivergedConnection) && strings.HasSuffix(name, ":items_sent")
	})
	err = stall.Limit{After: p.Limits.Apply, Total: p.TotalSave}.Run(ctx, sent, func(ctx context.Context) (err error) {
		ctx, done := p.Health.While(ctx, node)
		defer done()
		if hasAgent {
			saved, err = p.Agents.Save(ctx, node, request)
			return err
		}
		endpoint, _ := p.Members.Endpoint(node) // the node has just answered
		saved, err = backup.SaveDiverged(ctx, endpoint, p.DivergedFolder, request)
		return err
	})
	switch {
	case saved.Nowhere && hasAgent:
		err = fmt.Errorf("%w: the agent has no state file, and so no folder to save the changes in", diverged.ErrCannotSave)
	case saved.Nowhere:
		err = fmt.Errorf("%w: Config.DivergedFolder is empty", diverged.ErrCannotSave)
	}
	return saved, err
}

// Save writes the requested changes from a node's copies to files, and records the location of
// those files in the store.
func (s saver) Save(ctx context.Context, node string, request workercmd.Save) error {
	p := s.parts
	saved, err := s.send(ctx, node, request)
	if err != nil || saved.Folder == "" {
		return err
	}
	p.Log.With("part", "janitor", "bucket", request.Bucket).Warn("diverged_changes_saved", "node", node,
		"changes", saved.Changes, "folder", saved.Folder)
	for _, tail := range request.Tails { // an old engine doesn't say that it has skipped documents
		saved.Partial = saved.Partial || (tail.Whole && p.Findings.Known(request.Bucket, tail.VB, nil).IsUnreadable(node))
	}
	return p.Members.RecordSaved(ctx, cluster.SavedChanges{
		Bucket: request.Bucket, Node: node, Changes: saved.Changes, Whole: request.Tails[0].Whole, Partial: saved.Partial,
		Machine: saved.Machine, Folder: saved.Folder, At: time.Now().UTC().Round(0),
	})
}

// Load makes a failed-over node load its copies of the buckets in docs, without admitting clients.
func (j *Janitor) Load(ctx context.Context, node string, docs []store.BucketDoc) error {
	for _, doc := range docs {
		config, err := j.Creator.Config(ctx, doc.Name)
		if err == nil {
			err = j.Creator.CreateOnAll(ctx, []string{node}, config)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// SaveDiverged saves the changes of a bucket that only a failed-over node has. The node must have
// loaded the bucket, and no other operation may change the cluster meanwhile.
//
// If the argument whole lists vbuckets, SaveDiverged only handles those, and saves the node's
// entire copies of them: see [repair.Repairer.Save].
func (j *Janitor) SaveDiverged(ctx context.Context, doc store.BucketDoc, node string, whole ...uint16) error {
	if err := j.Demoter.DemoteWithin(ctx, j.Limits.Query, doc.Name, node, nodes.LostBy(doc, node)); err != nil {
		return &cluster.NodeError{Node: node, Err: err}
	}
	err := j.Save(ctx, doc, node, whole...)
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	if stopped := j.Workers.Stop(stopping, doc.Name, node); err == nil {
		err = stopped
	}
	return err
}
