package publish

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The manifest of a bucket's collections is kept in the store, and sent to the nodes from there.
// Engines lose their manifest in a restart, and versions up to 7.6 may have an earlier bucket's
// manifest on disk. If a client sets a newer manifest on a server of the bucket, that manifest is
// copied to the store. Manifests on nodes that are not servers yet are ignored.

// ManifestRefusedError means that a node refuses the manifest of a bucket's collections.
type ManifestRefusedError struct {
	Node string
	Err  error
}

func (e *ManifestRefusedError) Error() string {
	return fmt.Sprintf("node %s refuses the collections manifest: %v", e.Node, e.Err)
}

// Unwrap returns the node's answer.
func (e *ManifestRefusedError) Unwrap() error { return e.Err }

var (
	// errNewerManifest means that a node has got a newer manifest meanwhile.
	errNewerManifest = errors.New("the node has a newer collections manifest")
	errAlreadyStored = errors.New("the store already has this manifest or a newer one")
)

// shareRounds is the maximum number of rounds in which a manifest is shared. Another round is
// needed if a node has received a newer manifest, or if a manifest from another bucket was
// replaced.
const shareRounds = 3

// DefaultManifest returns a manifest with only the default collection.
func DefaultManifest(uid uint64) kv.Manifest {
	return kv.Manifest{
		UID:  uid,
		Text: fmt.Appendf(nil, `{"scopes":[{"collections":[{"name":"_default","uid":"0"}],"name":"_default","uid":"0"}],"uid":"%x"}`, uid),
	}
}

// Renumbered returns a manifest with the same collections and another uid.
func Renumbered(m kv.Manifest, uid uint64) (kv.Manifest, error) {
	var parsed map[string]json.RawMessage
	if err := json.Unmarshal(m.Text, &parsed); err != nil {
		return m, err
	}
	parsed["uid"] = fmt.Appendf(nil, `"%x"`, uid)
	text, err := json.Marshal(parsed)
	return kv.Manifest{UID: uid, Text: text}, err
}

// manifests asks nodes for their manifests.
func (p *Publisher) manifests(
	ctx context.Context, doc store.BucketDoc, nodes []string,
) (found map[string]enginecmd.Manifest, unread engineconn.Failed) {
	if end, limited := ctx.Deadline(); limited { // a node that hangs must leave time for the next steps
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)/4)
		defer cancel()
	}
	return engineconn.Each(nodes, func(node string) (enginecmd.Manifest, error) {
		if err := p.Guard.Node(node); err != nil {
			return enginecmd.Manifest{}, err
		}
		ask := enginecmd.ReadManifest{}
		if vb := activeOn(doc, node); vb >= 0 {
			ask.Active = new(uint16(vb))
		}
		return enginecmd.Ask(ctx, p.Send, p.Limit, node, doc.Name, ask)
	})
}

// activeOn returns a vbucket that is active on a node, or -1.
func activeOn(doc store.BucketDoc, node string) int {
	return slices.IndexFunc(doc.Map, func(c vbmap.Chain) bool { return c.Active() == node })
}

// storedManifest returns the store's manifest. Its Text is empty if there is none.
func (p *Publisher) storedManifest(doc store.BucketDoc) (m kv.Manifest) {
	if len(doc.Collections) == 0 {
		return m
	}
	m, err := kv.ParseManifest(doc.Collections)
	if err != nil {
		p.log(announcerName, "bucket", doc.Name).Error("stored_collections_unreadable", "err", err)
		return kv.Manifest{}
	}
	return m
}

// Manifest returns the newest manifest of a bucket's collections. If the store has no manifest, all
// servers must answer, since any of them may have the newest.
func (p *Publisher) Manifest(ctx context.Context, doc store.BucketDoc) (kv.Manifest, error) {
	found, unread := p.manifests(ctx, doc, doc.Servers)
	newest, _ := newestOf(p.storedManifest(doc), found, doc.Servers)
	if unread != nil && len(doc.Collections) == 0 {
		return newest, unread
	}
	return newest, nil
}

// newestOf returns the newest manifest among the store's and the servers'. ahead names a server
// whose vbuckets refer to an even newer manifest, which no node has any more; it is empty if there
// is no such server.
func newestOf(newest kv.Manifest, found map[string]enginecmd.Manifest, servers []string) (_ kv.Manifest, ahead string) {
	for _, node := range slices.Sorted(slices.Values(servers)) {
		if m, answered := found[node]; answered && (m.UID > newest.UID || newest.Text == nil) {
			newest = m.Manifest
		}
	}
	highest := newest.UID
	for _, node := range slices.Sorted(slices.Values(servers)) {
		if found[node].Copies > highest {
			highest, ahead = found[node].Copies, node
		}
	}
	return newest, ahead
}

// FirstManifest returns the initial manifest of a new bucket. If any node still has a manifest from
// an earlier bucket, FirstManifest sets a default manifest with a higher uid on all nodes, and
// returns it. Otherwise it returns nil.
//
// used are the nodes that have found data in the bucket's files. If there are any, nothing is sent,
// because the bucket keeps their collections.
func (p *Publisher) FirstManifest(ctx context.Context, bucket string, nodes, used []string) ([]byte, error) {
	found, unread := p.manifests(ctx, store.BucketDoc{Name: bucket}, nodes)
	if unread != nil {
		return nil, unread
	}
	if len(used) > 0 {
		return nil, checkKeepsCollections(found, used)
	}
	highest := uint64(0)
	for _, m := range found {
		highest = max(highest, m.UID)
	}
	if highest == 0 {
		return nil, nil
	}
	first := DefaultManifest(highest + 1)
	_, unset := engineconn.Each(nodes, func(node string) (struct{}, error) { return struct{}{}, p.setManifest(ctx, bucket, node, first) })
	if unset != nil {
		return nil, unset
	}
	return first.Text, nil
}

// checkKeepsCollections refuses a node without data whose manifest would replace that of the data.
func checkKeepsCollections(found map[string]enginecmd.Manifest, used []string) error {
	kept, _ := newestOf(kv.Manifest{}, found, used)
	for _, node := range slices.Sorted(maps.Keys(found)) {
		if m := found[node].Manifest; !slices.Contains(used, node) && m.UID >= kept.UID && !SameManifest(m, kept) {
			return fmt.Errorf("%s has no documents, but a collections manifest that would replace the one on %s: "+
				"stop the engine on %[1]s, and delete the bucket's folder there", node, used[0])
		}
	}
	return nil
}

// ShareManifest finds the newest manifest in the store and on the bucket's servers, stores it, and
// sends it to all nodes. Clients look up collection IDs on any node, and a node only serves the
// collections in its manifest, so a new node needs the manifest before its first stream. If a node
// refuses the manifest, the error wraps a *[ManifestRefusedError].
func (p *Publisher) ShareManifest(ctx context.Context, bucket string, nodes []string) error {
	for round := 1; ; round++ {
		again, err := p.shareManifest(ctx, bucket, nodes)
		if !again || round == shareRounds {
			return err
		}
	}
}

func (p *Publisher) shareManifest(ctx context.Context, bucket string, nodes []string) (again bool, err error) {
	doc, err := p.Buckets.Get(ctx, bucket)
	if err != nil {
		return false, err
	}
	found, unread := p.manifests(ctx, doc, nodes)
	newest, ahead := newestOf(p.storedManifest(doc), found, doc.Servers)
	if ahead != "" {
		if newest, err = p.rebuildIfLost(ctx, bucket, ahead, uint16(activeOn(doc, ahead))); err != nil {
			return false, fmt.Errorf("collections of the copies on %s: %w", ahead, err)
		}
	}
	if newest.Text == nil {
		newest = DefaultManifest(0)
	}
	if newest.UID > 0 {
		if newest, err = p.storeManifest(ctx, doc, newest); err != nil {
			return false, err
		}
	}
	behind := slices.Sorted(maps.Keys(found))
	behind = slices.DeleteFunc(behind, func(node string) bool { return SameManifest(found[node].Manifest, newest) })
	_, unset := engineconn.Each(behind, func(node string) (struct{}, error) { return struct{}{}, p.setManifest(ctx, bucket, node, newest) })
	if len(behind) > 0 && unset == nil {
		p.log(announcerName, "bucket", bucket).Info("collections_shared", "uid", newest.UID, "nodes", behind)
	}
	foreign := map[string]kv.Manifest{}
	for node, err := range unset {
		refused := errors.As(err, new(*ManifestRefusedError)) || errors.Is(err, errNewerManifest)
		switch {
		case refused && !slices.Contains(doc.Servers, node):
			foreign[node] = found[node].Manifest
		case errors.Is(err, errNewerManifest):
			again = true
		}
	}
	if len(foreign) > 0 {
		if err := p.replaceForeign(ctx, doc, newest, foreign); err != nil {
			return false, err
		}
		again = true
	}
	return again, errors.Join(unread.Err(), unset.Err())
}

// storeManifest stores a manifest unless the store has a newer one, and returns the stored one.
func (p *Publisher) storeManifest(ctx context.Context, doc store.BucketDoc, m kv.Manifest) (kv.Manifest, error) {
	if has := p.storedManifest(doc); has.UID >= m.UID {
		return has, nil
	}
	_, err := p.Buckets.Update(ctx, doc.Name, func(d *store.BucketDoc) error {
		if d.UUID != doc.UUID {
			return store.ErrNotFound // the bucket was replaced by another one
		}
		if has := p.storedManifest(*d); has.UID >= m.UID {
			m = has
			return errAlreadyStored
		}
		d.Collections = m.Text
		return nil
	})
	if err != nil && !errors.Is(err, errAlreadyStored) {
		return m, err
	}
	return m, nil
}

// setManifest sets a node's manifest. It returns a *[ManifestRefusedError] only if the node itself
// refuses it.
func (p *Publisher) setManifest(ctx context.Context, bucket, node string, m kv.Manifest) error {
	result, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, bucket, enginecmd.SetManifest{Manifest: m})
	switch {
	case result.Newer:
		return errNewerManifest
	case errors.Is(err, mcbp.StatusManifestAhead), errors.Is(err, mcbp.StatusInvalid),
		errors.Is(err, mcbp.StatusNotSupported), errors.Is(err, mcbp.StatusTooBig):
		return &ManifestRefusedError{Node: node, Err: err}
	}
	return err
}

// maxForeignUID limits how far another bucket's manifest can raise our uid: collection IDs are
// derived from it, and have only 32 bits.
const maxForeignUID = math.MaxUint32 / 2

// replaceForeign replaces manifests that joining nodes still have from another bucket, or from an
// earlier time in this one. Nodes accept only newer manifests, so ours gets a higher uid. The
// foreign manifest is cleared first, because it may use the same IDs for other collections.
func (p *Publisher) replaceForeign(ctx context.Context, doc store.BucketDoc, ours kv.Manifest, foreign map[string]kv.Manifest) error {
	uid := ours.UID
	for node, m := range foreign {
		if m.UID > maxForeignUID {
			err := fmt.Errorf("the node has another bucket's collections manifest, "+
				"whose uid %x is too high for the manifest to be replaced", m.UID)
			return &ManifestRefusedError{Node: node, Err: err}
		}
		uid = max(uid, m.UID)
	}
	next, err := Renumbered(ours, uid+2)
	if err != nil {
		return err
	}
	_, failed := engineconn.Each(slices.Sorted(maps.Keys(foreign)), func(node string) (struct{}, error) {
		copies, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, doc.Name, enginecmd.ReadCopies{})
		for vb, info := range copies {
			if info.State == mcbp.VBucketActive { // clearing the manifest would drop the node's documents
				err := fmt.Errorf("the node has a different collections manifest, "+
					"which cannot be replaced while vbucket %d is active there", vb)
				return struct{}{}, &ManifestRefusedError{Node: node, Err: err}
			}
		}
		if err != nil {
			return struct{}{}, err
		}
		return struct{}{}, p.setManifest(ctx, doc.Name, node, DefaultManifest(uid+1))
	})
	if failed != nil {
		return failed
	}
	p.log(announcerName, "bucket", doc.Name).Warn("foreign_collections_replaced", "uid", next.UID,
		"nodes", slices.Sorted(maps.Keys(foreign)))
	_, err = p.storeManifest(ctx, doc, next)
	return err
}

// rebuildIfLost returns the manifest that a copy refers to, rebuilt from the copy unless the store
// has it. The copy may have seemed ahead only because the collections changed while the nodes were
// being queried. In that case the store has the manifest, because the store is written before the
// nodes are.
func (p *Publisher) rebuildIfLost(ctx context.Context, bucket, node string, vb uint16) (kv.Manifest, error) {
	recalled, err := p.rebuildManifest(ctx, bucket, node, vb)
	if err != nil {
		return recalled, err
	}
	doc, err := p.Buckets.Get(ctx, bucket)
	if err != nil {
		return recalled, err
	}
	if stored := p.storedManifest(doc); stored.UID >= recalled.UID {
		return stored, nil
	}
	uid := recalled.UID + 1 // copies don't report all properties of collections, so the rebuilt manifest needs a new uid
	p.log(announcerName, "bucket", bucket).Warn("collections_recalled", "node", node, "vb", vb, "uid", uid)
	return Renumbered(recalled, uid)
}

// rebuildManifest rebuilds a manifest from the collections of a copy.
func (p *Publisher) rebuildManifest(ctx context.Context, bucket, node string, vb uint16) (kv.Manifest, error) {
	text, uid, err := mgmt.ManifestOfCopy(vb, func(group string, each func(key, value string)) error {
		stats, err := enginecmd.Ask(ctx, p.Send, p.Limit, node, bucket, enginecmd.ReadStats{Group: group})
		for _, stat := range stats {
			each(stat[0], stat[1])
		}
		return err
	})
	return kv.Manifest{UID: uid, Text: text}, err
}

// SameManifest reports whether two manifests are equivalent. The order of scopes and collections
// does not matter, and all manifests with the uid 0 are equivalent.
func SameManifest(a, b kv.Manifest) bool {
	contents := func(m kv.Manifest) map[string]any {
		var parsed struct {
			Scopes []struct {
				Name, UID   string
				Collections []map[string]any
			}
		}
		if json.Unmarshal(m.Text, &parsed) != nil {
			return nil
		}
		all := map[string]any{}
		for _, s := range parsed.Scopes {
			all[s.UID] = s.Name
			for _, c := range s.Collections {
				all[fmt.Sprint(s.UID, ".", c["uid"])] = c
			}
		}
		return all
	}
	return a.UID == b.UID && (a.UID == 0 || reflect.DeepEqual(contents(a), contents(b)))
}
