package clusterbackup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/backup"
	"github.com/shearpin/shearpin/rebalance/internal/users"
)

// This file remembers the buckets that a cluster has deleted, and restores one of them.

// bucketWithRoles is all that is saved about a bucket besides its documents and collections.
type bucketWithRoles struct {
	bucket

	// Roles has the users that had roles for the bucket, each with only those roles.
	Roles []cluster.User `json:"roles,omitempty"`
}

// everyBucket returns the buckets that the cluster had when s was saved, and those that it had
// deleted by then.
func (s *settings) everyBucket() ([]bucketWithRoles, error) {
	var accounts users.List
	if s.Users != nil && json.Unmarshal(s.Users, &accounts) != nil { // the error might quote a hash
		return nil, errors.New("the saved users are malformed")
	}
	all, saved := slices.Clone(s.Deleted), accounts.Public()
	for _, b := range s.Buckets {
		all = append(all, bucketWithRoles{b, users.RolesFor(saved, b.Name)})
	}
	return all, nil
}

// deletedSince returns the buckets in the file of settings that s is about to replace, which the
// cluster no longer has. It leaves out those whose backups are gone.
func (j *Job) deletedSince(ctx context.Context, path string, s *settings) ([]bucketWithRoles, error) {
	var earlier settings
	if err := backup.ReadSealed(path, &earlier); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	all, err := earlier.everyBucket()
	return slices.DeleteFunc(all, func(b bucketWithRoles) bool {
		if s.hasUUID(b.UUID) {
			return true
		}
		list, err := backup.List(ctx, j.bucketFolder(b.Name))
		if err != nil {
			return errors.Is(err, fs.ErrNotExist) || errors.Is(err, backup.ErrNoBackups)
		}
		return !slices.ContainsFunc(list, func(made backup.Summary) bool { return made.UUID == b.UUID || made.UUID == "" })
	}), err
}

func (j *Job) bucketFolder(name string) string { return filepath.Join(j.Folder, bucketsDir, name) }

// LostRoles are the roles that a user had for a bucket that was deleted.
type LostRoles struct {
	User  string         `json:"user"`
	Roles []cluster.Role `json:"roles"`
	// Removed means that the user no longer exists.
	Removed bool `json:"removed,omitempty"`
	// Command gives the roles back. It is empty if the user has them.
	Command string `json:"command,omitempty"`
}

// RestoreBucket restores one deleted bucket, with its settings and collections, into a cluster that
// may be in use. It changes nothing else, and only reports the roles that users had for the bucket.
//
// The argument from is as in [Job.Restore]. The argument number selects a backup of the bucket. If
// it is 0, the newest backup of a deleted bucket with that name is restored.
func (j *Job) RestoreBucket(
	ctx context.Context, from, name string, number int, policy backup.Policy,
) (done Result[backup.Restored], err error) {
	s, all, err := j.chosenCluster(from)
	if err != nil {
		return done, err
	}
	status, err := j.Manager.Status(ctx)
	if err != nil {
		return done, err
	}
	existing := slices.DeleteFunc(slices.Clone(status.Buckets), func(b cluster.BucketStatus) bool { return b.Name != name })
	b, roles, err := j.planDeleted(ctx, s, all, name, number, existing)
	if err != nil {
		return done, err
	}
	filled, err := j.withDocuments(ctx, existing)
	if err != nil {
		return done, err
	}
	into := advice.RestoreInto(j.bucketFolder(name), name, b.number)
	if len(filled) > 0 {
		return done, fmt.Errorf("%q exists and has documents, so nothing was restored. Delete it first. %s", name, into)
	}
	// An application may be about to write, so even an empty bucket isn't replaced.
	if j.adapt(&b, status.Status, nil); b.replaces {
		return done, fmt.Errorf("%q exists with other settings, so nothing was restored. Delete it first. %s", name, into)
	}
	buckets := []plannedBucket{b}
	if err := j.checkRoom(ctx, buckets, status.Status, policy.DryRun); err != nil {
		return done, err
	}
	if err := cmp.Or(buckets[0].missing, checkExpiries(buckets, policy)); err != nil {
		return done, err
	}
	now, err := j.Manager.Users(ctx)
	if err != nil {
		return done, err
	}
	done.DryRun, done.Roles = policy.DryRun, lostRoles(roles, now.Users)
	one, err := j.restoreBucket(ctx, buckets[0], policy)
	return done, done.add(name, one, one.Backup != 0, err)
}

// planDeleted chooses the backup of a deleted bucket, and finds the settings and roles that belong
// to it. The argument existing has the cluster's bucket of that name, if there is one.
func (j *Job) planDeleted(
	ctx context.Context, s *settings, all []*settings, name string, number int, existing []cluster.BucketStatus,
) (b plannedBucket, roles []cluster.User, err error) {
	list, err := backup.List(ctx, j.bucketFolder(name))
	if err != nil {
		return b, nil, err
	}
	var foreign []string
	for _, other := range all {
		theirs, err := other.everyBucket()
		if err != nil {
			return b, nil, err
		}
		for _, saved := range theirs {
			if other != s {
				foreign = append(foreign, saved.UUID)
			}
		}
	}
	list = slices.DeleteFunc(list, func(made backup.Summary) bool {
		if number != 0 {
			return made.Number != number || made.State == backup.Unfinished
		}
		return made.State == backup.Unfinished || slices.Contains(foreign, made.UUID) ||
			(len(existing) > 0 && made.UUID == existing[0].UUID)
	})
	if len(list) == 0 && number != 0 {
		return b, nil, fmt.Errorf("%s has no complete backup %d", j.bucketFolder(name), number)
	} else if len(list) == 0 {
		return b, nil, fmt.Errorf("%s has no complete backup of a deleted bucket; use backup restore for a bucket that exists",
			j.bucketFolder(name))
	}
	made := list[len(list)-1]
	known, err := s.everyBucket()
	if at := slices.IndexFunc(known, func(b bucketWithRoles) bool { return b.UUID == made.UUID }); at >= 0 {
		return plannedBucket{bucket: known[at].bucket, number: made.Number}, known[at].Roles, nil
	}
	j.Warn(fmt.Sprintf("%q gets the default settings, because its settings and roles weren't saved with backup %d", name, made.Number))
	return plannedBucket{Name: name, number: made.Number}, nil, err
}

// lostRoles compares the roles that users had for a bucket with the users of today.
func lostRoles(had, now []cluster.User) (all []LostRoles) {
	for _, user := range had {
		lost := LostRoles{User: user.Name, Roles: user.Roles}
		at := slices.IndexFunc(now, func(u cluster.User) bool { return u.Name == user.Name })
		if lost.Removed = at < 0; lost.Removed {
			lost.Command = advice.GiveRoles(user.Name, user.Roles, false)
		} else if wanted := users.Canonical(slices.Concat(now[at].Roles, user.Roles)); len(wanted) > len(now[at].Roles) {
			lost.Command = advice.GiveRoles(user.Name, wanted, true)
		}
		all = append(all, lost)
	}
	return all
}
