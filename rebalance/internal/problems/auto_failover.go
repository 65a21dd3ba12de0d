package problems

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

const automatic = cluster.ProblemAutoFailover

// ofAutoFailover describes what automatic failover is doing, or why it isn't acting.
func ofAutoFailover(s cluster.Status) (all List) {
	a := s.AutoFailover
	if a == nil {
		return ofStopping(s)
	}
	on := a.Mode == cluster.AutoFailoverOn
	if d := a.Decision; d != nil {
		nodes := strings.Join(d.Nodes, ", ")
		if len(d.Waiting) > 0 && d.Refused == "" {
			nodes += " (except in " + advice.Buckets(d.Waiting) + ")"
		} else if len(d.Waiting) > 0 && len(s.Buckets) > 1 {
			nodes += " in " + advice.Buckets(d.Waiting)
		}
		var p Problem
		switch {
		case on && d.Refused == "":
			p = Note(automatic, "automatic failover is failing over %s", nodes)
		case on:
			p = Critical(automatic, "automatic failover of %s is refused (%s): %s", nodes, d.Refused, d.Reason)
		case d.Refused == "":
			p = Note(automatic, "automatic failover would have failed over %s at %s", nodes, printable.Stamp(d.At))
		default:
			p = Note(automatic, "automatic failover of %s would be refused (%s): %s", nodes, d.Refused, d.Reason)
		}
		all = append(all, p.on(d.Nodes...))
	}
	if a.Rebuild != nil {
		all = append(all, rebuild(s))
	}
	all = append(all, ofStopping(s)...)
	for _, r := range s.Returns {
		all = append(all, addBack(r).on(r.Node))
	}
	for _, node := range s.Failbacks {
		all = append(all, Note(
			automatic, "an automatic failback will give %s its actives back, once it has stayed healthy and the replicas are in sync",
			node).on(node))
	}
	if on && a.Count >= a.MaxNodes {
		outlook := "; a complete rebalance resets the count"
		if len(s.Returns) > 0 {
			outlook = ", at most until " + s.Returns[0].Node + " is back"
		}
		p := Warning(automatic, "the limit of automatic failovers has been reached%s", outlook)
		all = append(all, p.advising(advice.NoFailoversLeft()))
	}
	return all
}

func addBack(r cluster.Return) Problem {
	switch {
	case r.Leaving && r.Running:
		return Note(automatic, "%s is being removed, and has only rejoined because its copies may be needed", r.Node)
	case r.Leaving && r.Obstacle == "":
		return Note(automatic, "%s is being removed, but will first rejoin once it is up, because its copies may be needed", r.Node)
	case r.Running:
		return Note(automatic, "%s is being added back", r.Node)
	case r.Obstacle != "":
		return Warning(automatic, "%s can't be added back automatically for now: %s", r.Node, r.Obstacle)
	case r.Planned:
		return Note(automatic, "%s has handed over for a clean stop, and will be added back as soon as it has restarted", r.Node)
	case r.At.IsZero():
		return Note(automatic, "%s will be added back automatically once it is healthy again", r.Node)
	}
	return Note(automatic, "%s will be added back at %s if it stays healthy", r.Node, printable.Stamp(r.At))
}

// rebalancePending reports whether the manager will start a rebalance by itself.
func rebalancePending(s cluster.Status) bool {
	return (s.AutoFailover != nil && s.AutoFailover.Rebuild != nil) ||
		slices.ContainsFunc(s.Returns, func(r cluster.Return) bool { return r.Running || !r.At.IsZero() })
}

func rebuild(s cluster.Status) Problem {
	rebuild := s.AutoFailover.Rebuild
	p := Note(automatic, "the replicas will be rebuilt at %s", printable.Stamp(rebuild.At))
	if rebuild.Running {
		p = Note(automatic, "the replicas are being rebuilt")
	} else if rebuild.Obstacle != "" {
		p = Warning(automatic, "the replica rebuild has been blocked since %s: %s", printable.Stamp(rebuild.At), rebuild.Obstacle)
	}
	notDurable := 0
	for _, b := range s.Buckets {
		notDurable += b.Map.NotDurable
	}
	if notDurable > 0 {
		p.Text += fmt.Sprintf("; meanwhile %s cannot accept durable writes", printable.Count(notDurable, "vbucket"))
	}
	return p
}

// ofStopping returns the nodes that have announced a clean stop.
func ofStopping(s cluster.Status) (all List) {
	for _, node := range s.Stopping {
		p := Note(cluster.ProblemStopping, "%s has announced a clean stop", node).on(node)
		all = append(all, p.preventing(cluster.Settled).because("%s is stopping", node))
	}
	return all
}
