package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// This file looks in older backups for documents that the newest or requested backup lacks, for
// example because their vbucket lost its data before that backup was made.

func rangesOf(vbs []uint16) string { return strings.Join(lists.Ranges(vbs), ",") }

// openBeforeLoss is like [Source.open], but reads each vbucket in vbs from the last backup taken
// before that vbucket was recreated empty.
func (from Source) openBeforeLoss(ctx context.Context, b *bucket, vbs []uint16, progress Progress) (*source, error) {
	s := &source{Source: from}
	entries, err := scanSome(from.Folder)
	if err != nil {
		return nil, err
	}
	histories, err := b.histories(ctx, vbs)
	if err != nil {
		return nil, err
	}
	var all []sourceVBucket
	var without []uint16
	used := map[int]bool{}
	for _, vb := range slices.Sorted(maps.Keys(histories)) {
		v, needed := sourceVBucket{vb: int(vb)}, beforeLoss(entries, b.identity, vb, histories[vb])
		for _, at := range needed {
			c, err := chainOf(entries[:at+1])
			if err != nil {
				return nil, err
			}
			v.files = append(v.files, slices.DeleteFunc(c.files(v.vb), func(f locatedFile) bool { return slices.Contains(v.files, f) })...)
			used[c.newest().number] = true
			if c.newest().number > s.number {
				s.entry, s.entries = c.newest(), entries[:at+1]
			}
		}
		all = append(all, v)
		if needed == nil {
			without = append(without, vb)
		}
	}
	for _, e := range entries {
		if e.err != nil && e.number > s.number {
			s.warnf("backup %d may be the last from before the loss, but can't be read: %v", e.number, e.err)
		}
	}
	if without != nil {
		s.lacking = fmt.Errorf("%s has no backup of this bucket from before the vbuckets %s were recreated", from.Folder, rangesOf(without))
	}
	if len(used) == 0 {
		if slices.ContainsFunc(entries, func(e entry) bool { return e.complete() && e.index.UUID != b.identity.uuid }) {
			return nil, fmt.Errorf("%w; to restore a backup of another bucket, use --backup instead of --before-loss", s.lacking)
		}
		return nil, s.lacking
	}
	if len(used) > 1 {
		s.warnf("the vbuckets were lost more than once, so the backups %s are combined",
			strings.Trim(fmt.Sprint(slices.Sorted(maps.Keys(used))), "[]"))
	}
	return s, s.check(ctx, all, progress)
}

// suggestEarlier warns the user if they may be reading the wrong backup: it has no matching
// documents, overall or in some vbuckets, but an earlier backup has some.
//
// A document matches if it passes both the filters in [Source] and the function wanted. foundAny
// says whether the current backup had a match.
func (s *source) suggestEarlier(ctx context.Context, wanted func(change) bool, foundAny bool) {
	if s.index.Node != "" {
		return
	}
	if lost := s.index.Emptied; len(lost) > 0 && s.chain != nil {
		if before := beforeLoss(s.entries, s.index.identity(), lost[0], nil); len(before) > 1 {
			s.warnf("backup %d was made after the vbuckets %s had lost all documents; "+
				"unless those documents had been restored by then, also restore --backup %d --vbuckets %[2]s",
				s.number, rangesOf(lost), s.entries[before[0]].number)
		}
	}
	byKey := len(s.Keys)+len(s.Prefixes) > 0
	empty := func(x *index, vb int) bool {
		return !foundAny || (!byKey && x.identity() == s.index.identity() && s.empty[vb])
	}
	switch number, vb := s.search(ctx, empty, wanted); {
	case number == 0:
	case foundAny:
		s.warnf("backup %d has no documents in some vbuckets, such as %d, but backup %d does; select it with --backup",
			s.number, vb, number)
	default:
		s.warnf("backup %d has none of the selected documents, but backup %d has some; select it with --backup", s.number, number)
	}
}

var errFound = errors.New("found")

// search looks through the backups before the chosen one, newest first, for a document to restore.
// The first predicate selects the vbuckets to search, and the second the documents. It returns the
// number of the backup and the vbucket of the first match, or zeros if there is none. It skips
// damaged backups.
func (s *source) search(ctx context.Context, within func(x *index, vb int) bool, wanted func(change) bool) (number, vb int) {
	var reader changeReader
	type reading struct{ path, manifest string }
	promising := map[reading]bool{} // so that a file without such documents is read once, and not for each backup that builds on it
	for at, e := range slices.Backward(s.entries[:len(s.entries)-1]) {
		if !e.complete() {
			continue
		}
		earlier, manifest := &source{Source: s.Source, entry: e}, string(e.index.Manifest)
		c, err := chainOf(s.entries[:at+1])
		if err != nil || earlier.readManifest() != nil {
			continue
		}
		earlier.selectCollections()
		has := func(files ...locatedFile) bool {
			return errors.Is(reader.finalVersions(files, func(c change) error {
				if !c.deleted && earlier.skipReason(c) == undecided && wanted(c) {
					return errFound
				}
				return context.Cause(ctx)
			}), errFound)
		}
		mayHave := func(f locatedFile) bool {
			if _, read := promising[reading{f.path, manifest}]; !read && ctx.Err() == nil {
				promising[reading{f.path, manifest}] = has(f)
			}
			return promising[reading{f.path, manifest}]
		}
		for vb := range e.index.VBuckets {
			if within(e.index, vb) && slices.ContainsFunc(c.files(vb), mayHave) && has(c.files(vb)...) {
				return e.number, vb
			}
		}
	}
	return 0, 0
}

// histories fetches the failover logs of the vbuckets in vbs from their actives.
func (b *bucket) histories(ctx context.Context, vbs []uint16) (map[uint16][]mcbp.FailoverEntry, error) {
	logs := map[uint16][]mcbp.FailoverEntry{}
	return logs, b.retry(ctx, len(vbs), func(ctx context.Context, m *route.Map) (int, error) {
		err := b.addHistories(ctx, m, vbs, logs)
		return len(vbs) - len(logs), err
	})
}

// addHistories makes one attempt to fetch the failover logs of vbs that are missing from logs, and
// adds them.
func (b *bucket) addHistories(ctx context.Context, m *route.Map, vbs []uint16, logs map[uint16][]mcbp.FailoverEntry) error {
	var requests []mcbp.Packet
	for _, vb := range vbs {
		if logs[vb] == nil {
			requests = append(requests, mcbp.Packet{Opcode: mcbp.OpGetFailoverLog, VBucket: vb})
		}
	}
	answers, err := b.routes.Send(ctx, m, 0, requests)
	for at, answer := range answers {
		if answer == nil {
			continue
		}
		if log, _ := mcbp.ParseFailoverLog(answer.Value()); answer.Status() == mcbp.StatusSuccess && len(log) > 0 {
			logs[requests[at].VBucket] = log
		} else {
			err = fmt.Errorf("no failover log of vbucket %d: %w", requests[at].VBucket, answer.Status())
		}
	}
	return err
}
