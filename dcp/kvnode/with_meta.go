package kvnode

import (
	"cmp"
	"encoding/binary"
	"math"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// SET_WITH_META, ADD_WITH_META and DEL_WITH_META store a document version that was created
// elsewhere, and preserve its revision, CAS and extended attributes.

const (
	opSetWithMeta mcbp.Opcode = 0xa2
	opAddWithMeta mcbp.Opcode = 0xa4
	opDelWithMeta mcbp.Opcode = 0xa8
)

// metaExtras is the length in bytes of the extras of a *_WITH_META request, which hold the flags,
// expiry, revision and CAS. Four more bytes with options may follow.
const metaExtras = 24

const (
	// metaAccept and metaNewCAS are option bits of a *_WITH_META request. metaNewCAS gives the
	// document a new CAS instead of the one in the request. Which bits are allowed depends on how
	// the bucket resolves conflicts:
	//
	//   - By last write wins: at least one of the two must be set.
	//   - By revision number: metaAccept must not be set.
	metaAccept = 0x02
	metaNewCAS = 0x04
	// metaNoResolution covers two option bits of a *_WITH_META request. If either is set, the
	// document is stored without conflict resolution.
	metaNoResolution = 0x01 | 0x08
)

// statusInvalidCAS refuses a CAS that no document can have.
const statusInvalidCAS mcbp.Status = 0x0f

const (
	// casStrategy is the bucket parameter that guards against a CAS from the future; a CAS is also
	// a timestamp. If the parameter is "error", a *_WITH_META request is refused if its CAS is at
	// least maxCASLead ahead of the clock, even if the request asks for a new CAS. Documents that
	// arrive by DCP are not checked.
	casStrategy = "hlc_invalid_strategy"
	maxCASLead  = 65 * time.Minute
)

func (c *conn) storeWithMeta(b *bucket, f mcbp.Frame) *mcbp.Packet {
	x, options := f.Extras(), uint32(0)
	if len(x) > metaExtras {
		options = binary.BigEndian.Uint32(x[metaExtras:])
	}
	it := &item{
		value: f.Value(), datatype: f.Datatype() &^ mcbp.DatatypeJSON,
		flags: binary.BigEndian.Uint32(x), expiry: binary.BigEndian.Uint32(x[4:]),
		rev: binary.BigEndian.Uint64(x[8:]), cas: binary.BigEndian.Uint64(x[16:]),
	}
	section, body, status := it.split()
	lww := b.parameters().lww
	switch {
	case status != mcbp.StatusSuccess && it.datatype&mcbp.DatatypeXattr != 0:
		return c.answer(f, mcbp.StatusXattrInvalid)
	case status != mcbp.StatusSuccess, options&metaNewCAS != 0 && options&metaNoResolution == 0,
		!lww && options&metaAccept != 0, lww && options&(metaAccept|metaNewCAS) == 0:
		return c.answer(f, mcbp.StatusInvalid)
	case f.Opcode() == opDelWithMeta && len(section) == 0: // engines would keep the old version's system attributes
		return c.answer(f, mcbp.StatusNotSupported)
	case f.Opcode() == opDelWithMeta && len(body) > 0:
		return c.answer(f, mcbp.StatusInvalid)
	case f.Opcode() == opDelWithMeta:
		it.deleted = true
		it.deleteTime = cmp.Or(it.expiry, uint32(c.node.opts.Now().Unix()))
		it.expiry = 0
	case len(body) > maxValue || len(section)+len(body) > maxStored:
		return c.answer(f, mcbp.StatusTooBig)
	case isJSON(body):
		it.datatype |= mcbp.DatatypeJSON
	}
	if b.parameters().inflate {
		it.value, _ = decompress(it.value, it.datatype) // can't fail: split has already decompressed it
		it.datatype &^= mcbp.DatatypeSnappy
	}
	if b.isDegraded() {
		return c.answer(f, mcbp.StatusTemporaryFailure)
	}
	var v *vbucket
	var uuid uint64
	if v, it.key, status = c.access(b, f); status == mcbp.StatusSuccess {
		uuid, status = v.writeWithMeta(f.Opcode(), it, f.CAS(), options, c.node.opts.Now())
	}
	return c.writeResponse(f, it, uuid, status, nil)
}

// writeWithMeta is like [vbucket.write], for a document that brings its own revision and CAS.
//
// Unlike write, it doesn't ignore a stored version that is deleted or expired. Such a version can
// still win conflict resolution, and can still satisfy the request's compare-and-swap check.
func (v *vbucket) writeWithMeta(op mcbp.Opcode, it *item, cas uint64, options uint32, now time.Time) (uuid uint64, status mcbp.Status) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if status = v.admits(); status != mcbp.StatusSuccess {
		return 0, status
	}
	old, held := v.visibleVersion(it.key), v.lockOn(it.key, now)
	switch {
	case it.cas == 0 || it.cas == math.MaxUint64,
		v.bucket.parameters().text(casStrategy) == "error" && it.cas >= uint64(time.Now().Add(maxCASLead).UnixNano()):
		return 0, statusInvalidCAS
	case old != nil && options&metaNoResolution == 0 &&
		!it.winsConflict(old, v.bucket.parameters().lww), old != nil && op == opAddWithMeta && !old.deleted:
		return 0, mcbp.StatusKeyExists
	case held != 0 && cas != held:
		return 0, mcbp.StatusLocked
	case cas != 0 && (old == nil || (old.deleted && cas != old.cas)):
		return 0, mcbp.StatusKeyNotFound
	case held == 0 && cas != 0 && cas != old.cas:
		return 0, mcbp.StatusKeyExists
	}
	rev := it.rev
	if old != nil {
		rev = max(rev, 2) // a rollback would treat revision 1 as the first version of a key
	}
	// A write with metadata must not inherit the old version's extended attributes. Pass a
	// sub-document opcode, for which [vbucket.accepts] doesn't copy them.
	if status = v.accepts(mcbp.OpSubdocMultiMutation, it, cmp.Or(held, old.version()), now); status != mcbp.StatusSuccess {
		return 0, status
	}
	it.rev, it.seqno = rev, v.high+1
	if options&metaNewCAS != 0 {
		it.cas = v.nextCAS()
	}
	v.put(it)
	return v.log.uuid(), mcbp.StatusSuccess
}

// winsConflict reports whether the receiver wins conflict resolution against old, the stored
// version of the document. With lww (last write wins), the higher CAS wins. Without lww, the higher
// revision number wins, even if that version was written earlier.
func (it *item) winsConflict(old *item, lww bool) bool {
	if lww && it.cas != old.cas {
		return it.cas > old.cas
	}
	return cmp.Or(
		cmp.Compare(it.rev, old.rev), cmp.Compare(it.cas, old.cas), cmp.Compare(it.expiry, old.expiry), cmp.Compare(it.flags, old.flags),
		cmp.Compare(it.datatype&mcbp.DatatypeXattr, old.datatype&mcbp.DatatypeXattr),
	) > 0
}
