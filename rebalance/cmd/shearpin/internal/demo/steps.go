package demo

import (
	"context"
	"log/slog"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/workload"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
)

const (
	// repairTimeout is how long the janitor may take to repair what a failed rebalance left behind.
	repairTimeout = 60 * time.Second
	// repairInterval is the pause between janitor runs when the demo is cleaning up after a failed
	// rebalance.
	repairInterval = 50 * time.Millisecond
	// catchUpTimeout is how long replicas may take to receive the last writes.
	catchUpTimeout = 30 * time.Second
)

// rebalances runs the first rebalance and, if it failed as expected, the repair and a second
// rebalance.
func (d *Demo) rebalances(ctx context.Context, seen *observations) error {
	mp, _ := d.deployment.(*multiProcess)
	if d.opts.Fault == KillAgent || isManagerFault(d.opts.Fault) {
		referee := workload.StartReferee(ctx, mp.nodes(), *d.credentials, bucket)
		defer func() { seen.twoActives = referee.Stop(ctx) }()
	}
	switch {
	case isManagerFault(d.opts.Fault):
		return d.replaceManager(ctx, seen, mp)
	case d.opts.Fault == KillAgent:
		if err := d.killAgent(ctx, seen, mp); err != nil {
			return err
		}
	default:
		reported, err := d.rebalance(ctx, seen, "rebalance")
		if err != nil {
			return err
		}
		d.recordFault(seen, reported)
	}
	if seen.fault == nil || !expectations[seen.fault.Kind].fails || seen.reports[0].Outcome != rebalance.Failed {
		return nil
	}
	d.step("rebalance failed, waiting for the janitor's repair")
	var err error
	if seen.repaired, err = d.repair(ctx); err != nil {
		return err
	}
	_, err = d.rebalance(ctx, seen, "second rebalance")
	return err
}

// rebalance runs one rebalance, adds its report to the observations, and returns the time at which
// the report arrived. If ctx ends, it stops the rebalance, but still records the report.
func (d *Demo) rebalance(ctx context.Context, seen *observations, text string) (reported time.Time, err error) {
	d.step("rebalancing to %s", advice.And(d.opts.keptNodes()))
	moves := d.moves(text)
	report, reported, err := d.deployment.rebalance(ctx, d.opts.keptNodes(), moves.show)
	if err != nil {
		return time.Time{}, err
	}
	moves.end()
	seen.reports = append(seen.reports, report)
	d.logAt(ctx, reported, "rebalance_reported", slog.String("rebalance_id", report.ID), slog.String("outcome", string(report.Outcome)))
	if cause := context.Cause(ctx); cause != nil {
		return time.Time{}, cause
	}
	return reported, nil
}

// moves shows the progress of a rebalance.
type moves struct {
	report Reporter
	text   string
	task   Task
}

func (d *Demo) moves(text string) *moves { return &moves{report: d.report, text: text + ", moves"} }

func (m *moves) show(p rebalance.Progress) {
	if m.task == nil && p.MovesPlanned > 0 {
		m.task = m.report.Begin(m.text, p.MovesPlanned)
	}
	if m.task != nil {
		m.task.Set(p.MovesDone)
	}
}

func (m *moves) end() {
	if m.task != nil {
		m.task.End()
	}
}

// recordFault adds the injected fault to the observations, if the fault has struck. It also records
// the given time, at which the report of the first rebalance arrived.
func (d *Demo) recordFault(seen *observations, reported time.Time) {
	if d.plan == nil {
		return
	}
	if record, happened := d.plan.Record(); happened {
		seen.fault, seen.reported = &record, reported
	}
}

// noticeableAt returns the earliest time at which the cluster could have noticed an injected fault.
// For most faults, that is the moment of injection. But a withheld response can't be noticed until
// the request times out, which crashes the connection. So for that fault, the result is the time of
// the first connection exit.
func noticeableAt(f *fault.Record, exits []exit) (at time.Time, known bool) {
	switch {
	case f.Kind != fault.NoAddResponse:
		return f.At, true
	case len(exits) > 0:
		return exits[0].at, true
	}
	return time.Time{}, false
}

// logAt logs an event with the time at which it happened.
func (d *Demo) logAt(ctx context.Context, at time.Time, event string, attrs ...slog.Attr) {
	handler := d.log.Handler()
	if !handler.Enabled(ctx, slog.LevelInfo) {
		return
	}
	r := slog.NewRecord(at, slog.LevelInfo, event, 0)
	r.AddAttrs(slog.String("part", "demo"))
	r.AddAttrs(attrs...)
	_ = handler.Handle(ctx, r) // the trace reports its own write errors
}

// repair waits until a janitor run has nothing left to do. It returns false if that takes too long.
func (d *Demo) repair(ctx context.Context) (bool, error) {
	limit := time.NewTimer(repairTimeout)
	defer limit.Stop()
	for {
		if clean, err := d.deployment.janitor(ctx); clean || err != nil {
			return clean, err
		}
		select {
		case <-time.After(repairInterval):
		case <-limit.C:
			return false, nil
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// verify reads everything back.
func (d *Demo) verify(ctx context.Context, seen *observations) error {
	d.activity = "reading documents back"
	task := d.report.Begin(d.activity, d.opts.Docs)
	var err error
	seen.losses, err = workload.VerifyDocuments(ctx, d.clients, d.corpus, task.Set)
	task.End()
	if err != nil {
		return err
	}
	seen.documents = true

	if seen.chains, err = d.deployment.chains(ctx); err != nil {
		return err
	}
	d.step("comparing replicas")
	limited, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	chains := make([][]string, len(seen.chains))
	for vb, chain := range seen.chains {
		chains[vb] = chain
	}
	seen.mismatches, err = workload.VerifyReplicas(limited, d.deployment.nodes(), *d.credentials, bucket, chains)
	seen.replicas = err == nil
	return err
}
