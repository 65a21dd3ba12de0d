package config

import (
	"cmp"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// AutoFailover says whether nodes that stay down are failed over.
type AutoFailover struct {
	Mode          string   `yaml:"mode"`
	After         Duration `yaml:"after"`
	MaxNodes      int      `yaml:"max_nodes"`
	RebuildAfter  Period   `yaml:"rebuild_after"`
	AddBackAfter  Period   `yaml:"add_back_after"`
	KeepDurable   *bool    `yaml:"keep_durable"`
	StopRebalance *bool    `yaml:"stop_rebalance"`
	DiskPeriod    Period   `yaml:"disk_period"`
	HandOver      *bool    `yaml:"hand_over"`
}

// Period is a [Duration], or "never".
type Period cluster.Seconds

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *Period) UnmarshalText(text []byte) error {
	if string(text) == "never" {
		*p = Period(cluster.Never)
		return nil
	}
	d, err := timing.ParseDuration(string(text))
	if err != nil || d <= 0 {
		return errors.New("must be a duration such as 30s or 5m, or never")
	}
	*p = Period(d.Seconds())
	return nil
}

// MarshalYAML writes the period in the form that the file uses.
func (p Period) MarshalYAML() (any, error) {
	if p == Period(cluster.Never) {
		return "never", nil
	}
	return cluster.Seconds(p).Duration().String(), nil
}

// Settings converts the auto_failover section to the cluster's settings type.
func (a AutoFailover) Settings() cluster.AutoFailoverSettings {
	return cluster.AutoFailoverSettings{
		Mode: cluster.AutoFailoverMode(a.Mode), After: cluster.Seconds(a.After.Of().Seconds()), MaxNodes: a.MaxNodes,
		RebuildAfter: cluster.Seconds(a.RebuildAfter), KeepDurable: a.KeepDurable,
		StopRebalance: a.StopRebalance, DiskPeriod: cluster.Seconds(a.DiskPeriod),
		AddBackAfter: cluster.Seconds(a.AddBackAfter), HandOver: a.HandOver,
	}
}

func (ck *checker) autoFailover() {
	a := ck.c.AutoFailover
	for _, one := range []struct {
		key string
		AutoFailover
	}{
		{"mode", AutoFailover{Mode: a.Mode}},
		{"after", AutoFailover{After: a.After}},
		{"max_nodes", AutoFailover{MaxNodes: a.MaxNodes}},
		{"rebuild_after", AutoFailover{RebuildAfter: a.RebuildAfter}},
		{"add_back_after", AutoFailover{AddBackAfter: a.AddBackAfter}},
		{"disk_period", AutoFailover{DiskPeriod: a.DiskPeriod}},
	} {
		ck.noError("auto_failover."+one.key, settings.CheckAutoFailover(one.Settings()))
	}
	if a.Mode == "" && a != (AutoFailover{}) {
		ck.errorf("auto_failover", "needs a mode: on, watch or off")
	}
	for _, node := range ck.c.Nodes {
		if mode := a.Settings().Mode; node.Agent == "" && (mode == cluster.AutoFailoverOn || mode == cluster.AutoFailoverWatch) {
			ck.errorf("auto_failover.mode", "%v, and %s has none", settings.ErrNoWitness, node.Name)
			return
		}
	}
}

// AutoFailoverWarnings warns of auto_failover settings that can have no effect with the file's
// nodes and buckets.
func (c *Config) AutoFailoverWarnings() (warnings Errors) {
	shape := settings.Shape{
		Nodes: len(c.Nodes), Grouped: slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.Group != "" }),
		Shared: c.Etcd != nil, Replicas: map[string]int{}, Frozen: c.Limits.Frozen.Of(),
	}
	for _, b := range c.Buckets {
		shape.Replicas[b.Name] = *cmp.Or(b.Replicas, new(settings.DefaultReplicas(b.Kind, len(c.Nodes))))
	}
	for _, w := range settings.AutoFailoverWarnings(c.AutoFailover.Settings(), shape) {
		warnings = append(warnings, c.validationError("auto_failover."+w.Key, w.Text))
	}
	if _, given := c.at["auto_failover.max_nodes"]; given && c.AutoFailover.MaxNodes == 0 {
		warnings = append(warnings,
			c.validationError("auto_failover.max_nodes", "0 is read as 1; to fail no nodes over, set the mode to off or watch"))
	}
	return warnings
}
