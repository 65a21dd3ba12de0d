package serve

import (
	"context"
	"net/http"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// The response to each change lists all users, and the nodes that haven't received the change yet.

func (m *Manager) addUser(ctx context.Context, _ *http.Request, user cluster.NewUser) (cluster.Users, error) {
	err := m.cluster.AddUser(ctx, user)
	return m.cluster.Users(), err
}

func (m *Manager) editUser(ctx context.Context, r *http.Request, edit cluster.UserEdit) (cluster.Users, error) {
	err := m.cluster.EditUser(ctx, r.PathValue("name"), edit)
	return m.cluster.Users(), err
}

func (m *Manager) removeUser(ctx context.Context, r *http.Request) (cluster.Users, error) {
	err := m.cluster.RemoveUser(ctx, r.PathValue("name"))
	return m.cluster.Users(), err
}

func (m *Manager) restoreUsers(ctx context.Context, _ *http.Request, saved cluster.SavedUsers) (cluster.Users, error) {
	err := m.cluster.RestoreUsers(ctx, saved)
	return m.cluster.Users(), err
}
