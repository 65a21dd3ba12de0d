// Package clusterbackup backs up all buckets of a cluster with its users and settings, and restores
// them into a new cluster, or one deleted bucket into a cluster that is in use. It gets the
// settings from the manager, and leaves the documents to package backup. A folder has:
//
//	buckets/NAME/                an ordinary folder of backups
//	clusters/UUID/settings.json  the buckets' settings, the users and the manager's settings: all that a restore reads besides the documents
//	clusters/UUID/store.backup   a backup of the manager's store
//	clusters/UUID/cluster.yaml   the manager's configuration, for reference
//
// Each cluster has a directory of its own, so that the first backup of a new, empty cluster can't
// replace the users of the lost one.
//
// A restore checks that the buckets' quotas are large enough before it writes any document. If the
// new cluster already has an empty bucket of the same name, that bucket gets the saved settings,
// even the number of vbuckets. It only keeps its own quota if that is higher than the saved one. A
// bucket gets fewer replicas than it had if the new cluster has too few nodes.
//
// If one bucket fails, the others are still restored. Repeating the restore then skips the buckets
// that succeeded, unless they are empty.
package clusterbackup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
)

const (
	bucketsDir   = "buckets"
	clustersDir  = "clusters"
	settingsName = "settings.json"
	storeName    = "store.backup"
	configName   = "cluster.yaml"
)

// settings is the content of settings.json. It contains no information about nodes.
type settings struct {
	Cluster      cluster.ClusterIdentity      `json:"cluster"`
	Saved        time.Time                    `json:"saved"`
	Buckets      []bucket                     `json:"buckets"`
	Users        json.RawMessage              `json:"users,omitempty"`
	AutoFailover cluster.AutoFailoverSettings `json:"auto_failover"`
	Throttle     cluster.Throttle             `json:"throttle"`
	// Deleted has the buckets that the cluster no longer has, while the folder has backups of them.
	Deleted []bucketWithRoles `json:"deleted_buckets,omitempty"`

	// unknown lists the buckets that the nodes have and the manager doesn't know. It isn't saved.
	unknown []cluster.UnknownBucket
}

type bucket struct {
	client.Bucket

	UUID       string                    `json:"uuid"`
	Compaction *cluster.BucketCompaction `json:"compaction,omitempty"`
}

func (s *settings) hasUUID(uuid string) bool {
	return slices.ContainsFunc(s.Buckets, func(b bucket) bool { return b.UUID == uuid })
}

func (s *settings) hasName(name string) bool {
	return slices.ContainsFunc(s.Buckets, func(b bucket) bool { return b.Name == name })
}

// subdirectories lists the names in a directory, which need not exist.
func subdirectories(dir string) (names []string, err error) {
	listed, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, d := range listed {
		if !d.Type().IsRegular() && kv.CheckBucketName(d.Name()) == nil { // UUIDs are valid bucket names too
			names = append(names, d.Name())
		}
	}
	return names, err
}

// isHidden reports whether a directory's name begins with a dot. Such a directory may have been
// created by the file system rather than by a backup, as .snapshot is.
func isHidden(name string) bool { return strings.HasPrefix(name, ".") }

// bucketNames returns the names of the buckets in a cluster backup, which has one directory for
// each bucket.
//
// A directory whose name begins with a dot may belong to the file system, as .snapshot does, or to
// a bucket with such a name. It only counts as a bucket if it contains a backup of that bucket.
func bucketNames(ctx context.Context, folder string) ([]string, error) {
	names, err := subdirectories(filepath.Join(folder, bucketsDir))
	return slices.DeleteFunc(names, func(name string) bool {
		if !isHidden(name) {
			return false
		}
		all, _ := backup.List(ctx, filepath.Join(folder, bucketsDir, name)) // the settings show if a bucket is missing
		return !slices.ContainsFunc(all, func(b backup.Summary) bool { return b.Bucket == name })
	}), err
}

// loadSettings reads every settings.json in a backup folder. There is one for each cluster that was
// backed up there. The result is sorted by the time of saving, oldest first. If some files can't be
// read, loadSettings returns the others along with the error.
func loadSettings(folder string) (all []*settings, err error) {
	uuids, err := subdirectories(filepath.Join(folder, clustersDir))
	for _, uuid := range slices.DeleteFunc(uuids, isHidden) {
		var s settings
		if unreadable := backup.ReadSealed(filepath.Join(folder, clustersDir, uuid, settingsName), &s); unreadable != nil {
			err = errors.Join(err, unreadable)
		} else {
			all = append(all, &s)
		}
	}
	slices.SortFunc(all, func(a, b *settings) int { return a.Saved.Compare(b.Saved) })
	return all, err
}

// BucketFolders returns the per-bucket folders inside the backup of a whole cluster. It returns
// nothing if the given folder is not such a backup.
//
// The error reports saved settings or store backups that are missing or damaged, and buckets that
// the settings list but that have no folder.
//
// A bucket that was deleted during its first backup leaves a folder without a complete backup. Such
// a folder is omitted from the result, and causes a warning rather than an error.
func BucketFolders(ctx context.Context, folder string, warn func(string)) (folders []string, err error) {
	names, err := bucketNames(ctx, folder)
	if err != nil {
		return nil, nil //nolint:nilerr // whoever reads the folder as that of a bucket reports it
	}
	all, err := loadSettings(folder)
	for _, name := range names {
		if dir := filepath.Join(folder, bucketsDir, name); len(all) > 0 && !all[len(all)-1].hasName(name) && onlyUnfinished(ctx, dir) {
			warn(fmt.Sprintf("%s has no complete backup, and the cluster had no such bucket at its last backup", dir))
		} else {
			folders = append(folders, dir)
		}
	}
	if err == nil && len(all) == 0 && len(names) > 0 {
		err = noSettings(folder)
	}
	for _, s := range all {
		err = errors.Join(err, checkStore(ctx, filepath.Join(folder, clustersDir, s.Cluster.UUID, storeName)))
	}
	return folders, errors.Join(err, missingBuckets(all, names, folder+" has no backup of"))
}

func onlyUnfinished(ctx context.Context, folder string) bool {
	all, err := backup.List(ctx, folder)
	return (err == nil || errors.Is(err, backup.ErrNoBackups)) &&
		!slices.ContainsFunc(all, func(b backup.Summary) bool { return b.State != backup.Unfinished })
}

func checkStore(ctx context.Context, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // it was only read
	if _, err := usersIn(ctx, file); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// missingBuckets checks that the given names include every bucket in the most recently saved
// settings. For each bucket that is absent, the error has a line such as:
//
//	<complaint> the bucket "default"
func missingBuckets(all []*settings, names []string, complaint string) (err error) {
	for _, s := range all[max(0, len(all)-1):] {
		for _, b := range s.Buckets {
			if !slices.Contains(names, b.Name) {
				err = errors.Join(err, fmt.Errorf("%s the bucket %q", complaint, b.Name))
			}
		}
	}
	return err
}

func noSettings(folder string) error {
	return fmt.Errorf("%s has no users and settings of a cluster; backup restore restores the folder of a single bucket", folder)
}

// Job is a backup or restore of a cluster.
type Job struct {
	Folder string
	// Manager is nil if the manager can't be reached; NoManager is then the reason.
	Manager   *client.Client
	NoManager error
	// Access specifies how to reach the nodes. Its bucket name is ignored.
	Access   backup.Access
	Progress backup.Progress
	Warn     func(text string)
	// Copy copies the folder off the machine after a backup. It may be nil.
	Copy func(ctx context.Context, folder string) error
}

func (j *Job) access(bucket string) backup.Access {
	a, nodes := j.Access, *j.Access.Nodes
	nodes.Bucket, a.Nodes = bucket, &nodes
	return a
}

// Bucket is the outcome for one bucket. Result is nil if nothing was done.
type Bucket[T any] struct {
	Name   string `json:"bucket"`
	Result *T     `json:"result,omitempty"`
	Error  string `json:"error,omitempty"`
}

// Result describes a backup or a restore.
type Result[T any] struct {
	Buckets []Bucket[T] `json:"buckets"`
	// Settings is the time at which the cluster's users and settings were backed up. It is zero if
	// the operation didn't include them.
	Settings time.Time `json:"settings,omitzero"`
	// Config is the manager's saved configuration. A restore doesn't apply it; that is left to the
	// operator.
	Config string `json:"config,omitempty"`
	// Roles is only set by the restore of a single bucket.
	Roles []LostRoles `json:"roles,omitempty"`
	// DryRun means that nothing was changed: the other fields describe what a restore would do.
	DryRun bool `json:"dry_run,omitempty"`
}

// add records the outcome of backing up or restoring one bucket. It returns err with the bucket's
// name prepended, or nil if err is nil.
func (r *Result[T]) add(name string, result T, begun bool, err error) error {
	b := Bucket[T]{Name: name}
	if begun {
		b.Result = &result
	}
	if err != nil {
		b.Error, err = err.Error(), fmt.Errorf("bucket %q: %w", name, err)
	}
	r.Buckets = append(r.Buckets, b)
	return err
}
