package nodes

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/erase"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// A manager may be started with an outdated copy of its store. With the old map it would create second active copies, and clients would not
// notice, because they have a newer map. So before it changes a bucket, it asks the nodes for their last published map. Engines lose it in
// a restart. If no node has a map, the active copies show where the vbuckets are.

// StoreAge finds out whether the nodes have something newer than the store. Its methods may be called from any goroutine.
type StoreAge struct {
	members *catalog.Members
	buckets *store.Buckets
	guard   *Guard
	creator *Creator
	eraser  *erase.Eraser
	send    enginecmd.Send
	limits  *cluster.Limits
	log     *slog.Logger

	// Generation is the store's generation.
	Generation atomic.Uint64

	mu    sync.Mutex
	known map[string]*bucketAge

	// ours has a bucketOn for each node that was checked for another bucket with the same name, and has stayed connected since.
	ours sync.Map
	// opened has a bucketOn for each bucket that was created only to inspect its copies, if that inspection was interrupted.
	opened sync.Map
}

// bucketAge summarises the nodes' answers about one bucket.
type bucketAge struct {
	// answered has the nodes that have reported nothing newer than the store. compared means that one of them has a map, or that the copies match the store.
	answered map[string]bool
	compared bool
	hold     error
	// rival means that another manager replicates the bucket, and may change its map.
	rival bool
}

// PublishedOn returns the map of a bucket that a node gives to clients, a zero one if it has none.
func (a *StoreAge) PublishedOn(ctx context.Context, node, bucket string) (publish.Published, error) {
	return workercmd.WithTimeout(ctx, IdentifyTimeout, func(ctx context.Context) (publish.Published, error) {
		text, err := enginecmd.Ask(ctx, a.send, a.limits.Query, node, bucket, enginecmd.ReadMap{})
		if errors.Is(err, mcbp.StatusKeyNotFound) || engineconn.WithoutBucket(err) {
			return publish.Published{}, nil
		}
		return publish.Parse(text, bucket), err
	})
}

// CopiesOn returns the copies of a bucket that a node has.
func (a *StoreAge) CopiesOn(ctx context.Context, node, bucket string) (map[uint16]kv.VBucketInfo, error) {
	return enginecmd.Ask(ctx, a.send, a.limits.Query, node, bucket, enginecmd.ReadCopies{Items: true})
}

// fact returns why a bucket must not be changed, as far as is known. Before a node gets our map, it must have reported its own.
func (a *StoreAge) fact(bucket, node string, getsMap bool) fact {
	a.mu.Lock()
	defer a.mu.Unlock()
	age := a.known[bucket]
	return fact{err: age.problem(), asked: age != nil && (!getsMap || age.answered[node])}
}

// ask is [StoreAge.Check], but also fails if the copies have not been compared yet.
func (a *StoreAge) ask(ctx context.Context, bucket string) error {
	if err := a.Check(ctx, bucket); err != nil {
		return err
	}
	return a.fact(bucket, "", false).err
}

// ErrNotCompared holds a bucket until the janitor has compared the copies, because no node has a map. If an outdated map were published
// before that, it would count as the newest.
var ErrNotCompared = errors.New("the bucket's nodes have no map, and the manager has not yet checked its stored map against the nodes' active vbuckets")

// ErrNobodyAnswered holds a bucket until one of its nodes has reported which map it has.
var ErrNobodyAnswered = errors.New("none of the bucket's nodes has answered yet, and they may have a newer map")

// Check asks the nodes that have not answered yet which map they have, and returns why the bucket must not be changed.
func (a *StoreAge) Check(ctx context.Context, bucket string) error {
	age, before := a.snapshot(bucket)
	var ask []string
	for _, node := range settings.NamesOf(a.members.All()) {
		if !age.answered[node] && a.guard.Problem(Look, bucket, node) == nil {
			ask = append(ask, node)
		}
	}
	answers, _ := engineconn.OnNodes(ask, "asking for the map", func(node string) (publish.Published, error) { return a.PublishedOn(ctx, node, bucket) })
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	is, err := a.stored(ctx, bucket) // after the answers, so that a map published meanwhile does not look newer
	if err != nil {
		return err
	}
	for node, m := range answers {
		if m.UUID != is.uuid && (m.Standalone || a.eraser.Check(bucket, node) != nil) {
			answers[node] = publish.Published{} // not ours: the node lost our map in a restart, or never had it
		}
	}
	age.judge(is, ask, answers, before)
	if age.hold == nil && is.restored && age.compared {
		if err := a.buckets.Confirm(ctx, bucket); err != nil {
			return err
		}
	}
	hold := age.hold // read before add, after which other goroutines may change age
	a.add(bucket, age)
	return hold
}

// snapshot returns a copy of what is known about a bucket, without the last verdict. If that verdict was that a node has newer state, it is returned in
// before, and that node must be asked again.
func (a *StoreAge) snapshot(bucket string) (age *bucketAge, before *cluster.StoreOlderError) {
	a.mu.Lock()
	defer a.mu.Unlock()
	age = &bucketAge{answered: map[string]bool{}}
	if known := a.known[bucket]; known != nil {
		age.compared, age.rival = known.compared, known.rival
		maps.Copy(age.answered, known.answered)
		if errors.As(known.hold, &before) {
			delete(age.answered, before.Node)
		}
	}
	return age, before
}

// stored returns what the store knows about a bucket's map.
func (a *StoreAge) stored(ctx context.Context, bucket string) (is storedMap, err error) {
	doc, err := a.buckets.Get(ctx, bucket)
	if err != nil {
		return is, err
	}
	copied, err := a.buckets.Copied(ctx)
	is = storedMap{bucket: bucket, uuid: doc.UUID, generation: a.Generation.Load()}
	if is.version, is.restored = copied[bucket]; !is.restored {
		is.version = store.Version{Generation: is.generation, Revision: doc.Revision}
	}
	return is, err
}

// add stores the result of a check, merged with those of concurrent checks.
func (a *StoreAge) add(bucket string, age *bucketAge) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if known := a.known[bucket]; known != nil {
		age.compared = age.compared || known.compared
		maps.Copy(age.answered, known.answered)
	}
	a.known[bucket] = age
}

// Trust records that nodes have nothing newer than the store, and that their copies match it.
func (a *StoreAge) Trust(bucket string, nodes ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	age := &bucketAge{answered: map[string]bool{}, compared: true}
	for _, node := range nodes {
		age.answered[node] = true
	}
	a.known[bucket] = age
}

// problem returns why the bucket must not be changed, as far as is known.
func (age *bucketAge) problem() error {
	switch {
	case age == nil:
		return nil
	case age.hold == nil && !age.compared:
		return ErrNotCompared
	default:
		return age.hold
	}
}

// Compare searches for active copies on nodes where neither the map nor the last target has the vbucket, if no node has a map. It runs once,
// before the janitor's first decision.
//
// It checks for engines with swapped addresses every time, because any restart can swap them.
func (a *StoreAge) Compare(ctx context.Context, doc store.BucketDoc, answers map[string]workercmd.Copies) error {
	if hold := exchanged(doc, a.members.All(), answers); hold != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if age := a.known[doc.Name]; age != nil {
			age.hold = hold
		}
		return hold
	}
	if err := a.fact(doc.Name, "", false).err; !errors.Is(err, ErrNotCompared) {
		return err
	}
	active, err := a.activeElsewhere(ctx, doc)
	if err != nil {
		return err
	}
	for node, answer := range answers {
		active[node] = map[uint16]uint64{}
		for vb, is := range answer.Copies {
			if is.State == mcbp.VBucketActive {
				active[node][vb] = is.HighSeqno
			}
		}
	}
	hold := strayActive(doc, active)
	if hold == nil {
		if err := a.buckets.Confirm(ctx, doc.Name); err != nil {
			return err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	age := a.known[doc.Name] // it may have been replaced meanwhile
	if age == nil {
		return hold // the bucket was deleted
	}
	age.hold = cmp.Or(age.hold, hold)
	age.compared = hold == nil // from now on, only we change the copies
	return age.hold
}

// activeElsewhere returns the high seqnos of active copies on members that are not servers of the bucket, by node: they may have become
// servers after the store was copied. An engine only shows the files of buckets that it has, so this creates the bucket there, and deletes
// it again if there are no copies.
func (a *StoreAge) activeElsewhere(ctx context.Context, doc store.BucketDoc) (map[string]map[uint16]uint64, error) {
	config, err := a.creator.Config(ctx, doc.Name)
	if err != nil {
		return nil, err
	}
	others := lists.Exclude(settings.NamesOf(a.members.Active()), doc.Servers...)
	active, err := engineconn.OnNodes(others, "looking for copies", func(node string) (map[uint16]uint64, error) {
		copies, err := a.copiesLeftOn(ctx, node, config)
		found := map[uint16]uint64{}
		for vb, is := range copies {
			if is.State == mcbp.VBucketActive {
				found[vb] = is.HighSeqno
			}
		}
		return found, err
	})
	if err != nil { // don't wait for the node: it may be gone for good
		a.log.With("part", "janitor", "bucket", doc.Name).Warn("copies_not_compared", "err", err)
	}
	return active, nil
}

// copiesLeftOn returns the copies of a bucket that are left on a node that is not one of its servers. It has to open the bucket to see them, and deletes
// it again if there are none. If that is interrupted, the next call deletes it.
func (a *StoreAge) copiesLeftOn(ctx context.Context, node string, config cluster.BucketConfig) (map[uint16]kv.VBucketInfo, error) {
	at := bucketOn{config.Name, node}
	made, err := workercmd.WithTimeout(ctx, a.limits.Ready, func(ctx context.Context) (bool, error) { return a.creator.createOn(ctx, node, config) })
	_, opened := a.opened.Load(at)
	made = made || opened
	defer func() {
		if made && ctx.Err() != nil {
			a.opened.Store(at, true)
		} else {
			a.opened.Delete(at)
		}
	}()
	if err != nil {
		return nil, err
	}
	copies, err := a.CopiesOn(ctx, node, config.Name)
	if err == nil && made && len(copies) == 0 {
		a.creator.logLeftover(config.Name, a.creator.deleteEmpty(ctx, config.Name, node))
	}
	return copies, err
}

// RefuseStrangers returns a *[cluster.SeparateBucketsError] if a restarted node has served a stranger: a new bucket with the same name. This
// happens when a node without a disk is restarted without a manager: its new copies are active, and clients with an old map write to them
// at once. These copies must not overwrite the replicas of the original bucket. If the new bucket has no documents, it is adopted.
func (a *StoreAge) RefuseStrangers(ctx context.Context, doc store.BucketDoc, nodes ...string) error {
	if len(doc.Servers) < 2 {
		return nil // there are no replicas to protect
	}
	answers, _ := engineconn.OnNodes(nodes, "asking for the map", func(node string) (publish.Published, error) { return a.PublishedOn(ctx, node, doc.Name) })
	for _, node := range slices.Sorted(maps.Keys(answers)) {
		if m := answers[node]; !m.Standalone || m.UUID == doc.UUID {
			continue
		}
		if err := a.creator.CreateAgain(ctx, doc.Name, node); err != nil {
			return err
		}
	}
	return nil
}

// refuseStranger is like RefuseStrangers, for a node that is about to get a map. It only repeats the check if the node was disconnected.
func (a *StoreAge) refuseStranger(ctx context.Context, at bucketOn) error {
	if _, known := a.ours.LoadOrStore(at, true); known { // stored before asking, so that losing the connection in the meantime resets it
		return nil
	}
	doc, err := a.buckets.Get(ctx, at.bucket)
	if err == nil {
		err = a.RefuseStrangers(ctx, doc, at.node)
	}
	if err != nil {
		a.disconnected(at)
	}
	return err
}

// forget drops the state of a bucket that has been deleted.
func (a *StoreAge) forget(bucket string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.known, bucket)
	for _, set := range []*sync.Map{&a.ours, &a.opened} {
		for at := range set.Range {
			if at.(bucketOn).bucket == bucket {
				set.Delete(at)
			}
		}
	}
}

// Invalidate makes the next check ask all nodes again, because another manager may have changed the map.
func (a *StoreAge) Invalidate(bucket string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if known := a.known[bucket]; known != nil {
		known.answered, known.rival = map[string]bool{}, true
	}
}

// CheckForRival reads one server's map, and calls [StoreAge.Invalidate] if it is newer than the store's. For a manager that keeps all its connections,
// that is the only sign of a rival. Clusters with agents need no such check, because agents only obey one manager.
func (a *StoreAge) CheckForRival(ctx context.Context, doc store.BucketDoc) error {
	if len(doc.Servers) == 0 || len(a.members.WithAgents()) > 0 {
		return nil
	}
	published, err := a.PublishedOn(ctx, doc.Servers[0], doc.Name)
	if err != nil {
		return err
	}
	is, err := a.stored(ctx, doc.Name) // after the answer, so that a map published meanwhile does not look newer
	if err == nil && published.UUID == is.uuid && published.Version().Newer(is.version) {
		a.Invalidate(doc.Name)
	}
	return err
}

// disconnected records that the connection to a node was lost: another engine may come back at its address.
func (a *StoreAge) disconnected(at bucketOn) { a.ours.Delete(at) }
