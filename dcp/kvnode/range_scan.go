package kvnode

import (
	"bytes"
	cryptorand "crypto/rand"
	"encoding/binary"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const scanIDLen = 16

// scanID is random, so that clients can't guess each other's scans.
type scanID [scanIDLen]byte

// rangeScans holds a bucket's range scans between requests. A connection takes a scan out while it
// works on it, and puts it back afterwards. A scan ends when the connection that created it closes,
// or when the scan expires.
type rangeScans struct {
	mu   sync.Mutex
	idle map[scanID]*rangeScan
}

// add registers s and returns its new id. ok is false if the bucket has too many scans.
func (r *rangeScans) add(s *rangeScan) (id scanID, ok bool) {
	_, _ = cryptorand.Read(id[:]) // it never returns an error
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.idle) >= maxScans {
		return id, false
	}
	if r.idle == nil {
		r.idle = map[scanID]*rangeScan{}
	}
	r.idle[id] = s
	return id, true
}

// take removes and returns the scan of vb with the given id, so that the caller has exclusive use
// of it. It returns nil if there is no such scan.
func (r *rangeScans) take(id scanID, vb uint16) *rangeScan {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.idle[id]
	if s == nil || s.vb.id != vb {
		return nil
	}
	delete(r.idle, id)
	return s
}

// put puts back a scan that take has removed.
func (r *rangeScans) put(id scanID, s *rangeScan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.idle[id] = s
}

// endScans ends the matching scans, in every bucket.
func (n *Node) endScans(ended func(*rangeScan) bool) {
	for _, b := range n.allBuckets() {
		b.scans.mu.Lock()
		maps.DeleteFunc(b.scans.idle, func(_ scanID, s *rangeScan) bool { return ended(s) })
		b.scans.mu.Unlock()
	}
}

// A range scan reads documents of a vbucket in key order: either all documents in a range, or a
// random sample. It sees the state of the vbucket at the time the scan was created, and that state
// must meet the client's requirements. The client fetches the documents in batches, whose size it
// chooses.

const (
	// scanLifetime limits the duration of a scan, and maxScans the number of scans per bucket. The
	// limits are needed because a scan keeps old versions of documents in memory.
	scanLifetime = 180 * time.Second
	maxScans     = 128
	// scanFrame is how many bytes of scan results the node collects before it sends them as one
	// response frame.
	scanFrame = 8 << 10
)

// rangeScan is a scan in progress. Only the goroutine that has taken it out of its
// [rangeScans] may use it.
type rangeScan struct {
	owner    *conn
	vb       *vbucket
	uuid     uint64
	keysOnly bool
	// prefix is the encoded collection id with which the keys begin.
	prefix []byte
	// left holds the documents that have not been sent to the client yet.
	left  []entry
	until time.Time
}

// scanRequest is the value of a RANGE_SCAN_CREATE.
type scanRequest struct {
	Collection string        `json:"collection"`
	KeysOnly   bool          `json:"key_only"`
	Xattrs     bool          `json:"include_xattrs"`
	Name       string        `json:"name"`
	Range      *scanRange    `json:"range"`
	Sampling   *scanSampling `json:"sampling"`
	Snapshot   *scanSnapshot `json:"snapshot_requirements"`

	collection uint32
	prefix     []byte
}

// scanRange has a start and an end, each either inclusive or exclusive.
type scanRange struct {
	Start      []byte `json:"start"`
	AfterStart []byte `json:"excl_start"`
	End        []byte `json:"end"`
	BeforeEnd  []byte `json:"excl_end"`
}

type scanSampling struct {
	Samples *uint64 `json:"samples"`
	Seed    uint64  `json:"seed"`
}

// scanSnapshot holds a scan's requirements: the vbucket must have the given UUID and must have
// persisted Seqno. With SeqnoExists, the document version with that seqno must also still exist.
type scanSnapshot struct {
	UUID        string  `json:"vb_uuid"`
	Seqno       *uint64 `json:"seqno"`
	SeqnoExists bool    `json:"seqno_exists"`
	TimeoutMS   uint32  `json:"timeout_ms"`
}

// maxScanName is the maximum length of a scan's name, in bytes. Engines use the name in their logs.
const maxScanName = 50

// parseScan decodes and checks a request. The collection is in hexadecimal.
func parseScan(value []byte) (r scanRequest, status mcbp.Status) {
	if err := json.Unmarshal(value, &r); err != nil {
		return r, mcbp.StatusInvalid
	}
	if r.Collection != "" {
		id, err := strconv.ParseUint(r.Collection, 16, 32)
		if err != nil {
			return r, mcbp.StatusInvalid
		}
		r.collection = uint32(id)
	}
	r.prefix = mcbp.AppendCollectionID(nil, r.collection)
	switch {
	case r.Range != nil && (r.Sampling != nil || !r.Range.valid()),
		r.Sampling != nil && r.Sampling.Samples == nil,
		r.Snapshot != nil && r.Snapshot.Seqno == nil,
		len(r.Name) > maxScanName:
		return r, mcbp.StatusInvalid
	case r.Xattrs:
		return r, mcbp.StatusNotSupported
	}
	return r, mcbp.StatusSuccess
}

func (r *scanRange) valid() bool {
	for _, key := range [][]byte{r.Start, r.AfterStart, r.End, r.BeforeEnd} {
		if len(key) > maxKeyLen {
			return false
		}
	}
	return (r.Start == nil) != (r.AfterStart == nil) && (r.End == nil) != (r.BeforeEnd == nil)
}

// contains reports whether a scan of this range returns a key. A nil range contains every key.
func (r *scanRange) contains(key []byte) bool {
	switch {
	case r == nil:
		return true
	case r.AfterStart != nil && bytes.Compare(key, r.AfterStart) <= 0, r.AfterStart == nil && bytes.Compare(key, r.Start) < 0:
		return false
	case r.BeforeEnd != nil:
		return bytes.Compare(key, r.BeforeEnd) < 0
	}
	return bytes.Compare(key, r.End) <= 0
}

// sample keeps about as many documents as were asked for, or all if there are fewer. The same seed
// chooses the same ones.
func (s *scanSampling) sample(all []entry) []entry {
	if s == nil || uint64(len(all)) <= *s.Samples {
		return all
	}
	random, share := rand.New(rand.NewPCG(s.Seed, 0)), float64(*s.Samples)/float64(len(all))
	return slices.DeleteFunc(all, func(entry) bool { return random.Float64() >= share })
}

// scan finds the documents of a scan, in the order of their keys.
func (v *vbucket) scan(r scanRequest, now time.Time) (found []entry, uuid uint64, status mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := v.checkRequirements(r.Snapshot); status != mcbp.StatusSuccess {
		return nil, 0, status
	}
	exists := r.Snapshot == nil || !r.Snapshot.SeqnoExists
	empty := true // an expired document counts, but is not returned
	for _, e := range v.items.newestFirst() {
		exists = exists || e.seqno() == *r.Snapshot.Seqno
		if key, ok := bytes.CutPrefix(e.key(), r.prefix); ok && r.Range.contains(key) {
			it := e.item()
			empty = empty && !it.isLive()
			if it.isLive() && !it.isExpiredAt(now) {
				found = append(found, e)
			}
		}
	}
	if !exists {
		return nil, 0, mcbp.StatusNotStored
	}
	if empty {
		return nil, 0, mcbp.StatusKeyNotFound
	}
	slices.SortFunc(found, func(a, b entry) int { return bytes.Compare(a.key(), b.key()) })
	return r.Sampling.sample(found), v.log.uuid(), mcbp.StatusSuccess
}

// checkRequirements checks whether the copy is active and meets a scan's requirements. The caller
// holds mu.
func (v *vbucket) checkRequirements(wanted *scanSnapshot) mcbp.Status {
	switch {
	case v.deleted || v.state != mcbp.VBucketActive:
		return mcbp.StatusNotMyVBucket
	case wanted == nil:
		return mcbp.StatusSuccess
	}
	uuid, err := strconv.ParseUint(wanted.UUID, 10, 64)
	switch {
	case err != nil:
		return mcbp.StatusInvalid
	case uuid != v.log.uuid():
		return mcbp.StatusVBUUIDNotEqual
	case v.persistedSeqno() < *wanted.Seqno:
		return mcbp.StatusTemporaryFailure
	}
	return mcbp.StatusSuccess
}

// createScan answers RANGE_SCAN_CREATE with the id of a new scan.
func (c *conn) createScan(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if f.Datatype() != mcbp.DatatypeJSON {
		return c.answer(f, mcbp.StatusInvalid)
	}
	r, status := parseScan(f.Value())
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	if !b.currentManifest().open.has(r.collection) {
		return c.answer(f, mcbp.StatusUnknownCollection)
	}
	v := b.vb(f.VBucket())
	if v == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	found, uuid, status := v.scan(r, c.node.opts.Now())
	if status == mcbp.StatusTemporaryFailure && r.Snapshot.TimeoutMS > 0 && c.end() == nil {
		if !c.awaitSeqno(v, *r.Snapshot.Seqno, time.Duration(r.Snapshot.TimeoutMS)*time.Millisecond) {
			return nil
		}
		found, uuid, status = v.scan(r, c.node.opts.Now())
	}
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	id, ok := b.scans.add(&rangeScan{
		owner: c, vb: v, uuid: uuid, keysOnly: r.KeysOnly, prefix: r.prefix, left: found, until: time.Now().Add(scanLifetime),
	})
	if !ok {
		return c.answer(f, mcbp.StatusBusy)
	}
	return success(f, id[:])
}

// awaitSeqno waits until seqno is on disk, or limit has elapsed. It returns false if the client has
// disconnected.
func (c *conn) awaitSeqno(v *vbucket, seqno uint64, limit time.Duration) (alive bool) {
	w := v.await(seqno)
	if w == nil {
		return true
	}
	defer v.stopWaiting(w)
	_, alive = c.awaitDiskFor(w.done, limit)
	return alive
}

// scanContinueExtras is the length of the extras of a RANGE_SCAN_CONTINUE: the scan's id, and the
// limits on documents, milliseconds and bytes.
const scanContinueExtras = scanIDLen + 12

// scanLimits are the limits of one RANGE_SCAN_CONTINUE; 0 means no limit.
type scanLimits struct {
	documents, bytes uint32
	until            time.Time
}

func scanLimitsIn(extras []byte, now time.Time) (l scanLimits) {
	l.documents, l.bytes = binary.BigEndian.Uint32(extras), binary.BigEndian.Uint32(extras[8:])
	if ms := binary.BigEndian.Uint32(extras[4:]); ms > 0 {
		l.until = now.Add(time.Duration(ms) * time.Millisecond)
	}
	return l
}

// isReached reports whether any limit has been reached.
func (l *scanLimits) isReached(documents, size uint32, now time.Time) bool {
	return (l.documents > 0 && documents >= l.documents) || (l.bytes > 0 && size >= l.bytes) || (!l.until.IsZero() && !now.Before(l.until))
}

// continueScan answers RANGE_SCAN_CONTINUE with documents, in as many answers as it takes. The last
// one says whether there are more.
func (c *conn) continueScan(b *bucket, f mcbp.Frame) *mcbp.Packet {
	id, limits := scanID(f.Extras()), scanLimitsIn(f.Extras()[scanIDLen:], time.Now())
	if b.vb(f.VBucket()) == nil {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	s := b.scans.take(id, f.VBucket())
	if s == nil {
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	if !s.valid() {
		return c.answer(f, mcbp.StatusNotMyVBucket)
	}
	var part []byte
	documents := uint32(0)
	size := uint32(0)
	status := mcbp.StatusRangeScanComplete
	for len(s.left) > 0 {
		if len(part) >= scanFrame {
			c.reply(s.answer(f, mcbp.StatusSuccess, part))
			c.drainOutbox()
			part = part[:0]
		}
		it := s.left[0].item()
		s.left[0], s.left = nil, s.left[1:]
		key := it.key[len(s.prefix):]
		if s.keysOnly {
			part = appendPart(part, key)
		} else {
			part = c.appendScanned(part, key, it)
		}
		documents, size = documents+1, size+uint32(len(key)+len(it.value))
		if limits.isReached(documents, size, time.Now()) {
			status = mcbp.StatusRangeScanMore
			b.scans.put(id, s)
			break
		}
	}
	return s.answer(f, status, part)
}

// valid reports whether the scan may continue. Its vbucket must still exist, be active, and have
// the same UUID as when the scan was created.
func (s *rangeScan) valid() bool {
	s.vb.mu.Lock()
	defer s.vb.mu.Unlock()
	return !s.vb.deleted && s.vb.state == mcbp.VBucketActive && s.vb.log.uuid() == s.uuid
}

// answer builds a response that carries the encoded documents in part. Its extras indicate whether
// values are included.
func (s *rangeScan) answer(f mcbp.Frame, status mcbp.Status, part []byte) *mcbp.Packet {
	var extras [4]byte
	if !s.keysOnly {
		extras[3] = 1
	}
	p := mcbp.Response(f, status)
	p.Extras, p.Value = extras[:], part
	return p
}

// appendScanned encodes a document: metadata, key and value.
func (c *conn) appendScanned(b []byte, key string, it *item) []byte {
	value, datatype := it.value, it.datatype
	if !c.features.has(mcbp.FeatureSnappy) {
		if inflated, status := decompress(value, datatype); status == mcbp.StatusSuccess {
			value = inflated
		}
	}
	b = binary.BigEndian.AppendUint32(b, it.flags)
	b = binary.BigEndian.AppendUint32(b, it.expiry)
	b = binary.BigEndian.AppendUint64(b, it.seqno)
	b = binary.BigEndian.AppendUint64(b, it.cas)
	b = append(b, byte(datatype&c.features.datatypes()))
	return appendPart(appendPart(b, key), value)
}

// appendPart appends part, prefixed with its length.
func appendPart[T string | []byte](b []byte, part T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(part))), part...)
}

// cancelScan answers RANGE_SCAN_CANCEL.
func (c *conn) cancelScan(b *bucket, f mcbp.Frame) *mcbp.Packet {
	status := mcbp.StatusSuccess
	if b.vb(f.VBucket()) == nil {
		status = mcbp.StatusNotMyVBucket
	} else if b.scans.take(scanID(f.Extras()), f.VBucket()) == nil {
		status = mcbp.StatusKeyNotFound
	}
	return c.answer(f, status)
}
