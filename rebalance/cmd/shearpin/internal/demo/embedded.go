package demo

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// embedded is a cluster in this process.
type embedded struct {
	opts        Options
	credentials *kv.Credentials
	// plan is nil without a fault.
	plan *fault.Plan
	log  *slog.Logger

	running []*kvnode.Node
	cluster *rebalance.Cluster
}

func (e *embedded) start(ctx context.Context, name string) error {
	opts := kvnode.Options{Name: name, User: e.credentials.User, Password: e.credentials.Password, Log: e.log}
	if e.plan != nil {
		opts.Hooks = e.plan.For(name)
	}
	node, err := kvnode.Start(opts)
	if err != nil {
		return fmt.Errorf("node %s: %w", name, err)
	}
	e.running = append(e.running, node)
	if e.cluster == nil {
		return nil
	}
	return e.cluster.AddNode(ctx, rebalance.Node{Name: name, Addr: node.Addr()})
}

func (e *embedded) open(ctx context.Context) (err error) {
	var nodes []rebalance.Node
	for _, node := range e.running {
		nodes = append(nodes, rebalance.Node{Name: node.Name(), Addr: node.Addr()})
	}
	e.cluster, err = rebalance.Open(ctx, rebalance.Config{
		Nodes:       nodes,
		Credentials: *e.credentials,
		Log:         e.log,
		Limits:      rebalance.Limits{Replication: dcp.Limits{Add: e.opts.AddTimeout}},
		Seed:        e.opts.Seed,
	})
	return err
}

func (e *embedded) createBucket(ctx context.Context, config rebalance.BucketConfig) error {
	return e.cluster.CreateBucket(ctx, config)
}

func (e *embedded) rebalance(ctx context.Context, keep []string, progressed func(rebalance.Progress)) (*rebalance.Report, time.Time, error) {
	run, err := e.cluster.Rebalance(ctx, rebalance.Request{Keep: keep})
	if err != nil {
		return nil, time.Time{}, err
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		for progress := range run.Progress() {
			progressed(progress)
		}
	}()
	report, err := run.Wait(ctx)
	if err != nil && ctx.Err() != nil {
		report, err = stop(ctx, run)
	}
	reported := time.Now()
	if err != nil {
		return nil, reported, err // the progress ends with the cluster
	}
	<-over
	return report, reported, nil
}

// stop stops a run whose time is up.
func stop(ctx context.Context, run *rebalance.Run) (*rebalance.Report, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if err := run.Stop(ctx); err != nil {
		return nil, fmt.Errorf("stop: %w", err)
	}
	report, err := run.Wait(ctx)
	if err != nil {
		return nil, fmt.Errorf("stop: %w", err)
	}
	return report, nil
}

func (e *embedded) janitor(ctx context.Context) (clean bool, err error) {
	report, err := e.cluster.Janitor(ctx)
	return err == nil && report.Problem() == nil && report.Fixes() == 0, err
}

func (e *embedded) janitorRuns(context.Context) int {
	if e.cluster == nil {
		return 0
	}
	return e.cluster.JanitorRuns()
}

func (e *embedded) chains(ctx context.Context) (vbmap.Map, error) { return e.cluster.Map(ctx, bucket) }

func (e *embedded) nodes() []workload.Node {
	var nodes []workload.Node
	for _, node := range e.running {
		nodes = append(nodes, workload.Node{Name: node.Name(), Addr: node.Addr()})
	}
	return nodes
}

func (e *embedded) events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
	log := e.cluster.FollowEventLog(ctx, since)
	if !follow {
		events, _ := e.cluster.EventLog(ctx, since) // it fails only if ctx has ended
		log = slices.Values(events)
	}
	return func(yield func(rebalance.LoggedEvent, error) bool) {
		for event := range log {
			if !yield(event, nil) {
				return
			}
		}
	}
}

func (e *embedded) close(ctx context.Context) error {
	var errs []error
	if e.cluster != nil {
		errs = append(errs, e.cluster.Close(ctx))
		e.cluster = nil
	}
	for _, node := range e.running {
		errs = append(errs, node.Close())
	}
	e.running = nil
	return errors.Join(errs...)
}
