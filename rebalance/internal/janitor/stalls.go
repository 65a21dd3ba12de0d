package janitor

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/record"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// It takes a minute to tell a stalled disk from a slow one. This file passes that verdict on, so
// that nobody starts the minute again: to the store for the next manager, and to the processes that
// set the guardrails.

// LoadStalls gives the health monitor the stalls that an earlier manager has found.
func (j *Janitor) LoadStalls(ctx context.Context) error {
	stored, _, err := record.At[backlog.Stalls](j.Store, record.Stalls).Read(ctx)
	if errors.As(err, new(*store.CorruptError)) { // a cluster without a manager would be worse than a minute's delay
		j.Log.Warn("stalls_unreadable", "err", err)
		return nil
	}
	j.Health.ResumeStalls(stored)
	j.storedStalls = stored
	return err
}

// shareStalls passes the health monitor's stalls on until ctx ends.
func (p *process) shareStalls(ctx context.Context) {
	stored, isFailing := p.storedStalls, false
	for timing.Sleep(ctx, time.Until(timing.NextTick(time.Now(), insync.WatchInterval, 0))) {
		stalls := p.Health.Stalls()
		p.Guardrail.Learn(stalls)
		p.tellAgents(ctx, stalls)
		if len(stalls)+len(stored) == 0 || reflect.DeepEqual(stalls, stored) {
			continue
		}
		writing, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
		err := record.At[backlog.Stalls](p.Store, record.Stalls).Save(writing, stalls)
		cancel()
		if err == nil {
			stored = stalls
		} else if !isFailing && ctx.Err() == nil {
			p.log.Warn("stalls_not_stored", "err", err)
		}
		isFailing = err != nil
	}
}

// tellAgents sends the stalls to the agents whose own disks are in trouble. No other agent needs
// them.
func (p *process) tellAgents(ctx context.Context, stalls backlog.Stalls) {
	if len(stalls) == 0 {
		return
	}
	troubled := slices.Collect(maps.Keys(stalls))
	for _, node := range p.Members.Active() {
		if stalls[node.Name] == nil && p.Health.Node(node.Name).Problem == cluster.NodeFull {
			troubled = append(troubled, node.Name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, insync.WatchInterval)
	defer cancel()
	// An agent that misses this is told again in a moment, and can also time the stalls itself.
	_, _ = engineconn.Each(troubled, func(node string) (none struct{}, _ error) {
		return none, p.Agents.TellStalls(ctx, node, stalls)
	})
}
