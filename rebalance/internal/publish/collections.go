package publish

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file has the lock on each bucket's collections. It also reads and writes manifests, in the
// store and on the nodes, on behalf of package collections, which does no I/O itself.

// clientReadTimeout is how long a client's request waits for a node's manifest.
const clientReadTimeout = 3 * time.Second

// CollectionsLock must be held to change a bucket's collections or maximum TTLs.
type CollectionsLock struct {
	publisher *Publisher
	bucket    string
	// Unlock releases the lock.
	Unlock func()
}

var errQueueTimeout = &collections.RefusedError{
	Kind:   collections.Temporary,
	Reason: fmt.Sprintf("earlier changes of the collections have taken more than %v", collections.QueueTimeout),
}

// LockCollections waits for the bucket's lock, for at most [collections.QueueTimeout].
func (p *Publisher) LockCollections(ctx context.Context, bucket string) (CollectionsLock, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, collections.QueueTimeout, errQueueTimeout)
	defer cancel()
	unlock, err := p.collectionsLocks.Take(ctx, bucket, "")
	return CollectionsLock{p, bucket, unlock}, err
}

// Change applies an edit to the bucket's collections, in the store and on the servers. See
// [collections.Change] for the results.
//
// Change refuses all edits as long as the store may be outdated. But an edit's own error, such as
// "collection exists", takes precedence, because many applications try to create their collections
// at every start.
func (l CollectionsLock) Change(ctx context.Context, edit collections.Edit, guard collections.Guard) (uid uint64, err error) {
	m := l.publisher.forClient(l.bucket)
	hold := m.checkNotHeld(ctx)
	if hold == nil {
		if uid, err = collections.Change(ctx, m, edit, guard); errors.Is(err, collections.ErrIncomplete) {
			l.publisher.shareSoon(ctx, m.doc)
		}
		return uid, err
	}
	if current, err := l.publisher.Manifest(ctx, l.bucket); err == nil {
		return 0, cmp.Or(edit(new(current.Successor())), hold)
	}
	return 0, hold
}

// ShareManifest is [Publisher.ShareManifest] for a caller that has the lock.
func (l CollectionsLock) ShareManifest(ctx context.Context, bucket string, nodes []string) error {
	choose := func(store.BucketDoc) []string { return nodes }
	return collections.Settle(ctx, &manifests{Publisher: l.publisher, bucket: bucket, choose: choose, readTimeout: l.publisher.Limit})
}

// ShareManifest brings the bucket's collections manifest up to date in the store and on the given
// nodes, using [collections.Settle].
//
// The nodes needn't be servers of the bucket yet. A new node must get the manifest before its first
// DCP stream, because clients may look up collection IDs on any node, and a node only serves the
// collections in its manifest.
func (p *Publisher) ShareManifest(ctx context.Context, bucket string, nodes []string) error {
	lock, err := p.LockCollections(ctx, bucket)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	return lock.ShareManifest(ctx, bucket, nodes)
}

// SettleSoon brings a bucket's collections manifest up to date in the store and on the servers,
// using [collections.Settle]. It is for callers that can't wait long: if the lock on the bucket's
// collections isn't free within a few seconds, it fails.
func (p *Publisher) SettleSoon(ctx context.Context, bucket string) error {
	p.conflicts.Delete(bucket)
	waiting, cancel := context.WithTimeout(ctx, clientReadTimeout)
	defer cancel()
	lock, err := p.LockCollections(waiting, bucket)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	return collections.Settle(ctx, p.forClient(bucket))
}

// NewConflict returns the conflict between the collections on a bucket's servers, if one has been
// recorded since [Publisher.SettleSoon] was last called. Otherwise it returns nil. It doesn't
// block.
func (p *Publisher) NewConflict(bucket string) *collections.Conflict {
	found, _ := p.conflicts.Load(bucket)
	conflict, _ := found.(*collections.Conflict)
	return conflict
}

// Manifest returns the newest manifest of a bucket's collections.
func (p *Publisher) Manifest(ctx context.Context, bucket string) (collections.Manifest, error) {
	return collections.Current(ctx, readOnly{p.forClient(bucket)})
}

// readOnly is a [collections.Bucket] for callers that only read the manifest. Unlike the
// [manifests] that it wraps, it works even if the store may be outdated.
type readOnly struct{ *manifests }

// Load reads the bucket's collections and servers from the store. If the store is known to be
// outdated, the collections are replaced by an empty record, because they may belong to an earlier
// bucket of the same name.
func (m readOnly) Load(ctx context.Context) (r collections.Record, servers []string, err error) {
	r, servers, err = m.load(ctx)
	if err == nil && errors.As(m.Guard.Bucket(ctx, m.bucket), new(*cluster.StoreOlderError)) {
		r, err = collections.ParseRecord(nil)
	}
	return r, servers, err
}

// forClient returns a [manifests] value for serving a client's request. Its methods skip servers
// that are known to be dead, because the caller may hold the lock on the bucket's collections, and
// waiting would delay other requests.
func (p *Publisher) forClient(bucket string) *manifests {
	servers := func(doc store.BucketDoc) []string { return doc.Servers }
	return &manifests{Publisher: p, bucket: bucket, choose: servers, readTimeout: min(p.Limit, clientReadTimeout), skipsGone: true}
}

// manifests implements [collections.Bucket].
type manifests struct {
	*Publisher

	bucket string
	// choose returns the nodes whose manifests are read and updated.
	choose      func(store.BucketDoc) []string
	readTimeout time.Duration
	skipsGone   bool
	// doc is the bucket's document in the store, as of the last call of Load or Save.
	doc store.BucketDoc
}

// checkNotHeld returns an error if the [Guard] has blocked the bucket, in which case the stored
// manifest may be outdated. Without this check, a change would be saved in the store, and only then
// be stopped by the guard on its way to the nodes.
func (m *manifests) checkNotHeld(ctx context.Context) error {
	hold := m.Guard.Bucket(ctx, m.bucket)
	if hold == nil || errors.Is(hold, store.ErrNotFound) || ctx.Err() != nil {
		return hold
	}
	reason := fmt.Sprintf("the collections can't be changed while the bucket is held: %v", hold)
	return &collections.RefusedError{Kind: collections.Temporary, Reason: reason, Cause: hold}
}

func (m *manifests) Load(ctx context.Context) (r collections.Record, servers []string, err error) {
	if err := m.checkNotHeld(ctx); err != nil {
		return r, nil, err
	}
	return m.load(ctx)
}

func (m *manifests) load(ctx context.Context) (r collections.Record, servers []string, err error) {
	if m.doc, err = m.Buckets.Get(ctx, m.bucket); err != nil {
		return r, nil, err
	}
	if r, err = collections.ParseRecord(m.doc.Collections); err != nil {
		m.log(announcerName, "bucket", m.bucket).Error("stored_collections_unreadable", "err", err)
	}
	return r, m.doc.Servers, nil
}

func (m *manifests) Save(ctx context.Context, record []byte) error {
	if err := m.checkNotHeld(ctx); err != nil {
		return err
	}
	saved, err := m.Buckets.Update(ctx, m.bucket, func(d *store.BucketDoc) error {
		switch {
		case d.UUID != m.doc.UUID:
			return store.ErrNotFound // the bucket was replaced by another one
		case !bytes.Equal(d.Collections, m.doc.Collections), !slices.Equal(d.Servers, m.doc.Servers):
			return collections.ErrOvertaken
		}
		d.Collections = record
		return nil
	})
	if err != nil {
		return err
	}
	m.doc = saved
	r, err := collections.ParseRecord(record)
	if r.Conflict == nil {
		m.conflicts.Delete(m.bucket)
	} else {
		m.conflicts.Store(m.bucket, r.Conflict)
	}
	return err
}

func (m *manifests) Read(ctx context.Context, r collections.Record) ([]collections.Node, error) {
	found, unread := engineconn.Each(m.choose(m.doc), func(node string) (collections.Node, error) {
		if m.skipsGone && m.Gone(node) {
			return collections.Node{}, errors.New("the node is down")
		}
		ctx, cancel := context.WithTimeout(ctx, m.readTimeout)
		defer cancel()
		for {
			if n, err := m.read(ctx, r, node); !errors.Is(err, collections.ErrOvertaken) {
				return n, err
			}
		}
	})
	rank := func(n collections.Node) uint { return uint(m.activeOn(n.Name)) } // nodes without actives come last
	return slices.SortedFunc(maps.Values(found), func(a, b collections.Node) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.Name, b.Name))
	}), unread.Err()
}

// activeOn returns the first vbucket that is active on a node, or -1.
func (m *manifests) activeOn(node string) int {
	return slices.IndexFunc(m.doc.Map, func(c vbmap.Chain) bool { return c.Active() == node })
}

func (m *manifests) read(ctx context.Context, r collections.Record, node string) (n collections.Node, err error) {
	var ask enginecmd.ReadManifest
	if vb := m.activeOn(node); vb >= 0 {
		ask.Active = new(uint16(vb))
	}
	n.Name = node
	var copyUID uint64
	if n.Manifest, copyUID, err = m.readManifest(ctx, m.bucket, node, ask); err != nil || !r.NeedsCopy(n, copyUID) {
		return n, err
	}
	ofCopy, err := m.readCopy(ctx, node, *ask.Active)
	switch {
	case errors.Is(err, collections.ErrNoNames) && copyUID <= n.Manifest.UID:
		return n, nil
	case err != nil:
		return n, fmt.Errorf("collections of vbucket %d: %w", *ask.Active, err)
	case ofCopy.UID > n.Manifest.UID: // either the node has forgotten its manifest, or it has just got a new one
		n.Manifest, _, err = m.readManifest(ctx, m.bucket, node, enginecmd.ReadManifest{})
	}
	n.Copy = &ofCopy
	return n, err
}

func (m *manifests) readCopy(ctx context.Context, node string, vb uint16) (collections.Manifest, error) {
	return collections.OfCopy(vb, func(group string, each func(key, value string)) error {
		stats, err := enginecmd.Ask(ctx, m.Send, m.Limit, node, m.bucket, enginecmd.ReadStats{Group: group})
		for _, stat := range stats {
			each(stat[0], stat[1])
		}
		return err
	})
}

func (p *Publisher) readManifest(
	ctx context.Context, bucket, node string, ask enginecmd.ReadManifest,
) (m collections.Manifest, copyUID uint64, err error) {
	if err := p.Guard.Node(node); err != nil {
		return m, 0, err
	}
	answer, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, bucket, ask)
	if err != nil || answer.UID == 0 { // engines accept no other manifest with this uid
		return collections.Default(0), answer.Copies, err
	}
	m, err = collections.Parse(answer.Text)
	return m, answer.Copies, err
}

func (m *manifests) Write(ctx context.Context, writes []collections.Write) map[string]error {
	byNode := map[string]collections.Write{}
	for _, w := range writes {
		byNode[w.Node] = w
	}
	_, failed := engineconn.Each(slices.Sorted(maps.Keys(byNode)), func(node string) (struct{}, error) {
		return struct{}{}, m.write(ctx, byNode[node])
	})
	return failed
}

func (m *manifests) write(ctx context.Context, w collections.Write) error {
	log := m.log(announcerName, "bucket", m.bucket, "node", w.Node, "uid", w.Manifest.UID)
	if w.First != nil {
		if err := m.checkMayClear(ctx, w.Node); err != nil {
			return err
		}
		if err := m.setManifest(ctx, m.bucket, w.Node, w.Has, *w.First); err != nil {
			return err
		}
		log.Warn("foreign_collections_replaced")
		w.Has = w.First.UID
	}
	err := m.setManifest(ctx, m.bucket, w.Node, w.Has, w.Manifest)
	if err == nil {
		log.Info("collections_shared")
	}
	return err
}

// checkMayClear returns an error if it is unsafe to wipe the leftover collections of a node that is
// joining the bucket. That is so if the node has an active copy, which would drop those
// collections' documents.
func (m *manifests) checkMayClear(ctx context.Context, node string) error {
	if slices.Contains(m.doc.Servers, node) {
		return nil
	}
	copies, err := enginecmd.Ask(ctx, m.Send, m.Limit, node, m.bucket, enginecmd.ReadCopies{})
	for vb, info := range copies {
		if info.State == mcbp.VBucketActive {
			reason := fmt.Sprintf("it has a different collections manifest, which cannot be replaced while vbucket %d is active there", vb)
			return &collections.NodeRefusal{Node: node, Reason: reason}
		}
	}
	return err
}

// setManifest sends a collections manifest to a node. The caller also passes the uid of the
// manifest that it expects the node to have, so that a concurrent update can be detected. It
// returns the same errors as the Write method of [collections.Bucket].
func (p *Publisher) setManifest(ctx context.Context, bucket, node string, has uint64, m collections.Manifest) error {
	set := enginecmd.SetManifest{UID: m.UID, Text: m.Text()}
	result, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, bucket, set)
	switch {
	case result.Newer && has < m.UID:
		return collections.ErrOvertaken
	case result.Newer:
		reason := fmt.Sprintf("it has another bucket's collections manifest, whose uid %x is too high to be replaced", has)
		return &collections.NodeRefusal{Node: node, Reason: reason}
	case errors.Is(err, mcbp.StatusManifestAhead):
		if now, _, unknown := p.readManifest(ctx, bucket, node, enginecmd.ReadManifest{}); unknown == nil && now.UID != has {
			return collections.ErrOvertaken
		}
	case !errors.Is(err, mcbp.StatusInvalid) && !errors.Is(err, mcbp.StatusNotSupported) && !errors.Is(err, mcbp.StatusTooBig):
		return err
	}
	reason := err.Error()
	if status, ok := errors.AsType[*kv.StatusError](err); ok {
		reason = cmp.Or(status.Message, status.Status.Error())
	}
	return &collections.NodeRefusal{Node: node, Reason: reason}
}
