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

// Restoring a whole saved copy would also bring back what clients have deleted since. So the keys
// of pruned documents are saved, in a file for each collection.

// pruneAndSave is [SaveDiverged] for what.Prune. Without parent, it saves no keys.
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

// prunedKeys keeps keys in a folder. It does nothing if that is empty.
type prunedKeys struct {
	folder       string
	byCollection map[uint32][]string
}

// path uses the collection's number, because its name may be too long for a file.
func (k prunedKeys) path(collection uint32) string {
	return filepath.Join(k.folder, fmt.Sprintf("keys-%x.txt", collection))
}

// add returns once a key, which begins with its collection, is on disk. undo removes it again.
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
