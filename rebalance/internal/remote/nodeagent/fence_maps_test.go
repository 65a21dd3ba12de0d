package nodeagent

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

func TestWhichMapGivesAnActiveAway(t *testing.T) {
	nodes := []wire.DirectoryNode{{Name: "n0", Addr: "a:1"}, {Name: "n1", Addr: "b:1"}}
	const own, other, newAddress, none = "[[0]]", "[[1]]", "[[2]]", "null"
	mapOf := func(revision int, chains, target string) publish.Published {
		return publish.Parse(fmt.Appendf(nil, `{"name": "orders", "rev": %d, "revEpoch": 1, "vBucketServerMap":
			{"serverList": ["a:1", "b:1", "c:1"], "vBucketMap": %s, "vBucketMapForward": %s}}`, revision, chains, target), "orders")
	}
	for name, c := range map[string]struct {
		here, there publish.Published
		state       mcbp.VBucketState
		want        bool
	}{
		"a failover":                       {mapOf(1, own, none), mapOf(2, other, none), mcbp.VBucketActive, true},
		"a failover during a rebalance":    {mapOf(1, own, own), mapOf(2, other, own), mcbp.VBucketActive, true},
		"a failover of an arriving active": {mapOf(1, other, own), mapOf(2, other, other), mcbp.VBucketActive, true},
		"the node has a new address":       {mapOf(1, own, none), mapOf(2, newAddress, none), mcbp.VBucketActive, true},
		"the other map is older":           {mapOf(2, own, none), mapOf(1, other, none), mcbp.VBucketActive, false},
		"the newer map keeps the active":   {mapOf(1, own, none), mapOf(2, own, other), mcbp.VBucketActive, false},
		"the active has moved away":        {mapOf(1, own, other), mapOf(2, other, other), mcbp.VBucketDead, false},
		"the active has just arrived":      {mapOf(1, other, own), mapOf(2, other, own), mcbp.VBucketActive, false},
	} {
		here := witness{c.here, map[uint16]kv.VBucketInfo{0: {State: c.state}}}
		assert.Equal(t, c.want, givesAway("n0", nodes, here, c.there), name)
	}
}
