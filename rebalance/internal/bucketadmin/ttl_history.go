package bucketadmin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/maxttl"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file keeps each bucket's [maxttl.History] up to date. The history lists a change to a
// collection's maximum TTL as "pending" at first, and as "confirmed" once every vbucket copy has it
// on disk. Some edits are only safe after the earlier changes have been confirmed.
//
// The orchestrator has changes confirmed in the background. If that were left to the next edit, a
// node might be down by then, and nobody could tell what its copies have on disk.

// branchesTimeout is how long [ttlEdit.branches] waits for the servers to report their failover log
// UUIDs. It is short, because an edit of a maximum TTL can proceed without them.
const branchesTimeout = 500 * time.Millisecond

// ConfirmTTLs marks a change to a maximum TTL as confirmed if every vbucket copy has persisted it.
// It reports whether it should be called again soon. Other failures can wait for the janitor's next
// tick.
func (a *Admin) ConfirmTTLs(ctx context.Context) (again bool) {
	docs, err := a.Buckets.List(ctx)
	for _, doc := range docs {
		if len(doc.Collections) > 0 {
			err = errors.Join(err, a.confirmTTLsOf(ctx, doc.Name))
		}
	}
	if err != nil {
		a.Log.Debug("limits_not_confirmed", "err", err)
	}
	return errors.Is(err, errEditedMeanwhile)
}

var errEditedMeanwhile = errors.New("the collections were edited meanwhile")

// confirmTTLsOf waits until all copies of a bucket have persisted the latest modifications of its
// collections' maximum TTLs. It then marks those modifications as confirmed in the bucket's
// [maxttl.History].
//
// It doesn't hold the lock on the bucket's collections while it waits, so that edits can go on. If
// there was an edit meanwhile, it fails with [errEditedMeanwhile].
func (a *Admin) confirmTTLsOf(ctx context.Context, bucket string) error {
	if stored, err := a.Creator.Stored(ctx, bucket); err != nil || (stored.TTLHistory != nil && !stored.TTLHistory.IsPending()) {
		return err
	}
	var before ttlEdit
	err := a.editTTLs(ctx, bucket, func(e ttlEdit) error {
		before = e
		before.share = a.Publisher.ShareManifest
		return nil
	})
	if err == nil && before.history.IsPending() {
		err = before.awaitCopies(ctx)
	}
	if err != nil {
		return err
	}
	return a.editTTLs(ctx, bucket, func(e ttlEdit) error {
		if e.doc.UUID != before.doc.UUID || !bytes.Equal(e.doc.Collections, before.doc.Collections) {
			return errEditedMeanwhile
		}
		return e.saveHistory(ctx, e.history.Confirmed())
	})
}

func (e ttlEdit) saveHistory(ctx context.Context, h maxttl.History) error {
	defer e.Mirror.Share(ctx)
	return e.Creator.Change(ctx, e.doc.Name, func(stored *nodes.StoredConfig) { stored.TTLHistory = h })
}

// branches returns the checksum that [maxttl.History.After] takes, or 0 if a server doesn't answer.
// The checksum covers the failover UUIDs of the bucket's active copies, so it changes whenever a
// vbucket is flushed or recreated.
func (e ttlEdit) branches(ctx context.Context) uint32 {
	ctx, cancel := context.WithTimeout(ctx, branchesTimeout)
	defer cancel()
	answers, err := e.Workers.Query(ctx, e.doc.Name, e.doc.Servers)
	if err != nil {
		return 0
	}
	sum := crc32.NewIEEE()
	for vb, chain := range e.doc.Map {
		fmt.Fprintln(sum, answers[chain.Active()].Copies[uint16(vb)].UUID)
	}
	return sum.Sum32()
}

// awaitCopies sends the servers the collections manifest that is in the store, and waits until
// every vbucket copy has it on disk. If a rebalance is running, that includes the copies in its
// target map.
func (e ttlEdit) awaitCopies(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, ttlCheckTimeout)
	defer cancel()
	doc := e.doc
	if e.Orchestrator.CurrentRun() == nil {
		doc.Target = nil
	}
	if doc.Target != nil && e.stored.Copy == cluster.CopyFiles { // a file that is on its way is not a copy yet
		return errors.New("a rebalance is copying files")
	}
	if err := e.share(ctx, doc.Name, doc.Servers); err != nil {
		return err
	}
	answers, err := e.Workers.Query(ctx, doc.Name, doc.Servers)
	if err != nil {
		return err
	}
	goals := persistenceGoals(doc, answers)
	for {
		goals = slices.DeleteFunc(goals, func(g persistenceGoal) bool {
			vbCopy, exists := answers[g.node].Copies[g.vb]
			return !exists || vbCopy.Persisted >= g.seqno
		})
		if len(goals) == 0 {
			return nil
		}
		if timing.Sleep(ctx, ttlCheckInterval) {
			answers, err = e.Workers.Query(ctx, doc.Name, doc.Servers)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("vb %d on %s has not caught up", goals[0].vb, goals[0].node)
		}
		if err != nil {
			return err
		}
	}
}

// persistenceGoal is a seqno that a copy must have on disk.
type persistenceGoal struct {
	node  string
	vb    uint16
	seqno uint64
}

// persistenceGoals returns the seqno that each copy must persist in order to have all writes so far
// on disk. That is the highest seqno that any copy of the same vbucket has now. It covers the
// copies in both the current map and the fast-forward map.
func persistenceGoals(doc store.BucketDoc, answers map[string]workercmd.Copies) (goals []persistenceGoal) {
	for i, chain := range doc.Map {
		vb := uint16(i)
		holders := chain.Members()
		if doc.Target != nil {
			holders = lists.Union(holders, doc.Target[vb].Members())
		}
		var highest uint64
		for _, node := range holders { // during a takeover, the map's active may not be ahead
			highest = max(highest, answers[node].Copies[vb].HighSeqno)
		}
		for _, node := range holders {
			goals = append(goals, persistenceGoal{node, vb, highest})
		}
	}
	return goals
}
