package inspect

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/vbstream"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// This file finds out which copies are unreadable, and turns comparisons into findings.

// examination is what reading the copies of a vbucket has shown.
type examination struct {
	findings.Evidence
	vb    uint16
	chain vbmap.Chain
	pairs []comparedPair
	// before is the finding from before the copies were read.
	before findings.Finding
}

func (e *examination) isUnreadable(node string) bool {
	isReadable, wasRead := e.Readable[node]
	return wasRead && !isReadable
}

// readsAlone reports whether the active of a chain is read even if no replica can be compared with
// it. Damage may be the very reason why it has none.
func (c documentCheck) readsAlone(chain vbmap.Chain, before findings.Finding) bool {
	isSuspect := len(chain.Members()) == 1 || before.IsUnreadable(chain.Active())
	return isSuspect && c.Health.Node(chain.Active()).State == cluster.NodeUp
}

// examine compares replicas with the active of a chain. If a copy may be unreadable, it also reads
// each by itself.
func (c documentCheck) examine(
	ctx context.Context, vb uint16, chain vbmap.Chain, replicas []verify.Replica, before findings.Finding,
) *examination {
	e := &examination{vb: vb, chain: chain, before: before}
	e.Evidence = findings.Evidence{Readable: map[string]bool{}, Differing: map[string]int{}, Kind: cluster.DiffersExpiry, Values: c.values}
	var suspects []string
	if c.readsAlone(chain, before) {
		suspects = []string{chain.Active()}
	}
	for _, r := range replicas {
		result, err := c.compare(ctx, r)
		e.pairs = append(e.pairs, comparedPair{r, result, err})
		both := []string{r.Active, r.Node}
		mayHaveSkipped := result.Differing > 0 && result.OtherFields && slices.ContainsFunc(both, c.skipsUnreadable)
		if vbstream.IsUnreadable(err) || mayHaveSkipped || slices.ContainsFunc(both, before.IsUnreadable) {
			suspects = lists.Union(suspects, both)
		} else if err == nil {
			e.Readable[r.Active], e.Readable[r.Node] = true, true
		}
	}
	for _, node := range suspects {
		if isReadable, err := c.isReadable(ctx, node, vb); err == nil { // otherwise nothing is learned
			e.Readable[node] = isReadable
		}
	}
	for _, p := range e.pairs {
		if p.err == nil && e.Readable[p.Active] && e.Readable[p.Node] {
			e.Differing[p.Node] = p.Differing
			e.ExpiresEarly(p.Active, p.ActiveExpiry)
			e.ExpiresEarly(p.Node, p.ReplicaExpiry)
			if p.Differing > 0 && p.OtherFields {
				e.Kind = cluster.DiffersDocuments
			}
		}
	}
	if len(e.pairs) > 0 && len(e.pairs) == len(chain.Replicas()) {
		e.Keep = bestCopy(e.pairs, func(r verify.Replica) (verify.Result, error) { return c.compareOnce(ctx, r, nil) })
	}
	return e
}

// addTo corrects a report that counts the compared replicas as equal. collections has the names of
// the bucket's collections.
func (e *examination) addTo(report *cluster.VerifyReport, collections map[uint32]string) {
	addUnreadable := func(replica string, nodes []string) {
		keep := e.before.With(e.chain, e.Evidence).Keep(e.chain)
		report.Differences = append(report.Differences, cluster.ReplicaDifference{
			VB: e.vb, Active: e.chain.Active(), Replica: replica, Kind: cluster.DiffersUnreadable, Keep: keep,
			Text: advice.And(nodes) + " can't read some documents from disk",
			Consequence: "clients can't get them from there. " +
				advice.ReplaceUnreadable(report.Bucket, keep, []string{fmt.Sprint(e.vb)}).String(),
		})
	}
	if len(e.pairs) == 0 && e.isUnreadable(e.chain.Active()) {
		addUnreadable("", e.chain[:1])
	}
	for _, p := range e.pairs {
		report.DocumentsRead += p.Read
		switch unreadable := lists.Keep([]string{p.Active, p.Node}, e.isUnreadable); {
		case unreadable != nil:
			addUnreadable(p.Node, unreadable)
		case p.err != nil || p.Differing > 0:
			report.Differences = append(report.Differences, p.describe(report.Bucket, collections, e.Keep))
		default:
			continue
		}
		report.EqualReplicas--
	}
}

// record updates the vbucket's finding, unless its copies may have been replaced while they were
// being read.
func (c documentCheck) record(ctx context.Context, e *examination) error {
	log := c.Findings.Log.With("bucket", c.bucket, "vb", e.vb)
	for _, node := range e.chain.Members() {
		if e.isUnreadable(node) {
			log.Error("copy_unreadable", "node", node)
		} else if documents := e.Differing[node]; documents > 0 {
			log.Warn("copies_differ", "active", e.chain.Active(), "replica", node, "documents", documents)
		}
	}
	if !e.before.IsOpen() && !e.before.With(e.chain, e.Evidence).IsOpen() {
		return nil
	}
	doc, err := c.Buckets.Get(ctx, c.bucket)
	if err != nil || int(e.vb) >= len(doc.Map) || !doc.Map[e.vb].Equal(e.chain) {
		return err
	}
	return c.Findings.Update(ctx, doc, func(found findings.Bucket) error {
		if maps.Equal(found[e.vb].Copies, e.before.Copies) {
			found[e.vb] = found[e.vb].With(e.chain, e.Evidence)
		}
		return nil
	})
}

// ReadCopy reads a copy in full, and records whether it is readable. If it isn't, the other copies
// are read too, to find a better one. An error means that the answer is unknown.
func (in *Inspector) ReadCopy(ctx context.Context, bucket, node string, vb uint16) error {
	isReadable, err := documentCheck{Inspector: in, bucket: bucket}.isReadable(ctx, node, vb)
	if err != nil {
		return err
	}
	doc, err := in.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	err = in.Findings.Update(ctx, doc, func(found findings.Bucket) error {
		found[vb] = found[vb].With(doc.Map[vb], findings.Evidence{Readable: map[string]bool{node: isReadable}})
		return nil
	})
	if err == nil && !isReadable {
		_, err = in.VerifyReplicas(ctx, bucket, cluster.VerifyRequest{VBuckets: []uint16{vb}, Documents: true})
	}
	return err
}

func (c documentCheck) skipsUnreadable(node string) bool {
	return vbstream.SkipsUnreadable(c.Health.Node(node).Version)
}

// rereadInterval is the pause before a copy that seems unreadable is read again.
const rereadInterval = 250 * time.Millisecond

// isReadable reports whether a node can read all documents of a copy. One failure proves nothing:
// the engine may have been unable to open the file, or its count may have lagged.
func (c documentCheck) isReadable(ctx context.Context, node string, vb uint16) (bool, error) {
	var end uint64
	for round := 1; ; round++ {
		isComplete, err := c.readOnce(ctx, node, vb)
		if isComplete && c.skipsUnreadable(node) {
			isComplete, err = c.hasAllKeys(ctx, node, vb, &end)
		}
		if vbstream.IsUnreadable(err) {
			err = nil
		}
		if isComplete || err != nil || round == documentRounds {
			return isComplete, err
		}
		if !timing.Sleep(ctx, rereadInterval) {
			return false, context.Cause(ctx)
		}
	}
}

func (c documentCheck) readOnce(ctx context.Context, node string, vb uint16) (isComplete bool, err error) {
	before, err := c.expectedCount(ctx, node, vb)
	if err != nil {
		return false, err
	}
	docs, done, err := c.open(ctx, node, vb)
	if err != nil {
		return false, err
	}
	defer done()
	read := 0
	for d, err := range docs.All {
		if err != nil {
			return false, err
		}
		if d.Exists() {
			read++
		}
	}
	after, err := c.expectedCount(ctx, node, vb)
	return err == nil && read >= min(before, after), err
}

// hasAllKeys reports whether a copy's stream has a document for each of its keys. Counting is all
// that an agent before 1.0 allows, but new writes make up for skipped documents. The first call
// sets end, so that later ones ignore the changes that clients have made since.
func (c documentCheck) hasAllKeys(ctx context.Context, node string, vb uint16, end *uint64) (bool, error) {
	if config, err := c.BucketConfig(ctx, c.bucket); err != nil || config.Kind == cluster.Ephemeral {
		return err == nil, err
	}
	docs, closeDocs, err := c.open(ctx, node, vb)
	if err != nil {
		return false, err
	}
	defer closeDocs()
	c.onlyKeys = true
	keys, closeKeys, err := c.open(ctx, node, vb)
	if err != nil {
		return false, err
	}
	defer closeKeys()
	*end = cmp.Or(*end, docs.End)
	skips := false
	err = verify.FindSkipped(docs.All, keys.All, *end, func(uint64) { skips = true })
	return err == nil && !skips, err
}

// expectedCount returns how many documents a copy has, or 0 if its engine would report those that
// it can't read. It adds up the collections, because the vbucket's count includes dropped ones.
func (c documentCheck) expectedCount(ctx context.Context, node string, vb uint16) (count int, err error) {
	if !c.skipsUnreadable(node) {
		return 0, nil
	}
	if config, err := c.BucketConfig(ctx, c.bucket); err != nil || config.Kind == cluster.Ephemeral {
		return 0, err
	}
	stats, err := nodes.StatsOn(ctx, c.Engines, explainTimeout, node, c.bucket, fmt.Sprint("collections-details ", vb))
	for name, value := range stats {
		if items, err := strconv.Atoi(value); err == nil && strings.HasSuffix(name, ":items") {
			count += items
		}
	}
	return count, err
}
