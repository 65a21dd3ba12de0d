package backup_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

func TestBackupsAndRestoresWaitUntilARestartedNodeIsAdmitted(t *testing.T) {
	inWorld(t, func(w *world) {
		closeGate := func() {
			gate, err := w.faults.Add(fault.Rule{
				Match: fault.Match{Node: "n1", Peer: "backup*", Direction: fault.Received, Opcodes: []mcbp.Opcode{mcbp.OpSelectBucket}},
				Do:    fault.Answer{Status: mcbp.StatusNoAccess},
			})
			require.NoError(w, err)
			time.AfterFunc(5*time.Second, gate.Remove)
		}
		w.put(0, 20, 8)
		closeGate()
		w.create(backup.Schedule{})
		closeGate()
		w.requireRestorable()
	})
}
