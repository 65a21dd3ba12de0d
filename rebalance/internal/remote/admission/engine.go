// Package admission keeps applications out of a restarted engine.
//
// Such an engine serves reads, touches and deletions as soon as it has loaded a bucket. But its
// copies may be outdated until a manager has checked them, and told the engine to admit clients. In
// the meantime the bucket is "closed": it is left out of the applications' privileges.
//
// [Gate] does that for an agent that only has a function to set the engine's users. The command
// starts its engines itself, so it closes their buckets even earlier, with the functions in this
// file.
package admission

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kv/stat"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// Restrict removes access to the closed buckets from one user's entry in the engine's RBAC file, as
// encoding/json has decoded it.
//
// The entry may grant access to all buckets with the wildcard *, and the file has no way to make
// exceptions to that. So while any bucket is closed, Restrict expands the wildcard into a list of
// the open buckets.
func Restrict(entry any, closed, open []string) {
	fields, _ := entry.(map[string]any)
	buckets, _ := fields["buckets"].(map[string]any)
	if all, has := buckets["*"]; has && len(closed) > 0 {
		delete(buckets, "*")
		for _, name := range open {
			if _, own := buckets[name]; !own {
				buckets[name] = all
			}
		}
	}
	maps.DeleteFunc(buckets, func(name string, _ any) bool { return slices.Contains(closed, name) })
}

// NoBucket is a special name: selecting it leaves a connection without a selected bucket. An idle
// connection shouldn't have one, because the engine would close it if that bucket were deleted.
const NoBucket = "@no bucket@"

// AdmitsClients asks the engine whether client traffic has been enabled for a bucket.
//
// It returns false for a config-only bucket, which has a configuration but no data yet.
// Applications must be kept out of such a bucket, because the engine may load outdated vbuckets
// into it at any time, without closing the connections that have selected it.
func AdmitsClients(ctx context.Context, engine *kv.Client, bucket string) (admits bool, err error) {
	if err = engine.SelectBucket(ctx, bucket); err == nil {
		var stats stat.Set
		stats, err = stat.Read(ctx, engine, "", stat.Degraded)
		admits = stats.AdmitsClients()
	}
	if err != nil && !IsUnready(err) {
		return false, err
	}
	return admits, engine.SelectBucket(ctx, NoBucket)
}

// IsUnready reports whether an error means that a bucket is config-only, or is being loaded or
// deleted.
func IsUnready(err error) bool {
	return errors.Is(err, mcbp.StatusConfigOnly) || errors.Is(err, mcbp.StatusKeyNotFound) || errors.Is(err, mcbp.StatusTemporaryFailure)
}
