package bucketadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file checks and records the edits of maximum TTLs, both of buckets and of collections.
// Package maxttl has the rules. A "limit" in this file is a maximum TTL.

const (
	// ttlCheckTimeout is how long an edit of a maximum TTL waits for servers to answer, or for
	// vbucket copies to catch up. Other edits of the bucket are blocked meanwhile.
	ttlCheckTimeout  = 5 * time.Second
	ttlCheckInterval = 200 * time.Millisecond
)

// ttlEdit is one edit of a maximum TTL. Its fields hold the bucket's state from before the edit.
type ttlEdit struct {
	*Admin
	doc     store.BucketDoc
	stored  nodes.StoredConfig
	limits  maxttl.Limits
	history maxttl.History
	// share sends the bucket's collections manifest to the given nodes. While the edit holds the
	// lock on the bucket's collections, it is [publish.CollectionsLock.ShareManifest]. Otherwise it
	// is [publish.Publisher.ShareManifest], which takes that lock itself.
	share func(ctx context.Context, bucket string, nodes []string) error
}

// editTTLs takes the lock on a bucket's collections, and calls the given function with the bucket's
// current maximum TTLs. The lock keeps other edits from changing the maximum TTLs of the bucket or
// its collections meanwhile.
func (a *Admin) editTTLs(ctx context.Context, bucket string, edit func(ttlEdit) error) error {
	lock, err := a.Publisher.LockCollections(ctx, bucket)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	return a.editTTLsLocked(ctx, lock, bucket, edit)
}

// editTTLsLocked is editTTLs for a caller that already holds the bucket's lock.
func (a *Admin) editTTLsLocked(ctx context.Context, lock publish.CollectionsLock, bucket string, edit func(ttlEdit) error) (err error) {
	e := ttlEdit{Admin: a, share: lock.ShareManifest}
	if e.doc, err = a.Buckets.Get(ctx, bucket); err != nil {
		return err
	}
	if e.stored, err = a.Creator.Stored(ctx, bucket); err != nil {
		return err
	}
	if e.limits, err = maxttl.Parse(settings.MaxTTL(e.stored.BucketSettings), e.doc.Collections); err != nil {
		return err
	}
	e.history = e.stored.TTLHistory
	if e.history == nil && len(e.doc.Collections) > 0 {
		e.history = maxttl.Unknown(e.limits, !e.stored.TTLRaised.IsZero())
	}
	return edit(e)
}

// editBucketTTL carries out an edit that sets the bucket's limit. An edit that raises the limit
// only succeeds once all servers have the new one. The caller may go on to write documents with
// longer TTLs, and a replica that still had the old limit would make them expire early.
func (e ttlEdit) editBucketTTL(ctx context.Context, edit cluster.BucketEdit) (change cluster.BucketChange, err error) {
	if err := e.checkEdit(ctx, e.doc, edit); err != nil {
		return change, err
	}
	next := e.limits.WithBucket(settings.MaxTTL(edit.BucketSettings))
	if err := e.check(ctx, next); err != nil {
		return change, err
	}
	raises := next.Exceed(e.limits) || e.stored.TTLRaising
	if e.stored.MaxTTL == "" { // only the engines know the old limit
		raises = e.confirmServers(ctx, edit.BucketSettings) != nil
	}
	if !raises {
		return e.applyEdit(ctx, e.doc, edit)
	}
	if _, err := e.askServers(ctx); err != nil {
		return change, fmt.Errorf("max_ttl is unchanged, because a raise must reach all servers; repair them or fail them over: %w", err)
	}
	if err := e.Creator.Change(ctx, e.doc.Name, func(stored *nodes.StoredConfig) { stored.TTLRaising = true }); err != nil {
		return change, err
	}
	if change, err = e.applyEdit(ctx, e.doc, edit); err != nil {
		return change, err
	}
	unconfirmed := e.confirmServers(ctx, edit.BucketSettings)
	warning, err := e.recordRaise(ctx, unconfirmed != nil)
	if unconfirmed != nil {
		return change, fmt.Errorf("the edit is stored, but new documents may still expire by the old max_ttl; "+
			"repeat the edit until it succeeds: %w", errors.Join(unconfirmed, err))
	}
	change.Limits = append(change.Limits, warning)
	return change, err
}

// askServers asks each of the bucket's servers for its settings. It rereads the list of servers,
// which may have changed since the edit began.
func (e ttlEdit) askServers(ctx context.Context) (map[string]nodes.Running, error) {
	doc, err := e.Buckets.Get(ctx, e.doc.Name)
	if err != nil {
		return nil, err
	}
	return engineconn.OnNodes(doc.Servers, "asking for the settings", func(node string) (nodes.Running, error) {
		return nodes.RunningOn(ctx, e.Guard.SendFor(nodes.Look), ttlCheckTimeout, node, doc.Name)
	})
}

// confirmServers returns an error unless the bucket's maximum TTL on every server is at least as
// high as the one in the given settings.
func (e ttlEdit) confirmServers(ctx context.Context, wanted cluster.BucketSettings) error {
	running, err := e.askServers(ctx)
	var behind []string
	for node, engine := range running {
		if engine.HasLowerTTL(wanted) {
			behind = append(behind, node)
		}
	}
	if err == nil && len(behind) > 0 {
		slices.Sort(behind)
		return fmt.Errorf("it still applies on %s", strings.Join(behind, ", "))
	}
	return err
}

// recordRaise logs and returns the warning that a maximum TTL has been raised. It also stores the
// time of the raise, so that the status can repeat the warning later. It runs even if ctx has
// ended.
//
// Pass true for unconfirmed if some servers may still have the old maximum TTL.
func (e ttlEdit) recordRaise(ctx context.Context, unconfirmed bool) (warning string, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), catalog.RecordLimit)
	defer cancel()
	now := time.Now()
	warning = maxttl.RaisedWarning(now)
	e.logLimits(e.doc.Name, []string{warning})
	doc, err := e.Buckets.Get(ctx, e.doc.Name)
	if err != nil {
		return warning, err
	}
	return warning, e.Creator.Change(ctx, e.doc.Name, func(stored *nodes.StoredConfig) {
		stored.TTLRaised = now
		stored.TTLRaising = unconfirmed
		stored.TTLServers = doc.Servers
	})
}

// checkLimits returns an error if the new maximum TTLs would make future vbucket copies expire
// documents too early. [maxttl.History.Check] has the rules, which also take earlier edits into
// account.
func (e ttlEdit) checkLimits(next maxttl.Limits) error {
	if err := e.history.Check(e.limits, next); err != nil {
		return fmt.Errorf("%w: %w", cluster.ErrInvalidSetting, err)
	}
	return nil
}

// check returns an error unless it is safe to change to the new maximum TTLs now. Besides calling
// [ttlEdit.checkLimits], it may wait for the vbucket copies to persist earlier edits, and fails if
// they don't. [maxttl.History.MustWait] explains why.
func (e *ttlEdit) check(ctx context.Context, next maxttl.Limits) error {
	if err := e.checkLimits(next); err != nil {
		return err
	}
	raisesCollection := len(e.limits.Modified(next)) > 0 && next.Exceed(e.limits)
	isMoving := e.doc.Target != nil && e.Orchestrator.CurrentRun() != nil
	switch {
	case e.history.MustWait(e.limits, next), raisesCollection && isMoving:
		if err := e.awaitCopies(ctx); err != nil {
			return fmt.Errorf("the maximum TTL can't be changed until all copies have the current limits on disk; try again later: %w", err)
		}
		e.history = e.history.Confirmed()
	case raisesCollection: // an active that is cut off from the manager would go on applying the old limit
		if _, err := e.askServers(ctx); err != nil {
			return fmt.Errorf("a raise of the maximum TTL must reach all servers; repair them or fail them over: %w", err)
		}
	}
	return nil
}
