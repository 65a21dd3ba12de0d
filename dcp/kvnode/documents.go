package kvnode

import (
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxValue is the size of the largest document, in bytes.
const maxValue = 20 << 20

// access returns the vbucket and the document key that a read or write request refers to. It
// returns an error status if the key is invalid, if this node has no copy of the vbucket, or if the
// copy doesn't have the key's collection.
func (c *conn) access(b *bucket, f mcbp.Frame) (v *vbucket, key string, status mcbp.Status) {
	key, collection, status := parseKey(f.Key(), c.features.has(mcbp.FeatureCollections))
	v = b.vb(f.VBucket())
	switch {
	case status != mcbp.StatusSuccess:
		return nil, "", status
	case v != nil && !v.open().has(collection):
		return nil, "", mcbp.StatusUnknownCollection
	case v == nil:
		return nil, "", mcbp.StatusNotMyVBucket
	}
	return v, key, mcbp.StatusSuccess
}

// statusHeld is an internal status that is never sent to a client. A handler returns it if the
// request's vbucket is pending. The connection then waits until the vbucket has left that state,
// and handles the request again.
const statusHeld mcbp.Status = math.MaxUint16

// hold waits while a copy is pending. It returns false if the connection has been closed.
func (c *conn) hold(v *vbucket) (alive bool) {
	v.mu.Lock()
	if v.state != mcbp.VBucketPending {
		v.mu.Unlock()
		return true
	}
	if v.released == nil {
		v.released = make(chan struct{})
	}
	released := v.released
	v.mu.Unlock()
	c.stalled.Store(true)
	c.flush()
	v.bucket.held.Add(1)
	defer v.bucket.held.Add(-1)
	select {
	case <-released:
		return true
	case <-c.done:
		return false
	}
}

// admits checks whether the copy's state allows it to serve clients: only an active copy does. A
// pending copy is about to become active, so for it the result is [statusHeld], which makes the
// request wait. The caller holds mu.
func (v *vbucket) admits() mcbp.Status {
	switch {
	case v.deleted:
		return mcbp.StatusNotMyVBucket
	case v.state == mcbp.VBucketActive:
		return mcbp.StatusSuccess
	case v.state == mcbp.VBucketPending:
		return statusHeld
	}
	return mcbp.StatusNotMyVBucket
}

// lookup is a method of [vbucket] that reads a key, such as [vbucket.read] or
// [vbucket.readReplica]. Each read command uses the one that suits it.
type lookup func(v *vbucket, key string, now time.Time) (*item, mcbp.Status)

// find returns the document version that the read request f asks for. It determines the vbucket and
// the key, and reads the key with the given lookup function.
func (c *conn) find(b *bucket, f mcbp.Frame, find lookup) (*item, mcbp.Status) {
	v, key, status := c.access(b, f)
	if status != mcbp.StatusSuccess {
		return nil, status
	}
	return find(v, key, c.node.opts.Now())
}

// get returns a handler for GET, GETK or GET_REPLICA. The handler reads the document with the given
// lookup function, which determines whether the copy must be an active or a replica.
func get(find lookup) func(c *conn, b *bucket, f mcbp.Frame) *mcbp.Packet {
	return func(c *conn, b *bucket, f mcbp.Frame) *mcbp.Packet {
		it, status := c.find(b, f, find)
		if status != mcbp.StatusSuccess {
			if status != statusHeld {
				b.operations.misses.Add(1)
			}
			return c.refuse(f, status)
		}
		b.operations.hits.Add(1)
		return c.document(f, it)
	}
}

// document builds an answer that contains a document, and also its key if that was requested.
func (c *conn) document(f mcbp.Frame, it *item) *mcbp.Packet {
	value, datatype := it.value, it.datatype
	if datatype&mcbp.DatatypeXattr != 0 {
		_, body, status := it.split()
		if status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
		value, datatype = body, datatype&mcbp.DatatypeJSON
	}
	if !c.features.has(mcbp.FeatureSnappy) {
		var status mcbp.Status
		if value, status = decompress(value, datatype); status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
	}
	var extras [4]byte
	binary.BigEndian.PutUint32(extras[:], it.flags)
	p := mcbp.Response(f, mcbp.StatusSuccess)
	p.Extras = extras[:]
	p.Value = value
	p.CAS = it.cas
	p.Datatype = datatype & c.features.datatypes()
	switch f.Opcode() {
	case mcbp.OpGetK, mcbp.OpGetKQ:
		p.Key = f.Key()
	case mcbp.OpGetRandomKey:
		key := it.key
		if !c.features.has(mcbp.FeatureCollections) {
			key = plainKey(key)
		}
		p.Key = []byte(key)
	}
	return p
}

// read returns the current document of a key.
func (v *vbucket) read(key string, now time.Time) (*item, mcbp.Status) {
	return v.readVersion(key, now, false, func() *item { return v.live(key, now) })
}

// newest returns the newest version of a key, which may be a deletion or have expired. A pending
// copy answers too.
func (v *vbucket) newest(key string, now time.Time) (*item, mcbp.Status) {
	return v.readVersion(key, now, true, func() *item { return v.visibleVersion(key) })
}

func (v *vbucket) readVersion(key string, now time.Time, ifPending bool, get func() *item) (*item, mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := v.admits(); status != mcbp.StatusSuccess && (status != statusHeld || !ifPending) {
		return nil, status
	}
	if v.isRecommitting(key) {
		return nil, mcbp.StatusSyncWriteRecommitInProgress
	}
	it := get()
	if it == nil {
		return nil, mcbp.StatusKeyNotFound
	}
	return v.maskLockedCAS(it, now), mcbp.StatusSuccess
}

// accessToChange is like access for a write, and also returns the required durability.
func (c *conn) accessToChange(b *bucket, f mcbp.Frame) (v *vbucket, key string, durability *mcbp.Durability, status mcbp.Status) {
	if durability, status = c.durabilityOf(); status == mcbp.StatusSuccess {
		v, key, status = c.access(b, f)
	}
	return v, key, b.raiseDurability(durability, f.Opcode()), status
}

// storeExtras is the length of the extras of SET, ADD and REPLACE: flags and expiry.
const storeExtras = 8

// store handles SET, ADD, REPLACE and DELETE, and their quiet forms.
func (c *conn) store(b *bucket, f mcbp.Frame) *mcbp.Packet {
	op := nonQuietOpcode(f.Opcode())
	if len(f.Value()) > maxValue {
		return c.answer(f, mcbp.StatusTooBig)
	}
	v, key, durability, status := c.accessToChange(b, f)
	if op != mcbp.OpDelete && b.isDegraded() && (status == mcbp.StatusSuccess || status == mcbp.StatusNotMyVBucket) {
		status = mcbp.StatusTemporaryFailure
	}
	if status != mcbp.StatusSuccess {
		return c.refuse(f, status)
	}
	it, now := &item{key: key, deleted: op == mcbp.OpDelete, keepsExpiry: c.asked.keepExpiry}, c.node.opts.Now()
	if it.deleted {
		it.deleteTime = uint32(now.Unix())
		if durability != nil && v.leavesAttributes(key, now) {
			durability = nil // a bug of engines
		}
	} else {
		if it.datatype, status = detectDatatype(f.Value(), f.Datatype()); status != mcbp.StatusSuccess {
			return c.answer(f, status)
		}
		it.value = f.Value()
		if b.parameters().inflate {
			it.value, _ = decompress(it.value, it.datatype) // can't fail: judge has already decompressed it
			it.datatype &^= mcbp.DatatypeSnappy
		}
		it.flags = binary.BigEndian.Uint32(f.Extras())
		it.expiry = expiryAt(binary.BigEndian.Uint32(f.Extras()[4:]), now)
	}
	it, uuid, status := c.put(v, op, it, f.CAS(), durability, now)
	switch {
	case status != mcbp.StatusSuccess:
	case op == mcbp.OpDelete:
		b.operations.deletes.Add(1)
	default:
		b.operations.sets.Add(1)
	}
	return c.writeResponse(f, it, uuid, status, nil)
}

// leavesAttributes reports whether a deletion of a key would keep system attributes.
func (v *vbucket) leavesAttributes(key string, now time.Time) bool {
	old, status := v.newest(key, now)
	if status != mcbp.StatusSuccess || old.deleted {
		return false
	}
	value, _ := old.tombstoneValue()
	return len(value) > 0
}

// writeResponse builds the answer to a write. On success, the answer contains value and, if
// negotiated, the mutation token. A quiet command gets no answer on success.
func (c *conn) writeResponse(f mcbp.Frame, it *item, uuid uint64, status mcbp.Status, value []byte) *mcbp.Packet {
	switch {
	case status != mcbp.StatusSuccess:
		return c.refuse(f, status)
	case isQuiet(f.Opcode()):
		return nil
	}
	p := c.mutationResponse(f, it, uuid)
	p.Value = value
	return p
}

// mutationResponse builds the answer to a successful change, with the mutation token if negotiated.
// The token of a durable write refers to its prepare, as in real engines.
func (c *conn) mutationResponse(f mcbp.Frame, it *item, uuid uint64) *mcbp.Packet {
	p := mcbp.Response(f, mcbp.StatusSuccess)
	p.CAS = it.cas
	if c.features.has(mcbp.FeatureMutationSeqno) {
		seqno := it.seqno
		if it.prior != 0 {
			seqno = it.prior
		}
		p.Extras = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uuid), seqno)
	}
	return p
}

// stamp is a callback that finalises a new version after its CAS and seqno have been assigned, but
// before it becomes visible. It may only change bytes of the value. It is called with the vbucket
// locked.
type stamp func(it *item)

// put stores a client's new version, durably if d is set. It returns the resulting version.
func (c *conn) put(
	v *vbucket, op mcbp.Opcode, it *item, cas uint64, d *mcbp.Durability, now time.Time, stamps ...stamp,
) (*item, uint64, mcbp.Status) {
	if d != nil {
		return c.writeDurably(v, op, it, cas, *d, now, stamps...)
	}
	uuid, status := v.write(op, it, cas, now, stamps...)
	return it, uuid, status
}

// write stores a client's new version if the current version meets op's precondition, and assigns
// the new version its seqno and CAS. It returns the UUID of the history that the seqno belongs to.
func (v *vbucket) write(op mcbp.Opcode, it *item, cas uint64, now time.Time, stamps ...stamp) (uuid uint64, status mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if status = v.admits(); status != mcbp.StatusSuccess {
		return 0, status
	}
	if status = v.accepts(op, it, cas, now); status != mcbp.StatusSuccess {
		return 0, status
	}
	it.cas, it.seqno = v.nextCAS(), v.high+1
	for _, complete := range stamps {
		complete(it)
	}
	v.put(it)
	return v.log.uuid(), mcbp.StatusSuccess
}

// accepts checks whether an active copy accepts a client's new version. If so, it sets the new
// version's revision, and carries over the old version's extended attributes unless the new version
// has its own. The caller holds mu.
func (v *vbucket) accepts(op mcbp.Opcode, it *item, cas uint64, now time.Time) mcbp.Status {
	if v.backup {
		return mcbp.StatusTemporaryFailure
	}
	if !v.open().has(collectionOf(it.key)) { // it was dropped a moment ago
		return mcbp.StatusUnknownCollection
	}
	if v.pending(it.key) != nil {
		return mcbp.StatusSyncWriteInProgress
	}
	old := v.visibleVersion(it.key)
	exists := old != nil && !old.deleted && !old.isExpiredAt(now)
	held := v.lockOn(it.key, now)
	switch {
	case op == mcbp.OpAdd && (exists || cas != 0):
		return mcbp.StatusKeyExists
	case exists && held != 0 && cas != held:
		return mcbp.StatusLocked
	case op == mcbp.OpSubdocMultiMutation: // a subdoc mutation has already read the old version, which may be a deletion or nil
		if held == 0 && cas != old.version() {
			return mcbp.StatusKeyExists
		}
	case !exists && op == mcbp.OpDelete:
		v.live(it.key, now) // turns an expired document into a deletion
		return mcbp.StatusKeyNotFound
	case !exists && (op == mcbp.OpReplace || cas != 0):
		return mcbp.StatusKeyNotFound
	case held == 0 && cas != 0 && cas != old.cas:
		return mcbp.StatusKeyExists
	}
	if exists && op != mcbp.OpSubdocMultiMutation && old.datatype&^it.datatype&mcbp.DatatypeXattr != 0 {
		if status := it.inherit(old); status != mcbp.StatusSuccess {
			return status
		}
	}
	if op == mcbp.OpDelete && len(it.value) > 0 && v.bucket.isDegraded() { // system attributes remain, which must be stored
		return mcbp.StatusTemporaryFailure
	}
	if exists && it.keepsExpiry {
		it.expiry = old.expiry
	}
	if limit := v.bucket.MaxItem; limit != 0 && len(it.value) > limit {
		return mcbp.StatusTooBig
	}
	if !it.deleted || op == mcbp.OpSubdocMultiMutation { // subdoc mutations can create deletions with values
		if status := v.bucket.checkQuota(it.size()); status != mcbp.StatusSuccess {
			return status
		}
	}
	v.limitExpiry(it, func() time.Time { return now })
	delete(v.locks, it.key)
	it.rev = 1
	if old != nil {
		it.rev = old.rev + 1
	}
	return mcbp.StatusSuccess
}

// refuse answers a document command that failed.
func (c *conn) refuse(f mcbp.Frame, status mcbp.Status) *mcbp.Packet {
	b := c.bucket.Load()
	if status = b.tempFailIfDegraded(status); status == mcbp.StatusKeyNotFound && isQuietRead(f.Opcode()) {
		return nil
	}
	return c.withReason(c.answer(f, status), b.shortage(f, status))
}

// Commands whose new version depends on the current one: APPEND and PREPEND, INCREMENT and
// DECREMENT, TOUCH and GAT.

// updateAttempts bounds how many times a read-modify-write command starts over because of a
// concurrent change. Each retry means that another change has succeeded, so only an extremely busy
// document reaches the limit.
const updateAttempts = 1000

// updateFunc computes a document's new version from its current one. Its argument is nil if the
// document doesn't exist, and must not be modified. To leave the document unchanged, the function
// returns a nil item and a success status.
type updateFunc func(present *item) (*item, mcbp.Status)

// update performs a read-modify-write: it reads a document, calls revise to compute the new
// version, and stores that version. If the client has supplied a nonzero CAS, it must match the
// document's.
//
// update returns the resulting version and the vbucket's UUID. The UUID is 0 if nothing changed.
func (c *conn) update(
	v *vbucket, key string, cas uint64, d *mcbp.Durability, revise updateFunc,
) (it *item, uuid uint64, status mcbp.Status) {
	for range updateAttempts {
		now := c.node.opts.Now()
		present, status := v.read(key, now)
		if status != mcbp.StatusSuccess && status != mcbp.StatusKeyNotFound {
			return nil, 0, status
		}
		if present, status = present.checkLock(cas); status != mcbp.StatusSuccess {
			return nil, 0, status
		}
		switch {
		case cas == 0:
		case present == nil:
			return nil, 0, mcbp.StatusKeyNotFound
		case present.cas != cas:
			return nil, 0, mcbp.StatusKeyExists
		}
		it, status := revise(present)
		if status != mcbp.StatusSuccess {
			return nil, 0, status
		}
		if it == nil {
			return present, 0, mcbp.StatusSuccess
		}
		it.key = key
		op, condition := mcbp.OpAdd, uint64(0)
		if present != nil {
			op, condition = mcbp.OpReplace, present.cas
		}
		it, uuid, status := c.put(v, op, it, condition, d, now)
		if status != mcbp.StatusKeyExists && (status != mcbp.StatusKeyNotFound || present == nil) {
			return it, uuid, status
		}
	}
	return nil, 0, mcbp.StatusTemporaryFailure
}

// appendOrPrepend answers APPEND and PREPEND. The document keeps its flags and expiry.
func (c *conn) appendOrPrepend(b *bucket, f mcbp.Frame) *mcbp.Packet {
	more, status := decompress(f.Value(), f.Datatype())
	if status != mcbp.StatusSuccess {
		return c.answer(f, mcbp.StatusInvalid)
	}
	it, uuid, status := c.change(b, f, func(present *item) (*item, mcbp.Status) {
		if present == nil {
			return nil, mcbp.StatusKeyNotFound
		}
		_, value, status := present.split()
		if status != mcbp.StatusSuccess {
			return nil, status
		}
		if len(value)+len(more) > maxValue {
			return nil, mcbp.StatusTooBig
		}
		it := &item{flags: present.flags, expiry: present.expiry}
		if nonQuietOpcode(f.Opcode()) == mcbp.OpAppend {
			it.value = slices.Concat(value, more)
		} else {
			it.value = slices.Concat(more, value)
		}
		it.datatype, status = detectDatatype(it.value, 0)
		return it, status
	})
	return c.writeResponse(f, it, uuid, status, nil)
}

// decompress decompresses a value.
func decompress(value []byte, datatype mcbp.Datatype) ([]byte, mcbp.Status) {
	if datatype&mcbp.DatatypeSnappy == 0 {
		return value, mcbp.StatusSuccess
	}
	inflated, err := snappyDecode(value, maxStored)
	if err != nil {
		return nil, mcbp.StatusInternalError
	}
	return inflated, mcbp.StatusSuccess
}

const (
	// countExtras is the length of the extras of INCREMENT and DECREMENT: the difference, the
	// initial value of a new counter, its expiry.
	countExtras = 20
	// noNewCounter as the expiry means: do not create a missing counter.
	noNewCounter = math.MaxUint32
)

// arithmetic answers INCREMENT and DECREMENT of a document that is a decimal number. INCREMENT
// wraps around at 64 bits, and DECREMENT stops at 0.
func (c *conn) arithmetic(b *bucket, f mcbp.Frame) *mcbp.Packet {
	x := f.Extras()
	by := binary.BigEndian.Uint64(x)
	initial := binary.BigEndian.Uint64(x[8:])
	expiry := binary.BigEndian.Uint32(x[16:])
	number := initial
	it, uuid, status := c.change(b, f, func(present *item) (*item, mcbp.Status) {
		if present == nil {
			if expiry == noNewCounter {
				return nil, mcbp.StatusKeyNotFound
			}
			number = initial
			return &item{
				value: strconv.AppendUint(nil, number, 10), datatype: mcbp.DatatypeJSON, expiry: expiryAt(expiry, c.node.opts.Now()),
			}, mcbp.StatusSuccess
		}
		_, value, status := present.split()
		if status != mcbp.StatusSuccess {
			return nil, status
		}
		var err error
		if number, err = strconv.ParseUint(string(value), 10, 64); err != nil {
			return nil, mcbp.StatusNotANumber
		}
		if nonQuietOpcode(f.Opcode()) == mcbp.OpIncrement {
			number += by
		} else {
			number -= min(by, number)
		}
		return &item{
			value: strconv.AppendUint(nil, number, 10), datatype: mcbp.DatatypeJSON, flags: present.flags, expiry: present.expiry,
		}, mcbp.StatusSuccess
	})
	return c.writeResponse(f, it, uuid, status, binary.BigEndian.AppendUint64(nil, number))
}

// change applies revise to the document that request f names, using update.
func (c *conn) change(b *bucket, f mcbp.Frame, revise updateFunc) (it *item, uuid uint64, status mcbp.Status) {
	v, key, durability, status := c.accessToChange(b, f)
	if status != mcbp.StatusSuccess {
		return nil, 0, status
	}
	op := nonQuietOpcode(f.Opcode())
	it, uuid, status = c.update(v, key, f.CAS(), durability, func(present *item) (*item, mcbp.Status) {
		it, status := revise(present)
		if status == mcbp.StatusSuccess && op != mcbp.OpTouch && op != mcbp.OpGetAndTouch && b.isDegraded() {
			return nil, mcbp.StatusTemporaryFailure
		}
		return it, status
	})
	if status = b.tempFailIfDegraded(status); status == mcbp.StatusKeyNotFound && (op == mcbp.OpAppend || op == mcbp.OpPrepend) {
		status = mcbp.StatusNotStored
	}
	return it, uuid, status
}

// touchExtras is the length of an expiry.
const touchExtras = 4

// touch answers TOUCH and GAT. It sets a new expiry, which creates a new version of the document.
func (c *conn) touch(b *bucket, f mcbp.Frame) *mcbp.Packet {
	expiry := expiryAt(binary.BigEndian.Uint32(f.Extras()), c.node.opts.Now())
	it, _, status := c.change(b, f, func(present *item) (*item, mcbp.Status) {
		if present == nil {
			return nil, mcbp.StatusKeyNotFound
		}
		if present.expiry == expiry {
			return nil, mcbp.StatusSuccess
		}
		return &item{value: present.value, datatype: present.datatype, flags: present.flags, expiry: expiry}, mcbp.StatusSuccess
	})
	switch {
	case status != mcbp.StatusSuccess:
		return c.refuse(f, status)
	case f.Opcode() == mcbp.OpTouch:
		p := mcbp.Response(f, mcbp.StatusSuccess)
		p.CAS = it.cas
		return p
	}
	return c.document(f, it)
}

// A document becomes invisible to clients as soon as it expires. Its deletion, which has its own
// seqno, is created later, when a client accesses the document or the expiry pager finds it. Only
// the active copy creates the deletion; replicas receive it from the active.

// longestRelative is the largest expiry, in seconds, that is relative to now; a larger one is a
// Unix time.
const longestRelative = 30 * 24 * 60 * 60

// expiryAt converts a client's expiry to a Unix time; 0 means never.
func expiryAt(word uint32, now time.Time) uint32 {
	if word == 0 || word > longestRelative {
		return word
	}
	return uint32(now.Unix()) + word
}

// isExpiredAt reports whether clients no longer see the document.
func (it *item) isExpiredAt(now time.Time) bool {
	return !it.deleted && it.expiry != 0 && int64(it.expiry) <= now.Unix()
}

// live returns the document with this key, or nil if it is missing, deleted or expired. The copy
// must be active; the caller holds mu.
//
// As a side effect, an expired document is replaced with a deletion. That is postponed while a
// takeover is blocking writes, or while the key has a pending durable write.
func (v *vbucket) live(key string, now time.Time) *item {
	it := v.visibleVersion(key)
	if it == nil || it.deleted {
		return nil
	}
	if it.isExpiredAt(now) {
		if !v.backup && v.pending(key) == nil {
			v.expire(it, now)
		}
		return nil
	}
	return it
}

// expire replaces an expired document by its deletion. The caller holds mu.
func (v *vbucket) expire(it *item, now time.Time) {
	value, datatype := it.tombstoneValue()
	v.put(&item{
		key: it.key, value: value, datatype: datatype, deleted: true, expired: true,
		deleteTime: uint32(now.Unix()), rev: it.rev + 1, cas: v.nextCAS(), seqno: v.high + 1,
	})
}

// noteExpiry keeps track of the earliest expiry. The caller holds mu.
func (v *vbucket) noteExpiry(it *item) {
	if !it.deleted && it.expiry != 0 && (v.nextExpiry == 0 || it.expiry < v.nextExpiry) {
		v.nextExpiry = it.expiry
	}
}

// expireDue expires every document that is due. It only scans the documents if one may
// have expired.
func (v *vbucket) expireDue(now time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.forgetLocks(now)
	if v.nextExpiry == 0 || int64(v.nextExpiry) > now.Unix() || v.admits() != mcbp.StatusSuccess || v.backup {
		return
	}
	var due []*item
	v.nextExpiry = 0
	for _, e := range v.items.newestFirst() {
		switch it := e.item(); {
		case it.kind != document:
		case it.isExpiredAt(now) && v.pending(it.key) == nil:
			due = append(due, it)
		default:
			v.noteExpiry(it)
		}
	}
	for _, it := range slices.Backward(due) {
		v.expire(it, now)
	}
}

// expireDue is a round of the expiry pager.
func (n *Node) expireDue(now time.Time) {
	for _, b := range n.allBuckets() {
		for v := range b.copies() {
			v.expireDue(now)
		}
	}
}

// GET_LOCKED locks a document for a short time, during which only a client that knows the lock's
// CAS can change the document. Locks are neither persisted nor replicated. They are kept separately
// from the documents, because few documents are locked.

const (
	// lockTime is how long a document is locked if the client gives no duration, or asks for more
	// than maxLockTime. Both are in seconds.
	lockTime    = 15
	maxLockTime = 30
	// lockedCAS is the CAS that a locked document shows to all clients except the
	// holder of the lock.
	lockedCAS = math.MaxUint64
)

// lock is a lock on a document. Its until field is the last second in which it is held,
// as a Unix time.
type lock struct {
	cas   uint64
	until int64
}

// lockOn is the CAS of a key's lock; 0 if it is not locked. The caller holds mu.
func (v *vbucket) lockOn(key string, now time.Time) uint64 {
	held, ok := v.locks[key]
	if ok && held.until < now.Unix() {
		delete(v.locks, key)
		return 0
	}
	return held.cas
}

// maskLockedCAS hides the CAS of a version from readers if its key is locked. The caller holds mu.
func (v *vbucket) maskLockedCAS(it *item, now time.Time) *item {
	if v.lockOn(it.key, now) != 0 {
		it.cas = lockedCAS
	}
	return it
}

// checkLock refuses a read-modify-write command if the document is locked and the client has
// supplied no CAS. The receiver is the document that the command has read, or nil. On success,
// checkLock returns the receiver.
func (it *item) checkLock(cas uint64) (*item, mcbp.Status) {
	switch {
	case it == nil || it.cas != lockedCAS:
		return it, mcbp.StatusSuccess
	case cas == 0:
		return nil, mcbp.StatusLocked
	}
	// The document is locked. Use the client's CAS, so that the later write succeeds only if the
	// client holds the lock.
	it.cas = cas
	return it, mcbp.StatusSuccess
}

// forgetLocks drops locks that have ended. The caller holds mu.
func (v *vbucket) forgetLocks(now time.Time) {
	maps.DeleteFunc(v.locks, func(_ string, held lock) bool { return held.until < now.Unix() })
}

// getLocked answers GET_LOCKED: the document, with the CAS that the holder of the lock needs.
func (c *conn) getLocked(b *bucket, f mcbp.Frame) *mcbp.Packet {
	seconds := uint32(0)
	if f.ExtrasLen() > 0 {
		seconds = binary.BigEndian.Uint32(f.Extras())
	}
	if seconds == 0 || seconds > maxLockTime {
		seconds = lockTime
	}
	it, status := c.find(b, f, func(v *vbucket, key string, now time.Time) (*item, mcbp.Status) {
		return v.lock(key, now, now.Unix()+int64(seconds))
	})
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	return c.document(f, it)
}

func (v *vbucket) lock(key string, now time.Time, until int64) (*item, mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	it, status := v.changeable(key, now)
	switch {
	case status != mcbp.StatusSuccess:
		return nil, status
	case v.lockOn(key, now) != 0:
		return nil, mcbp.StatusLocked
	}
	if v.locks == nil {
		v.locks = map[string]lock{}
	}
	held := lock{cas: v.nextCAS(), until: until}
	v.locks[key] = held
	it.cas = held.cas
	return it, mcbp.StatusSuccess
}

// changeable returns the document that a client wants to lock or unlock. It returns an error status
// if the copy isn't active, if a durable write to the key is in progress, or if the document
// doesn't exist. The caller holds mu.
func (v *vbucket) changeable(key string, now time.Time) (*item, mcbp.Status) {
	if v.admits() != mcbp.StatusSuccess { // these requests don't wait for a pending copy
		return nil, mcbp.StatusNotMyVBucket
	}
	if v.pending(key) != nil {
		return nil, mcbp.StatusSyncWriteInProgress
	}
	it := v.live(key, now)
	if it == nil {
		return nil, mcbp.StatusKeyNotFound
	}
	return it, mcbp.StatusSuccess
}

// unlockKey answers UNLOCK_KEY.
func (c *conn) unlockKey(b *bucket, f mcbp.Frame) *mcbp.Packet {
	v, key, status := c.access(b, f)
	if status == mcbp.StatusSuccess {
		status = v.unlock(key, f.CAS(), c.node.opts.Now())
	}
	return c.answer(f, b.tempFailIfDegraded(status))
}

func (v *vbucket) unlock(key string, cas uint64, now time.Time) mcbp.Status {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, status := v.changeable(key, now); status != mcbp.StatusSuccess {
		return status
	}
	switch v.lockOn(key, now) {
	case 0:
		return mcbp.StatusNotLocked
	case cas:
		delete(v.locks, key)
		return mcbp.StatusSuccess
	}
	return mcbp.StatusLocked
}

// readReplica returns the document of a key on a replica. An expired one is hidden; only the active
// deletes it.
func (v *vbucket) readReplica(key string, now time.Time) (*item, mcbp.Status) {
	it, status := v.newestReplica(key, now)
	if status == mcbp.StatusSuccess && it.deleted {
		return nil, mcbp.StatusKeyNotFound
	}
	return it, status
}

// metaWithDatatype asks GET_META for the datatype too.
const metaWithDatatype = 2

// getMeta answers GET_META: the metadata of a key's newest version, or of its deletion.
func (c *conn) getMeta(b *bucket, f mcbp.Frame) *mcbp.Packet {
	x := f.Extras()
	if len(x) == 1 && x[0] > metaWithDatatype {
		return c.answer(f, mcbp.StatusInvalid)
	}
	it, status := c.find(b, f, (*vbucket).newest)
	if status != mcbp.StatusSuccess {
		return c.refuse(f, status)
	}
	deleted, expiry := uint32(0), it.expiry
	if it.deleted {
		deleted, expiry = 1, it.deleteTime
	} else if it.isExpiredAt(c.node.opts.Now()) {
		deleted = 1
	}
	p := mcbp.Response(f, mcbp.StatusSuccess)
	p.CAS = it.cas
	for _, word := range []uint32{deleted, it.flags, expiry} {
		p.Extras = binary.BigEndian.AppendUint32(p.Extras, word)
	}
	p.Extras = binary.BigEndian.AppendUint64(p.Extras, it.rev)
	if len(x) == 1 && x[0] == metaWithDatatype {
		p.Extras = append(p.Extras, byte(it.datatype))
	}
	return p
}

// The formats of the answer to OBSERVE_SEQNO. The format depends on whether the client's UUID is
// that of the current history.
const (
	observedSame byte = iota
	observedFailover
)

// observeSeqno answers OBSERVE_SEQNO, with which clients check whether their writes have reached a
// copy and its disk. The request's value is the vbucket UUID that the client knows. If there has
// been a failover since, the answer includes the seqno at which that UUID's history ended.
func (c *conn) observeSeqno(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if len(f.Value()) != 8 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	v := b.vb(f.VBucket())
	if v == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	value, status := v.observe(binary.BigEndian.Uint64(f.Value()))
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	return success(f, value)
}

func (v *vbucket) observe(uuid uint64) (value []byte, status mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.deleted || v.state == mcbp.VBucketDead {
		return nil, mcbp.StatusNotMyVBucket
	}
	persisted := v.persistedSeqno()
	if v.bucket.ephemeral {
		persisted = 0
	} else if persisted < v.high {
		v.expedite() // the client may be polling until its write is on disk
	}
	for i, e := range v.log {
		if e.UUID != uuid {
			continue
		}
		format := observedSame
		if i > 0 {
			format = observedFailover
		}
		value = binary.BigEndian.AppendUint16([]byte{format}, v.id)
		for _, word := range []uint64{v.log.uuid(), persisted, v.high} { // persisted, and in memory
			value = binary.BigEndian.AppendUint64(value, word)
		}
		if i > 0 {
			value = binary.BigEndian.AppendUint64(value, uuid)
			value = binary.BigEndian.AppendUint64(value, v.log[i-1].Seqno)
		}
		return value, mcbp.StatusSuccess
	}
	return nil, mcbp.StatusKeyNotFound
}

// randomKey answers GET_RANDOM_KEY with an arbitrary document from the bucket's active vbuckets. A
// client that has negotiated collections must specify the collection.
func (c *conn) randomKey(b *bucket, f mcbp.Frame) *mcbp.Packet {
	x, collection := f.Extras(), uint32(defaultCollection)
	if len(x) > 0 {
		collection = binary.BigEndian.Uint32(x)
	}
	switch {
	case (len(x) > 0) != c.features.has(mcbp.FeatureCollections):
		return c.answer(f, mcbp.StatusInvalid)
	case len(x) > 4 && x[4] != 0: // extended attributes too
		return c.answer(f, mcbp.StatusNotSupported)
	case !b.currentManifest().open.has(collection):
		return c.answer(f, mcbp.StatusUnknownCollection)
	}
	prefix := string(mcbp.AppendCollectionID(nil, collection))
	now, first := c.node.opts.Now(), rand.IntN(len(b.vbs))
	for i := range b.vbs {
		if v := b.vbs[(first+i)%len(b.vbs)].Load(); v != nil {
			if it := v.anyDocument(prefix, now); it != nil {
				return c.document(f, it)
			}
		}
	}
	return c.answer(f, mcbp.StatusKeyNotFound)
}

// anyDocument returns an arbitrary document whose key begins with prefix, an encoded collection id.
// It returns nil if there is none, or if the copy is not active.
func (v *vbucket) anyDocument(prefix string, now time.Time) *item {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.admits() != mcbp.StatusSuccess {
		return nil
	}
	for it := range v.items.inRandomOrder() {
		if it.isLive() && !it.isExpiredAt(now) && strings.HasPrefix(it.key, prefix) {
			return it
		}
	}
	return nil
}

var errSnappy = errors.New("kvnode: not a snappy block")

// snappyDecode decompresses a raw snappy block to at most limit bytes. The node never compresses:
// it keeps values as clients sent them, and decompresses for clients that did not negotiate
// compression.
func snappyDecode(src []byte, limit int) ([]byte, error) {
	size, n := binary.Uvarint(src)
	if n <= 0 || size > uint64(limit) {
		return nil, errSnappy
	}
	src = src[n:]
	dst := make([]byte, 0, min(int(size), len(src)*64))
	for len(src) > 0 {
		length, offset, used := snappyElement(src)
		if used == 0 || len(dst)+length > int(size) {
			return nil, errSnappy
		}
		src = src[used:]
		if offset == 0 {
			if length > len(src) {
				return nil, errSnappy
			}
			dst, src = append(dst, src[:length]...), src[length:]
			continue
		}
		if offset > len(dst) {
			return nil, errSnappy
		}
		for range length { // source and destination may overlap: that is how runs are encoded
			dst = append(dst, dst[len(dst)-offset])
		}
	}
	if len(dst) != int(size) {
		return nil, errSnappy
	}
	return dst, nil
}

// snappyElement parses the tag of the snappy element at the start of src. The last result is the
// size of the tag in bytes, or 0 if the tag is truncated or invalid.
//
// If offset is 0, the element is a literal: length bytes of data follow the tag. Otherwise the
// element repeats length bytes of earlier output, starting offset bytes back.
func snappyElement(src []byte) (length, offset, used int) {
	tag := src[0]
	switch tag & 3 {
	case 0:
		length, used = int(tag>>2)+1, 1
		if extra := length - 60; extra > 0 {
			if len(src) < 1+extra {
				return 0, 0, 0
			}
			var b [8]byte
			copy(b[:], src[1:1+extra])
			return int(binary.LittleEndian.Uint64(b[:])) + 1, 0, 1 + extra
		}
		return length, 0, used
	case 1:
		if len(src) < 2 {
			return 0, 0, 0
		}
		length = int(tag>>2&7) + 4
		offset = int(tag&0xe0)<<3 | int(src[1])
		used = 2
	case 2:
		if len(src) < 3 {
			return 0, 0, 0
		}
		length = int(tag>>2) + 1
		offset = int(binary.LittleEndian.Uint16(src[1:]))
		used = 3
	case 3:
		if len(src) < 5 {
			return 0, 0, 0
		}
		length = int(tag>>2) + 1
		offset = int(binary.LittleEndian.Uint32(src[1:]))
		used = 5
	}
	if offset == 0 {
		return 0, 0, 0
	}
	return length, offset, used
}
