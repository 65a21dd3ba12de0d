package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/route"
)

// This file reads and changes the collections manifests of a bucket's nodes.

// actives returns the addresses of the nodes that have active vbuckets, sorted by each node's
// lowest active vbucket.
func actives(m *route.Map) (addrs []string) {
	for vb := range m.VBuckets() {
		if addr, ok := m.Active(uint16(vb)); ok && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// nodeManifest is the manifest of the node at addr.
type nodeManifest struct {
	collections.Manifest

	addr string
}

// manifests fetches the collections manifest from each node that has active vbuckets. If some nodes
// don't answer, it returns an error along with the manifests of the others.
//
// If two nodes use the same id for different collections, it returns an error and no manifests.
// From then on, calls return no manifests until all nodes answer and agree again.
func (b *bucket) manifests(ctx context.Context, m *route.Map) (all []nodeManifest, err error) {
	seen := map[uint32]string{}
	for _, addr := range actives(m) {
		var answer kv.Manifest
		silent := b.routes.Attempt(ctx, m, addr, func(ctx context.Context, node *kv.Client) (err error) {
			answer, err = node.Manifest(ctx)
			return err
		})
		if silent != nil {
			err = silent
			continue
		}
		its, malformed := collections.Parse(answer.Text)
		if malformed != nil {
			return nil, permanentError{malformed}
		}
		for id, name := range its.Names() {
			if seen[id] = cmp.Or(seen[id], name); seen[id] != name {
				b.disputed.Store(true)
				return nil, fmt.Errorf("the nodes disagree on whether collection %#x is %s or %s", id, seen[id], name)
			}
		}
		all = append(all, nodeManifest{its, addr})
	}
	if err == nil {
		b.disputed.Store(false)
	} else if b.disputed.Load() {
		return nil, err
	}
	if all == nil && err == nil {
		err = errors.New("no vbucket has an active")
	}
	return all, err
}

// manifest fetches the nodes' collections manifests with [bucket.manifests], and returns the
// newest. If it gets none, the result's Entries are nil.
func (b *bucket) manifest(ctx context.Context, m *route.Map) (collections.Manifest, error) {
	all, err := b.manifests(ctx, m)
	return newestOf(all), err
}

func newestOf(all []nodeManifest) (newest collections.Manifest) {
	for _, its := range all {
		if its.UID >= newest.UID {
			newest = its.Manifest
		}
	}
	return newest
}

// refusalError says why a change of the manifest is not allowed.
type refusalError struct{ error }

// refusalIn returns the reason if err is a refusal of a change, and otherwise nil.
func refusalIn(err error) error {
	if refused, ok := errors.AsType[refusalError](err); ok {
		return refused.error
	} else if isForbidden(err) {
		return errMayNotChange
	}
	return nil
}

// changed applies a change to a manifest, and returns the result. If the change has no effect, it
// returns m itself.
func changed(m collections.Manifest, change collections.Restore) (_ collections.Manifest, refused map[string]error, err error) {
	next := m.Successor()
	if refused, err = change.Apply(&next); err != nil {
		return m, nil, permanentError{refusalError{err}}
	} else if next.HasContentsOf(m) {
		return m, refused, nil
	}
	return next, refused, nil
}

var errNotTaken = errors.New("not all nodes have taken the change of the collections")

// editManifest applies a change to the bucket's collections manifest, and waits until the nodes
// have it. It asks the manager, and only does without one under [Policy].BypassManager.
//
// It returns the scopes and collections that can't be added, each with the reason. A dry run
// returns the same, but changes nothing.
func (r *restoration) editManifest(ctx context.Context, change collections.Restore) (refused map[string]error, err error) {
	direct := directWriter{bucket: r.bucket, change: change, refusedOver: map[string]uint64{}}
	giveUpAt := time.Now().Add(untilManager)
	err = r.bucket.retry(ctx, 1, func(ctx context.Context, m *route.Map) (int, error) {
		for wasSent := false; ; wasSent = true {
			all, silent := r.bucket.manifests(ctx, m)
			if all == nil {
				return 1, silent
			}
			var next collections.Manifest
			var err error
			if next, refused, err = changed(newestOf(all), change); err != nil || r.policy.DryRun {
				return 1, err
			}
			lacksChange := slices.ContainsFunc(all, func(its nodeManifest) bool {
				after, _, err := changed(its.Manifest, change)
				return err != nil || after.UID != its.UID
			})
			switch {
			case !lacksChange && direct.hasWritten:
				return 1, silent
			case !lacksChange:
				return 0, nil
			case wasSent && direct.hasWritten, wasSent && next.UID != newestOf(all).UID:
				return 1, errNotTaken
			case wasSent: // we may reach a node that the manager can't
				if err := direct.write(ctx, m, all, next); err != nil {
					return 1, fmt.Errorf("%w: %v", errNotTaken, err) //nolint:errorlint // the manager may yet succeed
				}
				continue
			}
			err = r.bucket.askManager(ctx, m, change)
			switch isAbsent, isSilent := errors.Is(err, errNoManager), errors.Is(err, errManagerSilent); {
			case (isAbsent || isSilent) && r.policy.BypassManager:
				if err = silent; err == nil { // that node may have a newer manifest
					err = direct.write(ctx, m, all, next)
				}
			case isAbsent:
				err = permanentError{refusalError{fmt.Errorf("%w; %s", err, advice.BypassManager)}}
			case isSilent && time.Now().After(giveUpAt):
				err = permanentError{fmt.Errorf("%w. Start a manager, and repeat; %s", err, advice.BypassManager)}
			}
			if err != nil {
				return 1, err
			}
		}
	})
	return refused, err
}

// directWriter sends a new collections manifest straight to the engines. The documentation of
// package collections explains how a manager deals with that.
type directWriter struct {
	bucket     *bucket
	change     collections.Restore
	hasWritten bool
	// refusedOver has an entry for each node that has rejected our new manifest, keyed by address.
	// The value is the UID of the node's own manifest at the time. If the node rejects us again and
	// that UID hasn't changed, the cause isn't a race with another writer.
	refusedOver map[string]uint64
}

// write sends the new manifest to the nodes one by one, and stops at the first failure. It sends
// nothing if some node has a collection, created by somebody else, that the new manifest would
// accidentally remove.
func (d *directWriter) write(ctx context.Context, m *route.Map, all []nodeManifest, next collections.Manifest) error {
	for _, its := range all {
		kept, _, err := changed(its.Manifest, d.change)
		if err != nil {
			return err
		}
		for k := range its.Entries {
			_, isKept := kept.Entries[k]
			if _, stays := next.Entries[k]; isKept && !stays {
				return fmt.Errorf("the nodes disagree on whether %s exists", k.Name)
			}
		}
	}
	for _, its := range all {
		err := d.bucket.routes.Attempt(ctx, m, its.addr, func(ctx context.Context, node *kv.Client) error {
			return node.SetManifest(ctx, kv.Manifest{Text: next.Text()})
		})
		d.hasWritten = true
		uid, hasRefused := d.refusedOver[its.addr]
		switch isAhead := errors.Is(err, mcbp.StatusManifestAhead); {
		case errors.Is(err, mcbp.StatusInvalid), isAhead && hasRefused && uid == its.UID && uid < next.UID: // no other writer was faster
			return permanentError{refusalError{err}}
		case isAhead:
			d.refusedOver[its.addr] = its.UID
		}
		if err != nil {
			return err
		}
	}
	return nil
}
