package comparison

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
)

// This file describes how copies differ, and works out which copy is right. The right copy needn't
// be the active. For example, an engine may wrongly shorten expiries while it builds a copy. After
// a move, the active is the copy that was built last, so it may be the one with the wrong expiries.

// namedDocuments is how many documents are shown in the description of a difference.
const namedDocuments = 3

// comparedPair is the result of comparing a replica's documents with its active's.
type comparedPair struct {
	verify.Replica
	verify.Result
	err error
}

// bestCopy returns the node whose copy is at least as good as all other copies of a vbucket, or ""
// if it can't tell. It can only rank copies that differ in nothing but expiries. Engines may
// shorten an expiry but never extend it, so the later expiry is the right one.
func bestCopy(pairs []comparedPair, compare func(verify.Replica) (verify.Result, error)) string {
	var rivals []comparedPair
	for _, p := range pairs {
		if p.err != nil || p.OtherFields {
			return ""
		}
		if p.ActiveExpiresFirst {
			rivals = append(rivals, p)
		}
	}
	if len(rivals) == 0 {
		return pairs[0].Active
	}
	for _, p := range rivals {
		// Several replicas may have later expiries than the active, so compare them with each
		// other.
		mayOutlive := func(other comparedPair) bool {
			if other.Node == p.Node {
				return false
			}
			result, err := compare(verify.Replica{VB: p.VB, Active: p.Node, Node: other.Node})
			return err != nil || result.ActiveExpiresFirst
		}
		if !p.ReplicaExpiresFirst && !slices.ContainsFunc(rivals, mayOutlive) {
			return p.Node
		}
	}
	return ""
}

// describe returns the report's entry for a pair of copies that differ, or that couldn't be
// compared. The argument collections has the names of the bucket's collections, and the argument
// keep is the result of [bestCopy].
func (p comparedPair) describe(bucket string, collections map[uint32]string, keep string) cluster.ReplicaDifference {
	d := cluster.ReplicaDifference{VB: p.VB, Active: p.Active, Replica: p.Node, Kind: cluster.DiffersDocuments, Keep: keep}
	if p.err != nil {
		d.Kind = cluster.NotCompared
		d.Text = "its documents were not compared: " + p.err.Error()
		d.Consequence = mayBeEqual
		return d
	}
	var named []string
	for _, one := range p.Sample[:min(len(p.Sample), namedDocuments)] {
		named = append(named, fmt.Sprintf("%s %s on %s but %s on %s", documentName(one.Key(), collections),
			contrast(one.Active, one.Replica), p.Active, contrast(one.Replica, one.Active), p.Node))
	}
	d.Documents = p.Differing
	d.Text = fmt.Sprintf("%d documents differ", d.Documents)
	if len(named) > 0 {
		d.Text += ": " + strings.Join(named, ", ")
	}
	if p.Truncated {
		d.Text = "at least " + d.Text
	}
	d.Consequence = "a failover or rebalance may change what clients read. "
	if !p.OtherFields {
		d.Kind = cluster.DiffersExpiry
		d.Consequence = "once the active expires a document, all copies lose it. "
	}
	if keep == "" && p.ActiveExpiresFirst {
		d.Consequence += "Some documents expire earlier on " + p.Active + ". "
	}
	if keep == "" && p.ReplicaExpiresFirst {
		d.Consequence += "Some documents expire earlier on " + p.Node + ". "
	}
	d.Consequence += advice.KeepCopy(bucket, keep, []string{fmt.Sprint(p.VB)}).String()
	return d
}

func documentName(key string, collections map[uint32]string) string {
	id, rest, err := mcbp.SplitCollection([]byte(key))
	switch {
	case err != nil:
		return fmt.Sprintf("%q", key)
	case id == 0:
		return fmt.Sprintf("%q", rest)
	case collections[id] == "":
		return fmt.Sprintf("%q in collection %#x", rest, id)
	}
	return fmt.Sprintf("%q in %s", rest, collections[id])
}

// contrast takes two versions of a document, and returns a phrase that says how the first differs
// from the second, such as "has seqno 12". It only mentions the first difference that it finds.
func contrast(d, other verify.Document) string {
	switch {
	case d.Seqno == 0:
		return "is missing or old"
	case d.Deleted && !other.Deleted:
		return fmt.Sprintf("was deleted at seqno %d", d.Seqno)
	case d.Seqno != other.Seqno || d.Deleted != other.Deleted:
		return fmt.Sprintf("has seqno %d", d.Seqno)
	case d.CAS != other.CAS:
		return fmt.Sprintf("has CAS %d", d.CAS)
	case d.Flags != other.Flags:
		return fmt.Sprintf("has flags %#x", d.Flags)
	case d.Value != other.Value:
		return fmt.Sprintf("has a value with checksum %x", d.Value)
	case d.Expiration == 0:
		return "never expires"
	}
	return "expires at " + time.Unix(d.Expiry(), 0).UTC().Format(time.RFC3339)
}
