// Package record reads and writes the records in the manager's store. table.go lists them all, with
// their keys and with what happens to each if the store goes back in time. A [Record] needs a
// [Key], and only that table has any.
//
// The package doesn't know what the records mean. Each record's Go type is declared by the package
// that owns the record.
package record

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
)

// Store is the part of store.Store that a record needs. Package store keeps records of its own, so
// it imports this package, and exports the errors below.
type Store interface {
	Get(ctx context.Context, key string) (value []byte, revision uint64, err error)
	CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (revision uint64, err error)
	Delete(ctx context.Context, key string, expected uint64) error
}

// The errors of a [Store].
var (
	ErrNotFound = errors.New("does not exist")
	ErrConflict = errors.New("store: changed in the meantime")
)

// CorruptError means that a record or a file is unreadable.
type CorruptError struct {
	Key string
	Err error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("store: %q cannot be read: %v", e.Key, e.Err)
}

func (e *CorruptError) Unwrap() error { return e.Err }

// Record is the value of type T under one key of a store. A []byte is stored as it is, and any
// other type as JSON. A record that doesn't exist has the zero value and revision 0, which is not
// an error.
type Record[T any] struct {
	store Store
	key   string
}

// At returns the record under a key.
func At[T any](s Store, key Key) Record[T] { return Record[T]{s, key.text} }

// Read returns the record's value and revision. It fails with a *[CorruptError] if the value can't
// be decoded.
func (r Record[T]) Read(ctx context.Context) (value T, revision uint64, err error) {
	stored, revision, err := r.store.Get(ctx, r.key)
	if errors.Is(err, ErrNotFound) {
		return value, 0, nil
	}
	if err != nil {
		return value, 0, err
	}
	value, err = Decode[T](r.key, stored)
	return value, revision, err
}

// Write stores a value, and returns its revision. It fails with [ErrConflict] unless the record
// still has the expected revision.
func (r Record[T]) Write(ctx context.Context, value T, expected uint64) (revision uint64, err error) {
	stored, err := encode(value)
	if err != nil {
		return 0, err
	}
	return r.store.CompareAndSet(ctx, r.key, stored, expected)
}

// Outcome says what [Record.Update] does with the value that it has given to an edit.
type Outcome int

// The outcomes of an edit.
const (
	Leave  Outcome = iota // Write nothing.
	Put                   // Store the edited value.
	Remove                // Delete the record, if it exists.
)

// Update reads the record, lets edit change the value, and carries out the edit's outcome. If
// somebody else writes the record in between, Update starts again. If edit fails, nothing changes.
// Update returns the value as edit has left it, and the revision that the record has afterwards.
func (r Record[T]) Update(ctx context.Context, edit func(value *T, revision uint64) (Outcome, error)) (T, uint64, error) {
	for {
		value, revision, err := r.Read(ctx)
		if err != nil {
			return value, 0, err
		}
		outcome, err := edit(&value, revision)
		if err != nil {
			return value, 0, err
		}
		switch {
		case outcome == Put:
			revision, err = r.Write(ctx, value, revision)
		case outcome == Remove && revision != 0:
			revision, err = 0, r.store.Delete(ctx, r.key, revision)
		}
		if !errors.Is(err, ErrConflict) {
			return value, revision, err
		}
	}
}

// Save replaces the record, even if it is unreadable.
func (r Record[T]) Save(ctx context.Context, value T) error {
	next, err := encode(value)
	if err != nil {
		return err
	}
	_, _, err = Record[[]byte](r).Update(ctx, func(stored *[]byte, _ uint64) (Outcome, error) {
		*stored = next
		return Put, nil
	})
	return err
}

// Delete deletes the record if it exists, even if it is unreadable.
func (r Record[T]) Delete(ctx context.Context) error {
	_, _, err := Record[[]byte](r).Update(ctx, func(*[]byte, uint64) (Outcome, error) { return Remove, nil })
	return err
}

// Decode converts what a store has under a key, as [Record.Read] does.
func Decode[T any](key string, stored []byte) (value T, err error) {
	switch into := any(&value).(type) {
	case *[]byte:
		*into = stored
	case *uint64: // JSON would take "null" for 0, and start a counter again
		*into, err = strconv.ParseUint(string(stored), 10, 64)
	default:
		err = json.Unmarshal(stored, into)
	}
	if err != nil {
		return *new(T), &CorruptError{Key: key, Err: err}
	}
	return value, nil
}

func encode(value any) ([]byte, error) {
	if stored, ok := value.([]byte); ok {
		return stored, nil
	}
	return json.Marshal(value)
}
