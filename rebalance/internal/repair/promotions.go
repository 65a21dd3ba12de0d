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
	// branches maps each [bucketVB] to the kv.FailoverEntry that was last passed to
	// [Promotions.Remember].
	branches sync.Map
}

type bucketVB struct {
	bucket string
	vb     uint16
}

// Remember records the seqno that a copy had really reached when it was promoted, along with the
// UUID of its new failover log entry. The engine logs only the last persisted seqno: see
// [Promotions].
func (p *Promotions) Remember(bucket string, vb uint16, branch kv.FailoverEntry) {
	p.branches.Store(bucketVB{bucket, vb}, branch)
}

// Corrected returns a vbucket's failover log with the real seqno of the remembered promotion, if
// any, in place of the lower one that the engine has logged: see [Promotions]. It keeps the log's
// seqnos in order, and doesn't modify the given slice.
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
