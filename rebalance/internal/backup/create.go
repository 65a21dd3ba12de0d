package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/hoststat"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
)

// saveInterval is how often a running backup saves its index. A killed backup loses at most this
// much work, plus its open streams.
const saveInterval = time.Second

// Schedule says when backups are full, and how long they are kept. By default only the first is
// full, and all are kept.
type Schedule struct {
	Full bool
	// FullAfter makes a backup full if the last full one is at least this old.
	FullAfter time.Duration
	// Keep is how many intact full backups to keep, together with the incremental backups that
	// build on them. The bucket's older backups are deleted once the new backup is complete.
	Keep int
	// Quick checks the files of earlier backups only by their size, not their checksum, so that an
	// incremental backup doesn't get slower as the bucket grows. It can't be combined with Keep,
	// which needs to know which backups are intact.
	Quick bool
	// InConflict allows backing up a bucket whose nodes disagree about its collections. The backup
	// then gathers the collections from each vbucket, and renames conflicting ones so that all are
	// saved. This requires permission to read statistics.
	InConflict bool
	// Unadmitted also reads the engines that don't admit clients. After a restart, their copies may
	// be outdated until a manager has checked them.
	Unadmitted bool
	// MaxDiskUse is how full the backup may make the folder's file system, in percent; 0 means
	// [DefaultMaxDiskUse]. A backup that needs more room fails, and its files are deleted.
	MaxDiskUse int
	// Emptied returns the bucket's vbuckets that have lost all their data, unless an operator has
	// acknowledged the loss. Backups that hold the lost documents are exempt from deletion. A nil
	// Emptied means that there are no losses.
	//
	// If Emptied can't tell, it returns false, and the backup checks every vbucket's failover log
	// for signs of a loss.
	Emptied func(ctx context.Context, uuid string) (vbs []uint16, known bool)

	// measure replaces the measurement of the file system in tests.
	measure func() hoststat.Space
}

func (s Schedule) diskLimit(folder string) *diskLimit {
	limit := &diskLimit{percent: cmp.Or(s.MaxDiskUse, DefaultMaxDiskUse), measure: s.measure}
	if meter := hoststat.New(folder); limit.measure == nil {
		limit.measure = func() hoststat.Space { return meter.Disk("") }
	}
	return limit
}

// Created describes a new backup.
type Created struct {
	Summary
	// Resumed means that an interrupted backup was continued.
	Resumed bool `json:"resumed"`
	// Damage describes the damage to earlier backups that forced this one to be full, if any.
	Damage string `json:"damage,omitempty"`
	// PurgeUnknown means that the backup is full, because the user isn't allowed to read how long
	// the bucket keeps tombstones.
	PurgeUnknown bool `json:"purge_unknown,omitempty"`
	// Deleted has the numbers of the old backups that were deleted.
	Deleted []int `json:"deleted,omitempty"`
	// Foreign lists the backups that [Schedule].Keep never deletes: they belong to another bucket
	// with the same name, or their index is damaged.
	Foreign []int `json:"foreign,omitempty"`
	// Spared lists the old backups that were due for deletion, but were kept because they contain
	// documents that the bucket has lost.
	//
	// LossUnknown means that they were kept as a precaution: some vbuckets have been recreated, and
	// no manager could say whether the cause was a data loss or a flush.
	Spared      []int    `json:"spared,omitempty"`
	LossUnknown bool     `json:"loss_unknown,omitempty"`
	Warnings    []string `json:"warnings,omitempty"`
}

// Create adds a backup to a folder. The backup contains every write that was acknowledged before
// the call, unless the cluster has since lost that write. Create checks all files that a restore of
// the new backup needs.
func Create(ctx context.Context, from Access, folder string, when Schedule, progress Progress) (made Created, err error) {
	if when.Quick && when.Keep > 0 {
		return made, errors.New("a quick backup can't delete old ones, because it doesn't know which are intact")
	}
	started := time.Now().UTC()
	b, err := connect(ctx, from, when.Unadmitted)
	if err != nil {
		return made, err
	}
	defer b.routes.Close()
	release, err := acquire(folder)
	if err != nil {
		return made, err
	}
	defer release()
	c := &creation{bucket: b, inConflict: when.InConflict, limit: when.diskLimit(folder)}
	if err = c.begin(ctx, folder, when, started, &made, progress); isOutOfRoom(err) && made.Resumed {
		return made, giveUp(c.dir, err)
	} else if err != nil {
		return made, err
	}
	if err = c.streamAll(ctx, progress, "backing up vbuckets"); err == nil {
		c.askForLosses(ctx, when) // not earlier, because the streams may have waited for vbuckets to be recreated
		err = c.finish(ctx)
	}
	if isOutOfRoom(err) {
		return made, giveUp(c.dir, err)
	} else if err != nil {
		_ = saveUnfinished(c.dir, c.index) // if that fails too, the next backup continues from an earlier save
		return made, err
	}
	if err := checkChain(ctx, chain{c.entry}, checkContent, progress); err != nil {
		return made, fmt.Errorf("reading backup %d back: %w", c.number, err)
	}
	made.Summary = summaryOf(c.entry)
	made.Warnings = slices.Concat(made.Warnings, c.warnings)
	if when.Keep == 0 {
		return made, nil
	}
	entries, err := scan(folder)
	var old []entry
	old, made.Foreign = obsoleteBackups(entries, c.index.UUID, when.Keep, func(e entry) bool {
		return e.number == c.number || checkChain(ctx, chain{e}, checkContent, progress) == nil
	})
	if len(old) > 0 {
		var histories map[uint16][]mcbp.FailoverEntry
		if histories, err = b.histories(ctx, c.suspects); err != nil {
			old = nil
		}
		old, made.Spared = spareLost(entries, old, b.identity, histories)
		made.LossUnknown = c.lossUnknown && len(made.Spared) > 0
	}
	for _, e := range old {
		if err = discard(e.dir); err != nil {
			break
		}
		made.Deleted = append(made.Deleted, e.number)
	}
	if err != nil {
		return made, fmt.Errorf("backup %d is complete, but older ones could not be deleted: %w", c.number, err)
	}
	return made, nil
}

// creation is a backup that is being written.
type creation struct {
	bucket *bucket
	// limit is nil if the backup may fill its disk.
	limit *diskLimit
	// expirations, if set, asks the nodes to stream an expired document as an expiration, rather
	// than as an ordinary deletion.
	expirations bool
	// followsMoves lets an incremental backup of an ephemeral bucket continue after vbuckets may
	// have moved. It could then miss a deletion, so the next backup without followsMoves starts
	// again from seqno 0. See [vbucket.underMap].
	followsMoves bool
	// inConflict allows backing up a bucket whose nodes disagree about its collections. Any
	// warnings about the collections are gathered in the field warnings.
	inConflict bool
	warnings   []string
	// mu guards the index's vbuckets and the field saved.
	mu sync.Mutex
	entry
	saved time.Time
	// suspects lists the vbuckets that may have lost all their documents. If nobody could say which
	// ones have, lossUnknown is set, and suspects lists every vbucket.
	suspects    []uint16
	lossUnknown bool
}

// askForLosses records in the backup's index which vbuckets were recreated empty after a data loss,
// as reported by the [Schedule].Emptied callback. If the callback doesn't know, the index keeps the
// previous backup's list.
func (c *creation) askForLosses(ctx context.Context, when Schedule) {
	var vbs []uint16
	known := true
	if when.Emptied != nil {
		vbs, known = when.Emptied(ctx, c.index.UUID)
	}
	if !known {
		c.suspects, c.lossUnknown = c.bucket.vbuckets(), true
		return
	}
	c.suspects = slices.Compact(slices.Sorted(slices.Values(vbs)))
	c.index.Emptied = c.suspects
}

// begin decides whether to make a full backup, make an incremental one, or continue an interrupted
// one. It then saves the backup's initial index.
func (c *creation) begin(ctx context.Context, folder string, when Schedule, now time.Time, made *Created, progress Progress) error {
	entries, err := scan(folder)
	if err != nil {
		return err
	}
	for _, e := range entries {
		switch {
		case e.err != nil && !errors.As(e.err, new(*damageError)):
			return e.err
		case e.index != nil && e.index.Node != "":
			return fmt.Errorf("%s has the diverged changes of a node; use another folder for backups", folder)
		case e.index != nil && e.index.Bucket != c.bucket.name:
			return fmt.Errorf("%s has backups of the bucket %q; use one folder for each bucket", folder, e.index.Bucket)
		}
	}
	pi := planInputs{bucket: c.bucket.identity, now: now, full: when.Full, fullAfter: when.FullAfter}
	c.number = 1
	interrupted := false
	if n := len(entries); n > 0 {
		last := entries[n-1]
		c.number, interrupted = last.number+1, last.isUnfinished()
		if interrupted {
			c.number = last.number
			pi.unfinished = last.index
			entries = entries[:n-1]
		}
	}
	if n := len(entries); n > 0 && entries[n-1].number == c.number-1 && !entries[n-1].isUnfinished() {
		check := checkContent
		if when.Quick {
			check = checkSize
		}
		if pi.base, err = chainOf(entries); err == nil {
			err = checkChain(ctx, pi.base, check, progress)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			pi.base, made.Damage = nil, err.Error()
		}
	}
	if pi.base != nil || pi.unfinished != nil {
		config, err := c.bucket.readConfig(ctx)
		if isForbidden(err) {
			made.PurgeUnknown = pi.plan().Parent != ""
			pi.base, pi.unfinished = nil, nil
		} else if err != nil {
			return err
		}
		// Make a full backup if tombstones may have been purged since the previous one, because an
		// incremental backup would miss those deletions. We can't count on the engine to demand a
		// rollback: a vbucket copy that was built after the purge doesn't know about it.
		mayHavePurgedSince := func(x *index) bool {
			return x.TombstoneEdit != c.bucket.tombstoneEdit || mayPurgeWithin(config, now.Sub(x.Started))
		}
		if pi.base != nil && mayHavePurgedSince(pi.base.newest().index) {
			if when.Keep > 0 && pi.plan().Parent != "" {
				made.Warnings = append(made.Warnings, fmt.Sprintf("this backup of %q is full, because the previous one is older than "+
					"the bucket's tombstone_age or its last edit, or the bucket is a cache. If that happens each time, --keep %d keeps "+
					"no more than that many backups: raise --keep or tombstone_age, or back up more often", c.bucket.name, when.Keep))
			}
			pi.base = nil
		}
		if pi.unfinished != nil && mayHavePurgedSince(pi.unfinished) {
			pi.unfinished = nil
		}
	}
	x := pi.plan()
	c.dir = dirOf(folder, c.number)
	c.index = &x
	made.Resumed = x.ID != ""
	for _, e := range entries {
		if e.complete() && e.index.identity() == pi.bucket {
			x.Emptied = e.index.Emptied
		}
	}
	for vb, v := range x.VBuckets {
		for part, f := range v.Files {
			if checkContent(locatedFile{file: f, path: pathOf(c.dir, vb, part)}) != nil {
				x.VBuckets[vb] = fromScratch()
			}
		}
	}
	if interrupted && !made.Resumed {
		if err := discard(c.dir); err != nil {
			return err
		}
	}
	x.ID = cmp.Or(x.ID, rand.Text())
	x.Bucket = c.bucket.name
	x.Started = now
	x.TombstoneEdit = c.bucket.tombstoneEdit
	c.saved = time.Now()
	if err := atomicfile.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	return saveUnfinished(c.dir, c.index)
}

func (c *creation) streamAll(ctx context.Context, progress Progress, task string) error {
	m, err := c.bucket.routes.Map(ctx)
	if err != nil {
		return err
	}
	vbs := c.bucket.vbuckets()
	slices.SortStableFunc(vbs, func(a, b uint16) int { // so that workers rarely have to reconnect
		first, _ := m.Active(a)
		second, _ := m.Active(b)
		return cmp.Compare(first, second)
	})
	var producers []*producer
	defer func() {
		for _, p := range producers {
			p.close()
		}
	}()
	return inParallel(ctx, progress, task, vbs, func() func(context.Context, uint16) error {
		p, keys, w := new(producer), &producer{onlyKeys: true}, &changeWriter{limit: c.limit}
		producers = append(producers, p, keys)
		return func(ctx context.Context, vb uint16) error {
			if err := c.stream(ctx, p, keys, w, vb); err != nil {
				return fmt.Errorf("vbucket %d: %w", vb, err)
			}
			return nil
		}
	})
}

// stream saves the changes of one vbucket that the backup doesn't have yet. If the DCP stream
// breaks, what it has delivered is discarded, and the stream is requested again from the vbucket's
// current active. The producer keys is only used for a [skipCheck].
func (c *creation) stream(ctx context.Context, p, keys *producer, w *changeWriter, vb uint16) error {
	c.mu.Lock()
	v := c.index.VBuckets[vb]
	c.mu.Unlock()
	throttle := func(bytes int) error { return c.bucket.throttle(ctx, bytes) }
	received := 0
	var skips skipCheck
	read := func(m *route.Map, maySkip bool) error {
		if c.bucket.ephemeral && !c.followsMoves {
			v = v.underMap(fmt.Sprint(m.Epoch, ".", m.Rev))
		}
		frames := p.reader.Stream(v.request(vb))
		if maySkip {
			frames = skips.checked(frames, keys.reader.Stream(v.request(vb)))
		}
		end, f, err := w.save(pathOf(c.dir, int(vb), len(v.Files)), v.position, frames, throttle)
		received = f.Changes
		if err == nil {
			v = v.withFile(end, f)
		}
		return err
	}
	err := c.bucket.retry(ctx, 1, func(connecting context.Context, m *route.Map) (int, error) {
		addr, ok := m.Active(vb)
		if !ok {
			return 1, errors.New("it has no active")
		}
		if err := p.connect(ctx, connecting, c.bucket, addr, c.expirations); err != nil {
			return 1, err
		}
		// Ask after connecting, so that the answer isn't from before a restart of the engine.
		maySkip, err := c.bucket.maySkip(connecting, m, addr)
		if err == nil && maySkip {
			err = keys.connect(ctx, connecting, c.bucket, addr, false)
		}
		if err != nil {
			p.close()
			return 1, err
		}
		err = read(m, maySkip)
		if errors.Is(err, mcbp.StatusRollback) {
			v = fromScratch()
			err = read(m, maySkip)
		}
		if !p.reader.Idle() {
			p.close()
		}
		if err != nil {
			keys.close()
		}
		if errors.Is(err, vbstream.ErrStalled) {
			err = permanentError{fmt.Errorf("%s: %w", addr, err)}
		}
		return 1 - received, err // getting further than before is progress
	})
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index.VBuckets[vb] = v
	if time.Since(c.saved) < saveInterval {
		return nil
	}
	err = saveUnfinished(c.dir, c.index)
	c.saved = time.Now()
	return err
}

// finish adds the manifest, and completes the backup.
func (c *creation) finish(ctx context.Context) error {
	choose := c.manifestOfNodes
	if c.inConflict {
		choose = c.manifestOfCopies
	}
	manifest, err := choose(ctx)
	if err != nil {
		return fmt.Errorf("the collections manifest: %w", err)
	}
	x := *c.index
	x.Manifest = manifest.Text()
	m, err := c.bucket.routes.Newest(ctx)
	if err != nil {
		return err
	}
	if (identity{m.UUID(), m.VBuckets()}) != c.bucket.identity {
		return errReplaced
	}
	if x.Parent != "" && m.TombstoneEdit != c.bucket.tombstoneEdit {
		return errors.New("the bucket's tombstone_age was edited meanwhile, so deletions may be missing; repeat the command")
	}
	x.Finished = time.Now().UTC()
	if err = complete(c.dir, &x); err == nil {
		c.index = &x
	}
	return err
}

// producer holds the DCP connection over which one goroutine streams vbuckets from a node. The zero
// value is not connected.
type producer struct {
	// onlyKeys is as in [kv.DCPOpen].
	onlyKeys bool
	addr     string
	conn     net.Conn
	reader   *vbstream.Reader
	// unwatch stops the context from closing the connection.
	unwatch func() bool
}

// connect opens a DCP connection to addr, unless one is already open. The first context limits the
// lifetime of the connection, and the second only the attempt to connect.
func (p *producer) connect(ctx, connecting context.Context, b *bucket, addr string, expirations bool) error {
	if p.conn != nil && p.addr == addr {
		return nil
	}
	p.close()
	conn, err := kv.OpenDCP(connecting, b.routes.Endpoint(addr), kv.DCPOpen{
		Bucket: b.name, Name: "shearpin:backup:" + rand.Text(), Role: kv.Producer, OnlyKeys: p.onlyKeys,
	})
	if err != nil {
		return err
	}
	p.addr, p.conn, p.reader, p.unwatch = addr, conn, vbstream.NewReader(conn), context.AfterFunc(ctx, func() { kv.Abort(conn) })
	p.reader.Timeout = b.timeout
	if expirations { // the reader checks the answer
		if _, err = conn.Write(mcbp.Control{Key: "enable_expiry_opcode", Value: "true"}.Append(nil)); err != nil {
			p.close()
		}
	}
	return err
}

func (p *producer) close() {
	if p.conn != nil {
		p.unwatch()
		kv.Abort(p.conn)
		*p = producer{onlyKeys: p.onlyKeys}
	}
}
