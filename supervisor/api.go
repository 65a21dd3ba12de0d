package supervisor

import (
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// Requests sent by the functions below.
type (
	adminRequest struct {
		kind eventKind
		key  key
		spec ChildSpec
		arg  any
	}
	whichRequest key
	specRequest  key
	listRequest  struct{}
	countRequest struct{}
	listing      struct {
		name     string
		since    time.Time
		info     SupervisorInfo
		children []ChildInfo
	}
)

// Key identifies a child: its ID or, under SimpleOneForOne, its process. A dynamic child whose
// restarts keep failing is identified by its last process.
type Key interface{ ~string | *actors.PID }

// key is the non-generic form of a [Key]. If byPID is true, it identifies a child by its process,
// which may be nil. Otherwise it identifies the child by its ID.
type key struct {
	byPID bool
	pid   *actors.PID
	id    string
}

func keyOf[K Key](child K) key {
	if pid, ok := any(child).(*actors.PID); ok {
		return key{byPID: true, pid: pid}
	}
	return key{id: reflect.ValueOf(child).String()}
}

// StartChild adds a child to a running supervisor, after the others, and starts it. If the start is
// ignored (actors.ErrIgnore), it returns a nil PID and no error, and keeps the spec unless it is
// temporary. Errors: *SpecError, *AlreadyStartedError, ErrAlreadyPresent, ErrSimpleOneForOne,
// *StartError, *actors.AlreadyStartedError if another process has the child's registered name (the
// spec is not kept then), or those of PID.Call.
func StartChild(ctx context.Context, sup *actors.PID, spec ChildSpec) (*actors.PID, error) {
	return actors.Call[*actors.PID](ctx, sup, adminRequest{kind: evStart, spec: spec})
}

// StartChildWith starts a child of a SimpleOneForOne supervisor by passing arg to the template's
// StartWith. If the start is ignored, it returns a nil PID and no error, and keeps nothing. Errors:
// ErrNotSimpleOneForOne, the unwrapped error of the start, or those of PID.Call.
func StartChildWith(ctx context.Context, sup *actors.PID, arg any) (*actors.PID, error) {
	return actors.Call[*actors.PID](ctx, sup, adminRequest{kind: evStartWith, arg: arg})
}

// TerminateChild stops a child, and returns once the child is dead. The child is not restarted, and
// any pending restart is cancelled. The supervisor keeps the child's spec, unless the child is
// temporary or was started from a SimpleOneForOne template. It is not an error if the child is down
// but still has its spec, or if a SimpleOneForOne child has already died.
//
// The errors are:
//
//   - ErrNotFound, if there is no such child. That includes passing a PID for a child that has an
//     ID.
//   - ErrSimpleOneForOne, if an ID is passed to a SimpleOneForOne supervisor.
//   - The errors of PID.Call.
func TerminateChild[K Key](ctx context.Context, sup *actors.PID, child K) error {
	_, err := sup.Call(ctx, adminRequest{kind: evTerminate, key: keyOf(child)})
	return err
}

// RestartChild starts a child that is down. Errors: ErrNotFound, ErrRunning, ErrRestarting,
// ErrSimpleOneForOne, those of a failed start as in StartChild (the spec stays), or those of
// PID.Call.
func RestartChild(ctx context.Context, sup *actors.PID, id string) (*actors.PID, error) {
	return actors.Call[*actors.PID](ctx, sup, adminRequest{kind: evRestart, key: key{id: id}})
}

// DeleteChild removes the spec of a child that is down. Errors: ErrNotFound, ErrRunning,
// ErrRestarting, ErrSimpleOneForOne, or those of PID.Call.
func DeleteChild(ctx context.Context, sup *actors.PID, id string) error {
	_, err := sup.Call(ctx, adminRequest{kind: evDelete, key: key{id: id}})
	return err
}

// WhichChild describes one child. Errors are those of TerminateChild.
func WhichChild[K Key](ctx context.Context, sup *actors.PID, child K) (ChildInfo, error) {
	return actors.Call[ChildInfo](ctx, sup, whichRequest(keyOf(child)))
}

// WhichChildren lists the children, youngest first.
func WhichChildren(ctx context.Context, sup *actors.PID) ([]ChildInfo, error) {
	l, err := actors.Call[listing](ctx, sup, listRequest{})
	slices.Reverse(l.children)
	return l.children, err
}

// GetChildSpec returns a child's spec, with the defaults filled in. Under SimpleOneForOne, that is
// the template. A temporary child's start function is discarded once the child has started, so the
// result then lacks it. The errors are the same as for TerminateChild.
func GetChildSpec[K Key](ctx context.Context, sup *actors.PID, child K) (ChildSpec, error) {
	return actors.Call[ChildSpec](ctx, sup, specRequest(keyOf(child)))
}

// CountChildren counts the children.
func CountChildren(ctx context.Context, sup *actors.PID) (Counts, error) {
	return actors.Call[Counts](ctx, sup, countRequest{})
}
