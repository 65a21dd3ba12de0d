package serve

import (
	"context"
	"net/http"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

func (m *Manager) collections(ctx context.Context, r *http.Request) ([]cluster.Scope, error) {
	return m.cluster.Collections(ctx, r.PathValue("name"))
}

func (m *Manager) createCollection(ctx context.Context, r *http.Request, in cluster.Collection) (cluster.CollectionChange, error) {
	return m.cluster.CreateCollection(ctx, r.PathValue("name"), in)
}

func (m *Manager) editCollection(ctx context.Context, r *http.Request, in client.CollectionEdit) (cluster.CollectionChange, error) {
	if in.MaxTTL == nil {
		return cluster.CollectionChange{}, &web.FieldError{Field: "max_ttl_seconds", Value: "null", Why: "must be a number"}
	}
	return m.cluster.EditCollection(ctx, r.PathValue("name"), cluster.Collection{Name: in.Name, MaxTTL: *in.MaxTTL})
}

func (m *Manager) deleteCollection(ctx context.Context, r *http.Request, in client.CollectionDeletion) (cluster.CollectionChange, error) {
	var options []rebalance.EraseOption
	if in.Confirm {
		options = append(options, rebalance.DiscardDocuments())
	}
	return m.cluster.DeleteCollection(ctx, r.PathValue("name"), in.Name, options...)
}
