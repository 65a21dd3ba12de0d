package progress

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestAReportSaysWhyAnEngineRefusedToLoadABucket(t *testing.T) {
	for op, want := range map[mcbp.Opcode]string{mcbp.OpCreateBucket: "too new", mcbp.OpSet: ""} {
		refusal := &kv.StatusError{Op: op, Status: mcbp.StatusNotStored, Message: "too new"}
		report := cluster.Report{Outcome: cluster.Failed, Err: fmt.Errorf("node n1: %w", refusal)}
		FinishReport(&report)
		assert.Equal(t, want, report.LoadError)
	}
}
