package trouble

import (
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// AutoFailover summarises the settings of automatic failover.
func AutoFailover(a cluster.AutoFailover) string {
	if a.Mode == cluster.AutoFailoverOff {
		return string(a.Mode)
	}
	if a.Mode == cluster.AutoFailoverWatch {
		return fmt.Sprintf("watch (dry run): reports what it would fail over after %v, at most %s%s",
			a.After.Duration(), printable.Count(a.MaxNodes, "node"), unusualSettings(a.AutoFailoverSettings))
	}
	rebuild := "no rebuild"
	if a.RebuildAfter != cluster.Never {
		rebuild = fmt.Sprint("rebuild after ", a.RebuildAfter.Duration())
	}
	if a.AddBackAfter > 0 {
		rebuild += fmt.Sprint(", add back after ", a.AddBackAfter.Duration())
		if a.HandOver != nil && *a.HandOver {
			rebuild += ", clean stops hand over"
		}
	}
	used := min(a.Count, a.MaxNodes) // handovers count, but may exceed the limit
	return fmt.Sprintf("on: after %v, %d of %d used, %s%s",
		a.After.Duration(), used, a.MaxNodes, rebuild, unusualSettings(a.AutoFailoverSettings))
}

// unusualSettings names the rarely changed settings that are not at their defaults.
func unusualSettings(s cluster.AutoFailoverSettings) (text string) {
	if s.DiskPeriod > 0 {
		text += fmt.Sprint(", disk failure period ", s.DiskPeriod.Duration())
	}
	if s.KeepDurable != nil && !*s.KeepDurable {
		text += ", may lose durable writes"
	}
	if s.StopRebalance != nil && !*s.StopRebalance {
		text += ", waits for rebalances"
	}
	return text
}

// AutoFailoverActivity describes what automatic failover is doing, or why it isn't acting.
func AutoFailoverActivity(s cluster.Status) (found []Finding) {
	a := s.AutoFailover
	if a == nil {
		return nil
	}
	on := a.Mode == cluster.AutoFailoverOn
	if d := a.Decision; d != nil {
		nodes := strings.Join(d.Nodes, ", ")
		if len(d.Waiting) > 0 && d.Refused == "" {
			nodes += " (except in " + advice.Buckets(d.Waiting) + ")"
		} else if len(d.Waiting) > 0 && len(s.Buckets) > 1 {
			nodes += " in " + advice.Buckets(d.Waiting)
		}
		switch {
		case on && d.Refused == "":
			found = append(found, findingf(Note, "automatic failover is failing over %s", nodes))
		case on:
			found = append(found, findingf(Critical, "automatic failover of %s is refused (%s): %s", nodes, d.Refused, d.Reason))
		case d.Refused == "":
			found = append(found, findingf(Note, "automatic failover would have failed over %s at %s", nodes, Stamp(d.At)))
		default:
			found = append(found, findingf(Note, "automatic failover of %s would be refused (%s): %s", nodes, d.Refused, d.Reason))
		}
	}
	if a.Rebuild != nil {
		found = append(found, rebuild(s))
	}
	for _, node := range s.Stopping {
		found = append(found, findingf(Note, "%s has announced a clean stop", node))
	}
	for _, r := range s.Returns {
		found = append(found, addBack(r))
	}
	for _, node := range s.Failbacks {
		found = append(found, findingf(Note,
			"an automatic failback will give %s its actives back, once it has stayed healthy and the replicas are in sync", node))
	}
	if on && a.Count >= a.MaxNodes && len(s.Returns) > 0 {
		found = append(found, findingf(Warning, "the limit of automatic failovers has been reached, at most until %s is back. %v",
			s.Returns[0].Node, advice.NoFailoversLeft()))
	} else if on && a.Count >= a.MaxNodes {
		found = append(found, findingf(Warning,
			"the limit of automatic failovers has been reached; a complete rebalance resets the count. %v", advice.NoFailoversLeft()))
	}
	return found
}

func addBack(r cluster.Return) Finding {
	switch {
	case r.Leaving && r.Running:
		return findingf(Note, "%s is being removed, and has only rejoined because its copies may be needed", r.Node)
	case r.Leaving && r.Obstacle == "":
		return findingf(Note, "%s is being removed, but will first rejoin once it is up, because its copies may be needed", r.Node)
	case r.Running:
		return findingf(Note, "%s is being added back", r.Node)
	case r.Obstacle != "":
		return findingf(Warning, "%s can't be added back automatically for now: %s", r.Node, r.Obstacle)
	case r.Planned:
		return findingf(Note, "%s has handed over for a clean stop, and will be added back as soon as it has restarted", r.Node)
	case r.At.IsZero():
		return findingf(Note, "%s will be added back automatically once it is healthy again", r.Node)
	}
	return findingf(Note, "%s will be added back at %s if it stays healthy", r.Node, Stamp(r.At))
}

// rebalancePending reports whether the manager will start a rebalance by itself.
func rebalancePending(s cluster.Status) bool {
	return (s.AutoFailover != nil && s.AutoFailover.Rebuild != nil) ||
		slices.ContainsFunc(s.Returns, func(r cluster.Return) bool { return r.Running || !r.At.IsZero() })
}

func rebuild(s cluster.Status) Finding {
	rebuild := s.AutoFailover.Rebuild
	f := findingf(Note, "the replicas will be rebuilt at %s", Stamp(rebuild.At))
	if rebuild.Running {
		f = findingf(Note, "the replicas are being rebuilt")
	} else if rebuild.Obstacle != "" {
		f = findingf(Warning, "the replica rebuild has been blocked since %s: %s", Stamp(rebuild.At), rebuild.Obstacle)
	}
	notDurable := 0
	for _, b := range s.Buckets {
		notDurable += b.Map.NotDurable
	}
	if notDurable > 0 {
		f.Text += fmt.Sprintf("; meanwhile %s cannot accept durable writes", printable.Count(notDurable, "vbucket"))
	}
	return f
}

// Title names an incident.
func Title(i cluster.Incident) string {
	if i.Planned && i.Refused != "" {
		return "Missing or incomplete handover of " + advice.And(i.Nodes)
	}
	if i.Refused != "" {
		return "Refused automatic failover of " + advice.And(i.Nodes)
	}
	if i.Planned {
		return "Handover of " + advice.And(i.Nodes)
	}
	return "Automatic failover of " + advice.And(i.Nodes)
}
