package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
)

func TestTheNextStepOfARetirementFollowsFromTheStatus(t *testing.T) {
	now := time.Now()
	a, both := []string{"a"}, []string{"a", "b"}
	for states, want := range map[string]retirement{ // a and b are retired, c stays
		"c=down":                    {},
		"a=up b=up c=up":            {empty: both},
		"a=up c=down":               {waitFor: []string{"c or its agent is not up"}},
		"a=up c=up rebalancing":     {waitFor: []string{"the manager is rebalancing"}},
		"a=down b=up rebalancing":   {failOver: a},
		"a=down failing-over":       {waitFor: []string{"the manager is failing over"}},
		"a=down b=failed-over":      {failOver: both},
		"a=down b=restarting":       {waitFor: []string{"b doesn't answer, but may be restarting"}},
		"a=partly-failed-over":      {failOver: a},
		"a=failed-over b=up c=down": {remove: a},
		"a=failed-over rebalancing": {waitFor: []string{"the manager is rebalancing"}},
	} {
		copies := map[string]rebalance.CopyCount{}
		status := rebalance.Status{State: rebalance.Idle, Buckets: make([]rebalance.BucketStatus, 1)}
		status.Buckets[0].Map.Nodes = copies
		for field := range strings.FieldsSeq(states) {
			name, state, isNode := strings.Cut(field, "=")
			if !isNode {
				status.State = rebalance.State(strings.ReplaceAll(name, "-", " "))
				continue
			}
			member := rebalance.Member{Name: name, Membership: rebalance.Active}
			node := rebalance.NodeStatus{Node: name, State: rebalance.NodeDown, Since: now.Add(-minDowntime)}
			switch state {
			case "up":
				node.State = rebalance.NodeUp
			case "restarting":
				node.Since = now
			case "partly-failed-over":
				member.Membership, copies[name] = rebalance.FailedOver, rebalance.CopyCount{Active: 1}
			case "failed-over":
				member.Membership = rebalance.FailedOver
			}
			status.Members, status.Nodes = append(status.Members, member), append(status.Nodes, node)
		}
		assert.Equal(t, want, nextRetirement(status, both, now), states)
	}
}

func TestRetiringADrainedNodeThatIsDownNeedsNoFlag(t *testing.T) {
	var status client.Status
	status.Buckets = make([]rebalance.BucketStatus, 1)
	status.Members = []rebalance.Member{{Name: "a", Membership: rebalance.FailedOver}}
	status.Nodes = []rebalance.NodeStatus{{Node: "a", State: rebalance.NodeDown, Problem: rebalance.NodeRefused}}
	var command nodesRetireCommand
	next := retirement{remove: []string{"a"}}
	assert.ErrorIs(t, command.refusal(status, next), rebalance.ErrLossNotAllowed)
	status.Members[0].Drained = true
	assert.NoError(t, command.refusal(status, next))
}
