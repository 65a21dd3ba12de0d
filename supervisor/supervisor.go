package supervisor

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/task"
)

// supervisor is the process that runs the state machine. It traps exits, and only blocks while
// waiting for the Init of its children.
type supervisor struct {
	actors.Base
	makeSpec  func(c *actors.Context) (Spec, error)
	spec      Spec
	m         *machine
	next      event // the next event for the machine; a field, to keep it off the goroutine's small stack
	since     time.Time
	lingering lingeringSet
	// booting is true during Init. The supervisor can't receive messages yet, so if it has to stop
	// a child, it must block until that child has died.
	booting bool
	waiting map[*actors.PID]wait
}

// wait is the monitor and timer for a child that is being stopped.
type wait struct {
	ref   actors.Ref
	timer actors.Timer
}

// New returns a supervisor, to be started once by actors.System.Start or actors.Context.StartLink.
// That call returns when all children have started. The supervisor ends when it is stopped, when
// its parent tells it to, or when it gives up. Before it ends, it stops its children, youngest
// first. If it is killed, its children get an exit signal over their links.
func New(spec Spec) actors.Process {
	spec.Children = slices.Clone(spec.Children)
	return NewFunc(func(*actors.Context) (Spec, error) { return spec, nil })
}

// NewFunc is New with a spec that is computed by makeSpec, like OTP's Module:init. makeSpec runs in
// the supervisor's process at every start and restart. An error or panic in it fails the start;
// actors.ErrIgnore means that the supervisor is not needed.
func NewFunc(makeSpec func(c *actors.Context) (Spec, error)) actors.Process {
	return &supervisor{makeSpec: makeSpec, waiting: make(map[*actors.PID]wait)}
}

// LogOf returns the logger of the supervisor that has passed c to [ChildSpec.Start], so that the
// child can use it too. That is [Spec.Log], or else the logger of the supervisor's system.
func LogOf(c *actors.Context) *slog.Logger {
	if s, ok := c.Process().(*supervisor); ok && s.spec.Log != nil {
		return s.spec.Log
	}
	return c.System().Log()
}

// InitTimeout sets no limit, because the start of each child has its own timeout.
func (*supervisor) InitTimeout() time.Duration { return actors.NoInitTimeout }

// Init starts the children.
func (s *supervisor) Init(c *actors.Context) error {
	spec, err := s.makeSpec(c)
	s.makeSpec = nil // it may refer to something that must not outlive a child
	if err != nil {
		return err
	}
	if spec, err = spec.validate(); err != nil {
		return err
	}
	s.m = newMachine(spec)
	s.spec = spec
	s.spec.Children = nil
	if spec.Log != nil {
		s.spec.Log = task.GuardLog(spec.Log)
	}
	s.since = c.Clock().Now()
	c.TrapExits()
	s.booting = true
	err = s.feed(c, evBoot)
	s.booting = false
	return err
}

// HandleStop stops the children. The process ends when the last one is dead.
func (s *supervisor) HandleStop(c *actors.Context, reason error) error {
	s.next.err = reason
	return s.feed(c, evStop)
}

// HandleCall handles the requests that this package's functions send.
func (s *supervisor) HandleCall(c *actors.Context, from actors.From, msg any) error {
	switch q := msg.(type) {
	case adminRequest:
		s.next = event{key: q.key, spec: &q.spec, arg: q.arg, caller: from}
		return s.feed(c, q.kind)
	case whichRequest:
		c, err := s.m.find(key(q))
		if err != nil {
			from.Fail(err)
			return nil
		}
		from.Reply(s.info(c))
	case specRequest:
		spec, err := s.m.childSpec(key(q))
		answer(from, spec, err)
	case listRequest:
		from.Reply(s.list(c.Clock().Now()))
	case countRequest:
		from.Reply(s.m.count())
	default:
		from.Fail(actors.ErrUnexpectedCall)
	}
	return nil
}

// stopTimeout means that a child's shutdown time is over.
type stopTimeout struct{ pid *actors.PID }

// alarm means that the shutdown time of all dynamic children is over.
type alarm struct{}

// retry means that a delayed restart is due.
type retry struct {
	child   *child
	attempt int
}

// HandleInfo handles the messages that report a child's death or an expired timer.
//
// It asks the dead process for its exit reason, instead of using the reason in the message. If the
// process was already dead when the link or monitor was set up, the message only says NoProcess.
func (s *supervisor) HandleInfo(c *actors.Context, msg any) error {
	switch msg := msg.(type) {
	case actors.Exit:
		if msg.PID.Alive() {
			return nil // a signal from a living process; only the parent's counts
		}
		return s.handleDeath(c, evExit, msg.PID)
	case actors.Down:
		return s.handleDeath(c, evDown, msg.PID)
	case stopTimeout:
		s.next.pid = msg.pid
		return s.feed(c, evTimeout)
	case alarm:
		return s.feed(c, evTimeout)
	case retry:
		s.next.child, s.next.attempt = msg.child, msg.attempt
		return s.feed(c, evRetry)
	}
	return s.Base.HandleInfo(c, msg) // logs the unexpected message
}

func (s *supervisor) handleDeath(c *actors.Context, heard eventKind, pid *actors.PID) error {
	s.releaseChild(c, pid)
	s.next.pid, s.next.err = pid, pid.Reason()
	return s.feed(c, heard)
}

// feed passes an event to the state machine, and performs the actions that result. The caller first
// puts the event's details in s.next. If an action produces a further event, feed passes that on
// too. A non-nil result means that the supervisor must exit, with that reason.
func (s *supervisor) feed(c *actors.Context, kind eventKind) error {
	for s.next.kind = kind; s.next.kind != evNone; {
		if !c.Self().Alive() {
			return c.Self().Reason() // killed, maybe while waiting for a start: the event may be out of date
		}
		actions := s.m.step(&s.next, c.Clock().Now())
		s.next = event{}
		for i := range actions {
			if err := s.perform(c, &actions[i]); err != nil {
				return err
			}
		}
		clear(actions)
	}
	return nil
}

// perform performs one action. An immediate result of the action becomes the next event. A non-nil
// return value is the supervisor's exit reason.
func (s *supervisor) perform(c *actors.Context, a *action) error {
	switch a.kind {
	case doStart:
		s.next.child = a.child
		if s.booting && isAskedToStop(c) {
			s.next.kind, s.next.err = evFailed, actors.ErrStopping
		} else if s.next.pid, s.next.err = startChild(c, a.child); s.next.err == nil {
			s.next.kind = evStarted
		} else {
			s.next.kind = evFailed
		}
	case doStop:
		if s.booting {
			stopAndWait(c, a.pid, a.how)
			s.next.kind = evDown
			s.next.pid = a.pid
			s.next.err = a.pid.Reason()
			return nil
		}
		s.stop(c, a.pid, a.how)
	case doAlarm:
		c.SendAfter(a.after, alarm{})
	case doKill:
		c.Exit(a.pid, actors.Killed)
	case doRetry:
		if msg := (retry{a.child, a.attempt}); a.after > 0 {
			c.SendAfter(a.after, msg)
		} else {
			c.Send(c.Self(), msg)
		}
	case doReply:
		answer(a.caller.(actors.From), a.pid, a.err)
	case doDisown:
		var err error
		if a.pid.Alive() {
			err = ErrNotFound
		}
		answer(a.caller.(actors.From), nil, err)
	case doPublish:
		s.publish(c, &a.event)
	case doExit:
		return a.err
	}
	return nil
}

// isAskedToStop reports whether a request to stop is waiting for the end of the current callback.
func isAskedToStop(c *actors.Context) bool {
	ctx, cancel := c.UntilStop()
	defer cancel()
	return errors.Is(context.Cause(ctx), actors.ErrStopping)
}

// answer answers a call with a value or an error.
func answer(from actors.From, v any, err error) {
	if err != nil {
		from.Fail(err)
	} else {
		from.Reply(v)
	}
}

// startChild calls a child's start function.
func startChild(c *actors.Context, k *child) (pid *actors.PID, err error) {
	defer func() {
		if v := recover(); v != nil {
			pid, err = nil, actors.NewPanicError(v)
		}
	}()
	if k.spec.StartWith != nil {
		pid, err = k.spec.StartWith(c, k.arg)
	} else {
		pid, err = k.spec.Start(c)
	}
	switch {
	case err != nil:
		c.Exit(pid, actors.Killed) // nobody would own a process that comes with an error
		return nil, err
	case pid == nil:
		return nil, errNoPID
	case pid == c.Self():
		return nil, errOwnPID
	}
	c.Link(pid) // no effect if the start function has used StartLink, as it should
	return pid, nil
}

// These errors fail a start if the child's start function reports success, but returns an unusable
// PID.
var (
	errNoPID   = errors.New("start function returned no process")
	errOwnPID  = errors.New("start function returned the supervisor")
	errSamePID = errors.New("start function returned the process of another child")
)

// stop signals a child to exit. It detects the exit with a monitor, because a child can
// remove its link.
func (s *supervisor) stop(c *actors.Context, pid *actors.PID, how Shutdown) {
	w := wait{ref: c.Monitor(pid)}
	if how > 0 {
		w.timer = c.SendAfter(time.Duration(how), stopTimeout{pid})
	}
	s.waiting[pid] = w
	if how == BrutalKill {
		c.Exit(pid, actors.Killed)
	} else {
		c.Exit(pid, actors.Shutdown)
	}
}

// releaseChild releases the resources of a dead child, and records the child as lingering if it
// still has a callback or goroutine running.
func (s *supervisor) releaseChild(c *actors.Context, pid *actors.PID) {
	if w, ok := s.waiting[pid]; ok {
		c.Demonitor(w.ref)
		w.timer.Stop()
		delete(s.waiting, pid)
	}
	if child := s.m.children.byPID[pid]; child != nil {
		s.lingering.add(pid, child)
	}
}

// stopAndWait stops a child, and blocks until it is dead. It is only used during Init, when the
// supervisor can't yet receive the message that would report the death.
func stopAndWait(c *actors.Context, pid *actors.PID, how Shutdown) {
	defer c.Resumed()
	if how != BrutalKill {
		c.Exit(pid, actors.Shutdown)
		var over chan struct{}
		if how != Infinity {
			over = make(chan struct{})
			defer c.Clock().AfterFunc(time.Duration(how), func() { close(over) }).Stop()
		}
		select {
		case <-pid.Done():
			return
		case <-over:
		case <-c.Ctx().Done():
		}
	}
	c.Exit(pid, actors.Killed)
	// Wait for the kill signal to take effect. The supervisor may itself have just been killed,
	// although its goroutine is still running. The signal is then never sent, so don't wait for
	// ever.
	select {
	case <-pid.Done():
	case <-c.Ctx().Done():
	}
}

// list answers a listRequest.
func (s *supervisor) list(now time.Time) listing {
	l := listing{name: s.spec.Name, since: s.since, children: make([]ChildInfo, 0, s.m.children.n)}
	l.info = SupervisorInfo{
		Strategy: s.spec.Strategy, AutoShutdown: s.spec.AutoShutdown,
		Restarts: s.m.window.count(now), Intensity: s.spec.Intensity, Period: s.spec.Period,
		Lingering: s.lingering.total(),
	}
	for c := range s.m.children.from(s.m.children.first) {
		info := s.info(c)
		l.info.Lingering -= info.Lingering
		l.children = append(l.children, info)
	}
	return l
}

// info describes a child, using both the machine's state and the child's process.
func (s *supervisor) info(c *child) ChildInfo {
	i := s.m.info(c)
	i.describe()
	i.Lingering = s.lingering.of(c)
	return i
}

// publish publishes and logs an event.
func (s *supervisor) publish(c *actors.Context, e *Event) {
	actors.Publish(c.System(), *e)
	if s.spec.Events != nil {
		s.spec.Events.Publish(*e)
	}
	log, level, msg := s.spec.Log, slog.LevelDebug, e.Kind.String()
	if log == nil {
		log = c.Log()
	}
	switch e.Kind {
	case ChildStarted:
		if e.Incarnation > 1 {
			level, msg = slog.LevelInfo, "child_restarted"
		}
	case ChildExited:
		if !actors.IsNormal(e.Reason) {
			level = slog.LevelInfo
		}
	case ChildStartFailed:
		level = slog.LevelInfo
	case GaveUp:
		level, msg = slog.LevelWarn, "supervisor_gave_up"
		if c.Parent() == nil { // nothing will restart the tree
			log = task.LogOrDefault(log)
		}
	case AutoShutdownBegun:
		level = slog.LevelInfo
	}
	if log.Enabled(context.Background(), level) {
		logEvent(log, e, level, msg)
	}
}

func logEvent(log *slog.Logger, e *Event, level slog.Level, msg string) {
	attrs := []slog.Attr{
		slog.String("part", "supervisor"), slog.String("supervisor", e.Supervisor), slog.String("child", e.ID),
		slog.Int("incarnation", e.Incarnation),
	}
	if e.Reason != nil {
		attrs = append(attrs, slog.Any("err", e.Reason))
	}
	log.LogAttrs(context.Background(), level, msg, attrs...) //nolint:sloglint // one of the fixed names above
}

// lingeringSet holds the dead children that still have a callback or goroutine running. They are
// only tracked for reporting.
type lingeringSet struct {
	all   []deadChild
	limit int // length at which to drop those that have finished
}

type deadChild struct {
	pid   *actors.PID
	child *child
}

// add records the dead process pid if it is lingering. It may be called twice for the same death.
func (s *lingeringSet) add(pid *actors.PID, of *child) {
	if pid.Lingering() == 0 || slices.ContainsFunc(s.all, func(x deadChild) bool { return x.pid == pid }) {
		return
	}
	if len(s.all) >= s.limit {
		s.total()
		s.limit = 2*len(s.all) + 8
	}
	s.all = append(s.all, deadChild{pid, of})
}

// total returns how many dead children still have a callback or goroutine running. It also removes
// all others from the set.
func (s *lingeringSet) total() int {
	s.all = slices.DeleteFunc(s.all, func(x deadChild) bool { return x.pid.Lingering() == 0 })
	return len(s.all)
}

// of counts the lingering processes of one child.
func (s *lingeringSet) of(c *child) (n int) {
	for _, x := range s.all {
		if x.child == c && x.pid.Lingering() > 0 {
			n++
		}
	}
	return n
}
