package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// This file counts the documents that a maximum TTL of the target would make expire earlier than in
// the backup. Nothing can give them their expiry back once clients write to the bucket.

// checkExpiries fails if the restore would shorten the expiry of a document, unless the policy
// allows that. It makes a dry run of the documents in question, so it changes nothing.
func (r *restoration) checkExpiries(ctx context.Context, progress Progress) error {
	if r.policy.DryRun || r.policy.ShortenExpiry {
		return nil
	}
	s := r.source
	defer func(warn func(string), warnings []string) { s.Warn, s.warnings = warn, warnings }(s.Warn, s.warnings)
	s.Warn = nil // the real run repeats the warnings
	trial := &restoration{source: s, bucket: r.bucket, policy: r.policy, vbuckets: r.vbuckets, maxTTL: r.maxTTL, onlyShortened: true}
	trial.policy.DryRun = true
	if err := trial.prepareCollections(ctx); err != nil {
		return err
	}
	if !slices.ContainsFunc(slices.Collect(maps.Values(trial.collections)), func(to *destination) bool { return trial.limitOf(to) > 0 }) {
		return nil
	}
	if err := trial.writeDocuments(ctx, progress, "checking expiries"); err != nil {
		return err
	}
	if problems := trial.shortened(); len(problems) > 0 {
		return fmt.Errorf("no documents were restored: %w", r.shortenedError(problems))
	}
	return nil
}

// limitOf returns the maximum TTL that applies to a collection's documents, or 0.
func (r *restoration) limitOf(to *destination) int64 {
	if to.hasOwnLimit && to.postponed == 0 {
		return to.limit
	}
	return r.maxTTL
}

// isShortened reports whether restoring a change would bring its expiry forward.
func (r *restoration) isShortened(c change, now time.Time) bool {
	return c.exceeds(r.limitOf(r.collections[c.collection]), now)
}

// shortened describes the documents whose expiry a collection or the bucket shortens.
func (r *restoration) shortened() (problems []string) {
	var byBucket int64
	for _, old := range slices.Sorted(maps.Keys(r.collections)) {
		if to := r.collections[old]; to.limit == 0 {
			byBucket += to.shortened.Load()
		} else if n := to.shortened.Load(); n > 0 {
			problems = append(problems, fmt.Sprintf("%d documents in %s expire earlier than in the backup, because the collection has a "+
				"maxTTL of %d seconds; %s", n, to.name, to.limit, advice.Shortened(to.limit)))
		}
	}
	if byBucket > 0 {
		problems = append(problems, shortenedByBucket(byBucket, r.maxTTL))
	}
	return problems
}

// shortenedByBucket describes documents that exceed the bucket's maximum TTL. A restore can't lift
// that limit, because the manager controls it.
func shortenedByBucket(documents, seconds int64) string {
	return fmt.Sprintf("%d documents expire earlier than in the backup, because the bucket has a max_ttl of %d seconds; %s",
		documents, seconds, advice.ShortenedByBucket)
}

func (r *restoration) shortenedError(problems []string) (err error) {
	for _, text := range problems {
		err = errors.Join(err, errors.New(text))
	}
	if err != nil && !r.policy.CatchUp {
		err = errors.Join(err, errors.New(advice.ShortenExpiry))
	}
	return err
}

// reportShortened warns of the documents whose expiry was shortened. It fails instead if nobody has
// allowed that. [restoration.checkExpiries] can't foresee a document that is deleted after its
// count, and so gets restored.
func (r *restoration) reportShortened() error {
	if !r.policy.DryRun && !r.policy.ShortenExpiry {
		return r.shortenedError(r.shortened())
	}
	for _, text := range r.shortened() {
		r.source.warnf("%s", text)
	}
	return nil
}
