// Package compaction makes KV nodes compact their vbucket files, except while a vbucket moves. Engines append every change, and most never
// compact on their own.
package compaction

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// Interval is the time between two checks of the files.
	Interval = time.Minute
	// fileLimit is the timeout for compacting one file.
	fileLimit = 30 * time.Minute
	// settleLimit is how long a rebalance waits for compactions of the vbuckets that it moves.
	settleLimit = time.Minute
	// deletionsKept is how long nodes keep tombstones. Copies that were offline for longer are rebuilt.
	deletionsKept = 3 * 24 * time.Hour
)

// Options configure a [Compactor].
type Options struct {
	System  *actors.System
	Buckets *store.Buckets
	Send    enginecmd.Send
	// Limit is the timeout for a node's answer.
	Limit time.Duration
	// Default returns the current defaults for all buckets: whether compaction is disabled here, the percentage of a file that must be
	// unused before it is compacted, and how many files a node compacts at once.
	Default func() (disabled bool, threshold, perNode int)
	// Settings returns a bucket's own settings: whether compaction is disabled, and the threshold, 0 for the default.
	Settings func(ctx context.Context, bucket string) (disabled bool, threshold int)
	// FreeDisk returns the free space for the files of a bucket on a node, or nil if it is unknown.
	FreeDisk func(node, bucket string) *uint64
	// Compacted is called when all compactions of a bucket on a node are done.
	Compacted func(Result)
	Log       *slog.Logger
}

// Result is the result for a bucket on a node.
type Result struct {
	Bucket, Node string
	// Files is the number of compacted files, Before and After their total size in bytes. Failed is the number of files that could not be compacted.
	Files, Failed int
	Before, After uint64
}

// Compactor controls the process that makes nodes compact their files.
type Compactor struct{ Options }

// New returns a compactor. It does nothing until its [Compactor.Child] runs.
func New(o Options) *Compactor { return &Compactor{o} }

const processName = "compactor"

// Child describes the process.
func (p *Compactor) Child() supervisor.ChildSpec {
	return supervisor.Worker(processName, func() actors.Process { return newProcess(p) }, actors.WithName(processName), actors.WithKind(processName))
}

// process carries out the decisions of its [machine].
type process struct {
	actors.Base
	*Compactor
	machine *machine
	lastID  int
	settles map[int]actors.From
	// done has the partial results of the running waves.
	done map[place]*outcome
}

// outcome is the result of a wave so far, with the first failure.
type outcome struct {
	Result
	err error
}

func newProcess(p *Compactor) *process {
	_, threshold, perNode := p.Default()
	return &process{Compactor: p, machine: newMachine(threshold, perNode), settles: map[int]actors.From{}, done: map[place]*outcome{}}
}

type (
	due    struct{}
	looked struct{ found []found }
	ended  struct {
		file          compactFile
		before, after uint64
		skipped       bool
		err           error
	}
	// settleCall is answered when none of these vbuckets is being compacted.
	settleCall struct {
		bucket string
		moving map[uint16]bool
	}
)

// found are the files of a bucket on a node, and the vbuckets that move.
type found struct {
	at     place
	files  map[uint16]kv.FileSize
	moving map[uint16]bool
	// threshold is the bucket's own threshold, or 0.
	threshold int
}

func (p *process) Init(c *actors.Context) error {
	c.SendAfter(Interval, due{})
	return nil
}

func (p *process) HandleCall(c *actors.Context, from actors.From, msg any) error {
	m, ok := msg.(settleCall)
	if !ok {
		return p.Base.HandleCall(c, from, msg)
	}
	p.lastID++
	p.settles[p.lastID] = from
	p.perform(c, p.machine.settle(p.lastID, m.bucket, m.moving))
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case due:
		disabled, threshold, perNode := p.Default()
		p.machine.threshold, p.machine.perNode = threshold, perNode
		if disabled {
			c.SendAfter(Interval, due{})
			break
		}
		c.Go(func(ctx context.Context) any { return looked{p.findFiles(ctx)} })
	case looked:
		p.machine.free = map[place]uint64{}
		for _, f := range m.found {
			if free := p.FreeDisk(f.at.Node, f.at.Bucket); free != nil {
				p.machine.free[f.at] = *free
			}
		}
		for _, f := range m.found {
			p.perform(c, p.machine.looked(f.at, f.files, f.moving, f.threshold))
		}
		c.SendAfter(Interval, due{})
	case ended:
		p.account(m)
		p.perform(c, p.machine.ended(m.file, m.err != nil))
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

var errNoRoom = errors.New("the free disk space is less than twice the file's live data")

func (p *process) account(m ended) {
	sum := p.done[m.file.place]
	if sum == nil {
		sum = &outcome{Result: Result{Bucket: m.file.Bucket, Node: m.file.Node}}
		p.done[m.file.place] = sum
	}
	switch {
	case m.skipped:
	case m.err != nil:
		sum.Failed++
		if sum.err == nil {
			sum.err = fmt.Errorf("vb %d: %w", m.file.VB, m.err)
		}
	default:
		sum.Files++
		sum.Before += m.before
		sum.After += m.after
	}
}

func (p *process) perform(c *actors.Context, effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case compactFile:
			c.Go(func(ctx context.Context) any { return p.compact(ctx, e) })
		case noRoom:
			p.account(ended{file: e.compactFile, err: errNoRoom})
		case waveEnded:
			sum := p.done[e.place]
			delete(p.done, e.place)
			if sum != nil && sum.Files+sum.Failed > 0 {
				p.tell(sum)
			}
		case answerSettle:
			p.settles[e.ID].Reply(nil)
			delete(p.settles, e.ID)
		}
	}
}

func (p *process) tell(sum *outcome) {
	log := p.Log.With("part", processName, "bucket", sum.Bucket, "node", sum.Node)
	if sum.err != nil {
		log.Warn("files_not_compacted", "failed", sum.Failed, "err", sum.err)
	}
	if sum.Files > 0 {
		log.Info("files_compacted", "files", sum.Files, "before", sum.Before, "after", sum.After)
	}
	p.Compacted(sum.Result)
}

// findFiles asks all servers of all buckets for their files. Those that don't answer are asked again next time.
func (p *process) findFiles(ctx context.Context) (all []found) {
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		p.Log.With("part", processName).Warn("buckets_not_read", "err", err)
	}
	for _, doc := range docs {
		disabled, threshold := p.Settings(ctx, doc.Name)
		if disabled {
			continue
		}
		answers, failed := engineconn.Each(doc.Servers, func(node string) (map[uint16]kv.FileSize, error) {
			return enginecmd.Ask(ctx, p.Send, p.Limit, node, doc.Name, enginecmd.ReadFiles{})
		})
		if failed != nil {
			p.Log.With("part", processName, "bucket", doc.Name).Debug("files_not_read", "err", failed)
		}
		moving := movingVBuckets(doc)
		for node, files := range answers {
			all = append(all, found{place{doc.Name, node}, files, moving, threshold})
		}
	}
	return all
}

// movingVBuckets returns the vbuckets whose chains will change.
func movingVBuckets(doc store.BucketDoc) map[uint16]bool {
	moving := map[uint16]bool{}
	for vb, chain := range doc.Target {
		if vb >= len(doc.Map) || !doc.Map[vb].Equal(chain) {
			moving[uint16(vb)] = true
		}
	}
	return moving
}

// compact makes a node compact one file, unless its vbucket is about to move.
func (p *process) compact(ctx context.Context, f compactFile) ended {
	e := ended{file: f}
	if disabled, _, _ := p.Default(); disabled { // it may have been disabled since the last check
		e.skipped = true
		return e
	}
	doc, err := p.Buckets.Get(ctx, f.Bucket)
	if err != nil || movingVBuckets(doc)[f.VB] {
		e.skipped, e.err = true, err
		return e
	}
	is, err := enginecmd.Ask(ctx, p.Send, fileLimit, f.Node, f.Bucket, enginecmd.Compact{VB: f.VB, Purge: time.Now().Add(-deletionsKept)})
	e.before, e.after, e.err = is.Before, is.After, err
	return e
}

// Settle waits until no vbucket that will move is being compacted. The document must already have the fast-forward map.
func (p *Compactor) Settle(ctx context.Context, doc store.BucketDoc) {
	ctx, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	_, err := p.System.Whereis(processName).Call(ctx, settleCall{doc.Name, movingVBuckets(doc)})
	if err != nil && !errors.Is(err, context.Canceled) {
		p.Log.With("part", processName, "bucket", doc.Name).Warn("compaction_still_runs", "err", err)
	}
}
