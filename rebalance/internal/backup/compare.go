package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// This file compares the changes in a bucket with those in its backups, using a bounded amount of
// memory. The two sides needn't have the same number of vbuckets, or the same ids for their
// collections.

// comparer compares the changes that were read from a bucket with those of backups.
type comparer struct {
	how            comparison
	bucket, backup side
	now            time.Time
	progress       Progress

	// differences counts the versions of documents that only the bucket has, or only the backup.
	// example is the fingerprint of one of them.
	differences int
	example     keyHash
}

// side is one of the two inputs of a comparison: either the bucket's changes or the backups'
// changes. The field names maps collection ids to names. A collection that it lacks has been
// dropped, and its changes are ignored.
type side struct {
	names    map[uint32]string
	vbuckets []sourceVBucket
}

// version is the final version of a key, either in the bucket or in the backups.
type version struct {
	fingerprint keyHash
	collection  string
	key         []byte
	required    bool
}

// run counts the differences.
func (c *comparer) run(ctx context.Context) error {
	count := 0
	for _, v := range slices.Concat(c.bucket.vbuckets, c.backup.vbuckets) {
		count += changesIn(v.files)
	}
	return c.match(count/keysInMemory+1, func(yield func(version) error) error { return c.each(ctx, yield) })
}

// match counts the document versions that only one side of the comparison has, ignoring those whose
// required field is false.
//
// Each side yields a version at most once, so a version that turns up twice is on both sides. To
// limit memory use, match works through the versions in the given number of partitions.
func (c *comparer) match(parts int, versions func(yield func(version) error) error) error {
	const optional, required = 0, 1
	unmatched := map[keyHash]int{}
	endPart := func() {
		for fingerprint, need := range unmatched {
			if need == required {
				c.differences++
				c.example = fingerprint
			}
		}
		clear(unmatched)
	}
	all := func(yield func(keyHash, int) error) error {
		return versions(func(v version) error {
			if v.required {
				return yield(v.fingerprint, required)
			}
			return yield(v.fingerprint, optional)
		})
	}
	err := inParts(parts, all, endPart, func(fingerprint keyHash, need int) error {
		if _, seen := unmatched[fingerprint]; seen {
			delete(unmatched, fingerprint)
		} else {
			unmatched[fingerprint] = need
		}
		return nil
	})
	endPart()
	return err
}

// differenceError names a document that differs.
type differenceError struct{ collection, key string }

func (e *differenceError) Error() string {
	return fmt.Sprintf("the document %q in %s differs", e.key, e.collection)
}

func isDifference(err error) bool { return errors.As(err, new(*differenceError)) }

// verdict returns nil if the comparison found no differences. Otherwise it returns a
// *[differenceError] that names one of the differing documents.
func (c *comparer) verdict(ctx context.Context) error {
	if c.differences == 0 {
		return nil
	}
	return c.each(ctx, func(v version) error {
		if v.fingerprint == c.example {
			return &differenceError{v.collection, string(v.key)}
		}
		return nil
	})
}

// each calls yield with the final version of every key, both in the bucket and in the backups. The
// calls never overlap.
func (c *comparer) each(ctx context.Context, yield func(version) error) error {
	var mu sync.Mutex
	type job func(context.Context, *changeReader) error
	var jobs []job
	for inBucket, s := range map[bool]side{true: c.bucket, false: c.backup} {
		for _, v := range s.vbuckets {
			jobs = append(jobs, func(ctx context.Context, reader *changeReader) error {
				return reader.finalVersions(v.files, func(final change) error {
					collection := s.names[final.collection]
					if collection == "" || ctx.Err() != nil {
						return context.Cause(ctx)
					}
					final, required := c.how.judge(final, inBucket, c.now)
					fingerprint, err := fingerprintOf(collection, final)
					if err != nil {
						return fmt.Errorf("document %q: %w", final.key, err)
					}
					mu.Lock()
					defer mu.Unlock()
					return yield(version{fingerprint, collection, final.key, required})
				})
			})
		}
	}
	return inParallel(ctx, c.progress, "comparing vbuckets", jobs, func() func(context.Context, job) error {
		reader := new(changeReader)
		return func(ctx context.Context, do job) error { return do(ctx, reader) }
	})
}

// fingerprintOf hashes everything about a change that a restore preserves.
func fingerprintOf(collection string, c change) (keyHash, error) {
	value, err := inflated(c)
	sum := sha256.New()
	fmt.Fprintf(sum, "%s %x %t %d %d %d ", collection, c.key, c.deleted, c.flags, c.expiry, c.datatype&mcbp.DatatypeXattr)
	sum.Write(value)
	return keyHash(sum.Sum(nil)), err
}
