package rebalance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/rebalance/internal/collections"
)

// Collections returns the scopes of a bucket with their collections, sorted by name.
func (c *Cluster) Collections(ctx context.Context, bucket string) ([]Scope, error) {
	return ask(ctx, c, func(ctx context.Context) ([]Scope, error) {
		m, err := c.publisher.Manifest(ctx, bucket)
		return scopesOf(m), err
	})
}

func scopesOf(m collections.Manifest) (all []Scope) {
	keys := m.Keys()
	slices.SortFunc(keys, func(a, b collections.Key) int { return cmp.Compare(a.Name, b.Name) })
	byScope := map[uint32][]Collection{}
	for _, k := range keys {
		if !k.IsScope() {
			byScope[k.ScopeID] = append(byScope[k.ScopeID], Collection{Name: k.Name, MaxTTL: m.Entries[k].MaxTTL})
		}
	}
	for _, k := range keys {
		if k.IsScope() {
			all = append(all, Scope{Name: k.Name, Collections: append([]Collection{}, byScope[k.ID]...)})
		}
	}
	return all
}

// CreateCollection creates a collection in an existing scope if the name has the form
// SCOPE.COLLECTION, and creates a scope if the name has no dot. It fails with [ErrInvalidSetting]
// if the name is invalid. If the name is taken, the error matches both [ErrExists] and
// ErrInvalidSetting. If the bucket or the scope doesn't exist, the error wraps store.ErrNotFound.
func (c *Cluster) CreateCollection(ctx context.Context, bucket string, collection Collection) (CollectionChange, error) {
	return c.changeCollections(ctx, bucket, func(m *collections.Manifest) error { return m.Create(collection.Name, collection.MaxTTL) })
}

// EditCollection sets the maximum TTL of a collection. If the bucket or the collection doesn't
// exist, the error wraps store.ErrNotFound.
//
// Engines apply the maximum TTL to replicated documents too, so some changes would make documents
// expire early in a new replica. Such a change fails with [ErrInvalidSetting]. For example, once a
// collection's limit has been raised above its original value, it can't return to exactly that
// value.
func (c *Cluster) EditCollection(ctx context.Context, bucket string, collection Collection) (CollectionChange, error) {
	return c.changeCollections(ctx, bucket, func(m *collections.Manifest) error { return m.SetMaxTTL(collection.Name, collection.MaxTTL) })
}

// DeleteCollection deletes a collection, or a whole scope if the name has no dot. Without
// [DiscardDocuments] it fails with [ErrDeletionNotConfirmed]. If the bucket, scope or collection
// doesn't exist, the error wraps store.ErrNotFound.
//
// Nodes can end up with different versions of a collection, which [Cluster.Status] reports as a
// conflict. To delete just one version, pass NAME@ID as the name, where ID is that version's
// collection ID in hexadecimal.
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
	return c.changeCollections(ctx, bucket, func(m *collections.Manifest) error { return cmp.Or(m.Drop(name), veto) })
}

func (c *Cluster) changeCollections(ctx context.Context, bucket string, edit collections.Edit) (CollectionChange, error) {
	err := c.do(ctx, func(ctx context.Context) error {
		_, err := c.bucketAdmin.ChangeCollections(ctx, bucket, edit)
		return err
	})
	if errors.Is(err, collections.ErrIncomplete) {
		return CollectionChange{Pending: true}, nil
	}
	refused, isRefused := errors.AsType[*collections.RefusedError](err)
	switch {
	case isRefused && refused.Kind == collections.Exists:
		err = existsError(refused.Error())
	case isRefused && refused.Kind == collections.Invalid && !errors.Is(err, ErrInvalidSetting):
		err = fmt.Errorf("%w: %s", ErrInvalidSetting, refused.Error())
	}
	return CollectionChange{}, err
}

// existsError says that the name of a scope or a collection is taken.
type existsError string

func (e existsError) Error() string { return string(e) }

func (e existsError) Is(target error) bool { return target == ErrExists || target == ErrInvalidSetting }
