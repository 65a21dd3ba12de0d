package collections

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Record is what the store has about a bucket's collections: the manifest, and enough of its past
// to tell a server that is behind from one that was changed directly.
//
// After a restore of the store, the servers may have had manifests that the record doesn't know.
// Those count as direct writes, so the highest of them replaces the stored one. A baseline is then
// too low, but it is only used as proof of what a server once had, and that stays true. A conflict
// is kept, because the servers no longer show an ID's other name once it is dropped; if it has been
// resolved since, the operator has to repeat a deletion. See [AfterRestore] for the other fields.
type Record struct {
	Manifest
	// agreed is a uid that all servers have had. seen has, for the servers that are known to have
	// taken one of our manifests, the uid of the latest. See [Record.baseline].
	agreed uint64
	seen   map[string]uint64
	// changed has the entries that the store has created, edited or dropped since agreed.
	changed map[Key]change
	// direct covers the uids of the direct writes that the store has merged since agreed. A server
	// that returns with one of the earlier uids may have entries that a later write has dropped.
	direct uidRange

	// Conflict is the first of the conflicts that an operator has to resolve, or nil.
	Conflict *Conflict
	// unshared has the entries that a conflict keeps out of the manifest or off some servers. A
	// server that falls silent thus can't take them with it. It also has their predecessors.
	unshared []Version
	// Refusals has the reasons of the servers that refuse the manifest.
	Refusals map[string]string
}

// change says when and why the store has changed an entry. The zero value means that it hasn't.
type change struct {
	// uid is that of the manifest with the latest change.
	uid uint64
	// created is the uid of the first stored manifest that had the entry, or 0 if all servers have
	// had the entry. It is never above uid.
	created uint64
	// isDirect means that the store has only followed direct writes, so no caller was promised the
	// change.
	isDirect bool
}

// uidRange has the uids above After, up to and including UpTo. The zero value is empty.
type uidRange struct {
	After uint64 `json:"after"`
	UpTo  uint64 `json:"up_to"`
}

func (r Record) hasChanged(k Key) bool { return r.changed[k].uid > 0 }

// replace gives the record a new manifest. requested are the entries that a caller has changed,
// even if the store never had them. All other differences come from the direct writes in direct.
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

// AfterRestore returns what a stored record still means once the store is known to be an older
// copy. Its changes may long have reached all servers and been undone again, so they are no longer
// defended against a higher manifest. Its refusals are dropped, since the next round finds any that
// still hold. [Record] says why the rest is harmless.
func AfterRestore(text []byte) []byte {
	r, err := ParseRecord(text)
	if err != nil || len(r.changed)+len(r.Refusals) == 0 {
		return text // Settle replaces an unreadable record
	}
	for k, c := range r.changed {
		c.isDirect = true
		r.changed[k] = c
	}
	r.Refusals = nil
	return r.stored()
}

// baseline returns the uid of the latest manifest that a server is known to have had. Whatever it
// has at a higher uid, and we haven't changed since, is from a direct write.
func (r Record) baseline(node string) uint64 {
	if uid, isKnown := r.seen[node]; isKnown {
		return uid
	}
	return r.agreed
}

// IsOn reports whether a server has had this manifest, and has no other version. If so, sending it
// again can't drop anything that the manager hasn't seen.
func (r Record) IsOn(server string) bool { return r.Conflict == nil && r.baseline(server) == r.UID }

// NeedsCopy reports whether one of a server's active copies has to be read, given its uid, which is
// 0 if there is none. That is so if we haven't checked it at that uid, or if the server has
// forgotten its manifest. The copy may also have been promoted from a server that had other
// contents under our latest uid.
func (r Record) NeedsCopy(server Node, uid uint64) bool {
	return uid > 0 && (uid > r.seen[server.Name] || uid > server.Manifest.UID || r.agreed < r.UID)
}

// confirmed returns the record after the servers in taken were found to have its manifest.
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

// recordJSON is the stored form: the manifest with one more key. Engines ignore that key, so an
// older manager can send them the text. It keeps the key until it changes the manifest itself.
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
		// Created is left out if it equals UID. Release 1.2 wrote neither of these fields.
		Created *uint64 `json:"created,omitempty"`
		Direct  bool    `json:"direct,omitempty"`
	}
)

// ParseRecord reads the Collections of a bucket's document. After an error, the record is that of a
// new bucket, so the servers' collections will replace it.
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
	if s == nil { // releases before 1.2 only stored the manifest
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
