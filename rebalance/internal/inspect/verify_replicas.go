package inspect

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// catchUpStall is how long a replica may be behind without making progress.
	catchUpStall = 5 * time.Second
	// catchUpTimeout is how long a replica may be behind while it makes progress.
	catchUpTimeout = time.Minute
	// minPollInterval and maxPollInterval are the shortest and the longest interval between two
	// polls of all copies.
	minPollInterval, maxPollInterval = 50 * time.Millisecond, time.Second
	// documentsAtOnce is how many vbuckets have their documents compared at the same time.
	documentsAtOnce = 2
	// documentRounds is how many times the documents of a vbucket are compared before differences
	// count as real.
	documentRounds = 3
	// namedDocuments is how many keys are listed in the description of a difference.
	namedDocuments = 3
)

// VerifyReplicas implements Cluster.VerifyReplicas: it compares the replicas of a
// bucket with their actives.
func (in *Inspector) VerifyReplicas(ctx context.Context, bucket string, request cluster.VerifyRequest) (*cluster.VerifyReport, error) {
	doc, err := in.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	for _, vb := range request.VBuckets {
		if int(vb) >= len(doc.Map) {
			return nil, &cluster.NoSuchVBucketError{Bucket: bucket, VB: vb, VBuckets: len(doc.Map)}
		}
	}
	report := &cluster.VerifyReport{Bucket: bucket, Started: time.Now(), Compared: cluster.ComparedSeqnos}
	verdicts, chains, err := in.awaitCatchUp(ctx, bucket, request.VBuckets)
	if err != nil {
		return nil, err
	}
	for vb, chain := range chains {
		if chain != nil {
			report.Replicas += doc.Replicas
			missingReplicas(report, uint16(vb), chain, doc.Replicas)
		}
	}
	equal := verdicts[:0:0]
	for _, verdict := range verdicts {
		if verdict.Why == verify.Equal {
			equal = append(equal, verdict)
		} else {
			report.Differences = append(report.Differences, differenceOf(verdict))
		}
	}
	if request.Documents || request.Values {
		report.Compared = cluster.ComparedDocuments
		if request.Values {
			report.Compared = cluster.ComparedValues
		}
		equal = in.verifyDocuments(ctx, copiesOfBucket{bucket, request.Values}, equal, report)
	}
	report.EqualReplicas = len(equal)
	report.Equal = report.Replicas > 0 && len(report.Differences) == 0
	slices.SortStableFunc(report.Differences, func(a, b cluster.ReplicaDifference) int { return int(a.VB) - int(b.VB) })
	report.Ended = time.Now()
	return report, nil
}

// awaitCatchUp polls all copies until each replica has reached the seqno that its active had at the
// first poll, or clearly won't reach it. It also returns a map with the chains of the compared
// vbuckets; the other chains are nil.
func (in *Inspector) awaitCatchUp(ctx context.Context, bucket string, vbs []uint16) ([]verify.Verdict, vbmap.Map, error) {
	progress, pause, began := verify.NewProgress(catchUpStall), minPollInterval, time.Now()
	for {
		doc, err := in.Buckets.Get(ctx, bucket)
		if err != nil {
			return nil, nil, err
		}
		answers, err := in.Workers.Query(ctx, bucket, doc.Map.Nodes())
		var failed *cluster.NodesError
		poll := verify.Poll{Answers: answers, Failed: map[string]error{}}
		if errors.As(err, &failed) {
			for _, one := range failed.Failed {
				poll.Failed[one.Node] = one.Err
			}
		}
		if doc, err = in.Buckets.Get(ctx, bucket); err != nil {
			return nil, nil, err
		}
		poll.Map = doc.Map
		if vbs != nil {
			poll.Map = make(vbmap.Map, len(doc.Map))
			for _, vb := range vbs {
				poll.Map[vb] = doc.Map[vb]
			}
		}
		if !progress.Add(poll, time.Now()) || time.Since(began) > catchUpTimeout {
			return progress.Verdicts(), poll.Map, nil
		}
		if !timing.Sleep(ctx, pause) {
			return nil, nil, context.Cause(ctx)
		}
		pause = min(2*pause, maxPollInterval)
	}
}

// missingReplicas reports the replicas that a chain lacks.
func missingReplicas(r *cluster.VerifyReport, vb uint16, chain vbmap.Chain, replicas int) {
	for range replicas - len(chain.Replicas()) {
		r.Differences = append(r.Differences, cluster.ReplicaDifference{
			VB: vb, Active: chain.Active(), Kind: cluster.DiffersMissing, Text: "the map has no node for this replica",
			Consequence: "the next rebalance builds it, if there are enough nodes",
		})
	}
}

const mayBeEqual = "it may or may not match its active"

// differenceOf converts a verdict into a difference for the report.
func differenceOf(v verify.Verdict) cluster.ReplicaDifference {
	d := cluster.ReplicaDifference{VB: v.VB, Active: v.Active, Replica: v.Node, Behind: v.Behind, Kind: cluster.NotCompared}
	switch v.Why {
	case verify.Behind:
		d.Kind, d.Text = cluster.DiffersBehind, fmt.Sprintf("%d changes behind, and not catching up", v.Behind)
		if v.Streaming {
			d.Text = fmt.Sprintf("%d changes behind after %v", v.Behind, catchUpStall)
		}
		d.Consequence = fmt.Sprintf("these changes are lost if %s fails now", v.Active)
	case verify.OtherHistory:
		d.Kind, d.Text = cluster.DiffersHistory, "it has a history that its active does not have"
		d.Consequence = "some of its changes are not in the active: the janitor decides which copy has everything, or reports a conflict"
	case verify.Missing:
		d.Kind, d.Text = cluster.DiffersMissing, "there is no replica on the node"
		d.Consequence = "the janitor builds it"
	case verify.NoActive:
		d.Text, d.Consequence = "the active copy is unavailable", "clients can neither read nor write this vbucket"
	case verify.NoAnswer:
		d.Text, d.Consequence = fmt.Sprintf("%s does not answer: %s", v.Silent, causeText(v.Err)), mayBeEqual
	default:
		d.Text, d.Consequence = "it changed too fast to be compared", mayBeEqual
	}
	return d
}

// copiesOfBucket are copies whose documents are compared, with or without their values.
type copiesOfBucket struct {
	bucket string
	values bool
}

// verifyDocuments compares the documents of replicas that have caught up with their actives, and
// returns the replicas that are equal.
func (in *Inspector) verifyDocuments(
	ctx context.Context, of copiesOfBucket, replicas []verify.Verdict, report *cluster.VerifyReport,
) (equal []verify.Verdict) {
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(documentsAtOnce)
	for _, r := range replicas {
		group.Go(func() error {
			found, read, err := in.compareCopies(ctx, of, r.Replica)
			mu.Lock()
			defer mu.Unlock()
			report.DocumentsRead += read
			d := cluster.ReplicaDifference{VB: r.VB, Active: r.Active, Replica: r.Node}
			switch {
			case err != nil:
				d.Kind, d.Text, d.Consequence = cluster.NotCompared, "its documents were not compared: "+err.Error(), mayBeEqual
			case len(found) > 0:
				d.Kind, d.Text = cluster.DiffersDocuments, describeDocuments(found)
				d.Consequence = fmt.Sprintf("if it becomes active, clients will read different data. "+
					"To rebuild it, rebalance %s out of the cluster and in again", r.Node)
			default:
				equal = append(equal, r)
				return nil
			}
			report.Differences = append(report.Differences, d)
			return nil
		})
	}
	_ = group.Wait() // errors are in the report
	return equal
}

// compareCopies compares two copies, several times if they differ, and returns the
// differences that remain.
func (in *Inspector) compareCopies(
	ctx context.Context, of copiesOfBucket, r verify.Replica,
) (found []verify.Difference, read int, err error) {
	for round := range documentRounds {
		active, closeActive, err := in.openCopy(ctx, of, r.Active, r.VB)
		if err != nil {
			return nil, read, &cluster.NodeError{Node: r.Active, Err: err}
		}
		replica, closeReplica, err := in.openCopy(ctx, of, r.Node, r.VB)
		if err != nil {
			closeActive()
			return nil, read, &cluster.NodeError{Node: r.Node, Err: err}
		}
		now, count, err := verify.Compare(active, replica)
		closeActive()
		closeReplica()
		read += count
		if ctx.Err() != nil {
			return nil, read, context.Cause(ctx)
		}
		if err != nil {
			return nil, read, err
		}
		if round > 0 {
			now = verify.Persistent(found, now)
		}
		if found = now; len(found) == 0 {
			return nil, read, nil
		}
		if !timing.Sleep(ctx, minPollInterval<<(2*round)) { // gives writes that are in progress time to arrive
			return nil, read, context.Cause(ctx)
		}
	}
	return found, read, nil
}

// openCopy opens a stream of a copy's documents, up to its current high seqno.
func (in *Inspector) openCopy(
	ctx context.Context, of copiesOfBucket, node string, vb uint16,
) (docs verify.Documents, done func(), err error) {
	now, err := enginecmd.Ask(ctx, in.Engines, explainTimeout, node, of.bucket, enginecmd.ReadPosition{VB: vb})
	if err != nil {
		return docs, nil, err
	}
	config, err := in.BucketConfig(ctx, of.bucket)
	if err != nil {
		return docs, nil, err
	}
	if config.Kind == cluster.Ephemeral {
		now.Purged = now.High // an ephemeral copy doesn't know which tombstones were purged before it was built
	}
	copies, known := in.Access(node, false)
	if !known {
		return docs, nil, fmt.Errorf("%w %q", cluster.ErrUnknownNode, node)
	}
	all, done, err := copies.Documents(ctx, engine.Copy{Bucket: of.bucket, VB: vb, End: now.High, Values: of.values})
	return verify.Documents{All: all, End: now.High, Purged: now.Purged}, done, err
}

// describeDocuments names some of the documents that differ.
func describeDocuments(found []verify.Difference) string {
	var named []string
	for _, d := range found[:min(len(found), namedDocuments)] {
		_, key, err := mcbp.SplitCollection([]byte(d.Key))
		if err != nil {
			key = []byte(d.Key)
		}
		what := "has another version"
		switch {
		case d.Replica == 0:
			what = "is missing or old"
		case d.Active == 0:
			what = "should not be there"
		}
		named = append(named, fmt.Sprintf("%q %s", key, what))
	}
	return fmt.Sprintf("%d documents differ: %s", len(found), strings.Join(named, ", "))
}
