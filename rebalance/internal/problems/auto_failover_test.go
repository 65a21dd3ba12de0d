package problems

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestTheReturnOfALeavingNodeIsNoAddBack(t *testing.T) {
	for _, isRunning := range []bool{false, true} {
		assert.Contains(t, addBack(cluster.Return{Node: "n1", Planned: true, Leaving: true, Running: isRunning}).Text, "is being removed")
	}
}
