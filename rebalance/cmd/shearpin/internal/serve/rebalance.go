package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/client"
	"github.com/shearpin/shearpin/rebalance/cmd/shearpin/internal/web"
)

// requestOf validates an API request, and converts it to a [rebalance.Request].
func requestOf(in client.RebalanceRequest) (rebalance.Request, error) {
	request := rebalance.Request{Keep: in.Keep, Buckets: in.Buckets, Plan: in.Plan, Force: in.Force, Remove: in.Remove}
	request.RebuildOnly = in.RebuildOnly
	request.AllowExpiry = in.AllowExpiry
	request.AllowLoss = in.AllowLoss
	if in.RebuildOnly && (in.Plan != nil || len(in.Keep)+len(in.Remove)+len(in.Add) > 0) {
		return request, &web.FieldError{Field: "rebuild_only", Value: true, Why: "cannot be combined with add, keep, remove or plan"}
	}
	if in.Plan != nil && len(in.Keep)+len(in.Remove)+len(in.Buckets) > 0 {
		return request, &web.FieldError{
			Field: "plan", Value: "…", Why: "cannot be combined with other fields: the plan has its nodes and buckets",
		}
	}
	if len(in.Keep) > 0 && len(in.Remove) > 0 {
		return request, &web.FieldError{Field: "remove", Value: in.Remove, Why: "cannot be combined with keep"}
	}
	return request, nil
}

// blameRemove turns [rebalance.ErrNoNodesLeft] into an error about the request's "remove" field.
func blameRemove(in client.RebalanceRequest, err error) error {
	if errors.Is(err, rebalance.ErrNoNodesLeft) {
		return &web.FieldError{Field: "remove", Value: strings.Join(in.Remove, ", "), Why: "would leave no nodes"}
	}
	return err
}

func (m *Manager) plan(ctx context.Context, _ *http.Request, in client.RebalanceRequest) (*rebalance.Plan, error) {
	if len(in.Add) > 0 {
		return nil, &web.FieldError{Field: "add", Value: len(in.Add), Why: "planning changes nothing; add the nodes first"}
	}
	if in.RebuildOnly {
		return nil, &web.FieldError{Field: "rebuild_only", Value: true, Why: "a rebuild can't be planned"}
	}
	if err := m.checkBucketsExist(ctx, in); err != nil {
		return nil, err
	}
	request, err := requestOf(in)
	if err != nil {
		return nil, err
	}
	plan, err := m.cluster.Plan(ctx, request)
	return plan, blameRemove(in, err)
}

func (m *Manager) rebalance(ctx context.Context, _ *http.Request, in client.RebalanceRequest) (client.Started, error) {
	if err := m.checkBucketsExist(ctx, in); err != nil {
		return client.Started{}, err
	}
	return m.begin(ctx, func(ctx context.Context) (*rebalance.Run, error) { return Begin(ctx, m.cluster, in) })
}

// begin starts a rebalance, unless the manager is closing.
func (m *Manager) begin(ctx context.Context, start func(ctx context.Context) (*rebalance.Run, error)) (client.Started, error) {
	if !m.enter(&m.starts) {
		return client.Started{}, errClosing
	}
	defer m.starts.Done()
	ctx, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	run, err := start(ctx)
	if err != nil {
		return client.Started{}, err
	}
	return client.Started{ID: run.ID(), Resumes: m.cluster.ResumesRebalances(), Warning: run.Warning()}, nil
}

// Begin adds the request's new nodes to the cluster and starts the rebalance.
func Begin(ctx context.Context, cluster *rebalance.Cluster, in client.RebalanceRequest) (*rebalance.Run, error) {
	request, err := requestOf(in)
	if err != nil {
		return nil, err
	}
	for _, node := range in.Add {
		if err := addNode(ctx, cluster, node); err != nil {
			return nil, err
		}
	}
	run, err := cluster.Rebalance(ctx, request)
	return run, blameRemove(in, err)
}

// findRun returns the rebalance that the request's URL path names.
func (m *Manager) findRun(r *http.Request) (*rebalance.Run, error) {
	id := r.PathValue("id")
	if id == client.Current {
		if run := m.cluster.CurrentRun(); run != nil {
			return run, nil
		}
		return nil, &client.Problem{Code: client.CodeNoRebalance, Text: "no rebalance is running"}
	}
	if run := m.cluster.Run(id); run != nil {
		return run, nil
	}
	return nil, &client.Problem{
		Code: client.CodeNoRebalance, Text: fmt.Sprintf("no rebalance %q is running or has just ended", id), Field: "id", Value: id,
	}
}

// follower returns the follower of a rebalance, and creates it on first use.
func (m *Manager) follower(run *rebalance.Run) *follower {
	m.mu.Lock()
	defer m.mu.Unlock()
	f := m.followers[run.ID()]
	if f == nil {
		f = newFollower(run)
		m.followers[run.ID()] = f
		m.background.Go(func() {
			f.watch(m.life, m.isStoreLost, m.blameStop)
			m.mu.Lock()
			delete(m.followers, run.ID()) // a later request gets a new one, which ends at once
			m.mu.Unlock()
		})
	}
	return f
}

func (m *Manager) progress(w http.ResponseWriter, r *http.Request) {
	run, err := m.findRun(r)
	if err != nil {
		refuse(w, err)
		return
	}
	if !m.enter(&m.streams) {
		refuse(w, errClosing)
		return
	}
	defer m.streams.Done()
	m.follower(run).stream(w, r)
}

func (m *Manager) stop(ctx context.Context, r *http.Request) (*rebalance.Report, error) {
	run, err := m.findRun(r)
	if err != nil {
		return nil, err
	}
	if err := run.Stop(ctx); err != nil {
		return nil, err
	}
	return run.Wait(ctx)
}

// runCommand pauses or resumes a rebalance.
func (m *Manager) runCommand(how func(*rebalance.Run, context.Context) error) jsonHandler {
	return withoutBody(func(ctx context.Context, r *http.Request) (client.Started, error) {
		run, err := m.findRun(r)
		if err != nil {
			return client.Started{}, err
		}
		return client.Started{ID: run.ID()}, how(run, ctx)
	})
}

// abortMove aborts one move; the others continue.
func (m *Manager) abortMove(ctx context.Context, r *http.Request, move client.Move) (client.Move, error) {
	run, err := m.findRun(r)
	if err != nil {
		return client.Move{}, err
	}
	return move, run.AbortMove(ctx, move.Bucket, move.VB)
}

func (m *Manager) setThrottle(ctx context.Context, r *http.Request, throttle rebalance.Throttle) (rebalance.Throttle, error) {
	return m.editThrottle(ctx, r, client.ThrottleEdit{MovesPerNode: &throttle.MovesPerNode, BytesPerSecond: &throttle.BytesPerSecond})
}

func (m *Manager) editThrottle(ctx context.Context, _ *http.Request, edit client.ThrottleEdit) (rebalance.Throttle, error) {
	m.throttling.Lock() // bounded by the timeouts of the requests ahead
	defer m.throttling.Unlock()
	throttle := m.cluster.Throttle()
	throttle.MovesPerNode = *cmp.Or(edit.MovesPerNode, &throttle.MovesPerNode)
	throttle.BytesPerSecond = *cmp.Or(edit.BytesPerSecond, &throttle.BytesPerSecond)
	if throttle.MovesPerNode < 0 || throttle.BytesPerSecond < 0 {
		return rebalance.Throttle{}, &web.FieldError{Field: "throttle", Value: throttle, Why: "must not be negative"}
	}
	return throttle, m.cluster.KeepThrottle(ctx, throttle)
}

func (m *Manager) pendingRetry(ctx context.Context, _ *http.Request) (*rebalance.PendingRetry, error) {
	pending, err := m.cluster.PendingRetry(ctx)
	if pending == nil {
		pending = &rebalance.PendingRetry{State: rebalance.RetryNotPending}
	}
	return pending, err
}

func (m *Manager) cancelRetry(ctx context.Context, _ *http.Request) (struct{}, error) {
	return struct{}{}, m.cluster.CancelRetry(ctx)
}
