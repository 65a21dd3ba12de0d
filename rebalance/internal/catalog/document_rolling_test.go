package catalog

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// firstRollingRestart is the first format, with every field set. Never change it.
const firstRollingRestart = `{"rolling_restart":{"unfinished":true,"run":true,"reboot":true,"in_place":true}}`

func TestAStoredRollingRestartCanBeRead(t *testing.T) {
	var doc ClusterDocument
	require.NoError(t, json.Unmarshal([]byte(firstRollingRestart), &doc))
	assert.Equal(t, cluster.RollingRestart{Unfinished: true, Run: true, Reboot: true, InPlace: true}, doc.RollingRestart)
}

// firstReplacement is the first format, with every field set. Never change it.
const firstReplacement = `{"replacement":{"unfinished":true}}`

func TestAStoredReplacementCanBeRead(t *testing.T) {
	var doc ClusterDocument
	require.NoError(t, json.Unmarshal([]byte(firstReplacement), &doc))
	assert.Equal(t, cluster.Replacement{Unfinished: true}, doc.Replacement)
}
