package kvnode

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// content is a document without its place in the vbucket.
type content struct {
	value   string
	deleted bool
	cas     uint64
	seqno   uint64
	rev     uint64
	kind    itemKind
	prior   uint64
	since   uint64
}

func contentOf(it *item) content {
	return content{string(it.value), it.deleted, it.cas, it.seqno, it.rev, it.kind, it.prior, it.since}
}

// image is a copy of a vbucket at one moment, in memory or on disk.
type image struct {
	header   header
	docs     map[string]content
	prepares map[string]content
}

func imageOf(v *vbucket) image {
	i := image{v.header(), map[string]content{}, map[string]content{}}
	for _, it := range itemsOf(v.items.since(nil, 0)) {
		if it.kind == document {
			i.docs[it.key] = contentOf(it)
		} else {
			i.prepares[it.key] = contentOf(it)
		}
	}
	return i
}

// apply applies a batch to an image.
func (i *image) apply(b batch) {
	if b.drop || b.fresh || i.docs == nil {
		i.docs, i.prepares = map[string]content{}, map[string]content{}
	}
	i.docs, i.prepares = maps.Clone(i.docs), maps.Clone(i.prepares)
	for _, collection := range b.empty {
		gone := func(key string, _ content) bool { return collectionOf(key) == collection }
		maps.DeleteFunc(i.docs, gone)
		maps.DeleteFunc(i.prepares, gone)
	}
	for _, key := range b.remove {
		delete(i.docs, key)
	}
	for _, key := range b.settle {
		delete(i.prepares, key)
	}
	for _, it := range b.write {
		if it.kind != document {
			i.prepares[it.key] = contentOf(it)
			continue
		}
		i.docs[it.key] = contentOf(it)
		delete(i.prepares, it.key)
	}
	i.header = b.header
}

// flushModel is a state machine for rapid. It holds a copy, the disk image that the batches have
// produced, and the batch being written, with a snapshot of the copy at that time. Actions that do
// not apply do nothing.
type flushModel struct {
	b      *bucket
	v      *vbucket
	image  image
	file   *disk.File
	flight *batch
	then   image
	// past has the copy at each seqno of its history.
	past map[uint64]image
}

// flushedKeys are in the default collection and in two others.
var flushedKeys = []string{"\x00a", "\x00b", "\x00c", "\x08a", "\x08b", "\x09a"}

// dropCollection removes everything in a collection, also from the disk.
func (m *flushModel) dropCollection(t *rapid.T) {
	dropped := rapid.SampledFrom([]uint32{0, 8, 9}).Draw(t, "collection")
	m.v.record(collectionEvent{kind: mcbp.EventCollectionEnd, manifest: 1, collection: dropped}, m.v.high+1)
}

func (m *flushModel) write(t *rapid.T) {
	key := rapid.SampledFrom(flushedKeys).Draw(t, "key")
	it := &item{key: key, seqno: m.v.high + 1, rev: 1, cas: m.v.nextCAS(), deleted: rapid.Bool().Draw(t, "deleted")}
	it.value = []byte(rapid.StringN(0, 4, -1).Draw(t, "value"))
	if old := m.v.items.get(key); old != nil {
		it.rev = old.rev + 1
	}
	m.v.put(it)
}

func (m *flushModel) prepare(t *rapid.T) {
	key := rapid.SampledFrom(flushedKeys).Draw(t, "key")
	it := &item{kind: prepared, key: key, seqno: m.v.high + 1, rev: 1, cas: m.v.nextCAS(), level: mcbp.DurabilityMajority}
	if old := m.v.items.get(key); old != nil {
		it.rev = old.rev + 1
	}
	m.v.hold(it)
}

// end decides an existing prepare, which may already be on disk.
func (m *flushModel) end(t *rapid.T) {
	if len(m.v.durability.queue) == 0 {
		return
	}
	p := m.v.items.mark(rapid.SampledFrom(m.v.durability.queue).Draw(t, "prepare").key)
	if rapid.Bool().Draw(t, "commit") {
		m.v.put(p.commitAt(m.v.high + 1))
	} else {
		m.v.hold(p.abortAt(m.v.high + 1))
	}
}

func (m *flushModel) marker(t *rapid.T) {
	v := m.v
	if v.high >= v.snapEnd {
		v.snapStart = v.high
	}
	v.snapEnd = v.high + rapid.Uint64Range(1, 5).Draw(t, "length")
}

func (m *flushModel) rollback(t *rapid.T) {
	if to := m.v.rollback(rapid.Uint64Range(0, m.v.high).Draw(t, "to")); to > 0 && m.past[to].docs != nil {
		then, now := m.past[to], imageOf(m.v)
		require.Equal(t, then.docs, now.docs)
		require.Equal(t, then.prepares, now.prepares)
	}
}

func (m *flushModel) state(t *rapid.T) {
	states := []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead}
	m.v.setState(rapid.SampledFrom(states).Draw(t, "state"), nil, rapid.Bool().Draw(t, "transfer"))
}

func (m *flushModel) capture(t *rapid.T) {
	if m.flight != nil {
		return
	}
	v := m.v
	b := v.disk.capture(v.id, v.header(), itemsOf(v.items.since(nil, v.disk.captured)))
	m.flight, m.then = &b, imageOf(v)
}

func (m *flushModel) arrive(t *rapid.T) {
	if m.flight == nil {
		return
	}
	m.image.apply(*m.flight)
	require.NoError(t, m.file.Write([]disk.Change{m.flight.change()}, func() error { return nil }))
	require.Equal(t, m.then, m.image, "what is on disk is what the copy was")
	m.v.handleFlushed(*m.flight)
	m.flight = nil
}

// crash loses everything except the disk.
func (m *flushModel) crash(t *rapid.T) {
	if m.image.docs == nil {
		return
	}
	h, items, err := readCopy(m.file, 7)
	require.NoError(t, err)
	m.b.memory.Store(0)
	m.v = restoreVBucket(m.b, 7, h, items, false)
	m.flight = nil
	clear(m.past) // the history may be another one now
	back := imageOf(m.v)
	require.Equal(t, m.image.docs, back.docs)
	require.Equal(t, m.image.prepares, back.prepares)
	require.Equal(t, h.High, back.header.High)
	require.Equal(t, h.High, m.v.persistedSeqno())
	require.True(t, back.header.Valid())
}

func (m *flushModel) check(t *rapid.T) {
	v := m.v
	require.LessOrEqual(t, v.persistedSeqno(), v.high)
	now := imageOf(v)
	m.past[v.high] = now
	open := 0
	for key, it := range now.prepares {
		if it.kind == prepared {
			open++
		}
		if it.seqno <= v.persistedSeqno() {
			require.Equal(t, it, m.image.prepares[key], "the prepare of %s is said to be on disk", key)
		}
	}
	require.Len(t, v.durability.queue, open)
	for key, it := range now.docs {
		if it.seqno <= v.persistedSeqno() {
			require.Equal(t, it, m.image.docs[key], "%s is said to be on disk", key)
		}
	}
	if m.flight == nil && v.persistedSeqno() == v.high && v.disk.captured == v.high &&
		!v.disk.fresh && len(v.disk.gone)+len(v.disk.settled)+len(v.disk.dropped) == 0 {
		require.Equal(t, now.docs, m.image.docs, "the disk lacks nothing")
		require.Equal(t, now.prepares, m.image.prepares, "the disk lacks no prepare")
	}
}

// However far the disk lags, it has the copy as it was at some moment, every seqno that counts as
// persisted is there, and a restarted copy is in a state that has existed.
func TestAPersistedCopyRoundTrips(t *testing.T) {
	long.Only(t)
	d, err := disk.Open(t.TempDir(), true)
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Close()) }()
	runs := 0
	rapid.Check(t, func(t *rapid.T) {
		runs++
		name := "b" + string(rune('a'+runs%26))
		file, err := d.Create(name, storedSettings{Name: name, VBuckets: 8}, nil)
		require.NoError(t, err)
		defer func() {
			require.NoError(t, file.Close())
			require.NoError(t, d.Remove(file.Path()))
		}()
		// A flusher that is not running is enough for the bucket to have a disk.
		b := &bucket{}
		b.quota.Store(defaultQuota)
		b.flusher = newFlusher(b, file, newRateLimiter(0))
		m := &flushModel{b: b, v: newVBucket(b, 7, mcbp.VBucketReplica), file: file, past: map[uint64]image{}}
		t.Repeat(map[string]func(*rapid.T){
			"write": m.write, "write again": m.write, "drop collection": m.dropCollection, "prepare": m.prepare, "end": m.end,
			"marker": m.marker, "rollback": m.rollback, "state": m.state,
			"capture": m.capture, "arrive": m.arrive, "crash": m.crash, "": m.check,
		})
	})
}

// After an unclean restart, an active starts a new branch, because its peers may have more of the
// old history.
func TestAnUncleanRestartOfAnActiveBeginsABranch(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := header{State: mcbp.VBucketActive, High: rapid.Uint64Range(0, 50).Draw(t, "high"), Log: failoverLog{{UUID: 1}}}
		h.SnapStart, h.SnapEnd = h.High, h.High
		if rapid.Bool().Draw(t, "partial") {
			h.SnapStart = rapid.Uint64Range(0, h.High).Draw(t, "start")
			h.SnapEnd = h.High + rapid.Uint64Range(1, 9).Draw(t, "rest")
		}
		back := h.afterRestart(false, 2)
		require.True(t, back.Valid())
		require.Equal(t, h.High, back.High)
		require.Equal(t, failoverLog{{UUID: 2, Seqno: h.SnapStart}, {UUID: 1}}, back.Log)
		require.Equal(t, failoverLog{{UUID: 1}}, h.Log, "what was read is not changed")

		start := rapid.Uint64Range(1, 80).Draw(t, "position")
		r := resumption{high: back.High + 100, log: back.Log}
		r.request = mcbp.StreamRequest{VBUUID: 1, Start: start, SnapStart: start, SnapEnd: start}
		to, needed := r.rollback()
		require.Equal(t, start > h.SnapStart, needed, "a peer that has more than is complete here rolls back, no other")
		if needed {
			require.LessOrEqual(t, to, h.SnapStart)
		}
	})
}

func TestCleanOrNonActiveRestartKeepsVBucketHeader(t *testing.T) {
	for _, state := range []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead} {
		h := header{State: state, Log: failoverLog{{UUID: 1}}, High: 7, SnapStart: 5, SnapEnd: 9, LastCAS: 4}
		assert.Equal(t, h, h.afterRestart(true, 2), "a clean stop")
		if state != mcbp.VBucketActive {
			assert.Equal(t, h, h.afterRestart(false, 2), "a %v has no history of its own", state)
		}
	}
}

func TestDecodeItemRejectsInvalidRecords(t *testing.T) {
	it := &item{key: "k", value: []byte("v"), seqno: 3, rev: 2, cas: 9, flags: 1, expiry: 2, datatype: mcbp.DatatypeJSON}
	record := encodeItem(it)
	back, err := decodeItem("k", record)
	require.NoError(t, err)
	assert.Equal(t, *it, back)
	gone := &item{key: "k", deleted: true, expired: true, seqno: 3, rev: 2, cas: 9, deleteTime: 77}
	back, err = decodeItem("k", encodeItem(gone))
	require.NoError(t, err)
	assert.Equal(t, *gone, back)
	for _, kind := range []itemKind{document, prepared, aborted} {
		durable := &item{key: "k", value: []byte("v"), seqno: 9, rev: 2, kind: kind, level: mcbp.DurabilityMajority, prior: 7, since: 5}
		back, err = decodeItem("k", encodeItem(durable))
		require.NoError(t, err)
		assert.Equal(t, *durable, back)
	}
	_, err = decodeItem("k", disk.Seal("k", append(make([]byte, disk.Prefix), append([]byte{itemDurable}, make([]byte, itemFixed)...)...)))
	require.ErrorIs(t, err, disk.ErrShort, "no seqnos")

	_, err = decodeItem("other", record)
	require.ErrorIs(t, err, disk.ErrChecksum)
	_, err = decodeItem("k", nil)
	require.ErrorIs(t, err, disk.ErrShort)
	_, err = decodeItem("k", disk.Seal("k", make([]byte, disk.Prefix)))
	require.ErrorIs(t, err, disk.ErrShort)
	_, err = decodeItem("k", disk.Seal("k", make([]byte, disk.Prefix+itemFixed)))
	require.ErrorIs(t, err, disk.ErrContent, "seqno 0")
	for i := range record {
		broken := append([]byte(nil), record...)
		broken[i] ^= 0x40
		_, err = decodeItem("k", broken)
		require.Error(t, err, "byte %d", i)
	}
	record[0] = 9
	_, err = decodeItem("k", record)
	require.ErrorIs(t, err, disk.ErrVersion)
}
