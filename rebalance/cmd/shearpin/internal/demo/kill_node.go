package demo

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// KillNode is the fault that kills a node's engine after the rebalance, and later starts it again.
// The demo makes no repairs itself: automatic failover has to fail the node over, and to add it
// back.
const KillNode = "kill-node"

// healing holds the demo's automatic failover settings, whose delays are much shorter than the
// defaults.
var healing = rebalance.AutoFailoverSettings{Mode: rebalance.AutoFailoverOn, After: 1, RebuildAfter: 2, AddBackAfter: 1}

// lossWindow is the demo's tolerance for data loss when it kills a node. The demo fails if a lost
// write was durable, or was acknowledged more than this long before or after the kill.
const lossWindow = time.Second

// Healing describes how the cluster recovered from the loss of a node.
type Healing struct {
	Node string `json:"node"`
	// PlainSeconds is the time from killing the node until every vbucket had acknowledged a
	// non-durable write. DurableSeconds is the same for durable writes.
	PlainSeconds   Decimal `json:"plain_seconds"`
	DurableSeconds Decimal `json:"durable_seconds"`
	// DurableWrites and PlainWrites count the writes of each kind that were acknowledged around the
	// time of the kill. DurableLost and PlainLost count how many of those writes were lost.
	DurableWrites int `json:"durable_writes"`
	DurableLost   int `json:"durable_lost"`
	PlainWrites   int `json:"plain_writes"`
	PlainLost     int `json:"plain_lost"`

	// wronglyLost counts the lost writes that should have survived.
	wronglyLost int
}

// killNode kills and restarts a node, and waits until it has its vbuckets again.
func (d *Demo) killNode(ctx context.Context, seen *observations, mp *multiProcess) error {
	d.step("turning automatic failover on: after %v, a rebuild %v later, and add-back after %v",
		healing.After.Duration(), healing.RebuildAfter.Duration(), healing.AddBackAfter.Duration())
	if _, err := mp.client.SetAutoFailover(ctx, healing); err != nil {
		return err
	}
	var journal workload.Journal
	stop := journal.Start(ctx, d.clients[0])
	defer stop()
	if err := journal.Sweep(ctx, d.clients[1], true); err != nil { // ensures that every replica has all earlier writes
		return err
	}
	victim := mp.victim()
	h := &Healing{Node: victim.Member.Name}
	d.step("killing the engine of %s under plain and durable writes", h.Node)
	killed := time.Now()
	victim.Engine.Kill()
	var sweeps errgroup.Group
	for i, took := range []*Decimal{&h.PlainSeconds, &h.DurableSeconds} {
		sweeps.Go(func() error {
			err := journal.Sweep(ctx, d.clients[1+i], took == &h.DurableSeconds)
			*took = Seconds(time.Since(killed))
			return err
		})
	}
	if err := sweeps.Wait(); err != nil {
		return err
	}
	if _, err := awaitHealing(ctx, mp, func(s rebalance.Status) bool { return s.AutoFailover.Rebuild == nil }); err != nil {
		return err
	}
	d.step("the replicas have been rebuilt; starting the engine of %s again", h.Node)
	if err := mp.processes.StartEngine(ctx, victim); err != nil {
		return err
	}
	story, err := awaitHealing(ctx, mp, func(s rebalance.Status) bool { return len(s.Returns) == 0 })
	if err != nil {
		return err
	}
	for _, step := range story.Steps {
		d.report.Step(fmt.Sprintf("%5.1f s  %s", max(0, step.At.Sub(killed).Seconds()), step.Text))
	}
	stop()
	all, lost, err := journal.Audit(ctx, d.clients[0])
	if err == nil {
		h.count(all, lost, killed)
		seen.healing = h
	}
	return err
}

func (h *Healing) count(all, lost []workload.Entry, killed time.Time) {
	for _, e := range all {
		if e.Durable {
			h.DurableWrites++
		}
	}
	for _, e := range lost {
		if e.Durable {
			h.DurableLost++
		}
		if e.Durable || e.At.Sub(killed).Abs() > lossWindow {
			h.wronglyLost++
		}
	}
	h.PlainWrites, h.PlainLost = len(all)-h.DurableWrites, len(lost)-h.DurableLost
}

// awaitHealing polls the manager's status until it satisfies the given predicate.
// It returns the incident, which is the manager's timeline of the failover so far.
func awaitHealing(ctx context.Context, mp *multiProcess, reached func(rebalance.Status) bool) (cluster.Incident, error) {
	for {
		status, err := mp.client.Status(ctx)
		if err != nil {
			return cluster.Incident{}, err
		}
		if len(status.Incidents) > 0 && reached(status.Status) {
			return status.Incidents[0], nil
		}
		if !timing.Sleep(ctx, repairInterval) {
			return cluster.Incident{}, context.Cause(ctx)
		}
	}
}
