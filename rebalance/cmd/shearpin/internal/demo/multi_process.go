package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/hooks"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// multiProcess is a cluster whose engines, agents and manager are processes of their own. The demo controls it through the public control API.
type multiProcess struct {
	opts        Options
	credentials *kv.Credentials
	// plan is nil without a fault. The engines consult it through hooks.
	plan  *fault.Plan
	hooks *hooks.Server
	trace *slog.Logger

	processes *processes.Site
	// manager is the leader. managers lists all managers, if there are several.
	manager  *processes.Manager
	managers []*processes.Manager
	client   *client.Client
	// frozen is the manager that was replaced while it was frozen.
	frozen *processes.Manager
}

// prepare makes the folder of the processes.
func (s *multiProcess) prepare(ctx context.Context) (err error) {
	options := processes.Options{
		Agents: true, Page: s.opts.Page, Credentials: s.credentials, Debug: s.trace.Enabled(ctx, slog.LevelDebug),
		Manager: map[string]any{
			"seed": s.opts.Seed, "limits": map[string]any{"replication": map[string]any{"add": s.opts.AddTimeout.String()}},
		},
	}
	if s.opts.Page {
		options.Manager["throttle"] = map[string]any{"bytes_per_second": s.opts.watchableRate()}
	}
	const socket = "hooks.sock"
	if s.plan != nil {
		options.Engine = []string{"--hooks", socket}
	}
	if s.processes, err = processes.New(options); err != nil || s.plan == nil {
		return err
	}
	s.hooks, err = hooks.Serve(ctx, filepath.Join(s.processes.Dir(), socket), s.plan.For)
	return err
}

func (s *multiProcess) start(ctx context.Context, name string) error {
	if s.processes == nil {
		if err := s.prepare(ctx); err != nil {
			return err
		}
	}
	node, err := s.processes.StartNode(ctx, name)
	if err != nil || s.manager == nil {
		return err
	}
	if _, err = s.client.AddNode(ctx, node.Member); err != nil || !s.opts.Page || s.managers != nil {
		return err
	}
	// Otherwise the page would ask for the node to be added to the file.
	if _, err = s.processes.ConfigureManager(s.manager.Name, processes.DefaultStore); err == nil {
		_, err = s.client.Reload(ctx)
	}
	return err
}

func (s *multiProcess) open(ctx context.Context) (err error) {
	if s.opts.Managers > 1 {
		return s.startManagers(ctx)
	}
	if s.manager, err = s.processes.StartManager(ctx, "manager", processes.DefaultStore); err == nil {
		s.client = s.manager.Client()
	}
	return err
}

func (s *multiProcess) createBucket(ctx context.Context, config rebalance.BucketConfig) error {
	_, err := s.client.CreateBucket(ctx, client.Bucket{
		Name: config.Name, VBuckets: config.VBuckets, Replicas: &config.Replicas, QuotaBytes: config.QuotaBytes,
	})
	return err
}

// begin starts a rebalance.
func (s *multiProcess) begin(ctx context.Context, keep []string) (id string, err error) {
	started, err := s.client.Rebalance(ctx, client.RebalanceRequest{Keep: keep})
	return started.ID, err
}

func (s *multiProcess) rebalance(ctx context.Context, keep []string, progressed func(rebalance.Progress)) (*rebalance.Report, time.Time, error) {
	id, err := s.begin(ctx, keep)
	if err != nil {
		return nil, time.Time{}, err
	}
	report, err := s.follow(ctx, id, progressed)
	if err != nil && ctx.Err() != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		report, err = s.client.Stop(ctx, id)
	}
	return report, time.Now(), err
}

// follow shows the progress of a rebalance until it is reported.
func (s *multiProcess) follow(ctx context.Context, id string, progressed func(rebalance.Progress)) (*rebalance.Report, error) {
	for update, err := range s.client.Follow(ctx, id) {
		switch {
		case err != nil:
			return nil, err
		case update.Problem != nil:
			return nil, update.Problem
		case update.Report != nil:
			return update.Report, nil
		case update.Progress != nil:
			progressed(*update.Progress)
		}
	}
	return nil, context.Cause(ctx)
}

func (s *multiProcess) janitor(ctx context.Context) (clean bool, err error) {
	report, err := s.client.Janitor(ctx)
	return err == nil && len(report.Problems) == 0 && report.Fixes() == 0, err
}

func (s *multiProcess) janitorRuns(ctx context.Context) int {
	if s.client == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	var metrics strings.Builder
	if err := s.client.Metrics(ctx, &metrics); err != nil {
		return 0
	}
	return processes.Sum(metrics.String(), "shearpin_janitor_runs_total")
}

func (s *multiProcess) chains(ctx context.Context) (vbmap.Map, error) {
	return s.client.Map(ctx, bucket)
}

func (s *multiProcess) nodes() []workload.Node {
	var nodes []workload.Node
	if s.processes == nil {
		return nil
	}
	for _, node := range s.processes.Nodes() {
		nodes = append(nodes, workload.Node{Name: node.Member.Name, Addr: node.Member.Addr})
	}
	return nodes
}

func (s *multiProcess) events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
	return s.client.Events(ctx, since, follow)
}

func (s *multiProcess) close(ctx context.Context) error {
	var errs []error
	if s.client != nil {
		s.client.Close()
		errs = append(errs, s.manager.Stop(ctx))
		s.client = nil
	}
	if s.hooks != nil {
		errs = append(errs, s.hooks.Close())
		s.hooks = nil
	}
	if s.processes != nil {
		s.collect(ctx)
		errs = append(errs, s.processes.Close())
		s.processes = nil
	}
	return errors.Join(errs...)
}

// collect copies the processes' logs into the trace. It uses the lowest level, so that old warnings aren't printed after the run.
func (s *multiProcess) collect(ctx context.Context) {
	handler := s.trace.Handler()
	if !handler.Enabled(ctx, slog.LevelDebug) {
		return
	}
	for process, line := range s.processes.Logs() {
		_ = handler.Handle(ctx, record(process.Name, line)) // the trace reports its own write errors
	}
}

// record reads a line of a log: JSON, or the text of an engine.
func record(process string, line []byte) slog.Record {
	fields := map[string]any{}
	if json.Unmarshal(line, &fields) != nil {
		var at string
		_, _ = fmt.Sscanf(string(line), "time=%s", &at) // a line without a time sorts last
		fields = map[string]any{slog.TimeKey: at, slog.MessageKey: string(line)}
	}
	at, err := time.Parse(time.RFC3339Nano, fmt.Sprint(fields[slog.TimeKey]))
	if err != nil {
		at = time.Now()
	}
	r := slog.NewRecord(at, slog.LevelDebug, fmt.Sprint(fields[slog.MessageKey]), 0)
	r.AddAttrs(slog.String("process", process))
	delete(fields, slog.TimeKey)
	delete(fields, slog.MessageKey)
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		name := key
		if key == slog.LevelKey {
			name = "said"
		}
		r.AddAttrs(slog.Any(name, fields[key]))
	}
	return r
}
