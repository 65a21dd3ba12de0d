package clusterbackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	defaults "github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
)

// Restore restores a cluster backup into the job's cluster. That cluster must have no documents,
// unless they were written by an unfinished restore of the same source cluster. A dry run changes
// nothing. The policy applies to each bucket.
//
// A backup folder can hold backups of several clusters. The from parameter selects one by name or
// UUID, and may be empty if there is only one.
//
// If one bucket fails, the others are still restored. The users are restored last, so that
// applications can't log in while documents are still being written.
//
// To finish an unfinished restore, call Restore again. If the first attempt got as far as restoring
// the users, applications may have changed data since. The second attempt then only restores the
// buckets that failed or are empty. Restoring the other buckets or the users again would bring back
// deleted documents and old passwords.
func (j *Job) Restore(ctx context.Context, from string, policy backup.Policy) (done Result[backup.Restored], err error) {
	dryRun := policy.DryRun
	s, all, err := j.chosenCluster(from)
	if err != nil {
		return done, err
	}
	buckets, err := j.plan(ctx, s, all)
	if err != nil {
		return done, err
	}
	status, err := j.Manager.Status(ctx)
	if err != nil {
		return done, err
	}
	filled, err := j.withDocuments(ctx, status.Buckets)
	if err == nil && len(filled) > 0 && status.Restoring.From != s.Cluster.UUID {
		err = fmt.Errorf("the cluster has documents in %s, so nothing was restored; "+
			"use --bucket for one deleted bucket, or backup restore to write into a bucket that is in use",
			strings.Join(filled, ", "))
	}
	if err != nil {
		return done, err
	}
	mark := cluster.Restoring{From: s.Cluster.UUID}
	if status.Restoring.From == mark.From {
		mark = status.Restoring
	}
	buckets = slices.DeleteFunc(buckets, func(b plannedBucket) bool {
		restored := len(mark.Buckets) > 0 && !slices.Contains(mark.Buckets, b.Name) && slices.Contains(filled, b.Name)
		if restored {
			j.Warn(fmt.Sprintf("%q is skipped, because an earlier attempt has restored it", b.Name))
		}
		return restored
	})
	for i := range buckets {
		j.adapt(&buckets[i], status.Status, filled)
	}
	if err := j.checkRoom(ctx, buckets, status.Status, dryRun); err != nil {
		return done, err
	}
	if err := checkExpiries(buckets, policy); err != nil {
		return done, err
	}
	done.DryRun = dryRun
	if !dryRun {
		if err := j.markUnfinished(ctx, mark); err != nil {
			return done, err
		}
	}
	var left []string
	for _, b := range buckets {
		one, failed := j.restoreBucket(ctx, b, policy)
		err = errors.Join(err, done.add(b.Name, one, one.Backup != 0, failed))
		if ctx.Err() != nil {
			return done, err
		} else if failed != nil {
			left = append(left, b.Name)
		}
	}
	if len(mark.Buckets) == 0 {
		loginsWork, failed := false, error(nil)
		if !dryRun {
			loginsWork, failed = j.restoreSettings(ctx, s)
		}
		err = errors.Join(err, failed)
		if failed == nil {
			done.Settings, done.Config = s.Saved, filepath.Join(j.Folder, clustersDir, s.Cluster.UUID, configName)
		} else if !loginsWork {
			return done, err
		}
	}
	if dryRun {
		return done, err
	}
	mark.Buckets = left
	if len(left) == 0 {
		return done, errors.Join(err, j.Manager.SetRestoring(ctx, cluster.Restoring{}))
	}
	return done, errors.Join(err, j.markUnfinished(ctx, mark))
}

// chosenCluster returns the settings of the cluster to restore, and those of all clusters in the
// folder. It fails if there is no manager to restore into.
func (j *Job) chosenCluster(from string) (chosen *settings, all []*settings, err error) {
	all, unreadable := loadSettings(j.Folder)
	chosen, err = choose(all, from, j.Folder)
	if unreadable != nil && (from == "" || err != nil) {
		return nil, nil, unreadable
	}
	return chosen, all, cmp.Or(err, j.NoManager)
}

// markUnfinished tells the manager that a restore is unfinished, and which folder the restore reads
// from.
func (j *Job) markUnfinished(ctx context.Context, mark cluster.Restoring) (err error) {
	if mark.Folder, err = filepath.Abs(j.Folder); err != nil {
		return err
	}
	return j.Manager.SetRestoring(ctx, mark)
}

func (j *Job) source(b plannedBucket) backup.Source {
	return backup.Source{Folder: j.bucketFolder(b.Name), Backup: b.number, Warn: j.Warn}
}

// checkRoom fails if a bucket's memory quota is too low for the documents in its backup.
//
// If that bucket doesn't exist yet, checkRoom creates it empty, so that the operator can raise its
// quota and try again. A dry run creates nothing.
func (j *Job) checkRoom(ctx context.Context, buckets []plannedBucket, status cluster.Status, dryRun bool) (err error) {
	for i := range buckets {
		b := &buckets[i]
		if b.missing == nil {
			quiet := j.source(*b)
			quiet.Warn = nil
			b.contents, b.missing = backup.Measure(ctx, quiet, defaults.MaxTTL(b.BucketSettings), j.Progress)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		needed := b.neededQuota(status)
		if needed == 0 {
			continue
		}
		text := fmt.Sprintf("on these nodes, %q needs a quota of about %s instead of %s for its %d documents, so nothing was restored",
			b.Name, printable.Size(uint64(needed)), printable.Size(uint64(b.quota())), b.contents.Restored.Restored)
		var uncreated error
		if b.existing == nil && !dryRun {
			uncreated = j.createBucket(ctx, *b)
		}
		if uncreated == nil && (b.existing != nil || !dryRun) {
			text += ". " + advice.QuotaForRestore(b.Name, needed).String()
		}
		err = errors.Join(err, errors.New(text), uncreated)
	}
	for _, warning := range diskWarnings(buckets, status) {
		j.Warn(warning)
	}
	return err
}

// checkExpiries fails if a maximum TTL that was saved with a bucket would make the bucket's older
// documents expire early, unless the policy allows that.
func checkExpiries(buckets []plannedBucket, policy backup.Policy) (err error) {
	for _, b := range buckets {
		for _, text := range b.contents.Shortened {
			err = errors.Join(err, fmt.Errorf("%q: %s", b.Name, text))
		}
	}
	if err == nil || policy.DryRun || policy.ShortenExpiry {
		return nil
	}
	return fmt.Errorf("nothing was restored: %w\n%s", err, advice.ShortenExpiry)
}

func (j *Job) restoreBucket(ctx context.Context, b plannedBucket, policy backup.Policy) (done backup.Restored, err error) {
	dryRun := policy.DryRun
	if !dryRun {
		err = j.createBucket(ctx, b)
	}
	if err = cmp.Or(err, b.missing); err != nil {
		return done, err
	}
	if dryRun && (b.existing == nil || b.replaces) {
		for _, warning := range b.contents.Restored.Warnings {
			j.Warn(warning)
		}
		return b.contents.Restored, nil
	}
	policy.WholeManifest = true
	if dryRun && b.edits.MaxTTL != "" {
		policy.PlannedMaxTTL = new(defaults.MaxTTL(b.edits))
	}
	return backup.Restore(ctx, j.source(b), j.access(b.Name), policy, j.Progress)
}

// choose picks the cluster to restore, since a backup folder can hold backups of several clusters.
// If the operator's choice is ambiguous, choose fails rather than taking the newest backup. That
// backup may be of the new, still empty cluster that the operator is restoring into.
func choose(all []*settings, from, folder string) (*settings, error) {
	chosen := slices.DeleteFunc(slices.Clone(all), func(s *settings) bool {
		return from != "" && from != s.Cluster.UUID && from != s.Cluster.Name
	})
	switch {
	case len(all) == 0:
		return nil, noSettings(folder)
	case len(chosen) == 1:
		return chosen[0], nil
	}
	var text strings.Builder
	text.WriteString("choose one of the clusters in " + folder + " with --cluster:")
	for _, s := range all {
		fmt.Fprintf(&text, "\n  %s (%s), last saved %s", s.Cluster.UUID, printable.Line(s.Cluster.Name), s.Saved.Format(time.RFC3339))
	}
	return nil, errors.New(text.String())
}

// plannedBucket describes how one bucket is going to be restored. Its number field identifies the
// backup to restore from. Its missing field is an error if the bucket has no backup, or a damaged
// one.
type plannedBucket struct {
	bucket

	number   int
	missing  error
	contents backup.Contents
	// The existing field is the target cluster's bucket of the same name, or nil if there is none.
	// The replaces field is true if the restore must delete and recreate that bucket, because it
	// has the wrong number of replicas, or differs in a setting that can't be changed. A bucket
	// with documents is never deleted.
	existing *cluster.BucketStatus
	replaces bool
	// edits holds the settings that the restore will change in the existing bucket, to make it
	// match the backup.
	edits cluster.BucketSettings
}

// config returns a configuration with the number of vbuckets and the quota that the bucket will
// have after the restore. If the backup lacks them, they get their default values.
func (b *plannedBucket) config() cluster.BucketConfig {
	config := cluster.BucketConfig{Name: b.Name, VBuckets: b.VBuckets, QuotaBytes: b.QuotaBytes}
	if b.existing != nil && !b.replaces {
		config.VBuckets, config.QuotaBytes = b.existing.VBuckets, max(b.QuotaBytes, b.existing.QuotaBytes)
	}
	config, _ = defaults.CheckBucket(config) // the manager reports invalid settings
	return config
}

func (b *plannedBucket) vbuckets() int { return max(b.config().VBuckets, 1) }

func (b *plannedBucket) quota() int64 { return b.config().QuotaBytes }

// plan lists the buckets to restore, and chooses a backup for each.
//
// These are the buckets in the saved settings s, plus any newer buckets that have a backup in the
// folder. Settings are only saved if a manager is reachable, so a backup made without a manager can
// include buckets that s doesn't know.
func (j *Job) plan(ctx context.Context, s *settings, all []*settings) (buckets []plannedBucket, err error) {
	for _, b := range s.Buckets {
		buckets = append(buckets, plannedBucket{bucket: b})
	}
	names, err := bucketNames(ctx, j.Folder)
	for _, name := range names {
		if !slices.ContainsFunc(buckets, func(b plannedBucket) bool { return b.Name == name }) {
			buckets = append(buckets, plannedBucket{Name: name})
		}
	}
	ours := func(b backup.Summary) bool {
		return s.hasUUID(b.UUID) ||
			(b.Started.After(s.Saved) && !slices.ContainsFunc(all, func(other *settings) bool { return other.hasUUID(b.UUID) }))
	}
	for i := range buckets {
		b := &buckets[i]
		list, unreadable := backup.List(ctx, j.bucketFolder(b.Name))
		b.missing = cmp.Or(unreadable, errors.New("it has no complete backup"))
		for _, made := range slices.Backward(list) {
			if made.State == backup.Unfinished {
				j.Warn(fmt.Sprintf("backup %d of %q is unfinished", made.Number, b.Name))
			} else if made.UUID == "" || ours(made) { // an index that can't be read must fail the restore, not bring back older documents
				b.number, b.missing = made.Number, nil
				break
			}
		}
		switch {
		case b.UUID == "" && b.missing != nil:
			j.Warn(fmt.Sprintf("the folder of %q is left out, because the cluster had no such bucket at its last backup", b.Name))
		case b.UUID == "":
			j.Warn(fmt.Sprintf("%q gets the default settings, because it was created after the settings were last saved", b.Name))
		}
	}
	return slices.DeleteFunc(buckets, func(b plannedBucket) bool { return b.UUID == "" && b.missing != nil }), err
}

// withDocuments lists the buckets that have documents. It asks the nodes, because the counts in the
// status may be old.
func (j *Job) withDocuments(ctx context.Context, buckets []cluster.BucketStatus) (names []string, err error) {
	for _, b := range buckets {
		n, err := backup.Count(ctx, j.access(b.Name))
		if err != nil {
			return nil, fmt.Errorf("counting the documents in %q: %w", b.Name, err)
		}
		if n > 0 {
			names = append(names, b.Name)
		}
	}
	return names, nil
}

func active(status cluster.Status) []cluster.Member {
	return slices.DeleteFunc(slices.Clone(status.Members), func(m cluster.Member) bool { return m.Membership != cluster.Active })
}

// adapt works out how to give the target cluster a bucket with the settings from the backup.
//
// The cluster may already have an empty bucket of that name, such as the one that "shearpin init"
// configures. The restore will change that bucket's settings if it can, and otherwise delete and
// recreate the bucket. Either way, the bucket keeps its directory. It also keeps its quota if that
// exceeds the saved quota, because the operator may have raised it for this restore.
func (j *Job) adapt(b *plannedBucket, status cluster.Status, filled []string) {
	replicas, nodes := 1, len(active(status))
	if b.Replicas != nil {
		replicas = *b.Replicas
	}
	if replicas >= nodes { // durable writes might be impossible
		j.Warn(fmt.Sprintf("%q gets %d replicas instead of %d, because there are too few nodes", b.Name, nodes-1, replicas))
		replicas = nodes - 1
	}
	b.Replicas = &replicas
	if at := slices.IndexFunc(status.Buckets, func(has cluster.BucketStatus) bool { return has.Name == b.Name }); at >= 0 {
		has := &status.Buckets[at]
		b.existing, b.Directory = has, has.Directory
		var fixed []string
		for _, s := range defaults.Table(b.Kind) {
			saved, actual := s.OrDefault(b.Bucket), s.OrDefault(has)
			switch {
			case b.UUID == "" || saved == actual:
				continue
			case s.Changes:
				s.Set(&b.edits, saved)
			default:
				fixed = append(fixed, s.Name)
			}
			// If the backup has no value for a setting, the restore resets that setting to its
			// default. Warn about that, because the original bucket may not have had the default:
			// the oldest backups lack these settings.
			if s.Tracked && s.In(b.Bucket) == "" && (s.Changes || !slices.Contains(filled, b.Name)) {
				j.Warn(fmt.Sprintf("%q gets %s %s instead of %s, because the backup has no other value", b.Name, s.Name, saved, actual))
			}
		}
		b.replaces = b.UUID != "" && !slices.Contains(filled, b.Name) && (len(fixed) > 0 || has.Replicas != replicas)
		if len(fixed) > 0 && !b.replaces {
			j.Warn(fmt.Sprintf("%q has documents, so it keeps settings that differ from the saved ones: %s",
				b.Name, strings.Join(fixed, ", ")))
		}
		if b.QuotaBytes != 0 && has.QuotaBytes > b.QuotaBytes {
			j.Warn(fmt.Sprintf("%q keeps its quota of %s; the saved one is %s",
				b.Name, printable.Size(uint64(has.QuotaBytes)), printable.Size(uint64(b.QuotaBytes))))
			b.QuotaBytes = has.QuotaBytes
		}
	}
	b.Directory = defaults.GivenDirectory(b.Directory)
	if err := defaults.CheckNewDirectory(b.Directory); err != nil && (b.existing == nil || b.replaces) {
		j.Warn(fmt.Sprintf("%q gets the default directory instead of %q: %v", b.Name, b.Directory, err))
		b.Directory = ""
	}
}

// createBucket ensures that the bucket b exists with the planned settings.
func (j *Job) createBucket(ctx context.Context, b plannedBucket) (err error) {
	b.AnyVBuckets = b.VBuckets != 0 && !defaults.IsUsualVBuckets(b.VBuckets)
	if b.replaces {
		err = j.replaceBucket(ctx, b.Bucket)
	} else if b.existing == nil {
		_, err = j.Manager.CreateBucket(ctx, b.Bucket)
	}
	if err == nil && b.QuotaBytes != 0 {
		_, err = j.Manager.EditBucket(ctx, b.Name, cluster.BucketEdit{
			QuotaBytes: &b.QuotaBytes, Copy: &b.Copy,
			Compaction: cmp.Or(b.Compaction, &cluster.BucketCompaction{}), BucketSettings: b.edits,
		})
	}
	return err
}

// replaceBucket deletes a bucket and creates it again. The operator has asked for no deletion, so
// the users get back the roles that they lose by it.
func (j *Job) replaceBucket(ctx context.Context, b client.Bucket) error {
	before, err := j.Manager.Users(ctx)
	if err != nil {
		return err
	}
	if _, err = j.Manager.DeleteBucket(ctx, b.Name, client.Erase{Confirm: true}); err == nil {
		_, err = j.Manager.CreateBucket(ctx, b)
	}
	for _, user := range before.Users {
		if slices.ContainsFunc(user.Roles, func(role cluster.Role) bool { return strings.HasSuffix(string(role), ":"+b.Name) }) {
			_, failed := j.Manager.EditUser(ctx, user.Name, cluster.UserEdit{Roles: user.Roles})
			err = errors.Join(err, failed)
		}
	}
	return err
}

// restoreSettings restores the rebalance throttle, the automatic failover settings and the users.
//
// It only sets the throttle and the failover settings if they differ from the current ones. Setting
// them has a lasting side effect: values set through the API take precedence over the manager's
// configuration file.
//
// The loginsWork result reports whether the manager has stored the users. It may be true even if
// err is not nil.
func (j *Job) restoreSettings(ctx context.Context, s *settings) (loginsWork bool, err error) {
	note := func(what string, failed error) {
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("restoring %s: %w", what, failed))
		}
	}
	throttle, failed := j.Manager.Throttle(ctx)
	if failed == nil && throttle != s.Throttle {
		_, failed = j.Manager.SetThrottle(ctx, s.Throttle)
	}
	note("the throttle", failed)
	auto, failed := j.Manager.AutoFailover(ctx)
	if failed == nil && !reflect.DeepEqual(auto.AutoFailoverSettings, s.AutoFailover) {
		wanted := s.AutoFailover
		if wanted.HandOver == nil && auto.HandOver != nil { // nil would leave it on
			wanted.HandOver = new(false)
		}
		_, failed = j.Manager.SetAutoFailover(ctx, wanted)
	}
	note("the settings of automatic failover", failed)
	if s.Users != nil {
		users, failed := j.Manager.RestoreUsers(ctx, cluster.SavedUsers{Accounts: s.Users})
		loginsWork = failed == nil
		for node, why := range users.Behind {
			failed = errors.Join(failed, fmt.Errorf("%s doesn't have them yet: %s", node, why))
		}
		note("the users", failed)
	}
	return loginsWork, err
}
