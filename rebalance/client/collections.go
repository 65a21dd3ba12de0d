package client

import (
	"context"
	"net/http"

	"github.com/shearpin/shearpin/rebalance/cluster"
)

// CollectionEdit changes a collection.
type CollectionEdit struct {
	// Name includes the scope, as in shop.carts.
	Name string `json:"name"`
	// MaxTTL is the collection's maximum TTL in seconds, and is required. 0 means that the bucket's
	// limit applies, and -1 means that there is no limit at all.
	MaxTTL *int64 `json:"max_ttl_seconds"`
}

// CollectionDeletion deletes a scope or a collection.
type CollectionDeletion struct {
	// Name is a scope such as shop, or a collection such as shop.carts.
	Name string `json:"name"`
	// Confirm accepts that all documents in the scope or collection are deleted.
	Confirm bool `json:"confirm,omitempty"`
}

// Collections returns the scopes of a bucket with their collections.
func (c *Client) Collections(ctx context.Context, bucket string) ([]cluster.Scope, error) {
	return call[[]cluster.Scope](ctx, c, http.MethodGet, path("/buckets", bucket, "collections"), nil)
}

// CreateCollection creates a collection, such as shop.carts, in an existing scope. If the name has
// no dot, it creates a scope instead.
func (c *Client) CreateCollection(ctx context.Context, bucket string, collection cluster.Collection) (cluster.CollectionChange, error) {
	return call[cluster.CollectionChange](ctx, c, http.MethodPost, path("/buckets", bucket, "collections"), collection)
}

// EditCollection sets the maximum TTL of a collection.
func (c *Client) EditCollection(ctx context.Context, bucket string, edit CollectionEdit) (cluster.CollectionChange, error) {
	return call[cluster.CollectionChange](ctx, c, http.MethodPatch, path("/buckets", bucket, "collections"), edit)
}

// DeleteCollection deletes a scope or a collection with all its documents.
func (c *Client) DeleteCollection(ctx context.Context, bucket string, request CollectionDeletion) (cluster.CollectionChange, error) {
	return call[cluster.CollectionChange](ctx, c, http.MethodDelete, path("/buckets", bucket, "collections"), request)
}
