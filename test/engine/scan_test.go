package engine

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

const (
	opStopPersistence  mcbp.Opcode = 0x80
	opStartPersistence mcbp.Opcode = 0x81
)

// A range scan only finds persisted documents. To include a recent write, the request must name its
// seqno, and is refused until that is on disk.
func TestRangeScanFindsOnlyPersistedDocuments(t *testing.T) {
	b := createOn(t, realEngine(t, "command to stop its disk"))
	b.serve()
	b.fill(3, 5)
	do := func(opcode mcbp.Opcode) {
		answer, err := b.Do(t.Context(), &mcbp.Packet{Opcode: opcode})
		require.NoError(t, err)
		require.Equal(t, mcbp.StatusSuccess, answer.Status())
	}
	do(opStopPersistence)
	_, err := b.Set(t.Context(), 3, "k6", nil, 0, 0, 0)
	require.NoError(t, err)
	log, err := b.FailoverLog(t.Context(), 3)
	require.NoError(t, err)

	p := greeted(b, mcbp.FeatureXerror, mcbp.FeatureJSON)
	create := func(more string) mcbp.Frame {
		all := fmt.Sprintf(`{"key_only":true,"range":{"start":"AA==","end":"/w=="}%s}`, more)
		p.send((&mcbp.Packet{Opcode: mcbp.OpRangeScanCreate, VBucket: 3, Value: []byte(all), Datatype: mcbp.DatatypeJSON}).Frame())
		return p.until(mcbp.OpRangeScanCreate, true)
	}
	scan := func(created mcbp.Frame) (keys []string) {
		require.Equal(t, mcbp.StatusSuccess, created.Status())
		extras := append(append([]byte(nil), created.Value()...), make([]byte, 12)...) // no limits
		p.send((&mcbp.Packet{Opcode: mcbp.OpRangeScanContinue, VBucket: 3, Extras: extras}).Frame())
		for {
			f := p.until(mcbp.OpRangeScanContinue, true)
			for rest := f.Value(); len(rest) > 0; {
				length, n := binary.Uvarint(rest)
				keys = append(keys, string(rest[n:n+int(length)]))
				rest = rest[n+int(length):]
			}
			if f.Status() == mcbp.StatusRangeScanComplete {
				return keys
			}
			require.Equal(t, mcbp.StatusSuccess, f.Status())
		}
	}
	including := fmt.Sprintf(`,"snapshot_requirements":{"vb_uuid":"%d","seqno":6}`, log[0].UUID)
	assert.Equal(t, []string{"k1", "k2", "k3", "k4", "k5"}, scan(create("")))
	assert.Equal(t, mcbp.StatusTemporaryFailure, create(including).Status())
	do(opStartPersistence)
	require.NoError(t, b.SeqnoPersistence(t.Context(), 3, 6))
	assert.Equal(t, []string{"k1", "k2", "k3", "k4", "k5", "k6"}, scan(create(including)))
}
