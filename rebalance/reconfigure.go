package rebalance

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// Reconfigure applies a changed configuration while the cluster is open. If [Open] would refuse the
// configuration, Reconfigure changes nothing.
//
// New credentials and certificates, and the fields Mechanisms and AllowPlainAuth, apply to new
// connections to nodes. The Peers field applies to new connections to agents. Throttle,
// AutoFailover, Compaction, JanitorInterval, Retry, Verify, VerifyInterval and DiskSpace apply from
// now on. Nodes are added and changed as by [Cluster.AddNode] and [Cluster.EditNodes], so they may
// swap addresses. If some nodes are refused, the error lists them, and the rest of the
// configuration is still applied.
//
// The result restart lists the changed fields that only take effect with the next [Open]. The
// fields Store, Log, Metrics, ActorSystem, Dial, LookupHost and Management.Listener are ignored.
func (c *Cluster) Reconfigure(ctx context.Context, config Config) (restart []string, err error) {
	return ask(ctx, c, func(ctx context.Context) ([]string, error) { return c.reconfigure(ctx, config) })
}

func (c *Cluster) reconfigure(ctx context.Context, config Config) (restart []string, err error) {
	given := config
	config.TLSSource, config.Peers = c.sources.guard(config.TLSSource), c.sources.guard(config.Peers)
	if config, err = settings.Check(config); err != nil {
		return nil, err
	}
	c.reconfiguring.Lock()
	defer c.reconfiguring.Unlock()
	restart = fixedFields(c.config, &config)
	if err := c.setAccess(config); err != nil {
		return nil, err
	}
	if c.reconfigured != nil {
		(*c.reconfigured)(given)
	}
	before := c.settings.Swap(settings.Of(&config))
	if err := c.control.SettingsChanged(ctx); err != nil {
		return restart, err
	}
	if err := c.autoFailover.Configured(ctx); err != nil {
		return restart, err
	}
	if config.Throttle != before.Throttle {
		if err := c.SetThrottle(ctx, settings.WithEdits(c.Throttle(), before.Throttle, config.Throttle)); err != nil {
			return restart, err
		}
	}
	return restart, c.followNodes(ctx, config)
}

// fixedFields lists the fields that differ between c and other, but cannot change while
// the cluster is open.
func fixedFields(c *Config, other *Config) (fields []string) {
	mine, others := c.Management, other.Management
	for _, field := range []struct {
		name string
		same bool
	}{
		{"Name", c.Name == other.Name},
		{"TLS", settings.Encrypted(c) == settings.Encrypted(other)},
		{"Peers", (c.Peers == nil) == (other.Peers == nil)},
		{"Limits", c.Limits == other.Limits},
		{"Connections", c.Connections == other.Connections},
		{"Management", mine.Listen == others.Listen && mine.Advertise == others.Advertise && mine.External == others.External &&
			mine.Disabled == others.Disabled && (mine.TLS == nil) == (others.TLS == nil)},
		{"EventLog", c.EventLog == other.EventLog},
		{"DivergedFolder", c.DivergedFolder == other.DivergedFolder},
		{"Seed", c.Seed == other.Seed},
	} {
		if !field.same {
			fields = append(fields, field.name)
		}
	}
	return fields
}

// setAccess changes the settings for new connections to nodes.
func (c *Cluster) setAccess(config Config) error {
	encryption := settings.Encryption(&config)
	if settings.Encrypted(&config) != settings.Encrypted(c.config) {
		config.TLS, config.TLSSource = c.config.TLS, c.config.TLSSource
		encryption = nil
	}
	config.Dial, config.Limits = c.config.Dial, *c.limits
	for _, node := range c.members.All() {
		endpoint := settings.Endpoint(&config, node)
		if err := endpoint.Validate(); err != nil {
			return &NodeError{Node: node.Name, Err: err}
		}
	}
	if encryption != nil {
		c.encryption.Store(&encryption)
	}
	if config.Peers != nil && c.config.Peers != nil {
		c.peers.Store(&config.Peers)
	}
	c.members.SetAccess(func(node Node) kv.Endpoint { return settings.Endpoint(&config, node) })
	return nil
}

// followNodes brings the cluster's members in line with the nodes in a configuration: it adds the
// missing nodes, and updates the changed ones. If one of these changes is refused, the next call
// tries it again.
func (c *Cluster) followNodes(ctx context.Context, config Config) error {
	if len(config.Nodes) == 0 || config.NodesOnlySeed {
		return nil
	}
	doc, _, err := c.members.Read(ctx)
	if err != nil {
		return err
	}
	missing, changed := doc.Diff(config.Nodes, config.KeepRemoved)
	var errs []error
	refused := map[string]bool{}
	refuse := func(nodes []Node, err error) {
		for _, node := range nodes {
			refused[node.Name] = true
			errs = append(errs, &NodeError{Node: node.Name, Err: err})
		}
	}
	for _, nodes := range movingTogether(changed, c.members.All()) { // first, because a new node may get an address that another has left
		if err := c.replaceNodes(ctx, nodes); err != nil {
			refuse(nodes, err)
		}
	}
	for _, node := range missing {
		if err := c.AddNode(ctx, node); err != nil {
			refuse([]Node{node}, err)
		}
	}
	err = c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
		asBefore := slices.DeleteFunc(slices.Clone(doc.Configured), func(n Node) bool { return !refused[n.Name] })
		doc.Configured = append(asBefore, slices.DeleteFunc(slices.Clone(config.Nodes), func(n Node) bool { return refused[n.Name] })...)
		return nil
	})
	return errors.Join(append(errs, err)...)
}

// movingTogether splits the changed nodes into groups, each of which has to be updated atomically.
// A node that takes over another member's current address is in the same group as that member. For
// example, two nodes that swap addresses form one group.
func movingTogether(changed, members []Node) (groups [][]Node) {
	takes := func(a, b Node) bool {
		return slices.ContainsFunc(members, func(m Node) bool { return m.Name == b.Name && m.Addr == a.Addr })
	}
	for _, node := range changed {
		joined := []Node{node}
		groups = slices.DeleteFunc(groups, func(group []Node) bool {
			linked := slices.ContainsFunc(group, func(other Node) bool { return takes(node, other) || takes(other, node) })
			if linked {
				joined = slices.Concat(group, joined)
			}
			return linked
		})
		groups = append(groups, joined)
	}
	return groups
}

// replaceNodes updates members to match nodes. The update is atomic: either all of them
// change, or none.
func (c *Cluster) replaceNodes(ctx context.Context, nodes []Node) error {
	edits := map[string]NodeEdit{}
	for _, node := range nodes {
		edits[node.Name] = NodeEdit{
			Addr: node.Addr, Group: &node.Group, Weight: &node.Weight,
			Agent: &node.Agent, External: &node.External, SystemPort: &node.SystemPort,
		}
	}
	return c.EditNodes(ctx, edits)
}
