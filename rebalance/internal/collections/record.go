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
// If the store is replaced with an older copy, the record is out of date. That is harmless:
//
//   - The servers' newer manifests are treated as if another program had written them, so the one
//     with the highest uid replaces the stored manifest.
//   - The record's list of which manifest each server has received may be outdated. But the list is
//     only used as proof that a server once had a manifest, and that stays true.
//   - A recorded [Conflict] may have been resolved since, in which case the operator has to repeat
//     the drop that resolved it. The conflict is kept anyway, because it can't always be
//     rediscovered: once one of an ID's two names has been dropped, the servers no longer show it.
//
// See [AfterRestore] for the other fields.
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
	// changed lists the recent changes of the stored manifest, by scope or collection. A creation,
	// edit or drop stays listed until all servers are known to have received it.
	//
	// A key that is listed here, but isn't in the manifest, stands for a drop. A server that still
	// has that scope or collection is just behind, so the merge must not bring it back.
	//
	// Invariant: each change has a uid above r.agreed, and no higher than the manifest's.
	changed map[Key]change
	// direct is the range of uids that another program has used for manifests that it sent straight
	// to the engines. The last of these manifests has been merged into the store. A server that
	// turns up with an earlier uid in the range has missed the program's later changes, so it may
	// still have scopes or collections that the program has dropped. The range is cleared once all
	// servers have caught up.
	direct uidRange

	// Conflict is the first of the conflicts that an operator has to resolve, or nil. While
	// Conflict is set, the manifest isn't sent to any node, and the only change that is accepted is
	// to drop a scope or a collection.
	Conflict *Conflict
	// unshared remembers who has what during a [Conflict], when the manifests can't be merged. It
	// lists each scope or collection that only some servers have, or only the store, together with
	// the servers that have it. That keeps it from being forgotten if those servers stop answering.
	//
	// It also lists the dropped scopes and collections that are still involved in a conflict:
	//
	//   - a dropped scope in which other servers have a collection;
	//   - a dropped scope or collection whose ID has been reused: see [facts.predecessors].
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
	// uid is the uid of the stored manifest that last created, edited or dropped the entry.
	uid uint64
	// created is the uid of the first stored manifest that contained the scope or collection. A
	// server that is known to have received that manifest, or a later one, has had it too. The
	// value is 0 if all servers have had it.
	//
	// Invariant: created <= uid.
	created uint64
	// isDirect means that the change wasn't requested through the manager. Another program has made
	// it on the servers, and the store has only copied it. The manager never loses a change that it
	// has acknowledged, but it has promised nothing for this one. So if a server turns up with a
	// higher uid, that server's manifest may override the change.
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
// The keys name the scopes and collections that a caller has asked the manager to change. These are
// recorded even if the store never had them. All other differences are attributed to another
// program, and the range gives the uids of the manifests that this program has sent to the servers.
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

// AfterRestore adjusts a stored record after the store has been replaced with an older copy, and
// returns the new text to store.
//
// The old record may list changes that hadn't reached all servers yet. The manager would normally
// keep applying these. But they may have been completed long ago, and reversed since. So
// AfterRestore relabels them as changes made by another program, which a server's manifest with a
// higher uid may override.
//
// It also forgets which servers were refusing the manifest, because the next write will show which
// of them still do. [Record] explains why the other fields can stay.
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

// baseline returns the uid of the latest stored manifest that a server is known to have received.
//
// It helps to explain why a scope or collection differs between a server and the store. If the
// store has changed it since the baseline, the server may just be behind. If not, and the server's
// uid has risen above its baseline, another program must have changed it on the server.
func (r Record) baseline(node string) uint64 {
	if uid, isKnown := r.seen[node]; isKnown {
		return uid
	}
	return r.agreed
}

// IsOn reports whether the stored manifest can be sent to a server without first reading the
// server's own. That is the case if the server is known to have had this very manifest, and there
// is no [Conflict]. For any other server, the stored manifest might drop collections that the
// manager doesn't know of.
func (r Record) IsOn(server string) bool { return r.Conflict == nil && r.baseline(server) == r.UID }

// NeedsCopy reports whether it is necessary to read the full manifest of one of a server's active
// vbuckets, because it may differ from the engine's manifest. The caller passes the uid of that
// vbucket's manifest, or 0 if the server has no active vbucket. The read is necessary in three
// cases:
//
//   - The vbucket has a higher uid than any that the server is known to have received from the
//     manager.
//   - The vbucket has a higher uid than its engine, which means that the engine has forgotten its
//     manifest in a restart.
//   - Some server isn't known to have the latest stored manifest. That server may have had
//     different contents under the same uid. This vbucket may have replicated those contents before
//     it was promoted.
func (r Record) NeedsCopy(server Node, uid uint64) bool {
	return uid > 0 && (uid > r.seen[server.Name] || uid > server.Manifest.UID || r.agreed < r.UID)
}

// confirmed returns the record to store after its manifest has been sent. It takes all of the
// bucket's servers, followed by those that have accepted the manifest. The new record shows the
// latter as up to date, and no longer lists the changes that every server has received.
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
// extra key "sharing". This keeps older managers working. They treat the whole text as a manifest,
// and send it to the engines, which ignore the extra key. They also preserve the key, until they
// change the manifest themselves.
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
