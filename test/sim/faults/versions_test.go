package faults

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This part of the ledger has every version of every document, and decides which of them a copy
// may have.

// documentID names a document within its vbucket.
type documentID struct {
	collection uint32
	key        string
}

// presence says what a copy has under a key.
type presence int

const (
	absent presence = iota
	tombstone
	live
)

// document is the state of a key. All other fields are zero unless it is live.
type document struct {
	presence presence
	// value begins with the extended attributes if the datatype says so.
	value    string
	datatype mcbp.Datatype
	// expiry is a Unix time, or 0 for never.
	flags, expiry uint32
}

func (d document) String() string {
	if d.presence != live {
		return []string{absent: "nothing", tombstone: "a tombstone"}[d.presence]
	}
	expiry := "never"
	if d.expiry != 0 {
		expiry = "in " + time.Until(d.expiresAt()).Round(time.Second).String()
	}
	return fmt.Sprintf("%.24q (%v, flags %d, expires %s)", d.value, d.datatype, d.flags, expiry)
}

func (d document) expiresAt() time.Time { return time.Unix(int64(d.expiry), 0) }

func (d document) hasAttributes() bool { return d.datatype&mcbp.DatatypeXattr != 0 }

// content leaves out the expiry, and the difference between a tombstone and no record.
func (d document) content() document {
	if d.presence != live {
		return document{}
	}
	d.expiry = 0
	return d
}

// version is a change that a client has asked for, and that wasn't refused.
type version struct {
	document
	ack  write
	sent time.Time
	// ambiguous means that the change may take effect at any later time, or never.
	ambiguous bool
}

func (l *ledger) recordVersion(in vbucket, id documentID, v version) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.versions[in] == nil {
		l.versions[in] = map[documentID][]version{}
	}
	l.versions[in][id] = append(l.versions[in][id], v)
}

// versionsIn returns the versions of each document of a vbucket, oldest first.
func (l *ledger) versionsIn(at vbucket) map[documentID][]version {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.versions[at])
}

// possible returns the versions that a document may have now, newest first. The zero version stands
// for the time before its first write.
func (l *ledger) possible(in vbucket, versions []version) (possible []version) {
	isReplaced := false
	for _, v := range slices.Backward(append([]version{{}}, versions...)) {
		if v.ambiguous || !isReplaced {
			possible = append(possible, v)
		}
		isReplaced = isReplaced || (!v.ambiguous && l.isPromised(v.ack) && !l.isNamed(in, v.ack))
	}
	return possible
}

// mayVanish reports whether a version may have expired or been evicted.
func (r *rules) mayVanish(v version) bool {
	return r.evicts || (v.expiry != 0 && time.Until(v.expiresAt()) < clockSlack)
}

// mismatch says why a copy's document is none of the possible versions, or returns "".
func (r *rules) mismatch(id documentID, found document, possible []version) (why string) {
	switch newest := possible[0]; {
	case found.presence == live && newest.presence == live:
		why = "a document has the wrong content"
	case found.presence == live:
		why = "a deleted document is back"
	case newest.presence == live:
		why = "a document is missing"
	default:
		why = "a tombstone is missing"
	}
	for _, v := range possible {
		switch {
		case found.presence == live:
			if found.content() == v.content() {
				why = r.wrongExpiry(id.collection, found, v)
			}
		case found.presence == v.presence, v.presence == tombstone && r.mayPurge(v.ack), r.mayVanish(v):
			why = ""
		}
		if why == "" {
			break
		}
	}
	return why
}
