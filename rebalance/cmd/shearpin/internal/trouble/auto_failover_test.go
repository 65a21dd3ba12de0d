package trouble

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestHandoversUseNoMoreFailoversThanThereAre(t *testing.T) {
	settings := cluster.AutoFailoverSettings{Mode: cluster.AutoFailoverOn, MaxNodes: 1}
	assert.Contains(t, AutoFailover(cluster.AutoFailover{AutoFailoverSettings: settings, Count: 2}), "1 of 1 used")
}
