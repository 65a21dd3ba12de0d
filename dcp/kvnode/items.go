package kvnode

import (
	"encoding/binary"
	"hash/maphash"
	"iter"
	"math/bits"
	"math/rand/v2"
	"slices"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// item is a version of a document, or its deletion. A vbucket stores its items in an [itemLog], and
// returns copies of them. The copies share their value bytes with the log, so a value must not be
// modified.
type item struct {
	key      string
	value    []byte
	datatype mcbp.Datatype
	deleted  bool
	cas      uint64
	seqno    uint64
	// rev counts the versions of the key from 1, including deletions.
	rev   uint64
	flags uint32
	// expiry is in Unix seconds; 0 if the document does not expire.
	expiry uint32
	// expired means that a deletion is due to expiry.
	expired bool
	// keepsExpiry means that this new version from a client inherits the expiry of the document
	// that it replaces. The flag isn't stored.
	keepsExpiry bool
	// deleteTime is in Unix seconds.
	deleteTime uint32
	// kind says whether the version is a document or part of a durable write. level is the
	// durability level of a prepare.
	kind  itemKind
	level mcbp.DurabilityLevel
	// The field prior is the seqno of the prepare that this version commits or aborts, or 0.
	//
	// The field since is the first seqno in the key's run of prepares and aborts just before this
	// version, or 0 if there is no such run. On a replica it may be only a lower bound. A rollback
	// into that run has to go back to seqno 0.
	prior, since uint64
}

// itemKind distinguishes documents, which readers see, from the prepares and abort markers of
// durable writes.
type itemKind uint8

const (
	document itemKind = iota
	// prepared is an undecided durable write.
	prepared
	// aborted marks an aborted durable write.
	aborted
	// gap is a placeholder for an item that a stream has filtered out. It only carries the seqno,
	// and is sent as SEQNO_ADVANCED. Vbuckets never store items of this kind.
	gap
)

// follows notes that the item replaces a prepare or abort marker of the same key. It keeps the
// seqno of the earliest replaced item, so that a rollback can tell whether it would have to restore
// one.
func (it *item) follows(old *item) {
	it.since = old.seqno
	if old.since != 0 {
		it.since = old.since
	}
}

// isLive reports whether the version is an existing document.
func (it *item) isLive() bool { return it.kind == document && !it.deleted && !isEvent(it.key) }

// version returns the item's CAS, or 0 for a nil item.
func (it *item) version() uint64 {
	if it == nil {
		return 0
	}
	return it.cas
}

// itemOverhead is the memory that an item uses in addition to its key (including the collection id)
// and its value, in bytes: its other fields, its slot in the index, and some unused space.
// TestMemoryCostOfItems compares this figure with the actual allocations.
const itemOverhead = 47

func (it *item) size() int64 { return itemSize(len(it.key), len(it.value)) }

func itemSize(key, value int) int64 { return int64(key+value) + itemOverhead }

// itemLog holds the items of a vbucket, ordered by seqno. It has at most two items for each key:
// the newest version of the document, and the prepare or abort marker of the key's last durable
// write. Newer items replace older ones, so reading the log from any seqno yields each of these at
// most once.
//
// A node may have millions of items, so the log doesn't store them as structs. It encodes each item
// as an [entry], which is only a few bytes larger than its key and value. The entries are packed
// into large blocks, which contain no pointers for the garbage collector to follow. When an item is
// replaced, its entry stays in the block as dead space, called a gap. The log is compacted when
// gaps make up a third of it.
//
// The bytes of an entry are never changed or reused, so a caller may read them without holding the
// vbucket's lock.
type itemLog struct {
	blocks [][]byte
	// index is a hash table that maps each document's key to its entry. It uses open addressing,
	// and is at most seven eighths full.
	index []address
	// used is the number of occupied slots in the index.
	used int
	// marks indexes the prepares and abort markers of durable writes. They are rare, so an ordinary
	// map will do.
	marks map[string]address
	// written is the total size of all entries in the blocks, in bytes. gaps is the part of that
	// which is dead space, because the entries have been replaced or removed.
	written, gaps int

	// tally counts all items, and documents counts the live documents, excluding deletions. size is
	// the number of bytes that the items count against the bucket's quota.
	tally     tally
	documents int
	size      int64
	// metadata is the size without the values.
	metadata   int64
	tombstones int
}

// address is the position of an entry in an [itemLog]. No entry has address 0. From the lowest bit
// up, an address consists of:
//   - 32 bits: the offset at which the entry ends in its block.
//   - 20 bits: the block's number.
//   - 12 bits: part of the key's hash, only in addresses that are stored in the index. These bits
//     let a lookup skip most other keys without comparing them.
type address uint64

const (
	blockShift = 32
	hashShift  = 52

	minBlock = 2 << 10
	maxBlock = 1 << 20
	// blockShare limits a new block to 1/blockShare of the log's size, which also
	// bounds the unused space.
	blockShare = 16
)

func (a address) block() int { return int(a & (1<<hashShift - 1) >> blockShift) }

func (a address) end() int { return int(uint32(a)) }

// hashSeed protects the index from keys that were chosen to collide.
var hashSeed = maphash.MakeSeed()

// get returns the newest version of a key, which may be a deletion, or nil.
func (l *itemLog) get(key string) *item {
	if it, ok := l.lookup(key); ok {
		return &it
	}
	return nil
}

func (l *itemLog) lookup(key string) (it item, ok bool) {
	if l.used == 0 {
		return item{}, false
	}
	at, _ := l.search(key)
	if l.index[at] == 0 {
		return item{}, false
	}
	return l.at(l.index[at]).itemOf(key), true
}

// mark returns the item that an undecided or aborted durable write has left for key: its prepare or
// its abort marker. It returns nil if there is neither.
func (l *itemLog) mark(key string) *item {
	a := l.marks[key]
	if a == 0 {
		return nil
	}
	it := l.at(a).itemOf(key)
	return &it
}

// put copies an item into the log, and removes the item that it replaces. The new item must be
// newer than all others.
func (l *itemLog) put(it *item) {
	if 8*l.used >= 7*len(l.index) {
		l.reindex(max(2*len(l.index), 8))
	}
	block := l.room(maxEntryHeader + len(it.key) + len(it.value))
	*block = appendEntry(*block, it)
	l.enter(it.key)
	if l.gaps > minBlock && l.gaps > l.written/3 {
		l.keep(func(entry) bool { return true })
	}
}

// unmark removes the prepare or abort marker of key.
func (l *itemLog) unmark(key string) {
	l.remove(l.marks[key])
	delete(l.marks, key)
}

// keep rebuilds the log with only the items for which the given function returns true. This also
// frees the space of replaced entries.
func (l *itemLog) keep(wanted func(entry) bool) {
	entries := l.since(nil, 0)
	*l = itemLog{index: make([]address, len(l.index))}
	for _, e := range entries {
		if !wanted(e) {
			continue
		}
		block := l.room(len(e) + entryFrame)
		start := len(*block)
		*block = endEntry(append(append(*block, entryInUse), e...), start)
		l.enter(string(e.key()))
	}
}

// newestFirst lists all items. The log must not change meanwhile.
func (l *itemLog) newestFirst() iter.Seq2[address, entry] {
	return func(yield func(address, entry) bool) {
		for number, block := range slices.Backward(l.blocks) {
			for end := len(block); end > 0; {
				e, start := entryBefore(block, end)
				if block[start] == entryInUse && !yield(address(number)<<blockShift|address(end), e) {
					return
				}
				end = start
			}
		}
	}
}

// inRandomOrder lists the newest version of every key, deletions too, starting at a random key.
func (l *itemLog) inRandomOrder() iter.Seq[*item] {
	return func(yield func(*item) bool) {
		first := rand.IntN(len(l.index) + 1)
		for i := range l.index {
			if a := l.index[(first+i)%len(l.index)]; a != 0 && !yield(l.at(a).item()) {
				return
			}
		}
	}
}

// since appends the items with seqnos greater than seqno to list, oldest first.
func (l *itemLog) since(list []entry, seqno uint64) []entry {
	old := len(list)
	for _, e := range l.newestFirst() {
		at := e.seqno()
		if at > seqno {
			list = append(list, e)
		}
		if at <= seqno+1 { // nothing else is newer, and older items are rarely in the cache
			break
		}
	}
	slices.Reverse(list[old:])
	return list
}

// newest is the seqno of the newest item; 0 if there is none.
func (l *itemLog) newest() uint64 {
	for _, e := range l.newestFirst() {
		return e.seqno()
	}
	return 0
}

// countSince counts the items with seqnos greater than seqno, up to a limit.
func (l *itemLog) countSince(seqno uint64, limit int) (n int) {
	for _, e := range l.newestFirst() {
		if n == limit || e.seqno() <= seqno {
			break
		}
		n++
	}
	return n
}

// room returns the last block, after making sure that it has room for n more bytes.
func (l *itemLog) room(n int) *[]byte {
	last := len(l.blocks) - 1
	if last < 0 || cap(l.blocks[last])-len(l.blocks[last]) < n {
		size := 1 << bits.Len(uint(l.written/blockShare)) / 2 // allocators waste nothing on powers of two
		size = min(max(size, minBlock), maxBlock)
		if n > size/4 { // the rest of the block would be too small for a similar entry
			size = n
		}
		l.blocks = append(l.blocks, make([]byte, 0, size))
		last++
	}
	return &l.blocks[last]
}

// enter registers the entry that has just been appended to the log. It indexes the entry under key,
// removes the entry that it replaces, and updates the log's counts and sizes.
func (l *itemLog) enter(key string) {
	number := len(l.blocks) - 1
	end := len(l.blocks[number])
	e, start := entryBefore(l.blocks[number], end)
	a := address(number)<<blockShift | address(end)
	if e.kind() == document {
		at, hash := l.search(key)
		if l.index[at] == 0 {
			l.used++
		}
		l.remove(l.index[at])
		l.index[at] = hash | a
	} else {
		l.remove(l.marks[key])
		if l.marks == nil {
			l.marks = map[string]address{}
		}
		l.marks[key] = a
	}
	l.written += end - start
	l.tally.add(e.seqno())
	l.account(e, 1)
}

// remove marks the entry at address a as no longer in use, and updates the log's counts and sizes.
// The entry's space is freed when the log is next compacted.
func (l *itemLog) remove(a address) {
	if a == 0 {
		return
	}
	block := l.blocks[a.block()]
	e, start := entryBefore(block, a.end())
	block[start] = entryGap
	l.gaps += a.end() - start
	l.tally.remove(e.seqno())
	l.account(e, -1)
}

// account adds e to the log's sizes and its document and tombstone counts, or subtracts
// it if by is -1.
func (l *itemLog) account(e entry, by int) {
	it := e.itemOf(string(e.key()))
	l.size += int64(by) * it.size()
	if it.isLive() {
		l.documents += by
	} else if it.isTombstone() {
		l.tombstones += by
	}
	l.metadata += int64(by) * itemSize(len(it.key), 0)
}

func (l *itemLog) at(a address) entry {
	e, _ := entryBefore(l.blocks[a.block()], a.end())
	return e
}

// search returns the index slot that holds key, or the free slot where key would go. It also
// returns the hash bits for the key's address.
func (l *itemLog) search(key string) (at int, hash address) {
	sum := maphash.String(hashSeed, key)
	hash = address(sum) >> hashShift << hashShift
	for at = int(sum) & (len(l.index) - 1); l.index[at] != 0; at = (at + 1) & (len(l.index) - 1) {
		a := l.index[at]
		if a>>hashShift == hash>>hashShift && string(l.at(a).key()) == key {
			break
		}
	}
	return at, hash
}

// reindex rebuilds the index with size slots. size must be a power of two.
func (l *itemLog) reindex(size int) {
	l.index = make([]address, size)
	for a, e := range l.newestFirst() {
		if e.kind() == document {
			at, hash := l.search(string(e.key()))
			l.index[at] = hash | a
		}
	}
}

// entry is an item as it is encoded in an [itemLog]. It consists of, in order:
//   - the shape, a byte with the item's kind and flags;
//   - the datatype, key length, CAS, key, seqno and revision;
//   - the optional fields that the shape announces;
//   - the value.
//
// Within its block, each entry is preceded by a byte that says whether it is still in use. It is
// followed by its length, so that the log can be read backwards.
type entry []byte

const (
	entryGap byte = iota
	entryInUse
)

const (
	// entryFrame is the number of bytes that surround an entry in its block: the in-use byte before
	// it, and the length after it.
	entryFrame = 1 + 4
	// entryKey is where the key starts.
	entryKey = 1 + 1 + 1 + 8
	// maxEntryHeader is the largest size of everything but key and value.
	maxEntryHeader = entryFrame + entryKey + 2*binary.MaxVarintLen64 + 3*4 + 1 + 2*binary.MaxVarintLen64
)

// The first byte of an entry is called its shape. The lowest two bits hold the [itemKind]. The
// other bits are flags, which describe the item and say which optional fields the entry has.
const (
	shapeKind    = 1<<2 - 1
	shapeDeleted = 1 << (iota + 1)
	shapeExpired
	shapeFlags
	shapeExpiry
	shapeDeleteTime
	// shapeDurable means that the entry includes the item's fields for durable writes: level, prior
	// and since.
	shapeDurable
)

func (e entry) kind() itemKind { return itemKind(e[0] & shapeKind) }

func (e entry) key() []byte { return e[entryKey : entryKey+int(e[2])] }

func (e entry) seqno() uint64 {
	seqno, _ := binary.Uvarint(e[entryKey+int(e[2]):])
	return seqno
}

// item decodes e. The item's value aliases the log's memory, and must not be modified.
func (e entry) item() *item {
	it := e.itemOf(string(e.key()))
	return &it
}

// itemsOf returns the items of entries.
func itemsOf(entries []entry) []*item {
	items := make([]*item, len(entries))
	for i, e := range entries {
		items[i] = e.item()
	}
	return items
}

// itemOf is like item, for callers that already have the key.
func (e entry) itemOf(key string) item {
	shape := e[0]
	it := item{
		key: key, kind: e.kind(), deleted: shape&shapeDeleted != 0, expired: shape&shapeExpired != 0, datatype: mcbp.Datatype(e[1]),
		cas: binary.LittleEndian.Uint64(e[3:]),
	}
	rest := e[entryKey+int(e[2]):]
	number := func() uint64 {
		v, n := binary.Uvarint(rest)
		rest = rest[n:]
		return v
	}
	word := func(flag byte) uint32 {
		if shape&flag == 0 {
			return 0
		}
		v := binary.LittleEndian.Uint32(rest)
		rest = rest[4:]
		return v
	}
	it.seqno, it.rev = number(), number()
	it.flags = word(shapeFlags)
	it.expiry = word(shapeExpiry)
	it.deleteTime = word(shapeDeleteTime)
	if shape&shapeDurable != 0 {
		it.level, rest = mcbp.DurabilityLevel(rest[0]), rest[1:]
		it.prior, it.since = number(), number()
	}
	if len(rest) > 0 {
		it.value = rest
	}
	return it
}

// appendEntry appends an item to block b, as an entry with its framing.
func appendEntry(b []byte, it *item) []byte {
	start := len(b)
	b = append(b, entryInUse, 0, byte(it.datatype), byte(len(it.key)))
	b = binary.LittleEndian.AppendUint64(b, it.cas)
	b = append(b, it.key...)
	b = binary.AppendUvarint(b, it.seqno)
	b = binary.AppendUvarint(b, it.rev)
	shape := byte(it.kind)
	if it.deleted {
		shape |= shapeDeleted
	}
	if it.expired {
		shape |= shapeExpired
	}
	if it.flags != 0 {
		shape |= shapeFlags
		b = binary.LittleEndian.AppendUint32(b, it.flags)
	}
	if it.expiry != 0 {
		shape |= shapeExpiry
		b = binary.LittleEndian.AppendUint32(b, it.expiry)
	}
	if it.deleteTime != 0 {
		shape |= shapeDeleteTime
		b = binary.LittleEndian.AppendUint32(b, it.deleteTime)
	}
	if it.level != 0 || it.prior != 0 || it.since != 0 {
		shape |= shapeDurable
		b = binary.AppendUvarint(append(b, byte(it.level)), it.prior)
		b = binary.AppendUvarint(b, it.since)
	}
	b[start+1] = shape
	return endEntry(append(b, it.value...), start)
}

// entry encodes the item as a standalone entry.
func (it *item) entry() entry {
	b := appendEntry(nil, it)
	e, _ := entryBefore(b, len(b))
	return e
}

// endEntry completes the entry that begins at offset start of b, by appending its total length.
// That length allows a block to be read backwards.
func endEntry(b []byte, start int) []byte {
	return binary.LittleEndian.AppendUint32(b, uint32(len(b)-start+4))
}

// entryBefore steps backwards through a block. Given the offset just past an entry's trailing
// length field, it returns that entry and the offset of its leading in-use byte. That is also the
// offset at which the previous entry ends.
func entryBefore(block []byte, end int) (e entry, start int) {
	start = end - int(binary.LittleEndian.Uint32(block[end-4:]))
	return entry(block[start+1 : end-4 : end-4]), start
}

// These are the sizes of the fixed parts of an item on disk. Every item has the itemFixed part:
// internal flags, datatype, CAS, seqno, revision, the client's flags, expiry and delete time. An
// item that belongs to a durable write continues with the durableFixed part: the durability level,
// and the seqnos in the item's prior and since fields. The value comes last.
const (
	itemFixed    = 1 + 1 + 8 + 8 + 8 + 4 + 4 + 4
	durableFixed = 1 + 8 + 8
)

// The flags of an item on disk.
const (
	itemDeleted = 1 << iota
	itemExpired
	itemPrepared
	itemAborted
	itemDurable
)

func encodeItem(it *item) []byte {
	b := make([]byte, disk.Prefix, disk.Prefix+itemFixed+len(it.value))
	var flags byte
	if it.deleted {
		flags = itemDeleted
	}
	if it.expired {
		flags |= itemExpired
	}
	switch it.kind {
	case prepared:
		flags |= itemPrepared
	case aborted:
		flags |= itemAborted
	}
	durable := it.kind != document || it.prior != 0 || it.since != 0
	if durable {
		flags |= itemDurable
	}
	b = append(b, flags, byte(it.datatype))
	b = binary.BigEndian.AppendUint64(b, it.cas)
	b = binary.BigEndian.AppendUint64(b, it.seqno)
	b = binary.BigEndian.AppendUint64(b, it.rev)
	b = binary.BigEndian.AppendUint32(b, it.flags)
	b = binary.BigEndian.AppendUint32(b, it.expiry)
	b = binary.BigEndian.AppendUint32(b, it.deleteTime)
	if durable {
		b = binary.BigEndian.AppendUint64(append(b, byte(it.level)), it.prior)
		b = binary.BigEndian.AppendUint64(b, it.since)
	}
	return disk.Seal(plainKey(it.key), append(b, it.value...))
}

// decodeItem decodes a record. key includes the collection id. The item's value aliases record.
func decodeItem(key string, record []byte) (item, error) {
	b, err := disk.Unseal(plainKey(key), record)
	if err != nil {
		return item{}, err
	}
	if len(b) < itemFixed {
		return item{}, disk.ErrShort
	}
	it := item{
		key: key, deleted: b[0]&itemDeleted != 0, expired: b[0]&itemExpired != 0, datatype: mcbp.Datatype(b[1]),
		cas: binary.BigEndian.Uint64(b[2:]), seqno: binary.BigEndian.Uint64(b[10:]), rev: binary.BigEndian.Uint64(b[18:]),
		flags: binary.BigEndian.Uint32(b[26:]), expiry: binary.BigEndian.Uint32(b[30:]), deleteTime: binary.BigEndian.Uint32(b[34:]),
	}
	flags := b[0]
	b = b[itemFixed:]
	switch {
	case flags&itemPrepared != 0:
		it.kind = prepared
	case flags&itemAborted != 0:
		it.kind = aborted
	}
	if flags&itemDurable != 0 {
		if len(b) < durableFixed {
			return item{}, disk.ErrShort
		}
		it.level = mcbp.DurabilityLevel(b[0])
		it.prior, it.since = binary.BigEndian.Uint64(b[1:]), binary.BigEndian.Uint64(b[9:])
		b = b[durableFixed:]
	}
	if len(b) > 0 || !it.deleted {
		it.value = b[:len(b):len(b)]
	}
	if plainKey(key) == "" || len(key) > maxDocumentKey || it.seqno == 0 || len(it.value) > maxStored {
		return item{}, disk.ErrContent
	}
	return it, nil
}
