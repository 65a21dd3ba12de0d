package rebalance

import (
	"context"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
)

// Users returns the accounts of applications, and the nodes that don't have the latest change yet.
func (c *Cluster) Users() cluster.Users { return deep.Copy(c.users.Users()) }

// AddUser creates an account for an application. It requires every node to have an agent that can
// set its engine's users: see [AgentConfig].SetUsers.
//
// AddUser stores the change, and then waits up to a few seconds for the nodes to apply it, as do
// [Cluster.EditUser] and [Cluster.RemoveUser]. Nodes that can't be reached get the change as soon
// as possible, and [Cluster.Users] lists them until then. A restarted engine gets the change before
// it serves clients.
func (c *Cluster) AddUser(ctx context.Context, user cluster.NewUser) error {
	return c.change(ctx, func(ctx context.Context) error { return c.users.Add(ctx, deep.Copy(user)) })
}

// EditUser changes the roles or passwords of a user. New roles also apply to open connections. A
// new password only applies to new connections.
func (c *Cluster) EditUser(ctx context.Context, name string, edit cluster.UserEdit) error {
	return c.change(ctx, func(ctx context.Context) error { return c.users.Edit(ctx, name, deep.Copy(edit)) })
}

// RemoveUser deletes an account. Engines don't close the connections that the user already has, but
// refuse all requests on them. A new user of the same name would make them work again. So
// [Cluster.AddUser] refuses the name until every node has confirmed that they are closed.
func (c *Cluster) RemoveUser(ctx context.Context, name string) error {
	return c.change(ctx, func(ctx context.Context) error { return c.users.Remove(ctx, name) })
}

// RestoreUsers adds the accounts of a backup with their old passwords. It replaces users of the
// same names, and keeps all others. Otherwise it is like [Cluster.AddUser].
func (c *Cluster) RestoreUsers(ctx context.Context, saved cluster.SavedUsers) error {
	return c.change(ctx, func(ctx context.Context) error { return c.users.Restore(ctx, deep.Copy(saved)) })
}
