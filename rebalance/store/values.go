package store

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
)

type count struct{ value, revision uint64 }

// readCounter reads a decimal number; if it was never written, it is 0 with revision 0.
func readCounter(ctx context.Context, s Store, key string) (count, error) {
	value, revision, err := s.Get(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return count{}, nil
	}
	if err != nil {
		return count{}, err
	}
	number, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil {
		return count{}, &CorruptError{Key: key, Err: err}
	}
	return count{value: number, revision: revision}, nil
}

// writeCounter writes a decimal number, if the key has the expected revision.
func writeCounter(ctx context.Context, s Store, key string, value, expected uint64) error {
	_, err := s.CompareAndSet(ctx, key, strconv.AppendUint(nil, value, 10), expected)
	return err
}

// add adds n to the counter under key, and returns the sum.
func (b *Buckets) add(ctx context.Context, key string, n uint64) (uint64, error) {
	for {
		last, err := readCounter(ctx, b.store, key)
		if err != nil {
			return 0, err
		}
		next := last.value + n
		if err := writeCounter(ctx, b.store, key, next, last.revision); !errors.Is(err, ErrConflict) {
			return next, err
		}
	}
}

// readJSON decodes the value of key. If key has no value, it leaves the destination unchanged, and
// returns revision 0.
func readJSON(ctx context.Context, s Store, key string, into any) (revision uint64, err error) {
	value, revision, err := s.Get(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if err := json.Unmarshal(value, into); err != nil {
		return revision, &CorruptError{Key: key, Err: err}
	}
	return revision, nil
}

// writeJSON writes a value, if the key has the expected revision.
func writeJSON(ctx context.Context, s Store, key string, value any, expected uint64) error {
	text, err := json.Marshal(value)
	if err == nil {
		_, err = s.CompareAndSet(ctx, key, text, expected)
	}
	return err
}

// raiseCounter raises the counter under key to value, unless it is already at least that high.
func raiseCounter(ctx context.Context, s Store, key string, value uint64) error {
	for {
		found, err := readCounter(ctx, s, key)
		if err != nil || found.value >= value {
			return err
		}
		if err := writeCounter(ctx, s, key, value, found.revision); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}
