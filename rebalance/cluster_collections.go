package rebalance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
)

// Collections returns the scopes of a bucket with their collections, sorted by name. Since 1.1.
func (c *Cluster) Collections(ctx context.Context, bucket string) ([]Scope, error) {
	return ask(ctx, c, func(ctx context.Context) ([]Scope, error) {
		text, err := c.port.Manifest(ctx, bucket)
		if err != nil {
			return nil, err
		}
		return scopesOf(text)
	})
}

func scopesOf(manifest []byte) (all []Scope, err error) {
	scopes, scopesErr := mgmt.ScopeNames(manifest)
	names, namesErr := mgmt.CollectionNames(manifest)
	limits, limitsErr := mgmt.MaxTTLs(manifest)
	if err := cmp.Or(scopesErr, namesErr, limitsErr); err != nil {
		return nil, err
	}
	byScope := map[string][]Collection{}
	for id, name := range names {
		collection := Collection{Name: name}
		if limit, hasOwn := limits[id]; hasOwn {
			collection.MaxTTL = cmp.Or(limit, -1)
		}
		scope, _, _ := strings.Cut(name, ".")
		byScope[scope] = append(byScope[scope], collection)
	}
	for _, name := range slices.Sorted(slices.Values(scopes)) {
		slices.SortFunc(byScope[name], func(a, b Collection) int { return cmp.Compare(a.Name, b.Name) })
		all = append(all, Scope{Name: name, Collections: append([]Collection{}, byScope[name]...)})
	}
	return all, nil
}

// CreateCollection creates a collection in an existing scope, or a scope if the name has no dot. A
// name that is invalid or taken fails with [ErrInvalidSetting]. Since 1.1.
func (c *Cluster) CreateCollection(ctx context.Context, bucket string, collection Collection) (CollectionChange, error) {
	return c.changeCollections(ctx, func(ctx context.Context) error {
		return c.collections.Create(ctx, bucket, collection.Name, collection.MaxTTL)
	})
}

// EditCollection sets the maximum TTL of a collection. It fails with [ErrInvalidSetting] if new
// copies would apply that limit to older documents. Since 1.1.
func (c *Cluster) EditCollection(ctx context.Context, bucket string, collection Collection) (CollectionChange, error) {
	return c.changeCollections(ctx, func(ctx context.Context) error {
		return c.collections.SetMaxTTL(ctx, bucket, collection.Name, collection.MaxTTL)
	})
}

// DeleteCollection deletes a collection, or a whole scope if the name has no dot. Without
// [DiscardDocuments] it fails with [ErrDeletionNotConfirmed]. Since 1.1.
func (c *Cluster) DeleteCollection(ctx context.Context, bucket, name string, options ...EraseOption) (CollectionChange, error) {
	var veto error
	if !isConfirmed(options) {
		what := "the scope " + name + " with all its collections and documents"
		switch {
		case name == "_default._default":
			what = "the default collection, which can't be created again, with all its documents"
		case strings.Contains(name, "."):
			what = "the collection " + name + " with all its documents"
		}
		veto = fmt.Errorf("%w: bucket %q would lose %s", ErrDeletionNotConfirmed, bucket, what)
	}
	return c.changeCollections(ctx, func(ctx context.Context) error { return c.collections.Drop(ctx, bucket, name, veto) })
}

func (c *Cluster) changeCollections(ctx context.Context, change func(context.Context) error) (CollectionChange, error) {
	err := c.do(ctx, change)
	if errors.Is(err, mgmt.ErrIncomplete) {
		return CollectionChange{Pending: true}, nil
	}
	if refused, ok := errors.AsType[*mgmt.RefusedError](err); ok && !refused.Temporary {
		err = fmt.Errorf("%w: %s", ErrInvalidSetting, strings.TrimPrefix(refused.Reason, ErrInvalidSetting.Error()+": "))
	}
	return CollectionChange{}, err
}
