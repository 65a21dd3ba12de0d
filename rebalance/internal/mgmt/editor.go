package mgmt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/shearpin/shearpin/rebalance/store"
)

// Editor changes scopes and collections. Its methods take a scope such as shop, or a collection
// such as shop.carts. A maxTTL is in seconds, with 0 for the bucket's limit and -1 for none. Their
// errors are those of [Collections].
type Editor struct {
	manifests Collections
	// editing is held while collections are being changed.
	editing chan struct{}
}

// NewEditor returns an editor for the buckets of a source.
func NewEditor(manifests Collections) *Editor { return &Editor{manifests, make(chan struct{}, 1)} }

// Create adds a scope or a collection.
func (e *Editor) Create(ctx context.Context, bucket, name string, maxTTL int64) error {
	return e.apply(ctx, bucket, maxTTL, func(m *manifest, id string, ttl *int64) error {
		inside, own, isCollection := strings.Cut(name, ".")
		switch {
		case isCollection:
			return m.createCollection(id, inside, collection{Name: own, MaxTTL: ttl})
		case ttl != nil:
			return errScopeHasNoLimit
		}
		return m.createScope(id, name)
	})
}

var errScopeHasNoLimit = &RefusedError{Reason: "a scope has no maximum TTL; name a collection as SCOPE.COLLECTION"}

// SetMaxTTL changes the limit of a collection.
func (e *Editor) SetMaxTTL(ctx context.Context, bucket, name string, maxTTL int64) error {
	return e.apply(ctx, bucket, maxTTL, func(m *manifest, _ string, ttl *int64) error {
		inside, own, isCollection := strings.Cut(name, ".")
		if !isCollection {
			return errScopeHasNoLimit
		}
		s, at, err := m.collection(inside, own)
		if err == nil {
			s.Collections[at].MaxTTL = ttl
		}
		return err
	})
}

// Drop deletes a scope or a collection. If veto is not nil, Drop only checks that this is possible,
// and then returns veto.
func (e *Editor) Drop(ctx context.Context, bucket, name string, veto error) error {
	return e.apply(ctx, bucket, 0, func(m *manifest, _ string, _ *int64) error {
		if inside, own, isCollection := strings.Cut(name, "."); isCollection {
			return cmp.Or(m.dropCollection(inside, own), veto)
		}
		return cmp.Or(m.dropScope(name), veto)
	})
}

// apply is edit for callers that don't speak HTTP.
func (e *Editor) apply(ctx context.Context, bucket string, maxTTL int64, change func(m *manifest, id string, ttl *int64) error) error {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	ttl, err := settings(map[string][]string{"maxTTL": {strconv.FormatInt(maxTTL, 10)}})
	if err == nil {
		_, err = e.edit(ctx, bucket, func(m *manifest, id string) error { return change(m, id, ttl) })
	}
	if wrong, ok := errors.AsType[*problem](err); ok && !errors.Is(wrong, store.ErrNotFound) {
		return &RefusedError{Reason: strings.TrimPrefix(wrong.field+": ", "_: ") + wrong.text}
	}
	return err
}

// edit applies change to the bucket's manifest, and retries if another manager has changed the
// manifest meanwhile. Edits run one at a time.
func (e *Editor) edit(ctx context.Context, bucket string, change func(m *manifest, id string) error) (uid string, err error) {
	select {
	case e.editing <- struct{}{}:
		defer func() { <-e.editing }()
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	for range changeAttempts {
		text, err := e.manifests.Manifest(ctx, bucket)
		if err != nil {
			return "", err
		}
		m, old, err := parseManifest(text)
		if err != nil {
			return "", err
		}
		if err = change(&m, m.advance(old)); err != nil {
			return "", err
		}
		if text, err = json.Marshal(m); err != nil {
			return "", err
		}
		if err = e.manifests.SetManifest(ctx, bucket, text); !errors.Is(err, ErrManifestChanged) {
			return m.UID, err
		}
	}
	return "", ErrManifestChanged
}
