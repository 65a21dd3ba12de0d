package rebalance

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/util/deep"
	"github.com/shearpin/shearpin/rebalance/store"
)

// CreateBucket creates a bucket on all active members, with a balanced map. It returns when all
// copies exist, replication runs, and the nodes hand out the map to clients. It fails with
// [ErrRebalanceRunning] or a similar error while another operation is running, with a
// *[NotActiveError] if a member is failed over meanwhile, and with [ErrExists] if the bucket
// exists.
//
// A member may already have a standalone bucket of this name, which it has served without a
// manager. If that bucket has documents, the cluster takes it over with those documents, and the
// next rebalance builds the replicas. The standalone bucket must have the number of vbuckets that
// config asks for, or the error is a *[BucketSizeError]. If several members have such a bucket,
// their documents can't be merged, and the error is a *[SeparateBucketsError].
//
// The bucket also keeps the documents in any files of it that the members have, for example from a
// manager that had no store. If those files lack the active copy of a vbucket, the error is
// [ErrLossNotAllowed]. Add all nodes that held the bucket, and then create it.
//
// Once the bucket exists, [Cluster.BucketLimits] lists the restrictions that follow from its
// settings.
func (c *Cluster) CreateBucket(ctx context.Context, config BucketConfig) error {
	return c.do(ctx, func(ctx context.Context) error {
		err := c.control.InTurn(ctx, func(ctx context.Context) error {
			return c.bucketAdmin.CreateBucket(ctx, deep.Copy(config))
		})
		if err == nil {
			c.fences.Announce(ctx)
		}
		return err
	})
}

// EditBucket changes the settings of a bucket while it is in use, even during a rebalance. If you
// change the number of replicas, the next rebalance builds the missing replicas or deletes the
// surplus ones. Until then, [MapSummary].Short counts the vbuckets that lack replicas. A lower
// quota takes effect as soon as the node has freed the memory. EditBucket fails with an error that
// wraps store.ErrNotFound if there is no such bucket.
//
// Setting or lowering the maximum TTL can make existing documents expire. So if the bucket has
// documents, such an edit needs [cluster.BucketEdit.Confirm], or the error wraps
// [ErrExpiryNotConfirmed].
//
// Raising or removing the maximum TTL only succeeds if all the bucket's nodes get the new value. If
// the call fails, new documents may still expire by the old maximum TTL, so repeat the call until
// it succeeds.
func (c *Cluster) EditBucket(ctx context.Context, bucket string, edit BucketEdit) (BucketChange, error) {
	return ask(ctx, c, func(ctx context.Context) (BucketChange, error) {
		return c.bucketAdmin.EditBucket(ctx, bucket, deep.Copy(edit))
	})
}

// CheckBucketEdit is a dry run of [Cluster.EditBucket]: it validates the edit, and changes nothing.
// In the result, [BucketChange].Limits warns if the edit would make writes fail, or make documents
// expire. CheckBucketEdit doesn't check whether the bucket's nodes could accept the edit right now.
func (c *Cluster) CheckBucketEdit(ctx context.Context, bucket string, edit BucketEdit) (BucketChange, error) {
	return ask(ctx, c, func(ctx context.Context) (BucketChange, error) {
		return c.bucketAdmin.CheckBucketEdit(ctx, bucket, deep.Copy(edit))
	})
}

// BucketLimits lists the restrictions that follow from a bucket's settings, one sentence each. It
// also warns if the buckets' memory quotas are too large for a machine. The list is usually empty.
// No node is queried.
func (c *Cluster) BucketLimits(ctx context.Context, bucket string) ([]string, error) {
	return ask(ctx, c, func(ctx context.Context) ([]string, error) { return c.bucketAdmin.BucketLimits(ctx, bucket) })
}

// AcknowledgeLosses clears a bucket's warnings about possible data loss from its status and its
// metrics, and returns them. Call it once you have dealt with them. It changes no data, and later
// losses are reported as usual.
//
// The lost writes may still exist on a diverged copy, which a node kept after it left the vbucket's
// chain. The manager never deletes such a copy on its own while the warning stands. Afterwards, it
// may back up the copy's changes and delete the copy, either when it adds the node back
// automatically or in [Cluster.Reconcile]. So if you want clients to get those writes back, call
// [Cluster.PromoteKept] first.
func (c *Cluster) AcknowledgeLosses(ctx context.Context, bucket string) ([]PossibleLoss, error) {
	return ask(ctx, c, func(ctx context.Context) ([]PossibleLoss, error) {
		doc, err := c.buckets.Get(ctx, bucket)
		if err != nil {
			return nil, err
		}
		losses, err := c.janitor.Repairer.AcknowledgeLosses(ctx, doc)
		for _, loss := range losses {
			c.log.With("part", "janitor", "bucket", bucket).Info("loss_acknowledged", "loss", loss.String(), "found", loss.Found)
		}
		return losses, err
	})
}

// EraseOption is an option of [Cluster.FlushBucket], [Cluster.DeleteBucket] and
// [Cluster.DeleteCollection].
type EraseOption func(*erasing)

// DiscardDocuments confirms that the documents may be deleted.
func DiscardDocuments() EraseOption { return func(e *erasing) { e.confirmed = true } }

// erasing holds the settings from a call's [EraseOption] arguments.
type erasing struct{ confirmed bool }

// FlushBucket deletes all documents of a bucket. Its settings, map and collections stay, and
// clients stay connected; during the flush, their requests may get a temporary failure. Without
// [DiscardDocuments] nothing is done, and the error is a *[DocumentsLostError].
//
// It fails with [ErrMayBeServing], and deletes nothing, while a node in the bucket's map doesn't
// answer, unless that node's engine is known to have exited. Such nodes, and failed-over ones, are
// listed in the result, and delete their documents when they return.
//
// Once begun, a flush is completed even if ctx ends or the manager dies. Like [Cluster.RemoveNode],
// FlushBucket fails while another operation is running.
func (c *Cluster) FlushBucket(ctx context.Context, bucket string, options ...EraseOption) (BucketChange, error) {
	return c.erase(ctx, bucket, false, options)
}

// DeleteBucket deletes a bucket with all its documents, and takes the roles for it away from all
// users. Otherwise it is like [Cluster.FlushBucket].
// A new bucket of the same name can be created at once. Nodes may keep a few small files that have
// no documents.
func (c *Cluster) DeleteBucket(ctx context.Context, bucket string, options ...EraseOption) (BucketChange, error) {
	return c.erase(ctx, bucket, true, options)
}

func isConfirmed(options []EraseOption) bool {
	var e erasing
	for _, option := range options {
		if option != nil {
			option(&e)
		}
	}
	return e.confirmed
}

func (c *Cluster) erase(ctx context.Context, bucket string, deletes bool, options []EraseOption) (BucketChange, error) {
	return askRetrying(ctx, c, func(ctx context.Context) (BucketChange, error) {
		return c.bucketAdmin.Erase(ctx, bucket, deletes, isConfirmed(options))
	})
}

// AdoptOption is an option of [Cluster.Adopt].
type AdoptOption func(*adoption)

// AdoptWithout lets Adopt proceed without nodes that are permanently gone. If one of them had the
// newest map, that map is lost.
func AdoptWithout(nodes ...string) AdoptOption { return func(a *adoption) { a.without = nodes } }

// AdoptAfterDisaster tells [Cluster.Adopt] to assume that data may have been lost. Use it if the
// nodes passed to [AdoptWithout] may have gone on serving clients after the store was last written,
// and so may have acknowledged writes that the surviving nodes lack.
//
// The manager then reports a [PossibleLoss] for all vbuckets, and treats each replica as out of
// sync until it has caught up again.
func AdoptAfterDisaster() AdoptOption { return func(a *adoption) { a.disaster = true } }

// adoption holds the settings from a call's [AdoptOption] arguments.
type adoption struct {
	without  []string
	disaster bool
}

// Adopt recovers a bucket's entry in the store from the nodes. Use it when the store is outdated or
// has been lost. Each node has a copy of the bucket's map, which it hands out to clients, and Adopt
// stores the newest of those maps. Any member could have the newest map, so all members have to
// respond, except those passed to [AdoptWithout].
//
// Adopt also claims the members' KV engines for this cluster. Any other manager stops using those
// engines as soon as it notices. Like [Cluster.RemoveNode], Adopt fails while another operation is
// running.
func (c *Cluster) Adopt(ctx context.Context, bucket string, options ...AdoptOption) error {
	var a adoption
	for _, option := range options {
		if option != nil {
			option(&a)
		}
	}
	adopt := func(ctx context.Context) error {
		return c.bucketAdmin.Adopt(ctx, bucket, deep.Copy(a.without), a.disaster)
	}
	return c.do(ctx, func(ctx context.Context) error { return c.control.InTurn(ctx, adopt) })
}

// IgnoreBucket declares that a bucket in [Status].UnknownBuckets is somebody else's. It is then no
// longer reported, and no longer keeps nodes from being removed. The manager never changes it.
// Adopting or creating a bucket of that name undoes the declaration.
func (c *Cluster) IgnoreBucket(ctx context.Context, bucket string) error {
	return c.do(ctx, func(ctx context.Context) error { return c.nodes.Unknown.Ignore(ctx, bucket) })
}

// Backup writes a consistent copy of the store while the cluster is in use. [store.Restore] turns
// it back into a store.
func (c *Cluster) Backup(ctx context.Context, w io.Writer) error {
	return c.do(ctx, func(ctx context.Context) error { return store.Backup(ctx, c.store, w) })
}

// maxBackupError bounds the stored text of an error, in bytes.
const maxBackupError = 300

// RecordBackup records an attempt to back up a bucket, for [BucketStatus].Backup and the metrics.
// It fails with an error that wraps store.ErrNotFound if there is no such bucket.
func (c *Cluster) RecordBackup(ctx context.Context, bucket string, attempt cluster.BackupAttempt) error {
	return c.do(ctx, func(ctx context.Context) error { return c.recordBackup(ctx, bucket, attempt) })
}

func (c *Cluster) recordBackup(ctx context.Context, bucket string, attempt cluster.BackupAttempt) error {
	doc, err := c.buckets.Get(ctx, bucket)
	switch {
	case err != nil:
		return err
	case attempt == cluster.BackupAttempt{}:
		return fmt.Errorf("%w: a backup is either complete or has an error", ErrInvalidSetting)
	case attempt.Complete != "" && attempt.Complete != doc.UUID:
		return fmt.Errorf("%w: the backup is of another bucket named %q", ErrInvalidSetting, bucket)
	case len(attempt.Error) > maxBackupError:
		attempt.Error = strings.ToValidUTF8(attempt.Error[:maxBackupError], "") + "…"
	}
	docs, err := c.buckets.List(ctx)
	if err == nil {
		err = c.members.RecordBackup(ctx, docs, doc.UUID, attempt)
	}
	return err
}

// SetRestoring records that the whole cluster is being restored from a backup. While the record
// exists, the status warns that documents may be missing, and an interrupted restore can be
// repeated. The record appears in [Status].Restoring for up to a week. Pass the zero value to clear
// it once the restore is complete.
func (c *Cluster) SetRestoring(ctx context.Context, mark cluster.Restoring) error {
	const maxUUID, maxPath = 64, 4096
	if len(mark.Folder) > maxPath {
		return fmt.Errorf("%w: the path of a folder has at most %d bytes", ErrInvalidSetting, maxPath)
	}
	if len(mark.From) > maxUUID {
		return fmt.Errorf("%w: the UUID of a cluster has at most %d bytes", ErrInvalidSetting, maxUUID)
	}
	for _, name := range mark.Buckets {
		if err := kv.CheckBucketName(name); err != nil {
			return fmt.Errorf("%w: %w", ErrInvalidSetting, err)
		}
	}
	mark.Buckets = slices.Clone(mark.Buckets)
	return c.change(ctx, func(ctx context.Context) error {
		return c.members.Change(ctx, func(doc *catalog.ClusterDocument) error {
			doc.Restoring, doc.RestoreBegan = mark, time.Now().UTC()
			return nil
		})
	})
}
