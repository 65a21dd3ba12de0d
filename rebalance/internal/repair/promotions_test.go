package repair

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// A copy at seqno 12, of which the disk had 4, was promoted. Its former active had reached seqno 8,
// and is added back.
func TestPromotedCopyHistoryIncludesUnpersistedChanges(t *testing.T) {
	log := []kv.FailoverEntry{{UUID: 2, Seqno: 4}, {UUID: 1, Seqno: 0}}
	active := Copy{State: mcbp.VBucketActive, HighSeqno: 20, UUID: 2, FailoverLog: log}
	returned := Copy{State: mcbp.VBucketDead, HighSeqno: 8, UUID: 1, FailoverLog: log[1:]}
	assert.Equal(t, no, contains(active, returned), "as the engine tells it")

	var p Promotions
	p.Remember("orders", 7, kv.FailoverEntry{UUID: 2, Seqno: 12})
	active.FailoverLog = p.Corrected("orders", 7, log)
	assert.Equal(t, yes, contains(active, returned))
	assert.EqualValues(t, 4, log[0].Seqno, "the log itself stays")

	returned.HighSeqno = 13
	assert.Equal(t, no, contains(active, returned), "that much it did not have")
	assert.Equal(t, log, p.Corrected("orders", 8, log))
	assert.Equal(t, log, p.Corrected("other", 7, log))

	// The promoted copy was killed before it had written all of it, and continued from its last
	// persisted seqno.
	restarted := append([]kv.FailoverEntry{{UUID: 3, Seqno: 6}}, log...)
	assert.EqualValues(t, 6, p.Corrected("orders", 7, restarted)[1].Seqno)
}
