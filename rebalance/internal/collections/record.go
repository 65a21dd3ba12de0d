package collections

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Record is what the store knows about a bucket's collections: the manifest, and some history. When
// a server's manifest differs from the stored one, the history shows whether the server is just
// behind, or another program has changed it. The stored manifest's uid never decreases.
//
// If the store is replaced with an older copy, the servers' newer manifests are treated as another
// program's changes, so the one with the highest uid replaces the stored manifest. See also
// [AfterRestore].
type Record struct {
	Manifest
	// agreed is the uid of a stored manifest that all servers are known to have received. It is
	// also the assumed uid of any server that has no entry in r.seen. No server can have missed a
	// change up to this uid, so [Record.confirmed] forgets such changes.
	//
	// Invariant: agreed is no higher than the manifest's uid, or than any uid in r.seen.
	agreed uint64
	// seen maps each server to the uid of the latest stored manifest that it is known to have
	// accepted. That is a lower bound: the server may have accepted a later one without our
	// knowing. There is no entry for a server that isn't known to have accepted any. See
	// [Record.baseline].
	seen map[string]uint64
	// changed lists the creations, edits and drops that some server may not have received yet. A
	// key that is listed here but missing from the manifest has been dropped, even if a server
	// still has it.
	//
	// Invariant: each change has a uid above [Record.agreed], and no higher than the manifest's.
	changed map[Key]change
	// direct is the range of uids of the manifests that another program has sent straight to the
	// engines, and whose result we have merged. A server whose uid is inside the range may still
	// have collections that the program has since dropped, and these must not be restored. The
	// range is cleared once all servers have caught up.
	direct uidRange

	// Conflict is the first of the conflicts that an operator has to resolve, or nil. While
	// Conflict is set, the manifest isn't sent to any node, and the only change that is accepted is
	// to drop a scope or a collection.
	Conflict *Conflict
	// unshared lists the scopes and collections on which the store and the servers disagree during
	// a [Conflict]. Storing the list keeps them from being forgotten if their servers stop
	// answering. It includes dropped ones that are still part of a conflict: see [facts.unshared].
	//
	// Invariant: unshared is empty unless Conflict is set.
	unshared []Version
	// Refusals maps each server that refuses the manifest to the reason that it gave. If a server
	// stops answering, its entry stays until it answers again. No scope or collection can be
	// created while there are any entries.
	Refusals map[string]string
}

// change describes the latest creation, edit or drop of one scope or collection in the stored
// manifest. The zero value means that no change is on record.
type change struct {
	// uid is the uid that the stored manifest got when this change was made.
	uid uint64
	// created is the uid of the first stored manifest that contained the scope or collection. A
	// value of 0 means that the creation is known to have reached all servers.
	//
	// Invariant: created <= uid.
	created uint64
	// isDirect means that another program made this change on the servers, bypassing the manager.
	// The manager hasn't promised any caller to keep the change, so a server's manifest with a
	// higher uid may override it.
	isDirect bool
}

// uidRange has the uids above After, up to and including UpTo. The zero value is empty.
type uidRange struct {
	After uint64 `json:"after"`
	UpTo  uint64 `json:"up_to"`
}

func (r Record) hasChanged(k Key) bool { return r.changed[k].uid > 0 }

// replace makes m the record's manifest, and adds its differences from the old manifest to
// r.changed.
//
// The second argument lists the scopes and collections that were changed through the manager. They
// are added even if neither manifest has them. Any other difference is attributed to a
// [directWrite], unless r.changed already lists the manager's change of that entry.
func (r *Record) replace(m Manifest, requested []Key, direct uidRange) {
	changed := map[Key]change{}
	maps.Copy(changed, r.changed)
	for _, k := range slices.Concat(r.differences(m), requested) {
		before := r.changed[k]
		wasRequested := r.hasChanged(k) && !before.isDirect
		next := change{uid: m.UID, created: before.created, isDirect: !wasRequested && !slices.Contains(requested, k)}
		if !r.has(k) {
			next.created = m.UID
		}
		changed[k] = next
	}
	r.Manifest, r.changed, r.direct = m, changed, direct
}

// AfterRestore adjusts an encoded [Record] after the store has been replaced with an older copy,
// and returns the new text to store.
//
// The old Record may list changes to collections as pending, although they were completed long ago
// and have since been reversed. AfterRestore marks those changes so that a server's newer manifest
// can override them.
func AfterRestore(text []byte) []byte {
	r, err := ParseRecord(text)
	if err != nil || len(r.changed)+len(r.Refusals) == 0 {
		return text // Settle replaces an unreadable record
	}
	for k, c := range r.changed {
		c.isDirect = true
		r.changed[k] = c
	}
	// The next write will show which servers still refuse the manifest.
	r.Refusals = nil
	// Keep r.seen, which is still a valid lower bound. Keep r.Conflict too, because it can't always
	// be rediscovered from the servers. At worst, the operator has to resolve the same conflict
	// twice.
	return r.stored()
}

// baseline returns the uid of the latest stored manifest that a server is known to have received.
// The server may have missed any change with a higher uid.
func (r Record) baseline(node string) uint64 {
	if uid, isKnown := r.seen[node]; isKnown {
		return uid
	}
	return r.agreed
}

// IsOn reports whether a server is known to have had the stored manifest, and there is no
// [Conflict]. If not, the server's own manifest must be read and merged before the stored one is
// sent, or collections that only the server knows of would be dropped.
func (r Record) IsOn(server string) bool { return r.Conflict == nil && r.baseline(server) == r.UID }

// NeedsCopy reports whether the caller must fetch the manifest of one of a server's active
// vbuckets, because it may differ from the server's bucket-wide manifest. The uid is that of the
// vbucket's manifest, or 0 if the server has no active vbucket.
func (r Record) NeedsCopy(server Node, uid uint64) bool {
	// Until all servers have the stored manifest, two of them may use one uid for different
	// manifests. The vbucket may have replicated another server's, so its uid proves nothing.
	return uid > 0 && (uid > r.seen[server.Name] || uid > server.Manifest.UID || r.agreed < r.UID)
}

// confirmed returns the record to store after its manifest has been sent. The first argument lists
// all of the bucket's servers, and the second lists those that have accepted the manifest. Changes
// that every server has now received are removed from the record.
func (r Record) confirmed(servers, taken []string) Record {
	seen, agreed := map[string]uint64{}, r.UID
	for _, node := range servers {
		if slices.Contains(taken, node) {
			seen[node] = r.UID
			continue
		}
		if uid, isKnown := r.seen[node]; isKnown {
			seen[node] = uid
		}
		agreed = min(agreed, r.baseline(node))
	}
	r.seen, r.agreed = seen, agreed
	r.changed = maps.Clone(r.changed)
	maps.DeleteFunc(r.changed, func(_ Key, c change) bool { return c.uid <= agreed })
	if r.direct.UpTo <= agreed {
		r.direct = uidRange{}
	}
	return r
}

// recordJSON is the stored form of a record: the manifest's JSON, with the other fields under the
// extra key "sharing". A plain manifest is a valid record too.
type (
	recordJSON struct {
		manifestJSON

		Sharing *sharingJSON `json:"sharing,omitempty"`
	}
	sharingJSON struct {
		Agreed   uint64            `json:"agreed"`
		Seen     map[string]uint64 `json:"seen,omitempty"`
		Changed  []changeJSON      `json:"changed,omitempty"`
		Direct   uidRange          `json:"direct,omitzero"`
		Conflict *Conflict         `json:"conflict,omitempty"`
		Unshared []Version         `json:"unshared,omitempty"`
		Refusals map[string]string `json:"refusals,omitempty"`
	}
	changeJSON struct {
		Key

		UID uint64 `json:"uid"`
		// Created is the uid of the manifest that added the scope or collection, and defaults to
		// UID. Direct means that the change bypassed the manager. An old record may have neither
		// field.
		Created *uint64 `json:"created,omitempty"`
		Direct  bool    `json:"direct,omitempty"`
	}
)

// ParseRecord parses the Collections field of a bucket's stored document. If the text is invalid,
// it returns an error, but also a usable record: that of a new bucket. If the caller carries on
// with this record, the next merge fills it with the collections that the servers have.
func ParseRecord(text []byte) (Record, error) {
	empty := Record{Manifest: Default(0)}
	if len(text) == 0 {
		return empty, nil
	}
	var from recordJSON
	if err := json.Unmarshal(text, &from); err != nil {
		return empty, fmt.Errorf("collections manifest: %w", err)
	}
	m, err := from.parse()
	if err != nil {
		return empty, err
	}
	s := from.Sharing
	if s == nil { // an old record is only the manifest
		s = &sharingJSON{Agreed: m.UID}
	}
	r := Record{
		Manifest: m, agreed: s.Agreed, seen: s.Seen, changed: map[Key]change{}, direct: s.Direct,
		Conflict: s.Conflict, unshared: s.Unshared, Refusals: s.Refusals,
	}
	for _, c := range s.Changed {
		r.changed[c.Key] = change{uid: c.UID, created: *cmp.Or(c.Created, &c.UID), isDirect: c.Direct}
	}
	return r, nil
}

// stored returns the text for the store. It is nil until there is something to record.
func (r Record) stored() []byte {
	if r.UID == 0 && r.Conflict == nil {
		return nil
	}
	s := &sharingJSON{Agreed: r.agreed, Seen: r.seen, Direct: r.direct, Conflict: r.Conflict, Unshared: r.unshared, Refusals: r.Refusals}
	for _, k := range slices.SortedFunc(maps.Keys(r.changed), compareKeys) {
		c := r.changed[k]
		stored := changeJSON{Key: k, UID: c.uid, Direct: c.isDirect}
		if c.created != c.uid {
			stored.Created = &c.created
		}
		s.Changed = append(s.Changed, stored)
	}
	return marshal(recordJSON{r.format(0), s})
}
