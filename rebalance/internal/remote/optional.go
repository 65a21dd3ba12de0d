package remote

import (
	"context"
	"errors"
	"slices"

	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
)

// ErrOldAgent means that an agent does not know a request.
var ErrOldAgent = errors.New("the agent runs an older release and must be upgraded first")

// callOptional sends a request that agents of earlier releases don't know. It does not wait for a connection.
func (f *Agents) callOptional(ctx context.Context, node, request string, args, answer any) error {
	p := f.peer(node)
	if p == nil {
		return ErrNoAgent
	}
	p.mu.Lock()
	s := p.session
	p.mu.Unlock()
	switch {
	case s == nil:
		return errNoSession
	case !slices.Contains(s.Features, request):
		return ErrOldAgent
	}
	return p.public(p.call(ctx, request, "", args, answer))
}

// Lacks reports whether a node's agent is connected, and is of a release without a feature.
func (f *Agents) Lacks(node, feature string) bool {
	p := f.peer(node)
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.session != nil && !slices.Contains(p.session.Features, feature)
}

// Probe has the agent of witness try the engine of another node, and reports whether that is gone.
func (f *Agents) Probe(ctx context.Context, witness, node string) (gone bool, err error) {
	var answer wire.Probed
	err = f.callOptional(ctx, witness, wire.ProbeRequest, wire.Probe{Node: node}, &answer)
	return answer.Gone, err
}

// ErrUsersUnmanaged means that an agent cannot change the users of its engine.
var ErrUsersUnmanaged = errors.New("its agent does not manage the engine's users: the agent's configuration has no daemon section")

// SetUsers sends accounts to a node's engine, and waits until they are in effect.
func (f *Agents) SetUsers(ctx context.Context, node string, users wire.Users) error {
	var answer wire.UsersSet
	err := f.callOptional(ctx, node, wire.UsersRequest, users, &answer)
	if answer.Unmanaged {
		return ErrUsersUnmanaged
	}
	return err
}

// EngineLog returns the end of the log of a node's engine. It is not an error if the node's agent can't provide one.
func (f *Agents) EngineLog(ctx context.Context, node string, size int) (tail wire.LogTail, err error) {
	err = f.callOptional(ctx, node, wire.LogRequest, wire.Log{Bytes: size}, &tail)
	if errors.Is(err, ErrNoAgent) || errors.Is(err, ErrOldAgent) {
		return wire.LogTail{Absent: err.Error()}, nil
	}
	return tail, err
}

// Save has the agent of a node write the changes of diverged copies to files on its machine.
func (f *Agents) Save(ctx context.Context, node string, what workercmd.Save) (saved workercmd.Saved, err error) {
	err = f.callOptional(ctx, node, wire.SaveRequest, what, &saved)
	return saved, err
}
