package trouble

import (
	"fmt"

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
