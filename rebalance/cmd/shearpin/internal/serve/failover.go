package serve

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// failover fails nodes over, at once or gracefully.
func (m *Manager) failover(ctx context.Context, _ *http.Request, in client.FailoverRequest) (any, error) {
	if err := checkGraceful(in); err != nil {
		return nil, err
	}
	if in.Graceful {
		return m.begin(ctx, func(ctx context.Context) (*rebalance.Run, error) { return m.cluster.GracefulFailover(ctx, in.Nodes) })
	}
	report, err := m.cluster.Failover(ctx, in.FailoverRequest)
	if err != nil {
		return nil, err
	}
	out := failoverAnswer(report)
	out.Short = m.nodesShortOfRoom(ctx)
	return out, nil
}

func checkGraceful(in client.FailoverRequest) error {
	switch {
	case in.Graceful && in.AllowUnsafe:
		return &web.FieldError{Field: "allow_unsafe", Value: true, Why: "cannot be combined with graceful"}
	case in.Graceful && in.Force:
		return &web.FieldError{Field: "force", Value: true, Why: "cannot be combined with graceful"}
	}
	return nil
}

// checkFailover reports what a failover would do.
func (m *Manager) checkFailover(ctx context.Context, _ *http.Request, in client.FailoverRequest) (client.Failover, error) {
	err := checkGraceful(in)
	if err != nil {
		return client.Failover{}, err
	}
	var report *rebalance.FailoverReport
	if in.Graceful {
		report, err = m.cluster.CheckGracefulFailover(ctx, in.Nodes)
	} else {
		report, err = m.cluster.CheckFailover(ctx, in.FailoverRequest)
	}
	if err != nil {
		return client.Failover{}, err
	}
	return failoverAnswer(report), nil
}

func failoverAnswer(report *rebalance.FailoverReport) client.Failover {
	out := client.Failover{FailoverReport: report, Problems: map[string][]string{}, Held: map[string][]rebalance.HeldVBucket{}}
	for _, b := range report.Buckets {
		addProblems(out.Problems, out.Held, b.Name, b.Errs, b.Refused)
	}
	return out
}

// nodesShortOfRoom returns the nodes that lack memory or disk space for the next rebalance. It
// waits only briefly for the nodes to respond.
func (m *Manager) nodesShortOfRoom(ctx context.Context) (short []rebalance.NodeRoom) {
	ctx, cancel := context.WithTimeout(ctx, roomCheckTimeout)
	defer cancel()
	plan, err := m.cluster.Plan(ctx, rebalance.Request{})
	if err != nil {
		return nil // ignore the error: the failover's result matters more
	}
	for _, room := range plan.Room {
		if room.Verdict == rebalance.RoomShort {
			short = append(short, room)
		}
	}
	return short
}

// roomCheckTimeout is how long the capacity check may delay the response to a failover request.
const roomCheckTimeout = 2 * time.Second

// setAutoFailover changes the conditions for automatic failovers.
func (m *Manager) setAutoFailover(ctx context.Context, _ *http.Request, in rebalance.AutoFailoverSettings) (rebalance.AutoFailover, error) {
	if err := m.cluster.SetAutoFailover(ctx, in); err != nil {
		return rebalance.AutoFailover{}, err
	}
	return m.cluster.AutoFailover(), nil //nolint:contextcheck // it has a timeout of its own
}

// addBack adds back a node that was failed over.
func (m *Manager) addBack(ctx context.Context, r *http.Request, in client.AddBack) (client.AddedBack, error) {
	var options []rebalance.AddBackOption
	if in.DiscardDiverged {
		options = append(options, rebalance.DiscardDiverged())
	}
	name := r.PathValue("name")
	before, err := m.member(ctx, name)
	if err != nil {
		return client.AddedBack{}, err
	}
	if most := long.Seconds() / 2; in.WaitSeconds < 0 || in.WaitSeconds > most {
		return client.AddedBack{}, &web.FieldError{Field: "wait_s", Value: in.WaitSeconds, Why: fmt.Sprintf("must be 0 to %.0f", most)}
	}
	waiting, cancel := context.WithTimeout(ctx, time.Duration(in.WaitSeconds*float64(time.Second)))
	defer cancel()
	present := func() error {
		if in.WaitSeconds == 0 {
			return nil
		}
		return m.cluster.AwaitNode(waiting, name)
	}
	if err := present(); err != nil {
		return client.AddedBack{}, err
	}
	if err := m.cluster.AddBack(ctx, name, options...); err != nil {
		return client.AddedBack{}, err
	}
	if err := present(); err != nil {
		return client.AddedBack{}, err
	}
	after, err := m.member(ctx, name)
	done := client.AddedBack{Was: before.Membership, DiscardDiverged: after.DiscardDiverged}
	if err != nil || !done.DiscardDiverged {
		return done, err
	}
	status, err := m.cluster.Status(ctx)
	var diverged []string
	for _, b := range status.Buckets {
		if copies := b.KeptChanges.On(name); len(copies) > 0 {
			diverged = append(diverged, b.Name+": "+copies.String())
		}
	}
	done.Diverged = strings.Join(diverged, "; ")
	return done, err
}

// autoFailoverAfter returns a handler that calls the given method of the cluster, and then responds
// with the state of automatic failover.
func (m *Manager) autoFailoverAfter(command func(*rebalance.Cluster, context.Context) error) jsonHandler {
	return withoutBody(func(ctx context.Context, _ *http.Request) (rebalance.AutoFailover, error) {
		err := command(m.cluster, ctx)
		return m.cluster.AutoFailover(), err //nolint:contextcheck // it has a timeout of its own
	})
}

func (m *Manager) setRollingRestart(ctx context.Context, _ *http.Request, restart cluster.RollingRestart) (struct{}, error) {
	return struct{}{}, m.cluster.SetRollingRestart(ctx, restart)
}

func (m *Manager) setReplacement(ctx context.Context, _ *http.Request, replacement cluster.Replacement) (struct{}, error) {
	return struct{}{}, m.cluster.SetReplacement(ctx, replacement)
}
