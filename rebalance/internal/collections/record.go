package collections

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Record is what the store has about a bucket's collections. It consists of the manifest, and of
// enough history to distinguish a server that is behind from a server that was changed directly.
// The manifest's uid never falls.
//
// If the store is restored from an older copy, the servers may have had manifests that the record
// doesn't know. That is harmless:
//
//   - The unknown manifests count as direct writes, so the highest of them replaces the stored
//     manifest.
//   - A server's baseline may be too low. But a baseline is only used as proof of what the server
//     once had, and that stays true.
//   - A recorded conflict is kept, because the servers can't show it again once one of an ID's two
//     names has been dropped. If the conflict has been resolved since, the operator has to repeat a
//     deletion.
//
// See [AfterRestore] for the other fields.
type Record struct {
	Manifest
	// agreed is the uid of a stored manifest that all servers have reached. It is the baseline of
	// any server that is missing from the field seen. History up to this uid is no longer needed,
	// and [Record.confirmed] removes it.
	//
	// Invariant: agreed is at most the manifest's uid, and at most every uid in seen.
	agreed uint64
	// seen has, for each server, the uid of the latest stored manifest that the server is known to
	// have taken. A server may have taken a later manifest without our knowing. A server is missing
	// if it isn't known to have taken any. See [Record.baseline].
	seen map[string]uint64
	// changed lists the entries that the store has created, edited or dropped, and whose change
	// some server may still lack. An entry that is listed here but isn't in the manifest has been
	// dropped. If a server still has such an entry, the server is behind, and the entry must not be
	// merged back.
	//
	// Invariant: the uid of each change is above the field agreed, and at most the manifest's uid.
	changed map[Key]change
	// direct covers the uids of the direct writes that the store has merged. A direct writer may
	// write several manifests in a row. So a server that returns with a uid inside this range may
	// have entries that the writer has dropped later. The range is emptied once all servers have
	// reached its end.
	direct uidRange

	// Conflict is the first of the conflicts that an operator has to resolve, or nil. While
	// Conflict is set, the manifest isn't sent to any node, and the only change that is accepted is
	// to drop a scope or a collection.
	Conflict *Conflict
	// unshared lists the entries (scopes and collections) that a conflict prevents from being added
	// to the manifest, or from being sent to some servers. For each entry, it records which servers
	// have that entry. The entry therefore isn't forgotten if all of those servers stop answering.
	// The list also has entries that have been dropped, but are still part of a conflict: dropped
	// scopes, and the entries that [facts.predecessors] returns.
	//
	// Invariant: unshared is empty unless Conflict is set.
	unshared []Version
	// Refusals has, for each server that refuses the manifest, the reason that the server gave. The
	// refusal of a silent server stays until that server answers again. While there is any refusal,
	// no scope or collection can be created.
	Refusals map[string]string
}

// change says when and why the store has changed an entry. The zero value means that the record has
// no change for the entry.
type change struct {
	// uid is the uid of the stored manifest that last created, edited or dropped the entry.
	uid uint64
	// created is the uid of the first stored manifest that had the entry, or 0 if all servers have
	// had the entry. So a server whose baseline is at least this uid has had the entry.
	//
	// Invariant: created is at most the field uid.
	created uint64
	// isDirect means that the change was made directly on the servers, and that the store has only
	// copied it from there. The manager has acknowledged the change to no caller, so a direct write
	// with a higher uid may override it.
	isDirect bool
}

// uidRange has the uids above After, up to and including UpTo. The zero value is empty.
type uidRange struct {
	After uint64 `json:"after"`
	UpTo  uint64 `json:"up_to"`
}

func (r Record) hasChanged(k Key) bool { return r.changed[k].uid > 0 }

// replace gives the record a new manifest, and lists the differences from the old manifest in
// r.changed. The argument requested has the entries that a caller has changed, even if the store
// never had them. All other differences are recorded as direct writes, whose uids are in the
// argument direct.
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

// AfterRestore takes a stored record from a store that has turned out to be an older copy, and
// returns the record to store instead.
//
// The recorded changes may have reached all servers long ago, and have been undone since. So they
// are marked as direct writes, which a server's higher manifest may override. The refusals are
// removed, because the next write finds any that still hold. [Record] says why the other fields can
// stay.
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

// baseline returns the uid of the latest stored manifest that a server is known to have had.
// Suppose that the server now has a higher uid than that, and that one of its entries differs from
// the stored manifest. If the store hasn't changed that entry since the baseline, the difference
// comes from a direct write.
func (r Record) baseline(node string) uint64 {
	if uid, isKnown := r.seen[node]; isKnown {
		return uid
	}
	return r.agreed
}

// IsOn reports whether a server is known to have had the record's manifest, and there is no
// conflict. If so, the manifest may be sent to that server again without reading the server first:
// it can't drop an entry that the manager hasn't seen.
func (r Record) IsOn(server string) bool { return r.Conflict == nil && r.baseline(server) == r.UID }

// NeedsCopy reports whether the full manifest of one of a server's active copies has to be read, in
// addition to the server's own manifest. The argument uid is that copy's uid, or 0 if there is no
// such copy. The copy has to be read in three cases:
//
//   - Its uid is higher than any that we have confirmed on this server.
//   - Its uid is higher than the server's, so the server has forgotten its manifest in a restart.
//   - Not all servers have confirmed our latest uid. The copy may then have been promoted after
//     following a server that had other contents under that uid.
func (r Record) NeedsCopy(server Node, uid uint64) bool {
	return uid > 0 && (uid > r.seen[server.Name] || uid > server.Manifest.UID || r.agreed < r.UID)
}

// confirmed returns the record with new baselines, after the manifest has been sent. The argument
// servers lists all of the bucket's servers. The argument named taken lists the servers that now
// have the record's manifest. History that no server needs any more is removed.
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

// recordJSON is the stored form of a record: the manifest with one more JSON key, "sharing". An
// older manager takes the whole text for a manifest and sends it to the engines, which ignore that
// key. The older manager keeps the key until it changes the manifest itself.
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
		// Created is left out if it equals UID. Release 1.2 wrote neither Created nor Direct.
		Created *uint64 `json:"created,omitempty"`
		Direct  bool    `json:"direct,omitempty"`
	}
)

// ParseRecord parses the field Collections of a bucket's stored document. If the text is
// unreadable, ParseRecord returns the error together with the record of a new bucket. A caller can
// go on with that record, and the servers' collections will then replace it.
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
