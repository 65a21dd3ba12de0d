package kvnode

import (
	"cmp"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// flusher writes a bucket to disk in the background. Writers only notify it of which vbuckets have
// changed. Unwritten documents stay in their vbuckets, and versions that are replaced before the
// flush are never written, so the bucket's memory quota also bounds the backlog.
type flusher struct {
	b       *bucket
	file    *disk.File
	limiter *rateLimiter

	mu sync.Mutex
	// queue lists the vbuckets that have unwritten changes, in the order in which they changed and
	// without duplicates.
	//
	// passed is a channel that is closed once all of those changes are on disk. It is nil unless a
	// caller of [flusher.barrier] is waiting for that.
	queue  []uint16
	queued map[uint16]bool
	passed chan struct{}
	wake   chan struct{}
	// expedited is signalled when a client waits for persistence. compact means that a compaction
	// was requested.
	expedited chan struct{}
	compact   bool

	// quit is closed when the node goes down. flush means that the flusher must then write the
	// remaining changes before it exits.
	quit  chan struct{}
	flush bool
	once  sync.Once
	done  chan struct{}
	err   error

	trouble diskTrouble
	// failed is signalled when a write fails.
	failed chan struct{}
}

const (
	// flushLimit is the transaction size, in bytes, at which no more vbuckets are added to the
	// transaction.
	flushLimit = 4 << 20
	// commitOverhead is the cost of a transaction beyond its data, in bytes.
	commitOverhead = 4 << 10
	// A failed write is retried after a delay, which doubles.
	firstFlushRetry = 100 * time.Millisecond
	lastFlushRetry  = 5 * time.Second
	// After each round of writes, the flusher pauses to let changes accumulate. The pause is
	// gatherFactor times as long as the round took, but at most gatherLimit.
	gatherFactor = 4
	gatherLimit  = 250 * time.Millisecond
)

var errFrozen = errors.New("kvnode: the node is going down")

func newFlusher(b *bucket, file *disk.File, l *rateLimiter) *flusher {
	return &flusher{
		b: b, file: file, limiter: l, queued: map[uint16]bool{},
		wake: make(chan struct{}, 1), expedited: make(chan struct{}, 1), quit: make(chan struct{}), done: make(chan struct{}),
		failed: make(chan struct{}, 1),
	}
}

// push queues a changed vbucket. It never blocks, and may be called with the vbucket locked.
func (fl *flusher) push(vb uint16) {
	fl.mu.Lock()
	if !fl.queued[vb] {
		fl.queued[vb] = true
		fl.queue = append(fl.queue, vb)
	}
	fl.mu.Unlock()
	wake(fl.wake)
}

// barrier returns a channel that is closed when everything queued so far is on disk. If the node
// goes down first, the channel is never closed.
func (fl *flusher) barrier() <-chan struct{} {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.passed == nil {
		fl.passed = make(chan struct{})
	}
	wake(fl.wake)
	fl.expedite()
	return fl.passed
}

// expedite tells the flusher that a client is waiting for the current changes to be persisted. It
// never blocks, and may be called with the vbucket locked.
func (fl *flusher) expedite() { wake(fl.expedited) }

// gather lets changes accumulate unless a client is waiting for persistence. Larger rounds are
// cheaper: the disk writes whole pages, so documents in the same page share its cost, and a
// frequently changed document is written only once.
func (fl *flusher) gather(took time.Duration) {
	limit := time.NewTimer(min(gatherFactor*took, gatherLimit))
	defer limit.Stop()
	select {
	case <-fl.quit:
	case <-fl.expedited:
	case <-limit.C:
	}
}

func (fl *flusher) take() (vbs []uint16, passed chan struct{}) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	vbs, passed = fl.queue, fl.passed
	fl.queue, fl.passed = nil, nil
	clear(fl.queued)
	return vbs, passed
}

// end stops the flusher and waits for it to exit. If flush is set, the flusher first writes the
// remaining changes at full speed and marks the file as complete; otherwise those changes are lost.
// Only the first call's flush argument counts.
func (fl *flusher) end(flush bool) error {
	fl.once.Do(func() {
		fl.flush = flush
		close(fl.quit)
	})
	<-fl.done
	if errors.Is(fl.err, errFrozen) {
		return nil
	}
	return fl.err
}

// run is the flusher's goroutine.
func (fl *flusher) run() {
	defer close(fl.done)
	for {
		select {
		case <-fl.quit:
			fl.err = fl.finalFlush()
			return
		case <-fl.wake:
		}
		began := time.Now()
		vbs, passed := fl.take()
		if fl.err = fl.round(vbs); fl.err != nil {
			return
		}
		fl.shrink()
		if passed != nil {
			close(passed)
		}
		fl.gather(time.Since(began))
	}
}

// finalFlush runs when the flusher stops. On a clean shutdown, it writes the remaining changes and
// marks the file as cleanly closed. Otherwise it does nothing.
func (fl *flusher) finalFlush() error {
	if !fl.flush {
		return nil
	}
	for vbs, _ := fl.take(); len(vbs) > 0; vbs, _ = fl.take() {
		if err := fl.round(vbs); err != nil {
			return err
		}
	}
	if err := fl.setClean(true); err != nil && !disk.IsFull(err) { // as in engines, the stop then counts as a crash
		return err
	}
	return nil
}

// setClean records in the file whether the node was stopped cleanly.
func (fl *flusher) setClean(clean bool) error {
	if err := fl.b.node.diskError(fl.b.name); err != nil {
		return err
	}
	return fl.file.SetClean(clean)
}

// inFlightBatch is a batch being written, with the vbucket copy v that it belongs to. v is nil if
// the batch drops the vbucket.
type inFlightBatch struct {
	v *vbucket
	batch
}

// round writes the unwritten changes of the given vbuckets to disk, several vbuckets per
// transaction. Failed writes are retried, so round only returns an error if the node is going down.
func (fl *flusher) round(vbs []uint16) error {
	for len(vbs) > 0 {
		var flights []inFlightBatch
		size := int64(commitOverhead)
		for len(vbs) > 0 && size < flushLimit {
			f := fl.capture(vbs[0])
			vbs = vbs[1:]
			flights = append(flights, f)
			size += f.size()
		}
		if err := fl.commit(flights, size); err != nil {
			return err
		}
	}
	return nil
}

// capture collects the changes of vb that are currently waiting to be written.
func (fl *flusher) capture(vb uint16) inFlightBatch {
	v := fl.b.vb(vb)
	if v == nil {
		return inFlightBatch{nil, batch{vb: vb, drop: true}}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.deleted {
		return inFlightBatch{nil, batch{vb: vb, drop: true}}
	}
	v.unflushed = false
	changes := itemsOf(v.items.since(nil, v.disk.captured))
	return inFlightBatch{v, v.disk.capture(vb, v.header(), changes)}
}

// commit writes batches within the disk's rate limit.
func (fl *flusher) commit(flights []inFlightBatch, size int64) error {
	changes := changesOf(flights)
	err := fl.retry(fl.quit, func() error {
		fl.b.node.beforeDisk(fl.b.name, DiskWrite, fl.quit)
		if !fl.stopping() && !fl.limiter.wait(size, fl.quit) && !fl.flush {
			return errFrozen
		}
		if err := fl.b.node.diskError(fl.b.name); err != nil {
			return err
		}
		return fl.file.Write(changes, fl.mayCommit)
	})
	if err == nil {
		notifyFlushed(flights)
	}
	return err
}

func changesOf(flights []inFlightBatch) []disk.Change {
	changes := make([]disk.Change, len(flights))
	for i := range flights {
		changes[i] = flights[i].change()
	}
	return changes
}

// notifyFlushed tells the copies that their batches are on disk.
func notifyFlushed(flights []inFlightBatch) {
	for _, f := range flights {
		if f.v != nil {
			f.v.handleFlushed(f.batch)
		}
	}
}

func (fl *flusher) stopping() bool { return isClosed(fl.quit) }

// mayCommit returns errFrozen if the flusher is stopping without a final flush.
func (fl *flusher) mayCommit() error {
	if fl.stopping() && !fl.flush {
		return errFrozen
	}
	return nil
}

// diskTrouble tracks failed disk writes, for reporting in statistics and to clients. While writes
// fail, documents stay in memory.
type diskTrouble struct {
	failures atomic.Uint64
	// why is the last failure; nil if a write has succeeded since.
	why atomic.Pointer[string]
}

// reason is why the last write failed; empty if it succeeded.
func (t *diskTrouble) reason() string {
	if why := t.why.Load(); why != nil {
		return *why
	}
	return ""
}

// forClients tells a client why writes to disk are failing, or returns "" if they aren't. Unlike
// [diskTrouble.reason], it reveals no details of the node's file system.
func (t *diskTrouble) forClients() string {
	switch why := t.reason(); {
	case why == "":
		return ""
	case strings.HasPrefix(why, diskFull):
		return "the node's " + diskFull
	}
	return "the node's disk takes no writes"
}

const diskFull = "disk is full"

// forClients describes err for clients. It reveals whether the disk is full, but no other details.
func forClients(err error) string {
	if disk.IsFull(err) {
		return "the node's " + diskFull
	}
	return ""
}

// retry repeats a write until it succeeds; the log and the statistics say why it fails. Once quit
// is closed, the next attempt is the last one.
func (fl *flusher) retry(quit <-chan struct{}, write func() error) error {
	for retry := firstFlushRetry; ; retry = min(2*retry, lastFlushRetry) {
		err := write()
		if err == nil {
			if fl.trouble.why.Swap(nil) != nil {
				fl.b.node.log.Info("flush_resumed", "bucket", fl.b.name, "file", fl.file.Path())
			}
			return nil
		}
		if isClosed(quit) {
			return err
		}
		why := err.Error()
		if disk.IsFull(err) {
			why = diskFull + ": " + why
		}
		fl.trouble.failures.Add(1)
		wake(fl.failed)
		if before := fl.trouble.why.Swap(&why); before == nil || *before != why {
			fl.b.node.log.Error("flush_failed", "bucket", fl.b.name, "file", fl.file.Path(), "err", why)
		}
		select {
		case <-quit:
		case <-time.After(retry):
		}
	}
}

// statDiskFailures reports the number of failed writes. It also reports why writes are failing,
// under a key that real engines do not have.
func statDiskFailures(b *bucket, s stats, _ []string) mcbp.Status {
	if b.flusher == nil {
		return mcbp.StatusKeyNotFound
	}
	s.addUint("ep_data_write_failed", b.flusher.trouble.failures.Load())
	s.addUint("ep_data_read_failed", 0)
	if why := b.flusher.trouble.reason(); why != "" {
		s.add("disk_error", why)
	}
	return mcbp.StatusSuccess
}

// markDirty tells the flusher, if there is one, that the copy differs from the disk. The caller
// holds mu.
func (v *vbucket) markDirty() {
	if fl := v.bucket.flusher; fl != nil && !v.unflushed {
		v.unflushed = true
		fl.push(v.id)
	}
}

// expedite tells the flusher, if there is one, that a client is waiting for the copy's changes to
// be on disk.
func (v *vbucket) expedite() {
	if fl := v.bucket.flusher; fl != nil {
		fl.expedite()
	}
}

// persistedSeqno is the newest seqno that survives a restart. Without a disk, it is the high seqno.
// The caller holds mu.
func (v *vbucket) persistedSeqno() uint64 {
	if v.bucket.flusher == nil {
		return v.high
	}
	return v.disk.persisted
}

// persistedSnapshot returns the range of the snapshot that contains the newest seqno on disk. If
// that seqno completes the snapshot, start and end both equal it. The caller holds mu.
func (v *vbucket) persistedSnapshot() (start, end uint64) {
	if v.bucket.flusher == nil {
		return v.snapshot()
	}
	return v.disk.snapStart, v.disk.snapEnd
}

// header returns the copy's header, as it is stored on disk. The caller holds mu.
func (v *vbucket) header() header {
	h := header{State: v.state, Topology: v.topology, Log: append(failoverLog(nil), v.log...), High: v.high, LastCAS: v.lastCAS}
	h.SnapStart, h.SnapEnd = v.snapshot()
	if v.state == mcbp.VBucketActive && v.high == v.promotedAt {
		h.SnapStart = v.promotedFrom
	}
	h.HighPrepared, h.HighCompleted = v.durability.highPrepared, v.durability.highCompleted
	present := v.items.tally
	present.VBucket = v.id
	h.Tally, h.Damage = &present, v.damage
	return h
}

// handleFlushed records that a batch is on disk, and wakes everything that waited for it.
func (v *vbucket) handleFlushed(b batch) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.disk.recordCommit(b)
	v.wakeDiskStreams()
	v.releaseWaiters()
	if !v.deleted {
		v.progress()
	}
}

// restoreVBucket builds a vbucket from its data on disk. It only queues the vbucket for writing if
// the restart has changed it, for example by adding an entry to its failover log.
func restoreVBucket(b *bucket, id uint16, found header, items []*item, clean bool) *vbucket {
	events := eventsIn(items)
	collections := firstManifest.open.with(events...)
	if m := b.manifest.Load(); m != nil && m.uid > collections.uid {
		clean = false // as in engines, the events that an active is about to add get a branch of their own
	}
	h := found.afterRestart(clean, newUUID())
	v := &vbucket{
		id: id, bucket: b, state: h.State, topology: h.Topology, log: h.Log, high: h.High, lastCAS: h.LastCAS,
		snapStart: h.SnapStart, snapEnd: h.SnapEnd, disk: foundOnDisk(found), durability: b.newDurability(),
		writers: map[uint64]*syncWrite{}, promotedFrom: found.SnapStart, promotedAt: found.High,
		checkpoint: checkpoint{start: found.SnapStart},
	}
	v.durability.highPrepared = h.HighPrepared
	v.durability.highCompleted = h.HighCompleted
	v.damage = h.Damage
	if len(events) > 0 {
		v.collections.Store(collections)
	}
	for _, it := range items {
		v.items.put(it)
		switch it.kind {
		case document:
			v.noteExpiry(it)
		case prepared:
			v.durability.prepare(preparedWrite{seqno: it.seqno, key: it.key, level: it.level})
		}
	}
	v.count()
	v.visible = v.findVisible()
	if h.Log.uuid() != found.Log.uuid() {
		v.markDirty()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.handleRoleChanged()
	// If the copy is active, the call above may have added collection events to bring it up to date
	// with the bucket's manifest. A real 8.0 engine may start a new checkpoint for each such event.
	// Imitate that by starting the open checkpoint at the last event.
	if v.high > h.High+1 {
		v.checkpoint.beginAt(v.high)
	}
	return v
}

// awaitDisk waits for reached, up to the timeout of a SEQNO_PERSISTENCE. On a timeout, the status
// is a temporary failure. alive is false if the connection has ended in the meantime and needs no
// answer.
func (c *conn) awaitDisk(reached <-chan struct{}) (status mcbp.Status, alive bool) {
	return c.awaitDiskFor(reached, c.node.opts.PersistenceTimeout)
}

func (c *conn) awaitDiskFor(reached <-chan struct{}, limit time.Duration) (status mcbp.Status, alive bool) {
	c.flush()
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	select {
	case <-reached:
		return mcbp.StatusSuccess, true
	case <-timeout.C:
		return mcbp.StatusTemporaryFailure, true
	case <-c.done:
		return 0, false
	}
}

// Real engines have one file per vbucket, which grows until it is compacted. This node has one file
// per bucket and reuses free space, so compaction is only worthwhile after many deletions.
//
// When the file is worth compacting, the node's statistics divide the file's unused space among the
// vbuckets, in proportion to their sizes. The first COMPACT_DB, for any vbucket, then compacts the
// whole file.

// compactExtras is the length of COMPACT_DB's extras: two purge limits, a flag for dropping
// tombstones, the vbucket, and padding.
const compactExtras = 24

// compact answers COMPACT_DB.
func (c *conn) compact(b *bucket, f mcbp.Frame) *mcbp.Packet {
	extras := f.Extras()
	switch v := b.vb(f.VBucket()); {
	case len(extras) != compactExtras || f.KeyLen() != 0 || extras[17] != 0 || binary.BigEndian.Uint32(extras[20:]) != 0:
		return c.answer(f, mcbp.StatusInvalid)
	case b.flusher == nil:
		return c.answer(f, mcbp.StatusNotSupported)
	case v == nil:
		return c.answer(f, mcbp.StatusNotMyVBucket)
	case c.end() != nil:
		return c.answer(f, mcbp.StatusNotSupported) // waiting would hold the streams up
	default:
		v.expireDue(c.node.opts.Now()) // engines expire the documents that they come across
		if status, alive := c.awaitDisk(b.flusher.compactionDone()); alive {
			return c.answer(f, status)
		}
	}
	return nil
}

// compactionDone asks the flusher to compact the file, and returns a channel that is closed when
// the flusher has dealt with the request. The flusher skips the compaction if the file has little
// unused space.
func (fl *flusher) compactionDone() <-chan struct{} {
	fl.mu.Lock()
	fl.compact = true
	fl.mu.Unlock()
	return fl.barrier()
}

// shrink compacts the file if that was requested. Failures leave it as it is.
func (fl *flusher) shrink() {
	fl.mu.Lock()
	asked := fl.compact
	fl.compact = false
	fl.mu.Unlock()
	if !asked {
		return
	}
	before := fl.file.Unused()
	if before == 0 {
		return
	}
	if err := fl.file.Shrink(); err != nil {
		fl.b.node.log.Error("compaction_failed", "bucket", fl.b.name, "file", fl.file.Path(), "err", err)
		return
	}
	fl.b.node.log.Info("file_compacted", "bucket", fl.b.name, "file", fl.file.Path(), "freed", before)
}

// kind returns the engines' name for the bucket's type.
func (b *bucket) kind() string {
	if b.flusher == nil {
		return "ephemeral"
	}
	return "persistent"
}

// statConfig reports the parts of the bucket's configuration that managers use.
func statConfig(b *bucket, s stats, _ []string) mcbp.Status {
	s.storage(b)
	s.parameters(b)
	s.addUint("ep_max_vbuckets", uint64(len(b.vbs)))
	if b.ephemeral {
		s.add("ep_ephemeral_full_policy", cmp.Or(b.FullPolicy, "auto_delete"))
	} else {
		s.add("ep_item_eviction_policy", map[bool]string{false: "value_only", true: "full_eviction"}[b.FullEviction])
	}
	s.addUint("ep_max_size", uint64(b.quota.Load()))
	if b.dbname != "" {
		s.add("ep_dbname", b.dbname)
	}
	s.addUint("ep_sync_writes_max_allowed_replicas", cmp.Or(b.DurableCopies, maxChain)-1)
	return mcbp.StatusSuccess
}

// statDiskInfo reports the disk space of the bucket or, with "detail", of each vbucket.
func statDiskInfo(b *bucket, s stats, args []string) mcbp.Status {
	detail := len(args) == 1 && args[0] == "detail"
	switch {
	case b.flusher == nil:
		return mcbp.StatusKeyNotFound
	case len(args) > 0 && !detail:
		return mcbp.StatusInvalid
	}
	total, unused := uint64(0), b.flusher.file.Unused()
	sizes := make([]uint64, len(b.vbs))
	for v := range b.copies() {
		sizes[v.id] = v.size()
		total += sizes[v.id]
	}
	if !detail {
		s.addUint("ep_db_data_size", total)
		s.addUint("ep_db_file_size", total+unused)
		// Real engines don't report the following statistics.
		reusable, _ := b.flusher.file.Pages()
		s.addUint("disk_reusable", reusable)
		if free, ok := b.node.disk.Free(); ok {
			s.addUint("disk_free", free)
		}
		return mcbp.StatusSuccess
	}
	for v := range b.copies() {
		size := sizes[v.id]
		share := float64(size+1) / float64(total+uint64(len(sizes)))
		s.addUint(v.statPrefix()+":data_size", size)
		s.addUint(v.statPrefix()+":file_size", size+uint64(share*float64(unused)))
	}
	return mcbp.StatusSuccess
}

// size is the size of the copy's items in bytes.
func (v *vbucket) size() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return uint64(v.items.size)
}

// DiskStalled is the value of [Options].DiskRate that makes the disk hang.
const DiskStalled = -1

// rateLimiter limits the speed of a disk.
type rateLimiter struct {
	mu      sync.Mutex
	rate    int64
	changed chan struct{}
}

func newRateLimiter(rate int64) *rateLimiter {
	return &rateLimiter{rate: rate, changed: make(chan struct{})}
}

// set changes the rate, also for waits in progress.
func (l *rateLimiter) set(rate int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = rate
	close(l.changed)
	l.changed = make(chan struct{})
}

func (l *rateLimiter) get() (rate int64, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rate, l.changed
}

// wait sleeps for as long as the disk would need for the given bytes. It returns false if quit is
// closed first.
func (l *rateLimiter) wait(bytes int64, quit <-chan struct{}) bool {
	for left := float64(bytes); left > 0; {
		rate, changed := l.get()
		if rate == 0 {
			break
		}
		var over <-chan time.Time
		var timer *time.Timer
		if rate > 0 {
			timer = time.NewTimer(time.Duration(left / float64(rate) * float64(time.Second)))
			over = timer.C
		}
		since := time.Now()
		select {
		case <-quit:
		case <-over:
			left = 0
		case <-changed:
			if rate > 0 {
				left -= time.Since(since).Seconds() * float64(rate)
			}
		}
		if timer != nil {
			timer.Stop()
		}
		if isClosed(quit) {
			return false
		}
	}
	return true
}
