package rebalance

import (
	"context"
	"slices"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/healing"
	"github.com/shearpin/shearpin/rebalance/internal/nodes"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
	"github.com/shearpin/shearpin/rebalance/store"
)

// This file contains what the leading manager does to make sure that a standby manager can take
// over. It keeps track of the standbys, and gives up its lease when it can no longer do its work.

// watchOwnWork runs a watchdog that stops this manager and releases its lease if it can't do its
// work as the leader.
func (c *Cluster) watchOwnWork(ctx context.Context) {
	shared, ok := c.store.Unwrap().(store.Shared)
	if !ok {
		return
	}
	watchdog := nodes.Watchdog{
		State: c.State, Nodes: c.NodeStatuses, EverReached: c.router.Remote.EverReached, Fitness: func() error { return nil },
		HasFitStandby: func(ctx context.Context) bool {
			ctx, cancel := context.WithTimeout(ctx, catalog.RecordLimit)
			defer cancel()
			standbys, err := c.listStandbys(ctx, shared)
			return err == nil && slices.ContainsFunc(standbys, func(s store.Standby) bool { return s.Unfit == "" })
		},
	}
	if own, ok := shared.(interface{ Fitness() error }); ok {
		watchdog.Fitness = own.Fitness
	}
	why := watchdog.Watch(ctx)
	if why == nil {
		return
	}
	c.log.With("part", "store").Error("stepping_down", "err", why)
	c.root.Exit(why)
	timing.Sleep(ctx, nodes.StepDownTimeout) // ctx ends as soon as all processes have stopped
	// Close the store to release the leader's lease. An open store would keep renewing the lease,
	// so no standby could take over, although this manager has stopped working.
	if err := shared.Close(); err != nil {
		c.log.With("part", "store").Warn("store_not_closed", "err", err)
	}
}

// listStandbys reads the list of standby managers from the store. As with other reads from the
// store, a panic in the store's code is returned as an error.
func (c *Cluster) listStandbys(ctx context.Context, shared store.Shared) (standbys []store.Standby, err error) {
	err = task.Guard(c.log, func() error {
		standbys, err = shared.Standbys(ctx)
		return err
	})
	return standbys, err
}

// voters lists the store's voters. There are none unless the store is replicated.
func (c *Cluster) voters(ctx context.Context) (voters []store.Voter, err error) {
	if replicated, ok := c.store.Unwrap().(store.Replicated); ok {
		err = task.Guard(c.log, func() error {
			voters, err = replicated.Voters(ctx)
			return err
		})
	}
	return voters, err
}

// managerProblems reports the managers that aren't running, or that would be unable to act as the
// leader. It returns nil unless the store is a [store.Shared].
func (c *Cluster) managerProblems(ctx context.Context) ([]healing.ManagerProblem, error) {
	shared, ok := c.store.Unwrap().(store.Shared)
	if !ok {
		return nil, nil
	}
	var m healing.Managers
	var err error
	m.Standbys, err = c.listStandbys(ctx, shared)
	if counted, ok := shared.(interface{ Managers() int }); ok {
		m.Wanted = counted.Managers()
	}
	if listed, ok := shared.(interface{ URLs() (string, []string) }); ok {
		m.Leader.URL, m.Listed = listed.URLs()
	}
	if own, ok := shared.(interface{ Fitness() error }); ok {
		if unfit := own.Fitness(); unfit != nil {
			m.Leader.Unfit = unfit.Error()
		}
	}
	return m.Problems(), err
}
