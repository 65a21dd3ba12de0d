package console

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/trouble"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// AutoFailover prints the settings and the current state of automatic failover.
func (c *Console) AutoFailover(a rebalance.AutoFailover) {
	c.Step("automatic failover " + trouble.AutoFailover(a))
	c.Warn(a.Warning)
	c.problems(summaryOf(rebalance.Status{AutoFailover: &a}))
}

// Warn prints each line of text as a warning.
func (c *Console) Warn(text string) {
	for line := range strings.Lines(text) {
		c.Step("warning: " + printable.Line(strings.TrimSpace(line)))
	}
}

// RebuildCancelled confirms that the rebuild was cancelled.
func (c *Console) RebuildCancelled(rebalance.AutoFailover) {
	c.Step("the rebuild is cancelled: the replicas stay missing until the next rebalance")
}

// Incidents prints the timelines of automatic failovers and refusals.
func (c *Console) Incidents(all []cluster.Incident) {
	for _, incident := range all {
		c.Step(trouble.Title(incident) + ":")
		for _, step := range incident.Steps {
			c.Step("  " + printable.Stamp(step.At) + "  " + printable.Line(step.Text))
		}
		if incident.ToDo != "" {
			c.Step("  Left to do: " + incident.ToDo)
		}
	}
}

// Failover prints the result of a failover.
func (c *Console) Failover(f client.Failover) {
	c.failover(f, "these nodes are failed over, and stay out until you add them back; no bucket was still using them",
		"%s: %d vbuckets have a new active, %d have one replica fewer, %d are lost")
}

// CheckedFailover prints what a failover would do.
func (c *Console) CheckedFailover(f client.Failover) {
	c.failover(f, "these nodes hold no vbuckets",
		"%s: %d vbuckets would get a new active, %d would have one replica fewer, %d would be lost")
}

// CheckedGracefulFailover prints what a graceful failover would do.
func (c *Console) CheckedGracefulFailover(f client.Failover) {
	for i := range f.Buckets {
		// A non-zero NotDurable would print a warning about unreadable keys, which doesn't apply to
		// a graceful failover. The count is still reported in f.Warning.
		f.Buckets[i].NotDurable = 0
	}
	c.CheckedFailover(f)
}

func (c *Console) failover(f client.Failover, ifNoBuckets, bucketFormat string) {
	if len(f.Buckets) == 0 && len(f.Cause) == 0 {
		c.Step(ifNoBuckets)
	}
	for _, b := range f.Buckets {
		c.Step(fmt.Sprintf(bucketFormat, b.Name, len(b.Promoted), b.Shortened, len(b.Lost)))
		for _, loss := range b.Losses {
			c.Step("  " + loss.String())
		}
		if b.NotDurable > 0 {
			c.Step("  until the next rebalance, keys with a pending durable write can't be read")
		}
		c.list(groupByCause(f.Problems[b.Name], f.Held[b.Name]))
	}
	c.lines(Because(f.Cause))
	c.Warn(f.Warning)
	for _, room := range f.Short {
		c.Step("for the next rebalance " + room.String())
	}
}

// Janitor prints the result of a janitor run.
func (c *Console) Janitor(j client.Janitor) {
	for _, b := range j.Buckets {
		c.Step(fmt.Sprintf("%s: changed %d chains, %d vbucket states and %d streams; deleted %d copies",
			b.Name, b.Chains, b.States, b.Streams, b.Deletions))
		c.list(groupByCause(j.Problems[b.Name], j.Held[b.Name]))
	}
	for _, name := range slices.Sorted(maps.Keys(j.Problems)) {
		if !slices.ContainsFunc(j.Buckets, func(b rebalance.JanitorBucketReport) bool { return b.Name == name }) {
			c.list(j.Problems[name])
		}
	}
}

// groupByCause turns a bucket's problems into lines for printing. Some problems concern "held"
// vbuckets, which the janitor has left unchanged because it can't repair them safely. Held vbuckets
// with the same cause share a single line.
func groupByCause(problems []string, held []rebalance.HeldVBucket) (lines []string) {
	byReason, vbs := map[string]rebalance.HeldVBucket{}, map[string][]string{}
	for _, h := range held {
		byReason[h.Reason], vbs[h.Cause] = h, append(vbs[h.Cause], fmt.Sprint(h.VB))
	}
	for _, problem := range problems {
		h := byReason[problem]
		switch which := vbs[h.Cause]; {
		case h.Cause == "" || len(which) == 1:
			lines = append(lines, problem)
		case which[0] == fmt.Sprint(h.VB):
			lines = append(lines, fmt.Sprintf("%d vbuckets are left alone: %s (vb %s)", len(which), h.Cause, printable.FirstOf(which)))
		}
	}
	return lines
}
