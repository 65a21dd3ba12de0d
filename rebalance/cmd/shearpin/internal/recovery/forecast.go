package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/internal/publish"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
)

// bestCopy is the state of the best surviving copy of a vbucket.
type bestCopy int

const (
	noCopy bestCopy = iota
	onlyReplica
	theActive
)

var consequences = [...]string{
	noCopy:      "have no copy left, and will be recreated EMPTY",
	onlyReplica: "have lost their active, and may lack changes",
	theActive:   "keep their active, which lacks changes only if it has crashed, or if the lost machines carried on without it",
}

// Bucket describes the copies of a bucket on the surviving nodes.
type Bucket struct {
	vbuckets int
	best     map[uint16]bestCopy
	// unloaded names the surviving nodes whose engines haven't loaded this bucket, and so can't say
	// which vbuckets they have. For those nodes, the forecast relies on the vbucket map in the
	// store.
	unloaded []string
}

// Lines describes for the operator what the bucket will lose in the recovery. It groups the
// vbuckets by what is left of them (the active, only a replica, or nothing), and lists each group
// on one line.
func (b Bucket) Lines() (lines []string) {
	var groups [len(consequences)][]uint16
	for vb := range b.vbuckets {
		best := b.best[uint16(vb)]
		groups[best] = append(groups[best], uint16(vb))
	}
	for best, vbs := range groups {
		if len(vbs) > 0 {
			lines = append(lines, fmt.Sprintf("%d of %d vbuckets %s: %s",
				len(vbs), b.vbuckets, consequences[best], strings.Join(lists.Ranges(vbs), ",")))
		}
	}
	for _, node := range b.unloaded {
		lines = append(lines, node+" hasn't loaded this bucket, so these figures rely on the stored map, which may be out of date")
	}
	return lines
}

// Forecast finds out which copies are left on the surviving nodes, and returns them by bucket name.
// It covers every bucket that is in the old store or on a surviving node. It changes nothing on the
// nodes.
func Forecast(ctx context.Context, config rebalance.Config, old store.Store, survivors []string) (map[string]Bucket, error) {
	stored, err := store.NewBuckets(ctx, old)
	if err != nil {
		return nil, err
	}
	docs, err := stored.List(ctx)
	if err != nil {
		return nil, err
	}
	buckets := map[string]Bucket{}
	for _, doc := range docs {
		buckets[doc.Name] = Bucket{vbuckets: doc.VBuckets, best: map[uint16]bestCopy{}}
	}
	for _, name := range survivors {
		i := slices.Index(settings.NamesOf(config.Nodes), name)
		if i < 0 {
			return nil, fmt.Errorf("the manager's configuration doesn't list the node %s", name)
		}
		loaded, err := addCopies(ctx, &config, config.Nodes[i], docs, buckets)
		if err != nil {
			return nil, fmt.Errorf("asking the survivor %s for its copies: %w", name, err)
		}
		for _, doc := range docs {
			if !slices.Contains(loaded, doc.Name) {
				buckets[doc.Name] = buckets[doc.Name].assume(doc, name)
			}
		}
	}
	if len(buckets) == 0 {
		return nil, errors.New("neither the store nor a surviving engine knows any bucket: name a backup of the store with --backup")
	}
	return buckets, nil
}

// assume adds a node's vbucket copies to b, going by the vbucket map in the store. It is the
// fallback for a node whose engine hasn't loaded the bucket.
func (b Bucket) assume(doc store.BucketDoc, node string) Bucket {
	for vb, chain := range doc.Map {
		if chain.Active() == node {
			b.best[uint16(vb)] = theActive
		} else if chain.Contains(node) {
			b.best[uint16(vb)] = max(b.best[uint16(vb)], onlyReplica)
		}
	}
	b.unloaded = append(b.unloaded, node)
	return b
}

// addCopies asks one surviving engine which vbucket copies it has, and records them in the map of
// buckets. It returns the names of the buckets that the engine has loaded.
func addCopies(
	ctx context.Context, config *rebalance.Config, node rebalance.Node, docs []store.BucketDoc, buckets map[string]Bucket,
) (loaded []string, err error) {
	engine, err := kv.Connect(ctx, settings.Endpoint(config, node), "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = engine.Close() }() // nothing was written
	if loaded, err = engine.Buckets(ctx); err != nil {
		return nil, err
	}
	for _, name := range loaded {
		if err := engine.SelectBucket(ctx, name); err != nil {
			return nil, err
		}
		text, err := engine.ClusterConfig(ctx)
		if err != nil && !errors.Is(err, mcbp.StatusKeyNotFound) {
			return nil, err
		}
		// If the engine and the store disagree on the number of vbuckets, the store is out of date:
		// the engine has a newer bucket of this name. Use the engine's number.
		published := publish.Parse(text, name)
		if size := len(published.VBuckets.Map); size > 0 && size != buckets[name].vbuckets {
			buckets[name] = Bucket{vbuckets: size, best: map[uint16]bestCopy{}}
		}
		copies, err := engine.VBucketStates(ctx)
		if err != nil {
			return nil, err
		}
		own := activesOf(node, name, published, docs)
		for vb, found := range copies {
			switch best := buckets[name].best; {
			case best == nil:
				return nil, fmt.Errorf("neither the engine nor the store has a map of %q", name)
			case found.State == mcbp.VBucketActive, found.State == mcbp.VBucketDead && own[vb]: // the survivor's agent has fenced it
				best[vb] = theActive
			default:
				best[vb] = max(best[vb], onlyReplica)
			}
		}
	}
	return loaded, nil
}

// activesOf returns the vbuckets of a bucket that should be active on a node. It goes by the map
// that the node's engine has, or else by the stored one.
func activesOf(node rebalance.Node, bucket string, published publish.Published, docs []store.BucketDoc) map[uint16]bool {
	own := map[uint16]bool{}
	for vb, chain := range published.VBuckets.Map {
		own[uint16(vb)] = len(chain) > 0 && chain[0] >= 0 && chain[0] == slices.Index(published.VBuckets.Servers, node.Addr)
	}
	if i := slices.IndexFunc(docs, func(doc store.BucketDoc) bool { return doc.Name == bucket }); i >= 0 && len(own) == 0 {
		for vb, chain := range docs[i].Map {
			own[uint16(vb)] = chain.Active() == node.Name
		}
	}
	return own
}
