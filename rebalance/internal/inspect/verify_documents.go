package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/enginecmd"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/mgmt"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/settings"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/verify"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

const (
	// documentsAtOnce is how many vbuckets have their documents compared at the same time.
	documentsAtOnce = 2
	// documentRounds is how many times the documents of a vbucket are compared before differences
	// count as real.
	documentRounds = 3
)

// MaxTTLs returns the limits that are in force in a bucket.
func (in *Inspector) MaxTTLs(ctx context.Context, doc store.BucketDoc) (limits maxttl.Limits, err error) {
	config, err := in.BucketConfig(ctx, doc.Name)
	if err != nil {
		return limits, err
	}
	return maxttl.Parse(settings.MaxTTL(config.BucketSettings), doc.Collections)
}

// documentCheck compares the documents of a bucket's copies, with or without their values.
type documentCheck struct {
	*Inspector
	bucket string
	values bool
	skew   time.Duration
	// onlyKeys is as in [engine.Copy].
	onlyKeys bool
}

// verifyDocuments compares the documents of replicas that have caught up with their actives, and
// corrects the report, which counts these replicas as equal. chains is from
// [Inspector.awaitCatchUp].
func (in *Inspector) verifyDocuments(
	ctx context.Context, values bool, chains vbmap.Map, replicas []verify.Verdict, report *cluster.VerifyReport,
) error {
	doc, err := in.Buckets.Get(ctx, report.Bucket)
	if err != nil {
		return err
	}
	var names map[uint32]string
	if doc.Collections != nil {
		if names, err = mgmt.CollectionNames(doc.Collections); err != nil {
			return err
		}
	}
	check := documentCheck{Inspector: in, bucket: doc.Name, values: values, skew: in.clockSkew(ctx, doc)}
	found, err := in.Findings.Of(ctx, doc)
	if err != nil {
		return err
	}
	byVB := map[uint16][]verify.Replica{}
	for vb, chain := range chains {
		if check.readsAlone(chain, found[uint16(vb)]) {
			byVB[uint16(vb)] = nil
		}
	}
	for _, r := range replicas {
		byVB[r.VB] = append(byVB[r.VB], r.Replica)
	}
	var mu sync.Mutex
	var group task.ErrGroup
	group.SetLimit(documentsAtOnce)
	for _, vb := range slices.Sorted(maps.Keys(byVB)) {
		group.Go(func() error {
			check := check
			check.values = values || found[vb].Values
			e := check.examine(ctx, vb, chains[vb], byVB[vb], found[vb])
			if err := check.record(ctx, e); err != nil && ctx.Err() == nil { // the report is true all the same
				in.Findings.Log.Warn("findings_not_stored", "bucket", doc.Name, "vb", vb, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			e.addTo(report, names)
			return nil
		})
	}
	return group.Wait()
}

// clockSkew returns how far the clocks of the manager and a bucket's engines are apart, at least.
// It skips engines that don't answer, whose copies can't be compared either.
func (in *Inspector) clockSkew(ctx context.Context, doc store.BucketDoc) time.Duration {
	offsets := make([]int64, len(doc.Servers)+1) // the last is the manager's
	var reading task.Group
	for i, node := range doc.Servers {
		reading.Go(func() {
			asked := time.Now().Unix()
			stats, _ := enginecmd.Ask(ctx, in.Engines, explainTimeout, node, doc.Name, enginecmd.ReadStats{Only: []string{"time"}})
			for _, stat := range stats {
				if clock, err := strconv.ParseInt(stat[1], 10, 64); stat[0] == "time" && err == nil {
					offsets[i] = max(clock-time.Now().Unix(), 0) + min(clock-asked, 0)
				}
			}
		})
	}
	reading.Wait()
	return time.Duration(slices.Max(offsets)-slices.Min(offsets)) * time.Second
}

// compare compares two copies, several times if they differ, and returns the differences that
// remain.
func (c documentCheck) compare(ctx context.Context, r verify.Replica) (verify.Result, error) {
	result, err := c.compareOnce(ctx, r, nil)
	for round := 1; round < documentRounds && err == nil && result.Differing > 0; round++ {
		if !timing.Sleep(ctx, minPollInterval) { // gives writes that are in progress time to arrive
			return result, context.Cause(ctx)
		}
		if round == documentRounds-1 {
			if err := c.requireCaughtUp(ctx, r); err != nil {
				return result, err
			}
		}
		result, err = c.compareOnce(ctx, r, &result)
	}
	if err == nil && result.Truncated && result.Differing == 0 {
		err = errors.New("they change too fast")
	}
	return result, err
}

// requireCaughtUp rules out that the copies differ because the replica has stalled or moved, or
// because a node has restarted.
func (c documentCheck) requireCaughtUp(ctx context.Context, r verify.Replica) error {
	verdicts, _, err := c.awaitCatchUp(ctx, c.bucket, []uint16{r.VB})
	if err == nil && !slices.ContainsFunc(verdicts, func(v verify.Verdict) bool { return v.Replica == r && v.Why == verify.Equal }) {
		err = errors.New("the replica has stopped following its active")
	}
	return err
}

func (c documentCheck) compareOnce(ctx context.Context, r verify.Replica, earlier *verify.Result) (result verify.Result, err error) {
	doc, err := c.Buckets.Get(ctx, c.bucket)
	if err != nil {
		return result, err
	}
	limits, err := c.MaxTTLs(ctx, doc) // they may have changed since the last round
	if err != nil {
		return result, err
	}
	active, closeActive, err := c.open(ctx, r.Active, r.VB)
	if err != nil {
		return result, &cluster.NodeError{Node: r.Active, Err: err}
	}
	defer closeActive()
	replica, closeReplica, err := c.open(ctx, r.Node, r.VB)
	if err != nil {
		return result, &cluster.NodeError{Node: r.Node, Err: err}
	}
	defer closeReplica()
	result, err = verify.Compare(active, replica, verify.Expiries{Now: time.Now(), Skew: c.skew, Limits: limits}, earlier)
	return result, cmp.Or(context.Cause(ctx), err)
}

// open opens a stream of a copy's documents, up to its current high seqno.
func (c documentCheck) open(ctx context.Context, node string, vb uint16) (docs verify.Documents, done func(), err error) {
	now, err := enginecmd.Ask(ctx, c.Engines, explainTimeout, node, c.bucket, enginecmd.ReadPosition{VB: vb})
	if err != nil {
		return docs, nil, err
	}
	copies, known := c.Access(node, false)
	if !known {
		return docs, nil, fmt.Errorf("%w %q", cluster.ErrUnknownNode, node)
	}
	all, done, err := copies.Documents(ctx, engine.Copy{Bucket: c.bucket, VB: vb, End: now.High, Values: c.values, OnlyKeys: c.onlyKeys})
	return verify.Documents{All: all, End: now.High}, done, err
}
