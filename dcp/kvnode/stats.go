package kvnode

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
)

// stats is a callback that receives the results of a stat group, one key and value per call.
type stats func(key, value string)

// stats returns a function that sends each entry as a response to the STAT request f.
func (c *conn) stats(f mcbp.Frame) stats {
	return func(key, value string) {
		p := mcbp.Response(f, mcbp.StatusSuccess)
		p.Key, p.Value = []byte(key), []byte(value)
		c.reply(p)
	}
}

func (s stats) add(key, value string) { s(key, value) }

func (s stats) addUint(key string, value uint64) { s.add(key, strconv.FormatUint(value, 10)) }

// statGroup adds the entries of one stat group to s. args are the words after the group's name. If
// it returns any status but success, it must not have added entries, and the status is the whole
// answer.
type statGroup func(b *bucket, s stats, args []string) mcbp.Status

// statGroups maps names to stat groups. Standard tools request the group with the empty name.
var statGroups = map[string]statGroup{
	"":                         statGeneral,
	"vbucket":                  perVBucket(statState),
	"vbucket-durability-state": perVBucket(statDurabilityState),
	"vbucket-details":          perVBucket(statDetails),
	"vbucket-seqno":            statSeqnos,
	"vbucket-digest":           perVBucket(statDigest),
	"checkpoint":               perVBucket(statCheckpoint),
	"failovers":                perVBucket(statFailovers),
	"dcp-vbtakeover":           statTakeover,
	"dcp":                      statDCP,
	"config":                   statConfig,
	"memory":                   statMemory,
	"collections":              statCollections,
	"collections-byid":         statCollectionByID,
	"collections-details":      perVBucket(statCollectionDetails),
	"scopes-details":           perVBucket(statScopeDetails),
	"scopes":                   statScopes,
	"scopes-byid":              statScopeByID,
	"diskinfo":                 statDiskInfo,
	"disk-failures":            statDiskFailures,
	"snapshot-status":          snapshotStats(statSnapshotStatus),
	"snapshot-details":         snapshotStats(statSnapshotDetails),
	warmupGroup:                statWarmup,
	uuidGroup:                  statUUID,
}

func statUUID(b *bucket, s stats, args []string) mcbp.Status {
	if len(args) != 0 {
		return mcbp.StatusKeyNotFound
	}
	s.add("uuid", b.uuid)
	return mcbp.StatusSuccess
}

// stat answers STAT. It sends one response for each entry, and then a final one with neither key
// nor value. The request may have a JSON filter, which this node ignores.
func (c *conn) stat(b *bucket, f mcbp.Frame) *mcbp.Packet {
	if len(f.Value()) != 0 && (f.Datatype() != mcbp.DatatypeJSON || !json.Valid(f.Value())) {
		return c.answer(f, mcbp.StatusInvalid)
	}
	words := strings.Fields(string(f.Key()))
	if len(words) == 0 {
		words = []string{""}
	}
	group := statGroups[words[0]]
	if group == nil {
		return c.answer(f, mcbp.StatusKeyNotFound)
	}
	return c.answer(f, group(b, c.stats(f), words[1:]))
}

// perVBucket returns a stat group that reports the vbucket given as its argument, or all copies if
// there is no argument. The stats of each copy are read atomically.
func perVBucket(one func(v *vbucket, s stats, prefix string)) statGroup {
	return func(b *bucket, s stats, args []string) mcbp.Status {
		if len(args) > 1 {
			return mcbp.StatusInvalid
		}
		if len(args) == 1 {
			v, status := b.parseVBucket(args[0])
			if status == mcbp.StatusSuccess {
				one(v, s, v.statPrefix())
			}
			return status
		}
		for v := range b.copies() {
			one(v, s, v.statPrefix())
		}
		return mcbp.StatusSuccess
	}
}

// parseVBucket parses the vbucket number in the arguments.
func (b *bucket) parseVBucket(word string) (*vbucket, mcbp.Status) {
	id, err := strconv.ParseUint(word, 10, 16)
	if err != nil {
		return nil, mcbp.StatusInvalid
	}
	if v := b.vb(uint16(id)); v != nil {
		return v, mcbp.StatusSuccess
	}
	return nil, mcbp.StatusNotMyVBucket
}

func (v *vbucket) statPrefix() string { return "vb_" + strconv.Itoa(int(v.id)) }

// checkpoint imitates a copy's open checkpoint in a real engine, for use in statistics.
//
// When a copy is loaded from disk, its first checkpoint starts at the end of its last complete
// snapshot. That is its high seqno, unless the copy was in the middle of receiving a snapshot.
type checkpoint struct {
	// closed counts the earlier checkpoints.
	closed, start uint64
}

func (c *checkpoint) beginAt(seqno uint64) { *c = checkpoint{closed: c.closed + 1, start: seqno} }

// statCheckpoint implements the "checkpoint" stat group. It reports a single value: the seqno at
// which the copy's open checkpoint starts. It reports no closed checkpoints, because a real engine
// drops those once they are on disk.
//
// This node has no real checkpoints. It pretends to start a new one every [checkpointItems] seqnos,
// and at certain collection events.
func statCheckpoint(v *vbucket, s stats, prefix string) {
	v.mu.Lock()
	c := v.checkpoint
	full := (v.high - min(v.high, c.start)) / checkpointItems
	v.mu.Unlock()
	s.addUint(prefix+":id_"+strconv.FormatUint(c.closed+full+1, 10)+":snap_start", c.start+full*checkpointItems)
}

const checkpointItems = 100

// vbucketStats holds the statistics of a copy, read atomically.
type vbucketStats struct {
	state                  mcbp.VBucketState
	topology               string
	high                   uint64
	persisted              uint64
	uuid                   uint64
	cas                    uint64
	documents, nonResident int
	size                   int64
	// end is the end seqno of the snapshot that the copy is receiving. If it is not receiving one,
	// end equals the high seqno.
	end uint64
	// diskStart and diskEnd are the bounds of the snapshot that contains the newest seqno on disk.
	diskStart, diskEnd uint64
	// visible is the newest seqno that is not a prepare or abort. prepared and completed are the
	// high prepared seqno and the high completed seqno.
	visible, prepared, completed uint64
	purged                       uint64
}

func (v *vbucket) stats() vbucketStats {
	v.mu.Lock()
	defer v.mu.Unlock()
	st := vbucketStats{state: v.state, topology: "null", high: v.high, persisted: v.persistedSeqno(), uuid: v.log.uuid(), cas: v.lastCAS}
	st.documents = v.items.documents
	st.nonResident = min(v.nonResident, v.items.documents)
	st.size = v.items.size
	st.visible = v.visible
	st.prepared = v.durability.highPrepared
	st.completed = v.durability.highCompleted
	st.diskStart, st.diskEnd = v.persistedSnapshot()
	if v.topology != nil {
		st.topology = string(v.topology)
	}
	st.end, st.purged = st.high, v.purged
	if v.state != mcbp.VBucketActive {
		_, st.end = v.snapshot()
	}
	return st
}

func statState(v *vbucket, s stats, prefix string) { s.add(prefix, v.stats().state.String()) }

func statDurabilityState(v *vbucket, s stats, prefix string) {
	st := v.stats()
	s.addUint(prefix+":high_seqno", st.high)
	s.add(prefix+":topology", st.topology)
	s.addUint(prefix+":high_prepared_seqno", st.prepared)
	s.add(prefix, st.state.String())
}

func statDetails(v *vbucket, s stats, prefix string) {
	st := v.stats()
	s.add(prefix, st.state.String())
	s.addUint(prefix+":high_seqno", st.high)
	s.addUint(prefix+":persistence_seqno", st.persisted)
	s.addUint(prefix+":uuid", st.uuid)
	s.addUint(prefix+":max_cas", st.cas)
	s.addUint(prefix+":num_items", uint64(st.documents))
	s.addUint(prefix+":ht_item_memory", uint64(st.size))
	if v.bucket.flusher != nil {
		s.addUint(prefix+":db_data_size", uint64(st.size))
		s.addUint(prefix+":db_file_size", uint64(st.size))
		s.addUint(prefix+":num_non_resident", uint64(st.nonResident))
	}
	s.add(prefix+":topology", st.topology)
	s.addUint(prefix+":high_prepared_seqno", st.prepared)
	s.addUint(prefix+":high_completed_seqno", st.completed)
	s.addUint(prefix+":purge_seqno", st.purged)
	s.addUint(prefix+":max_visible_seqno", st.visible)
}

// statSeqnos reports the seqnos of one vbucket, or of all if none is named. A dead vbucket is
// included in the full list, but a request that names it is refused with NOT_MY_VBUCKET.
func statSeqnos(b *bucket, s stats, args []string) mcbp.Status {
	if len(args) == 1 {
		if v, _ := b.parseVBucket(args[0]); v != nil && v.stats().state == mcbp.VBucketDead {
			return mcbp.StatusNotMyVBucket
		}
	}
	return perVBucket(statSeqno)(b, s, args)
}

// statSeqno reports the seqnos of one copy. For a copy that is in the middle of receiving a
// snapshot, high_seqno is the end of that snapshot, not the last seqno received. The last seqno
// received is reported as abs_high_seqno, which engine 7.2 lacks.
func statSeqno(v *vbucket, s stats, prefix string) {
	st := v.stats()
	if v.bucket.ephemeral { // vbucket-details and SEQNO_PERSISTENCE count memory as persisted, but this group doesn't
		st.persisted = 0
		st.diskStart = 0
		st.diskEnd = 0
	}
	s.addUint(prefix+":high_seqno", st.end)
	if v.bucket.node == nil || v.bucket.node.opts.Version != Version72 {
		s.addUint(prefix+":abs_high_seqno", st.high)
	}
	s.addUint(prefix+":last_persisted_seqno", st.persisted)
	s.addUint(prefix+":uuid", st.uuid)
	s.addUint(prefix+":last_persisted_snap_start", st.diskStart)
	s.addUint(prefix+":last_persisted_snap_end", st.diskEnd)
	s.addUint(prefix+":high_prepared_seqno", st.prepared)
	s.addUint(prefix+":high_completed_seqno", st.completed)
	s.addUint(prefix+":purge_seqno", st.purged)
	s.addUint(prefix+":max_visible_seqno", st.visible)
}

// statDCP lists the bucket's DCP connections.
func statDCP(b *bucket, s stats, args []string) mcbp.Status {
	if len(args) != 0 {
		return mcbp.StatusInvalid
	}
	for _, c := range b.connections() {
		end := c.end()
		if end == nil {
			continue // it is being opened
		}
		name := end.connection()
		s.add("eq_dcpq:"+name.Name+":type", name.Role.String())
		// No connection is ever reported as about to be disconnected: when a name is reused, the
		// old connection is closed before the new one is opened.
		s.add("eq_dcpq:"+name.Name+":pending_disconnect", "false")
		s.addUint("eq_dcpq:"+name.Name+":num_streams", uint64(end.streamCount()))
		if p, ok := end.(*producer); ok {
			s.addUint("eq_dcpq:"+name.Name+":items_sent", p.itemsSent.Load())
			s.add("eq_dcpq:"+name.Name+":last_receive_time", fmt.Sprintf("%.3f", float64(p.received.Load())/1000))
			p.statStreams(s, "eq_dcpq:"+name.Name+":stream_")
		}
	}
	return mcbp.StatusSuccess
}

// statTakeover implements the "dcp-vbtakeover" stat group, which estimates how many items a
// vbucket's stream on a given connection still has to send. The estimate is also 0 if the
// connection has no such stream, or the stream's backfill hasn't been counted yet.
func statTakeover(b *bucket, s stats, args []string) mcbp.Status {
	if len(args) < 1 || len(args) > 2 {
		return mcbp.StatusInvalid
	}
	v, status := b.parseVBucket(args[0])
	if status != mcbp.StatusSuccess {
		return status
	}
	name := ""
	if len(args) == 2 {
		name = args[1]
	}
	c := b.connection(name)
	if c == nil { // estimate what a new stream would have to send
		v.mu.Lock()
		all := v.items.tally.Items
		v.mu.Unlock()
		s.takeover(b.node.opts.Version.noSuchConnection(), name, all, all, "0")
		return mcbp.StatusSuccess
	}
	p, ok := c.end().(*producer)
	if !ok {
		return mcbp.StatusKeyNotFound
	}
	stream := p.stream(v.id)
	switch {
	case stream == nil || stream.vb != v:
		s.takeover("stream_does_not_exist", name, 0, 0, "0")
	case stream.ending():
		s.takeover("stream_is_dead", name, 0, 0, "0")
	default:
		status, disk, items, memory := stream.estimate()
		s.takeover(status, name, items, memory, disk)
	}
	return mcbp.StatusSuccess
}

func (s stats) takeover(status, name string, estimate, memory uint64, disk string) {
	s.add("status", status)
	s.addUint("estimate", estimate)
	s.addUint("chk_items", memory)
	s.add("backfillRemaining", disk)
	s.addUint("vb_items", estimate)
	s.addUint("on_disk_deletes", 0)
	if name != "" {
		s.add("name", "eq_dcpq:"+name)
	}
}

// operations counts clients' document operations on a bucket.
type operations struct{ hits, misses, sets, deletes atomic.Uint64 }

// statGeneral answers a STAT without a group. It reports the bucket and node statistics that
// standard tools display.
func statGeneral(b *bucket, s stats, _ []string) mcbp.Status {
	s.general(b.node)
	s.storage(b)
	s.add("ep_degraded_mode", strconv.FormatBool(b.isDegraded()))
	s.addUint("ep_rollback_count", b.rollbacks.Load())
	s.addUint("ep_max_vbuckets", uint64(len(b.vbs)))
	quota, used := uint64(b.quota.Load()), uint64(max(b.memory.Load(), 0))
	s.addUint("ep_max_size", quota)
	s.parameters(b)
	s.memory(b)
	s.addUint("ep_kv_size", used)
	s.addUint("mem_used", used)

	var copies, documents [mcbp.VBucketDead + 1]uint64
	unpersisted := uint64(0)
	for v := range b.copies() {
		st := v.stats()
		copies[st.state]++
		documents[st.state] += uint64(st.documents)
		unpersisted += st.high - min(st.persisted, st.high)
	}
	all := uint64(0)
	for state := mcbp.VBucketActive; state <= mcbp.VBucketDead; state++ {
		s.addUint("vb_"+state.String()+"_num", copies[state])
		if state != mcbp.VBucketDead {
			s.addUint("vb_"+state.String()+"_curr_items", documents[state])
			all += documents[state]
		}
	}
	s.addUint("curr_items", documents[mcbp.VBucketActive])
	s.addUint("curr_items_tot", all)
	s.addUint("ep_pending_ops", uint64(b.held.Load()))
	s.addUint("ep_queue_size", unpersisted)
	s.addUint("ep_snapshot_read_bytes", b.snapshots.read.Load())

	hits, misses := b.operations.hits.Load(), b.operations.misses.Load()
	s.addUint("cmd_get", hits+misses)
	s.addUint("get_hits", hits)
	s.addUint("get_misses", misses)
	s.addUint("cmd_set", b.operations.sets.Load())
	s.addUint("delete_hits", b.operations.deletes.Load())
	return mcbp.StatusSuccess
}

// general adds the statistics of the whole node.
func (s stats) general(n *Node) {
	now := time.Now()
	n.mu.Lock()
	connections, uptime := len(n.conns), now.Sub(n.upSince)
	n.mu.Unlock()
	s.addUint("uptime", uint64(uptime/time.Second))
	s.addUint("time", uint64(n.opts.Now().Unix()))
	s.add("version", n.opts.Version.server())
	s.addUint("curr_connections", uint64(connections))
}

// storage adds the statistics about the bucket's storage.
func (s stats) storage(b *bucket) {
	s.add("ep_bucket_type", b.kind())
	s.add("ep_backend", "couchdb")
}

// Statistics returns the default STAT group of a bucket, or only the node's own statistics if the
// name is empty. It returns nil if there is no such bucket.
func (n *Node) Statistics(bucket string) map[string]string {
	found := map[string]string{}
	all := stats(func(key, value string) { found[key] = value })
	if bucket == "" {
		all.general(n)
		return found
	}
	b := n.bucket(bucket)
	if b == nil {
		return nil
	}
	_ = statGeneral(b, all, nil) // it always succeeds
	return found
}

// The following stat groups report collections: all of them, one selected by name or id, or those
// in each copy of a vbucket.

// collectionStats holds the number and size of a collection's or scope's documents in
// the active copies.
type collectionStats struct{ items, bytes uint64 }

func (b *bucket) collectionStats() map[uint32]collectionStats {
	found := map[uint32]collectionStats{}
	for v := range b.copies() {
		v.mu.Lock()
		if v.state == mcbp.VBucketActive {
			v.countInto(found)
		}
		v.mu.Unlock()
	}
	return found
}

// countInto adds the number and size of the copy's documents to found, by collection. The caller
// holds mu.
func (v *vbucket) countInto(found map[uint32]collectionStats) {
	for _, e := range v.items.newestFirst() {
		if it := e.item(); it.isLive() {
			id := collectionOf(it.key)
			found[id] = collectionStats{found[id].items + 1, found[id].bytes + uint64(it.size())}
		}
	}
}

func (s stats) collection(in *scope, c *collection, found map[uint32]collectionStats) {
	prefix := fmt.Sprintf("%#x:%#x:", in.id, c.id)
	s.add(prefix+"name", c.name)
	s.add(prefix+"scope_name", in.name)
	s.size(prefix, found[c.id])
	if c.ttl.set {
		s.addUint(prefix+"maxTTL", uint64(c.ttl.seconds))
	}
}

func (s stats) scope(sc *scope, found map[uint32]collectionStats) {
	var all collectionStats
	for _, c := range sc.collections {
		all.items += found[c.id].items
		all.bytes += found[c.id].bytes
	}
	prefix := fmt.Sprintf("%#x:", sc.id)
	s.add(prefix+"name", sc.name)
	s.addUint(prefix+"collections", uint64(len(sc.collections)))
	s.size(prefix, all)
}

func (s stats) size(prefix string, of collectionStats) {
	s.addUint(prefix+"items", of.items)
	s.addUint(prefix+"data_size", of.bytes)
	s.addUint(prefix+"collections_mem_used", of.bytes)
}

// statCollections reports all collections, or the one named "scope.collection".
func statCollections(b *bucket, s stats, args []string) mcbp.Status {
	m := b.currentManifest()
	if len(args) == 0 {
		found := b.collectionStats()
		s.addUint("manifest_uid", m.uid)
		for i := range m.scopes {
			for j := range m.scopes[i].collections {
				s.collection(&m.scopes[i], &m.scopes[i].collections[j], found)
			}
		}
		return mcbp.StatusSuccess
	}
	names := strings.Split(args[0], ".")
	if len(args) > 1 || len(names) != 2 {
		return mcbp.StatusInvalid
	}
	in, status := m.scopeNamed(names[0])
	if status != mcbp.StatusSuccess {
		return status
	}
	c, status := in.collectionNamed(names[1])
	if status == mcbp.StatusSuccess {
		s.collection(in, c, b.collectionStats())
	}
	return status
}

// statCollectionByID reports the collection whose hexadecimal id is in args.
func statCollectionByID(b *bucket, s stats, args []string) mcbp.Status {
	id, ok := parseStatID(args)
	if !ok {
		return mcbp.StatusInvalid
	}
	m := b.currentManifest()
	for i := range m.scopes {
		for j, c := range m.scopes[i].collections {
			if c.id == id {
				s.collection(&m.scopes[i], &m.scopes[i].collections[j], b.collectionStats())
				return mcbp.StatusSuccess
			}
		}
	}
	return mcbp.StatusUnknownCollection
}

// statScopes reports all scopes, or one with its collections.
func statScopes(b *bucket, s stats, args []string) mcbp.Status {
	m := b.currentManifest()
	switch len(args) {
	case 0:
		found := b.collectionStats()
		s.addUint("manifest_uid", m.uid)
		for i := range m.scopes {
			s.scope(&m.scopes[i], found)
		}
		return mcbp.StatusSuccess
	case 1:
		sc, status := m.scopeNamed(args[0])
		if status == mcbp.StatusSuccess {
			s.wholeScope(sc, b.collectionStats())
		}
		return status
	}
	return mcbp.StatusInvalid
}

// statScopeByID reports the scope whose hexadecimal id is in args.
func statScopeByID(b *bucket, s stats, args []string) mcbp.Status {
	id, ok := parseStatID(args)
	if !ok {
		return mcbp.StatusInvalid
	}
	m := b.currentManifest()
	for i := range m.scopes {
		if m.scopes[i].id == id {
			s.wholeScope(&m.scopes[i], b.collectionStats())
			return mcbp.StatusSuccess
		}
	}
	return mcbp.StatusUnknownScope
}

func (s stats) wholeScope(sc *scope, found map[uint32]collectionStats) {
	s.scope(sc, found)
	for i := range sc.collections {
		s.collection(sc, &sc.collections[i], found)
	}
}

func parseStatID(args []string) (id uint32, ok bool) {
	if len(args) != 1 {
		return 0, false
	}
	parsed, err := strconv.ParseUint(strings.TrimPrefix(strings.ToLower(args[0]), "0x"), 16, 32)
	return uint32(parsed), err == nil
}

// statCollectionDetails reports a copy's collections, which may differ from the manifest while the
// copy is not active.
func statCollectionDetails(v *vbucket, s stats, prefix string) {
	found := map[uint32]collectionStats{}
	v.mu.Lock()
	open := v.open()
	v.countInto(found)
	names := make([]string, len(open.collections))
	for i, c := range open.collections {
		names[i] = v.nameOf(collectionEvent{kind: mcbp.EventCollectionBegin, collection: c.id})
	}
	v.mu.Unlock()
	s.addUint(prefix+":collections", uint64(len(open.collections)))
	s.addUint(prefix+":manifest:uid", open.uid)
	for i, c := range open.collections {
		one := fmt.Sprintf("%s:%#x:", prefix, c.id)
		s.add(one+"name", names[i])
		s.add(one+"scope", fmt.Sprintf("%#x", c.scope))
		s.addUint(one+"items", found[c.id].items)
		s.addUint(one+"disk_size", found[c.id].bytes)
		if c.ttl.set {
			s.addUint(one+"maxTTL", uint64(c.ttl.seconds))
		}
	}
}

// statFailovers lists the failover log, newest entry first.
func statFailovers(v *vbucket, s stats, prefix string) {
	v.mu.Lock()
	log := slices.Clone(v.log)
	v.mu.Unlock()
	s.addUint(prefix+":num_entries", uint64(len(log)))
	for i, entry := range log {
		s.addUint(fmt.Sprintf("%s:%d:id", prefix, i), entry.UUID)
		s.addUint(fmt.Sprintf("%s:%d:seq", prefix, i), entry.Seqno)
	}
}

// statScopeDetails is like [statCollectionDetails], but reports scopes. The key for a scope's name
// ends in "name:", with a trailing colon, as it does in real engines.
func statScopeDetails(v *vbucket, s stats, prefix string) {
	v.mu.Lock()
	open := v.open()
	names := make([]string, len(open.scopes))
	for i, id := range open.scopes {
		names[i] = v.nameOf(collectionEvent{kind: mcbp.EventScopeCreate, scope: id})
	}
	v.mu.Unlock()
	s.addUint(prefix+":scopes", uint64(len(open.scopes)))
	s.addUint(prefix+":manifest:uid", open.uid)
	for i, id := range open.scopes {
		s.add(fmt.Sprintf("%s:%#x:name:", prefix, id), names[i])
	}
}

// nameOf returns the name of one of the copy's scopes or collections. The name is only stored in
// the creation event. The caller holds mu.
func (v *vbucket) nameOf(created collectionEvent) string {
	it, ok := v.items.lookup(created.key())
	if !ok {
		return defaultName
	}
	return eventOf(&it).name
}

// statDigest implements the "vbucket-digest" stat group, which lets tests compare the copies of a
// vbucket. Real engines don't have it. It reports vb_N:high_seqno, vb_N:snap_end, vb_N:uuid and
// vb_N:digest, all read at the same moment.
//
// Two copies with the same high seqno and digest have the same live documents, with the same
// values, CAS, seqnos and flags. A copy whose high_seqno is below its snap_end is still receiving a
// snapshot, and can't be compared yet.
func statDigest(v *vbucket, s stats, prefix string) {
	v.mu.Lock()
	entries := v.items.since(nil, 0)
	high, uuid := v.high, v.log.uuid()
	_, snapEnd := v.snapshot()
	v.mu.Unlock()
	s.addUint(prefix+":high_seqno", high)
	s.addUint(prefix+":snap_end", snapEnd)
	s.addUint(prefix+":uuid", uuid)
	s.add(prefix+":digest", digest(entries))
}

// digest returns a hash of the live documents that does not depend on their order. It splits each
// document's SHA-256 hash into four 64-bit words, and sums the first words, the second words and so
// on separately.
func digest(entries []entry) string {
	var lanes [4]uint64
	h := sha256.New()
	var sum [sha256.Size]byte
	for _, e := range entries {
		it := e.item()
		if !it.isLive() {
			continue
		}
		h.Reset()
		it.hash(h)
		h.Sum(sum[:0])
		for i := range lanes {
			lanes[i] += binary.BigEndian.Uint64(sum[8*i:])
		}
	}
	var b []byte
	for _, lane := range lanes {
		b = binary.BigEndian.AppendUint64(b, lane)
	}
	return hex.EncodeToString(b)
}

func (it *item) hash(h hash.Hash) {
	var head [32]byte
	binary.BigEndian.PutUint64(head[:], it.cas)
	binary.BigEndian.PutUint64(head[8:], it.seqno)
	binary.BigEndian.PutUint64(head[16:], it.rev)
	binary.BigEndian.PutUint32(head[24:], it.flags)
	key := plainKey(it.key)
	binary.BigEndian.PutUint32(head[28:], uint32(len(key)))
	if !inDefaultCollection(it.key) {
		head[28] = 1 // distinguishes the key from an equal one in the default collection
	}
	h.Write(head[:])
	h.Write([]byte(key))
	h.Write(it.value)
}
