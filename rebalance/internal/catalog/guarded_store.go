package catalog

import (
	"context"
	"log/slog"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/store"
)

// guardedStore turns the panics of a store into errors. Its callers already cope with a write that
// may or may not have happened, whereas a panic would skip their bookkeeping.
type guardedStore struct {
	store.Store
	log *slog.Logger
}

func (s guardedStore) Get(ctx context.Context, key string) (value []byte, revision uint64, err error) {
	err = task.Guard(s.log, func() error {
		value, revision, err = s.Store.Get(ctx, key)
		return err
	})
	return value, revision, err
}

func (s guardedStore) List(ctx context.Context, prefix string) (entries []store.Entry, err error) {
	err = task.Guard(s.log, func() error {
		entries, err = s.Store.List(ctx, prefix)
		return err
	})
	return entries, err
}

func (s guardedStore) Watch(ctx context.Context, prefix string) (changes <-chan store.Change, err error) {
	err = task.Guard(s.log, func() error {
		changes, err = s.Store.Watch(ctx, prefix)
		return err
	})
	return changes, err
}

func (s guardedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (revision uint64, err error) {
	err = task.Guard(s.log, func() error {
		revision, err = s.Store.CompareAndSet(ctx, key, value, expected)
		return err
	})
	return revision, err
}

func (s guardedStore) Delete(ctx context.Context, key string, expected uint64) error {
	return task.Guard(s.log, func() error { return s.Store.Delete(ctx, key, expected) })
}
