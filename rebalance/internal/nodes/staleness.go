package nodes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A manager may be started with an outdated copy of its store. If it acted on the old map, it would
// make copies active whose vbuckets are now active elsewhere. Clients would not notice, because
// they keep using their newer map.
//
// So before the manager changes a bucket, it asks the nodes for the map that was last published to
// them, and compares that with the store. Engines lose that map when they restart. If no node has a
// map, the manager instead checks whether the active copies are where the store says.

// Staleness finds out whether the nodes have something newer than the store. Its methods may be
// called from any goroutine.
type Staleness struct {
	members *catalog.Members
	buckets *store.Buckets
	guard   *Guard
	creator *Creator
	eraser  *erase.Eraser
	mirror  *mirror.Service
	send    enginecmd.Send
	limits  *cluster.Limits
	log     *slog.Logger

	// Generation is the store's generation.
	Generation atomic.Uint64

	mu    sync.Mutex
	known map[string]*bucketStaleness

	// ours is the set of [bucketOn] keys that have passed [Staleness.RefuseStrangers]. A key is
	// removed when the connection to its node is lost.
	ours sync.Map
	// opened is the set of [bucketOn] keys for which [Staleness.CopiesLeftOn] created the bucket,
	// but was cancelled before it could clean up. Its next call does the cleanup.
	opened sync.Map
}

// bucketStaleness summarises the nodes' answers about one bucket.
type bucketStaleness struct {
	// answered is the set of nodes that have reported no newer map than the store's. That alone
	// proves nothing, because a node may have no map at all.
	//
	// compared is true once an actual map, or the nodes' vbucket copies, have shown that the store
	// is up to date.
	answered map[string]bool
	compared bool
	hold     error
	// rival is true once there is a sign that another manager is working on this bucket, and so may
	// change its map.
	rival bool
	// warnings counts the signs that the store is outdated: calls of [Staleness.Invalidate], and
	// checks that have found newer state on a node. If the count changes during a check, that check
	// may have judged answers from before the sign.
	warnings int
}

// PublishedOn returns the map of a bucket that a node gives to clients, a zero one if it has none.
func (s *Staleness) PublishedOn(ctx context.Context, node, bucket string) (publish.Published, error) {
	return workercmd.WithTimeout(ctx, IdentifyTimeout, func(ctx context.Context) (publish.Published, error) {
		text, err := enginecmd.Ask(ctx, s.send, s.limits.Query, node, bucket, enginecmd.ReadMap{})
		if errors.Is(err, mcbp.StatusKeyNotFound) || engineconn.WithoutBucket(err) {
			return publish.Published{}, nil
		}
		return publish.Parse(text, bucket), err
	})
}

// CopiesOn returns the copies of a bucket that a node has.
func (s *Staleness) CopiesOn(ctx context.Context, node, bucket string) (map[uint16]kv.VBucketInfo, error) {
	return enginecmd.Ask(ctx, s.send, s.limits.Query, node, bucket, enginecmd.ReadCopies{Items: true})
}

// fact returns the cached result of [Staleness.Check] for a bucket.
//
// Set getsMap if the stored map is about to be sent to the given node, overwriting a map that might
// be newer. Until that node has reported its map, the result then tells the caller to query the
// nodes first.
func (s *Staleness) fact(bucket, node string, getsMap bool) fact {
	s.mu.Lock()
	defer s.mu.Unlock()
	staleness := s.known[bucket]
	err := cmp.Or(s.mirror.BucketDispute(bucket), staleness.problem())
	return fact{err: err, asked: staleness != nil && (!getsMap || staleness.answered[node])}
}

// ask is like [Staleness.Check], but also requires evidence that the store is up to date. Normally
// a node provides it, by having a map that is no newer than the store's. If no node has a map, ask
// returns [ErrNotCompared] until [Staleness.Compare] has checked the stored map against the vbucket
// copies.
func (s *Staleness) ask(ctx context.Context, bucket string) error {
	if _, err := s.buckets.Look(ctx, bucket); err != nil {
		return err
	}
	if err := s.Check(ctx, bucket); err != nil {
		return err
	}
	return s.fact(bucket, "", false).err
}

// ErrNotCompared means that a bucket must not be changed yet, because the store might be outdated.
// The manager normally checks the store against the maps on the nodes, but no node has one. The
// error lasts until the janitor has checked the store against the nodes' vbucket copies.
//
// Even publishing the stored map has to wait, or an outdated map on the nodes would seem to confirm
// the store.
var ErrNotCompared = errors.New("the bucket's nodes have no map, " +
	"and the manager has not yet checked its stored map against the nodes' active vbuckets")

// ErrNobodyAnswered means that a bucket must not be changed yet, because none of its nodes has
// reported which map it has.
var ErrNobodyAnswered = errors.New("none of the bucket's nodes has answered yet, and they may have a newer map")

// Check compares a bucket's stored map with the maps on the nodes. It returns an error if their
// answers, or their silence, suggest that the store is outdated. The caller must then not change
// the bucket. Nodes that have already reported nothing newer aren't queried again.
func (s *Staleness) Check(ctx context.Context, bucket string) error {
	staleness, before := s.snapshot(bucket)
	var ask []string
	for _, node := range settings.NamesOf(s.members.All()) {
		if !staleness.answered[node] && s.guard.Problem(Look, bucket, node) == nil {
			ask = append(ask, node)
		}
	}
	answers, _ := engineconn.OnNodes(ask, "asking for the map", func(node string) (publish.Published, error) {
		if err := s.mirror.Recall(ctx, node); err != nil {
			return publish.Published{}, err
		}
		return s.PublishedOn(ctx, node, bucket)
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := s.mirror.BucketDispute(bucket); err != nil {
		return err
	}
	stored, err := s.readStored(ctx, bucket) // after the answers, so that a map published meanwhile does not look newer
	if err != nil {
		return err
	}
	for node, m := range answers {
		if m.UUID != stored.uuid && (m.Standalone || s.eraser.Check(bucket, node) != nil) {
			answers[node] = publish.Published{} // not ours: the node lost our map in a restart, or never had it
		}
	}
	staleness.judge(stored, ask, answers, before)
	if staleness.hold == nil && stored.restored && staleness.compared {
		if err := s.Confirm(ctx, bucket); err != nil {
			return err
		}
	}
	// Copy the field first, because other goroutines can modify the struct once s.add has stored
	// it.
	hold := staleness.hold
	s.add(bucket, staleness)
	return hold
}

// Confirm records that a bucket from a restored or copied store is up to date. The caller must have
// verified that, or rebuilt the bucket's entry from the nodes. Confirm does nothing unless
// [store.Buckets.Copied] lists the bucket.
func (s *Staleness) Confirm(ctx context.Context, bucket string) error {
	copied, err := s.buckets.Copied(ctx)
	if _, isRestored := copied[bucket]; err != nil || !isRestored {
		return err
	}
	doc, err := s.buckets.Get(ctx, bucket)
	if err == nil && !bytes.Equal(doc.Collections, collections.AfterRestore(doc.Collections)) {
		_, err = s.buckets.Update(ctx, bucket, func(d *store.BucketDoc) error {
			d.Collections = collections.AfterRestore(d.Collections)
			return nil
		})
	}
	if err != nil {
		return err
	}
	return s.buckets.Confirm(ctx, bucket)
}

// snapshot returns a copy of what is known about a bucket, as the starting point for a new check.
// The copy doesn't include the previous verdict, because the new check reaches its own.
//
// If the previous check found a node with newer state than the store, snapshot also returns that
// check's error. It removes that node from the set of those that have answered, so that the node is
// asked again.
func (s *Staleness) snapshot(bucket string) (staleness *bucketStaleness, before *cluster.StoreOlderError) {
	s.mu.Lock()
	defer s.mu.Unlock()
	staleness = &bucketStaleness{answered: map[string]bool{}}
	if known := s.known[bucket]; known != nil {
		staleness.compared, staleness.rival, staleness.warnings = known.compared, known.rival, known.warnings
		maps.Copy(staleness.answered, known.answered)
		if errors.As(known.hold, &before) {
			delete(staleness.answered, before.Node)
		}
	}
	return staleness, before
}

// readStored returns what the store knows about a bucket's map.
func (s *Staleness) readStored(ctx context.Context, bucket string) (stored storedMap, err error) {
	doc, err := s.buckets.Get(ctx, bucket)
	if err != nil {
		return stored, err
	}
	copied, err := s.buckets.Copied(ctx)
	stored = storedMap{bucket: bucket, uuid: doc.UUID, generation: s.Generation.Load()}
	if stored.version, stored.restored = copied[bucket]; !stored.restored {
		stored.version = store.Version{Generation: stored.generation, Revision: doc.Revision}
	}
	return stored, err
}

// add caches the result of a check of a bucket. Other checks may have finished meanwhile, so it
// merges the result with theirs.
//
// If there was a sign of an outdated store during the check, the check's answers may be obsolete,
// and add ignores them. It still keeps a finding that a node has newer state than the store.
func (s *Staleness) add(bucket string, staleness *bucketStaleness) {
	foundNewer := errors.As(staleness.hold, new(*cluster.StoreOlderError))
	s.mu.Lock()
	defer s.mu.Unlock()
	switch known := s.known[bucket]; {
	case known == nil:
		s.known[bucket] = staleness
	case known.warnings == staleness.warnings:
		staleness.compared = staleness.compared || known.compared
		maps.Copy(staleness.answered, known.answered)
		s.known[bucket] = staleness
	case foundNewer:
		known.hold = staleness.hold
	}
	if foundNewer {
		s.known[bucket].warnings++
	}
}

// Trust records that the given nodes have passed [Staleness.Check] for a bucket, without querying
// them. The caller must know that those nodes have nothing newer than the store, and that their
// copies match the stored map.
func (s *Staleness) Trust(bucket string, nodes ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	staleness := &bucketStaleness{answered: map[string]bool{}, compared: true}
	for _, node := range nodes {
		staleness.answered[node] = true
	}
	s.known[bucket] = staleness
}

// problem returns why the bucket must not be changed, as far as is known.
func (s *bucketStaleness) problem() error {
	switch {
	case s == nil:
		return nil
	case s.hold == nil && !s.compared:
		return ErrNotCompared
	default:
		return s.hold
	}
}

// Compare checks a bucket's stored map against the nodes' vbucket copies. It is needed when no node
// has a map to compare with, as after all engines have restarted. The store is outdated if a
// vbucket isn't active where the map says, but on a node that is neither in its chain nor the
// target of a move.
//
// Even if that check isn't needed, Compare verifies that no engines have swapped addresses, which
// can happen in any restart.
func (s *Staleness) Compare(ctx context.Context, doc store.BucketDoc, answers map[string]workercmd.Copies) error {
	if hold := checkSwappedAddresses(doc, s.members.All(), answers); hold != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if staleness := s.known[doc.Name]; staleness != nil {
			staleness.hold = hold
		}
		return hold
	}
	if err := s.fact(doc.Name, "", false).err; !errors.Is(err, ErrNotCompared) {
		return err
	}
	active, err := s.activeElsewhere(ctx, doc)
	if err != nil {
		return err
	}
	for node, answer := range answers {
		active[node] = map[uint16]uint64{}
		for vb, vbCopy := range answer.Copies {
			if vbCopy.State == mcbp.VBucketActive {
				active[node][vb] = vbCopy.HighSeqno
			}
		}
	}
	hold := cmp.Or(strayActive(doc, active), foreignActive(doc, answers))
	if hold == nil {
		if err := s.Confirm(ctx, doc.Name); err != nil {
			return err
		}
		if err := s.creator.followReplicas(ctx, doc); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	staleness := s.known[doc.Name] // it may have been replaced meanwhile
	if staleness == nil {
		return hold // the bucket was deleted
	}
	staleness.hold = cmp.Or(staleness.hold, hold)
	staleness.compared = hold == nil // from now on, only we change the copies
	return staleness.hold
}

// activeElsewhere looks for active copies of a bucket on the members that, according to the store,
// don't serve that bucket. If the store is outdated, those members may have become servers since.
// It skips failed-over members, unless the store was restored from a backup. It returns the copies'
// high seqnos, by node and vbucket.
//
// An engine only reports the files of buckets that it has loaded. So activeElsewhere creates the
// bucket on each member that it asks, and deletes it again if there are no copies.
func (s *Staleness) activeElsewhere(ctx context.Context, doc store.BucketDoc) (map[string]map[uint16]uint64, error) {
	config, err := s.creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	copied, err := s.buckets.Copied(ctx)
	if err != nil {
		return nil, err
	}
	members := s.members.Active()
	if _, isRestored := copied[doc.Name]; isRestored { // a failed-over member may have returned since the backup
		members = s.members.All()
	}
	others := lists.Exclude(settings.NamesOf(members), doc.Servers...)
	active, err := engineconn.OnNodes(others, "looking for copies", func(node string) (map[uint16]uint64, error) {
		copies, err := s.CopiesLeftOn(ctx, node, config)
		found := map[uint16]uint64{}
		for vb, info := range copies {
			if info.State == mcbp.VBucketActive {
				found[vb] = info.HighSeqno
			}
		}
		return found, err
	})
	if err != nil { // don't wait for the node: it may be permanently gone
		s.log.With("part", "janitor", "bucket", doc.Name).Warn("copies_not_compared", "err", err)
	}
	return active, nil
}

// CopiesLeftOn returns the copies of a bucket on a node that isn't one of the bucket's servers. To
// see them, it may have to create the bucket on that node. A bucket that it has created is deleted
// afterwards if there are no copies.
func (s *Staleness) CopiesLeftOn(ctx context.Context, node string, config cluster.BucketConfig) (map[uint16]kv.VBucketInfo, error) {
	at := bucketOn{config.Name, node}
	made, err := workercmd.WithTimeout(ctx, s.limits.Ready, func(ctx context.Context) (bool, error) {
		return s.creator.createOn(ctx, node, config)
	})
	_, opened := s.opened.Load(at)
	made = made || opened
	defer func() {
		if made && ctx.Err() != nil {
			s.opened.Store(at, true)
		} else {
			s.opened.Delete(at)
		}
	}()
	if err != nil {
		return nil, err
	}
	copies, err := s.CopiesOn(ctx, node, config.Name)
	if err == nil && made && len(copies) == 0 {
		s.creator.logLeftover(config.Name, s.creator.deleteEmpty(ctx, config.Name, node))
	}
	return copies, err
}

// RefuseStrangers returns a *[cluster.SeparateBucketsError] if any of the given nodes has a
// different, standalone bucket with the same name as the one in doc. Replicating from such a bucket
// would overwrite the original's replicas. A bucket that has never had a document is accepted.
//
// This happens if a diskless node restarts while there is no manager. The node creates the bucket
// anew with active copies, and clients write to them at once.
func (s *Staleness) RefuseStrangers(ctx context.Context, doc store.BucketDoc, nodes ...string) error {
	if len(doc.Servers) < 2 {
		return nil // there are no replicas to protect
	}
	answers, _ := engineconn.OnNodes(nodes, "asking for the map", func(node string) (publish.Published, error) {
		return s.PublishedOn(ctx, node, doc.Name)
	})
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		if m := answers[node]; !m.Standalone || m.UUID == doc.UUID {
			continue
		}
		if err := s.creator.CreateAgain(ctx, doc.Name, node); err != nil {
			return err
		}
	}
	return nil
}

// refuseStranger calls [Staleness.RefuseStrangers] for a node that is about to get a map, to make
// sure that the node hasn't served a different bucket with the same name. Once a node has passed,
// it isn't checked again until its connection has been lost.
func (s *Staleness) refuseStranger(ctx context.Context, at bucketOn) error {
	if _, known := s.ours.LoadOrStore(at, true); known { // stored before asking, so that losing the connection in the meantime resets it
		return nil
	}
	doc, err := s.buckets.Get(ctx, at.bucket)
	if err == nil { // another manager may have taken over while this one was cut off
		err = s.CheckForRival(ctx, at.bucket, []string{at.node})
	}
	if err == nil {
		err = s.RefuseStrangers(ctx, doc, at.node)
	}
	if err != nil {
		s.handleDisconnect(at)
	}
	return err
}

// forget drops the state of a bucket that has been deleted.
func (s *Staleness) forget(bucket string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.known, bucket)
	for _, set := range []*sync.Map{&s.ours, &s.opened} {
		for at := range set.Range {
			if at.(bucketOn).bucket == bucket {
				set.Delete(at)
			}
		}
	}
}

// Invalidate discards the nodes' cached answers about a bucket, so that the next [Staleness.Check]
// asks all nodes for their maps again. Call it when another manager may have changed the map.
func (s *Staleness) Invalidate(bucket string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.known[bucket]; known != nil {
		known.answered, known.rival = map[string]bool{}, true
		known.warnings++
	}
}

// rivalTimeout is how long [Staleness.CheckForRival] waits for a node. A failover may be waiting.
const rivalTimeout = time.Second

// CheckForRival returns a *[cluster.StoreOlderError] if another manager has given one of the nodes
// a newer map of the bucket than the store's. The bucket is held from then on. Nodes that don't
// answer are skipped. Call it before the bucket's document is written, because a write raises the
// stored revision.
//
// Clusters with agents need no such check, because agents only obey one manager.
func (s *Staleness) CheckForRival(ctx context.Context, bucket string, nodes []string) error {
	if len(s.members.WithAgents()) > 0 {
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, rivalTimeout)
	defer cancel()
	answers, _ := engineconn.Each(nodes, func(node string) (publish.Published, error) { return s.PublishedOn(asking, node, bucket) })
	stored, err := s.readStored(ctx, bucket) // after the answers, so that a map published meanwhile does not look newer
	if err != nil {
		return err
	}
	for _, published := range answers {
		if published.UUID == stored.uuid && published.Version().Newer(stored.version) {
			s.Invalidate(bucket)
			return s.Check(ctx, bucket)
		}
	}
	return nil
}

// handleDisconnect forgets that a node has passed [Staleness.RefuseStrangers], after the connection
// to the node was lost. The engine that next answers at its address may be a different one.
func (s *Staleness) handleDisconnect(at bucketOn) { s.ours.Delete(at) }
