package comparison

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// Clients keep writing during a comparison, so a difference or a read error that is seen once may
// be transient. This file reads the copies several times, and only reports what persists. Package
// verify explains why that is enough.

const (
	// documentRounds is how many times in a row copies must differ, or a copy must be unreadable,
	// before that is reported. Most early differences are writes that are still on their way, so
	// the replica has to catch up with its active before the last comparison.
	documentRounds = 3
	// rereadInterval is the pause before a copy that seems unreadable is read again.
	rereadInterval = 250 * time.Millisecond
	// historyInterval is how often the history of a copy is checked while it is being read.
	historyInterval = time.Second
)

var (
	errTooFast      = errors.New("they change too fast")
	errOtherHistory = errors.New("its copy was flushed, rolled back or replaced meanwhile")
)

// readings holds the state for reading a vbucket's copies several times. The results are only
// comparable if no copy is rolled back or otherwise changes its history in between, so it remembers
// each copy's position to detect that.
type readings struct {
	documentCheck
	vb uint16

	mu        sync.Mutex
	positions map[string]enginecmd.Position
}

// beginReadings prepares to read a vbucket's copies on the given nodes several times. The returned
// context is cancelled if one of those copies changes its history, for example by a rollback. A
// read could otherwise keep waiting for a seqno that the copy no longer has.
func (c documentCheck) beginReadings(ctx context.Context, vb uint16, holders ...string) (_ context.Context, _ *readings, done func()) {
	s := &readings{documentCheck: c, vb: vb, positions: map[string]enginecmd.Position{}}
	ctx, cancel := context.WithCancelCause(ctx)
	watching := task.Group{Cancel: func() { cancel(nil) }}
	watching.Go(func() {
		for timing.Sleep(ctx, historyInterval) {
			if err := s.requireSameHistory(ctx, holders...); errors.Is(err, errOtherHistory) {
				cancel(err)
			}
		}
	})
	return ctx, s, func() {
		cancel(nil)
		watching.Wait()
	}
}

// highSeqno returns the high seqno of a node's copy. It fails if the copy's vbucket UUID has
// changed, or its high seqno has decreased, since the last call.
func (s *readings) highSeqno(ctx context.Context, node string) (uint64, error) {
	s.mu.Lock()
	was, isKnown := s.positions[node] // before the query, so that it is the older answer
	s.mu.Unlock()
	now, err := enginecmd.Ask(ctx, s.Engines, queryTimeout, node, s.bucket, enginecmd.ReadPosition{VB: s.vb})
	if err != nil {
		return 0, err
	}
	if isKnown && (now.UUID != was.UUID || now.High < was.High) {
		return 0, errOtherHistory
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.positions[node] = now
	return now.High, nil
}

func (s *readings) requireSameHistory(ctx context.Context, holders ...string) error {
	for _, node := range holders {
		if _, err := s.highSeqno(ctx, node); err != nil {
			return &cluster.NodeError{Node: node, Err: err}
		}
	}
	return nil
}

// open opens a stream of a copy's documents, up to its current high seqno. onlyKeys is as in
// [engine.Copy].
func (s *readings) open(ctx context.Context, node string, onlyKeys bool) (docs verify.Documents, done func(), err error) {
	if stuck, isStuck := s.stuck.Load(node); isStuck {
		return docs, nil, stuck.(error)
	}
	if docs.End, err = s.highSeqno(ctx, node); err != nil {
		return docs, nil, err
	}
	copies, known := s.Access(node, false)
	if !known {
		return docs, nil, fmt.Errorf("%w %q", cluster.ErrUnknownNode, node)
	}
	of := engine.Copy{Bucket: s.bucket, VB: s.vb, End: docs.End, Values: s.values, OnlyKeys: onlyKeys}
	all, done, err := copies.Documents(ctx, of, s.producers)
	if err != nil {
		s.noteStuck(node, err)
		return docs, nil, err
	}
	docs.All = func(yield func(verify.Document, error) bool) {
		for doc, err := range all {
			if err != nil && s.noteStuck(node, err) {
				err = &cluster.NodeError{Node: node, Err: err}
			}
			if !yield(doc, err) {
				return
			}
		}
	}
	if onlyKeys {
		docs = docs.Keys()
	}
	return docs, done, nil
}

// noteStuck reports whether an error from reading a copy is a timeout caused by the node's disk. If
// the disk is merely slow and a retry is possible, noteStuck requests one. Otherwise it marks the
// node as stuck, so that its other copies are skipped.
func (c documentCheck) noteStuck(node string, err error) (isStuck bool) {
	if c.metSlowDisk != nil && errors.Is(err, vbstream.ErrNotPersisted) && c.Health.IsPersisting(node) {
		c.metSlowDisk.Store(true)
		return true
	}
	if isStuck = errors.Is(err, vbstream.ErrNotPersisted) || errors.Is(err, vbstream.ErrStalled); isStuck {
		c.stuck.Store(node, err)
	}
	return isStuck
}

// skipDropped makes the given streams leave out the documents of collections that the node's copy
// no longer has.
func (s *readings) skipDropped(ctx context.Context, node string, streams ...*verify.Documents) error {
	stats, err := nodes.StatsOn(ctx, s.Engines, queryTimeout, node, s.bucket, fmt.Sprint("collections-details ", s.vb))
	if err != nil {
		return err
	}
	collections, err := verify.ParseCollections(s.vb, stats)
	if err != nil {
		return err
	}
	for _, docs := range streams {
		*docs = docs.In(collections)
	}
	return nil
}

// compare compares two copies, several times if they differ, and returns the differences that
// remain.
func (c documentCheck) compare(ctx context.Context, r verify.Replica) (verify.Result, error) {
	ctx, s, done := c.beginReadings(ctx, r.VB, r.Active, r.Node)
	defer done()
	result, err := s.compareOnce(ctx, r, nil)
	for round := 1; round < documentRounds && err == nil && result.Differing > 0; round++ {
		if !timing.Sleep(ctx, minPollInterval) { // gives writes that are in progress time to arrive
			break
		}
		if round == documentRounds-1 {
			if err = c.requireCaughtUp(ctx, r.VB, r.Active, r.Node); err != nil {
				break
			}
		}
		result, err = s.compareOnce(ctx, r, &result)
	}
	switch err = cmp.Or(context.Cause(ctx), err); {
	case err != nil:
		return result, err
	case result.Differing > 0:
		return result, s.requireSameHistory(ctx, r.Active, r.Node)
	case result.Truncated:
		return result, errTooFast
	}
	return result, nil
}

// compareKeys is like compare, but only reads the keys. So it also sees the documents whose values
// an engine can't read.
func (c documentCheck) compareKeys(ctx context.Context, r verify.Replica) (verify.Result, error) {
	c.onlyKeys = true
	return c.compare(ctx, r)
}

// compareAll is like compare, but catches one more case: an engine skips unreadable documents in
// one copy, and the other copy lacks those documents altogether. The two streams of documents are
// equal in that case, so compareAll also compares the copies' keys.
func (c documentCheck) compareAll(ctx context.Context, r verify.Replica) (verify.Result, error) {
	result, err := c.compare(ctx, r)
	maySkip := c.skipsUnreadable(r.Active) || c.skipsUnreadable(r.Node)
	if err != nil || result.Differing > 0 || !maySkip {
		return result, err
	}
	if config, err := c.BucketConfig(ctx, c.bucket); err != nil || config.Kind == cluster.Ephemeral {
		return result, err
	}
	keys, err := c.compareKeys(ctx, r)
	keys.Read = result.Read
	return keys, err
}

// requireCaughtUp waits until the copies on the given nodes have everything that their active has
// now. It fails if one of those copies has stalled, or has left the chain.
func (c documentCheck) requireCaughtUp(ctx context.Context, vb uint16, holders ...string) error {
	verdicts, _, err := c.awaitCatchUp(ctx, c.bucket, []uint16{vb})
	for _, node := range holders {
		hasCaughtUp := func(v verify.Verdict) bool { return v.Why == verify.Equal && (v.Node == node || v.Active == node) }
		if err == nil && !slices.ContainsFunc(verdicts, hasCaughtUp) {
			err = errors.New("the replica has stopped following its active")
		}
	}
	return err
}

func (s *readings) compareOnce(ctx context.Context, r verify.Replica, earlier *verify.Result) (result verify.Result, err error) {
	doc, err := s.Buckets.Get(ctx, s.bucket)
	if err != nil {
		return result, err
	}
	limits, err := s.MaxTTLs(ctx, doc) // they may have changed since the last round
	if err != nil {
		return result, err
	}
	active, closeActive, err := s.open(ctx, r.Active, s.onlyKeys)
	if err != nil {
		return result, &cluster.NodeError{Node: r.Active, Err: err}
	}
	defer closeActive()
	replica, closeReplica, err := s.open(ctx, r.Node, s.onlyKeys)
	if err != nil {
		return result, &cluster.NodeError{Node: r.Node, Err: err}
	}
	defer closeReplica()
	if earlier != nil {
		if err := s.skipDropped(ctx, r.Active, &active, &replica); err != nil {
			return result, &cluster.NodeError{Node: r.Active, Err: err}
		}
	}
	return verify.Compare(active, replica, verify.Expiries{Now: time.Now(), Skew: s.skew, Limits: limits}, earlier)
}

// isReadable reports whether a node can read all documents of a copy. An error means that the
// answer is unknown.
func (c documentCheck) isReadable(ctx context.Context, node string, vb uint16) (bool, error) {
	ctx, s, done := c.beginReadings(ctx, vb, node)
	defer done()
	var skipped *verify.Result
	for failures, skips := 0, 0; max(failures, skips) < documentRounds; {
		if failures+skips > 0 && !timing.Sleep(ctx, rereadInterval) {
			return false, context.Cause(ctx)
		}
		switch result, err := s.readOnce(ctx, node, skipped); {
		case vbstream.IsUnreadable(err):
			failures++
		case err != nil:
			return false, cmp.Or(context.Cause(ctx), err)
		case result.Differing > 0:
			skips++
			skipped = &result
		case result.Truncated:
			return false, errTooFast
		default:
			return true, nil
		}
	}
	return false, s.requireSameHistory(ctx, node)
}

// readOnce reads all documents of a copy. Some engines silently skip the documents that they can't
// read. To detect that, readOnce also streams the copy's keys, and returns the documents that have
// a key but weren't sent. See [verify.CheckKeys] for the use of an earlier result.
func (s *readings) readOnce(ctx context.Context, node string, earlier *verify.Result) (skipped verify.Result, err error) {
	config, err := s.BucketConfig(ctx, s.bucket)
	if err != nil {
		return skipped, err
	}
	docs, closeDocs, err := s.open(ctx, node, false)
	if err != nil {
		return skipped, err
	}
	defer closeDocs()
	// Some engine versions skip unreadable documents in silence, and the node's version may be
	// unknown. So a copy that was found unreadable is always checked for skipped documents.
	maySkip := s.skipsUnreadable(node) || s.Findings.Known(s.bucket, s.vb, nil).IsUnreadable(node)
	if !maySkip || config.Kind == cluster.Ephemeral {
		for _, err := range docs.All {
			if err != nil {
				return skipped, err
			}
		}
		return skipped, nil
	}
	keys, closeKeys, err := s.open(ctx, node, true)
	if err != nil {
		return skipped, err
	}
	defer closeKeys()
	if earlier != nil {
		if err := s.skipDropped(ctx, node, &keys); err != nil {
			return skipped, err
		}
	}
	return verify.CheckKeys(docs, keys, earlier)
}

func (c documentCheck) skipsUnreadable(node string) bool {
	return vbstream.SkipsUnreadable(c.Health.Node(node).Version)
}
