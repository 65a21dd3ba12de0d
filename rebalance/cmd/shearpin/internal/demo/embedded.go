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

// inProcess is a cluster in this process.
type inProcess struct {
	opts        Options
	credentials *kv.Credentials
	// The field plan describes the fault to inject into the nodes, or is nil if there is none.
	plan *fault.Plan
	log  *slog.Logger

	running []*kvnode.Node
	cluster *rebalance.Cluster
}

func (p *inProcess) start(ctx context.Context, name string) error {
	opts := kvnode.Options{Name: name, User: p.credentials.User, Password: p.credentials.Password, Log: p.log}
	if p.plan != nil {
		opts.Hooks = p.plan.For(name)
	}
	node, err := kvnode.Start(opts)
	if err != nil {
		return fmt.Errorf("node %s: %w", name, err)
	}
	p.running = append(p.running, node)
	if p.cluster == nil {
		return nil
	}
	return p.cluster.AddNode(ctx, rebalance.Node{Name: name, Addr: node.Addr()})
}

func (p *inProcess) open(ctx context.Context) (err error) {
	var nodes []rebalance.Node
	for _, node := range p.running {
		nodes = append(nodes, rebalance.Node{Name: node.Name(), Addr: node.Addr()})
	}
	p.cluster, err = rebalance.Open(ctx, rebalance.Config{
		Nodes:       nodes,
		Credentials: *p.credentials,
		Log:         p.log,
		Limits:      rebalance.Limits{Replication: dcp.Limits{Add: p.opts.AddTimeout}},
		Seed:        p.opts.Seed,
	})
	return err
}

func (p *inProcess) createBucket(ctx context.Context, config rebalance.BucketConfig) error {
	return p.cluster.CreateBucket(ctx, config)
}

func (p *inProcess) rebalance(
	ctx context.Context, keep []string, progressed func(rebalance.Progress),
) (*rebalance.Report, time.Time, error) {
	run, err := p.cluster.Rebalance(ctx, rebalance.Request{Keep: keep})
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

// stop stops a running rebalance, and returns its report. It is called when ctx has already ended,
// so it uses a timeout of its own.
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

func (p *inProcess) janitor(ctx context.Context) (clean bool, err error) {
	report, err := p.cluster.Janitor(ctx)
	return err == nil && report.Problem() == nil && report.Fixes() == 0, err
}

func (p *inProcess) janitorRuns(context.Context) int {
	if p.cluster == nil {
		return 0
	}
	return p.cluster.JanitorRuns()
}

func (p *inProcess) chains(ctx context.Context) (vbmap.Map, error) { return p.cluster.Map(ctx, bucket) }

func (p *inProcess) nodes() []workload.Node {
	var nodes []workload.Node
	for _, node := range p.running {
		nodes = append(nodes, workload.Node{Name: node.Name(), Addr: node.Addr()})
	}
	return nodes
}

func (p *inProcess) events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
	log := p.cluster.FollowEventLog(ctx, since)
	if !follow {
		events, _ := p.cluster.EventLog(ctx, since) // it fails only if ctx has ended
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

func (p *inProcess) close(ctx context.Context) error {
	var errs []error
	if p.cluster != nil {
		errs = append(errs, p.cluster.Close(ctx))
		p.cluster = nil
	}
	for _, node := range p.running {
		errs = append(errs, node.Close())
	}
	p.running = nil
	return errors.Join(errs...)
}
