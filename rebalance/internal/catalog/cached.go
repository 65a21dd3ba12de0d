package catalog

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/store"
)

// IgnoreNotFound returns nil instead of store.ErrNotFound.
func IgnoreNotFound(err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return nil
	}
	return err
}

// Cached is a small document in the store, with a copy in memory. Its methods may be called from
// any goroutine.
type Cached[T any] struct {
	record record.Record[T]
	last   atomic.Pointer[T]
}

// Keep returns a handle for the document stored under key.
func Keep[T any](s store.Store, key record.Key) *Cached[T] {
	return &Cached[T]{record: record.At[T](s, key)}
}

// Last returns the document, nil if there is none.
func (c *Cached[T]) Last() *T { return c.last.Load() }

// Load reads the document from the store.
func (c *Cached[T]) Load(ctx context.Context) error {
	stored, revision, err := c.record.Read(ctx)
	if err == nil && revision != 0 {
		c.last.Store(&stored)
	}
	return err
}

// Save replaces the document.
func (c *Cached[T]) Save(ctx context.Context, next T) error {
	err := c.record.Save(ctx, next)
	if err == nil {
		c.last.Store(&next)
	}
	return err
}
