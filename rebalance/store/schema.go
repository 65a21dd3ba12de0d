package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// The schema versions of a whole store. Using a feature raises the version, which locks out
// programs that would mishandle the feature.
const (
	// renewedFormat is the lowest schema version after [Restore] or [Buckets.Renew], which raise
	// [Version].Generation. It locks out older programs, which would ignore the new generation. The
	// maps that they publish would therefore count as outdated.
	renewedFormat = 2
	// erasuresFormat is the schema version from the first [Erasure] onwards. It locks out older
	// programs, which would never finish a bucket's flush or deletion on the nodes that missed it.
	erasuresFormat = 3
	// agentsFormat is the schema version of a store whose nodes have had agents. An agent runs the
	// replication into its node. Older programs don't know that, and would run a second replication
	// into the same node.
	agentsFormat = 4
	// autoFailoverFormat is the schema version of a store in which automatic failover has been
	// enabled. Older programs would only monitor the nodes without failing them over, and would
	// drop the count of automatic failovers.
	autoFailoverFormat = 5
	// fullEvictionFormat is the schema version once any bucket has used full eviction. It locks out
	// older programs, which would switch a restarted engine back to value-only eviction.
	fullEvictionFormat = autoFailoverFormat
	// bucketKindsFormat is the schema version of a store that has had an ephemeral or Magma bucket.
	// Older programs would create a Couchstore bucket on engines that restart.
	bucketKindsFormat = 6
	// bucketSettingsFormat is the schema version of a store in which a bucket has used a setting
	// that was added in release 0.8, such as the maximum TTL. Older programs would reset those
	// settings on any engine that restarts.
	bucketSettingsFormat = 7
)

// firstRelease maps each schema version to the oldest release that can open a store of that
// version.
var firstRelease = [...]string{
	SchemaVersion: "0.1", renewedFormat: "0.2", erasuresFormat: "0.2", agentsFormat: "0.2",
	autoFailoverFormat: "0.4", bucketKindsFormat: "0.7", bucketSettingsFormat: "0.8",
}

// isSupported reports whether this program can open a store with the given schema version. It
// supports all versions up to the latest, because each version only adds features to the one
// before.
func isSupported(format uint64) bool {
	return format >= SchemaVersion && format <= bucketSettingsFormat
}

// Format returns the schema version of the whole store, which decides which releases can open the
// store. The first use of certain features raises that version, and nothing lowers it.
func (b *Buckets) Format(ctx context.Context) (uint64, error) {
	found, err := readCounter(ctx, b.store, schemaKey)
	return found.value, err
}

// OnRollbackEnded sets a function that is called when a downgrade to some older release stops being
// possible. That happens if b raises the store's schema version beyond what that release can open.
// The function gets a warning for the operator. Call OnRollbackEnded before other goroutines use b.
func (b *Buckets) OnRollbackEnded(warn func(warning string)) { b.warn = warn }

// raiseFormat raises the store's schema version to the given value, unless it is already that high.
// It warns if that rules out a downgrade. No other code may change the schema version of an open
// store.
func (b *Buckets) raiseFormat(ctx context.Context, format uint64) error {
	before, err := b.Format(ctx)
	if err != nil || before >= format {
		return err
	}
	if err := raiseCounter(ctx, b.store, schemaKey, format); err != nil {
		return err
	}
	if b.warn != nil && firstRelease[before] != firstRelease[format] {
		b.warn(fmt.Sprintf("the store now has format %d instead of %d, even if you undo this change: "+
			"you can no longer roll back to a release before %s", format, before, firstRelease[format]))
	}
	return nil
}

// RequireAutoFailover prevents programs that don't support automatic failover from
// opening the store.
func (b *Buckets) RequireAutoFailover(ctx context.Context) error {
	return b.raiseFormat(ctx, autoFailoverFormat)
}

// RequireFullEviction prevents programs that don't support buckets with full eviction from opening
// the store.
func (b *Buckets) RequireFullEviction(ctx context.Context) error {
	return b.raiseFormat(ctx, fullEvictionFormat)
}

// RequireBucketKinds prevents programs that only support persistent Couchstore buckets from opening
// the store.
func (b *Buckets) RequireBucketKinds(ctx context.Context) error {
	return b.raiseFormat(ctx, bucketKindsFormat)
}

// RequireBucketSettings prevents programs older than 0.8 from opening the store, because they would
// drop some settings of buckets. Unless those programs are already locked out, it first calls the
// function check. If check returns an error, RequireBucketSettings returns that error and changes
// nothing.
func (b *Buckets) RequireBucketSettings(ctx context.Context, check func() error) error {
	found, err := readCounter(ctx, b.store, schemaKey)
	if err != nil || found.value >= bucketSettingsFormat {
		return err
	}
	if err := check(); err != nil {
		return err
	}
	return b.raiseFormat(ctx, bucketSettingsFormat)
}

// errUnfinished means that the store has entries, but no schema, which [Restore] writes last.
var errUnfinished = errors.New("a restore was interrupted: run the restore again")

func checkSchema(ctx context.Context, s Store) error {
	found, err := readCounter(ctx, s, schemaKey)
	switch {
	case err != nil:
		return err
	case found.revision == 0:
		entries, err := s.List(ctx, "")
		hasSchema := slices.ContainsFunc(entries, func(e Entry) bool { return e.Key == schemaKey })
		if err == nil && len(entries) > 0 && !hasSchema {
			err = &CorruptError{Key: schemaKey, Err: errUnfinished}
		}
		if err != nil {
			return err
		}
		err = writeCounter(ctx, s, schemaKey, SchemaVersion, 0)
		if errors.Is(err, ErrConflict) {
			return checkSchema(ctx, s) // another manager wrote the schema first
		}
		return err
	case !isSupported(found.value):
		return &SchemaError{Key: schemaKey, Found: int(min(found.value, 1<<30))}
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
	if e.Key == schemaKey { // the schema of the whole store
		supported = fmt.Sprintf("%d to %d", SchemaVersion, bucketSettingsFormat)
	}
	return fmt.Sprintf("store: %q has schema version %d, this program supports %s", e.Key, e.Found, supported)
}
