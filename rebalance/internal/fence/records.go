package fence

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file decides what the store says about the nodes' fences. A node's record must never promise
// more than its agent does, although an order may arrive without being confirmed. So a record is
// weakened before the agent gets a weaker order, and only strengthened after the agent has
// confirmed a stronger one.

// agent is what the leader knows about a member's agent.
type agent struct {
	node        string
	isConnected bool
	// hasConfirmed means that the agent has confirmed an order for the wanted fence.
	hasConfirmed bool
}

// nextRecords returns the records to store before the agents are given the wanted fence.
//
// The record of an agent that isn't connected stays as it is, and that agent gets no weaker order.
// So a maintenance window doesn't keep a machine that was already off from being failed over.
func nextRecords(stored map[string]catalog.Fence, wanted catalog.Fence, agents []agent) map[string]catalog.Fence {
	next := map[string]catalog.Fence{}
	for _, a := range agents {
		switch record := stored[a.node]; {
		case a.hasConfirmed, stored == nil: // a leader with release 1.4 gave the same orders, but kept no records
			next[a.node] = wanted
		case a.isConnected:
			next[a.node] = weaker(record, wanted)
		default:
			next[a.node] = record
		}
	}
	return next
}

// weaker returns the fence that an agent has at least, whichever of two orders it follows.
func weaker(a, b catalog.Fence) catalog.Fence {
	buckets := lists.Intersect(a.Buckets, b.Buckets)
	if len(buckets) == 0 {
		return catalog.Fence{}
	}
	return catalog.Fence{Buckets: buckets, From: slices.MaxFunc([]time.Time{a.From, b.From}, time.Time.Compare)}
}

// keepsPromise reports whether an agent that follows an order does all that its record says from
// now on.
func keepsPromise(order, record catalog.Fence, now time.Time) bool {
	from := slices.MaxFunc([]time.Time{record.From, now}, time.Time.Compare)
	return !slices.ContainsFunc(record.Buckets, func(bucket string) bool { return !order.Covers(bucket, from) })
}

func isSame(a, b catalog.Fence) bool {
	return slices.Equal(a.Buckets, b.Buckets) && a.From.Equal(b.From)
}
