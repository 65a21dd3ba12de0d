package kvnode

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Until a durable write is committed or aborted, it is stored as a prepare. A prepare has a seqno,
// and is streamed, counted and persisted like a document, but readers can't see it.
// durability_machine.go decides the outcome.
//
// A commit turns the prepare into the key's document, with a new seqno. An abort replaces the
// prepare with an abort marker, which stays until the key's next version. The marker is needed
// because every replica that has the prepare must learn of the abort, however long it has been
// disconnected.

// defaultDurabilityTimeout applies to durable writes without a timeout.
const defaultDurabilityTimeout = 30 * time.Second

// newDurability returns the initial durable-write state for a new vbucket copy in this bucket.
func (b *bucket) newDurability() durability {
	d := newDurability(b.member())
	d.copies = b.DurableCopies
	d.abortsOldest = b.node != nil && b.node.opts.AbortsWrongWrites
	return d
}

// syncWrite lets a client's connection wait for the outcome of its durable write. The other fields
// hold that outcome, and are valid once the done channel is closed.
type syncWrite struct {
	done   chan struct{}
	status mcbp.Status
	it     *item
	uuid   uint64
}

// durabilityOf returns the durability requirement of the current request, or nil if it has none.
//
// It refuses a durable write that arrives on a DCP connection. Answers are sent in request order,
// so while a durable write waits, all later requests on its connection wait too. That must not
// happen to a DCP connection.
func (c *conn) durabilityOf() (*mcbp.Durability, mcbp.Status) {
	if c.asked.durability != nil && c.end() != nil {
		return nil, mcbp.StatusNotSupported
	}
	return c.asked.durability, mcbp.StatusSuccess
}

// durabilityIn parses the durability requirement in a request's framing extras, and checks that the
// command op supports one. If the requirement has a valid length but invalid content, the status is
// always "invalid level", as in real engines, even if the fault lies in the timeout.
func durabilityIn(data []byte, op mcbp.Opcode) (*mcbp.Durability, mcbp.Status) {
	d, err := mcbp.ParseDurability(data)
	switch {
	case err == nil && mayBeDurable(op):
		return &d, mcbp.StatusSuccess
	case err != nil && (len(data) == 1 || len(data) == 3):
		return nil, mcbp.StatusDurabilityInvalidLevel
	case err == nil && (op == mcbp.OpTouch || op == mcbp.OpGetAndTouch):
		return nil, mcbp.StatusNotSupported
	}
	return nil, mcbp.StatusInvalid
}

// mayBeDurable reports whether op supports durable writes.
func mayBeDurable(op mcbp.Opcode) bool {
	switch op {
	case mcbp.OpSet, mcbp.OpAdd, mcbp.OpReplace, mcbp.OpDelete, mcbp.OpAppend, mcbp.OpPrepend, mcbp.OpIncrement, mcbp.OpDecrement:
		return true
	}
	return changesParts(op)
}

// writeDurably is [vbucket.write] for a durable write: it waits until the write is decided, and
// returns the committed version.
func (c *conn) writeDurably(
	v *vbucket, op mcbp.Opcode, it *item, cas uint64, d mcbp.Durability, now time.Time, stamps ...stamp,
) (*item, uint64, mcbp.Status) {
	if v.bucket.ephemeral && d.Level != mcbp.DurabilityMajority {
		return nil, 0, mcbp.StatusDurabilityInvalidLevel
	}
	if d.Timeout == 0 {
		d.Timeout = defaultDurabilityTimeout
	}
	it.level = d.Level
	w, status := v.prepare(op, it, cas, now, time.Now().Add(d.Timeout), stamps...)
	if status != mcbp.StatusSuccess {
		return nil, 0, status
	}
	c.stalled.Store(true)
	c.flush()
	if !v.waitFor(w, d.Timeout, c.done) {
		return nil, 0, mcbp.StatusSyncWriteAmbiguous // the client has gone, so nobody reads this status
	}
	return w.it, w.uuid, w.status
}

// waitFor waits until w is committed or aborted, which happens at the latest when it times out. It
// returns false if the client has disconnected; the write continues regardless.
func (v *vbucket) waitFor(w *syncWrite, timeout time.Duration, gone <-chan struct{}) bool {
	over := time.NewTimer(timeout)
	defer over.Stop()
	for {
		select {
		case <-w.done:
			return true
		case <-gone:
			return false
		case <-over.C:
			v.mu.Lock()
			v.progress()
			v.mu.Unlock()
			over.Reset(tick)
		}
	}
}

// prepare starts a client's durable write, which must pass the same checks as a plain write.
func (v *vbucket) prepare(op mcbp.Opcode, it *item, cas uint64, now, deadline time.Time, stamps ...stamp) (*syncWrite, mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	status := v.admits()
	switch {
	case status != mcbp.StatusSuccess:
		return nil, status
	case !v.durability.isPossible():
		return nil, mcbp.StatusDurabilityImpossible
	}
	if status = v.accepts(op, it, cas, now); status != mcbp.StatusSuccess {
		return nil, status
	}
	if it.deleted {
		if status = v.bucket.checkQuota(it.size()); status != mcbp.StatusSuccess {
			return nil, status
		}
	}
	it.kind = prepared
	it.cas = v.nextCAS()
	it.seqno = v.high + 1
	for _, complete := range stamps {
		complete(it)
	}
	w := &syncWrite{done: make(chan struct{})}
	v.writers[it.seqno] = w
	v.bucket.undecided.Add(1)
	v.holdUntil(it, deadline)
	v.progress()
	return w, mcbp.StatusSuccess
}

// pending is the undecided prepare of a key, or nil. The caller holds mu.
func (v *vbucket) pending(key string) *item {
	if p := v.items.mark(key); p != nil && p.kind == prepared {
		return p
	}
	return nil
}

// isRecommitting reports whether key has an undecided prepare from before this copy became active.
// Readers of such a key must wait. The previous active may have committed that write already, so a
// client may have seen the new value, and must not be given the old one again. The caller holds mu.
func (v *vbucket) isRecommitting(key string) bool {
	p := v.pending(key)
	return p != nil && v.writers[p.seqno] == nil
}

// hold stores the prepare of a durable write, or the marker of an aborted one. A prepare stored
// this way never times out. The caller holds mu and has set the item's seqno.
func (v *vbucket) hold(it *item) { v.holdUntil(it, time.Time{}) }

func (v *vbucket) holdUntil(it *item, deadline time.Time) {
	if old := v.items.mark(it.key); old != nil {
		v.endPrepare(old)
		it.follows(old)
	}
	v.items.put(it)
	v.lastCAS = max(v.lastCAS, it.cas)
	if it.kind == prepared {
		v.durability.prepare(preparedWrite{seqno: it.seqno, key: it.key, level: it.level, deadline: deadline})
	} else {
		v.durability.recordCompletion(it.prior)
	}
	v.advance(it.seqno)
	if it.kind == prepared && v.durability.needsDisk(it.level) {
		v.expedite()
	}
}

// endPrepare removes a prepare, or the marker of an aborted one, from the copy's items. If the item
// is a prepare, its write is also taken off the queue of undecided durable writes. The caller holds
// mu.
func (v *vbucket) endPrepare(old *item) {
	v.items.unmark(old.key)
	if old.kind == prepared {
		v.durability.recordCompletion(old.seqno)
	}
}

// commitAt returns the document that results from committing this prepare at seqno.
func (it *item) commitAt(seqno uint64) *item {
	return &item{
		key: it.key, value: it.value, datatype: it.datatype, deleted: it.deleted, cas: it.cas, seqno: seqno, rev: it.rev, flags: it.flags,
		expiry: it.expiry, deleteTime: it.deleteTime, prior: it.seqno,
	}
}

// abortAt returns the abort marker that results from aborting this prepare at seqno.
func (it *item) abortAt(seqno uint64) *item {
	return &item{kind: aborted, key: it.key, deleted: true, cas: it.cas, seqno: seqno, rev: it.rev, prior: it.seqno}
}

// progress moves durable writes forward. On an active, it commits those that have met their
// durability requirement, and aborts those that have timed out. On any other copy, it acknowledges
// new prepares to the active.
//
// It is called when a change arrives, is persisted or is acknowledged, and as time passes. The
// caller holds mu.
func (v *vbucket) progress() {
	complete, persisted := v.high, v.persistedSeqno()
	if v.state != mcbp.VBucketActive {
		// For durable writes, a copy that isn't active only counts whole snapshots as received or
		// persisted. After a crash, it can't rely on a prepare from a partly written snapshot.
		persisted, _ = v.persistedSnapshot()
		complete, _ = v.snapshot()
		if v.high >= v.snapEnd {
			v.durability.raiseCompleted(min(v.snapCompleted, v.high))
		}
	}
	v.durability.recordProgress(complete, persisted)
	for _, end := range v.durability.decide(time.Now()) {
		v.end(end)
	}
	v.acknowledge()
}

// end commits the prepare that e names if e.commit is set, and otherwise aborts it. It then wakes
// the client that is waiting for the write, if there is one. The caller holds mu.
func (v *vbucket) end(e completion) {
	p, status := v.items.mark(e.key), mcbp.StatusSuccess
	it := p.commitAt(v.high + 1)
	if e.commit {
		v.put(it)
	} else {
		status = mcbp.StatusSyncWriteAmbiguous
		v.hold(p.abortAt(v.high + 1))
	}
	if w := v.writers[e.seqno]; w != nil {
		w.it, w.uuid = it, v.log.uuid()
		v.release(e.seqno, status)
	}
}

// release wakes the client that waits for a write. The caller holds mu.
func (v *vbucket) release(seqno uint64, status mcbp.Status) {
	w := v.writers[seqno]
	delete(v.writers, seqno)
	v.bucket.undecided.Add(-1)
	w.status = status
	close(w.done)
}

// handleRoleChanged is called after a change of state or topology. If this copy is no longer
// active, clients waiting for writes are told that the outcome is unknown. The caller holds mu.
func (v *vbucket) handleRoleChanged() {
	active := v.state == mcbp.VBucketActive && !v.deleted
	if active {
		v.followManifest()
	}
	v.durability.setRole(active, chainsOf(v.topology))
	if !active {
		for seqno := range v.writers {
			v.release(seqno, mcbp.StatusSyncWriteAmbiguous)
		}
	}
	if !v.deleted {
		v.progress()
	}
}

// chainsOf parses a valid topology. A null, which stands for a missing copy, becomes an empty name.
func chainsOf(topology []byte) (chains []chain) {
	if json.Unmarshal(topology, &chains) != nil {
		return nil
	}
	return chains
}

// expireSyncWrites aborts the durable writes that have timed out, even if their clients have
// disconnected.
func (n *Node) expireSyncWrites() {
	for _, b := range n.allBuckets() {
		if b.undecided.Load() == 0 {
			continue
		}
		for v := range b.copies() {
			v.mu.Lock()
			if len(v.writers) > 0 {
				v.progress()
			}
			v.mu.Unlock()
		}
	}
}

// findVisible returns the seqno of the newest document or deletion, ignoring prepares and aborts.
// If no item is stored at the high seqno, the kind of that change is unknown, so the result is the
// high seqno. The caller holds mu.
func (v *vbucket) findVisible() uint64 {
	if v.items.newest() < v.high {
		return v.high
	}
	for _, e := range v.items.newestFirst() {
		if e.kind() == document {
			return e.seqno()
		}
	}
	return 0
}

// acknowledge tells the active the seqno up to which this copy has received all prepares. It sends
// nothing unless that seqno has risen since the last acknowledgement. The caller holds mu.
func (v *vbucket) acknowledge() {
	if s := v.passive; s != nil && v.state != mcbp.VBucketActive && s.acknowledges && v.durability.highPrepared > s.acknowledged {
		s.acknowledged = v.durability.highPrepared
		s.consumer.put(mcbp.SeqnoMessage{
			Opcode: mcbp.OpDCPSeqnoAcknowledged, VBucket: v.id, Opaque: s.opaque, Seqno: s.acknowledged,
		}.Append(nil))
		s.consumer.c.signal()
	}
}

// handleAck handles a replica's acknowledgement of prepares. The replica must have identified
// itself with the DCP control consumer_name. Otherwise it can't be matched to a node of the
// topology, and its acknowledgement is ignored.
func (p *producer) handleAck(f mcbp.Frame) {
	s := p.streams[f.VBucket()]
	m, err := mcbp.ParseSeqnoMessage(f)
	switch {
	case err != nil:
		p.respond(f.VBucket(), f, mcbp.StatusInvalid)
	case s == nil || s.ending() || s.request.Opaque != f.Opaque() || s.node == "":
		// Ignore the acknowledgement: its stream has ended, or the replica has sent no
		// consumer_name, so we can't tell which node it is.
	default:
		s.vb.handleAck(s, m.Seqno)
	}
}

func (v *vbucket) handleAck(s *activeStream, seqno uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !slices.Contains(v.streams, s) {
		return // its vbucket has ended it meanwhile
	}
	v.durability.recordAck(s.node, min(seqno, s.sent.Load()))
	v.progress()
}

// prepareOf converts a producer's PREPARE message to an item, and leaves the item's key unset. If
// the prepared write is a deletion, the message's Expiration field carries the time of the deletion
// instead of an expiry.
func prepareOf(m mcbp.Prepare) *item {
	it := &item{
		kind: prepared, level: m.Level, value: m.Value, datatype: m.Datatype, cas: m.CAS, seqno: m.BySeqno,
		rev: m.RevSeqno, flags: m.Flags, expiry: m.Expiration, deleted: m.Deleted,
	}
	if it.deleted {
		it.expiry, it.deleteTime = 0, m.Expiration
	}
	return it
}

// omitsPreparesFrom returns the seqno from which prepares may be missing from the snapshot that the
// copy is receiving. That is the snapshot's first seqno, or 0 if none can be missing. The caller
// holds mu.
//
// A prepare can be missing if its write was also committed or aborted within the same snapshot. The
// producer may then send only the outcome, and a committed write looks like any other document.
func (v *vbucket) omitsPreparesFrom() uint64 {
	if v.snapCompleted <= v.snapStart {
		return 0
	}
	return v.snapStart + 1
}

// handleCompletion applies the active's decision on a durable write. The consumer is locked.
func (c *consumer) handleCompletion(s *passiveStream, m mcbp.Completion) mcbp.Status {
	key, status := c.documentKey(s.vb, m.Key)
	if status != mcbp.StatusSuccess {
		return status
	}
	if m.Prepared == 0 || m.Prepared >= m.Seqno {
		return mcbp.StatusInvalid
	}
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := s.admits(m.Seqno); status != mcbp.StatusSuccess {
		return status
	}
	p := v.pending(key)
	switch {
	case m.Opcode == mcbp.OpDCPAbort:
		// Store an abort marker even if the prepare that it aborts never reached this copy.
		v.hold(&item{kind: aborted, key: key, deleted: true, seqno: m.Seqno, prior: m.Prepared, since: v.omitsPreparesFrom()})
	case p == nil || p.seqno != m.Prepared:
		return mcbp.StatusKeyNotFound // cannot continue without the document
	default:
		v.put(p.commitAt(m.Seqno))
	}
	v.progress()
	return mcbp.StatusSuccess
}

// encodeSyncWrite appends to b the DCP message for an item that is not a plain document: a prepare,
// a commit or an abort. For a gap, which stands for items that were filtered out, it appends
// SEQNO_ADVANCED.
func (s *activeStream) encodeSyncWrite(b []byte, it *item, key []byte) []byte {
	switch it.kind {
	case prepared:
		value, datatype := s.p.visibleValue(it)
		m := mcbp.Prepare{
			VBucket: s.vb.id, Opaque: s.request.Opaque, Datatype: datatype, CAS: it.cas, BySeqno: it.seqno, RevSeqno: it.rev,
			Flags: it.flags, Expiration: it.expiry, Deleted: it.deleted, Level: it.level, Key: key, Value: value,
		}
		if it.deleted { // a deletion has no expiry, so the field carries the time of deletion
			m.Expiration = it.deleteTime
		}
		return m.Append(b)
	case gap:
		return mcbp.SeqnoMessage{
			Opcode: mcbp.OpDCPSeqnoAdvanced, VBucket: s.vb.id, Opaque: s.request.Opaque, Seqno: it.seqno,
		}.Append(b)
	}
	m := mcbp.Completion{
		Opcode: mcbp.OpDCPCommit, VBucket: s.vb.id, Opaque: s.request.Opaque, Prepared: it.prior, Seqno: it.seqno, Key: key,
	}
	if it.kind == aborted {
		m.Opcode = mcbp.OpDCPAbort
	}
	return m.Append(b)
}

// hide filters the snapshot that is queued for sending, and returns the seqno at which it now ends.
// It removes the items of collections that the consumer didn't request. It also removes prepares
// and aborts if the consumer doesn't support durable writes.
//
// If the last item is removed, the consumer would wait in vain for the snapshot's end seqno. So a
// consumer that supports collections gets a SEQNO_ADVANCED in its place. For any other consumer,
// the snapshot is shortened to end at the last remaining item.
func (s *activeStream) hide(end uint64) uint64 {
	n := len(s.queue)
	if n == 0 {
		return end
	}
	newest, shown := s.queue[n-1], false
	s.queue = slices.DeleteFunc(s.queue, func(e entry) bool {
		shown = s.isVisible(e.item())
		return !shown
	})
	if shown { // the newest
		return end
	}
	if s.p.collections {
		s.queue = append(s.queue, (&item{kind: gap, seqno: newest.seqno()}).entry())
		return end
	}
	s.sent.Store(newest.seqno())
	if len(s.queue) == 0 {
		return end
	}
	return s.queue[len(s.queue)-1].seqno()
}
