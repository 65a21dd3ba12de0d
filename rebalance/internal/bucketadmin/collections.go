package bucketadmin

import (
	"context"
	"errors"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
)

// Every request to change a bucket's scopes or collections passes through this file, whether it
// comes from the Go API, the control API or the management port. The change itself is made by
// package collections. This file adds two things: it takes the lock on the bucket's collections,
// and it checks any changed maximum TTLs with the functions in ttl_edits.go.

// ChangeCollections takes the lock on the bucket's collections, and calls [collections.Change]. It
// refuses a change that breaks the rules for maximum TTLs.
func (a *Admin) ChangeCollections(ctx context.Context, bucket string, edit collections.Edit) (uid uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, collections.ChangeTimeout)
	defer cancel()
	lock, err := a.Publisher.LockCollections(ctx, bucket)
	if err != nil {
		return 0, err
	}
	defer lock.Unlock()
	return lock.Change(ctx, edit, func(next collections.Manifest, commit func() error) error {
		return a.editTTLsLocked(ctx, lock, bucket, func(e ttlEdit) error { return e.guardManifest(ctx, next, commit) })
	})
}

// guardManifest calls commit if the maximum TTLs in a new manifest pass [ttlEdit.check]. Before the
// commit, it adds the changes to the bucket's [maxttl.History]. After the commit, it records
// whether a maximum was raised.
func (e ttlEdit) guardManifest(ctx context.Context, m collections.Manifest, commit func() error) error {
	next, err := maxttl.Parse(settings.MaxTTL(e.stored.BucketSettings), m.Text())
	if err != nil {
		return err
	}
	if err := e.check(ctx, next); errors.Is(err, cluster.ErrInvalidSetting) {
		return &collections.RefusedError{Reason: err.Error(), Cause: err}
	} else if err != nil {
		return &collections.RefusedError{Kind: collections.Temporary, Reason: err.Error()}
	}
	if len(e.limits.Modified(next)) > 0 {
		if err := e.saveHistory(ctx, e.history.After(e.limits, next, e.branches(ctx))); err != nil {
			return err
		}
		defer e.Orchestrator.TTLsModified()
	} else if e.history == nil { // this is the first manifest, so no modification is unknown
		if err := e.saveHistory(ctx, maxttl.History{}); err != nil {
			return err
		}
	}
	err = commit()
	if (err == nil || errors.Is(err, collections.ErrIncomplete)) && next.Exceed(e.limits) {
		if _, err := e.recordRaise(ctx, e.stored.TTLRaising); err != nil {
			return err
		}
	}
	return err
}
