package remote

import (
	"context"
	"errors"
	"fmt"

	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
)

// ErrNoAgent means that a node has no agent, or no longer has one.
var ErrNoAgent = errors.New("the node has no agent")

// UnreachableError means that a node's agent does not answer. It may still have
// executed the request.
type UnreachableError struct {
	Node string
	Err  error
}

func (e *UnreachableError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("the agent of %s does not answer", e.Node)
	}
	return fmt.Sprintf("the agent of %s does not answer: %v", e.Node, e.Err)
}

func (e *UnreachableError) Unwrap() error { return e.Err }

// LostEventsError means that events were lost, so the state of the replications into a
// node is unknown.
type LostEventsError struct{ Node string }

func (e *LostEventsError) Error() string {
	return fmt.Sprintf("events from the agent of %s were lost", e.Node)
}

// isPermanentRefusal reports whether an agent will keep refusing this manager until something is
// reconfigured.
func isPermanentRefusal(err error) bool {
	return hasErrorType[*wire.WrongCluster](err) || hasErrorType[*wire.WrongNode](err) ||
		hasErrorType[*wire.OldTerm](err) || hasErrorType[*wire.TermTaken](err) ||
		hasErrorType[*wire.NoCommonProtocol](err) || hasErrorType[*transport.IdentityError](err) ||
		hasErrorType[*transport.PlainError](err) || errors.Is(err, ErrNoAgent)
}

func hasErrorType[E error](err error) bool { return errors.As(err, new(E)) }

// sessionEnded reports whether an answer says that the session has ended. The request can be
// repeated in a new one.
func sessionEnded(err error) bool {
	switch err.(type) { //nolint:errorlint // the request's own error may wrap one of these
	case *wire.NoSession, *wire.AgentRestarted:
		return true
	}
	return false
}

// interruptionError returns the error for a call whose context has ended. If the agent is
// unreachable, it reports that as the cause, rather than a bare timeout.
func interruptionError(ctx context.Context, node string, why error) error {
	cause := context.Cause(ctx)
	if why != nil && errors.Is(cause, context.DeadlineExceeded) {
		return &UnreachableError{node, why}
	}
	return cause
}
