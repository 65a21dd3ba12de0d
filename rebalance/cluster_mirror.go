package rebalance

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/mirror"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/remote"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file connects the agents' copies of the store's records to the parts that use those records.

func (c *Cluster) newMirror(documents *store.Buckets) *mirror.Service {
	return mirror.New(mirror.Options{
		Store: c.store, Buckets: documents, Agents: c.memberAgents, Replaced: c.followRecords, Log: c.log.With("part", "mirror"),
		Cluster:  func() string { return c.nodes.Engines.Identity.Load().UUID },
		Complete: func(ctx context.Context) error { return c.nodes.Creator.Identify(ctx) },
		Call: func(ctx context.Context, node, request string, args, answer any) error {
			ctx, done := c.health.While(ctx, node)
			defer done()
			return c.router.Remote.Call(ctx, node, request, "", args, answer)
		},
	})
}

func (c *Cluster) memberAgents() map[string]mirror.Agent {
	agents := map[string]mirror.Agent{}
	for _, node := range c.members.WithAgents() {
		peer, _ := c.router.Remote.Peer(node.Name)
		agents[node.Name] = mirror.Agent{Instance: peer.Instance, Connected: peer.State == remote.Connected}
	}
	return agents
}

// followRecords implements [mirror.Options].Replaced.
func (c *Cluster) followRecords(ctx context.Context, keys []string) (err error) {
	for _, key := range keys {
		if bucket, ok := record.Findings.Name(key); ok {
			c.findings.Reload(bucket)
		}
	}
	if slices.Contains(keys, record.Users.String()) {
		err = c.users.Load(ctx)
	}
	return errors.Join(err, c.nodes.FollowRecords(ctx))
}
