package kvnode

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// clusterConfig is the cluster map for clients. The node stores and serves it without parsing it.
type clusterConfig struct {
	epoch, revision int64
	json            []byte
}

// clusterConfigExtras is the length of an epoch and a revision.
const clusterConfigExtras = 16

// setClusterConfig answers SET_CLUSTER_CONFIG. As in real engines, the new configuration replaces
// the current one even if its revision is lower, so the sender must make sure that revisions only
// grow. An empty key sets the configuration for connections without a bucket.
func (c *conn) setClusterConfig(f mcbp.Frame) *mcbp.Packet {
	config := configIn(f)
	if config.revision < 1 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	if b := c.node.bucket(string(f.Key())); b != nil {
		if status := b.markPublished(); status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
	}
	b, old, status := c.node.storeConfig(string(f.Key()), config)
	if status == mcbp.StatusSuccess && (old == nil || !old.equal(config)) {
		c.node.announce(b)
	}
	return c.answer(f, status)
}

// configIn parses the cluster configuration in a SET_CLUSTER_CONFIG or GET_CLUSTER_CONFIG request.
// A GET only carries the epoch and revision that the client already has, so the result then has no
// JSON.
func configIn(f mcbp.Frame) *clusterConfig {
	return &clusterConfig{
		epoch:    int64(binary.BigEndian.Uint64(f.Extras())),
		revision: int64(binary.BigEndian.Uint64(f.Extras()[8:])), json: bytes.Clone(f.Value()),
	}
}

// configOf is the configuration for clients of b, or for clients without a bucket if b is nil. It
// is nil if none was set.
func (n *Node) configOf(b *bucket) *clusterConfig {
	if b == nil {
		return n.config.Load()
	}
	return b.config.Load()
}

// getClusterConfig answers GET_CLUSTER_CONFIG with the configuration of the selected bucket, or the
// node's. The answer is empty if the client already has this version or a newer one.
func (c *conn) getClusterConfig(f mcbp.Frame) *mcbp.Packet {
	if f.ExtrasLen() > 0 && configIn(f).revision < 1 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	config := c.node.configOf(c.bucket.Load())
	if config == nil {
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	p := mcbp.Response(f, mcbp.StatusSuccess)
	if f.ExtrasLen() == 0 || config.newerThan(configIn(f)) {
		c.withJSON(p, config.json)
	}
	c.sent = config
	return p
}

func (c *clusterConfig) equal(other *clusterConfig) bool {
	return c.epoch == other.epoch && c.revision == other.revision && bytes.Equal(c.json, other.json)
}

func (c *clusterConfig) newerThan(other *clusterConfig) bool {
	return c.epoch > other.epoch || (c.epoch == other.epoch && c.revision > other.revision)
}

// attachConfig adds config to the answer p, unless the client already has that configuration and
// has negotiated not to receive duplicates.
func (c *conn) attachConfig(p *mcbp.Packet, config *clusterConfig) {
	if config == nil || (c.sent == config && c.features.has(mcbp.FeatureDedupeNotMyVBucket)) {
		return
	}
	c.withJSON(p, config.json)
	c.sent = config
}

// opClusterMapChanged is the opcode of a request that the node sends to a client. A client command
// uses the same opcode value.
const opClusterMapChanged mcbp.Opcode = 0x01

// announcements notify a client of new cluster configurations, if the client has logged in and
// asked for notifications. Each announcement carries the epoch and revision, so that the client can
// fetch the configuration if necessary. Announcements are written by their own goroutine, because
// setting a configuration must not block on a client that does not read. Such a client gets only
// the newest announcement, once it reads again.
type announcements struct {
	wanted atomic.Bool
	// running means that the announcer goroutine is running. Only the reader goroutine
	// uses this field.
	running bool
	wake    chan struct{}
}

func newAnnouncements() announcements { return announcements{wake: make(chan struct{}, 1)} }

// announce starts or stops the announcements to a connection, depending on what it has negotiated
// so far. Only the reader calls it.
func (c *conn) announce() {
	wanted := c.authenticated && c.features.has(mcbp.FeatureClusterMapPushBrief)
	c.announcements.wanted.Store(wanted)
	if wanted && !c.announcements.running {
		c.announcements.running = true
		c.node.wg.Go(c.announcer)
	}
}

// announce tells every interested client with the bucket selected that there is a new
// configuration. For clients without a bucket, b is nil and the configuration is the node's. It
// never blocks.
func (n *Node) announce(b *bucket) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if !c.announcements.wanted.Load() || c.bucket.Load() != b {
			continue
		}
		wake(c.announcements.wake)
	}
}

// announcer is the goroutine that notifies the client of new cluster configurations. It sends one
// notification at a time.
func (c *conn) announcer() {
	var reported *clusterConfig
	for {
		select {
		case <-c.done:
			return
		case <-c.announcements.wake:
		}
		c.out.waitBelow(1)
		b := c.bucket.Load()
		config := c.node.configOf(b)
		if !c.announcements.wanted.Load() || config == nil || config == reported {
			continue
		}
		reported = config
		c.reply(announcement(b, config))
		if c.end() != nil {
			c.signal() // the pump writes
		} else {
			c.flush()
		}
	}
}

func announcement(b *bucket, config *clusterConfig) *mcbp.Packet {
	extras := binary.BigEndian.AppendUint64(nil, uint64(config.epoch))
	p := &mcbp.Packet{Magic: mcbp.MagicServerRequest, Opcode: opClusterMapChanged, Extras: extras}
	p.Extras = binary.BigEndian.AppendUint64(p.Extras, uint64(config.revision))
	if b != nil {
		p.Key = []byte(b.name)
	}
	return p
}

// Without a cluster manager, a node can serve a bucket standalone: all vbuckets are active on this
// node, which also provides the map for clients. Standalone mode ends permanently when a manager
// uses the bucket, because from then on other nodes may have newer copies. The change is recorded
// in the bucket's file before the manager gets its answer, so a restart never reactivates vbuckets
// that have moved.

// ErrManaged means that a node cannot serve a bucket standalone, because a cluster manager uses the
// bucket or has used it. That is the case if the bucket was created by CREATE_BUCKET or
// [Node.CreateBucket], if a manager has sent SET_VBUCKET, DEL_VBUCKET or SET_CLUSTER_CONFIG, or if
// other nodes have replicated the bucket.
var ErrManaged = errors.New("the bucket belongs to a cluster manager")

// ServeAlone serves a bucket standalone, without a cluster manager. If the bucket does not exist
// yet, ServeAlone creates it as [Node.CreateBucket] does, with all vbuckets active. It waits until
// the bucket is usable and returns the bucket's UUID, which never changes. Clients also need a map:
// see [Node.TellAlone].
//
// If the error is [ErrManaged], nothing was changed. Vbuckets that are damaged on disk stay dead:
// see [Node.Warm].
func (n *Node) ServeAlone(ctx context.Context, name string, vbuckets int) (uuid string, err error) {
	created, err := newBucket(n, name, vbuckets, 0, true)
	if err != nil {
		return "", err
	}
	n.mu.Lock()
	handedOver := n.handedOver[name]
	n.mu.Unlock()
	if handedOver { // without a directory a restart forgets the bucket, but its manager does not
		return "", fmt.Errorf("kvnode: bucket %q: %w", name, ErrManaged)
	}
	id := make([]byte, 16)
	_, _ = rand.Read(id) // it never fails
	created.standalone, created.admitsAtStart = hex.EncodeToString(id), true
	n.life.Lock()
	status, err := n.addBucket(created)
	n.life.Unlock()
	if status != mcbp.StatusSuccess && status != mcbp.StatusKeyExists {
		if err == nil {
			err = status
		}
		return "", fmt.Errorf("kvnode: bucket %q: %w", name, err)
	}
	b, release, err := n.standaloneBucket(name)
	if err != nil {
		return "", err // without waiting for its documents
	}
	release()
	if w := b.warmup; w != nil {
		select {
		case <-w.done:
		case <-ctx.Done():
			return "", fmt.Errorf("kvnode: bucket %q is still warming up: %w", name, ctx.Err())
		}
		if w.err != nil {
			return "", fmt.Errorf("kvnode: bucket %q: %w", name, w.err)
		}
	}
	b, release, err = n.standaloneBucket(name)
	if err != nil {
		return "", err
	}
	defer release()
	b.fillStandalone()
	return b.standalone, nil
}

// standaloneBucket looks up a bucket that the node serves without a cluster manager, and locks it
// so that no manager can take it over. The caller must call release to unlock it. If a manager
// already uses the bucket, the error wraps [ErrManaged].
func (n *Node) standaloneBucket(name string) (b *bucket, release func(), err error) {
	if b = n.bucket(name); b == nil {
		return nil, nil, fmt.Errorf("kvnode: bucket %q: %w", name, mcbp.StatusKeyNotFound)
	}
	b.admin.Lock()
	if b.standalone == "" {
		b.admin.Unlock()
		return nil, nil, fmt.Errorf("kvnode: bucket %q: %w", name, ErrManaged)
	}
	return b, b.admin.Unlock, nil
}

// TellAlone sets the cluster configuration that the node advertises to clients of a standalone
// bucket. If the bucket is not standalone, the error is [ErrManaged]. An empty name sets the
// configuration for clients that have not selected a bucket, but only if the node has no such
// configuration yet. The configuration has epoch 0, so clients treat any configuration from a
// manager as newer.
func (n *Node) TellAlone(name string, revision int64, config []byte) error {
	reported := &clusterConfig{revision: revision, json: slices.Clone(config)}
	if name == "" {
		if !n.config.CompareAndSwap(nil, reported) {
			return fmt.Errorf("kvnode: %w", ErrManaged)
		}
		n.announce(nil)
		return nil
	}
	b, release, err := n.standaloneBucket(name)
	if err != nil {
		return err
	}
	defer release()
	b.config.Store(reported)
	n.announce(b)
	return nil
}

// ClusterConfig returns the cluster configuration that the node currently advertises for a bucket,
// or nil if there is none. An empty name selects the configuration for clients that have not
// selected a bucket. The caller must not modify the result.
func (n *Node) ClusterConfig(bucket string) []byte {
	b := n.bucket(bucket)
	if b == nil && bucket != "" {
		return nil
	}
	if config := n.configOf(b); config != nil {
		return slices.Clone(config.json)
	}
	return nil
}

// Features returns the HELLO features that the node accepts, in ascending order.
func (n *Node) Features() []mcbp.Feature { return offered.list() }

// fillStandalone creates the missing vbuckets as active. It makes this node the only member of
// every active topology, so that durable writes are possible. Existing topologies are updated too,
// because the node may have had another name before. The caller holds admin.
func (b *bucket) fillStandalone() {
	topology := mustMarshal([][]string{{b.member()}})
	for id := range b.vbs {
		v := b.vbs[id].Load()
		if v == nil {
			b.newCopy(uint16(id), mcbp.VBucketActive, topology)
			continue
		}
		v.mu.Lock()
		if v.state == mcbp.VBucketActive && !bytes.Equal(v.topology, topology) {
			v.setState(mcbp.VBucketActive, topology, false)
		}
		v.mu.Unlock()
	}
}

// markManaged is called when a cluster manager is about to use the bucket. If the node has been
// serving the bucket standalone, that ends for good. If such a bucket has never contained a
// document, its vbuckets are deleted too, so that the manager sees an ordinary new bucket. On any
// status other than success, the manager must retry.
func (b *bucket) markManaged() mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	return b.handOver()
}

// markPublished is called when a cluster manager sets the bucket's cluster map. It ends standalone
// mode as markManaged does. In addition, a bucket that was created standalone no longer enables
// client traffic by itself after a restart. The manager does that, once it has checked that none of
// the vbuckets has become active on another node.
func (b *bucket) markPublished() mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	if status := b.handOver(); status != mcbp.StatusSuccess || !b.admitsAtStart {
		return status
	}
	if b.flusher != nil {
		if err := b.changeSettings(func(s *storedSettings) { s.Traffic = false }); err != nil {
			b.node.log.Error("bucket_not_handed_over", "bucket", b.name, "err", err)
			return mcbp.StatusTemporaryFailure
		}
	}
	b.admitsAtStart = false
	return mcbp.StatusSuccess
}

// handOver does the work of markManaged. The caller holds admin.
func (b *bucket) handOver() mcbp.Status {
	if b.standalone == "" {
		return mcbp.StatusSuccess
	}
	if b.isWarmingUp() {
		return mcbp.StatusTemporaryFailure
	}
	return b.endStandalone(b.clearUnused())
}

// markReplicated ends standalone mode because another node has requested a stream, which means that
// a cluster manager has started replications. Unlike [bucket.markManaged], it never deletes
// vbuckets.
func (b *bucket) markReplicated() mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	if b.standalone == "" {
		return mcbp.StatusSuccess
	}
	return b.endStandalone(false)
}

// offer handles a cluster manager's CREATE_BUCKET for a bucket that already exists. If the node has
// been serving the bucket standalone and it has never contained a document, it is as good as new.
// In that case offer applies the request's parameters and hands the bucket to the manager, like
// [bucket.markManaged]. A bucket with documents is left unchanged, because the manager asked for a
// new bucket and may not want them.
func (b *bucket) offer(given map[string]string) mcbp.Status {
	b.admin.Lock()
	defer b.admin.Unlock()
	if b.standalone == "" || b.isWarmingUp() || !b.clearUnused() {
		return mcbp.StatusSuccess
	}
	if status := b.saveParameters(given); status != mcbp.StatusSuccess {
		return status
	}
	return b.endStandalone(true)
}

func (b *bucket) changeSettings(edit func(*storedSettings)) error {
	var s storedSettings
	return b.flusher.file.ChangeSettings(&s, func() { edit(&s) })
}

// endStandalone records that a manager uses the bucket. The caller holds admin.
func (b *bucket) endStandalone(cleared bool) mcbp.Status {
	if b.flusher != nil {
		if err := b.changeSettings(func(s *storedSettings) { s.Alone = "" }); err != nil {
			b.node.log.Error("bucket_not_handed_over", "bucket", b.name, "err", err)
			b.fillStandalone()
			return mcbp.StatusTemporaryFailure
		}
	}
	b.standalone = ""
	b.node.mu.Lock()
	b.node.handedOver[b.name] = true
	b.node.mu.Unlock()
	if cleared {
		b.config.Store(nil)
	}
	b.node.log.Info("bucket_handed_over", "bucket", b.name, "documents", !cleared)
	return mcbp.StatusSuccess
}

// clearUnused deletes all vbuckets of an unused bucket, so that a cluster manager can treat the
// bucket as new. It reports whether it did. A bucket is unused if all its vbuckets are active,
// undamaged, and have never held a document.
//
// The caller has locked b.admin.
func (b *bucket) clearUnused() bool {
	used := func(v *vbucket) bool { return v.high > 0 || v.state != mcbp.VBucketActive }
	for _, remove := range []bool{false, true} {
		for v := range b.copies() {
			v.mu.Lock()
			found := used(v)
			if remove && !found {
				b.vbs[v.id].Store(nil)
				v.destroy()
			}
			v.mu.Unlock()
			if found {
				b.fillStandalone() // a client has written a document in the meantime
				return false
			}
		}
	}
	return true
}
