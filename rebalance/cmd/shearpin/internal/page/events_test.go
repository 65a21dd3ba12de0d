package page

import (
	"os/user"
	"testing"
	"time"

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
		{Text: "The replication of orders from n0 to n1 is up", More: 2, kind: up.Type, repeats: true},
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

func TestLongOutageDoesNotBuryItsCause(t *testing.T) {
	var log notableEvents
	at := time.Unix(0, 0)
	janitor := func(changes int, cause string) []sentence {
		at = at.Add(5 * time.Second)
		return log.add([]cluster.LoggedEvent{
			{Type: "dcpReplicatorTerminate", At: at, Cause: []string{"refused"}},
			{Type: "janitorRun", At: at, Count: changes, Cause: []string{cause}},
		})
	}
	log.add([]cluster.LoggedEvent{{Type: "nodeStateChanged", Node: "n1", State: "down", At: at}})
	for range 999 {
		janitor(0, "n1 does not answer")
	}
	shown := janitor(0, "n1 does not answer")
	require.Len(t, shown, 3)
	assert.Equal(t, "n1 is down", shown[0].Text)
	assert.Equal(t, []any{999, time.Unix(5, 0), at}, []any{shown[2].More, shown[2].At, shown[2].Last})

	assert.Len(t, janitor(0, "n2 does not answer"), 4, "another problem gets its own entry")
	assert.Len(t, janitor(1, "n2 does not answer"), 5, "so does a repair")
}
