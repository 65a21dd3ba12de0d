package config

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// Compare lists the differences between the running cluster and the configuration file, in the
// order of the file, each with a way to resolve it. Keys that the file omits are not compared. If
// the cluster's store is in etcd, Compare compares nothing, and returns an empty list.
func (c *Config) Compare(members []rebalance.Member, buckets []rebalance.BucketStatus) []client.Difference {
	d := &comparison{c: c}
	if c.Etcd != nil {
		return d.found
	}
	for i, node := range c.Nodes {
		d.node(fmt.Sprintf("nodes[%d]", i), node, members)
	}
	for _, member := range members {
		if !slices.ContainsFunc(c.Nodes, func(n Node) bool { return n.Name == member.Name }) {
			d.add("nodes", member.Name, "", member.Addr, "is a member, but not in the configuration: add it there")
		}
	}
	for i, bucket := range c.Buckets {
		d.bucket(fmt.Sprintf("buckets[%d]", i), bucket, buckets)
	}
	return d.found
}

type comparison struct {
	c     *Config
	found []client.Difference
}

// add records a difference between the configuration file and the running cluster. The what
// parameter is the message without its subject, for example "has quota X, but Y in the
// configuration: change it there". add puts the name in front of it.
func (c *comparison) add(field, name, configured, current, what string) {
	c.found = append(c.found, client.Difference{
		Field: field, Line: c.c.validationError(field, what).Line, Name: name,
		Configured: configured, Cluster: current, Text: name + " " + what,
	})
}

func (c *comparison) node(field string, node Node, members []rebalance.Member) {
	i := slices.IndexFunc(members, func(m rebalance.Member) bool { return m.Name == node.Name })
	if i < 0 {
		c.add(field, node.Name, node.Addr, "", "is in the configuration, but not a member: remove it there, or run "+
			advice.NotMember(node.Name, node.Addr, node.Group, node.Agent, node.External, node.SystemPort).Command)
		return
	}
	member := members[i]
	for _, setting := range []struct{ key, configured, current string }{
		{"addr", node.Addr, member.Addr},
		{"group", normaliseValue(node.Group), member.Group},
		{"weight", fmt.Sprint(cmp.Or(node.Weight, 1)), fmt.Sprint(cmp.Or(member.Weight, 1))},
		{"agent", node.Agent, member.Agent},
		{"external", node.External, member.External},
		{"system_port", fmt.Sprint(node.SystemPort), fmt.Sprint(member.SystemPort)},
	} {
		if setting.configured != setting.current {
			c.edit("nodes", field, setting.key, node.Name, setting.configured, setting.current)
		}
	}
}

// none is the word that messages show in place of an empty value.
const none = "none"

// edit records that a setting has different values in the configuration file and in the running
// cluster. Use it for settings that the cluster can change: the message advises the operator to
// either edit the file, or run a command that changes the cluster.
func (c *comparison) edit(kind, field, key, name, configured, current string) {
	c.add(field+"."+key, name, configured, current, fmt.Sprintf("has %s %s, but %s in the configuration: change it there, or run %s",
		key, cmp.Or(current, none), cmp.Or(configured, none), advice.SettingDiffers(kind, name, key, configured).Command))
}

// addImmutable records a difference in a setting that can't be changed.
func (c *comparison) addImmutable(field, key, name, configured, current string) {
	c.add(field+"."+key, name, configured, current,
		fmt.Sprintf("has %s %s, which cannot be changed, but %s in the configuration: change it there",
			key, cmp.Or(current, none), cmp.Or(configured, none)))
}

func (c *comparison) bucket(field string, bucket Bucket, buckets []rebalance.BucketStatus) {
	i := slices.IndexFunc(buckets, func(b rebalance.BucketStatus) bool { return b.Name == bucket.Name })
	if i < 0 {
		c.add(field, bucket.Name, bucket.Name, "",
			"is in the configuration, but does not exist: remove it there, or create it again")
		return
	}
	for _, s := range settings.Table(buckets[i].Kind) {
		configured, actual := s.In(bucket), s.In(buckets[i])
		if configured == "" || configured == actual || (configured == settings.Couchstore && actual == "") {
			continue
		}
		editable := s.Changes
		if s.Name == settings.Quota {
			configured, actual = bucket.Quota.String(), Bytes(buckets[i].QuotaBytes).String()
		} else if s.Tracked && actual == "" {
			actual, editable = "unknown", true
		}
		if editable {
			c.edit("buckets", field, s.Name, bucket.Name, configured, actual)
		} else {
			c.addImmutable(field, s.Name, bucket.Name, configured, actual)
		}
	}
}
