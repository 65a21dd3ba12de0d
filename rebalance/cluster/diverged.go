package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
)

// DivergedCopy is a copy of a vbucket that has changes that the active lacks, and is no longer in
// the vbucket's chain.
//
// The numbers in Changes and Missing may be too high. They are computed from seqnos, and a single
// durable write uses two seqnos.
type DivergedCopy struct {
	VB   uint16 `json:"vb"`
	Node string `json:"node"`
	// Changes is the number of changes that exist only on this copy. Missing is the number that
	// exist only on the active.
	Changes uint64 `json:"changes"`
	Missing uint64 `json:"missing"`
}

// Divergence lists diverged copies of one bucket, sorted by vbucket.
type Divergence []DivergedCopy

// On returns the diverged copies that are on node.
func (d Divergence) On(node string) Divergence {
	return slices.DeleteFunc(slices.Clone(d), func(c DivergedCopy) bool { return c.Node != node })
}

// String reports, for each node, how many changes exist only on that node's copies, and how many
// only on the actives.
func (d Divergence) String() string {
	var texts []string
	for _, node := range d.nodes() {
		var vbs []uint16
		var changes, missing uint64
		for _, c := range d.On(node) {
			vbs = append(vbs, c.VB)
			changes = changes + c.Changes
			missing = missing + c.Missing
		}
		texts = append(texts, fmt.Sprintf("in %s, up to %d changes are only on %s, and up to %d only on the active",
			vbucketList(vbs), changes, node, missing))
	}
	return strings.Join(texts, "; ")
}

func (d Divergence) nodes() (nodes []string) {
	for _, c := range d {
		nodes = lists.Union(nodes, []string{c.Node})
	}
	slices.Sort(nodes)
	return nodes
}

// SavedChanges describes changes to a bucket that existed only in one node's diverged copies. They
// were saved as a backup before the copies were deleted.
type SavedChanges struct {
	Bucket string `json:"bucket"`
	Node   string `json:"node"`
	// Changes is the number of saved document versions and deletions.
	Changes int `json:"changes"`
	// Whole means that entire copies were saved, rather than just their diverged changes. That
	// happens when an operator replaces those copies with rebalance.Cluster.KeepCopy.
	Whole bool `json:"whole,omitempty"`
	// Partial means that documents are missing, because a copy was unreadable.
	Partial bool `json:"partial,omitempty"`
	// Machine is the host name of the machine that Folder is on: the node's machine if the node has
	// an agent, and otherwise the manager's.
	Machine string    `json:"machine"`
	Folder  string    `json:"folder"`
	At      time.Time `json:"at"`
}

// String says how many changes were saved, and where.
func (s SavedChanges) String() string {
	changes := fmt.Sprintf("%d changes to %q that only %s had are", s.Changes, s.Bucket, s.Node)
	if s.Changes == 1 {
		changes = fmt.Sprintf("1 change to %q that only %s had is", s.Bucket, s.Node)
	}
	if s.Whole {
		changes = fmt.Sprintf("the former copies of %q on %s are", s.Bucket, s.Node)
	}
	if s.Partial {
		changes = "parts of " + changes
	}
	return fmt.Sprintf("%s saved in %s on %s", changes, s.Folder, s.Machine)
}

// KeptPromotion is a request to make one node's diverged copies active. A diverged copy is no
// longer in its vbucket's chain, but was kept because it has changes that the active lacks.
type KeptPromotion struct {
	// Node is the node that has the diverged copies.
	Node string `json:"node"`
	// VBuckets selects the copies to promote. If it is empty, each of the node's diverged copies is
	// compared with its active, and is promoted if it has more changes of its own. For example, a
	// copy is promoted if it has 10 changes that the active lacks, and lacks only 3 of the
	// active's.
	VBuckets []uint16 `json:"vbuckets,omitempty"`
	// Confirm must be set for the promotion to go ahead. It accepts that clients will no longer see
	// the changes that exist only on the current actives.
	Confirm bool `json:"confirm,omitempty"`
}

// PromotionNotConfirmedError is returned for a [KeptPromotion] without Confirm. It describes what
// the promotion would do.
type PromotionNotConfirmedError struct {
	Bucket string
	Copies Divergence
}

func (e *PromotionNotConfirmedError) Error() string {
	return fmt.Sprintf("promoting diverged copies of %q loses the changes that only the current actives have: %s", e.Bucket, e.Copies)
}

// NoKeptCopyError means that a [KeptPromotion] found nothing to promote. Either no copy qualified,
// or the request names a vbucket for which the node has no diverged copy.
type NoKeptCopyError struct {
	Bucket, Node string
	// VBuckets lists the requested vbuckets for which the node has no diverged copy.
	VBuckets []uint16
}

func (e *NoKeptCopyError) Error() string {
	if len(e.VBuckets) > 0 {
		return fmt.Sprintf("%s has no diverged copy of %s of %q", e.Node, vbucketList(e.VBuckets), e.Bucket)
	}
	return fmt.Sprintf("%s has no diverged copy of %q with more changes of its own than its active; "+
		"to promote other copies, name their vbuckets", e.Node, e.Bucket)
}

// DivergedCopies means that a rebalance would delete or overwrite copies with data that no active
// has. An operator has to decide what happens to them.
type DivergedCopies struct {
	Bucket string
	// ByVB maps each affected vbucket to the nodes that have a diverged copy of it.
	ByVB map[uint16][]string
	// Copies says how far each copy has diverged. It may be empty in an old stored report.
	Copies Divergence `json:",omitempty"`
}

func (e *DivergedCopies) Error() string {
	copies := e.Copies.String()
	var discard, promote []string
	nodes := slices.Sorted(slices.Values(lists.Union(slices.Collect(maps.Values(e.ByVB))...)))
	for _, node := range nodes {
		discard = append(discard, advice.Diverged(node).Command)
		if slices.ContainsFunc(e.Copies.On(node), func(c DivergedCopy) bool { return c.Changes > c.Missing }) {
			promote = append(promote, advice.DivergedHasMore(e.Bucket, node).Command)
		}
	}
	if copies == "" {
		copies = vbucketList(slices.Sorted(maps.Keys(e.ByVB))) + " on " + advice.And(nodes)
	}
	if len(promote) > 0 {
		copies += "; to promote the copies with more changes than their actives: " + strings.Join(promote, ", ")
	}
	return fmt.Sprintf("%d vbuckets of %q have copies with data that their active lacks: %s; to have the next rebalance delete them: %s",
		len(e.ByVB), e.Bucket, copies, strings.Join(discard, ", "))
}
