package catalog

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// The most recent change to a node wins, whether it came from the configuration or from a command.
func TestDiffListsTheMissingAndChangedNodesOfAConfiguration(t *testing.T) {
	was, node := cluster.Node{Name: "n0", Addr: "a:1"}, cluster.Node{Name: "n0", Addr: "b:1"}
	for name, c := range map[string]struct {
		member, lastTime, now *cluster.Node
		keepRemoved           bool
		missing, changed      bool
	}{
		"a new node":                          {now: &node, missing: true},
		"a member that it does not have":      {member: &node},
		"a member":                            {member: &node, now: &node},
		"a store without a last time":         {member: &was, now: &node, changed: true},
		"changed here":                        {member: &was, lastTime: &was, now: &node, changed: true},
		"changed by a command":                {member: &node, lastTime: &was, now: &was},
		"removed by a command":                {lastTime: &was, now: &was, missing: true},
		"removed by a command for good":       {lastTime: &was, now: &was, keepRemoved: true},
		"removed by a command, and then here": {lastTime: &was, now: &node, keepRemoved: true, missing: true},
	} {
		doc := &ClusterDocument{}
		if c.member != nil {
			doc.Members = []cluster.Member{{Node: *c.member, Membership: cluster.Active}}
		}
		if c.lastTime != nil {
			doc.Configured = []cluster.Node{*c.lastTime}
		}
		var configured []cluster.Node
		if c.now != nil {
			configured = []cluster.Node{*c.now}
		}
		missing, changed := doc.Diff(configured, c.keepRemoved)
		assert.Equal(t, c.missing, len(missing) == 1, name)
		assert.Equal(t, c.changed, len(changed) == 1, name)
	}
}
