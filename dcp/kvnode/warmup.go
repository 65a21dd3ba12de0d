package kvnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode/internal/disk"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// warmup loads a bucket from disk after a restart. Until it is done, the bucket refuses every
// command, except a few STAT groups.
type warmup struct {
	file  *disk.File
	began time.Time
	// Closing quit interrupts the warm-up. done is closed when the warm-up has ended. The fields
	// err, damaged and took are valid from then on.
	quit, done chan struct{}
	once       sync.Once
	err        error
	damaged    *DamagedError
	took       time.Duration
	// manifest is the collections manifest that was given when the bucket was created, or nil. As
	// in real engines, it takes precedence over the manifest on disk, which is only used if this
	// field is nil.
	manifest *manifest
	// clean means that the node was last stopped cleanly. shortened is non-nil if the file's newest
	// transaction is damaged, in which case the newest writes may be missing.
	clean     bool
	shortened error
	// unsaved means that a disk write failed when the warm-up tried to save the vbuckets' states.
	// As in real engines, the bucket then refuses ENABLE_TRAFFIC until it has been unloaded and
	// loaded again.
	unsaved atomic.Bool

	// reading is a semaphore that lets one reader at a time wait for the disk's rate limiter. It is
	// a channel rather than a mutex for the sake of tests that use testing/synctest, whose clock
	// doesn't advance while a goroutine waits for a mutex.
	reading chan struct{}
	// loaded is the number of documents loaded so far. expected is the number on disk, or negative
	// if unknown.
	loaded, expected atomic.Int64
	reported         atomic.Int64

	mu sync.Mutex
	// setAside is the name under which the damaged file will be kept; empty if nothing is damaged.
	setAside string
}

func newWarmup(file *disk.File) *warmup {
	return &warmup{file: file, quit: make(chan struct{}), done: make(chan struct{}), reading: make(chan struct{}, 1)}
}

func (w *warmup) cut() { w.once.Do(func() { close(w.quit) }) }

// These are the only STAT groups that a bucket answers while it is warming up.
const (
	warmupGroup = "warmup"
	uuidGroup   = "uuid"
)

func answeredWhileWarming(f mcbp.Frame) bool {
	group := string(f.Key())
	return f.Opcode() == mcbp.OpStat && (group == warmupGroup || group == uuidGroup)
}

// refusalWhileWarming returns the status with which a bucket refuses op while it is warming up.
// That is usually a temporary failure. For a few commands, real engines instead answer as if the
// bucket had no vbuckets, and so does this node.
func refusalWhileWarming(op mcbp.Opcode) mcbp.Status {
	switch op {
	case mcbp.OpGetLocked, mcbp.OpRangeScanCreate, mcbp.OpObserveSeqno:
		return mcbp.StatusNotMyVBucket
	case mcbp.OpGetRandomKey:
		return mcbp.StatusKeyNotFound
	}
	return mcbp.StatusTemporaryFailure
}

var errDown = errors.New("kvnode: the node is down")

// isWarmingUp reports whether the bucket is not ready yet. If its disk is broken, it never will be.
func (b *bucket) isWarmingUp() bool {
	if b.warmup == nil {
		return false
	}
	ended, err := b.warmup.outcome()
	return !ended || err != nil
}

// outcome reports whether the warm-up has ended, and its error if it failed. w.err must not be read
// before the warm-up has ended.
func (w *warmup) outcome() (ended bool, err error) {
	if isClosed(w.done) {
		return true, w.err
	}
	return false, nil
}

// warmUp runs the warm-up, in its own goroutine, and then starts the flusher.
func (b *bucket) warmUp() {
	w := b.warmup
	defer close(w.done)
	w.began = time.Now()
	err := b.load(w)
	if err == nil {
		err = b.openForWriting(w)
	}
	w.took = time.Since(w.began)
	w.err = err
	if err != nil {
		if !errors.Is(err, errDown) {
			b.node.log.Error("warmup_failed", "bucket", b.name, "err", err)
		}
		close(b.flusher.done)
		return
	}
	w.damaged = b.damageError()
	if w.damaged != nil {
		b.node.log.Error("vbuckets_damaged", "bucket", b.name, "vbs", w.damaged.VBuckets,
			"set_aside_as", w.damaged.File, "err", w.damaged.Cause)
	}
	select { // a write that was repeated until it succeeded doesn't count
	case <-b.flusher.failed:
	default:
	}
	for range b.copies() { // engines write the state of every copy, not only of actives
		w.unsaved.Store(b.isDegraded() && b.node.diskError(b.name) != nil)
		break
	}
	go b.flusher.run()
	select { // engines have their new failover entries on disk before anybody sees them
	case <-b.flusher.barrier():
	case <-b.flusher.failed:
		w.unsaved.Store(b.isDegraded())
	case <-w.quit:
	}
	b.node.log.Info("warmup_finished", "bucket", b.name, "documents", w.loaded.Load(), "took", w.took)
}

// load reads all vbuckets, several at once. Those that are damaged become empty copies.
func (b *bucket) load(w *warmup) error {
	state, err := w.file.State()
	if err != nil {
		w.damage(err)
	}
	w.clean = state.Clean
	if w.shortened = w.file.CheckEnds(); w.shortened != nil {
		w.clean = false
		b.node.log.Error("transaction_lost", "bucket", b.name, "err", w.shortened)
	}
	m := w.manifest
	if m == nil {
		if m, err = storedManifest(w.file); err != nil {
			return err
		}
	}
	b.manifest.Store(m)
	ids, err := w.file.VBuckets(len(b.vbs))
	if err != nil {
		w.damage(err)
	}
	if state.VBuckets != nil {
		ids = slices.Compact(slices.Sorted(slices.Values(slices.Concat(ids, state.VBuckets))))
	} else if err != nil { // any vbucket may have been in the damaged part
		ids = ids[:0]
		for id := range b.vbs {
			ids = append(ids, uint16(id))
		}
	}
	w.expected.Store(countItems(w.file, ids))
	var next atomic.Int64
	var readers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), len(ids)) {
		readers.Go(func() {
			for i := next.Add(1) - 1; int(i) < len(ids); i = next.Add(1) - 1 {
				if !b.loadOne(w, ids[i]) {
					return
				}
			}
		})
	}
	readers.Wait()
	if w.isInterrupted() {
		return errDown
	}
	return nil
}

// storedManifest returns the manifest of the bucket's collections that is on disk; nil
// if there is none.
func storedManifest(f *disk.File) (*manifest, error) {
	text, err := f.Manifest()
	if text == nil || err != nil {
		return nil, err
	}
	m, status := parseManifest(text)
	if status != mcbp.StatusSuccess {
		return nil, &CorruptError{File: f.Path(), Cause: fmt.Errorf("manifest: %w", disk.ErrContent)}
	}
	return m, nil
}

func (w *warmup) isInterrupted() bool { return isClosed(w.quit) }

// loadOne reads a vbucket. It returns false if the warm-up is interrupted.
func (b *bucket) loadOne(w *warmup, id uint16) bool {
	b.node.beforeDisk(b.name, DiskRead, w.quit)
	h, items, err := readCopy(w.file, id)
	if err != nil {
		h, items = h.afterDamage(w.damage(err), newUUID()), nil
	}
	found := batch{write: items}
	w.reading <- struct{}{}
	alive := b.flusher.limiter.wait(found.size(), w.quit)
	<-w.reading
	if !alive || w.isInterrupted() {
		return false
	}
	b.vbs[id].Store(restoreVBucket(b, id, h, items, w.clean))
	w.loaded.Add(int64(len(items)))
	w.report(b)
	return true
}

// damage is called when a vbucket, or another part of the file, can't be read. It returns a record
// for a vbucket's [header], with the cause and the name under which the damaged file will be kept.
// All vbuckets of a bucket share one file, so every call returns the same name.
func (w *warmup) damage(err error) *damage {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.setAside == "" {
		w.setAside = w.file.SetAsideAs()
	}
	if corrupt, ok := errors.AsType[*CorruptError](err); ok {
		err = corrupt.Cause
	}
	return &damage{File: filepath.Base(w.setAside), Why: err.Error()}
}

// openForWriting opens the file for writing. If anything in it is damaged, a new one
// takes its place.
func (b *bucket) openForWriting(w *warmup) error {
	if w.setAside == "" {
		err := w.file.Reopen(false)
		if _, ok := errors.AsType[*CorruptError](err); !ok {
			for range 2 { // write twice, because bbolt falls back to the previous transaction if the newest meta page is damaged
				if err == nil && w.clean {
					err = b.flusher.retry(w.quit, func() error { return b.flusher.setClean(false) })
				}
			}
			return err
		}
		b.node.log.Error("file_damaged", "bucket", b.name, "err", err) // all documents can be read nevertheless
		w.damage(err)
		if err := w.file.Reopen(true); err != nil {
			return err
		}
	}
	return b.replaceFile(w)
}

// progressInterval is the interval at which a warm-up logs its progress.
const progressInterval = 2 * time.Second

// report logs the progress of the warm-up, unless it has done so recently.
func (w *warmup) report(b *bucket) {
	since := int64(time.Since(w.began) / progressInterval)
	if before := w.reported.Load(); since > before && w.reported.CompareAndSwap(before, since) {
		b.node.log.Info("warmup_progress", "bucket", b.name, "documents", w.loaded.Load(), "of", w.estimate())
	}
}

// estimate formats the number of documents on disk for statistics, or returns "unknown".
func (w *warmup) estimate() string {
	if n := w.expected.Load(); n >= 0 {
		return strconv.FormatInt(n, 10)
	}
	return "unknown"
}

// statWarmup reports the warm-up's progress with the keys that engines use. It adds a key for each
// damaged vbucket, which engines don't have.
func statWarmup(b *bucket, s stats, args []string) mcbp.Status {
	if len(args) != 0 {
		return mcbp.StatusInvalid
	}
	w := b.warmup
	if w == nil {
		w = newWarmup(nil)
	}
	thread, state := "complete", "done"
	if b.isWarmingUp() {
		thread, state = "running", "loading data"
	}
	s.add("ep_warmup", "enabled")
	s.add("ep_warmup_thread", thread)
	s.add("ep_warmup_state", state)
	s.add("ep_warmup_oom", "0") // everything is loaded, whatever the quota
	for _, key := range []string{"ep_warmup_key_count", "ep_warmup_value_count"} {
		s.add(key, strconv.FormatInt(w.loaded.Load(), 10))
	}
	for _, key := range []string{"ep_warmup_estimated_key_count", "ep_warmup_estimated_value_count"} {
		s.add(key, w.estimate())
	}
	if thread == "complete" {
		s.add("ep_warmup_time", strconv.FormatInt(w.took.Microseconds(), 10))
	}
	if _, err := w.outcome(); err != nil {
		s.add("error", err.Error())
	} else if b.flusher != nil && b.flusher.trouble.reason() != "" {
		s.add("error", b.flusher.trouble.reason())
	}
	for v := range b.copies() {
		if d := v.damageCause(); d != nil {
			s.add(v.statPrefix()+":damaged", d.File+": "+d.Why)
		}
	}
	return mcbp.StatusSuccess
}

// problem returns the error of a finished warm-up, or nil.
func (w *warmup) problem() error {
	switch {
	case w.err != nil:
		return w.err
	case w.damaged != nil:
		return errors.Join(w.damaged, w.shortened)
	}
	return w.shortened
}

// Warm waits until every bucket has been loaded after a start or restart, and returns nil if all
// buckets are fully usable. Otherwise it returns the joined errors of the buckets: a [DamagedError]
// if vbuckets could not be read, a [CorruptError] if the newest writes may be missing, or another
// error if the bucket cannot be used at all. If ctx ends first, the error wraps the context's
// error.
func (n *Node) Warm(ctx context.Context) error {
	err := n.unreadableBuckets()
	for _, b := range n.allBuckets() {
		if b.warmup == nil {
			continue
		}
		select {
		case <-ctx.Done():
			return errors.Join(err, fmt.Errorf("kvnode: bucket %q is still warming up: %w", b.name, ctx.Err()))
		case <-b.warmup.done:
			// Ignore the error of a bucket that was deleted meanwhile.
			if problem := b.warmup.problem(); problem != nil && n.bucket(b.name) == b {
				err = errors.Join(err, fmt.Errorf("kvnode: bucket %q: %w", b.name, problem))
			}
		}
	}
	return err
}

// readCopy returns a vbucket's header and its items, oldest first. On error, it still returns the
// header if the header is intact.
func readCopy(f *disk.File, id uint16) (header, []*item, error) {
	var c storedCopy
	if err := f.Read(id, &c.header, c.add, func() { copyValues(c.list) }); err != nil {
		if !c.Valid() {
			c.header = header{}
		}
		return c.header, nil, err
	}
	items, err := c.items(id, func(what string, cause error) error { return f.Corrupt(id, what, cause) })
	return c.header, items, err
}

// storedCopy is a vbucket that is being read from a file.
type storedCopy struct {
	header
	list []item
}

func (c *storedCopy) add(key string, record []byte) error {
	it, err := decodeItem(key, record)
	if err == nil && it.seqno > c.High {
		err = disk.ErrContent
	}
	c.list = append(c.list, it)
	return err
}

// items checks that the items are complete, and returns them oldest first.
func (c *storedCopy) items(id uint16, corrupt func(what string, cause error) error) ([]*item, error) {
	items := make([]*item, len(c.list))
	for i := range c.list {
		items[i] = &c.list[i]
	}
	slices.SortFunc(items, func(a, b *item) int { return cmp.Compare(a.seqno, b.seqno) })
	present := tally{VBucket: id}
	for i, it := range items {
		if i > 0 && it.seqno == items[i-1].seqno {
			return nil, corrupt(fmt.Sprintf("document %q", plainKey(it.key)), disk.ErrContent)
		}
		present.add(it.seqno)
	}
	if c.Tally != nil && present != *c.Tally {
		return nil, corrupt("documents", fmt.Errorf("%+v instead of %+v", present, *c.Tally))
	}
	return items, nil
}

// copyValues copies the items' values out of the memory-mapped file. It uses a single allocation,
// because a vbucket has thousands of values.
func copyValues(items []item) {
	size := 0
	for i := range items {
		size += len(items[i].value)
	}
	values := make([]byte, 0, size)
	for i := range items {
		if v := items[i].value; v != nil {
			start := len(values)
			values = append(values, v...)
			items[i].value = values[start:len(values):len(values)]
		}
	}
}

// countItems returns the number of items in vbuckets, or -1 if that is not known.
func countItems(f *disk.File, ids []uint16) (items int64) {
	for _, id := range ids {
		var h header
		if f.ReadHeader(id, &h) != nil || h.Tally == nil {
			return -1
		}
		items += int64(h.Tally.Items)
	}
	return items
}

// The code below handles buckets whose file is damaged.
//
// A copy with missing documents must never be mistaken for a complete one. A manager might make it
// the active, and its replicas would then roll back to match it. So if any part of a vbucket can't
// be read, the node discards all of that copy's documents. It makes the copy look like one whose
// first backfill was interrupted: it is not active, and its last complete snapshot ends at seqno 0.
// A manager refills such a copy from another one, or reports that no other copy exists.
//
// The readable vbuckets are written to a new file. The damaged file is kept under another name, and
// never deleted, in case somebody wants to rescue documents from it.

// ErrDirectoryInUse means that another running node, in this or another process, is using
// [Options].Dir.
var ErrDirectoryInUse = disk.ErrInUse

// CorruptError means that a file in the node's directory has invalid content.
type CorruptError = disk.CorruptError

// DamagedError means that some vbuckets of a bucket could not be read from disk. The bucket still
// serves its other vbuckets.
type DamagedError struct {
	Bucket string
	// VBuckets lists the damaged vbuckets in ascending order. Their copies on this node are empty
	// and not active. A vbucket stops counting as damaged once it is made active or is filled from
	// another copy.
	VBuckets []uint16
	// File is the path of the damaged file, which is kept with its full contents.
	File string
	// Cause is the [CorruptError] of the first damaged vbucket.
	Cause error
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("%d damaged vbuckets, the first is %d: %v", len(e.VBuckets), e.VBuckets[0], e.Cause)
}

func (e *DamagedError) Unwrap() error { return e.Cause }

// damageCause returns why the copy has lost its documents, or nil.
func (v *vbucket) damageCause() *damage {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.damage
}

// damageError returns an error that lists the copies that have lost their documents, or nil if
// there are none.
func (b *bucket) damageError() (e *DamagedError) {
	for v := range b.copies() {
		d := v.damageCause()
		if d == nil {
			continue
		}
		if e == nil {
			file := filepath.Join(b.node.opts.Dir, d.File)
			e = &DamagedError{Bucket: b.name, File: file, Cause: &CorruptError{File: file, Cause: errors.New(d.Why)}}
		}
		e.VBuckets = append(e.VBuckets, v.id)
	}
	return e
}

// replaceFile writes all copies to a new file, which replaces the damaged one. If the disk is full,
// it waits until there is room.
func (b *bucket) replaceFile(w *warmup) error {
	var other *disk.File
	err := b.flusher.retry(w.quit, func() (err error) {
		other, err = w.file.Replacement()
		return err
	})
	for next := 0; err == nil && next < len(b.vbs); {
		var flights []inFlightBatch
		size := int64(commitOverhead)
		for ; next < len(b.vbs) && size < flushLimit; next++ {
			if v := b.vbs[next].Load(); v != nil {
				v.mu.Lock()
				v.disk = neverPersisted()
				v.mu.Unlock()
				f := b.flusher.capture(v.id)
				flights, size = append(flights, f), size+f.size()
			}
		}
		err = b.flusher.retry(w.quit, func() error {
			if !b.flusher.limiter.wait(size, w.quit) {
				return errDown
			}
			return other.Write(changesOf(flights), func() error { return nil })
		})
		if err == nil {
			notifyFlushed(flights)
		}
	}
	if err == nil { // so that the previous transaction, to which bbolt may fall back, is complete too
		err = b.flusher.retry(w.quit, func() error { return other.SetClean(false) })
	}
	if err != nil {
		if other != nil {
			err = errors.Join(err, other.Close())
		}
		return err
	}
	return w.file.ReplaceBy(other, w.setAside)
}
