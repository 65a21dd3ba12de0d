package backup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/clocks"
)

// change is a version of a document, or its deletion. The key and value point into the buffer of
// the DCP frame that the change was parsed from.
type change struct {
	collection      uint32
	key, value      []byte
	datatype        mcbp.Datatype
	seqno, rev, cas uint64
	flags           uint32
	// expiration means that the document was deleted because it had expired.
	deleted, expiration bool
	// expiry and deleteTime are Unix times, or 0.
	expiry, deleteTime uint32
}

func parseChange(f mcbp.Frame) (c change, err error) {
	if f.Opcode() == mcbp.OpDCPMutation {
		var m mcbp.Mutation
		m, err = mcbp.ParseMutation(f)
		c = change{
			value: m.Value, datatype: m.Datatype, seqno: m.BySeqno, rev: m.RevSeqno, cas: m.CAS, flags: m.Flags, expiry: m.Expiration,
		}
	} else {
		var m mcbp.Deletion
		m, err = mcbp.ParseDeletion(f)
		c = change{
			value: m.Value, datatype: m.Datatype, seqno: m.BySeqno, rev: m.RevSeqno, cas: m.CAS, deleted: true, deleteTime: m.DeleteTime,
			expiration: f.Opcode() == mcbp.OpDCPExpiration,
		}
	}
	if err == nil {
		c.collection, c.key, err = mcbp.SplitCollection(f.Key())
	}
	return c, err
}

func (c change) hasExpired(now time.Time) bool {
	return !c.deleted && c.expiry != 0 && int64(c.expiry) <= now.Unix()
}

// asDeletion returns a deletion of the same key, without any value, extended attributes or
// metadata.
func (c change) asDeletion() change {
	return change{collection: c.collection, key: c.key, deleted: true}
}

// expirySlack allows for the difference between this machine's clock and the nodes'.
const expirySlack = clocks.MaxError

// exceeds reports whether the document would live for more than maxTTL seconds from now, plus
// [expirySlack]. It returns false if maxTTL is 0.
func (c change) exceeds(maxTTL int64, now time.Time) bool {
	return maxTTL > 0 && !c.deleted && (c.expiry == 0 || int64(c.expiry) > now.Add(expirySlack).Unix()+maxTTL)
}

// outcome is the result of restoring one key.
type outcome uint8

const (
	undecided outcome = iota
	restored
	removed
	tombstone
	exists
	expired
	deleted
	dropped
	unselected
	tooBig
	leftOut
	outcomes
)

// Policy says what a restore may do to a bucket. By default, existing documents are not changed.
type Policy struct {
	// Overwrite replaces existing documents with the backup's versions.
	Overwrite bool
	// Delete deletes the documents that the backup records as deleted. If Overwrite is set too, it
	// also deletes the documents whose version in the backup has expired.
	Delete bool
	// CatchUp applies only the changes between an earlier backup and the chosen one. The bucket
	// must equal that earlier backup, or it is refused. The only other option that CatchUp allows
	// is BypassManager.
	CatchUp bool
	// DryRun counts what a restore would do, and changes nothing.
	DryRun bool
	// PlannedMaxTTL makes a dry run assume that the bucket's maximum TTL will be changed to this
	// value before the real restore.
	PlannedMaxTTL *time.Duration
	// VBuckets, if not empty, limits the restore to these vbuckets of the target bucket.
	VBuckets []uint16
	// BeforeLoss restores each of the VBuckets from the last backup taken before that vbucket was
	// recreated empty, instead of from the backup that the [Source] names.
	BeforeLoss bool
	// Into is the target collection; by default, the one with the same name. If it is set, the
	// [Source] must select exactly one collection.
	Into string
	// WholeManifest recreates all of the backup's scopes and collections in one step, with their
	// original ids. That only works if the bucket has never had collections. WholeManifest also
	// lets an existing collection that has no maxTTL get the one from the backup.
	WholeManifest bool
	// ShortenExpiry restores documents even if a maximum TTL makes them expire earlier than in the
	// backup. Without it, such documents fail the restore before it writes anything.
	ShortenExpiry bool
	// BypassManager sends changes of collections straight to the engines if no manager takes them.
	BypassManager bool
}

// adjust prepares a change from the backup for writing to the bucket.
func (p Policy) adjust(c change, now time.Time) change {
	// Overwriting a document with an expired version amounts to deleting it.
	if p.Overwrite && p.Delete && c.hasExpired(now) {
		c = c.asDeletion()
		c.expiration = true
	}
	// Given a CAS from the future, an engine would either refuse it or move the vbucket's clock
	// ahead.
	c.cas = min(c.cas, uint64(now.UnixNano()))
	return c
}

// firstStep returns the opcode that starts the [write] of a change; the response may call for
// further requests. If nothing needs to be sent, firstStep returns an outcome that says why.
func (p Policy) firstStep(c change, now time.Time) (mcbp.Opcode, outcome) {
	switch {
	case c.deleted && !c.hasAttributes() && !p.Delete:
		return 0, deleted
	case c.hasExpired(now):
		return 0, expired
	case p.DryRun:
		return mcbp.OpGetMeta, undecided
	case c.deleted && c.hasAttributes():
		return opDelWithMeta, undecided
	case c.deleted:
		return mcbp.OpDelete, undecided
	case p.Overwrite:
		return opSetWithMeta, undecided
	}
	return opAddWithMeta, undecided
}

// hasAttributes reports whether the change has extended attributes. For a deletion, that means that
// the tombstone carries data: SDKs use such tombstones to stage the inserts of a transaction.
func (c change) hasAttributes() bool { return c.datatype&mcbp.DatatypeXattr != 0 && len(c.value) > 0 }

// outcomeOf returns the outcome of restoring a change. present says whether the bucket has a
// document with its key.
func (p Policy) outcomeOf(c change, present bool) outcome {
	switch {
	case !c.deleted && present && !p.Overwrite:
		return exists
	case !c.deleted:
		return restored
	case present && p.Delete:
		return removed
	case !present && c.hasAttributes():
		return tombstone
	case c.expiration:
		return expired
	}
	return deleted
}

// write is a change that is being written to a bucket. Its key is prefixed with the id of the
// target collection.
//
// By default, a restore mustn't overwrite an existing document. Ensuring that can take three
// requests:
//  1. ADD_WITH_META tries to add the document. It asks for conflict resolution, because otherwise
//     an engine with full eviction wouldn't check its disk, and would overwrite an evicted
//     document.
//  2. If the engine refuses, GET_META finds out what is in the way. It may just be a tombstone,
//     whose higher revision has won the conflict resolution.
//  3. If it is a tombstone or an expired document, a third request replaces it, provided that its
//     CAS hasn't changed.
//
// Restoring a tombstone takes the same steps, with DEL_WITH_META. There, the metadata of the first
// request are chosen to lose the conflict resolution against any existing version.
type write struct {
	change

	// lww means that the bucket resolves conflicts by time.
	lww  bool
	vb   uint16
	step mcbp.Opcode
	// replaces is the CAS of the existing version that the write replaces, or 0. present is true if
	// that version is a document, rather than a deletion.
	replaces uint64
	present  bool
	// unanswered is the opcode of the last write request that got no answer, and so may or may not
	// have been executed. It is 0 if there was none.
	unanswered mcbp.Opcode
}

const (
	opSetWithMeta mcbp.Opcode = 0xa2
	opAddWithMeta mcbp.Opcode = 0xa4
	opDelWithMeta mcbp.Opcode = 0xa8
)

// steps lists the opcodes that a [write] may send, in order; each write uses only some of them.
// DEL_WITH_META appears twice, because it serves both to add a tombstone and, after GET_META, to
// replace an existing version.
var steps = []mcbp.Opcode{opAddWithMeta, opDelWithMeta, mcbp.OpGetMeta, opSetWithMeta, opDelWithMeta, mcbp.OpDelete}

const (
	// newCASWithoutResolution is the pair of SET_WITH_META option flags that tell the engine to
	// generate a new CAS and to skip conflict resolution.
	newCASWithoutResolution = 0x0c
	// forceAccept is an option that lww buckets require unless the engine generates the CAS. Other
	// buckets reject the option.
	forceAccept = 0x02
	// casOffset is added to a restored document's CAS if the request can't ask the engine for a new
	// CAS. This makes a conditional write fail if the client still holds the old CAS. A CAS is a
	// time in nanoseconds, so the offset is only about 33 µs.
	casOffset = 1 << 15
)

func (w *write) request() mcbp.Packet {
	p := mcbp.Packet{Opcode: w.step, VBucket: w.vb, Key: w.key}
	if w.step == mcbp.OpGetMeta || w.step == mcbp.OpDelete {
		return p
	}
	rev, cas := w.rev, w.cas+casOffset
	if w.deleted && w.replaces == 0 {
		rev, cas = 1, casOffset
	}
	// For a tombstone, the engine reads the expiry field as the time of deletion. We send 0, which
	// stands for the current time, so that the engine doesn't purge the tombstone right away.
	x := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(make([]byte, 0, 28), w.flags), w.expiry)
	x = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(x, rev), cas)
	if w.step == opSetWithMeta || w.replaces != 0 {
		x, p.CAS = binary.BigEndian.AppendUint32(x, newCASWithoutResolution), w.replaces
	} else if w.lww {
		x = binary.BigEndian.AppendUint32(x, forceAccept)
	}
	p.Extras = x
	p.Value = w.value
	p.Datatype = w.datatype
	return p
}

// handleAnswer handles the answer to the write's request. If the outcome is still undecided,
// another request is needed, and the error says why.
func (w *write) handleAnswer(f mcbp.Frame, p Policy) (outcome, error) {
	status := f.Status()
	switch {
	case status == mcbp.StatusSuccess && w.step == mcbp.OpGetMeta:
		return w.handleExisting(f, p)
	case status == mcbp.StatusSuccess:
		return p.outcomeOf(w.change, w.present || w.step == mcbp.OpDelete), nil
	case status == mcbp.StatusTooBig:
		return tooBig, nil
	case status == mcbp.StatusKeyNotFound && (w.step == mcbp.OpDelete || p.DryRun):
		return p.outcomeOf(w.change, false), nil
	case (status == mcbp.StatusKeyExists || status == mcbp.StatusKeyNotFound) && (w.step == mcbp.OpGetMeta || w.replaces != 0):
		// The key has changed since the previous response, so start over with the first request.
		w.step = opAddWithMeta
		w.replaces = 0
		w.present = false
		if w.deleted {
			w.step = opDelWithMeta
		}
	case status == mcbp.StatusKeyExists && (w.step == opAddWithMeta || w.step == opDelWithMeta):
		w.step = mcbp.OpGetMeta
	case !isRetryable(status):
		return undecided, permanentError{fmt.Errorf("%v refused: %w", w.step, status)}
	}
	return undecided, status
}

// handleExisting handles the metadata of the version that is in the bucket.
func (w *write) handleExisting(f mcbp.Frame, p Policy) (outcome, error) {
	x := f.Extras()
	if len(x) < 20 {
		return undecided, permanentError{fmt.Errorf("malformed answer: %v", f)}
	}
	present, rev := binary.BigEndian.Uint32(x) == 0, binary.BigEndian.Uint64(x[12:])
	switch result := p.outcomeOf(w.change, present); {
	case present && ((w.unanswered == opAddWithMeta && f.CAS() == w.cas+casOffset) || (w.unanswered == opSetWithMeta && rev == w.rev)):
		return restored, nil
	case p.DryRun, result == exists, result == deleted:
		return result, nil
	}
	w.step = opSetWithMeta
	w.replaces = f.CAS()
	w.present = present
	w.rev = max(w.rev, rev+1)
	if w.deleted {
		w.step = opDelWithMeta
	}
	return undecided, nil
}

// isRetryable reports whether an error status is temporary, or may be resolved by a new map.
func isRetryable(status mcbp.Status) bool {
	switch status {
	case mcbp.StatusNotMyVBucket, mcbp.StatusNoBucket, mcbp.StatusConfigOnly, mcbp.StatusLocked, mcbp.StatusUnknownCollection:
		return true
	}
	return status.Temporary()
}

// permanentError is an error that a retry would not change.
type permanentError struct{ error }

func (p permanentError) Unwrap() error { return p.error }

// receipt tracks whether every copy of a vbucket has stored the restored documents. That includes
// the documents that this restore skipped because they already existed: an earlier restore may have
// written them, and been killed before all copies had them.
type receipt struct {
	vb uint16
	// uuid is the vbucket's UUID before the first write.
	uuid uint64
	// goal is the active's seqno after the last write. It is only valid if known is set.
	goal  uint64
	known bool
}

var errFailedOver = errors.New("was failed over, flushed or restarted during the restore, " +
	"and may have lost restored documents; repeat the restore")

func (r *receipt) request() mcbp.Packet {
	return mcbp.Packet{Opcode: mcbp.OpObserveSeqno, VBucket: r.vb, Value: binary.BigEndian.AppendUint64(nil, r.uuid)}
}

// handleObservation handles one copy's answer to the question of how far it has stored its changes.
// It must be called for the active before the replicas, because the active's answer sets the seqno
// that all copies must reach. It returns nil if the copy has reached that seqno on disk, or in
// memory if the bucket has no disk.
func (r *receipt) handleObservation(f mcbp.Frame, active, diskless bool) error {
	const uuidAt, persistedAt, highAt, length = 3, 11, 19, 27
	v, status := f.Value(), f.Status()
	sameHistory := status == mcbp.StatusSuccess && len(v) >= length && binary.BigEndian.Uint64(v[uuidAt:]) == r.uuid
	switch {
	case status != mcbp.StatusSuccess && status != mcbp.StatusKeyNotFound: // which means that the copy doesn't know the UUID
		return fmt.Errorf("vbucket %d: %w", r.vb, status)
	case !sameHistory && active:
		return permanentError{fmt.Errorf("vbucket %d %w", r.vb, errFailedOver)}
	case !sameHistory, !active && !r.known:
		return fmt.Errorf("a replica of vbucket %d is not in sync with its active", r.vb)
	}
	has, high := binary.BigEndian.Uint64(v[persistedAt:]), binary.BigEndian.Uint64(v[highAt:])
	if !r.known {
		r.goal, r.known = high, true
	}
	if diskless {
		has = high
	}
	if has < r.goal {
		return fmt.Errorf("a copy of vbucket %d has only stored %d of %d changes", r.vb, has, r.goal)
	}
	return nil
}
