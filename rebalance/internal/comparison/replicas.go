package comparison

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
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
)

// VerifyReplicas implements Cluster.VerifyReplicas: it compares the replicas of a
// bucket with their actives.
func (c *Comparer) VerifyReplicas(ctx context.Context, bucket string, request cluster.VerifyRequest) (*cluster.VerifyReport, error) {
	doc, err := c.Buckets.Get(ctx, bucket)
	if err != nil {
		return nil, err
	}
	for _, vb := range request.VBuckets {
		if int(vb) >= len(doc.Map) {
			return nil, &cluster.NoSuchVBucketError{Bucket: bucket, VB: vb, VBuckets: len(doc.Map)}
		}
	}
	report := &cluster.VerifyReport{Bucket: bucket, Started: time.Now(), Compared: cluster.ComparedSeqnos}
	verdicts, chains, err := c.awaitCatchUp(ctx, bucket, request.VBuckets)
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
	report.EqualReplicas = len(equal)
	if request.Documents || request.Values {
		report.Compared = cluster.ComparedDocuments
		if request.Values {
			report.Compared = cluster.ComparedValues
		}
		if err := c.verifyDocuments(ctx, request.Values, chains, equal, report); err != nil {
			return nil, err
		}
	}
	report.Equal = report.Replicas > 0 && len(report.Differences) == 0
	slices.SortStableFunc(report.Differences, func(a, b cluster.ReplicaDifference) int { return int(a.VB) - int(b.VB) })
	report.Ended = time.Now()
	return report, nil
}

// awaitCatchUp polls all copies until each replica has reached the seqno that its active had at the
// first poll, or clearly won't reach it. It also returns a map with the chains of the compared
// vbuckets; the other chains are nil.
func (c *Comparer) awaitCatchUp(ctx context.Context, bucket string, vbs []uint16) ([]verify.Verdict, vbmap.Map, error) {
	progress := verify.NewProgress(catchUpStall)
	pause := minPollInterval
	began := time.Now()
	for {
		doc, err := c.Buckets.Get(ctx, bucket)
		if err != nil {
			return nil, nil, err
		}
		answers, err := c.Workers.Query(ctx, bucket, doc.Map.Nodes())
		poll := verify.Poll{Answers: answers, Failed: map[string]error{}}
		if failed, ok := errors.AsType[*cluster.NodesError](err); ok {
			for _, one := range failed.Failed {
				poll.Failed[one.Node] = one.Err
			}
		}
		if doc, err = c.Buckets.Get(ctx, bucket); err != nil {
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
		d.Text, d.Consequence = fmt.Sprintf("%s does not answer: %s", v.Silent, rootCause(v.Err)), mayBeEqual
	default:
		d.Text, d.Consequence = "it changed too fast to be compared", mayBeEqual
	}
	return d
}

// rootCause returns the last of an error's [cluster.Causes], or "no answer" for nil. That leaves
// out context such as the node's name.
func rootCause(err error) string {
	causes := append([]string{"no answer"}, cluster.Causes(err)...)
	return causes[len(causes)-1]
}
