package backup

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

// checkpoint records what catch-ups have verified about their target. Its JSON is part of the file
// format.
type checkpoint struct {
	// UUID identifies the target bucket. Positions says, for each vbucket, how far its changes have
	// been checked. Checked is the time of that check.
	UUID      string     `json:"uuid"`
	Positions []position `json:"positions"`
	Checked   time.Time  `json:"checked"`
	// TombstoneEdit identifies the last edit of the target bucket's tombstone age before that
	// check.
	TombstoneEdit string `json:"tombstone_edit,omitempty"`
	// Applied is the number of the last backup that the target bucket was found to equal. Begun is
	// the number of the backup that a catch-up last began to apply, so it is higher than Applied
	// while that catch-up is unfinished. ID identifies the backup with the number Begun.
	Applied int    `json:"applied"`
	Begun   int    `json:"begun"`
	ID      string `json:"id"`
	// Collections maps the id of each collection in the target bucket to its id in the source
	// bucket. Ids are used because names wouldn't show that a collection was dropped and created
	// again.
	Collections map[uint32]uint32 `json:"collections"`
}

// changesSince returns the files with the changes between two backups: the one whose number is
// applied, and the last of entries.
//
// If a backup in between had to read a vbucket in full, it may have no tombstones for the documents
// that the vbucket has lost. So the result also includes that vbucket's earlier files, marked as
// superseded. Every change in a superseded file counts as a deletion, so each key that no later
// file has is deleted.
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

// layout is the content of a collections manifest.
type layout struct {
	scopes []string
	// names has the name of each collection by its id, and limits its maxTTL if it has one.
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

// obsolete returns the collections and scopes that the target bucket must drop, because the source
// bucket has dropped them. The collections come first. history has the source's layout in each
// backup, and ends with the layout that the target should get.
//
// obsolete returns an error if the target differs in a way that a client may have caused, because a
// catch-up must not undo a client's change.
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

// comparison is the kind of a comparison between a bucket and its backups. It determines which
// versions of documents may be missing from one of the two without counting as a difference.
type comparison uint8

const (
	// wholeBucket compares a bucket with a backup.
	wholeBucket comparison = iota
	// allWritten and someWritten compare a bucket's recent changes with the changes that a catch-up
	// applies. With allWritten, the catch-up has finished writing. With someWritten, it has only
	// begun, so some of its changes may be missing from the bucket.
	allWritten
	someWritten
)

// judge prepares c, the final version of a key, for a comparison between a bucket and a backup.
// inBucket is true if c comes from the bucket. judge returns c in the form in which it is compared.
// The result required is true if the other side must have the same version.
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
