package inspect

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

// This file says how copies differ, and which is right. That needn't be the active: after a move,
// the active is the newer copy.

// namedDocuments is how many documents are shown in the description of a difference.
const namedDocuments = 3

// comparedPair is the result of comparing a replica's documents with its active's.
type comparedPair struct {
	verify.Replica
	verify.Result
	err error
}

// bestCopy returns the node whose copy is at least as good as all others of a vbucket, or "" if
// that is not known. It is only known for expiries: engines shorten them, but never extend them.
func bestCopy(pairs []comparedPair) string {
	latest := map[string]int64{} // of the documents that some replica keeps for longer than the active
	for _, p := range pairs {
		if p.err != nil || p.Truncated || !p.onlyInExpiries() {
			return ""
		}
		for _, d := range p.Found {
			if d.Replica.Expiry() > d.Active.Expiry() {
				latest[d.Key()] = max(latest[d.Key()], d.Replica.Expiry())
			}
		}
	}
	if len(latest) == 0 {
		return pairs[0].Active
	}
	isShortened := func(d verify.Difference) bool { return d.Replica.Expiry() != latest[d.Key()] }
	for _, p := range pairs {
		if len(p.Found) == len(latest) && !slices.ContainsFunc(p.Found, isShortened) {
			return p.Node
		}
	}
	return ""
}

func (p comparedPair) onlyInExpiries() bool {
	return !slices.ContainsFunc(p.Found, func(d verify.Difference) bool { return !d.OnlyInExpiry() })
}

// describe returns the report's entry for a pair that wasn't found equal. collections has the
// names of the bucket's collections, and keep is from [bestCopy].
func (p comparedPair) describe(bucket string, collections map[uint32]string, keep string) cluster.ReplicaDifference {
	d := cluster.ReplicaDifference{VB: p.VB, Active: p.Active, Replica: p.Node, Kind: cluster.DiffersDocuments, Keep: keep}
	if p.err != nil {
		d.Kind = cluster.NotCompared
		d.Text = "its documents were not compared: " + p.err.Error()
		d.Consequence = mayBeEqual
		return d
	}
	var named []string
	for _, one := range p.Found[:min(len(p.Found), namedDocuments)] {
		named = append(named, fmt.Sprintf("%s %s on %s but %s on %s", documentName(one.Key(), collections),
			contrast(one.Active, one.Replica), p.Active, contrast(one.Replica, one.Active), p.Node))
	}
	d.Documents = len(p.Found)
	d.Text = fmt.Sprintf("%d documents differ: %s", d.Documents, strings.Join(named, ", "))
	if p.Truncated {
		d.Text = "at least " + d.Text
	}
	d.Consequence = "a failover or rebalance may change what clients read. "
	if p.onlyInExpiries() {
		d.Kind = cluster.DiffersExpiry
		d.Consequence = "once the active expires a document, all copies lose it. "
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

// contrast describes d by the first field in which it differs from other.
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
