package health

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"
)

// Reading a bucket's usage is expensive: the engine visits every vbucket, and sends about a
// thousand statistics. So each health check only reads the busy buckets, and one of the idle
// buckets, chosen round-robin. For the other idle buckets it reuses the last reading, unless there
// is a sign of a change:
//
//   - Disk failures show in two counters, which the check fetches separately.
//   - Changes to documents show in the seqnos, which the janitor polls anyway.
//   - Client requests show in the engine's total request count, which then grows by more than the
//     other buckets account for.
//
// Hanging disk operations and open connections are reported for the whole engine, with any bucket's
// statistics. The remaining statistics, such as the quota or the size of the files after a
// compaction, are updated at the bucket's next reading. Embedded nodes don't count requests, so
// none of their buckets is ever idle.

// IdleSince returns since when the copies of a bucket on a node have been unchanged and on disk, or
// zero if no recent poll has shown that.
type IdleSince func(ctx context.Context, bucket, node string) time.Time

// bucketReader reads the buckets of one engine.
type bucketReader interface {
	stats(ctx context.Context, bucket string) (statistics, error)
	// failures only returns the counters of failed reads and writes.
	failures(ctx context.Context, bucket string) (statistics, error)
	idleSince(ctx context.Context, bucket string) time.Time
}

// usageReader reads the usage of an engine's buckets. It is only valid until the engine restarts.
// The zero value has read nothing yet.
type usageReader struct {
	last map[string]usageReading
	// count is how many times any bucket's statistics have been read.
	count uint64
	// The field others is the engine's total request count, minus the last known count of each
	// bucket. A request to a bucket whose statistics were skipped raises only the total, and so
	// shows as a change in this value. The value needn't be zero: it includes the requests to
	// deleted buckets, for example.
	others uint64
}

// usageReading is the result of reading a bucket's statistics.
type usageReading struct {
	Usage
	number   uint64
	failures [2]string
	// requests counts the reads and writes of clients in the bucket, and allRequests
	// those in all buckets.
	requests, allRequests uint64
	// idle means that nothing has happened in the bucket since its usage was previously read, and
	// that the bucket has no problem.
	idle bool
	// since is when the bucket's copies became idle, as [IdleSince] reported just before these
	// statistics were fetched.
	since time.Time
}

// read returns the usage of each bucket.
func (u *usageReader) read(ctx context.Context, engine bucketReader, buckets []string) (map[string]Usage, error) {
	if u.last == nil {
		u.last = map[string]usageReading{}
	}
	maps.DeleteFunc(u.last, func(name string, _ usageReading) bool { return !slices.Contains(buckets, name) })
	due, idle := u.due(buckets)
	var newest usageReading
	for _, name := range due {
		if err := u.update(ctx, engine, name, false); err != nil {
			return nil, err
		}
		newest = u.last[name]
	}
	unrequested := newest.allRequests-u.requests() == u.others
	for _, name := range idle {
		if err := u.update(ctx, engine, name, unrequested); err != nil {
			return nil, err
		}
	}
	u.others = newest.allRequests - u.requests()
	all := make(map[string]Usage, len(buckets))
	for name, reading := range u.last {
		reading.Connections = newest.Connections
		all[name] = reading.Usage
	}
	return all, nil
}

// due splits the buckets into those whose statistics must be read now, and idle ones that may be
// skipped. The first list has all busy buckets, and also the idle bucket with the oldest
// statistics, so that every bucket is refreshed eventually.
func (u *usageReader) due(buckets []string) (due, idle []string) {
	for _, name := range buckets {
		if u.last[name].idle {
			idle = append(idle, name)
		} else {
			due = append(due, name)
		}
	}
	slices.SortFunc(idle, func(a, b string) int { return cmp.Compare(u.last[a].number, u.last[b].number) })
	refreshed := min(1, len(idle))
	// Read the busy buckets last, so that their request counts are as fresh as the engine's total.
	// Any surplus in the total is attributed to the idle buckets, which then have to be read too.
	return slices.Concat(idle[:refreshed], due), idle[refreshed:]
}

func (u *usageReader) requests() (sum uint64) {
	for _, reading := range u.last {
		sum += reading.requests
	}
	return sum
}

// update reads a bucket's usage statistics. If the caller knows that the bucket has had no requests
// since its last reading, it passes true as the last argument. The reading is then skipped, unless
// the bucket's copies or its counts of disk failures have changed.
func (u *usageReader) update(ctx context.Context, engine bucketReader, bucket string, unrequested bool) error {
	was, known := u.last[bucket]
	reading := usageReading{since: engine.idleSince(ctx, bucket)}
	if unrequested && reading.since.Equal(was.since) {
		// The bucket looks idle, but backups and other DCP clients read from disk without raising
		// its request count. So check the counters of disk failures before skipping it. If this
		// query fails, fetch all statistics, which reports any lasting error.
		if stats, err := engine.failures(ctx, bucket); err == nil && stats.failures() == was.failures {
			return nil
		}
	}
	stats, err := engine.stats(ctx, bucket)
	if err == nil {
		reading.Usage, err = stats.usage()
	}
	if err != nil {
		return err
	}
	u.count++
	var counted bool
	reading.number, reading.failures = u.count, stats.failures()
	reading.requests, reading.allRequests, counted = stats.requests()
	reading.idle = known && counted && !reading.since.IsZero() && reading.idleSince(was)
	u.last[bucket] = reading
	return nil
}

// idleSince reports whether a bucket has been idle and healthy since an earlier reading: it has had
// no requests, changes or disk failures, and its memory usage is well below the limit.
func (r usageReading) idleSince(was usageReading) bool {
	return r.requests == was.requests && r.since.Equal(was.since) && r.Memory.Refused == was.Memory.Refused &&
		!r.RefusesTraffic && r.failures == was.failures && r.Disk.Used == was.Disk.Used &&
		r.Disk.PendingRead+r.Disk.PendingWrite == 0 && r.Memory.Used <= r.Memory.Full/10*9
}
