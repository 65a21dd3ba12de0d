package store

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/record"
)

// format is the schema version of the whole store. A program refuses a store with a higher one, and
// migrates a store with a lower one: see [migrations].
const format = 7

// errUnfinished means that the store has entries, but no schema, which [Restore] writes last.
var errUnfinished = errors.New("a restore was interrupted: run the restore again")

func checkSchema(ctx context.Context, s Store) error {
	found, revision, err := counter(s, record.Schema).Read(ctx)
	switch {
	case err != nil:
		return err
	case revision == 0:
		entries, err := s.List(ctx, "")
		hasSchema := slices.ContainsFunc(entries, func(e Entry) bool { return e.Key == record.Schema.String() })
		if err == nil && len(entries) > 0 && !hasSchema {
			err = &CorruptError{Key: record.Schema.String(), Err: errUnfinished}
		}
		if err != nil {
			return err
		}
		_, err = counter(s, record.Schema).Write(ctx, format, 0)
		if errors.Is(err, ErrConflict) {
			return checkSchema(ctx, s) // another manager wrote the schema first
		}
		return err
	case found < 1 || found > format:
		return &SchemaError{Key: record.Schema.String(), Found: int(min(found, 1<<30))}
	}
	return nil
}

// SchemaError means that a document, or a whole store, has a version that this program
// does not support.
type SchemaError struct {
	Key   string
	Found int
}

func (e *SchemaError) Error() string {
	supported := fmt.Sprint(SchemaVersion)
	if e.Key == record.Schema.String() { // the schema of the whole store
		supported = fmt.Sprintf("1 to %d", format)
	}
	return fmt.Sprintf("store: %q has schema version %d, this program supports %s", e.Key, e.Found, supported)
}
