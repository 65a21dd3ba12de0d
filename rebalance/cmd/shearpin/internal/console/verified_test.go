package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

func TestAdviceCoversAllVBucketsThatShareItsLine(t *testing.T) {
	report := rebalance.VerifyReport{Bucket: "orders", Replicas: 8}
	for _, vb := range []uint16{1, 2, 5} {
		report.Differences = append(report.Differences, rebalance.ReplicaDifference{
			VB: vb, Active: "a", Replica: "b", Kind: rebalance.DiffersUnreadable, Keep: "a",
			Consequence: advice.ReplaceUnreadable("orders", "a", []string{fmt.Sprint(vb)}).String(),
		})
	}
	var out strings.Builder
	New(&out, false).Verified(report)
	assert.Contains(t, out.String(), "shearpin keep-copy orders a --vbuckets 1-2,5\n")
}
