package remote

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors/task"
	"github.com/shearpin/shearpin/rebalance/internal/backlog"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

// callIfConnected sends a request to a node's agent. It fails at once if the agent has never been
// reached, or has refused this manager.
func (ag *Agents) callIfConnected(ctx context.Context, node, request string, args, answer any) error {
	p := ag.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	if p.currentSession() == nil {
		return errNoSession
	}
	return p.publicError(p.call(ctx, request, "", args, answer))
}

// Probe asks the agent of witness to connect to the engine of node, and reports whether
// that engine is gone.
func (ag *Agents) Probe(ctx context.Context, witness string, question wire.Probe) (answer wire.Probed, err error) {
	err = ag.callIfConnected(ctx, witness, wire.ProbeRequest, question, &answer)
	return answer, err
}

// AnswerStop tells a node's agent how the leading manager has answered the node's request for a
// handover, which the node makes before it stops.
func (ag *Agents) AnswerStop(ctx context.Context, node string, a handover.Answer) error {
	return ag.callIfConnected(ctx, node, wire.HandoverRequest, a, new(struct{}))
}

// TellStalls tells a node's agent which disks the manager knows to have stalled.
func (ag *Agents) TellStalls(ctx context.Context, node string, stalls backlog.Stalls) error {
	return ag.callIfConnected(ctx, node, wire.StallsRequest, stalls, new(struct{}))
}

// ErrUsersUnmanaged means that an agent cannot change the users of its engine.
var ErrUsersUnmanaged = errors.New("its agent does not manage the engine's users: the agent's configuration has no daemon section")

// SetUsers sends accounts to a node's engine, and waits until they are in effect.
func (ag *Agents) SetUsers(ctx context.Context, node string, users wire.Users) error {
	var answer wire.UsersSet
	err := ag.callIfConnected(ctx, node, wire.UsersRequest, users, &answer)
	if answer.Unmanaged {
		return ErrUsersUnmanaged
	}
	return err
}

// EngineLog returns the end of the log of a node's engine. It is not an error if the node's agent
// can't provide one.
func (ag *Agents) EngineLog(ctx context.Context, node string, size int) (tail wire.LogTail, err error) {
	err = ag.callIfConnected(ctx, node, wire.LogRequest, wire.Log{Bytes: size}, &tail)
	if errors.Is(err, ErrNoAgent) {
		return wire.LogTail{Absent: err.Error()}, nil
	}
	return tail, err
}

// Save asks a node's agent to write the changes of diverged copies to files on its machine.
func (ag *Agents) Save(ctx context.Context, node string, what workercmd.Save) (saved workercmd.Saved, err error) {
	err = ag.callIfConnected(ctx, node, wire.SaveRequest, what, &saved)
	return saved, err
}

// treeLimit is the timeout for fetching an agent's supervision tree. It is short, because a user is
// waiting. But it is twice as long as the agent waits for its own supervisors, so that the agent
// can still report one that hangs.
const treeLimit = 2 * time.Second

var errNoSession = errors.New("the agent is not connected")

// Trees asks all agents for their supervision trees, sorted by node. If an agent does not answer,
// its tree only has an ID and Err.
func (ag *Agents) Trees(ctx context.Context) []supervisor.Node {
	ctx, cancel := context.WithTimeout(ctx, treeLimit)
	defer cancel()
	return forEach(ag, func(p *peer) (tree supervisor.Node) {
		var branches []wire.Branch
		err := ag.callIfConnected(ctx, p.node, wire.TreeRequest, nil, &branches)
		if err == nil {
			tree = wire.DecodeTree(branches, p.Errors)
		} else {
			tree.Type = supervisor.TypeSupervisor
			tree.State = "unknown"
			tree.Err = err
		}
		tree.ID = "agent of " + p.node
		return tree
	})
}

// forEach calls ask for all agents in parallel, and returns the results in the order of
// the nodes' names.
func forEach[T any](ag *Agents, ask func(*peer) T) []T {
	peers := ag.all()
	slices.SortFunc(peers, func(a, b *peer) int { return cmp.Compare(a.node, b.node) })
	results := make([]T, len(peers))
	var all task.Group
	for i, p := range peers {
		all.Go(func() { results[i] = ask(p) })
	}
	all.Wait()
	return results
}

// Records asks all agents about their replications. If one does not answer, its records
// have the error.
func (ag *Agents) Records(ctx context.Context, flights bool) []bucketworker.Record {
	records := slices.Concat(forEach(ag, func(p *peer) []bucketworker.Record { return p.records(ctx, flights) })...)
	slices.SortStableFunc(records, func(a, b bucketworker.Record) int { return cmp.Compare(a.Bucket, b.Bucket) })
	return records
}

// records asks the agent for the status of the replications into its node.
func (p *peer) records(ctx context.Context, withFlights bool) (records []bucketworker.Record) {
	ctx, cancel := context.WithTimeout(ctx, p.Limit(workercmd.Query{}))
	defer cancel()
	var answer []wire.Record
	if err := p.call(ctx, wire.RecordsRequest, "", wire.Records{Brief: !withFlights}, &answer); err != nil {
		for _, bucket := range p.wantedBuckets() {
			records = append(records, bucketworker.Record{Bucket: bucket, Node: p.node, Err: p.publicError(err)})
		}
		return records
	}
	for _, r := range answer {
		status, flights, err := r.Decode(p.Errors)
		records = append(records, bucketworker.Record{
			Bucket: r.Bucket, Node: p.node, Status: status, Flights: flights, Err: p.publicError(err),
		})
	}
	return records
}
