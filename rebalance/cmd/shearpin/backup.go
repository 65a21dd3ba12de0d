package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/clusterbackup"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/config"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/console"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/serve"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/route"
	"github.com/shearpin/shearpin/rebalance/internal/util/printable"
	"github.com/shearpin/shearpin/rebalance/kvclient"
)

// Commands for backups of documents. Like get and set, they need no manager. Backups of the
// manager's store are in store.go.
type (
	backupCommand struct {
		Create  backupCreateCommand  `cmd:"" help:"Add a backup of a bucket's documents to a folder. All but the first are incremental."`
		List    backupListCommand    `cmd:"" help:"List the backups in a folder."`
		Check   backupCheckCommand   `cmd:"" help:"Compare all files in a folder with their checksums."`
		Show    backupShowCommand    `cmd:"" help:"Print the documents and deletions of a backup as JSON lines."`
		Restore backupRestoreCommand `cmd:"" help:"Write the documents of a backup into a bucket. By default, existing documents stay as they are."`

		CreateCluster  backupCreateClusterCommand  `cmd:"" help:"Back up all buckets, the users, the settings and the store to a folder."`
		RestoreCluster backupRestoreClusterCommand `cmd:"" help:"Restore all buckets, the users and the settings into a cluster without documents, or one deleted bucket."`
	}
	backupCreateCommand struct {
		Bucket     string `arg:"" help:"The bucket."`
		Quick      bool   `help:"Check only the sizes of earlier backups' files, instead of reading them. Excludes --keep."`
		InConflict bool   `help:"Save all versions of the collections that are in conflict, under new names."`
		folderArgument
		scheduleFlags
		transferFlags
	}
	backupListCommand struct {
		folderArgument

		JSON bool `name:"json" help:"Print the list as JSON."`
	}
	backupCheckCommand struct{ backupListCommand }
	backupShowCommand  struct {
		sourceFlags

		JSON bool `name:"json" help:"Print an error as a JSON line too."`
	}
	backupRestoreCommand struct {
		sourceFlags

		Bucket     string  `arg:"" help:"The bucket to write to. It must exist, and may have any name and number of vbuckets."`
		Overwrite  bool    `help:"Replace existing documents, even with older versions."`
		Delete     bool    `help:"Delete the documents that the backup has as deleted, even if they were written again since. With --overwrite, also those that have expired."`
		CatchUp    bool    `help:"Apply only the changes since the last restore, so that the bucket equals the backup. Refuses a bucket that clients have changed."`
		DryRun     bool    `help:"Count what would be written, skipped and deleted, and change nothing."`
		VBuckets   *string `name:"vbuckets" placeholder:"RANGES" help:"Only documents that belong to these vbuckets of the bucket, such as 0-99,512."`
		BeforeLoss bool    `help:"Take each of the --vbuckets from the last backup before that vbucket lost all documents and was recreated empty."`
		Into       *string `placeholder:"SCOPE.COLLECTION" help:"Write the one selected collection into this collection, and create it if necessary."`
		restoreFlags
		transferFlags

		policy backup.Policy
	}
)

// restoreFlags allow what a restore otherwise refuses.
type restoreFlags struct {
	ShortenExpiry bool `help:"Restore documents even if a maximum TTL makes them expire earlier than in the backup."`
	BypassManager bool `help:"Change collections on the engines if no manager does it. They conflict if somebody else changes them meanwhile."`
}

func (f *restoreFlags) newPolicy(dryRun bool) backup.Policy {
	return backup.Policy{ShortenExpiry: f.ShortenExpiry, BypassManager: f.BypassManager, DryRun: dryRun}
}

type scheduleFlags struct {
	Full      bool          `help:"Make a full backup."`
	FullAfter time.Duration `placeholder:"TIME" help:"Make a full backup if the last one is at least this old, such as 168h."`
	Keep      int           `placeholder:"N" help:"Afterwards, keep only a bucket's N newest intact full backups and their increments. Default: keep all."`

	Unadmitted bool `help:"Also read engines that no manager has admitted since their restart. Their documents may be outdated."`

	MaxDiskUse int `default:"${max_disk_use}" placeholder:"PERCENT" help:"Give up before the folder's disk is fuller than this (${default}). Only raise it for a disk that no engine uses."`

	copyFlags
}

func (f *scheduleFlags) schedule() backup.Schedule {
	return backup.Schedule{Full: f.Full, FullAfter: f.FullAfter, Keep: f.Keep, Unadmitted: f.Unadmitted, MaxDiskUse: f.MaxDiskUse}
}

type folderArgument struct {
	Folder string `arg:"" help:"The folder with the backups."`
}

func (f *folderArgument) validate() error {
	if f.Folder == "" {
		return errors.New("the name of the folder is empty")
	}
	return checkPath("folder", f.Folder)
}

// transferFlags control how documents are transferred between a backup folder and a bucket.
type transferFlags struct {
	accessFlags

	Rate    config.Rate   `placeholder:"RATE" help:"Limit on the transfer rate of documents, such as 20MiB/s. Default: none."`
	Timeout time.Duration `default:"5m" help:"Give up if a vbucket is unavailable or makes no progress for this long (${default})."`
	JSON    bool          `name:"json" help:"Print the result as JSON on standard output."`
}

// minRate is the lowest value of --rate, in bytes per second. To keep to the rate, a transfer
// pauses after each document. At a lower rate, the pause after a large document could be so long
// that the node closes the connection.
const minRate = 256 << 10

func (f *transferFlags) check(bucket string) error {
	if f.Rate != 0 && f.Rate < minRate {
		return badFlag("--rate", config.Bytes(f.Rate).String(), "must be at least 256KiB/s, or 0 for no limit")
	}
	return f.accessFlags.check(bucket, f.Timeout)
}

// firstMapTimeout is how long a command waits for the nodes to send the bucket's vbucket map. With
// this limit, a mistyped node address causes an error early, instead of only when the command's
// overall timeout expires.
const firstMapTimeout = 30 * time.Second

// transfer works out how to reach the bucket's nodes, and then runs the given backup or restore
// function. A signal cancels that function's context. transfer returns the exit status.
func (f *transferFlags) transfer(bucket string, s streams, work func(context.Context, backup.Access) int) int {
	ctx, done := interruptible(s)
	defer done()
	options, err := f.options(ctx, bucket, min(f.Timeout, firstMapTimeout))
	if err != nil {
		return reportError(err, exitUsage, f.JSON, s)
	}
	return work(ctx, backup.Access{Nodes: (*route.Options)(&options), Timeout: f.Timeout, Rate: int64(f.Rate)})
}

// probeBucket fails if the nodes report that the bucket to back up or restore doesn't exist. It
// calls [findBucket] with a temporary client.
func probeBucket(ctx context.Context, a backup.Access) error {
	probe := kvclient.New(kvclient.Options(*a.Nodes))
	defer probe.Close()
	return findBucket(ctx, probe, a.Nodes.Bucket)
}

// progressOn shows progress on standard error.
func progressOn(s streams) backup.Progress {
	screen := console.New(s.err, isTerminal(s.err))
	return func(text string, total int) backup.Task { return screen.Begin(text, total) }
}

// conclude prints a command's result and error, and returns the exit status. In JSON mode, both go
// into a single object. If the command failed before its work started, pass false for begun, and
// only the error is printed.
func conclude[T any](s streams, asJSON bool, name string, result T, begun bool, show func(*console.Console, T), err error) int {
	answer, status := map[string]any{}, exitComplete
	if begun {
		answer[name] = result
	}
	if err != nil {
		status = exitFailed
		_, answer["error"] = serve.NewProblem(err)
	}
	if begun || asJSON {
		printResult(s, asJSON, answer, func(screen *console.Console, _ map[string]any) { show(screen, result) })
	}
	if err != nil && (!asJSON || s.outputError() != nil) {
		fail(errors.New(printable.Text(err.Error())), status, s)
	}
	return status
}

func (f *scheduleFlags) validate() error {
	switch {
	case f.FullAfter < 0:
		return badFlag("--full-after", f.FullAfter, "must not be negative")
	case f.Keep < 0:
		return badFlag("--keep", f.Keep, "must not be negative")
	case f.MaxDiskUse < 1 || f.MaxDiskUse > 100:
		return badFlag("--max-disk-use", f.MaxDiskUse, "must be 1 to 100")
	}
	return checkPositive("--copy-timeout", f.CopyTimeout)
}

func (c *backupCreateCommand) validate() error {
	if c.Quick && c.Keep > 0 {
		return errors.New("--quick can't be combined with --keep")
	}
	return cmp.Or(c.scheduleFlags.validate(), c.folderArgument.validate(), c.check(c.Bucket))
}

func (c *backupCreateCommand) run(s streams) int {
	return c.transfer(c.Bucket, s, func(ctx context.Context, from backup.Access) int {
		job := &clusterbackup.Job{Folder: c.Folder, Access: from, Progress: progressOn(s), Warn: warnOn(s), Copy: c.copier(s)}
		if c.Config != "" || len(c.Node) == 0 {
			if job.Manager, job.NoManager = c.manager().connect(); job.Manager != nil {
				defer job.Manager.Close()
			}
		}
		when := c.schedule()
		when.Quick, when.InConflict = c.Quick, c.InConflict
		made, err := job.CreateOne(ctx, c.Bucket, when, func() error { return probeBucket(ctx, from) })
		return conclude(s, c.JSON, "result", made, made.Number != 0, (*console.Console).BackupCreated, err)
	})
}

func (c *backupListCommand) run(s streams) int { return c.each(s, backup.List) }

// each calls the given function to get the backups in c.Folder, and prints them. If c.Folder holds
// the backup of a whole cluster, it calls the function once for each bucket's subfolder.
func (c *backupListCommand) each(s streams, list func(ctx context.Context, folder string) ([]backup.Summary, error)) int {
	ctx, done := interruptible(s)
	defer done()
	folders, err := clusterbackup.BucketFolders(ctx, c.Folder, warnOn(s))
	if folders == nil && err == nil {
		folders = []string{c.Folder}
	}
	var all []backup.Summary
	for _, folder := range folders {
		some, failed := list(ctx, folder)
		all, err = append(all, some...), errors.Join(err, failed)
	}
	return conclude(s, c.JSON, "backups", all, all != nil, (*console.Console).Backups, err)
}

func (c *backupCheckCommand) run(s streams) int {
	return c.each(s, func(ctx context.Context, folder string) ([]backup.Summary, error) {
		all, err := backup.Check(ctx, folder, progressOn(s))
		has := func(state string) bool {
			return slices.ContainsFunc(all, func(b backup.Summary) bool { return b.State == state })
		}
		switch {
		case err != nil:
		case has(backup.Damaged):
			err = fmt.Errorf("%s has damaged backups", folder)
		case !has(backup.Complete):
			err = fmt.Errorf("%s has no complete backup", folder)
		case all[len(all)-1].State == backup.Unfinished:
			warnOn(s)(fmt.Sprintf("the newest backup in %s is unfinished, so a restore would use an older one", folder))
		}
		return all, err
	})
}

// sourceFlags select the documents of a backup.
type sourceFlags struct {
	folderArgument

	Backup      *int     `placeholder:"N" help:"The number of the backup. Default: the newest."`
	Collection  []string `sep:"none" placeholder:"SCOPE.COLLECTION" help:"Only this collection; may be repeated. Default: all, or _default._default if keys are selected."`
	Key         []string `sep:"none" placeholder:"KEY" help:"Only this key; may be repeated."`
	Prefix      []string `sep:"none" placeholder:"TEXT" help:"Only keys that begin with this; may be repeated."`
	KeysFile    *string  `placeholder:"FILE" help:"Only the keys in this file, one on each line."`
	SkipDamaged bool     `help:"Leave out the vbuckets that have damaged files, instead of refusing to begin. The exit status is still 1."`
}

func (f *sourceFlags) validate() error {
	for _, name := range f.Collection {
		if err := checkCollection("--collection", name); err != nil {
			return err
		}
	}
	switch {
	case f.Backup != nil && *f.Backup < 1:
		return badFlag("--backup", *f.Backup, "must be 1 or more")
	case slices.Contains(f.Key, ""), slices.Contains(f.Prefix, ""): // probably an unset variable, and a prefix would select everything
		return errors.New("--key and --prefix must not be empty")
	}
	return f.folderArgument.validate()
}

func checkCollection(flag, name string) error {
	if strings.Count(name, ".") != 1 {
		return badFlag(flag, name, "must be SCOPE.COLLECTION, such as _default._default")
	}
	return nil
}

// warnOn returns a function that prints warnings on standard error.
func warnOn(s streams) func(text string) {
	return func(text string) { fmt.Fprintln(s.err, "warning:", printable.Line(text)) }
}

func (f *sourceFlags) source(s streams) (backup.Source, error) {
	from := backup.Source{
		Folder: f.Folder, Collections: f.Collection, Keys: map[string]bool{},
		Prefixes: f.Prefix, SkipDamaged: f.SkipDamaged, Warn: warnOn(s),
	}
	if hasInvalidUTF8(s.args) {
		return from, errors.New("arguments must be UTF-8; pass binary keys with --keys-file")
	}
	if f.Backup != nil {
		from.Backup = *f.Backup
	}
	keys := f.Key
	if f.KeysFile != nil {
		listed, err := backup.ReadKeys(*f.KeysFile)
		if err != nil {
			return from, fmt.Errorf("--keys-file: %w", err)
		}
		keys = slices.Concat(keys, listed)
	}
	for _, key := range keys {
		from.Keys[key] = true
	}
	if len(from.Keys)+len(from.Prefixes) > 0 && len(from.Collections) == 0 {
		from.Collections = []string{"_default._default"}
	}
	return from, nil
}

func (c *backupShowCommand) run(s streams) int {
	from, err := c.source(s)
	if err != nil {
		return reportError(err, exitUsage, c.JSON, s)
	}
	ctx, done := interruptible(s)
	defer done()
	if err := backup.Show(ctx, from, s.out); err != nil && s.outputError() == nil {
		return conclude[any](s, c.JSON, "", nil, false, nil, err)
	}
	return exitComplete
}

func (c *backupRestoreCommand) validate() (err error) {
	c.policy = c.newPolicy(c.DryRun)
	c.policy.Overwrite, c.policy.Delete, c.policy.CatchUp, c.policy.BeforeLoss = c.Overwrite, c.Delete, c.CatchUp, c.BeforeLoss
	if c.BeforeLoss && (c.VBuckets == nil || c.Backup != nil) {
		return errors.New("--before-loss needs --vbuckets, and can't be combined with --backup")
	}
	if c.VBuckets != nil {
		c.policy.VBuckets, err = parseVBuckets(*c.VBuckets)
	}
	if c.Into != nil {
		c.policy.Into, err = *c.Into, cmp.Or(err, checkCollection("--into", *c.Into))
	}
	if c.Config == "" && len(c.Node) == 0 && isMissing(c.manager().choice().file) {
		c.Config = agentThatSaved(c.Folder)
	}
	return cmp.Or(err, c.sourceFlags.validate(), c.check(c.Bucket))
}

func (c *backupRestoreCommand) run(s streams) int {
	from, err := c.source(s)
	if err == nil && c.Into != nil && len(from.Collections) != 1 {
		err = errors.New("--into needs exactly one --collection")
	}
	if err = cmp.Or(err, backup.CheckCatchUp(from, c.policy)); err != nil {
		return reportError(err, exitUsage, c.JSON, s)
	}
	return c.transfer(c.Bucket, s, func(ctx context.Context, to backup.Access) int {
		var done backup.Restored
		err := probeBucket(ctx, to)
		if err == nil {
			done, err = backup.Restore(ctx, from, to, c.policy, progressOn(s))
		}
		show := func(screen *console.Console, done backup.Restored) { screen.BackupRestored(done, err == nil) }
		return conclude(s, c.JSON, "result", done, done.Backup != 0, show, err)
	})
}
