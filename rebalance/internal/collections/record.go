package collections

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Record is what the store has about a bucket's collections. It consists of the manifest, and of
// enough history to distinguish a server that is behind from a server whose manifest another
// program has changed directly. The manifest's uid never falls.
//
// If the store is restored from an older copy, the servers may have had manifests that the record
// doesn't know. That is harmless:
//
//   - The unknown manifests are treated as if another program had written them, so the one with the
//     highest uid replaces the stored manifest.
//   - The record notes the latest manifest that each server is known to have had, and that note may
//     be outdated. But it is only used as proof of what the server once had, and that stays true.
//   - A recorded [Conflict] is kept. It couldn't be found again from the servers, once one of an
//     ID's two names has been dropped. If the conflict has been resolved since, the operator has to
//     repeat a deletion.
//
// See [AfterRestore] for the other fields.
type Record struct {
	Manifest
	// agreed is the uid of a stored manifest that all servers have reached. A server that is
	// missing from the field seen is assumed to be at this uid. The record needn't list the changes
	// up to this uid any more, so [Record.confirmed] removes them.
	//
	// Invariant: agreed is at most the manifest's uid, and at most every uid in seen.
	agreed uint64
	// seen has, for each server, the uid of the latest stored manifest that the server is known to
	// have taken. A server may have taken a later manifest without our knowing. A server is missing
	// if it isn't known to have taken any. See [Record.baseline].
	seen map[string]uint64
	// changed lists the scopes and collections that were created, edited or dropped in the stored
	// manifest, for as long as some server may have missed that change. An entry that is listed
	// here but isn't in the manifest has been dropped. If a server still has such an entry, the
	// server is behind, and the entry must not be merged back.
	//
	// Invariant: the uid of each change is higher than the uid in the field agreed, and at most the
	// manifest's uid.
	changed map[Key]change
	// direct covers the uids of the manifests that another program has sent straight to the
	// engines, and whose result has been merged into the store. Such a program may write several
	// manifests in a row. So if a server comes back with a uid inside this range, it may still have
	// entries that the program went on to drop. The range is emptied once all servers have reached
	// its end.
	direct uidRange

	// Conflict is the first of the conflicts that an operator has to resolve, or nil. While
	// Conflict is set, the manifest isn't sent to any node, and the only change that is accepted is
	// to drop a scope or a collection.
	Conflict *Conflict
	// unshared lists the scopes and collections that only some servers have, or that only the store
	// has, because a [Conflict] keeps the manifests from being merged. Each is listed with the
	// servers that have it, so that it isn't forgotten if all of those servers stop answering.
	//
	// The list also has two kinds of dropped entry that are still part of a conflict: scopes in
	// which other servers have a collection, and entries whose IDs have been reused (see
	// [facts.predecessors]).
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
	// had the entry. So any server that is known to have reached this uid has had the entry.
	//
	// Invariant: created is at most the field uid.
	created uint64
	// isDirect means that another program has made the change directly on the servers, and that the
	// store has only copied it from there. A change that the manager has acknowledged to a caller
	// must never be lost, but no such promise was made for this one. So it may be overridden if a
	// server turns up with a manifest that has a higher uid.
	isDirect bool
}

// uidRange has the uids above After, up to and including UpTo. The zero value is empty.
type uidRange struct {
	After uint64 `json:"after"`
	UpTo  uint64 `json:"up_to"`
}

func (r Record) hasChanged(k Key) bool { return r.changed[k].uid > 0 }

// replace gives the record the new manifest m, and lists the differences from the old manifest in
// r.changed.
//
// The argument requested has the entries that were changed at a caller's request. They are listed
// even if the store never had them. All other differences are recorded as changes that another
// program has made directly on the servers. The argument direct covers the uids of that program's
// manifests.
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
// The record lists the changes that some servers had yet to receive, and the manager would normally
// insist on them. But they may have reached all servers long ago, and have been undone since. So
// AfterRestore marks them as if another program had made them, which allows a server's manifest
// with a higher uid to override them.
//
// It also removes the servers' refusals, because the next write finds any that still hold. [Record]
// says why the other fields can stay.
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
//
// The baseline reveals changes that other programs have made directly on the server. Suppose that
// the server now has a higher uid than its baseline, and that one of its entries differs from the
// stored manifest. If the store hasn't changed that entry since the baseline, the server isn't just
// behind, so another program must have changed the entry.
func (r Record) baseline(node string) uint64 {
	if uid, isKnown := r.seen[node]; isKnown {
		return uid
	}
	return r.agreed
}

// IsOn reports whether a server is known to have had the record's manifest, and there is no
// [Conflict].
//
// A server is normally read before it is sent a manifest, because the manifest drops any collection
// that the manager doesn't know of. If IsOn returns true, that reading may be skipped, because the
// server has had this very manifest before.
func (r Record) IsOn(server string) bool { return r.Conflict == nil && r.baseline(server) == r.UID }

// NeedsCopy reports whether the full manifest of one of a server's active vbuckets has to be read,
// in addition to the server's own manifest. The argument uid is the uid of that vbucket's manifest,
// or 0 if the server has no active vbucket. The vbucket's manifest is needed in three cases:
//
//   - Its uid is higher than any that we know this server to have received from us.
//   - Its uid is higher than the server's, so the server has forgotten its manifest in a restart.
//   - Not all servers are known to have our latest manifest. One of them may have had other
//     contents under the same uid. If this vbucket was promoted after replicating from that server,
//     it has those contents too.
func (r Record) NeedsCopy(server Node, uid uint64) bool {
	return uid > 0 && (uid > r.seen[server.Name] || uid > server.Manifest.UID || r.agreed < r.UID)
}

// confirmed returns the record to store after its manifest has been sent. The argument servers
// lists all of the bucket's servers, and the argument named taken lists those that now have the
// manifest. The result notes that these servers are up to date. It no longer lists the changes that
// all servers have received.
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
