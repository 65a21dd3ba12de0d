// Package compaction makes KV nodes compact their vbucket files, except where that would slow a
// move down. Engines append every change, and most never compact on their own.
package compaction

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/stall"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/supervisor"
)

const (
	// Interval is the time between two checks of the files.
	Interval = time.Minute
	// compactTimeout is how long a compaction may go without progress. It is long because a
	// compaction may have to wait for the compactions of other buckets.
	compactTimeout = 30 * time.Minute
	// listTimeout is the most time that a node may take to list its files. Stalls are normally
	// detected by watching the node's disk reads, but reads for clients can make a stuck listing
	// look busy.
	listTimeout = 10 * time.Minute
)

// Options configure a [Compactor].
type Options struct {
	Buckets *store.Buckets
	Send    enginecmd.Send
	// Limit is the stall timeout for listing a bucket's files on a node. The node has to open each
	// file, so the listing counts as stalled if the node reads nothing from disk for this long.
	Limit time.Duration
	// Default returns the current defaults for all buckets: whether compaction is disabled here,
	// the percentage of a file that must be unused before it is compacted, and how many files a
	// node compacts at once.
	Default func() (disabled bool, threshold, perNode int)
	// Settings returns a bucket's own settings: whether its compaction is disabled, and the
	// percentage of a file that must be unused before it is compacted. A percentage of 0 means that
	// the default applies.
	Settings func(ctx context.Context, bucket string) (disabled bool, threshold int)
	// TombstoneAge returns how long a bucket keeps tombstones before compactions may purge them. A
	// copy that has been offline for longer may have missed purged deletions, and so has to be
	// rebuilt.
	TombstoneAge func(ctx context.Context, bucket string) (time.Duration, error)
	// EvictsKeys reports whether a node runs a bucket with full eviction.
	EvictsKeys func(node, bucket string) bool
	// FreeDisk returns the free space for the files of a bucket on a node, or nil if it is unknown.
	FreeDisk func(node, bucket string) *uint64
	// Compacted is called when all compactions of a bucket on a node are done.
	Compacted func(Result)
	Log       *slog.Logger
}

// Result is the result for a bucket on a node.
type Result struct {
	Bucket, Node string
	// Files is the number of compacted files, Before and After their total size in bytes. Failed is
	// the number of files that could not be compacted.
	Files, Failed int
	Before, After uint64
}

// Compactor controls the process that makes nodes compact their files.
type Compactor struct {
	Options
	holds    holds
	failures failures
}

// New returns a compactor. It does nothing until its [Compactor.Child] runs.
func New(o Options) *Compactor { return &Compactor{Options: o} }

const processName = "compactor"

// Child describes the process.
func (c *Compactor) Child() supervisor.ChildSpec {
	return supervisor.Worker(processName, func() actors.Process { return newProcess(c) },
		actors.WithName(processName), actors.WithKind(processName))
}

// process carries out the decisions of its [machine].
type process struct {
	actors.Base
	*Compactor
	machine *machine
	purges  purges
	expiry  map[bucketOnNode]expiryMachine
	// done has the results so far of each batch of compactions (each [wave]) that is still running.
	done map[bucketOnNode]*outcome
}

// outcome sums up the compactions that have ended so far in one batch (a [wave]). The field err is
// the error of the first one that has failed.
type outcome struct {
	Result
	err error
}

func newProcess(c *Compactor) *process {
	_, threshold, perNode := c.Default()
	return &process{
		Compactor: c, machine: newMachine(threshold, perNode), expiry: map[bucketOnNode]expiryMachine{}, done: map[bucketOnNode]*outcome{},
	}
}

type (
	due         struct{}
	filesListed struct {
		found  []found
		purges purges
	}
	ended struct {
		file          compactFile
		before, after uint64
		skipped       bool
		err           error
	}
)

// found has the files of a bucket on a node.
type found struct {
	at    bucketOnNode
	files map[uint16]kv.FileSize
	// threshold is the bucket's own threshold, or 0.
	threshold int
	// chains is the bucket's map.
	chains vbmap.Map
}

func (p *process) Init(c *actors.Context) error {
	c.SendAfter(Interval, due{})
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	switch m := msg.(type) {
	case due:
		disabled, threshold, perNode := p.Default()
		p.machine.threshold, p.machine.perNode = threshold, perNode
		if disabled {
			p.failures.retain(nil, threshold)
			c.SendAfter(Interval, due{})
			break
		}
		purges := p.purges
		c.Go(func(ctx context.Context) any { return p.findFiles(ctx, purges) })
	case filesListed:
		p.failures.retain(m.found, p.machine.threshold)
		p.purges, p.machine.free = m.purges, map[bucketOnNode]uint64{}
		for _, f := range m.found {
			if free := p.FreeDisk(f.at.Node, f.at.Bucket); free != nil {
				p.machine.free[f.at] = *free
			}
		}
		for _, f := range m.found {
			p.perform(c, p.machine.handleFilesListed(f.at, f.files, f.threshold, p.chooseForExpiry(f)...))
		}
		maps.DeleteFunc(p.expiry, func(at bucketOnNode, _ expiryMachine) bool { return !p.EvictsKeys(at.Node, at.Bucket) })
		c.SendAfter(Interval, due{})
	case ended:
		p.addResult(m)
		p.perform(c, p.machine.handleCompactionEnd(m.file, m.err != nil))
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

// chooseForExpiry returns the files to compact because they may have expired documents.
func (p *process) chooseForExpiry(f found) []uint16 {
	if !p.EvictsKeys(f.at.Node, f.at.Bucket) || !p.machine.isIdle(f.at) {
		return nil
	}
	var actives []uint16
	for vb, chain := range f.chains {
		if chain.Active() == f.at.Node {
			actives = append(actives, uint16(vb))
		}
	}
	m := p.expiry[f.at]
	chosen := m.choose(f.files, actives, cmp.Or(f.threshold, p.machine.threshold), time.Now())
	p.expiry[f.at] = m
	return chosen
}

func (p *process) addResult(m ended) {
	if !m.skipped {
		p.failures.record(m.file, m.err)
	}
	sum := p.done[m.file.bucketOnNode]
	if sum == nil {
		sum = &outcome{Bucket: m.file.Bucket, Node: m.file.Node}
		p.done[m.file.bucketOnNode] = sum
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
			if p.holds.has(held{node: e.Node}) && p.machine.canWait(e.bucketOnNode) { // until the next check
				c.Send(c.Self(), ended{file: e, skipped: true})
				continue
			}
			purges := p.purges
			c.Go(func(ctx context.Context) any { return p.compact(ctx, e, purges) })
		case noRoom:
			p.addResult(ended{file: e.compactFile, err: ErrNoRoom})
		case waveEnded:
			sum := p.done[e.bucketOnNode]
			delete(p.done, e.bucketOnNode)
			if sum != nil && sum.Files+sum.Failed > 0 {
				p.report(sum)
			}
		}
	}
}

func (p *process) report(sum *outcome) {
	log := p.Log.With("part", processName, "bucket", sum.Bucket, "node", sum.Node)
	if sum.err != nil {
		log.Warn("files_not_compacted", "failed", sum.Failed, "err", sum.err)
	}
	if sum.Files > 0 {
		log.Info("files_compacted", "files", sum.Files, "before", sum.Before, "after", sum.After)
	}
	p.Compacted(sum.Result)
}

// findFiles asks each bucket's servers for the sizes of their vbucket files, which show what needs
// compacting. Servers that don't answer are left out.
func (p *process) findFiles(ctx context.Context, before purges) filesListed {
	docs, err := p.Buckets.List(ctx)
	if err != nil {
		p.Log.With("part", processName).Warn("buckets_not_read", "err", err)
		return filesListed{purges: before}
	}
	all := filesListed{purges: before.after(docs, time.Now())}
	for _, doc := range docs {
		disabled, threshold := p.Settings(ctx, doc.Name)
		if disabled {
			continue
		}
		answers, failed := engineconn.Each(doc.Servers, func(node string) (map[uint16]kv.FileSize, error) {
			return p.listFiles(ctx, bucketOnNode{doc.Name, node})
		})
		if failed != nil {
			p.Log.With("part", processName, "bucket", doc.Name).Debug("files_not_read", "err", failed)
		}
		for node, files := range answers {
			all.found = append(all.found, found{bucketOnNode{doc.Name, node}, files, threshold, doc.Map})
		}
	}
	return all
}

// listFiles asks a node for the sizes of its files, which requires the node to open each file.
func (p *process) listFiles(ctx context.Context, at bucketOnNode) (files map[uint16]kv.FileSize, err error) {
	err = stall.Limit{After: p.Limit}.Run(ctx, p.counters(at, stat.BytesRead), func(ctx context.Context) (err error) {
		files, err = enginecmd.Ask(ctx, p.Send, listTimeout, at.Node, at.Bucket, enginecmd.ReadFiles{})
		return err
	})
	return files, err
}

func (p *process) counters(at bucketOnNode, prefix string) func(context.Context) (string, error) {
	return enginecmd.Counters(p.Send, at.Node, at.Bucket, "", func(name string) bool { return strings.HasPrefix(name, prefix) })
}

// compact makes a node compact one file, unless its vbucket is moving.
func (p *process) compact(ctx context.Context, f compactFile, purges purges) ended {
	e := ended{file: f}
	if disabled, _, _ := p.Default(); disabled { // it may have been disabled since the last check
		e.skipped = true
		return e
	}
	doc, err := p.Buckets.Get(ctx, f.Bucket)
	if err != nil || p.holds.has(held{bucket: f.Bucket, vb: f.VB}) {
		e.skipped, e.err = true, err
		return e
	}
	age, err := p.TombstoneAge(ctx, f.Bucket)
	if err != nil {
		e.skipped, e.err = true, err
		return e
	}
	e.err = stall.Limit{After: compactTimeout}.Run(ctx, p.counters(f.bucketOnNode, stat.CompactionIO), func(ctx context.Context) error {
		result, err := enginecmd.Ask(ctx, p.Send, 0, f.Node, f.Bucket, enginecmd.Compact{
			VB: f.VB, Purge: purges.before(doc, age, time.Now()),
		})
		e.before, e.after = result.Before, result.After
		return err
	})
	if errors.Is(e.err, mcbp.StatusNotMyVBucket) || (e.err != nil && p.holds.has(held{bucket: f.Bucket, vb: f.VB})) {
		e.skipped, e.err = true, nil // a move has deleted the copy
	}
	return e
}
