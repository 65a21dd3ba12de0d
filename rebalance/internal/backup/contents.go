package backup

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"
)

// Contents describes the documents of a backup.
type Contents struct {
	// Restored is the dry run of a restore into a new bucket.
	Restored Restored
	// KeyBytes and ValueBytes are the total size of the documents that would be restored.
	KeyBytes, ValueBytes int64
}

// Measure reads a backup. It needs no bucket.
func Measure(ctx context.Context, from Source, progress Progress) (Contents, error) {
	s, err := from.open(ctx, progress)
	if err != nil {
		return Contents{}, err
	}
	var counts tally
	var keys, values atomic.Int64
	now := time.Now()
	err = inParallel(ctx, progress, "counting documents", s.vbuckets, func() func(context.Context, sourceVBucket) error {
		reader := new(changeReader)
		return func(ctx context.Context, v sourceVBucket) error {
			return reader.finalVersions(v.files, func(c change) error {
				result := s.skips(c)
				if result == undecided {
					_, result = Policy{}.firstStep(c, now)
				}
				if result == undecided {
					result = Policy{}.outcomeOf(c, false)
					keys.Add(int64(len(c.key)))
					values.Add(int64(len(c.value)))
				}
				counts[result].Add(1)
				return context.Cause(ctx)
			})
		}
	})
	if err != nil {
		return Contents{}, err
	}
	s.pointToEarlier(ctx, func(change) bool { return true }, counts.foundAny())
	done := counts.result(s, true)
	done.Collections = slices.DeleteFunc(slices.Sorted(maps.Values(s.selected)), func(name string) bool { return name == "_default._default" })
	return Contents{done, keys.Load(), values.Load()}, nil
}
