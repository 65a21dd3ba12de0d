package console

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
)

func TestVerifyNamesEveryNodeWithAnUnreadableCopy(t *testing.T) {
	unreadable := func(vb uint16, active, replica, text string) rebalance.ReplicaDifference {
		return rebalance.ReplicaDifference{
			VB: vb, Active: active, Replica: replica, Kind: rebalance.DiffersUnreadable, Text: text, Consequence: "repair it",
		}
	}
	printed := func(replicas int, found ...rebalance.ReplicaDifference) string {
		var out strings.Builder
		New(&out, false).Verified(rebalance.VerifyReport{Bucket: "b", Replicas: replicas, Differences: found})
		return out.String()
	}
	assert.Contains(t, printed(0, unreadable(3, "n0", "", "n0 can't read")), "vb 3 on n0: n0 can't read; repair it\n")
	assert.Contains(t, printed(2, unreadable(0, "n0", "n1", "n0 can't read"), unreadable(1, "n0", "n1", "n1 can't read")),
		"vb 0 on n1: n0 can't read; repair it\nvb 1 on n1: n1 can't read; repair it\n")
}
