package kvnode

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// currentManifest is the manifest that clients get.
func (b *bucket) currentManifest() *manifest {
	if m := b.manifest.Load(); m != nil {
		return m
	}
	return firstManifest
}

// changeManifest stores a new manifest and applies it to the active copies of all vbuckets.
// Replicas learn of the change through events from their actives. If the manifest is refused, the
// second result may explain the reason.
func (b *bucket) changeManifest(text []byte) (status mcbp.Status, why string) {
	next, status := parseManifest(text)
	if status != mcbp.StatusSuccess {
		return status, ""
	}
	b.admin.Lock()
	defer b.admin.Unlock()
	old := b.currentManifest()
	if why = old.checkSuccessor(next, b.node.opts.Version == Version72); why != "" {
		return mcbp.StatusManifestAhead, why
	}
	if next.uid == old.uid {
		return mcbp.StatusSuccess, ""
	}
	if b.flusher != nil {
		if err := b.flusher.file.SetManifest(next.text); err != nil {
			b.node.log.Error("manifest_not_stored", "bucket", b.name, "err", err)
			return mcbp.StatusTemporaryFailure, ""
		}
	}
	b.manifest.Store(next)
	for v := range b.copies() {
		v.mu.Lock()
		if v.state == mcbp.VBucketActive && !v.deleted {
			v.followManifest()
			v.progress()
		}
		v.mu.Unlock()
	}
	b.node.log.Info("collections_changed", "bucket", b.name, "uid", next.uid)
	return mcbp.StatusSuccess, ""
}

// Manifest returns the scopes and collections of a bucket, as JSON. ok is false if there is no such
// bucket, or if it is still warming up.
func (n *Node) Manifest(bucket string) (manifest []byte, ok bool) {
	b := n.bucket(bucket)
	if b == nil || b.isWarmingUp() {
		return nil, false
	}
	return slices.Clone(b.currentManifest().text), true
}

// SetManifest changes the scopes and collections of a bucket, as if a cluster manager had sent the
// manifest. The error is a [mcbp.Status], such as [mcbp.StatusManifestAhead] if the bucket already
// has a newer manifest.
func (n *Node) SetManifest(bucket string, manifest []byte) error {
	b := n.bucket(bucket)
	status, why := mcbp.StatusNoBucket, ""
	switch {
	case b == nil:
	case b.isWarmingUp():
		status = mcbp.StatusTemporaryFailure
	default:
		status, why = b.changeManifest(slices.Clone(manifest))
	}
	switch {
	case status == mcbp.StatusSuccess:
		return nil
	case why != "":
		return fmt.Errorf("kvnode: manifest of bucket %q: %w: %s", bucket, status, why)
	}
	return fmt.Errorf("kvnode: manifest of bucket %q: %w", bucket, status)
}

// setManifest answers SET_COLLECTIONS_MANIFEST.
func (c *conn) setManifest(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if f.VBucket() != 0 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	status, why := b.changeManifest(f.Value())
	return c.withReason(c.answer(f, status), why)
}

// collectionsManifest answers GET_COLLECTIONS_MANIFEST.
func (c *conn) collectionsManifest(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if f.VBucket() != 0 {
		return c.answer(f, mcbp.StatusInvalid)
	}
	return c.withJSON(mcbp.Response(f, mcbp.StatusSuccess), b.currentManifest().text)
}

// collectionID answers GET_COLLECTION_ID and GET_SCOPE_ID: it returns the manifest's uid and the id
// of a "scope.collection" or a scope. Clients send the name as key or as value. An empty name means
// the default.
func (c *conn) collectionID(b *bucket, f mcbp.Frame) *mcbp.Packet {
	path := string(f.Key()) + string(f.Value())
	names := strings.Split(path, ".")
	wanted := 2
	if f.Opcode() == mcbp.OpGetScopeID {
		wanted = min(len(names), 2)
	}
	if (f.KeyLen() != 0 && len(f.Value()) != 0) || f.VBucket() != 0 || len(names) != wanted {
		return c.answer(f, mcbp.StatusInvalid)
	}
	m := b.currentManifest()
	s, status := m.scopeNamed(names[0])
	id := uint32(0)
	if status == mcbp.StatusSuccess {
		id = s.id
		if f.Opcode() == mcbp.OpGetCollectionID {
			var found *collection
			if found, status = s.collectionNamed(names[1]); found != nil {
				id = found.id
			}
		}
	}
	if status != mcbp.StatusSuccess {
		return c.answer(f, status)
	}
	p := mcbp.Response(f, mcbp.StatusSuccess)
	p.Extras = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, m.uid), id)
	return p
}

// unknownContext returns the body of an error answer about an unknown scope or collection. It lets
// a client determine whether its own manifest or the node's is out of date.
func (b *bucket) unknownContext() []byte {
	type why struct {
		Context string `json:"context"`
	}
	text, _ := json.Marshal(struct { //nolint:errchkjson // it has only text
		Error why    `json:"error"`
		UID   string `json:"manifest_uid"`
	}{why{"Unknown scope or collection in operation"}, strconv.FormatUint(b.currentManifest().uid, 16)})
	return text
}

// newestIn is the seqno of the newest version in a collection; 0 if there is none. The
// caller holds mu.
func (v *vbucket) newestIn(collection uint32) uint64 {
	for _, e := range v.items.newestFirst() {
		if e.kind() == document && collectionOf(string(e.key())) == collection {
			return e.seqno()
		}
	}
	return 0
}

// manifest lists the scopes and collections of a bucket, as its cluster manager has set them. It
// never changes.
type manifest struct {
	uid    uint64
	scopes []scope
	// text is the JSON that is sent to clients, with scopes and collections sorted by id.
	text []byte
	// open holds the same scopes and collections, in the form in which a vbucket tracks them.
	open *collectionSet
}

type scope struct {
	id          uint32
	name        string
	collections []collection
}

type collection struct {
	id      uint32
	name    string
	ttl     maxTTL
	history bool
	metered bool
}

// maxTTL is a collection's limit on the lifetime of its documents. There are three cases:
//
//   - set is false: the bucket's limit applies.
//   - set is true and seconds is 0: there is no limit, even if the bucket has one.
//   - Otherwise, the limit is the given number of seconds.
type maxTTL struct {
	set     bool
	seconds uint32
}

const (
	defaultScope = 0
	defaultName  = "_default"
	// firstFreeID is the smallest id that a manager may choose for a scope or collection.
	firstFreeID = 8
	// maxNameLen is the length of the longest name of a scope or collection, in bytes.
	maxNameLen = 251
)

// firstManifest is the manifest of a new bucket.
var firstManifest = func() *manifest {
	m := &manifest{scopes: []scope{{name: defaultName, collections: []collection{{name: defaultName}}}}}
	m.complete()
	return m
}()

// These types mirror the JSON form of a collections manifest. The UIDs are hexadecimal strings.
type (
	manifestJSON struct {
		Scopes []scopeJSON `json:"scopes"`
		UID    string      `json:"uid"`
	}
	scopeJSON struct {
		Collections []collectionJSON `json:"collections"`
		Name        string           `json:"name"`
		UID         string           `json:"uid"`
	}
	collectionJSON struct {
		FlushUID string  `json:"flush_uid,omitempty"`
		History  bool    `json:"history,omitempty"`
		MaxTTL   *uint32 `json:"maxTTL,omitempty"`
		Metered  bool    `json:"metered,omitempty"`
		Name     string  `json:"name"`
		UID      string  `json:"uid"`
	}
)

// parseManifest parses a manifest from a cluster manager. The error status is "not supported" for a
// manifest that empties a collection without dropping it, and "invalid" for any other manifest that
// real engines reject.
func parseManifest(text []byte) (*manifest, mcbp.Status) {
	var from manifestJSON
	if json.Unmarshal(text, &from) != nil || len(from.Scopes) == 0 {
		return nil, mcbp.StatusInvalid
	}
	uid, err := strconv.ParseUint(from.UID, 16, 64)
	if err != nil {
		return nil, mcbp.StatusInvalid
	}
	m := &manifest{uid: uid}
	names := map[string]bool{}
	ids := map[uint32]bool{}
	collections := map[uint32]bool{}
	for _, s := range from.Scopes {
		id, ok := parseID(s.UID, s.Name)
		if !ok || ids[id] || names[s.Name] || s.Collections == nil {
			return nil, mcbp.StatusInvalid
		}
		ids[id], names[s.Name] = true, true
		added := scope{id: id, name: s.Name}
		inScope := map[string]bool{}
		for _, c := range s.Collections {
			if c.FlushUID != "" {
				return nil, mcbp.StatusNotSupported
			}
			parsed, ok := c.parse(id, s.Name)
			if !ok || collections[parsed.id] || inScope[parsed.name] {
				return nil, mcbp.StatusInvalid
			}
			collections[parsed.id], inScope[parsed.name] = true, true
			added.collections = append(added.collections, parsed)
		}
		m.scopes = append(m.scopes, added)
	}
	m.complete()
	if !ids[defaultScope] || (uid == 0 && !bytes.Equal(m.text, firstManifest.text)) {
		return nil, mcbp.StatusInvalid
	}
	return m, mcbp.StatusSuccess
}

// parseID parses text as the id of a scope or collection, and checks that name is valid
// for that id.
func parseID(text, name string) (id uint32, ok bool) {
	parsed, err := strconv.ParseUint(text, 16, 32)
	id = uint32(parsed)
	return id, err == nil && validName(name) && (id >= firstFreeID || (id == 0 && name == defaultName))
}

func (c collectionJSON) parse(scope uint32, scopeName string) (collection, bool) {
	id, ok := parseID(c.UID, c.Name)
	parsed := collection{id: id, name: c.Name, history: c.History, metered: c.Metered}
	if c.MaxTTL != nil {
		parsed.ttl = maxTTL{true, *c.MaxTTL}
	}
	system := scope != defaultScope && scopeName[:1] == "_"
	return parsed, ok && parsed.ttl.seconds <= math.MaxInt32 && (id != defaultCollection || scope == defaultScope) &&
		(!system || c.Name[0] == '_')
}

// validName reports whether a scope or collection may have this name.
func validName(name string) bool {
	const characters = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_-%$"
	return name != "" && len(name) <= maxNameLen && name[0] != '$' && strings.Trim(name, characters) == ""
}

// complete sorts the manifest and computes its derived fields.
func (m *manifest) complete() {
	slices.SortFunc(m.scopes, func(a, b scope) int { return cmp.Compare(a.id, b.id) })
	out := manifestJSON{UID: strconv.FormatUint(m.uid, 16)}
	m.open = &collectionSet{uid: m.uid}
	for _, s := range m.scopes {
		slices.SortFunc(s.collections, func(a, b collection) int { return cmp.Compare(a.id, b.id) })
		m.open.scopes = append(m.open.scopes, s.id)
		to := scopeJSON{Name: s.name, UID: strconv.FormatUint(uint64(s.id), 16), Collections: []collectionJSON{}}
		for _, c := range s.collections {
			m.open.collections = append(m.open.collections, openCollection{id: c.id, scope: s.id, ttl: c.ttl})
			entry := collectionJSON{History: c.history, Metered: c.metered, Name: c.name, UID: strconv.FormatUint(uint64(c.id), 16)}
			if c.ttl.set {
				entry.MaxTTL = &c.ttl.seconds
			}
			to.Collections = append(to.Collections, entry)
		}
		out.Scopes = append(out.Scopes, to)
	}
	slices.SortFunc(m.open.collections, func(a, b openCollection) int { return cmp.Compare(a.id, b.id) })
	m.text, _ = json.Marshal(out) //nolint:errchkjson // it has only text and numbers
}

// checkSuccessor returns why next must not replace the manifest, or "" if it may. next must be
// newer, or identical. An id must keep its name and scope, because vbuckets identify scopes and
// collections by id. fixedTTL means that a collection's maximum TTL can't change either, as in
// engine 7.2.
func (m *manifest) checkSuccessor(next *manifest, fixedTTL bool) (why string) {
	switch {
	case next.uid < m.uid:
		return fmt.Sprintf("uid %x is older than the present one, %x", next.uid, m.uid)
	case next.uid == m.uid && !bytes.Equal(m.text, next.text):
		return fmt.Sprintf("another manifest has the uid %x already", m.uid)
	}
	type place struct {
		scope uint32
		name  string
		ttl   maxTTL
	}
	placeOf := func(s scope, c collection) place {
		if !fixedTTL {
			c.ttl = maxTTL{}
		}
		return place{s.id, c.name, c.ttl}
	}
	scopes, collections := map[uint32]string{}, map[uint32]place{}
	for _, s := range m.scopes {
		scopes[s.id] = s.name
		for _, c := range s.collections {
			collections[c.id] = placeOf(s, c)
		}
	}
	for _, s := range next.scopes {
		if name, known := scopes[s.id]; known && name != s.name {
			return fmt.Sprintf("scope %x is %q already, not %q", s.id, name, s.name)
		}
		for _, c := range s.collections {
			if old, known := collections[c.id]; known && old != placeOf(s, c) {
				return fmt.Sprintf("collection %x is %q in scope %x already, and its name, scope or expiry cannot change",
					c.id, old.name, old.scope)
			}
		}
	}
	return ""
}

// scopeNamed finds a scope. An empty name means the default one.
func (m *manifest) scopeNamed(name string) (*scope, mcbp.Status) {
	if name = cmp.Or(name, defaultName); !validName(name) {
		return nil, mcbp.StatusInvalid
	}
	at := slices.IndexFunc(m.scopes, func(s scope) bool { return s.name == name })
	if at < 0 {
		return nil, mcbp.StatusUnknownScope
	}
	return &m.scopes[at], mcbp.StatusSuccess
}

// collectionNamed finds a collection of the scope. An empty name means the default one.
func (s *scope) collectionNamed(name string) (*collection, mcbp.Status) {
	if name = cmp.Or(name, defaultName); !validName(name) {
		return nil, mcbp.StatusInvalid
	}
	at := slices.IndexFunc(s.collections, func(c collection) bool { return c.name == name })
	if at < 0 {
		return nil, mcbp.StatusUnknownCollection
	}
	return &s.collections[at], mcbp.StatusSuccess
}

// collectionSet holds the scopes and collections that currently exist in one copy of a vbucket. It
// is immutable, so copies can share it.
//
// Each copy has its own set because it may lag behind the bucket's manifest. A new manifest is
// applied as a series of events, which are replicated in order with the documents. That way a
// replica always has the collections that its documents need.
type collectionSet struct {
	// uid is the uid of the manifest that the set follows.
	uid uint64
	// scopes and collections are sorted by id.
	scopes      []uint32
	collections []openCollection
}

type openCollection struct {
	id, scope uint32
	ttl       maxTTL
}

// collectionEvent is a change of a copy's scopes or collections. Events of scopes have no
// collection, and drop events have no name.
type collectionEvent struct {
	kind              mcbp.EventID
	manifest          uint64
	scope, collection uint32
	name              string
	ttl               maxTTL
}

func (s *collectionSet) find(id uint32) (at int, found bool) {
	return slices.BinarySearchFunc(s.collections, id, func(c openCollection, id uint32) int { return cmp.Compare(c.id, id) })
}

func (s *collectionSet) has(id uint32) bool {
	_, found := s.find(id)
	return found
}

func (s *collectionSet) hasScope(id uint32) bool {
	_, found := slices.BinarySearch(s.scopes, id)
	return found
}

// changes returns the events that bring s in line with m, in the order in which replicas need them:
// a collection is dropped before its scope and created after it. Only the last event carries m's
// uid, because a copy that has received only some of the events does not match m yet.
func (s *collectionSet) changes(m *manifest) (events []collectionEvent) {
	for _, c := range s.collections {
		if !m.open.has(c.id) {
			events = append(events, collectionEvent{kind: mcbp.EventCollectionEnd, scope: c.scope, collection: c.id})
		}
	}
	for _, next := range m.scopes {
		if !s.hasScope(next.id) {
			events = append(events, collectionEvent{kind: mcbp.EventScopeCreate, scope: next.id, name: next.name})
		}
	}
	var modified []collectionEvent
	for _, next := range m.scopes {
		for _, c := range next.collections {
			e := collectionEvent{kind: mcbp.EventCollectionBegin, scope: next.id, collection: c.id, name: c.name, ttl: c.ttl}
			at, known := s.find(c.id)
			switch {
			case !known:
				events = append(events, e)
			case s.collections[at].ttl != c.ttl:
				e.kind = mcbp.EventCollectionModify
				modified = append(modified, e)
			}
		}
	}
	events = append(events, modified...)
	for _, id := range s.scopes {
		if !m.open.hasScope(id) {
			events = append(events, collectionEvent{kind: mcbp.EventScopeDrop, scope: id})
		}
	}
	for i := range events {
		events[i].manifest = s.uid
	}
	if len(events) > 0 {
		events[len(events)-1].manifest = m.uid
	}
	return events
}

// with returns the set that results from applying events to s. It tolerates an event that drops a
// scope or collection that is not in s, because a copy that was offline may have missed its
// creation.
func (s *collectionSet) with(events ...collectionEvent) *collectionSet {
	next := &collectionSet{uid: s.uid, scopes: slices.Clone(s.scopes), collections: slices.Clone(s.collections)}
	for _, e := range events {
		next.uid = e.manifest
		scopeAt, scopeKnown := slices.BinarySearch(next.scopes, e.scope)
		at, known := next.find(e.collection)
		c := openCollection{id: e.collection, scope: e.scope, ttl: e.ttl}
		switch {
		case e.kind == mcbp.EventScopeCreate && !scopeKnown:
			next.scopes = slices.Insert(next.scopes, scopeAt, e.scope)
		case e.kind == mcbp.EventScopeDrop && scopeKnown:
			next.scopes = slices.Delete(next.scopes, scopeAt, scopeAt+1)
		case e.kind == mcbp.EventCollectionBegin && !known:
			next.collections = slices.Insert(next.collections, at, c)
		case e.kind == mcbp.EventCollectionEnd && known:
			next.collections = slices.Delete(next.collections, at, at+1)
		case (e.kind == mcbp.EventCollectionModify || e.kind == mcbp.EventCollectionBegin) && known:
			next.collections[at] = c
		}
	}
	return next
}

// limit applies the maximum TTL to a requested expiry, in Unix seconds.
func (t maxTTL) limit(expiry uint32, now time.Time) uint32 {
	if t.seconds == 0 {
		return expiry
	}
	latest := uint32(now.Unix()) + t.seconds
	if expiry == 0 || expiry > latest {
		return latest
	}
	return expiry
}

// Collection events are stored among a vbucket's documents and share their seqno sequence, under
// keys that no client can use. An event's value is the FlatBuffers table that engines store and
// stream.

// eventPrefix is the first byte of the key under which a collection event is stored. It is a
// reserved collection id, so no document's key starts with it.
const eventPrefix = 1

// isEvent reports whether a key is that of an event.
func isEvent(key string) bool { return key != "" && key[0] == eventPrefix }

// A collection event is stored under a key made of eventPrefix, one of these bytes, and the id of
// the scope or collection. Creating and dropping use the same byte, so a drop event overwrites the
// create event. A change of settings has its own byte, and leaves the create event in place.
const (
	scopeEvent      = 's'
	collectionBegun = 'c'
	settingsEvent   = 'm'
)

func (e *collectionEvent) key() string {
	kind, id := byte(collectionBegun), e.collection
	switch e.kind {
	case mcbp.EventScopeCreate, mcbp.EventScopeDrop:
		kind, id = scopeEvent, e.scope
	case mcbp.EventCollectionModify:
		kind = settingsEvent
	}
	return string(mcbp.AppendCollectionID([]byte{eventPrefix, kind}, id))
}

func (e *collectionEvent) drops() bool {
	return e.kind == mcbp.EventScopeDrop || e.kind == mcbp.EventCollectionEnd
}

// item returns the event in the form in which a vbucket stores it, without a seqno.
func (e *collectionEvent) item() *item {
	return &item{key: e.key(), deleted: e.drops(), value: e.flat()}
}

// eventOf decodes the event in an item. That can't fail, because the item is our own or was checked
// when it arrived.
func eventOf(it *item) collectionEvent {
	kind := mcbp.EventCollectionBegin
	switch {
	case it.key[1] == scopeEvent && it.deleted:
		kind = mcbp.EventScopeDrop
	case it.key[1] == scopeEvent:
		kind = mcbp.EventScopeCreate
	case it.key[1] == settingsEvent:
		kind = mcbp.EventCollectionModify
	case it.deleted:
		kind = mcbp.EventCollectionEnd
	}
	e, _ := parseFlat(kind, it.value)
	return e
}

// receivedEvent decodes the event in a message.
func receivedEvent(m mcbp.SystemEvent) (e collectionEvent, ok bool) {
	packed, isPacked := m.Packed()
	if isPacked {
		e = collectionEvent{kind: m.Event, manifest: packed.Manifest, scope: packed.Scope, collection: packed.Collection}
		e.ttl = maxTTL{m.Version == mcbp.EventPackedV1, packed.MaxTTL}
	} else if e, ok = parseFlat(m.Event, m.Value); !ok {
		return e, false
	}
	e.name = string(m.Key)
	return e, true
}

// message returns the event as a message for a consumer. flat means that the consumer understands
// FlatBuffers.
func (e *collectionEvent) message(flat bool) mcbp.SystemEvent {
	m := mcbp.SystemEvent{Event: e.kind, Key: []byte(e.name), Version: mcbp.EventPackedV0}
	if flat {
		m.Version, m.Value = mcbp.EventFlatBuffers, e.flat()
		return m
	}
	if e.kind == mcbp.EventCollectionBegin && e.ttl.set {
		m.Version = mcbp.EventPackedV1
	}
	packed := mcbp.PackedEvent{Manifest: e.manifest, Scope: e.scope, Collection: e.collection, MaxTTL: e.ttl.seconds}
	m.Value = packed.AppendPacked(nil, e.kind, m.Version)
	return m
}

// These constants give the layout of the FlatBuffers that we write for collection events. flatList
// and flatTable are the offsets of the vtable and of the table in the buffer. The others are the
// offsets of fields within the table, and flatEnd is its size. All kinds of event share this
// layout; only the vtable, which lists the fields that are present, differs.
const (
	flatList   = 4
	flatTable  = 20
	flatUID    = 4
	flatScope  = 12
	flatID     = 16
	flatTTL    = 20
	flatName   = 24
	flatTTLSet = 28
	flatEnd    = 32
)

// flatFields returns the vtable entries for a kind of event: the offset of each of its fields
// within the table, ordered by FlatBuffers field number.
func flatFields(kind mcbp.EventID) []uint16 {
	switch kind {
	case mcbp.EventScopeCreate:
		return []uint16{flatUID, flatScope, flatName}
	case mcbp.EventScopeDrop:
		return []uint16{flatUID, flatScope}
	case mcbp.EventCollectionEnd:
		return []uint16{flatUID, flatScope, flatID}
	default:
		return []uint16{flatUID, flatScope, flatID, flatTTLSet, flatTTL, flatName}
	}
}

// flat encodes the event as a FlatBuffers table.
func (e *collectionEvent) flat() []byte {
	b := make([]byte, flatTable+flatEnd, flatTable+flatEnd+4+len(e.name)+1)
	order := binary.LittleEndian
	order.PutUint32(b, flatTable)
	fields := flatFields(e.kind)
	order.PutUint16(b[flatList:], uint16(4+2*len(fields)))
	order.PutUint16(b[flatList+2:], flatEnd)
	for i, at := range fields {
		order.PutUint16(b[flatList+4+2*i:], at)
	}
	t := b[flatTable:]
	order.PutUint32(t, flatTable-flatList)
	order.PutUint64(t[flatUID:], e.manifest)
	order.PutUint32(t[flatScope:], e.scope)
	order.PutUint32(t[flatID:], e.collection)
	order.PutUint32(t[flatTTL:], e.ttl.seconds)
	order.PutUint32(t[flatName:], flatEnd-flatName)
	if e.ttl.set {
		t[flatTTLSet] = 1
	}
	b = order.AppendUint32(b, uint32(len(e.name)))
	return append(append(b, e.name...), 0)
}

// parseFlat decodes a FlatBuffers table. The table's fields may be at any offsets, and may include
// unknown ones.
func parseFlat(kind mcbp.EventID, b []byte) (e collectionEvent, ok bool) {
	r := flatReader{b: b, ok: true}
	r.table = r.word(0)
	r.list = r.table - int64(int32(r.word(r.table)))
	e.kind = kind
	for i, at := range flatFields(kind) {
		field := r.field(i)
		if field == 0 {
			continue // it has its default value, 0
		}
		switch at {
		case flatUID:
			e.manifest = uint64(r.word(field)) | uint64(r.word(field+4))<<32
		case flatScope:
			e.scope = uint32(r.word(field))
		case flatID:
			e.collection = uint32(r.word(field))
		case flatTTL:
			e.ttl.seconds = uint32(r.word(field))
		case flatTTLSet:
			e.ttl.set = r.bytes(field, 1)[0] != 0
		case flatName:
			text := field + r.word(field)
			e.name = string(r.bytes(text+4, r.word(text)))
		}
	}
	return e, r.ok
}

// flatReader reads a FlatBuffers table. ok becomes false if any read is out of bounds.
type flatReader struct {
	b           []byte
	table, list int64
	ok          bool
}

var noBytes [8]byte

func (r *flatReader) bytes(at, n int64) []byte {
	if at < 0 || n < 0 || at+n > int64(len(r.b)) {
		r.ok = false
		return noBytes[:min(max(n, 0), 8)]
	}
	return r.b[at : at+n]
}

func (r *flatReader) word(at int64) int64 { return int64(binary.LittleEndian.Uint32(r.bytes(at, 4))) }

// field looks up a field number in the table's vtable. It returns the field's offset in the buffer,
// or 0 if the field is absent.
func (r *flatReader) field(number int) int64 {
	entry := int64(4 + 2*number)
	if entry+2 > int64(binary.LittleEndian.Uint16(r.bytes(r.list, 2))) {
		return 0
	}
	at := int64(binary.LittleEndian.Uint16(r.bytes(r.list+entry, 2)))
	if at == 0 {
		return 0
	}
	return r.table + at
}

// open returns the scopes and collections that currently exist in this copy of the vbucket. It is
// safe to call without mu, but the result may then become outdated at any time.
func (v *vbucket) open() *collectionSet {
	if s := v.collections.Load(); s != nil {
		return s
	}
	return firstManifest.open
}

// followManifest updates an active copy's collections to match the bucket's manifest. A copy that
// has just become active may reflect a newer manifest than this node's, and is then left unchanged.
// The caller holds mu.
func (v *vbucket) followManifest() {
	m := v.bucket.manifest.Load()
	if m == nil || m.uid <= v.open().uid {
		return
	}
	for _, e := range v.open().changes(m) {
		v.record(e, v.high+1)
		if v.bucket.node.opts.Version == Version72 && e.kind != mcbp.EventScopeCreate { // as engines before 8.0 do
			v.checkpoint.beginAt(v.high)
		}
	}
	v.collections.Store(m.open)
}

// record stores e and, if e drops a collection, removes that collection's documents. The caller
// holds mu, and must update the copy's collections.
func (v *vbucket) record(e collectionEvent, seqno uint64) {
	// A create event for a collection that already exists implies a drop, so the old documents must
	// go then too. A replica that was offline may see a collection created again without seeing the
	// drop in between.
	if e.kind == mcbp.EventCollectionEnd || (e.kind == mcbp.EventCollectionBegin && v.open().has(e.collection)) {
		v.purge(e.collection)
	}
	it := e.item()
	it.seqno, it.rev = seqno, 2 // the event may replace an earlier one, which a rollback cannot restore
	v.put(it)
}

// purge removes all items in a collection. Clients that are waiting for a durable write in that
// collection are answered that the outcome is unknown. The caller holds mu.
func (v *vbucket) purge(collection uint32) {
	prefix := string(mcbp.AppendCollectionID(nil, collection))
	settings := (&collectionEvent{kind: mcbp.EventCollectionModify, collection: collection}).key()
	dropped := func(e entry) bool {
		key := string(e.key())
		return strings.HasPrefix(key, prefix) || key == settings
	}
	for _, e := range v.items.since(nil, 0) {
		if e.kind() == document || !dropped(e) {
			continue
		}
		it := e.item()
		v.endPrepare(it)
		if v.writers[it.seqno] != nil {
			v.release(it.seqno, mcbp.StatusSyncWriteAmbiguous)
		}
	}
	v.items.keep(func(e entry) bool { return !dropped(e) })
	v.count()
	if v.bucket.flusher != nil {
		v.disk.recordCollectionDrop(collection, settings)
	}
}

// eventsIn decodes those items that hold collection events, which are changes of scopes and
// collections. It skips all other items.
func eventsIn(items []*item) (events []collectionEvent) {
	for _, it := range items {
		if isEvent(it.key) {
			events = append(events, eventOf(it))
		}
	}
	return events
}

// handleSystemEvent applies a producer's change of collections.
func (c *consumer) handleSystemEvent(s *passiveStream, m mcbp.SystemEvent) mcbp.Status {
	e, ok := receivedEvent(m)
	if !ok || !c.collections {
		return mcbp.StatusInvalid
	}
	v := s.vb
	v.mu.Lock()
	defer v.mu.Unlock()
	if status := s.admits(m.BySeqno); status != mcbp.StatusSuccess {
		return status
	}
	v.record(e, m.BySeqno)
	v.collections.Store(v.open().with(e))
	v.progress()
	return mcbp.StatusSuccess
}

// Inside the node, a document's key starts with the id of its collection, encoded as on the wire.
// This lets a vbucket keep all its documents in one map and one history, while equal keys in
// different collections remain different documents. Peers that do not support collections see only
// the default collection, and its keys without the id.

const (
	// maxKeyLen is the maximum length of a key in the default collection, which predates the
	// others, and maxCollectionKeyLen the maximum in other collections. Both are in bytes, without
	// the collection id.
	maxKeyLen           = 250
	maxCollectionKeyLen = 246
	// maxDocumentKey is the length of the longest key with its collection id.
	maxDocumentKey = 1 + maxKeyLen
)

// defaultCollection is the id of the collection that every bucket starts with. It is also that id's
// encoding in keys.
const (
	defaultCollection       = 0
	defaultCollectionPrefix = "\x00"
)

// parseKey returns the document's key for a key from the wire, and the id of its collection. With
// collections negotiated, the key must start with an id; without, it belongs to the default
// collection.
func parseKey(key []byte, collections bool) (parsed string, id uint32, status mcbp.Status) {
	limit := maxKeyLen
	rest := key
	if collections {
		var err error
		if id, rest, err = mcbp.SplitCollection(key); err != nil {
			return "", 0, mcbp.StatusInvalid
		}
		if id != defaultCollection {
			limit = maxCollectionKeyLen
			if id < firstFreeID {
				return "", 0, mcbp.StatusInvalid
			}
		}
	}
	switch {
	case len(rest) == 0 || len(rest) > limit:
		return "", 0, mcbp.StatusInvalid
	case collections:
		return string(key), id, mcbp.StatusSuccess
	}
	return defaultCollectionPrefix + string(key), id, mcbp.StatusSuccess
}

// collectionOf is the id of a document's collection.
func collectionOf(key string) (id uint32) {
	for i := range len(key) {
		id |= uint32(key[i]&0x7f) << (7 * i)
		if key[i] < 0x80 {
			break
		}
	}
	return id
}

// inDefaultCollection reports whether a document's key belongs to the default collection.
func inDefaultCollection(key string) bool { return key[0] == defaultCollection }

// plainKey strips the default collection's id from key, which gives the form that is stored and
// that peers without collection support see. Keys of other collections keep their id.
func plainKey(key string) string {
	if inDefaultCollection(key) {
		return key[1:]
	}
	return key
}
