package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
)

// A catch-up is an incremental restore. Suppose that backup 3 of a source bucket has been restored
// into a target bucket. A catch-up to backup 5 then writes only the changes between those two
// backups to the target.
//
// That is only correct if no client has written to the target in the meantime. Seqnos alone can't
// prove this, because expirations and the catch-up's own writes raise them too. So the catch-up
// streams the target's recent changes over DCP, both before and after it writes, and checks that
// each is an expiration or was written by a catch-up.
//
// A checkpoint file in the backup folder records how far the target has been checked. It saves
// time, and lets an interrupted catch-up continue. Without a usable checkpoint, the catch-up
// compares the whole target with the backups, and requires it to equal one of them.

// catchUp is a catch-up in progress.
type catchUp struct {
	*restoration
	checkpoint

	progress Progress
	// backups lists the backups of the original bucket, up to and including the one being restored.
	// history[i] has the scopes and collections of backups[i].
	backups []entry
	history []layout
	// target holds the changes that [catchUp.readTarget] last fetched from the target bucket, so
	// that they can be checked for client writes.
	target reading
	// hasWritten means that all changes have been written to the bucket, and it only remains to
	// verify them.
	hasWritten bool
}

// A reading is a temporary backup of the target bucket's changes since the checkpoint, or of the
// whole bucket if there is no usable checkpoint. A [catchUp] uses it to check that no client has
// written to that bucket.
type reading struct {
	entry
	layout
}

func (t reading) hasRolledBack() bool {
	return slices.ContainsFunc(t.index.VBuckets, func(v vbucket) bool { return v.Full })
}

// CheckCatchUp refuses options that contradict [Policy].CatchUp.
func CheckCatchUp(from Source, policy Policy) error {
	isPartial := from.SkipDamaged || len(from.Collections)+len(from.Keys)+len(from.Prefixes) > 0
	if policy.CatchUp && (isPartial || !reflect.DeepEqual(policy, Policy{CatchUp: true, BypassManager: policy.BypassManager})) {
		return errors.New("--catch-up can't be combined with --overwrite, --delete, --dry-run, --shorten-expiry, " +
			"or flags that select documents")
	}
	return nil
}

func (r *restoration) catchUp(ctx context.Context, from Source, progress Progress) (done Restored, err error) {
	if err := CheckCatchUp(from, r.policy); err != nil {
		return done, err
	}
	r.policy.Overwrite, r.policy.Delete = true, true
	c := &catchUp{restoration: r, progress: progress}
	if err := c.choose(from); err != nil {
		return done, err
	}
	release, err := acquire(from.Folder)
	if err != nil {
		return done, err
	}
	defer release()
	defer func() { err = errors.Join(err, os.RemoveAll(c.path(trashName))) }()
	drops, err := c.plan(ctx)
	if err != nil {
		return done, fmt.Errorf("nothing was changed in %q: %w", r.bucket.name, err)
	}
	if err := c.begin(ctx, drops); err != nil {
		return done, err
	}
	done, err = r.writeAll(ctx, progress)
	done.Since = c.Applied
	done.Dropped = drops
	if err != nil {
		return done, err
	}
	return done, c.finish(ctx)
}

func (c *catchUp) path(name string) string { return filepath.Join(c.source.Folder, name) }

// choose selects the backup to restore, and lists the earlier backups of the same bucket.
func (c *catchUp) choose(from Source) error {
	c.source = &source{Source: from}
	s := c.source
	switch err := s.choose(); {
	case err != nil:
		return err
	case s.unfinished != 0:
		return fmt.Errorf("backup %d is unfinished; repeat backup create first", s.unfinished)
	case s.index.Node != "":
		return fmt.Errorf("%s has the diverged changes of a node, not a whole bucket", s.Folder)
	case s.index.UUID == c.bucket.identity.uuid:
		return fmt.Errorf("this bucket %q is the source of the backups; connect to the cluster that they were restored into", c.bucket.name)
	}
	for _, e := range s.entries {
		if e.complete() && e.index.identity() == s.index.identity() {
			l, err := layoutOf(e)
			if err != nil {
				return err
			}
			c.backups = append(c.backups, e)
			c.history = append(c.history, l)
		}
	}
	return nil
}

// plan works out what the catch-up has to do, without changing the target bucket. It finds out
// which backup was last fully restored, and verifies the files of the backups after that one. It
// returns the collections and scopes that must be dropped from the bucket.
func (c *catchUp) plan(ctx context.Context) (drops []string, err error) {
	resumed, err := c.resume(ctx)
	if err == nil && !resumed {
		err = c.identify(ctx)
	}
	if err != nil {
		return nil, err
	}
	changes, err := changesSince(c.backups, c.Applied)
	if err != nil {
		return nil, err
	}
	if err := c.source.check(ctx, changes, c.progress); err != nil {
		return nil, err
	}
	return c.obsolete(c.target.layout, c.history)
}

// resume loads the checkpoint of an earlier catch-up, and returns an error if a client has changed
// the target bucket since. It returns false if the checkpoint is unusable. That is the case if
// there is none for this bucket, or if the bucket can no longer stream all changes since the
// checkpoint, for example after a rollback.
func (c *catchUp) resume(ctx context.Context) (bool, error) {
	switch err := ReadSealed(c.path(checkpointName), &c.checkpoint); {
	case errors.Is(err, fs.ErrNotExist), errors.As(err, new(*damageError)):
		return false, nil
	case err != nil, (identity{c.UUID, len(c.Positions)}) != c.bucket.identity:
		return false, err
	}
	config, err := c.bucket.readConfig(ctx)
	if err != nil || c.TombstoneEdit != c.bucket.tombstoneEdit || mayPurgeWithin(config, time.Since(c.Checked)) {
		return false, err
	}
	if err := c.readTarget(ctx); err != nil || c.target.hasRolledBack() {
		return false, err
	}
	if c.Begun > c.source.number {
		return false, fmt.Errorf("it already has changes of backup %d", c.Begun)
	}
	at := slices.IndexFunc(c.backups, func(e entry) bool { return e.index.ID == c.ID })
	if at < 0 {
		return false, nil
	}
	begun, err := changesSince(c.backups[:at+1], c.Applied)
	if err == nil {
		err = c.requireEqual(ctx, someWritten, side{c.history[at].names, begun})
	}
	if isDifference(err) {
		err = fmt.Errorf("clients have written to it since the last catch-up: %w. If they have switched, the move is over. "+
			"Otherwise undo their changes and delete %s; or, %s", err, c.path(checkpointName), advice.StartOver)
	}
	return true, err
}

// identify compares all documents of the target bucket with the backups, to find the newest backup
// that the bucket equals.
func (c *catchUp) identify(ctx context.Context) error {
	c.checkpoint = checkpoint{
		UUID: c.bucket.identity.uuid, Positions: make([]position, c.bucket.identity.vbuckets), Collections: map[uint32]uint32{0: 0},
	}
	if err := c.readTarget(ctx); err != nil {
		return err
	}
	var closest *comparer
	var closestAt int
	for at := len(c.backups) - 1; at >= 0 && (closest == nil || closest.differences > 0); at-- {
		whole, err := chainOf(c.backups[:at+1])
		if err != nil {
			return err
		}
		result, err := c.compare(ctx, wholeBucket, side{c.history[at].names, whole.vbuckets()})
		if err != nil {
			return err
		}
		if closest == nil || result.differences < closest.differences {
			closest = result
			closestAt = at
		}
	}
	c.Applied = c.backups[closestAt].number
	ids := c.target.ids()
	for _, l := range c.history[:closestAt+1] { // an earlier backup may have had the same documents, and more empty collections
		for origin, name := range l.names {
			if id, ok := ids[name]; ok {
				c.Collections[id] = origin
			}
		}
	}
	err := closest.verdict(ctx)
	if isDifference(err) {
		return fmt.Errorf("it equals none of the backups: compared with backup %d, %w. Either no restore has completed, or %s. "+
			"If clients have switched, the move is over; %s", c.Applied, err, causes, advice.StartOver)
	}
	return err
}

const causes = "a client, an eviction or a maximum TTL has changed documents"

// begin records in the checkpoint that the catch-up has started to change the target bucket. It
// then drops the given collections and scopes from the bucket, and prepares the collections that
// will receive documents.
func (c *catchUp) begin(ctx context.Context, drops []string) error {
	c.Begun = c.source.number
	c.ID = c.source.index.ID
	if err := c.save(); err != nil {
		return err
	}
	if len(drops) > 0 {
		if _, err := c.editManifest(ctx, collections.Restore{Drop: drops}); err != nil {
			return fmt.Errorf("the source has dropped %s; drop it in %q too, and repeat: %w",
				strings.Join(drops, ", "), c.bucket.name, cmp.Or(refusalIn(err), err))
		}
	}
	if err := c.prepare(ctx, c.progress); err != nil {
		return err
	}
	c.Collections = map[uint32]uint32{}
	for origin, to := range c.collections {
		if to.refused != nil {
			return fmt.Errorf("create the collection %s in %q, and repeat: %w", to.name, c.bucket.name, to.refused)
		}
		c.Collections[to.id] = origin
	}
	return c.save()
}

// finish verifies that the target bucket's recent changes are exactly those that the [catchUp] has
// written. It then records in the [checkpoint] file that the backup has been applied.
func (c *catchUp) finish(ctx context.Context) error {
	c.hasWritten = true
	if err := c.readTarget(ctx); err != nil {
		return err
	}
	if c.target.hasRolledBack() {
		return fmt.Errorf("a vbucket %w", errFailedOver)
	}
	err := c.requireEqual(ctx, allWritten, side{c.source.names, c.source.vbuckets})
	if isDifference(err) {
		return fmt.Errorf("after the catch-up, %w from the backup, because %s; remove the cause, and repeat", err, causes)
	} else if err != nil {
		return err
	}
	c.Applied = c.Begun
	if _, err := c.obsolete(c.target.layout, []layout{c.source.layout}); err != nil {
		return err
	}
	return c.save()
}

// readTarget streams the target bucket's changes since c.Positions into temporary files, so that
// they can be checked for client writes.
//
// If this process is killed, the next one to lock the backup folder deletes the files.
func (c *catchUp) readTarget(ctx context.Context) (err error) {
	x := &index{Started: time.Now().UTC()}
	for _, p := range c.Positions {
		x.VBuckets = append(x.VBuckets, vbucket{position: p})
	}
	reader := &creation{bucket: c.bucket, dir: c.path(trashName), index: x, saved: time.Now(), expirations: true}
	reader.followsMoves = c.hasWritten
	if err = os.RemoveAll(reader.dir); err == nil {
		err = os.Mkdir(reader.dir, 0o700)
	}
	if err == nil {
		err = reader.streamAll(ctx, c.progress, "reading the bucket's changes")
	}
	if err == nil {
		err = reader.finish(ctx)
	}
	if err != nil {
		return fmt.Errorf("reading the bucket's changes: %w", err)
	}
	c.target.entry = reader.entry
	c.target.layout, err = layoutOf(reader.entry)
	return err
}

// compare looks for differences between the given changes from the backups and the target bucket's
// changes. It doesn't contact the bucket, but uses what [catchUp.readTarget] last read.
func (c *catchUp) compare(ctx context.Context, how comparison, backup side) (*comparer, error) {
	bucket := side{c.target.names, chain{c.target.entry}.vbuckets()}
	result := &comparer{how: how, bucket: bucket, backup: backup, now: time.Now(), progress: c.progress}
	return result, result.run(ctx)
}

func (c *catchUp) requireEqual(ctx context.Context, how comparison, backup side) error {
	result, err := c.compare(ctx, how, backup)
	if err != nil {
		return err
	}
	return result.verdict(ctx)
}

// save writes the [checkpoint] file, which declares the target bucket free of client writes up to
// the end of c.target. The caller must have verified that this is true.
func (c *catchUp) save() error {
	c.Checked = c.target.index.Started
	c.TombstoneEdit = c.bucket.tombstoneEdit
	for vb, v := range c.target.index.VBuckets {
		c.Positions[vb] = v.position
	}
	text, err := Seal(c.checkpoint)
	if err != nil {
		return err
	}
	return atomicfile.Replace(c.path(checkpointName), text, 0o600)
}
