package collections

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Record is what the store has about a bucket's collections: the manifest, and enough of its past
// to tell a server that is behind from one that was changed directly.
type Record struct {
	Manifest
	// agreed is a uid that all servers have had. seen has, for the servers that are known to have
	// taken one of our manifests, the uid of the latest. See [Record.baseline].
	agreed uint64
	seen   map[string]uint64
	// changed has the uid at which an entry was last created, edited or dropped, until all servers
	// have had that uid.
	changed map[Key]uint64

	// Conflict is the first of the conflicts that an operator has to resolve, or nil.
	Conflict *Conflict
	// unshared has the entries that a conflict keeps out of the manifest or off some servers. A
	// server that falls silent thus can't take them with it. It also has their predecessors.
	unshared []Version
	// Refusals has the reasons of the servers that refuse the manifest.
	Refusals map[string]string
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
	maps.DeleteFunc(r.changed, func(_ Key, uid uint64) bool { return uid <= agreed })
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
		Conflict *Conflict         `json:"conflict,omitempty"`
		Unshared []Version         `json:"unshared,omitempty"`
		Refusals map[string]string `json:"refusals,omitempty"`
	}
	changeJSON struct {
		Key

		UID uint64 `json:"uid"`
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
		Manifest: m, agreed: s.Agreed, seen: s.Seen, changed: map[Key]uint64{},
		Conflict: s.Conflict, unshared: s.Unshared, Refusals: s.Refusals,
	}
	for _, c := range s.Changed {
		r.changed[c.Key] = c.UID
	}
	return r, nil
}

// stored returns the text for the store. It is nil until there is something to record.
func (r Record) stored() []byte {
	if r.UID == 0 && r.Conflict == nil {
		return nil
	}
	s := &sharingJSON{Agreed: r.agreed, Seen: r.seen, Conflict: r.Conflict, Unshared: r.unshared, Refusals: r.Refusals}
	for _, k := range slices.SortedFunc(maps.Keys(r.changed), compareKeys) {
		s.Changed = append(s.Changed, changeJSON{k, r.changed[k]})
	}
	return marshal(recordJSON{r.format(0), s})
}
