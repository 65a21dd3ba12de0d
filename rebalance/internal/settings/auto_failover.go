package settings

import (
	"cmp"
	"fmt"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// MergeAutoFailover returns s with its zero fields filled in from the argument others. Fields that
// are zero in both get their defaults.
func MergeAutoFailover(s, others cluster.AutoFailoverSettings) cluster.AutoFailoverSettings {
	yes := func(given, other *bool) *bool { return new(*cmp.Or(given, other, new(true))) }
	var handOver *bool // it stays nil if handovers are off, which callers rely on
	if *cmp.Or(s.HandOver, others.HandOver, new(false)) {
		handOver = new(true)
	}
	return cluster.AutoFailoverSettings{
		Mode: cmp.Or(s.Mode, others.Mode, cluster.AutoFailoverOff), After: cmp.Or(s.After, others.After, 120),
		MaxNodes: cmp.Or(s.MaxNodes, others.MaxNodes, 1), RebuildAfter: cmp.Or(s.RebuildAfter, others.RebuildAfter, 60),
		KeepDurable: yes(s.KeepDurable, others.KeepDurable), StopRebalance: yes(s.StopRebalance, others.StopRebalance),
		DiskPeriod:   cmp.Or(s.DiskPeriod, others.DiskPeriod, cluster.Never),
		AddBackAfter: cmp.Or(s.AddBackAfter, others.AddBackAfter, cluster.Never),
		HandOver:     handOver,
	}
}

// CheckAutoFailover refuses settings that are out of range. Zero fields pass.
func CheckAutoFailover(s cluster.AutoFailoverSettings) error {
	s = MergeAutoFailover(s, s)
	within := func(d cluster.Seconds, low, high time.Duration) bool {
		return float64(d) >= low.Seconds() && float64(d) <= high.Seconds()
	}
	var wrong string
	switch {
	case s.Mode != cluster.AutoFailoverOn && s.Mode != cluster.AutoFailoverWatch && s.Mode != cluster.AutoFailoverOff:
		wrong = fmt.Sprintf("%q, must be on, watch or off", s.Mode)
	case !within(s.After, time.Second, time.Hour):
		wrong = fmt.Sprintf("after %v, must be 1s to 1h", s.After.Duration())
	case s.MaxNodes < 1 || s.MaxNodes > 100:
		wrong = fmt.Sprintf("of %d nodes, must be 1 to 100", s.MaxNodes)
	case s.RebuildAfter != cluster.Never && !within(s.RebuildAfter, time.Second, 24*time.Hour):
		wrong = fmt.Sprintf("with a rebuild after %v, must be 1s to 24h, or never", s.RebuildAfter.Duration())
	case s.AddBackAfter != cluster.Never && !within(s.AddBackAfter, time.Second, 24*time.Hour):
		wrong = fmt.Sprintf("with an add-back after %v, must be 1s to 24h, or never", s.AddBackAfter.Duration())
	case s.DiskPeriod != cluster.Never && !within(s.DiskPeriod, 5*time.Second, time.Hour):
		wrong = fmt.Sprintf("with a disk period of %v, must be 5s to 1h, or never", s.DiskPeriod.Duration())
	default:
		return nil
	}
	return invalidSetting("automatic failover " + wrong)
}

// ErrNoWitness is the error for enabling automatic failover without agents. Only agents can
// distinguish a dead node from one that is merely cut off from the manager.
var ErrNoWitness error = invalidSetting("automatic failover needs an agent on every node")

func checkAutoFailover(c *cluster.Config) error {
	for _, node := range c.Nodes {
		if mode := c.AutoFailover.Mode; node.Agent == "" && (mode == cluster.AutoFailoverOn || mode == cluster.AutoFailoverWatch) {
			return fmt.Errorf("%w, and %s has none", ErrNoWitness, node.Name)
		}
	}
	return CheckAutoFailover(c.AutoFailover)
}
