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
	// UUID identifies the target. Its changes up to Positions were checked at the time Checked.
	UUID      string     `json:"uuid"`
	Positions []position `json:"positions"`
	Checked   time.Time  `json:"checked"`
	// TombstoneEdit is the target's at that time, as in an index.
	TombstoneEdit string `json:"tombstone_edit,omitempty"`
	// Applied is the last backup that the target has equalled. Begun is higher if a catch-up is
	// unfinished, and ID is that backup's.
	Applied int    `json:"applied"`
	Begun   int    `json:"begun"`
	ID      string `json:"id"`
	// Collections maps the target's collection ids to the source's. Names wouldn't show that a
	// collection was dropped and created again.
	Collections map[uint32]uint32 `json:"collections"`
}

// changesSince returns the files that lead from the backup numbered applied to the last entry.
//
// A vbucket that was read in full may have no tombstones for the documents that it has lost. So its
// earlier files are included as superseded, which deletes each key that no later file has.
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

// maxTTL returns a collection's limit as SDKs spell it: 0 for the bucket's, and -1 for none.
func (l layout) maxTTL(id uint32) int64 {
	if limit, ok := l.limits[id]; ok {
		return cmp.Or(limit, -1)
	}
	return 0
}

// obsolete returns the collections and then the scopes that the target must drop because the source
// has dropped them. history has the source's layouts, of which the last is wanted. The error
// describes a difference that a catch-up must not remove, because a client may have made it.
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

// comparison says what is compared with what, and so which versions may be on one side only.
type comparison uint8

const (
	// wholeBucket compares a bucket with a backup.
	wholeBucket comparison = iota
	// allWritten and someWritten compare a bucket's recent changes with those that a catch-up has
	// written, or has begun to write.
	allWritten
	someWritten
)

// judge returns the form in which the final version of a key is compared, and whether the other
// side must have it too. inBucket says which side it is from.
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
