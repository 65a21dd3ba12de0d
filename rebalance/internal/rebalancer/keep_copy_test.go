package rebalancer

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

func TestAnInterruptedKeepCopyOnlyContinuesAfterTheSwitchover(t *testing.T) {
	doc := store.BucketDoc{Servers: []string{"n0", "n1"}, Map: vbmap.Map{{"n0", "n1"}}}
	chosen := Chosen{0: {"n1", "n0"}}
	_, err := chosen.target(doc, 0, true)
	assert.ErrorIs(t, err, cluster.ErrMapChanged, "n1 may have been refilled from n0")

	doc.Map[0] = vbmap.Chain{"n1", vbmap.Undefined}
	_, err = chosen.target(doc, 0, true)
	assert.NoError(t, err)
}
