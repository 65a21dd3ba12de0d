package clusterbackup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	defaults "github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// requestTimeout is how long the manager or a node may take to answer a request.
const requestTimeout = 30 * time.Second

// optionalTimeout is the timeout for non-essential requests to the manager, whose failure doesn't
// fail the backup.
const optionalTimeout = 10 * time.Second

// Create backs up a whole cluster: its users, its settings and every bucket. It backs up as much as
// it can, even without a manager, and the error says what is missing. It reports the outcome to the
// manager, even if ctx has ended. The config argument is the path of the manager's configuration
// file, which is saved too.
func (j *Job) Create(ctx context.Context, config string, when backup.Schedule) (made Result[backup.Created], err error) {
	var names []string
	s, storeBackup, unsaved := j.fetchSettings(ctx)
	answered := s != nil
	if answered {
		for _, b := range s.Buckets {
			names = append(names, b.Name)
		}
		for _, b := range s.unknown {
			err = errors.Join(err, fmt.Errorf("the backup is incomplete: %s", advice.UnknownBucket(b.Name, b.Nodes)))
		}
	} else {
		names, err = j.bucketsOnNodes(ctx)
	}
	if unsaved == nil {
		unsaved = j.save(ctx, s, storeBackup, config)
	}
	if unsaved == nil {
		made.Settings = s.Saved
	} else {
		unsaved = fmt.Errorf("the users, the settings and the store were not saved, and any earlier ones were kept: %w", unsaved)
	}
	var attempts []attempt
	for _, name := range names {
		var one backup.Created
		failed := cmp.Or(context.Cause(ctx), kv.CheckBucketName(name))
		if failed == nil {
			one, failed = j.create(ctx, s, name, j.bucketFolder(name), when)
		}
		if errors.Is(failed, errDeleted) {
			j.Warn(fmt.Sprintf("%q is skipped, because it was deleted during the backup", name))
			s.Buckets = slices.DeleteFunc(s.Buckets, func(b bucket) bool { return b.Name == name })
			if unsaved == nil {
				err = errors.Join(err, j.save(ctx, s, storeBackup, config))
			}
			continue
		}
		attempts = append(attempts, attempt{name, one.UUID, cmp.Or(failed, unsaved)})
		err = errors.Join(err, made.add(name, one, one.Number != 0, failed))
	}
	return made, errors.Join(unsaved, err, j.conclude(ctx, attempts, answered))
}

// CreateOne backs up one bucket into the job's folder, unless probe fails, and reports the outcome
// to the manager. It reads the documents directly from the nodes, so it works even if the manager
// doesn't answer.
func (j *Job) CreateOne(ctx context.Context, name string, when backup.Schedule, probe func() error) (made backup.Created, err error) {
	if err = probe(); err == nil {
		var s *settings
		if status, err := j.status(ctx); err == nil {
			s = settingsIn(status)
		}
		made, err = j.create(ctx, s, name, j.Folder, when)
	}
	return made, errors.Join(err, j.conclude(ctx, []attempt{{name, made.UUID, err}}, j.Manager != nil))
}

var errDeleted = errors.New("the bucket was deleted during the backup")

// watchInterval is how often a running backup asks the manager whether the bucket has been deleted.
// Asking the nodes wouldn't do, because an engine also lacks the bucket just after a restart.
const watchInterval = 2 * time.Second

// create backs up one bucket. It takes the cluster's settings as fetched from the manager, or nil
// if the manager didn't respond. It fails with errDeleted if the bucket existed when those settings
// were fetched, but has been deleted since.
func (j *Job) create(ctx context.Context, s *settings, name, folder string, when backup.Schedule) (made backup.Created, err error) {
	defer func() {
		for _, warning := range made.Warnings {
			j.Warn(warning)
		}
	}()
	when.Emptied = j.emptiedVBuckets
	if s == nil || !s.hasName(name) {
		return backup.Create(ctx, j.access(name), folder, when, j.Progress)
	}
	deleted := func(ctx context.Context) bool {
		status, err := j.status(ctx)
		return err == nil && status.Cluster.UUID == s.Cluster.UUID &&
			!slices.ContainsFunc(status.Buckets, func(b cluster.BucketStatus) bool { return b.Name == name && s.hasUUID(b.UUID) })
	}
	watched, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for {
			if !timing.Sleep(watched, watchInterval) {
				return
			}
			if deleted(watched) {
				cancel()
			}
		}
	})
	made, err = backup.Create(watched, j.access(name), folder, when, j.Progress)
	interrupted := watched.Err() != nil && ctx.Err() == nil
	cancel()
	watcher.Wait()
	if err != nil && (interrupted || deleted(ctx)) {
		err = errDeleted
	}
	return made, err
}

func (j *Job) status(ctx context.Context) (client.Status, error) {
	if j.Manager == nil {
		return client.Status{}, cmp.Or(j.NoManager, errors.ErrUnsupported)
	}
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	return j.Manager.Status(ctx)
}

// emptiedVBuckets implements [backup.Schedule].Emptied.
func (j *Job) emptiedVBuckets(ctx context.Context, uuid string) (vbs []uint16, known bool) {
	status, _ := j.status(ctx) // without an answer, no bucket is known
	for _, b := range status.Buckets {
		if b.UUID != uuid || b.Hold != "" { // an outdated store may not know of a loss
			continue
		}
		for _, loss := range b.Losses {
			if loss.Emptied {
				vbs = append(vbs, loss.VBuckets...)
			}
		}
		return vbs, true
	}
	return nil, false
}

// fetchSettings gets the cluster's settings and a backup of the store from the manager. That takes
// several requests, the first of which lists the buckets. If only a later one fails, the partial
// settings are returned along with the error, so that the buckets can still be backed up.
func (j *Job) fetchSettings(ctx context.Context) (s *settings, storeBackup []byte, err error) {
	if j.Manager == nil {
		return nil, nil, j.NoManager
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	status, err := j.Manager.Status(ctx)
	if err != nil {
		return nil, nil, err
	}
	s = settingsIn(status)
	auto, err := j.Manager.AutoFailover(ctx)
	s.AutoFailover = auto.AutoFailoverSettings
	if err == nil {
		s.Throttle, err = j.Manager.Throttle(ctx)
	}
	var text bytes.Buffer
	if err == nil {
		err = j.Manager.Backup(ctx, &text)
	}
	if err == nil {
		s.Users, err = usersIn(ctx, bytes.NewReader(text.Bytes()))
	}
	return s, text.Bytes(), err
}

// settingsIn extracts the cluster's identity and each bucket's settings from the manager's status,
// for saving in a backup.
func settingsIn(status client.Status) *settings {
	s := &settings{Cluster: status.Cluster, Saved: time.Now().UTC(), unknown: status.UnknownBuckets}
	for _, b := range status.Buckets {
		s.Buckets = append(s.Buckets, bucket{
			UUID: b.UUID, Compaction: b.Compaction, Bucket: defaults.Merge(client.Bucket{Name: b.Name}, b),
		})
	}
	return s
}

// usersIn extracts the user accounts from a backup of the manager's store. It does so by restoring
// the backup into memory, so success also proves that the backup can be restored.
func usersIn(ctx context.Context, storeBackup io.Reader) (accounts []byte, err error) {
	restored := store.NewMemory()
	defer func() { _ = restored.Close() }() // it is in memory
	if err := store.Restore(ctx, storeBackup, restored); err != nil {
		return nil, err
	}
	accounts, _, err = record.At[[]byte](restored, record.Users).Read(ctx)
	return accounts, err
}

// save writes the cluster's settings, the backup of its store and the manager's configuration into
// the job's folder.
func (j *Job) save(ctx context.Context, s *settings, storeBackup []byte, config string) error {
	if kv.CheckBucketName(s.Cluster.UUID) != nil {
		return fmt.Errorf("the manager identifies its cluster as %q, which is not a UUID", s.Cluster.UUID)
	}
	dir := filepath.Join(j.Folder, clustersDir, s.Cluster.UUID)
	var err error
	if s.Deleted, err = j.deletedSince(ctx, filepath.Join(dir, settingsName), s); err != nil {
		j.Warn(fmt.Sprintf("the settings of any deleted buckets are lost: %v", err))
	}
	sealed, err := backup.Seal(s)
	if err != nil {
		return err
	}
	yaml, err := os.ReadFile(config)
	if err == nil {
		err = atomicfile.MkdirAll(dir, 0o700)
	}
	for name, text := range map[string][]byte{settingsName: sealed, storeName: storeBackup, configName: yaml} {
		if err == nil {
			err = atomicfile.Replace(filepath.Join(dir, name), text, 0o600)
		}
	}
	return err
}

// bucketsOnNodes asks the nodes which buckets exist, for use when the manager doesn't respond. An
// engine that has just restarted reports no buckets, so the list may be incomplete. To catch that,
// bucketsOnNodes compares it with the cluster's last backup, and returns an error along with the
// list if a bucket is missing.
func (j *Job) bucketsOnNodes(ctx context.Context) (names []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	names, err = backup.Buckets(ctx, j.Access)
	// It is safe to ignore an error from reading the earlier backups' settings. We only get here if
	// the manager hasn't responded, so this backup reports an error in any case.
	all, _ := loadSettings(j.Folder)
	return slices.Sorted(slices.Values(lists.Union(names))), errors.Join(err, missingBuckets(all, names, "none of the reachable nodes has"))
}
