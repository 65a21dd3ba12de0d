package workload

import (
	"fmt"
	"sync/atomic"
)

// Ledger remembers which version of every document was acknowledged last and which was sent last.
//
// Calls about the same document must not overlap; calls about different documents may.
type Ledger struct {
	docs  []entry
	acked atomic.Int64
}

// entry takes 16 bytes per document. Versions start at 1; 0 means none.
type entry struct {
	cas         uint64
	acked, sent uint32
}

// NewLedger returns a ledger for the given number of documents, none of them written yet.
func NewLedger(docs int) *Ledger { return &Ledger{docs: make([]entry, docs)} }

// Docs is the number of documents.
func (l *Ledger) Docs() int { return len(l.docs) }

// Begin records that a new version of doc is being sent. It returns the new version, and the CAS
// that the stored document must still have; a CAS of 0 means that the document must not exist.
func (l *Ledger) Begin(doc int) (version uint32, cas uint64) {
	e := &l.docs[doc]
	e.sent++
	return e.sent, e.cas
}

// Ack records that a version of doc, from Begin, was acknowledged with this CAS.
func (l *Ledger) Ack(doc int, version uint32, cas uint64) {
	e := &l.docs[doc]
	e.acked, e.cas = version, cas
	l.acked.Add(1)
}

// Acknowledged is the version of doc that was acknowledged last; 0 if none was.
func (l *Ledger) Acknowledged(doc int) uint32 { return l.docs[doc].acked }

// Unanswered is the range of versions of doc sent after the acknowledged one; ok is false if there
// are none.
func (l *Ledger) Unanswered(doc int) (from, to uint32, ok bool) {
	e := l.docs[doc]
	return e.acked + 1, e.sent, e.sent > e.acked
}

// AckedWrites is the number of acknowledged writes so far. It may be called at any time.
func (l *Ledger) AckedWrites() int { return int(l.acked.Load()) }

// Found is the result of reading a document.
type Found struct {
	// Exists is false if the node has no such document.
	Exists bool
	// Known means that we wrote this value; Version is its version.
	Known   bool
	Version uint32
}

func (f Found) String() string {
	switch {
	case !f.Exists:
		return "no document"
	case !f.Known:
		return "a value that was never written"
	}
	return fmt.Sprintf("version %d", f.Version)
}

// Loss is an acknowledged write that is gone.
type Loss struct {
	Key string
	// Acked is the version acknowledged last, Sent the one sent last.
	Acked, Sent uint32
	Found       Found
}

func (l Loss) String() string {
	return fmt.Sprintf("%s: version %d was acknowledged (last sent %d), found %v", l.Key, l.Acked, l.Sent, l.Found)
}

// Holds reports whether found is acceptable for doc: the version acknowledged last, or a later one
// that was sent but never answered; or no document, if nothing was acknowledged.
func (l *Ledger) Holds(doc int, found Found) bool {
	e := l.docs[doc]
	if !found.Exists {
		return e.acked == 0
	}
	return found.Known && found.Version >= max(e.acked, 1) && found.Version <= e.sent
}
