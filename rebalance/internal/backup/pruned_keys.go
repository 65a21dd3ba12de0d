package backup

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/collections"
	"github.com/shearpin/shearpin/rebalance/internal/util/atomicfile"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// This file saves the keys of the unreadable documents that prune.go deletes, in one file for each
// collection. An operator can then restore just those documents, from a backup or a saved copy.
// Restoring all of a saved copy would also bring back the documents that clients have deleted
// since.

// pruneAndSave deletes the unreadable documents from the vbucket copies listed in what.Prune. So
// that an operator can restore those documents, it saves their keys in a new subfolder of parent,
// unless parent is "".
func pruneAndSave(ctx context.Context, node kv.Endpoint, parent string, what workercmd.Save) (saved workercmd.Saved, err error) {
	manifest, err := manifestOfTails(ctx, node, workercmd.Save{Bucket: what.Bucket, Tails: what.Prune})
	if err != nil {
		return saved, fmt.Errorf("the collections manifest: %w", err)
	}
	names, err := collections.Names(manifest)
	if err != nil {
		return saved, err
	}
	keys := prunedKeys{byCollection: map[uint32][]string{}}
	if parent != "" {
		name := time.Now().UTC().Format("20060102-150405-") + rand.Text()[:6] + "-deleted"
		if keys.folder, err = filepath.Abs(filepath.Join(parent, name)); err != nil {
			return saved, err
		}
	}
	pruned, err := prune(ctx, node, what, keys)
	saved.Pruned = &pruned
	if len(keys.byCollection) == 0 {
		return saved, err
	}
	if err != nil { // an agent only passes on the error
		return saved, fmt.Errorf("%w; the keys that may have been deleted so far are saved in %s", err, keys.folder)
	}
	saved.Folder, saved.Keys = keys.folder, map[string]string{}
	saved.Machine, _ = os.Hostname() // the host name is only a convenience
	for id := range keys.byCollection {
		saved.Keys[names[id]] = keys.path(id)
	}
	return saved, nil
}

// prunedKeys records the keys of the documents that pruning deletes, in one file per collection. If
// it has no folder, it records nothing.
type prunedKeys struct {
	folder       string
	byCollection map[uint32][]string
}

// path returns the file for a collection's keys. The file is named after the collection's ID,
// because the collection's name may be too long for a file name.
func (k prunedKeys) path(collection uint32) string {
	return filepath.Join(k.folder, fmt.Sprintf("keys-%x.txt", collection))
}

// add records a key, and returns once the key is on disk. The key must be prefixed with its
// collection's ID. The returned function removes the key again.
func (k prunedKeys) add(key []byte) (undo func() error, err error) {
	collection, rest, err := mcbp.SplitCollection(key)
	if err != nil {
		return nil, err
	}
	before := k.byCollection[collection]
	return func() error { return k.set(collection, before) }, k.set(collection, append(before, string(rest)))
}

func (k prunedKeys) set(collection uint32, keys []string) error {
	if k.folder == "" {
		return nil
	}
	if len(keys) == 0 {
		delete(k.byCollection, collection)
		return os.Remove(k.path(collection))
	}
	if err := atomicfile.MkdirAll(k.folder, 0o700); err != nil {
		return err
	}
	if err := atomicfile.Replace(k.path(collection), formatKeys(keys), 0o600); err != nil {
		return err
	}
	k.byCollection[collection] = keys
	return nil
}
