package backup

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// checkpoint is the state that one incremental restore ([catchUp]) saves for the next. It records
// which backup the target bucket matches, and up to which seqnos the bucket is known to be free of
// client writes. Its JSON is part of the file format.
type checkpoint struct {
	// UUID identifies the target bucket. Positions says how far each of its vbuckets has been
	// checked for writes by clients. Checked is when the last check began.
	UUID      string     `json:"uuid"`
	Positions []position `json:"positions"`
	Checked   time.Time  `json:"checked"`
	// TombstoneEdit identifies the latest edit of the target bucket's tombstone purge age, as of
	// the time Checked. A later edit makes the checkpoint unusable.
	TombstoneEdit string `json:"tombstone_edit,omitempty"`
	// Applied is the number of the last backup that was fully restored and verified.
	//
	// Begun is the number of the backup whose restore was started most recently, and ID is that
	// backup's ID. Begun is higher than Applied until the restore finishes.
	Applied int    `json:"applied"`
	Begun   int    `json:"begun"`
	ID      string `json:"id"`
	// Collections maps the id of each collection in the target bucket to its id in the source
	// bucket. Ids are used because names wouldn't show that a collection was dropped and created
	// again.
	Collections map[uint32]uint32 `json:"collections"`
}

// changesSince returns, for each vbucket, the files that take a bucket from the backup with the
// given number to the last backup in the list.
//
// Usually these are just the files of the later backups. But if one of them had to read a vbucket
// again from seqno 0, documents may have disappeared from that vbucket without a tombstone. To
// delete these too, the result then begins with the vbucket's older files, marked as superseded.
// Every change in such a file is treated as a deletion, so only the keys that a newer file contains
// survive.
func changesSince(entries []entry, applied int) ([]sourceVBucket, error) {
	last := entries[len(entries)-1]
	at := slices.IndexFunc(entries, func(e entry) bool { return e.number == applied })
	unusable := func(e entry) bool { return !e.complete() || e.index.identity() != last.index.identity() }
	if at < 0 || len(entries)-1-at != last.number-applied || slices.ContainsFunc(entries[at:], unusable) {
		return nil, fmt.Errorf("one of the backups %d to %d is missing, damaged or of another bucket; %s",
			applied, last.number, advice.StartOver)
	}
	base, err := chainOf(entries[:at+1])
	if err != nil {
		return nil, err
	}
	all := make([]sourceVBucket, len(last.index.VBuckets))
	for vb := range all {
		var files []locatedFile
		earlier := base.files(vb)
		for _, e := range entries[at+1:] {
			if e.index.VBuckets[vb].Full {
				files = slices.Concat(earlier, files)
				earlier = nil
				for i := range files {
					files[i].superseded = true
				}
			}
			files = append(files, chain{e}.files(vb)...)
		}
		all[vb] = sourceVBucket{vb, files}
	}
	return all, nil
}

// layout lists the scopes and collections of a bucket, as parsed from a collections manifest.
type layout struct {
	scopes []string
	// names and limits are keyed by collection id. The first has every collection's name. The
	// second has the maxTTL of each collection that has one.
	names  map[uint32]string
	limits map[uint32]int64
}

// ids returns the id of each collection by its name.
func (l layout) ids() map[string]uint32 {
	ids := map[string]uint32{}
	for id, name := range l.names {
		ids[name] = id
	}
	return ids
}

// maxTTL returns a collection's maximum TTL in the form that SDKs use: 0 means that the bucket's
// maximum applies, and -1 that there is no maximum.
func (l layout) maxTTL(id uint32) int64 {
	if limit, ok := l.limits[id]; ok {
		return cmp.Or(limit, -1)
	}
	return 0
}

// obsolete returns the collections, followed by the scopes, that must be dropped from the target
// bucket because the source bucket has dropped them. The arguments are the target's current scopes
// and collections, and those of the source in each backup, ending with the backup to catch up with.
//
// It returns an error if the target differs from the source in a way that a client may have caused,
// because a catch-up must not undo a client's change.
func (p *checkpoint) obsolete(target layout, history []layout) (drops []string, err error) {
	wanted := history[len(history)-1]
	for _, id := range slices.Sorted(maps.Keys(p.Collections)) {
		if name := wanted.names[p.Collections[id]]; name != "" && target.names[id] == "" {
			return nil, fmt.Errorf("the collection %s was dropped from the bucket; %s", name, advice.StartOver)
		}
	}
	ids := wanted.ids()
	for _, id := range slices.Sorted(maps.Keys(target.names)) {
		name := target.names[id]
		origin, isRestored := p.Collections[id]
		namesake, isWanted := ids[name]
		switch limit := wanted.maxTTL(namesake); {
		case isRestored && wanted.names[origin] == "":
			drops = append(drops, name)
		case !isWanted && scopeOf(name) == systemScope:
		case !isWanted:
			return nil, fmt.Errorf("the bucket has the collection %s, which the backup lacks; drop it if it is unused, and repeat", name)
		case p.Begun > p.Applied && target.maxTTL(id) == 0 && limit > 0: // the limit is postponed
		case target.maxTTL(id) != limit:
			return nil, fmt.Errorf("the collection %s has another limit than in the backup; %s", name, advice.OtherLimit(limit))
		}
	}
	for _, scope := range target.scopes {
		switch has := func(l layout) bool { return slices.Contains(l.scopes, scope) }; {
		case has(wanted):
		case slices.ContainsFunc(history, has):
			drops = append(drops, scope)
		case scope != systemScope:
			return nil, fmt.Errorf("the bucket has the scope %s, which the backup lacks; drop it if it is unused, and repeat", scope)
		}
	}
	return drops, nil
}

// comparison selects the rules for comparing a bucket with its backups. If a document version is
// found on one side only, the rules decide whether to report a difference.
type comparison uint8

const (
	// wholeBucket compares all documents in a bucket with all documents in a backup.
	wholeBucket comparison = iota
	// allWritten and someWritten check that a bucket's changes since the [checkpoint] are the ones
	// that a [catchUp] should write. With allWritten, no live document may be missing. With
	// someWritten, some may be, as after an interrupted restore.
	allWritten
	someWritten
)

// judge applies the rules of the comparison to the last change of a key, which comes from either
// the bucket or the backup. It returns the change without the details that mustn't be compared. It
// also reports whether a match is required: if so, it is a difference if the other side lacks an
// equal change.
func (how comparison) judge(c change, inBucket bool, now time.Time) (_ change, required bool) {
	gone := c.deleted || c.hasExpired(now)
	switch {
	case !inBucket: // deleting a key that doesn't exist leaves no trace
		required = how != someWritten && !c.deleted && !c.hasExpired(now.Add(expirySlack))
	case how == wholeBucket:
		required = !gone
	default:
		required = !c.expiration
	}
	if gone {
		return c.asDeletion(), required
	}
	if how == someWritten { // a maximum TTL may be why the catch-up has failed
		c.expiry = 0
	}
	return c, required
}
