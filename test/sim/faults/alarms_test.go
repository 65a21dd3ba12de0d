package faults

import (
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
)

// The manager compares copies in the background. The only difference that it may find is an expiry
// from a limit that was raised later, or what the story has damaged. Any other alarm is false, or
// shows a bug.

// verifyInterval fits several passes into a story.
const verifyInterval = 6 * time.Second

// checkAlarms judges each status that a story reads.
func (w *world) checkAlarms(b rebalance.BucketStatus) {
	if !w.verifies || b.Comparison == nil || w.t.Failed() { // once is enough
		return
	}
	w.checkDamage(b)
	for _, d := range b.Comparison.Differences {
		if w.isDamaged(b.Name, d.VB) {
			continue
		}
		if d.Kind != cluster.DiffersExpiry || !w.ledger.rules[b.Name].wasRaised {
			w.accusef("the background comparison of %s reports %+v", b.Name, d)
		}
	}
}

// checkComparison requires that a healthy cluster completes a pass, and that the copies which it
// names do have different expiries.
func (w *world) checkComparison() {
	for _, b := range w.buckets {
		var c *cluster.Comparison
		if !within(time.Minute, func() bool {
			status := w.status()
			c = statusOf(status, b.Name).Comparison
			return c == nil || !healthy(status) || (time.Since(c.Completed) < verifyInterval && w.doExpiriesDiffer(b.Name, c.Differences))
		}) {
			w.accusef("the background comparison of %s is stuck, or names equal copies: %+v", b.Name, *c)
		}
		if c != nil && !c.Completed.IsZero() {
			w.counts.claims.add("no false alarm of the background comparison")
		}
		if c != nil && len(c.Differences) > 0 {
			w.counts.events.add("buckets with a true alarm about expiries")
		}
	}
}

func (w *world) doExpiriesDiffer(bucket string, alarms []cluster.DifferingCopies) bool {
	if len(alarms) == 0 {
		return true
	}
	copies, err := w.readCopies(bucket)
	areEqual := func(alarm cluster.DifferingCopies) bool {
		byNode := copies[vbucket{bucket, alarm.VB}]
		for id, one := range byNode[alarm.Nodes[0]] {
			if other := byNode[alarm.Nodes[1]][id]; other.presence == live && one.expiresAt().Sub(other.expiresAt()).Abs() > time.Second {
				return false
			}
		}
		return true
	}
	return err == nil && !slices.ContainsFunc(alarms, areEqual)
}
