package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/processes"
	"github.com/shearpin/shearpin/rebalance/internal/advice"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

// Faults of whole processes.
const (
	// KillAgent kills the agent of a node in the middle of the rebalance, and starts it again.
	KillAgent = "kill-agent"
	// KillManager kills the manager in the middle of the rebalance. A second manager opens the same
	// store and finishes the rebalance.
	KillManager = "kill-manager"
	// FreezeManager is like KillManager, but freezes the first manager, and gives the second a copy
	// of the store. Once the second is working, the first wakes up, and still believes that it is
	// the leader.
	FreezeManager = "freeze-manager"
)

const (
	// resumeTimeout is how long the second manager may take to resume the rebalance.
	resumeTimeout = 60 * time.Second
	// pollInterval is the interval at which the demo polls for the resumed rebalance.
	pollInterval = 20 * time.Millisecond
	// maxFaultFraction keeps the demo from killing or freezing a process too late in a rebalance.
	// The demo strikes once a random fraction of the moves is done, between 0 and this value. The
	// fraction depends on the seed.
	maxFaultFraction = 0.7
	// stepDownTimeout is how long a manager that was replaced may take to notice that, and to exit.
	stepDownTimeout = 30 * time.Second
)

// replacement describes how the second manager took over.
type replacement struct {
	// gap is the time from the loss of the first manager until the second manager resumed the
	// rebalance.
	gap time.Duration
	// steppedDown is true if the first manager, which the demo froze and later thawed, then exited
	// on its own.
	steppedDown bool
	// restarts is the number of replication restarts that the agents have counted.
	restarts int
	// The field leaders names the managers that led before and after the fault. The field
	// leaderless is how long the cluster had no leader in between.
	leaders    []string
	leaderless time.Duration
}

// replaceManager begins a rebalance, replaces the manager midway, and waits until the new manager
// has finished the rebalance.
func (d *Demo) replaceManager(ctx context.Context, seen *observations, mp *multiProcess) error {
	id, at, err := d.rebalanceUntilFault(ctx, mp)
	if err != nil {
		return err
	}
	led, lost := mp.manager.Name, time.Now()
	if d.opts.Fault == KillLeader {
		d.step("%s after %d of %d moves, %s led", d.opts.Fault, at.MovesDone, at.MovesPlanned, led)
		err = mp.killLeader(ctx)
	} else {
		d.step("%s after %d of %d moves, starting a second manager", d.opts.Fault, at.MovesDone, at.MovesPlanned)
		err = mp.startSuccessor(ctx, d.opts.Fault == FreezeManager)
	}
	if err != nil {
		return err
	}
	seen.replaced = &replacement{leaders: []string{led, mp.manager.Name}, leaderless: time.Since(lost)}
	if d.opts.Fault == KillLeader {
		d.step("%s leads, after %.1f s without a leader", mp.manager.Name, seen.replaced.leaderless.Seconds())
	}
	d.eventLog.next(ctx)
	d.showPage()

	moves := d.moves("rebalance goes on")
	second, err := mp.followResumed(ctx, id, func(p rebalance.Progress) {
		moves.show(p)
		if p.MovesDone > 0 {
			mp.thaw()
		}
	})
	moves.end()
	if err != nil {
		return err
	}
	first, err := mp.client.Report(ctx, id)
	if err != nil {
		return err
	}
	seen.reports = append(seen.reports, first, second)
	seen.replaced.gap = second.Started.Sub(lost)
	if mp.frozen != nil {
		d.step("waiting for the first manager to notice")
		seen.replaced.steppedDown = mp.awaitStepDown(ctx)
	}
	seen.replaced.restarts, err = mp.processes.Restarts(ctx)
	return err
}

// killAgent begins a rebalance, kills the agent of one of its nodes midway, and returns once the
// rebalance's report has arrived.
func (d *Demo) killAgent(ctx context.Context, seen *observations, mp *multiProcess) error {
	id, at, err := d.rebalanceUntilFault(ctx, mp)
	if err != nil {
		return err
	}
	node := mp.victim()
	d.step("%s of %s after %d of %d moves, starting it again", d.opts.Fault, node.Member.Name, at.MovesDone, at.MovesPlanned)
	seen.fault = &fault.Record{Kind: lostAgent, Consumer: node.Member.Name, At: time.Now()}
	node.Agent.Kill()
	started := make(chan error, 1)
	go func() { started <- mp.processes.StartAgent(ctx, node) }()
	report, err := mp.follow(ctx, id, func(rebalance.Progress) {})
	seen.reported = time.Now()
	if err = errors.Join(err, <-started); err == nil {
		seen.reports = append(seen.reports, report)
	}
	return err
}

// victim returns the node that a fault hits: the last of those that hold data after the rebalance.
func (mp *multiProcess) victim() *processes.Node {
	kept, nodes := mp.opts.keptNodes(), mp.processes.Nodes()
	return nodes[slices.IndexFunc(nodes, func(n *processes.Node) bool { return n.Member.Name == kept[len(kept)-1] })]
}

// rebalanceUntilFault begins a rebalance, and returns in the middle of it.
func (d *Demo) rebalanceUntilFault(ctx context.Context, mp *multiProcess) (id string, at rebalance.Progress, err error) {
	d.step("rebalancing to %s", advice.And(d.opts.keptNodes()))
	if id, err = mp.begin(ctx, d.opts.keptNodes()); err != nil {
		return "", at, err
	}
	moves := d.moves("rebalance")
	defer moves.end()
	at, err = mp.followUntil(ctx, id, rand.New(rand.NewPCG(d.opts.Seed, 0)).Float64()*maxFaultFraction, moves.show)
	return id, at, err
}

// followUntil shows the progress of a rebalance until the given fraction of its moves is done.
func (mp *multiProcess) followUntil(
	ctx context.Context, id string, share float64, progressed func(rebalance.Progress),
) (at rebalance.Progress, err error) {
	following, stop := context.WithCancel(ctx)
	defer stop()
	report, err := mp.follow(following, id, func(p rebalance.Progress) {
		if following.Err() != nil {
			return
		}
		progressed(p)
		at = p
		if p.MovesPlanned > 0 && float64(p.MovesDone) >= share*float64(p.MovesPlanned) {
			stop()
		}
	})
	switch {
	case report != nil:
		return at, fmt.Errorf("the rebalance ended before the fault could be injected: %s", report.Message)
	case ctx.Err() == nil && following.Err() != nil:
		return at, nil
	}
	return at, err
}

// startSuccessor kills or freezes the current manager, and starts a second one in its place. A
// frozen manager keeps the store's file locked, so in that case the second manager gets a copy of
// the store.
func (mp *multiProcess) startSuccessor(ctx context.Context, freeze bool) error {
	store := processes.DefaultStore
	if freeze {
		mp.frozen = mp.manager
		if err := mp.frozen.Freeze(); err != nil {
			return err
		}
		store = "copy.db"
		content, err := os.ReadFile(filepath.Join(mp.processes.Dir(), processes.DefaultStore))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(mp.processes.Dir(), store), content, 0o600); err != nil {
			return err
		}
	} else {
		mp.manager.Kill()
	}
	second, err := mp.processes.StartManager(ctx, "second", store)
	if err != nil {
		return err
	}
	mp.client.Close()
	mp.manager, mp.client = second, second.Client()
	return nil
}

// thaw resumes a frozen manager.
func (mp *multiProcess) thaw() {
	if mp.frozen != nil {
		_ = mp.frozen.Thaw() // can't fail: the process exists until awaitStepDown has waited for it
	}
}

// awaitStepDown wakes the frozen manager, and reports whether it has ended by itself.
func (mp *multiProcess) awaitStepDown(ctx context.Context) bool {
	mp.thaw()
	select {
	case <-mp.frozen.Ended():
		return true
	case <-time.After(stepDownTimeout):
	case <-ctx.Done():
	}
	return false
}

// followResumed waits for a new manager to resume the interrupted rebalance with the given ID. It
// passes the resumed rebalance's progress to the callback, and returns its report.
func (mp *multiProcess) followResumed(ctx context.Context, id string, progressed func(rebalance.Progress)) (*rebalance.Report, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(resumeTimeout, func() {
		cancel(fmt.Errorf("the second manager did not resume the rebalance within %v", resumeTimeout))
	})
	defer late.Stop()
	for {
		report, err := mp.follow(ctx, client.Current, func(p rebalance.Progress) {
			late.Stop()
			progressed(p)
		})
		if report != nil {
			return report, nil
		}
		if problem, ok := errors.AsType[*client.Problem](err); !ok || problem.Code != client.CodeNoRebalance {
			return nil, err
		}
		reports, err := mp.client.Reports(ctx) // the rebalance may have finished between two polls
		if err != nil {
			return nil, err
		}
		for _, report := range reports {
			if report.RetryOf == id {
				return &report, nil
			}
		}
		if !timing.Sleep(ctx, pollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}
