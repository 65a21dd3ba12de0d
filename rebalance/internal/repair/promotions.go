package repair

import (
	"slices"
	"sync"

	"github.com/shearpin/shearpin/dcp/kv"
)

// Promotions remembers the seqnos at which copies became active. An engine starts the new branch at
// the last seqno on disk, even if the copy has more data in memory. Judging by such a failover log,
// a node that is added back seems to have writes that no other node has. The real seqno is only
// kept in the manager's memory. A later manager doesn't know it, and therefore keeps the seemingly
// diverged copies.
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

// Corrected returns log with the real start seqno of the remembered branch, capped at the start of
// the next branch.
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
