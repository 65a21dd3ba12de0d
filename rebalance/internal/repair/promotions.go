package repair

import (
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
)

// Promotions remembers the seqnos at which replicas were promoted, in order to correct their
// failover logs.
//
// An engine starts the promoted copy's new log entry at the last seqno on disk, even if the copy
// has more data in memory. Suppose that a replica has received seqno 100, but has only persisted
// 90. Its log then says that its history parts from the old active's at 90. If the old active is
// added back, it seems to have ten writes that no other node has.
//
// The real seqnos are only kept in memory. A later manager doesn't know them, so it takes such a
// copy for diverged, and keeps it.
type Promotions struct {
	// branches maps each [bucketVB] to a kv.FailoverEntry: the latest branch for which the engine
	// has logged too low a start seqno.
	branches sync.Map
}

type bucketVB struct {
	bucket string
	vb     uint16
}

// Remember records a branch, with the seqno where it really began.
func (p *Promotions) Remember(bucket string, vb uint16, branch kv.FailoverEntry) {
	p.branches.Store(bucketVB{bucket, vb}, branch)
}

// Corrected returns a vbucket's failover log, with the remembered branch starting at its real
// seqno. That seqno is capped at the start of the next branch. The given log is not modified.
func (p *Promotions) Corrected(bucket string, vb uint16, log []kv.FailoverEntry) []kv.FailoverEntry {
	value, known := p.branches.Load(bucketVB{bucket, vb})
	branch, _ := value.(kv.FailoverEntry)
	i := slices.IndexFunc(log, func(e kv.FailoverEntry) bool { return e.UUID == branch.UUID })
	if !known || i < 0 || log[i].Seqno >= branch.Seqno {
		return log
	}
	log = slices.Clone(log)
	log[i].Seqno = branch.Seqno
	if i > 0 {
		log[i].Seqno = min(branch.Seqno, log[i-1].Seqno)
	}
	return log
}
