package kvnode

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// allocatedBytes is the memory of a log, in bytes.
func (l *itemLog) allocatedBytes() int {
	n := 8 * cap(l.index)
	for _, block := range l.blocks {
		n += cap(block)
	}
	return n + 24*cap(l.blocks)
}

// anItem draws an item with every field that its kind can have.
func anItem(t *rapid.T, seqno uint64) *item {
	it := &item{
		key: rapid.SampledFrom([]string{"a", "b", "c", "a longer key", "", "\x00k"}).Draw(t, "key"), seqno: seqno,
		datatype: mcbp.Datatype(rapid.Byte().Draw(t, "datatype")), cas: rapid.Uint64().Draw(t, "cas"), rev: rapid.Uint64().Draw(t, "rev"),
		kind: rapid.SampledFrom([]itemKind{document, document, document, prepared, aborted}).Draw(t, "kind"),
	}
	it.deleted, it.expired = rapid.Bool().Draw(t, "deleted"), rapid.Bool().Draw(t, "expired")
	for _, field := range []*uint32{&it.flags, &it.expiry, &it.deleteTime} {
		if rapid.Bool().Draw(t, "has it") {
			*field = rapid.Uint32().Draw(t, "field")
		}
	}
	if rapid.Bool().Draw(t, "durable") {
		it.level, it.prior, it.since = mcbp.DurabilityMajority, rapid.Uint64().Draw(t, "prior"), rapid.Uint64().Draw(t, "since")
	}
	if size := rapid.SampledFrom([]int{0, 1, 100, 1000, minBlock, 3 * minBlock}).Draw(t, "size"); size > 0 {
		it.value = bytes.Repeat([]byte{byte(seqno)}, size)
	}
	return it
}

// logModel is a log as a list, with the items that the log must have.
type logModel struct {
	log   itemLog
	high  uint64
	items []*item
	// taken are entries that were read from the log earlier, with their expected content.
	taken []entry
	then  []*item
}

func (m *logModel) same(it *item) func(*item) bool {
	return func(other *item) bool {
		return other.key == it.key && (other.kind == document) == (it.kind == document)
	}
}

func (m *logModel) put(t *rapid.T) {
	m.high += rapid.Uint64Range(1, 200).Draw(t, "step")
	it := anItem(t, m.high)
	m.log.put(it)
	m.items = append(slices.DeleteFunc(m.items, m.same(it)), it)
}

func (m *logModel) unmark(t *rapid.T) {
	it := &item{key: rapid.SampledFrom([]string{"a", "b", "none"}).Draw(t, "key"), kind: prepared}
	m.log.unmark(it.key)
	m.items = slices.DeleteFunc(m.items, m.same(it))
}

func (m *logModel) keep(t *rapid.T) {
	m.high = rapid.Uint64Range(0, m.high).Draw(t, "up to")
	m.log.keep(func(e entry) bool { return e.seqno() <= m.high })
	m.items = slices.DeleteFunc(m.items, func(it *item) bool { return it.seqno > m.high })
}

func (m *logModel) take(t *rapid.T) {
	since := rapid.Uint64Range(0, m.high).Draw(t, "since")
	m.taken = m.log.since(nil, since)
	require.Len(t, m.taken, m.log.countSince(since, math.MaxInt))
	m.then = itemsOf(m.taken)
	for i, it := range m.then {
		m.then[i].value = bytes.Clone(it.value)
	}
}

func (m *logModel) check(t *rapid.T) {
	if len(m.items) > 0 {
		require.Equal(t, m.items, itemsOf(m.log.since(nil, 0)))
	}
	require.EqualValues(t, len(m.items), m.log.tally.Items)
	for i, e := range m.taken {
		require.Equal(t, m.then[i], e.item(), "what a stream has got does not change")
	}
	size, documents, newest := int64(0), 0, uint64(0)
	for i, it := range m.items {
		size += it.size()
		if it.isLive() {
			documents++
		}
		newest = it.seqno
		find := m.log.get
		if it.kind != document {
			find = m.log.mark
		}
		require.Equal(t, it, find(it.key))
		require.Equal(t, len(m.items)-i-1, m.log.countSince(it.seqno, math.MaxInt))
		require.Equal(t, min(len(m.items)-i-1, 2), m.log.countSince(it.seqno, 2))
	}
	require.Equal(t, size, m.log.size)
	require.Equal(t, documents, m.log.documents)
	require.Equal(t, newest, m.log.newest())
	listed := map[string]bool{}
	for it := range m.log.inRandomOrder() {
		require.Equal(t, it, m.log.get(it.key))
		require.False(t, listed[it.key], "%q comes twice", it.key)
		listed[it.key] = true
	}
	require.Len(t, listed, int(m.log.tally.Items)-len(m.log.marks))
	require.Nil(t, m.log.get("none"))
	require.Nil(t, m.log.mark("none"))
}

// The log, compared with an obvious and slow implementation.
func TestItemLogAgainstAModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &logModel{}
		t.Repeat(map[string]func(*rapid.T){
			"put": m.put, "put more": m.put, "put even more": m.put, "unmark": m.unmark, "keep": m.keep, "take": m.take, "": m.check,
		})
	})
}

// keyOf is a key as long as those of many applications.
func keyOf(i int) string { return fmt.Sprintf("\x00document-%08d", i) }

// Quota accounting matches the allocated memory for any size and number of documents. A node is
// never full without documents, and never uses twice its quota.
func TestMemoryCostOfItems(t *testing.T) {
	long.Only(t)
	for _, size := range []int{0, 16, 256, 4096} {
		value := make([]byte, size)
		var l itemLog
		seqno := uint64(0)
		for _, count := range []int{100, 1000, 10_000} {
			for ; l.documents < count; seqno++ {
				l.put(&item{key: keyOf(l.documents), value: value, seqno: seqno + 1, rev: 1, cas: math.MaxUint64})
			}
			t.Logf("%d documents of %d bytes: %.2f of what counts", count, size, float64(l.allocatedBytes())/float64(l.size))
			assert.InEpsilon(t, l.size, l.allocatedBytes(), 0.3, "%d documents of %d bytes", count, size)
		}
		for i := range 30_000 {
			seqno++
			l.put(&item{key: keyOf(i * 7919 % 10_000), value: value, seqno: seqno, rev: 2, cas: math.MaxUint64})
			if i%100 == 0 {
				require.Less(t, float64(l.allocatedBytes()), 1.7*float64(l.size), "gaps are limited")
			}
		}
		require.Equal(t, 10_000, l.documents)
	}
}
