package supervisor

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/shearpin/shearpin/actors"
)

// Strategy says which children are restarted when one dies.
type Strategy uint8

const (
	// OneForOne restarts only the child that died.
	OneForOne Strategy = iota
	// OneForAll stops all children, in reverse order of start, and starts them all again in order.
	OneForAll
	// RestForOne is like OneForAll, but restarts only the child that died and the children started
	// after it.
	RestForOne
	// SimpleOneForOne is OneForOne for any number of similar children, started from a template by
	// StartChildWith. Spec.Children must contain only the template. Children are identified by
	// their process, not by an ID. A child that ends and is not restarted is forgotten, regardless
	// of its restart type. On shutdown, all children are stopped in parallel.
	SimpleOneForOne
)

func (s Strategy) String() string {
	return name(s, "one_for_one", "one_for_all", "rest_for_one", "simple_one_for_one")
}

// Restart specifies which kinds of exit cause a child to be restarted.
type Restart uint8

const (
	// Permanent always restarts the child.
	Permanent Restart = iota
	// Transient restarts the child unless it exited normally (actors.IsNormal). The spec stays.
	Transient
	// Temporary never restarts the child. Its spec is removed when it exits.
	Temporary
)

func (r Restart) String() string { return name(r, "permanent", "transient", "temporary") }

// ChildType says whether a child is a worker or a supervisor. It decides the default Shutdown and
// is shown in lists.
type ChildType uint8

const (
	TypeWorker ChildType = iota
	TypeSupervisor
)

func (t ChildType) String() string { return name(t, "worker", "supervisor") }

// AutoShutdown says whether the supervisor ends, with reason Shutdown, when significant children
// have ended by themselves and are not restarted.
type AutoShutdown uint8

const (
	AutoShutdownNever AutoShutdown = iota
	// AnySignificant ends the supervisor when any significant child has ended and is not restarted.
	AnySignificant
	// AllSignificant ends the supervisor once all significant children have ended and won't be
	// restarted. A child that is waiting for its own restart hasn't ended in this sense. As in OTP,
	// a child that was stopped because a sibling died does count as ended.
	AllSignificant
)

func (a AutoShutdown) String() string { return name(a, "never", "any_significant", "all_significant") }

// Shutdown says how a child is stopped. By default a worker gets 5 s, and a supervisor
// unlimited time.
type Shutdown time.Duration

const (
	// BrutalKill kills the child at once, without first asking it to stop.
	BrutalKill Shutdown = -1
	// Infinity asks the child to stop and waits without limit. Meant for supervisors, whose
	// children have limits of their own.
	Infinity Shutdown = -2
)

// After asks the child to stop (exit signal actors.Shutdown) and kills it if it is
// still alive after d.
func After(d time.Duration) Shutdown { return Shutdown(max(d, 1)) }

// defaultShutdown is OTP's 5000 ms.
const defaultShutdown = Shutdown(5 * time.Second)

// Never is the value of Spec.Intensity that allows no restarts: the supervisor exits the first time
// that a child needs a restart.
const Never = -1

// Spec describes a supervisor. The zero value is a one_for_one supervisor without children that
// allows one restart in 5 s.
type Spec struct {
	// Name identifies the supervisor in events, errors and logs. It is not a registered name.
	Name string
	// Strategy is OneForOne by default.
	Strategy Strategy
	// Intensity is the number of restarts allowed within Period. If more are needed, the supervisor
	// stops its children in reverse order and exits, with a reason that is a Shutdown and contains
	// a *GaveUpError. The zero value allows one restart; use Never to allow none.
	Intensity int
	// Period is 5 s if zero.
	Period time.Duration
	// Backoff delays restarts. The zero value means no delay, as in OTP.
	Backoff Backoff
	// AutoShutdown defaults to AutoShutdownNever, the only value allowed under SimpleOneForOne.
	AutoShutdown AutoShutdown
	// Children are started in this order and stopped in reverse. If one fails to start, the others
	// are stopped and the supervisor's start fails with a *StartError.
	Children []ChildSpec
	// Log gets a line per event; nil means the actor system's logger. If there is none either, a
	// supervisor without a parent reports to slog.Default() that it gives up.
	Log *slog.Logger
	// Events receives the events; may be nil. If the system has an ActorSystem, they also appear on
	// its EventStream.
	Events *actors.Bus[Event]
}

// ChildSpec describes a child.
type ChildSpec struct {
	// ID identifies the child within its supervisor. It must not be empty. In events and logs, a
	// template's ID stands for all of its children.
	ID string
	// Start starts the child. It runs in the supervisor's process, for the first start and for
	// every restart. It must use c.StartLink, and should return soon: the supervisor waits for it.
	// actors.ErrIgnore means that the child is not needed now. The start fails if Start returns any
	// other error, panics, or returns a process that is already a child.
	Start func(c *actors.Context) (*actors.PID, error)
	// StartWith replaces Start in the template of a SimpleOneForOne supervisor, and only there. arg
	// is the argument of StartChildWith, which the supervisor keeps for restarts.
	StartWith func(c *actors.Context, arg any) (*actors.PID, error)
	// Restart is Permanent by default.
	Restart Restart
	// Shutdown is 5 s for workers and Infinity for supervisors by default.
	Shutdown Shutdown
	// Type is TypeWorker by default.
	Type ChildType
	// Significant children can trigger AutoShutdown. They must not be permanent.
	Significant bool
	// Tag is passed on in the child's events, to tell subscribers what the child works on. Use a
	// comparable value, or comparing those events panics.
	Tag any
}

// Worker describes a permanent child. The function fresh is called for every start, and must return
// a new [actors.Process] each time.
func Worker(id string, fresh func() actors.Process, opts ...actors.StartOption) ChildSpec {
	opts = slices.Clone(opts)
	return ChildSpec{ID: id, Start: func(c *actors.Context) (*actors.PID, error) {
		return c.StartLink(fresh(), opts...)
	}}
}

// Actor describes a permanent child that is an actor of Proto.Actor. Each start spawns a new one,
// with an empty mailbox: see [actors.FromProps]. To reach it across restarts, add [actors.WithName]
// and send to ActorSystem.NewLocalPID(NamePrefix + name).
func Actor(id string, props *actor.Props, opts ...actors.StartOption) ChildSpec {
	return Worker(id, func() actors.Process { return actors.FromProps(props) },
		append([]actors.StartOption{actors.WithKind("actor")}, opts...)...)
}

// Sub describes a permanent child that is itself a supervisor. After a restart, that supervisor has
// only the children in spec; those added by StartChild are gone.
func Sub(id string, spec Spec, opts ...actors.StartOption) ChildSpec {
	opts = append([]actors.StartOption{actors.WithKind("supervisor")}, opts...)
	spec.Children = slices.Clone(spec.Children)
	child := Worker(id, func() actors.Process { return New(spec) }, opts...)
	child.Type = TypeSupervisor
	return child
}

// Template describes the permanent children of a SimpleOneForOne supervisor. For every start, the
// function fresh is called with the argument of StartChildWith, and must return a new
// [actors.Process]. A nil argument is A's zero value; an argument of another type fails the start
// with an *ArgumentError.
func Template[A any](id string, fresh func(arg A) actors.Process, opts ...actors.StartOption) ChildSpec {
	opts = slices.Clone(opts)
	return ChildSpec{ID: id, StartWith: func(c *actors.Context, arg any) (*actors.PID, error) {
		a, ok := arg.(A)
		if !ok && arg != nil {
			return nil, &ArgumentError{ID: id, Arg: arg}
		}
		return c.StartLink(fresh(a), opts...)
	}}
}

// ActorTemplate describes the permanent children of a SimpleOneForOne supervisor, which are actors
// of Proto.Actor, as with [Actor]. The argument of StartChildWith is the child's registered name,
// and so the key of its journal if it is persistent. For every start, the function props is called
// with that name.
//
// StartChildWith fails with an *actors.AlreadyStartedError, which has the PID, if a child already
// has the name. It fails with an *ArgumentError if its argument is not a string, or is empty.
//
// The restarts of all children count towards one [Spec.Intensity], so a single child that keeps
// failing ends them all. If the children are independent entities, make the template [Temporary],
// and start each child when it is needed, as the example does.
func ActorTemplate(id string, props func(name string) *actor.Props, opts ...actors.StartOption) ChildSpec {
	opts = slices.Clip(append([]actors.StartOption{actors.WithKind("actor")}, opts...))
	return ChildSpec{ID: id, StartWith: func(c *actors.Context, arg any) (*actors.PID, error) {
		name, _ := arg.(string)
		if name == "" {
			return nil, &ArgumentError{ID: id, Arg: arg}
		}
		return c.StartLink(actors.FromProps(props(name)), append(opts, actors.WithName(name))...)
	}}
}

// validate checks s and returns it with defaults filled in.
func (s Spec) validate() (Spec, error) {
	bad := func(problem string) (Spec, error) { return s, &SpecError{Supervisor: s.Name, Problem: problem} }
	switch {
	case s.Strategy > SimpleOneForOne:
		return bad("unknown strategy")
	case s.Intensity < Never:
		return bad("negative intensity")
	case s.Period < 0:
		return bad("negative period")
	case s.AutoShutdown > AllSignificant:
		return bad("unknown auto-shutdown")
	case s.Strategy == SimpleOneForOne && s.AutoShutdown != AutoShutdownNever:
		return bad("auto-shutdown under simple_one_for_one")
	case s.Strategy == SimpleOneForOne && len(s.Children) != 1:
		return bad("simple_one_for_one needs exactly one child")
	}
	var problem string
	if s.Backoff, problem = s.Backoff.validate(); problem != "" {
		return bad(problem)
	}
	switch s.Intensity {
	case 0:
		s.Intensity = 1
	case Never:
		s.Intensity = 0
	}
	if s.Period == 0 {
		s.Period = 5 * time.Second
	}
	children := make([]ChildSpec, 0, len(s.Children))
	ids := make(map[string]bool, len(s.Children))
	for _, c := range s.Children {
		c, err := c.validate(&s)
		if err != nil {
			return s, err
		}
		if ids[c.ID] {
			return s, &SpecError{Supervisor: s.Name, Child: c.ID, Problem: "duplicate id"}
		}
		ids[c.ID] = true
		children = append(children, c)
	}
	s.Children = children
	return s, nil
}

// validate checks c as a child of sup and returns it with defaults filled in.
func (c ChildSpec) validate(sup *Spec) (ChildSpec, error) {
	bad := func(problem string) (ChildSpec, error) {
		return c, &SpecError{Supervisor: sup.Name, Child: c.ID, Problem: problem}
	}
	start, other := c.Start != nil, c.StartWith != nil
	if sup.Strategy == SimpleOneForOne {
		start, other = other, start
	}
	switch {
	case c.ID == "":
		return bad("child without id")
	case !start:
		return bad("no start function")
	case other:
		return bad("start function does not match the strategy")
	case c.Restart > Temporary:
		return bad("unknown restart type")
	case c.Shutdown < Infinity:
		return bad("negative shutdown")
	case c.Type > TypeSupervisor:
		return bad("unknown child type")
	case c.Significant && c.Restart == Permanent:
		return bad("a permanent child cannot be significant")
	case c.Significant && sup.AutoShutdown == AutoShutdownNever:
		return bad("significant child without auto-shutdown")
	}
	if c.Shutdown == 0 {
		c.Shutdown = defaultShutdown
		if c.Type == TypeSupervisor {
			c.Shutdown = Infinity
		}
	}
	return c, nil
}

// name returns the text of an enumerated value.
func name[T ~uint8](v T, names ...string) string {
	if int(v) < len(names) {
		return names[v]
	}
	return fmt.Sprintf("unknown(%d)", v)
}

// SpecError describes any problem with a Spec or ChildSpec.
type SpecError struct {
	// Supervisor is Spec.Name. Child is the child's ID, or empty if the error is in the
	// supervisor's own fields.
	Supervisor, Child string
	Problem           string
}

func (e *SpecError) Error() string {
	if e.Child == "" {
		return fmt.Sprintf("supervisor %q: %s", e.Supervisor, e.Problem)
	}
	return fmt.Sprintf("supervisor %q: child %q: %s", e.Supervisor, e.Child, e.Problem)
}

// Errors of the functions that manage children.
var (
	ErrNotFound       = errors.New("no such child")
	ErrRunning        = errors.New("child is running")
	ErrRestarting     = errors.New("child is restarting")
	ErrAlreadyPresent = errors.New("child is present but not running")
	// ErrSimpleOneForOne means that the operation needs children with IDs. ErrNotSimpleOneForOne is
	// returned by StartChildWith if the supervisor is not SimpleOneForOne.
	ErrSimpleOneForOne    = errors.New("supervisor is simple_one_for_one")
	ErrNotSimpleOneForOne = errors.New("supervisor is not simple_one_for_one")
)

// AlreadyStartedError is returned by StartChild if a running child has that ID.
type AlreadyStartedError struct {
	ID  string
	PID *actors.PID
}

func (e *AlreadyStartedError) Error() string { return fmt.Sprintf("child %q is already started", e.ID) }

// StartError says which child failed to start, and why.
type StartError struct {
	Supervisor, ID string
	Err            error
}

func (e *StartError) Error() string {
	return fmt.Sprintf("supervisor %q failed to start child %q: %v", e.Supervisor, e.ID, e.Err)
}

func (e *StartError) Unwrap() error { return e.Err }

// GaveUpError says which child needed more restarts than allowed, and gives the reason for its last
// exit or failed start.
type GaveUpError struct {
	Supervisor, ID string
	Err            error
}

func (e *GaveUpError) Error() string {
	return fmt.Sprintf("supervisor %q gave up on child %q: %v", e.Supervisor, e.ID, e.Err)
}

func (e *GaveUpError) Unwrap() error { return e.Err }

// ArgumentError means that the argument of StartChildWith is not of the template's type, or is an
// empty name.
type ArgumentError struct {
	// ID is the template's ID.
	ID  string
	Arg any
}

func (e *ArgumentError) Error() string {
	if e.Arg == "" {
		return fmt.Sprintf("child %q cannot be started with an empty string", e.ID)
	}
	return fmt.Sprintf("child %q cannot be started with a %T", e.ID, e.Arg)
}

// EventKind says what happened to a child or to the supervisor.
type EventKind uint8

const (
	// ChildStarted reports a successful start. Incarnation is 1 the first time.
	ChildStarted EventKind = iota
	// ChildExited reports a child's exit and the reason, whatever caused it.
	ChildExited
	// ChildRestarting reports the decision to restart. Reason says why; Incarnation is
	// the one that ended.
	ChildRestarting
	// ChildIgnored reports a start that was not needed (actors.ErrIgnore).
	ChildIgnored
	// ChildStartFailed reports a failed start or restart, except a StartChildWith for a child that
	// is already running.
	ChildStartFailed
	// GaveUp reports that the supervisor ends because of too many restarts. ID is the child that
	// needed the last restart.
	GaveUp
	// AutoShutdownBegun reports that the supervisor ends because of a significant child.
	AutoShutdownBegun
)

func (k EventKind) String() string {
	return name(k, "child_started", "child_exited", "child_restarting", "child_ignored", "child_start_failed", "gave_up", "auto_shutdown")
}

// Event is one change in a supervisor. A supervisor publishes its events in order.
type Event struct {
	At   time.Time
	Kind EventKind
	// Supervisor is Spec.Name, ID the child's ID.
	Supervisor, ID string
	// PID is the child that started or exited; otherwise nil.
	PID *actors.PID
	// Incarnation counts the child's successful starts under this supervisor.
	Incarnation int
	Reason      error
	// Tag is the child's [ChildSpec.Tag].
	Tag any
}
