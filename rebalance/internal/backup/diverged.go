package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// DivergedConnection is the prefix of the name of the DCP connection that [SaveDiverged] opens.
const DivergedConnection = "shearpin:diverged:"

// SaveDiverged saves the changes that a node's copies have and their actives lack. It writes them
// as a single backup, in a new folder inside the given parent folder, and returns once they are on
// disk. If the parent is "", it saves nothing, and the result says that no folder is configured.
//
// If what.Prune lists any copies, it deletes their unreadable documents instead: see
// [pruneAndSave].
func SaveDiverged(ctx context.Context, node kv.Endpoint, parent string, what workercmd.Save) (saved workercmd.Saved, err error) {
	if len(what.Prune) > 0 {
		return pruneAndSave(ctx, node, parent, what)
	}
	if parent == "" || len(what.Tails) == 0 {
		return workercmd.Saved{Nowhere: parent == ""}, nil
	}
	x := &index{ID: rand.Text(), Node: node.Node, Bucket: what.Bucket, UUID: what.UUID, Started: time.Now().UTC()}
	if x.Manifest, err = manifestOfTails(ctx, node, what); err != nil {
		return saved, fmt.Errorf("the collections manifest: %w", err)
	}
	if parent, err = filepath.Abs(parent); err != nil {
		return saved, err
	}
	folder := filepath.Join(parent, x.Started.Format("20060102-150405-")+x.ID[:6])
	if err = saveTails(ctx, node, dirOf(folder, 1), x, what, &saved); err != nil {
		return saved, errors.Join(err, os.RemoveAll(folder))
	}
	if saved.Changes = summaryOf(entry{index: x}).Changes; saved.Changes == 0 {
		return saved, os.RemoveAll(folder)
	}
	saved.Folder = folder
	saved.Machine, _ = os.Hostname() // the host name is only a convenience
	return saved, nil
}

// manifestOfTails returns the collections manifest to save with a node's diverged changes. It asks
// each copy that is being saved for its own manifest, and picks the newest. The node's manifest for
// the whole bucket won't do, because it may lack collections that these copies have.
func manifestOfTails(ctx context.Context, node kv.Endpoint, what workercmd.Save) (newest []byte, err error) {
	client, err := kv.Connect(ctx, node, what.Bucket)
	if err != nil {
		return nil, err
	}
	defer func() { err = cmp.Or(err, client.Close()) }()
	var highest uint64
	for _, tail := range what.Tails {
		m, err := collections.OfCopy(tail.VB, func(group string, each func(key, value string)) error {
			return client.Stats(ctx, group, each)
		})
		if err != nil {
			return nil, fmt.Errorf("vbucket %d: %w", tail.VB, err)
		}
		if m.UID >= highest {
			newest, highest = m.Text(), m.UID
		}
	}
	return newest, nil
}

// saveTails streams the requested ranges of changes from the node's copies, and writes them to dir
// as a complete backup with the given index. It sets saved.Partial if it had to skip unreadable
// documents.
func saveTails(ctx context.Context, node kv.Endpoint, dir string, x *index, what workercmd.Save, saved *workercmd.Saved) error {
	const mostVBuckets = 1 << 16
	if what.VBuckets < 0 || what.VBuckets > mostVBuckets {
		return fmt.Errorf("a bucket can't have %d vbuckets", what.VBuckets)
	}
	for _, tail := range what.Tails {
		if int(tail.VB) >= what.VBuckets {
			return fmt.Errorf("a bucket with %d vbuckets can't have vbucket %d", what.VBuckets, tail.VB)
		}
	}
	x.VBuckets = make([]vbucket, what.VBuckets)
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := saveUnfinished(dir, x); err != nil {
		return err
	}
	r := tailReader{node: &node, open: kv.DCPOpen{Bucket: what.Bucket}}
	defer r.close()
	var w changeWriter
	for _, tail := range what.Tails {
		frames := r.read(ctx, tail)
		if tail.Whole {
			frames = r.salvage(ctx, tail, &saved.Partial)
		}
		start := position{UUID: tail.UUID, Seqno: tail.From}
		end, f, err := w.save(pathOf(dir, int(tail.VB), 0), start, frames, func(int) error { return nil })
		if err != nil {
			return fmt.Errorf("vbucket %d: %w", tail.VB, cmp.Or(context.Cause(ctx), err))
		}
		x.VBuckets[tail.VB] = vbucket{}.withFile(end, f)
	}
	x.Finished = time.Now().UTC()
	return complete(dir, x)
}

// tailReader streams ranges of changes from the copies on one node. Each range is described by a
// [workercmd.Tail]. The reader connects to the node whenever it has to.
type tailReader struct {
	producer
	queries *kv.Client
	node    *kv.Endpoint
	open    kv.DCPOpen
	// cannotFlush is set while reading a copy whose changes the engine is failing to write to disk.
	// The reader then doesn't wait for them to be persisted: see [vbstream.Part].CannotFlush.
	cannotFlush bool
}

func (r *tailReader) connect(ctx context.Context) (err error) {
	if r.conn != nil {
		return nil
	}
	if r.queries, err = kv.Connect(ctx, *r.node, r.open.Bucket); err != nil {
		return err
	}
	r.open.Name, r.open.Role = DivergedConnection+rand.Text(), kv.Producer
	conn, err := kv.OpenDCP(ctx, *r.node, r.open)
	if err != nil {
		r.close()
		return err
	}
	r.producer = producer{conn: conn, reader: vbstream.NewReader(conn), unwatch: context.AfterFunc(ctx, func() { kv.Abort(conn) })}
	return nil
}

func (r *tailReader) close() {
	r.producer.close()
	if r.queries != nil {
		_ = r.queries.Close()
		r.queries = nil
	}
}

// read streams a copy's changes after seqno t.From, up to t.To. Unlike a backup, it doesn't start
// again from seqno 0 if the engine has purged tombstones in that range.
func (r *tailReader) read(ctx context.Context, t workercmd.Tail) iter.Seq2[mcbp.Frame, error] {
	// IsIdle promises that the copy receives no more changes. That is certain except when a whole
	// copy is being saved, which may still be replicating unless t.Open is set.
	part := vbstream.Part{VB: t.VB, UUID: t.UUID, From: t.From, To: t.To, IsIdle: t.Open || !t.Whole, CannotFlush: r.cannotFlush}
	return func(yield func(mcbp.Frame, error) bool) {
		if err := r.connect(ctx); err != nil {
			yield(nil, err)
			return
		}
		for f, err := range r.reader.Copy(ctx, r.queries, part) {
			if !yield(f, err) || err != nil {
				r.close() // more of its frames may arrive
				return
			}
		}
		if !r.reader.Idle() {
			r.close()
		}
	}
}
