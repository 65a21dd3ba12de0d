package kvnode

import (
	"encoding/json"
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// activeStream is the producer's side of a DCP stream: it sends the changes of one vbucket.
//
// Every change to the vbucket puts the stream on its producer's ready list, unless the queued flag
// shows that it is already there. The connection's writer goroutine clears the flag before it looks
// for changes. A change that arrives any later therefore queues the stream again, and none is
// missed.
type activeStream struct {
	p       *producer
	vb      *vbucket
	request mcbp.StreamRequest
	opened  time.Time
	// queued means that the stream is on its producer's list of streams that may have something to
	// send.
	queued atomic.Bool
	// last is 0 until the stream is told to end. It is then set to endBase plus the reason to send
	// in the STREAM_END, or to the constant abandoned if no STREAM_END is to be sent.
	last atomic.Uint64
	// sent is the newest seqno in the outbox.
	sent     atomic.Uint64
	takeover takeover
	backfill backfill
	// syncWrites means that the consumer receives the messages of durable writes. node is the
	// consumer's name in topologies, and is set only if its acknowledgements count.
	syncWrites bool
	node       string
	// flatEvents means that the consumer gets changes of collections as FlatBuffers.
	flatEvents bool
	filter     *streamFilter

	// Only the connection's writer goroutine uses the fields below.
	//
	// queue holds the unsent items of the current snapshot. captured is the highest seqno that has
	// been put in queue so far. marked is the end seqno of the last snapshot marker sent.
	queue    []entry
	buffer   []entry
	captured uint64
	marked   uint64
	// These two seqnos say how far the consumer's copy is complete:
	//   - from: before the consumer receives the queued items.
	//   - whole: after it has received them.
	//
	// A durable write that was prepared at or before the seqno in from can be completed with a
	// COMMIT rather than a full mutation, because the consumer has its prepare.
	whole, from uint64
	markers     int
}

const (
	abandoned uint64 = 1
	endBase   uint64 = 2
)

// newActiveStream creates a stream that sends nothing yet. Its queued flag is set although it is
// not on the ready list, so notify has no effect. To start the stream, clear the flag and call
// notify. The caller holds the vbucket's lock.
func newActiveStream(p *producer, v *vbucket, r mcbp.StreamRequest, filter *streamFilter) *activeStream {
	s := &activeStream{
		p: p, vb: v, request: r, opened: time.Now(), captured: r.Start, whole: r.Start,
		syncWrites: p.settings.syncWrites, flatEvents: p.settings.flatEvents, filter: filter,
	}
	if r.Start < r.SnapEnd {
		s.whole = r.SnapStart // the snapshot omits writes that were completed inside it
	}
	if s.syncWrites {
		s.node = p.settings.consumerName
	}
	s.queued.Store(true)
	s.sent.Store(r.Start)
	if v.outOfMemory(r.Start) {
		s.backfill.expect()
	}
	return s
}

// mayStream checks whether a copy accepts a STREAM_REQ with these flags. A replica can be streamed
// from, but not taken over. The caller holds mu.
func (v *vbucket) mayStream(flags uint32) bool {
	switch {
	case v.deleted:
		return false
	case v.state == mcbp.VBucketActive:
		return true
	}
	return v.state == mcbp.VBucketReplica && flags&(mcbp.StreamFlagActiveOnly|mcbp.StreamFlagTakeover) == 0
}

// notify queues the stream. Any goroutine may call it, with the vbucket locked or not.
func (s *activeStream) notify() {
	if s.queued.CompareAndSwap(false, true) {
		s.p.ready.push(s)
		s.p.c.signal()
	}
}

// end makes a STREAM_END the last thing that the stream sends. The first reason wins.
func (s *activeStream) end(reason mcbp.EndReason) {
	if s.last.CompareAndSwap(0, endBase+uint64(reason)) {
		s.notify()
	}
}

// abandon ends the stream without a STREAM_END.
func (s *activeStream) abandon() { s.last.CompareAndSwap(0, abandoned) }

func (s *activeStream) ending() bool { return s.last.Load() != 0 }

// remaining is the number of items not in the outbox yet.
func (s *activeStream) remaining() uint64 {
	s.vb.mu.Lock()
	defer s.vb.mu.Unlock()
	return uint64(s.vb.items.countSince(s.sent.Load(), math.MaxInt))
}

const (
	// fillLimit is how many bytes a producer gathers for one write.
	fillLimit = 256 << 10
	// burstLimit is how many bytes a stream may send before the next stream gets to send.
	burstLimit = 32 << 10
)

// fill lets the ready streams send in turn, until the outbox holds enough data for a write or flow
// control stops them.
func (p *producer) fill() {
	for p.c.out.len() < fillLimit && p.windowOpen() {
		s := p.ready.pop()
		if s == nil {
			return
		}
		s.queued.Store(false)
		if s.advance() {
			s.notify()
		}
	}
}

// advance gives the stream one turn to send, of about burstLimit bytes at most. It reports whether
// the stream should get another turn without waiting for new changes. Only the connection's writer
// goroutine calls it, and only while flow control allows sending.
func (s *activeStream) advance() (again bool) {
	if last := s.last.Load(); last != 0 {
		s.finish(last)
		return false
	}
	if s.takeover.isWaiting() {
		return false
	}
	if len(s.queue) == 0 && (s.captured >= s.request.End || !s.capture()) {
		if s.ending() {
			return true
		}
		s.handleCaughtUp() // a stream that ends queues itself again
		return false
	}
	s.sendItems()
	return true
}

// capture starts the next snapshot: it queues all changes since the previous one, and sends a
// snapshot marker. It collects the items atomically, so later writes don't affect the snapshot
// while it is being sent.
//
// The snapshot may extend beyond the stream's end seqno. Only the newest version of each document
// is kept, so stopping at that seqno would omit documents that were written before it and
// overwritten after it.
func (s *activeStream) capture() bool {
	if s.isDiskOnly() {
		return s.captureDisk()
	}
	v := s.vb
	v.mu.Lock()
	if s.captured > 0 && s.captured < v.purged && s.request.Flags&mcbp.StreamFlagIgnorePurged == 0 {
		v.mu.Unlock()
		v.removeStream(s)
		s.end(mcbp.EndRollback)
		return false
	}
	disk := v.outOfMemory(s.captured)
	s.queue = v.items.since(s.buffer[:0], s.captured)
	high := v.high
	end := max(high, v.snapEnd)
	visible := v.visible
	completed := v.durability.highCompleted
	held := v.durability.highPrepared
	if visible == high {
		visible = end
	}
	s.takeover.blockWritesIfSlow(s)
	v.mu.Unlock()

	s.from = s.whole
	s.whole = high
	s.captured = high
	if !s.showsAll() {
		end = s.hide(end)
	}
	if !disk {
		s.backfill.begin(0)
	} else {
		s.backfill.begin(len(s.queue))
	}
	if len(s.queue) == 0 {
		return false
	}
	s.buffer = s.queue
	// Send a marker unless the previous one already covers these items. A marker can cover future
	// items if this copy is a replica in the middle of a snapshot, because the marker announces the
	// end of that whole snapshot.
	if newest := s.queue[len(s.queue)-1].seqno(); newest > s.marked {
		end = min(end, max(s.request.End, high))
		s.mark(mcbp.SnapshotMarker{
			Start: s.queue[0].seqno(), End: end, MaxVisible: min(visible, end), HighCompleted: completed, HighPrepared: held,
		}, disk)
	}
	return true
}

// mark sends a snapshot marker.
//
// The first marker of a stream starts at the snapshot start in the consumer's STREAM_REQ, because
// the stream may be sending the rest of a snapshot that the consumer has only in part. The consumer
// needs to remember that start: until the snapshot is complete it lacks documents, and after a
// failover it would have to roll back to there.
func (s *activeStream) mark(m mcbp.SnapshotMarker, disk bool) {
	m.VBucket = s.vb.id
	m.Opaque = s.request.Opaque
	m.Flags = mcbp.SnapshotMemory
	m.Version = s.p.marker(disk)
	if disk {
		m.Flags = mcbp.SnapshotDisk | mcbp.SnapshotCheckpoint
	}
	if s.markers == 0 {
		m.Start = s.request.SnapStart
		m.Flags |= mcbp.SnapshotCheckpoint
	}
	if s.isTakeover() {
		m.Flags |= mcbp.SnapshotAck
		s.takeover.unacknowledged.Add(1)
	}
	s.markers++
	s.marked = m.End
	s.p.put(m.Append(nil))
}

// marker returns the format version for a snapshot marker. Only disk snapshots use the
// newest version.
func (p *producer) marker(disk bool) mcbp.MarkerVersion {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.settings.syncWrites:
		return mcbp.MarkerV1
	case disk && p.settings.marker22:
		return mcbp.MarkerV22
	}
	return mcbp.MarkerV20
}

// sendItems moves queued items to the connection's output buffer. It stops when the queue is empty,
// when it has written burstLimit bytes, or when the flow-control window is full.
func (s *activeStream) sendItems() {
	window, outstanding := s.p.window.Load(), s.p.outstanding.Load()
	b := s.p.c.out.begin()
	before := len(b)
	written, extra := int64(0), int64(0)
	for len(s.queue) > 0 && written < burstLimit && (window == 0 || outstanding+written+extra < window) {
		it := s.queue[0].item()
		s.queue = s.queue[1:]
		b = s.encode(b, it)
		written = int64(len(b) - before)
		if it.kind == prepared {
			extra += prepareSurcharge
		}
		s.sent.Store(it.seqno)
		s.backfill.countSent()
		s.p.itemsSent.Add(1)
	}
	s.p.outstanding.Add(written + extra)
	s.p.c.out.end(b)
	if len(s.queue) == 0 {
		clear(s.buffer)
		if cap(s.buffer) > bufferKeep {
			s.buffer = nil
		}
	}
}

// prepareSurcharge is the number of bytes that flow control counts for a PREPARE in
// addition to its size.
const prepareSurcharge = 2

// bufferKeep is the longest list of items that a stream keeps for reuse.
const bufferKeep = 64

// encode appends an item as a MUTATION, DELETION or EXPIRATION, or as part of a durable write. A
// committed durable write is sent as a COMMIT if the consumer already has its prepare.
func (s *activeStream) encode(b []byte, it *item) []byte {
	if isEvent(it.key) {
		return s.encodeEvent(b, it)
	}
	key := append(make([]byte, 0, maxDocumentKey), it.key...)
	if !s.p.collections && len(key) > 0 {
		key = key[1:]
	}
	if it.kind != document || (s.syncWrites && it.prior != 0 && it.prior <= s.from) {
		return s.encodeSyncWrite(b, it, key)
	}
	value, datatype := s.p.visibleValue(it)
	if !it.deleted {
		m := mcbp.Mutation{
			VBucket: s.vb.id, Opaque: s.request.Opaque, Datatype: datatype, CAS: it.cas, BySeqno: it.seqno,
			RevSeqno: it.rev, Flags: it.flags, Expiration: it.expiry, Key: key, Value: value,
		}
		if s.p.flags&mcbp.OpenFlagNoValue != 0 && !s.p.xattrs && s.backfill.in() == fromDisk { // as engines do
			m.CAS = 0
		}
		return m.Append(b)
	}
	m := mcbp.Deletion{
		VBucket: s.vb.id, Opaque: s.request.Opaque, Datatype: datatype, CAS: it.cas, BySeqno: it.seqno,
		RevSeqno: it.rev, Key: key, Value: value,
	}
	switch {
	case it.expired && s.p.expirations.Load():
		m.Version, m.DeleteTime = mcbp.DeletionByExpiry, it.deleteTime
	case s.p.flags&mcbp.OpenFlagDeleteTimes != 0:
		m.Version, m.DeleteTime = mcbp.DeletionV2, it.deleteTime
	}
	return m.Append(b)
}

// withoutBody returns an item's value and datatype for a consumer that asked for no values. Only
// the extended attributes remain, and only if the consumer asked for them. With
// [mcbp.OpenFlagNoValueKeepType], the datatype still describes the whole document.
func (p *producer) withoutBody(it *item) (value []byte, datatype mcbp.Datatype) {
	if section, _, status := it.split(); p.xattrs && status == mcbp.StatusSuccess && section != nil {
		value, datatype = section, mcbp.DatatypeXattr
	}
	if p.flags&mcbp.OpenFlagNoValueKeepType != 0 {
		datatype = it.datatype & p.datatypes
	}
	return value, datatype
}

// visibleValue returns an item's value in the form that the consumer can read: decompressed if the
// consumer did not negotiate compression, and with only the extended attributes that it asked for.
func (p *producer) visibleValue(it *item) ([]byte, mcbp.Datatype) {
	if !it.deleted && p.flags&(mcbp.OpenFlagNoValue|mcbp.OpenFlagNoValueKeepType) != 0 {
		return p.withoutBody(it)
	}
	if it.datatype&mcbp.DatatypeXattr != 0 && !(p.xattrs && (p.deletedXattrs || !it.deleted)) {
		switch {
		case it.deleted && p.xattrs:
			return it.tombstoneValue()
		case it.deleted:
			return nil, 0
		}
		_, body, _ := it.split()
		return body, it.datatype & p.datatypes & mcbp.DatatypeJSON
	}
	value := it.value
	if it.datatype&^p.datatypes&mcbp.DatatypeSnappy != 0 {
		if inflated, err := snappyDecode(value, maxStored); err == nil {
			value = inflated
		}
	}
	return value, it.datatype & p.datatypes
}

// handleCaughtUp decides what a stream does when it has sent everything.
func (s *activeStream) handleCaughtUp() {
	switch {
	case s.captured >= s.request.End:
		s.vb.removeStream(s)
		s.end(mcbp.EndOK)
	case s.filter.empty():
		s.vb.removeStream(s)
		s.end(mcbp.EndFilterEmpty)
	case s.isTakeover():
		s.takeover.step(s)
	}
}

// finish sends the stream's STREAM_END and removes the stream from its producer. No STREAM_END is
// sent for a stream that was ended with [activeStream.abandon].
func (s *activeStream) finish(last uint64) {
	s.queue, s.buffer = nil, nil
	p := s.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if last != abandoned && !p.dead {
		m := mcbp.StreamEnd{VBucket: s.vb.id, Opaque: s.request.Opaque, Reason: mcbp.EndReason(last - endBase)}
		p.send(s.vb.id, m.Append(nil))
	}
	if p.streams[s.vb.id] == s {
		delete(p.streams, s.vb.id)
	}
}

// streamFilter restricts a stream to a set of collections, or to a scope with all its current and
// future collections. The filter is updated by the collection events that pass through it. A nil
// filter matches everything.
type streamFilter struct {
	// events means that the consumer supports collections.
	events      bool
	collections []uint32
	// scoped means that the filter selects a scope. gone means that the scope was dropped.
	scoped, gone bool
	scope        uint32
}

// streamOptions is the value of a STREAM_REQ.
type streamOptions struct {
	purge       uint64
	collections []uint32
	scope       uint32
	// limited means that the request has a filter. scoped means that the filter selects a scope.
	limited, scoped bool
}

// parseStreamOptions parses the JSON value of a STREAM_REQ. It rejects a stream ID, because this
// node doesn't support several streams for one vbucket on a connection.
func parseStreamOptions(value []byte) (o streamOptions, status mcbp.Status) {
	if len(value) == 0 {
		return o, mcbp.StatusSuccess
	}
	var from struct {
		Purge       *string         `json:"purge_seqno"`
		StreamID    json.RawMessage `json:"sid"`
		Collections *[]string       `json:"collections"`
		Scope       *string         `json:"scope"`
		UID         *string         `json:"uid"`
	}
	err := json.Unmarshal(value, &from)
	switch {
	case err != nil || (from.Collections != nil && from.Scope != nil):
		return o, mcbp.StatusInvalid
	case from.StreamID != nil:
		return o, mcbp.StatusStreamIDInvalid
	case from.Purge == nil && from.Collections == nil && from.Scope == nil && from.UID == nil:
		return o, mcbp.StatusInvalid
	}
	if from.Purge != nil {
		if o.purge, err = strconv.ParseUint(*from.Purge, 10, 64); err != nil {
			return o, mcbp.StatusInvalid
		}
	}
	var ids []string
	switch {
	case from.Scope != nil:
		ids = []string{*from.Scope}
		o.limited = true
		o.scoped = true
	case from.Collections != nil:
		ids, o.limited = *from.Collections, true
	}
	for _, text := range ids {
		id, err := strconv.ParseUint(text, 16, 32)
		if err != nil {
			return o, mcbp.StatusInvalid
		}
		o.collections, o.scope = append(o.collections, uint32(id)), uint32(id)
	}
	return o, mcbp.StatusSuccess
}

// filter builds the filter for a new stream. open is the set of collections in the source copy.
// Consumers that do not support collections get only the default collection.
func (o streamOptions) filter(open *collectionSet, collections bool) (*streamFilter, mcbp.Status) {
	switch {
	case !collections:
		o = streamOptions{limited: true, collections: []uint32{defaultCollection}}
	case !o.limited:
		return nil, mcbp.StatusSuccess
	case o.scoped:
		if !open.hasScope(o.scope) {
			return nil, mcbp.StatusUnknownScope
		}
		f := &streamFilter{events: true, scoped: true, scope: o.scope}
		for _, c := range open.collections {
			if c.scope == o.scope {
				f.collections = append(f.collections, c.id)
			}
		}
		return f, mcbp.StatusSuccess
	}
	for _, id := range o.collections {
		if !open.has(id) {
			return nil, mcbp.StatusUnknownCollection
		}
	}
	return &streamFilter{events: collections, collections: o.collections}, mcbp.StatusSuccess
}

// admits reports whether an item passes the filter.
func (f *streamFilter) admits(it *item) bool {
	switch {
	case f == nil:
		return true
	case !isEvent(it.key):
		return slices.Contains(f.collections, collectionOf(it.key))
	}
	e := eventOf(it)
	inScope := f.scoped && e.scope == f.scope
	known := slices.Contains(f.collections, e.collection)
	switch e.kind {
	case mcbp.EventScopeCreate, mcbp.EventScopeDrop:
		f.gone = f.gone || (inScope && e.drops())
		return inScope
	case mcbp.EventCollectionEnd:
		f.collections = slices.DeleteFunc(f.collections, func(id uint32) bool { return id == e.collection })
	case mcbp.EventCollectionBegin:
		if inScope && !known {
			f.collections = append(f.collections, e.collection)
		}
	}
	return f.events && (known || inScope)
}

// empty reports whether the filter can never match an item again.
func (f *streamFilter) empty() bool {
	switch {
	case f == nil:
		return false
	case f.scoped:
		return f.gone
	}
	return len(f.collections) == 0
}

// isVisible reports whether the consumer gets to see an item.
func (s *activeStream) isVisible(it *item) bool {
	return (it.kind == document || s.syncWrites) && s.filter.admits(it) &&
		(s.flatEvents || !isEvent(it.key) || it.key[1] != settingsEvent)
}

// showsAll reports whether the consumer gets everything, as replicas do.
func (s *activeStream) showsAll() bool { return s.syncWrites && s.flatEvents && s.filter == nil }

// encodeEvent appends an event as a SYSTEM_EVENT.
func (s *activeStream) encodeEvent(b []byte, it *item) []byte {
	e := eventOf(it)
	m := e.message(s.flatEvents)
	m.VBucket = s.vb.id
	m.Opaque = s.request.Opaque
	m.BySeqno = it.seqno
	return m.Append(b)
}

// backfill tracks a stream's progress through the changes that its producer reads from disk,
// because they are no longer in the in-memory checkpoints. A node without a disk simulates a
// backfill for all but the newest changes.
//
// STAT dcp-vbtakeover answers differently in each of the three phases (see [backfillPhase]). That
// way a manager can tell "no items left" from "the items have not been counted yet". If it confused
// the two, it would move the vbucket too early.
type backfill struct {
	phase atomic.Int32
	// left is the number of items of a running backfill that are not in the outbox yet.
	left atomic.Int64
}

// backfillPhase says where a stream gets its items from.
type backfillPhase int32

const (
	// fromMemory: everything left is in the checkpoints.
	fromMemory backfillPhase = iota
	// notCounted: there will be a backfill, of a size that is not known yet.
	notCounted
	// fromDisk: the backfill is running.
	fromDisk
)

func (b *backfill) in() backfillPhase { return backfillPhase(b.phase.Load()) }

// expect records that the stream will start with a backfill whose size is not known yet.
func (b *backfill) expect() { b.phase.Store(int32(notCounted)) }

// begin records the number of items in the backfill, which is 0 if all items are in memory.
func (b *backfill) begin(items int) {
	b.left.Store(int64(items))
	phase := fromMemory
	if items > 0 {
		phase = fromDisk
	}
	b.phase.Store(int32(phase))
}

// countSent counts an item that was sent.
func (b *backfill) countSent() {
	if b.in() == fromDisk && b.left.Add(-1) == 0 {
		b.phase.Store(int32(fromMemory))
	}
}

// outOfMemory reports whether a stream that starts at seqno needs a backfill from disk, because
// some of the changes it needs have left the in-memory checkpoints. It has nothing to do with the
// memory quota. The caller holds mu.
func (v *vbucket) outOfMemory(seqno uint64) bool {
	limit := v.bucket.node.opts.CheckpointItems
	return seqno < v.purged || (v.high > seqno && v.high-seqno > uint64(limit) && v.items.countSince(seqno, limit+1) > limit)
}

// estimate returns the answer to dcp-vbtakeover for a live stream. The item count is meaningless
// until the backfill has been counted.
func (s *activeStream) estimate() (status, backfillRemaining string, items, memory uint64) {
	left := s.remaining()
	switch s.backfill.in() {
	case notCounted:
		return "calculating-item-count", "unknown", 0, 0
	case fromDisk:
		disk := min(uint64(max(s.backfill.left.Load(), 0)), left)
		return "backfilling", strconv.FormatUint(disk, 10), left, left - disk
	default:
		return "in-memory", "0", left, left
	}
}

// takeoverPhase is the progress of a vbucket's handover, from the view of the copy that
// gives it up.
type takeoverPhase int32

const (
	// takeoverStreaming: clients still write here; the stream catches up.
	takeoverStreaming takeoverPhase = iota
	// takeoverPending: the consumer was told to become pending and has not answered.
	takeoverPending
	// takeoverTail: this copy is now in the dead state, so clients can't write to it. The stream
	// sends the changes that remain.
	takeoverTail
	// takeoverActive: the consumer was told to become active and has not answered.
	takeoverActive
)

// takeover is the handover at the end of a stream with the takeover flag. The pump goroutine sends
// the requests, and the reader goroutine handles the answers.
type takeover struct {
	phase atomic.Int32
	// unacknowledged is the number of snapshot markers that the consumer has not answered.
	unacknowledged atomic.Int32
}

func (s *activeStream) isTakeover() bool { return s.request.Flags&mcbp.StreamFlagTakeover != 0 }

func (t *takeover) in(phase takeoverPhase) bool { return takeoverPhase(t.phase.Load()) == phase }

// isWaiting reports whether the takeover is waiting for the consumer to answer a state change.
// Nothing is streamed in the meantime.
func (t *takeover) isWaiting() bool { return t.in(takeoverPending) || t.in(takeoverActive) }

// step sends the next SET_VBUCKET_STATE once all changes have been sent and confirmed.
func (t *takeover) step(s *activeStream) {
	if t.unacknowledged.Load() > 0 {
		return
	}
	state, next := mcbp.VBucketPending, takeoverPending
	if t.in(takeoverTail) {
		state, next = mcbp.VBucketActive, takeoverActive
	}
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	if s.p.dead || s.ending() {
		return
	}
	t.phase.Store(int32(next))
	s.p.send(s.vb.id, mcbp.SetVBucketState{VBucket: s.vb.id, Opaque: s.request.Opaque, State: state}.Append(nil))
}

// blockWritesIfSlow makes the vbucket refuse client writes once a takeover stream has been open for
// longer than [Options].TakeoverMaxTime without catching up. Under constant writes, the takeover
// might otherwise never finish. The caller holds the vbucket's lock.
func (t *takeover) blockWritesIfSlow(s *activeStream) {
	if s.isTakeover() && t.in(takeoverStreaming) && !s.vb.backup && !s.ending() &&
		time.Since(s.opened) > s.p.c.node.opts.TakeoverMaxTime {
		s.vb.backup = true
	}
}

// handleMarkerAnswer handles the consumer's answer to a snapshot marker. Takeover streams ask for
// such answers, with which the consumer confirms that it has received the whole snapshot.
func (s *activeStream) handleMarkerAnswer(status mcbp.Status) {
	if !s.isTakeover() || s.takeover.unacknowledged.Load() == 0 {
		return
	}
	if status != mcbp.StatusSuccess {
		s.failTakeover()
		return
	}
	s.takeover.unacknowledged.Add(-1)
	s.notify()
}

// handleStateAnswer advances a takeover when the consumer replies to a SET_VBUCKET_STATE. There are
// two such replies. The first confirms that the consumer's copy is pending; our copy then changes
// to the dead state, but its streams stay open. The second confirms that the consumer's copy is
// active, which ends the takeover stream. The caller holds the producer's lock.
func (s *activeStream) handleStateAnswer(status mcbp.Status) {
	t, v := &s.takeover, s.vb
	if !t.isWaiting() {
		return
	}
	if status != mcbp.StatusSuccess {
		s.failTakeover()
		return
	}
	if t.in(takeoverActive) {
		v.removeStream(s)
		s.end(mcbp.EndOK)
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if s.ending() {
		return // a SET_VBUCKET came in between
	}
	v.state = mcbp.VBucketDead
	v.topology = nil
	v.backup = false
	v.markDirty()
	v.handleRoleChanged()
	s.p.c.node.log.Debug("vbucket_handed_over", "bucket", v.bucket.name, "vb", v.id, "conn", s.p.name.Name)
	t.phase.Store(int32(takeoverTail))
	s.notify()
}

// failTakeover ends a takeover that the consumer refused. The copy keeps its current state.
func (s *activeStream) failTakeover() {
	s.vb.removeStream(s)
	s.end(mcbp.EndDisconnected)
}
