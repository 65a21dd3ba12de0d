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

// multiProcess is a cluster whose engines, agents and manager are processes of their own. The demo
// controls it through the public control API.
type multiProcess struct {
	opts        Options
	credentials *kv.Credentials
	// plan says which fault to inject, and is nil if the run has none. The engines run in other
	// processes, so they consult the plan through the server in the field hooks.
	plan  *fault.Plan
	hooks *hooks.Server
	trace *slog.Logger

	processes *processes.Cluster
	// manager is the leader. managers lists all managers, if there are several.
	manager  *processes.Manager
	managers []*processes.Manager
	client   *client.Client
	// The frozen field is only set by the [FreezeManager] fault. It is the original manager, whose
	// process the demo suspended before starting a second manager.
	frozen *processes.Manager
}

// prepare creates the folder for the processes' files.
func (mp *multiProcess) prepare(ctx context.Context) (err error) {
	options := processes.Options{
		Agents: true, Page: mp.opts.Page, Credentials: mp.credentials, Debug: mp.trace.Enabled(ctx, slog.LevelDebug),
		Manager: map[string]any{
			"seed": mp.opts.Seed, "limits": map[string]any{"replication": map[string]any{"add": mp.opts.AddTimeout.String()}},
		},
	}
	if mp.opts.Page {
		options.Manager["throttle"] = map[string]any{"bytes_per_second": mp.opts.watchableRate()}
	}
	const socket = "hooks.sock"
	if mp.plan != nil {
		options.Engine = []string{"--hooks", socket}
	}
	if mp.processes, err = processes.New(options); err != nil || mp.plan == nil {
		return err
	}
	mp.hooks, err = hooks.Serve(ctx, filepath.Join(mp.processes.Dir(), socket), mp.plan.For)
	return err
}

func (mp *multiProcess) start(ctx context.Context, name string) error {
	if mp.processes == nil {
		if err := mp.prepare(ctx); err != nil {
			return err
		}
	}
	node, err := mp.processes.StartNode(ctx, name)
	if err != nil || mp.manager == nil {
		return err
	}
	if _, err = mp.client.AddNode(ctx, node.Member); err != nil || !mp.opts.Page || mp.managers != nil {
		return err
	}
	// Add the node to the configuration file too. Otherwise the manager's web page would warn that
	// the file lacks the node.
	if _, err = mp.processes.ConfigureManager(mp.manager.Name, processes.DefaultStore); err == nil {
		_, err = mp.client.Reload(ctx)
	}
	return err
}

func (mp *multiProcess) open(ctx context.Context) (err error) {
	if mp.opts.Managers > 1 {
		return mp.startManagers(ctx)
	}
	if mp.manager, err = mp.processes.StartManager(ctx, "manager", processes.DefaultStore); err == nil {
		mp.client = mp.manager.Client()
	}
	return err
}

func (mp *multiProcess) createBucket(ctx context.Context, config rebalance.BucketConfig) error {
	_, err := mp.client.CreateBucket(ctx, client.Bucket{
		AnyVBuckets: config.AnyVBuckets,
		Name:        config.Name, VBuckets: config.VBuckets, Replicas: &config.Replicas, QuotaBytes: config.QuotaBytes,
	})
	return err
}

// begin starts a rebalance.
func (mp *multiProcess) begin(ctx context.Context, keep []string) (id string, err error) {
	started, err := mp.client.Rebalance(ctx, client.RebalanceRequest{Keep: keep})
	return started.ID, err
}

func (mp *multiProcess) rebalance(
	ctx context.Context, keep []string, progressed func(rebalance.Progress),
) (*rebalance.Report, time.Time, error) {
	id, err := mp.begin(ctx, keep)
	if err != nil {
		return nil, time.Time{}, err
	}
	report, err := mp.follow(ctx, id, progressed)
	if err != nil && ctx.Err() != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		report, err = mp.client.Stop(ctx, id)
	}
	return report, time.Now(), err
}

// follow passes each progress update of a rebalance to the callback, and returns the rebalance's
// final report.
func (mp *multiProcess) follow(ctx context.Context, id string, progressed func(rebalance.Progress)) (*rebalance.Report, error) {
	for update, err := range mp.client.Follow(ctx, id) {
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

func (mp *multiProcess) janitor(ctx context.Context) (clean bool, err error) {
	report, err := mp.client.Janitor(ctx)
	return err == nil && len(report.Problems) == 0 && report.Fixes() == 0, err
}

func (mp *multiProcess) janitorRuns(ctx context.Context) int {
	if mp.client == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	var metrics strings.Builder
	if err := mp.client.Metrics(ctx, &metrics); err != nil {
		return 0
	}
	return processes.Sum(metrics.String(), "shearpin_janitor_runs_total")
}

func (mp *multiProcess) chains(ctx context.Context) (vbmap.Map, error) {
	return mp.client.Map(ctx, bucket)
}

func (mp *multiProcess) nodes() []workload.Node {
	var nodes []workload.Node
	if mp.processes == nil {
		return nil
	}
	for _, node := range mp.processes.Nodes() {
		nodes = append(nodes, workload.Node{Name: node.Member.Name, Addr: node.Member.Addr})
	}
	return nodes
}

func (mp *multiProcess) events(ctx context.Context, since uint64, follow bool) iter.Seq2[rebalance.LoggedEvent, error] {
	return mp.client.Events(ctx, since, follow)
}

func (mp *multiProcess) close(ctx context.Context) error {
	var errs []error
	if mp.client != nil {
		mp.client.Close()
		errs = append(errs, mp.manager.Stop(ctx))
		mp.client = nil
	}
	if mp.hooks != nil {
		errs = append(errs, mp.hooks.Close())
		mp.hooks = nil
	}
	if mp.processes != nil {
		mp.collect(ctx)
		errs = append(errs, mp.processes.Close())
		mp.processes = nil
	}
	return errors.Join(errs...)
}

// collect copies the logs of the cluster's processes into the demo's trace. It logs every line at
// the debug level, whatever its original level. Otherwise warnings from earlier in the run would be
// printed after the run has ended.
func (mp *multiProcess) collect(ctx context.Context) {
	handler := mp.trace.Handler()
	if !handler.Enabled(ctx, slog.LevelDebug) {
		return
	}
	for process, line := range mp.processes.Logs() {
		_ = handler.Handle(ctx, record(process.Name, line)) // the trace reports its own write errors
	}
}

// record parses a log line, which is either JSON or an engine's plain text.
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
