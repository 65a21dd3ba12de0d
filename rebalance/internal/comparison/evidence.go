package comparison

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/findings"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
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
	// before is the vbucket's stored [findings.Finding] from the time before this examination.
	before findings.Finding
}

func (e *examination) isUnreadable(node string) bool {
	isReadable, wasRead := e.Readable[node]
	return wasRead && !isReadable
}

// readsAlone reports whether a vbucket's active copy should be read by itself, to look for
// unreadable documents. Apart from known damage, a lack of replicas is grounds for suspicion,
// because no replica can be built from an unreadable active.
func (c documentCheck) readsAlone(chain vbmap.Chain, before findings.Finding) bool {
	isSuspect := len(chain.Members()) == 1 || before.IsUnreadable(chain.Active())
	return isSuspect && c.Health.Node(chain.Active()).State == cluster.NodeUp
}

// examine compares the given replicas with the active of a chain. If a comparison suggests that one
// of its two copies is unreadable, examine also reads each of them separately, to find out which.
func (c documentCheck) examine(
	ctx context.Context, vb uint16, chain vbmap.Chain, replicas []verify.Replica, before findings.Finding,
) *examination {
	e := &examination{vb: vb, chain: chain, before: before}
	e.Evidence = findings.Evidence{Readable: map[string]bool{}, Differing: map[string]int{}, Kind: cluster.DiffersExpiry, Values: c.values}
	e.WrongClocks = lists.Keep(chain.Replicas(), func(node string) bool { return c.Health.Node(node).WrongClock != 0 })
	var suspects []string
	if c.readsAlone(chain, before) {
		suspects = []string{chain.Active()}
	}
	for _, r := range replicas {
		// This comparison may clear an earlier record of a fault, so make sure that the replica is
		// still caught up. The last check may have been long ago. If the replica has been emptied
		// since, the comparison would find no difference, and the record would be cleared by
		// mistake.
		if before.NeedsCheck(chain) {
			if err := c.requireCaughtUp(ctx, vb, r.Active, r.Node); err != nil {
				e.pairs = append(e.pairs, comparedPair{Replica: r, err: err})
				continue
			}
		}
		result, err := c.compareAll(ctx, r)
		e.pairs = append(e.pairs, comparedPair{r, result, err})
		both := []string{r.Active, r.Node}
		mayHaveSkipped := result.Differing > 0 && result.OtherFields && slices.ContainsFunc(both, c.skipsUnreadable)
		if vbstream.IsUnreadable(err) || mayHaveSkipped || slices.ContainsFunc(both, before.IsUnreadable) {
			suspects = lists.Union(suspects, both)
		} else if err == nil {
			e.Readable[r.Active], e.Readable[r.Node] = true, true
		}
	}
	unknown := map[string]error{}
	for _, node := range suspects {
		if e.Readable[node], unknown[node] = c.isReadable(ctx, node, vb); unknown[node] != nil {
			delete(e.Readable, node)
		}
	}
	for i := range e.pairs {
		p := &e.pairs[i]
		p.err = cmp.Or(p.err, unknown[p.Active], unknown[p.Node])
		if p.err == nil && e.Readable[p.Active] && e.Readable[p.Node] {
			e.Differing[p.Node] = p.Differing
			e.ExpiresEarly(p.Active, p.ActiveExpiry)
			e.ExpiresEarly(p.Node, p.ReplicaExpiry)
			if p.Differing > 0 && p.OtherFields {
				e.Kind = cluster.DiffersDocuments
			}
		} else if lacks := c.lacking(ctx, e, p.Replica); lacks.Differing > 0 {
			p.Result, p.err = lacks, nil
			e.Differing[p.Node], e.Kind = lacks.Differing, cluster.DiffersDocuments
		}
	}
	if len(e.pairs) > 0 && len(e.pairs) == len(chain.Replicas()) {
		e.Keep = bestCopy(e.pairs, func(r verify.Replica) (verify.Result, error) { return c.compare(ctx, r) })
	}
	return e
}

// lacking looks for keys that a damaged copy has, but an intact copy lacks. A damaged copy may
// still list the keys of documents whose values it can't read. Old engines silently skip such
// documents when they build a replica.
//
// The result is empty unless exactly one of the two copies is damaged.
func (c documentCheck) lacking(ctx context.Context, e *examination, r verify.Replica) verify.Result {
	hasOneReadable := (e.isUnreadable(r.Active) && e.Readable[r.Node]) || (e.isUnreadable(r.Node) && e.Readable[r.Active])
	if !hasOneReadable {
		return verify.Result{}
	}
	// The unreadable copy may be unable to list all its keys. So a failed comparison is no
	// evidence, and neither is a key that is missing from that copy.
	keys, err := c.compareKeys(ctx, r)
	if err != nil {
		return verify.Result{}
	}
	if keys.Differing = keys.ReplicaLacks; e.Readable[r.Active] {
		keys.Differing = keys.ActiveLacks
	}
	return keys
}

// addTo adds this vbucket's differences to a report. The report starts out counting every compared
// replica as equal, so addTo also reduces that count. The map translates the bucket's collection
// IDs to names.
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
			if e.Differing[p.Node] > 0 {
				d := p.describe(report.Bucket, collections, "")
				d.Consequence = "they are lost if you keep the copy that lacks them"
				report.Differences = append(report.Differences, d)
			}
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
	if !e.before.NeedsCheck(e.chain) && !e.before.With(e.chain, e.Evidence).IsOpen() {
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

// ReadCopy checks that a node's copy of a vbucket is fit to be kept in place of the other copies.
// It reads the copy in full, and records in c.Findings whether it is readable.
//
// ReadCopy fails with [cluster.ErrCopiesInDoubt] if the copy is unreadable and another copy that
// could be kept instead is, or may be, readable. Any other error means that the answer is unknown.
func (c *Comparer) ReadCopy(ctx context.Context, bucket, node string, vb uint16) error {
	check, done := c.beginCheck(bucket)
	defer done()
	isReadable, err := check.isReadable(ctx, node, vb)
	if err != nil {
		return err
	}
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return err
	}
	err = c.Findings.Update(ctx, doc, func(found findings.Bucket) error {
		found[vb] = found[vb].With(doc.Map[vb], findings.Evidence{Readable: map[string]bool{node: isReadable}})
		return nil
	})
	if err != nil || isReadable {
		return err
	}
	report, err := c.VerifyReplicas(ctx, bucket, cluster.VerifyRequest{VBuckets: []uint16{vb}, Documents: true})
	if err != nil {
		return err
	}
	found, err := c.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	_, err = found.Avoidable(doc.Map, node, []uint16{vb}, report)
	return cmp.Or(err, requireAllRead(found[vb], report))
}

// requireAllRead is called after one copy of a vbucket has turned out to be unreadable. It fails if
// the report shows that another copy, which may be in sync, couldn't be checked. That copy might be
// intact, so we can't conclude that there is no better one.
func requireAllRead(f findings.Finding, report *cluster.VerifyReport) error {
	for _, d := range report.Differences {
		if d.Kind == cluster.NotCompared {
			return fmt.Errorf("%w, and the copy on %s could not be checked: %s", cluster.ErrCopiesInDoubt, d.Replica, d.Text)
		}
		for _, node := range []string{d.Active, d.Replica} {
			if d.Kind == cluster.DiffersUnreadable && node != "" && !f.Names(node) {
				return fmt.Errorf("%w: the copy on %s may be intact, but could not be checked; try again", cluster.ErrCopiesInDoubt, node)
			}
		}
	}
	return nil
}
