package kvnode

import (
	"encoding/binary"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// vbucket is this node's copy of a vbucket. A copy that is deleted and created again gets a new
// instance.
type vbucket struct {
	id     uint16
	bucket *bucket

	mu       sync.Mutex
	state    mcbp.VBucketState
	deleted  bool
	topology []byte
	log      failoverLog
	// high is the copy's high seqno. visible is the seqno of its newest document or deletion, which
	// is lower if the latest changes are prepares or aborts. lastCAS is the largest CAS that this
	// copy has assigned or received.
	high, lastCAS, visible uint64
	// purged is the purge seqno: the seqno of the newest tombstone that this copy has purged. As in
	// real engines, a new replica doesn't inherit the purge seqno of the copy that it is filled
	// from.
	purged uint64
	// checkpoint imitates the checkpoint of a real engine. It is only used to report statistics.
	checkpoint checkpoint
	// snapStart and snapEnd delimit the snapshot that is being received. snapStart is the seqno at
	// which the last complete snapshot ended. The current snapshot is complete once high reaches
	// snapEnd.
	snapStart, snapEnd uint64
	// When a copy becomes active other than by a takeover, promotedAt records its high seqno, and
	// promotedFrom the end of its last complete snapshot. To match real engines, the [header]
	// reports promotedFrom as the snapshot start until the next write.
	promotedFrom, promotedAt uint64
	// snapCompleted is the high completed seqno from the latest snapshot marker: the seqno of the
	// newest prepare that is committed or aborted by the end of that snapshot. It is 0 if the
	// marker doesn't include that seqno.
	snapCompleted uint64
	// collections holds the copy's scopes and collections. nil stands for the defaults
	// of a new bucket.
	collections atomic.Pointer[collectionSet]
	items       itemLog
	completed   completedPrepares
	// counted is how many bytes this copy currently contributes to the bucket's memory usage.
	// [vbucket.count] brings it up to date with the size of the items.
	counted int64
	// streams are the DCP streams that this copy sends to consumers. passive is the stream that it
	// receives from a producer, or nil.
	streams []*activeStream
	passive *passiveStream
	waiters []*persistenceWaiter
	// released wakes the requests that are waiting for this copy to leave the vbucket state
	// "pending": it is closed when the state changes. It is nil if no request is waiting.
	released chan struct{}
	// nextExpiry is a lower bound on the documents' expiry times, in Unix seconds; 0 if
	// no document expires.
	nextExpiry uint32
	// backup means that a takeover is backed up: it has run for too long, because it can't keep up
	// with client writes. While backup is set, those writes get a temporary failure, so that the
	// takeover can finish.
	backup bool
	// disk tracks how much of this copy is persisted. unflushed means that the copy has changed and
	// is already in the flusher's queue, so a further change needn't queue it again.
	disk      persistence
	unflushed bool
	// damage is why the copy has lost its documents. It is nil for an intact copy, and is reset
	// once the copy can be relied on again.
	damage *damage
	// durability decides when each durable write is committed or aborted. writers has the durable
	// writes that clients are waiting for, keyed by the seqno of their prepares.
	durability durability
	writers    map[uint64]*syncWrite
	// nonResident and unknownUpTo are set if the copy was built from a file snapshot instead of by
	// DCP. A real engine then has the snapshot's documents only on disk, and these fields imitate
	// the effects:
	//   - nonResident is the number of those documents, for statistics.
	//   - unknownUpTo is the snapshot's high seqno, if the bucket uses value eviction. Clients
	//     can't find the documents up to that seqno; see [vbucket.visibleVersion].
	nonResident int
	unknownUpTo uint64
	// locks has the locked documents by key; nil until there is one.
	locks map[string]lock
}

func newVBucket(b *bucket, id uint16, state mcbp.VBucketState) *vbucket {
	return &vbucket{
		id: id, bucket: b, state: state, log: newFailoverLog(), disk: neverPersisted(), durability: b.newDurability(),
		writers: map[uint64]*syncWrite{},
	}
}

// put stores an item as the newest version of its key. If the key has a prepare, or the marker of
// an aborted one, put removes it: a newer document can only arrive once the prepare has been
// committed or aborted. The caller holds mu and has set the item's seqno.
func (v *vbucket) put(it *item) {
	delete(v.locks, it.key)
	if p := v.items.mark(it.key); p != nil {
		v.endPrepare(p)
		it.follows(p)
		if v.bucket.ephemeral && p.kind == prepared {
			v.completed.add(it.key, v.bucket.node.opts.Now())
		}
	}
	v.items.put(it)
	v.noteExpiry(it)
	v.lastCAS = max(v.lastCAS, it.cas)
	v.visible = it.seqno
	v.advance(it.seqno)
}

// count updates the bucket's memory usage after v.items has changed. The caller holds mu.
func (v *vbucket) count() {
	v.bucket.memory.Add(v.items.size - v.counted)
	v.counted = v.items.size
}

// advance raises the high seqno and wakes everything that waits for it. The caller holds mu.
func (v *vbucket) advance(seqno uint64) {
	v.high = seqno
	v.count()
	v.markDirty()
	for _, s := range v.streams {
		s.notify()
	}
	if len(v.waiters) > 0 {
		v.releaseWaiters()
	}
}

// nextCAS returns a new CAS: the time in nanoseconds, with its low 16 bits as a counter. The caller
// holds mu.
func (v *vbucket) nextCAS() uint64 {
	v.lastCAS = max(v.lastCAS+1, uint64(time.Now().UnixNano())&^0xffff)
	return v.lastCAS
}

// snapshot returns the snapshot range that this copy would send in a STREAM_REQ. That is the range
// of the snapshot being received. If no snapshot is incomplete, both results are the high seqno.
// The caller holds mu.
func (v *vbucket) snapshot() (start, end uint64) {
	if v.high >= v.snapEnd {
		return v.high, v.high
	}
	return v.snapStart, v.snapEnd
}

// setState changes the copy's state and topology. The transfer flag is true for a takeover, and
// false for a SET_VBUCKET. The caller holds mu.
//
// Every change of state ends the outgoing streams. A copy that becomes active by a takeover keeps
// its failover log, so that the history continues under the same UUID. A copy that becomes active
// in any other way loses its incoming stream, and adds an entry to its failover log.
//
// That entry starts at the end of the last complete snapshot, not at the high seqno. Snapshots are
// deduplicated, so a copy that has received only part of one may lack changes below its high seqno.
// If the entry started there, a peer that has those changes would wrongly be told that the two
// copies agree.
func (v *vbucket) setState(state mcbp.VBucketState, topology []byte, transfer bool) {
	from := v.state
	v.state = state
	v.topology = topology
	v.backup = false
	v.markDirty()
	defer v.handleRoleChanged()
	if state == from {
		return
	}
	if v.released != nil {
		close(v.released)
		v.released = nil
	}
	if state == mcbp.VBucketActive {
		v.damage = nil
	}
	if state == mcbp.VBucketActive && !transfer {
		complete, _ := v.snapshot()
		if from == mcbp.VBucketDead {
			v.log = v.log.branch(v.revivalSeqno())
		} else {
			v.log = v.log.branch(complete)
		}
		v.promotedFrom, v.promotedAt = complete, v.high
		v.snapStart, v.snapEnd = v.high, v.high
		v.closePassive()
	}
	v.endStreams(mcbp.EndStateChanged)
}

// revivalSeqno returns where the new branch begins if a dead copy is set to active. As in real
// engines, that is the end of the last complete snapshot on disk, so a replica that has more must
// roll back. Engines before 7.6.3 look there even in an ephemeral bucket, and find 0.
func (v *vbucket) revivalSeqno() uint64 {
	if v.bucket.ephemeral && v.bucket.node.opts.Version == Version72 {
		return 0
	}
	complete, _ := v.persistedSnapshot()
	return complete
}

// endStreams ends every outgoing stream. The caller holds mu.
func (v *vbucket) endStreams(reason mcbp.EndReason) {
	for _, s := range v.streams {
		s.end(reason)
		v.durability.removeCopy(s.node)
	}
	v.streams = nil
}

// closePassive detaches the incoming DCP stream from this copy, and marks the stream as cut off.
// The consumer that owns the stream sees that mark when the stream's next frame arrives. The caller
// holds mu.
func (v *vbucket) closePassive() {
	if v.passive != nil {
		v.passive.cut.Store(true)
		v.passive = nil
	}
}

// removeStream removes an outgoing stream without telling its peer.
func (v *vbucket) removeStream(gone *activeStream) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if gone.isTakeover() {
		v.backup = false
	}
	if i := slices.Index(v.streams, gone); i >= 0 {
		v.streams = slices.Delete(slices.Clone(v.streams), i, i+1)
		if !slices.ContainsFunc(v.streams, func(s *activeStream) bool { return s.node == gone.node }) {
			v.durability.removeCopy(gone.node)
		}
	}
}

// destroy empties the copy permanently. The caller holds mu.
func (v *vbucket) destroy() {
	v.setState(mcbp.VBucketDead, nil, false)
	v.deleted = true
	v.endStreams(mcbp.EndStateChanged)
	v.closePassive()
	v.items = itemLog{}
	v.count()
	v.releaseWaiters()
}

// rollback rolls the copy back to seqno if it can, and otherwise to 0. It returns the new high
// seqno. The caller holds mu.
//
// The copy keeps only the newest version of each key, so it can remove the items after seqno, but
// can't bring back what they replaced. It therefore has to roll back to 0 in these cases, as a real
// engine does if it has no snapshot that is old enough:
//   - One of those items is not the first version of its key.
//   - One of them has replaced a prepare or abort marker from seqno or earlier.
//   - The copy has purged tombstones.
func (v *vbucket) rollback(seqno uint64) uint64 {
	v.endStreams(mcbp.EndRollback)
	v.bucket.rollbacks.Add(1)
	if v.purged > 0 {
		seqno, v.purged = 0, 0
	}
	for _, it := range itemsOf(v.items.since(nil, seqno)) {
		if (it.kind == document && it.rev != 1) || (it.since != 0 && it.since <= seqno) {
			seqno = 0
			break
		}
	}
	lost := itemsOf(v.items.since(nil, seqno))
	v.items.keep(func(e entry) bool { return e.seqno() <= seqno })
	v.count()
	v.high = min(v.high, seqno)
	v.visible = v.findVisible()
	v.snapStart, v.snapEnd = v.high, v.high
	if v.log = v.log.prune(v.high); len(v.log) == 0 {
		v.log = newFailoverLog()
	}
	if events := eventsIn(lost); len(events) > 0 {
		v.collections.Store(firstManifest.open.with(eventsIn(itemsOf(v.items.since(nil, 0)))...))
	}
	v.disk.handleRollback(v.high, lost)
	v.durability.handleRollback(v.high)
	v.snapCompleted = 0
	v.damage = nil
	v.unknownUpTo = min(v.unknownUpTo, v.high)
	v.markDirty()
	return v.high
}

// setVBucket answers SET_VBUCKET: one byte with the state, and optionally JSON with the topology,
// which the node stores and reports in its statistics. Without a topology, the old one is cleared.
func (c *conn) setVBucket(b *bucket, f mcbp.Frame) *mcbp.Packet {
	topology, ok := c.vbucketTopology(f)
	state := mcbp.VBucketState(f.Extras()[0])
	if !ok || state < mcbp.VBucketActive || state > mcbp.VBucketDead {
		return c.answer(f, mcbp.StatusInvalid)
	}
	var meta struct {
		Snapshot string `json:"use_snapshot"`
	}
	if json.Unmarshal(f.Value(), &meta) == nil && meta.Snapshot != "" && c.node.opts.Version != Version72 {
		return onSnapshots(false, (*conn).loadSnapshot)(c, b, f)
	}
	status := b.markManaged()
	if status == mcbp.StatusSuccess {
		status = b.setVBucket(f.VBucket(), state, topology)
	}
	return c.answer(f, status)
}

// vbucketTopology returns the topology in the value of a SET_VBUCKET, or nil if there is none. The
// result ok is false if the value is invalid.
//
// As in real engines, the value must have the JSON datatype, which a connection may only use once
// it has negotiated the JSON feature. So a manager that forgets to negotiate it fails here too.
func (c *conn) vbucketTopology(f mcbp.Frame) (topology []byte, ok bool) {
	if len(f.Value()) == 0 {
		return nil, f.Datatype() == 0
	}
	if f.Datatype() != mcbp.DatatypeJSON || !c.features.has(mcbp.FeatureJSON) {
		return nil, false
	}
	var meta struct {
		Topology json.RawMessage `json:"topology"`
	}
	if err := json.Unmarshal(f.Value(), &meta); err != nil {
		return nil, false
	}
	if len(meta.Topology) == 0 || string(meta.Topology) == "null" {
		return nil, true
	}
	if len(meta.Topology) > maxTopology {
		return nil, false
	}
	var chains [][]*string
	err := json.Unmarshal(meta.Topology, &chains)
	if err != nil || len(chains) < 1 || len(chains) > 2 || slices.ContainsFunc(chains, isNoChain) {
		return nil, false
	}
	return slices.Clone(meta.Topology), true
}

// maxTopology limits the size of a topology, in bytes, because each copy stores its topology. It
// leaves room for node names of 2,000 bytes.
const maxTopology = 16 << 10

// maxChain is the length of the longest chain: an active and three replicas.
const maxChain = 4

// isNoChain reports whether a list of node names is invalid as a replication chain. A nil element
// is a slot without a node. The list is invalid if:
//   - it is empty or too long;
//   - the first slot, which is the active's, has no node;
//   - a name is empty;
//   - a name occurs twice, which would give that node two votes on durable writes.
func isNoChain(members []*string) bool {
	if len(members) == 0 || len(members) > maxChain || members[0] == nil {
		return true
	}
	for i, name := range members {
		if name != nil && (*name == "" || slices.ContainsFunc(members[:i], func(m *string) bool { return m != nil && *m == *name })) {
			return true
		}
	}
	return false
}

// getVBucket answers GET_VBUCKET with the state as four bytes.
func (c *conn) getVBucket(b *bucket, f mcbp.Frame) *mcbp.Packet {
	v := b.vb(f.VBucket())
	if v == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	v.mu.Lock()
	state := v.state
	v.mu.Unlock()
	return success(f, binary.BigEndian.AppendUint32(nil, uint32(state)))
}

// delVBucket answers DEL_VBUCKET once the copy is deleted. With "async=0" it also waits for the
// deletion on disk, and answers with a temporary failure if that takes too long.
func (c *conn) delVBucket(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if value := string(f.Value()); value != "" && value != "async=0" {
		return c.answer(f, mcbp.StatusInvalid)
	}
	status := b.markManaged()
	if status == mcbp.StatusSuccess {
		status = b.deleteVBucket(f.VBucket())
	}
	if status == mcbp.StatusSuccess && len(f.Value()) > 0 && b.flusher != nil && c.end() == nil {
		var alive bool
		if status, alive = c.awaitDisk(b.flusher.barrier()); !alive {
			return nil
		}
	}
	return c.answer(f, status)
}

// allVBSeqnos answers GET_ALL_VB_SEQNOS with a vbucket number and a seqno for each copy, ordered by
// vbucket. It lists the copies in the requested state, or by default all that are not dead.
//
// The seqno is the high seqno, with these exceptions:
//   - If the request names a collection, only that collection's documents and deletions count.
//   - If the client has negotiated neither collections nor synchronous replication, prepares and
//     aborts don't count.
//   - If the copy has collections but the client hasn't negotiated them, only the default
//     collection's documents and deletions count.
func (c *conn) allVBSeqnos(b *bucket, f mcbp.Frame) *mcbp.Packet {
	var state mcbp.VBucketState
	collection, one := uint32(0), false
	switch x := f.Extras(); len(x) {
	case 0:
	case 8:
		if !c.features.has(mcbp.FeatureCollections) {
			return c.answer(f, mcbp.StatusInvalid)
		}
		collection, one = binary.BigEndian.Uint32(x[4:]), true
		if !b.currentManifest().open.has(collection) {
			return c.answer(f, mcbp.StatusUnknownCollection)
		}
		fallthrough
	case 4:
		wanted := binary.BigEndian.Uint32(x)
		if wanted > uint32(mcbp.VBucketDead) {
			return c.answer(f, mcbp.StatusInvalid)
		}
		state = mcbp.VBucketState(wanted)
	}
	p := mcbp.Response(f, mcbp.StatusSuccess)
	for v := range b.copies() {
		v.mu.Lock()
		has, high := v.state, v.high
		if !c.features.has(mcbp.FeatureCollections) && !c.features.has(mcbp.FeatureSyncReplication) {
			high = v.visible
		}
		if one || (v.collections.Load() != nil && !c.features.has(mcbp.FeatureCollections)) {
			high = v.newestIn(collection) // without collections, the default one
		}
		v.mu.Unlock()
		if has == state || (state == mcbp.VBucketMissing && has != mcbp.VBucketDead) {
			p.Value = binary.BigEndian.AppendUint16(p.Value, v.id)
			p.Value = binary.BigEndian.AppendUint64(p.Value, high)
		}
	}
	return p
}

// failoverLog answers both forms of GET_FAILOVER_LOG.
func (c *conn) failoverLog(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if f.ExtrasLen() != 0 || f.KeyLen() != 0 || len(f.Value()) != 0 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	v := b.vb(f.VBucket())
	if v == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return success(f, mcbp.AppendFailoverLog(nil, v.log))
}

// persistenceWaiter is an unanswered SEQNO_PERSISTENCE. done is closed when it can be answered.
type persistenceWaiter struct {
	seqno uint64
	done  chan struct{}
}

// releaseWaiters wakes the waiters whose seqno is persisted, or all waiters if the copy was
// deleted. The caller holds mu.
func (v *vbucket) releaseWaiters() {
	v.waiters = slices.DeleteFunc(v.waiters, func(w *persistenceWaiter) bool {
		ready := v.deleted || v.persistedSeqno() >= w.seqno
		if ready {
			close(w.done)
		}
		return ready
	})
}

// await registers and returns a waiter that is woken when seqno is on disk. It returns nil if seqno
// is on disk already, or if the copy has been deleted.
func (v *vbucket) await(seqno uint64) *persistenceWaiter {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.deleted || v.persistedSeqno() >= seqno {
		return nil
	}
	w := &persistenceWaiter{seqno: seqno, done: make(chan struct{})}
	v.waiters = append(v.waiters, w)
	v.expedite()
	return w
}

func (v *vbucket) stopWaiting(gone *persistenceWaiter) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.waiters = slices.DeleteFunc(v.waiters, func(w *persistenceWaiter) bool { return w == gone })
}

// seqnoPersistence answers SEQNO_PERSISTENCE once the seqno is on disk, or with a temporary failure
// if that takes too long. Answers are sent in request order, so the client's later requests wait
// too. A DCP connection must not block like that, so it may not send this command.
func (c *conn) seqnoPersistence(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if c.end() != nil {
		return c.answer(f, mcbp.StatusNotSupported)
	}
	v := b.vb(f.VBucket())
	if v == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	status := mcbp.StatusSuccess
	if w := v.await(binary.BigEndian.Uint64(f.Extras())); w != nil {
		var alive bool
		status, alive = c.awaitDisk(w.done)
		v.stopWaiting(w)
		if !alive {
			return nil
		}
	}
	if c.node.disk == nil && c.node.opts.Faults != nil {
		c.flush()
		c.node.beforeDisk(b.name, DiskWrite, c.done)
	}
	if b.vb(f.VBucket()) != v {
		status = mcbp.StatusNotMyVBucket
	}
	why := ""
	if status == mcbp.StatusTemporaryFailure && b.flusher != nil {
		why = b.flusher.trouble.forClients()
	}
	return c.withReason(c.answer(f, status), why)
}

// maxFailoverEntries is the maximum length of a failover log, as in real engines.
const maxFailoverEntries = 25

// failoverLog has the branches of a vbucket's history, newest first. It is never empty.
type failoverLog []mcbp.FailoverEntry

// newUUID returns a random vbucket UUID: 48 bits, and never 0, which means "from scratch" in a
// STREAM_REQ.
func newUUID() uint64 { return rand.Uint64N(1<<48-1) + 1 }

func newFailoverLog() failoverLog { return failoverLog{{UUID: newUUID()}} }

func (l failoverLog) uuid() uint64 { return l[0].UUID }

// branch starts a new history after seqno. Entries after seqno belong to an abandoned branch and
// are removed.
func (l failoverLog) branch(seqno uint64) failoverLog { return l.branchAs(seqno, newUUID()) }

// branchAs is like branch, but uses uuid for the new history.
func (l failoverLog) branchAs(seqno, uuid uint64) failoverLog {
	kept := l.prune(seqno)
	if len(kept) == maxFailoverEntries {
		kept = kept[:maxFailoverEntries-1]
	}
	return slices.Insert(kept, 0, mcbp.FailoverEntry{UUID: uuid, Seqno: seqno})
}

// prune removes entries that start after seqno. The result may be empty.
func (l failoverLog) prune(seqno uint64) failoverLog {
	for i, e := range l {
		if e.Seqno <= seqno {
			return slices.Clone(l[i:])
		}
	}
	return nil
}

// resumption holds what a producer needs to know to decide whether a STREAM_REQ can start at the
// requested seqno, or whether the consumer must first roll back.
type resumption struct {
	request mcbp.StreamRequest
	// consumerPurge is the purge seqno that the consumer claims to know; 0 if it sends none.
	consumerPurge uint64
	// high, purge and log are the producer's high seqno, purge seqno and failover log.
	high, purge uint64
	log         failoverLog
}

// rollback returns the seqno that the consumer must roll back to before it can stream, and whether
// it must. The order of the rules matters.
func (r resumption) rollback() (seqno uint64, needed bool) {
	start := r.request.Start
	snapStart := r.request.SnapStart
	snapEnd := r.request.SnapEnd
	strict := r.request.Flags&mcbp.StreamFlagStrictVBUUID != 0
	if start == 0 && (r.request.VBUUID == 0 || !strict) {
		return 0, false
	}
	ignorePurged := r.request.Flags&mcbp.StreamFlagIgnorePurged != 0
	if start != 0 && start < r.purge && r.consumerPurge != r.purge && !ignorePurged {
		return 0, true
	}
	at := slices.IndexFunc(r.log, func(e mcbp.FailoverEntry) bool { return e.UUID == r.request.VBUUID })
	if at < 0 {
		return 0, true
	}
	upper := r.high
	if at > 0 {
		upper = r.log[at-1].Seqno
	}
	if start == snapStart {
		snapEnd = start
	}
	if snapEnd <= upper {
		return 0, false
	}
	if start == snapEnd {
		snapStart = start
	}
	return min(upper, snapStart), true
}
