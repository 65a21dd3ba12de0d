package page

import (
	"os/user"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

func TestEventsReadAsSentences(t *testing.T) {
	me, err := user.Current()
	require.NoError(t, err)
	up := cluster.LoggedEvent{Type: "dcpReplicatorUp", Bucket: "orders", Producer: "n0", Node: "n1"}
	var log notableEvents
	assert.Equal(t, []sentence{
		{Text: "The replication of orders from n0 to n1 is up", More: 2, kind: up.Type},
		{Text: "n1 is down", kind: "nodeStateChanged"},
		{Text: "A rebalance was accepted, requested by " + me.Username + ": {node} [is new]", kind: "rebalanceAccepted"},
	}, log.add([]cluster.LoggedEvent{
		up,
		{Type: "dcpReplicatorStart"},
		up,
		{Type: "updateMap", HasVB: true},
		up,
		{Type: "nodeStateChanged", Node: "n1", State: "down"},
		{Type: "rebalanceAccepted", Who: "uid " + me.Uid, Reason: "{node} [is new]"},
	}))
}
