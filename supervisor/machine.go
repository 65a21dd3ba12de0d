package supervisor

import (
	"errors"
	"slices"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// machine is the supervisor's entire logic: events go in, actions come out. It has no goroutine and
// no clock, and starts nothing itself; the process around it performs the actions and reports the
// results.
//
// The machine runs one job at a time. A job stops one list of children in sequence, and then starts
// another. While the machine waits for a child to stop, it queues requests and the deaths of other
// children, just as OTP's supervisor leaves them in its mailbox. Read requests are always answered.
type machine struct {
	spec     Spec // validated; Children is unused after boot
	children roster
	window   window
	job      *job
	backlog  []event
	ending   bool
	reason   error // the supervisor's exit reason, if it is ending
	over     bool  // the supervisor has finished stopping

	now     time.Time // time of the event being handled
	actions []action
}

// job is a sequence of stops, then starts.
type job struct {
	stops  []*child // still to be stopped, next first
	starts []*child // still to be started, next first
	kind   jobKind
	// left counts the dynamic children that are still alive during the supervisor's shutdown, which
	// stops them all at once.
	left int
	// These fields are only used if the job carries out an API call, such as StartChild. They hold
	// the waiting caller, and the process or error to reply with.
	caller any
	pid    *actors.PID
	failed error
}

type jobKind uint8

const (
	jobBoot    jobKind = iota // the first start of all children
	jobRestart                // an automatic restart
	jobAPI                    // a request, whose caller waits
	jobEnd                    // the supervisor's shutdown
)

// event is an input to the machine. Each kind uses only some of the fields.
type event struct {
	kind    eventKind
	pid     *actors.PID
	child   *child
	attempt int
	key     key
	spec    *ChildSpec
	arg     any
	caller  any
	err     error
}

type eventKind uint8

const (
	evNone eventKind = iota
	evBoot
	evStarted   // child, pid: the requested start succeeded
	evFailed    // child, err: it failed; ErrIgnore if it was ignored
	evExit      // pid, err: an exit signal over a link
	evDown      // pid, err: a child that was told to stop is dead
	evTimeout   // pid: its shutdown has timed out; nil stands for all dynamic children
	evRetry     // child, attempt
	evStop      // err: the supervisor must end
	evStart     // spec, caller: StartChild
	evStartWith // arg, caller: StartChildWith
	evTerminate // key, caller
	evRestart   // key, caller
	evDelete    // key, caller
)

// action is an effect for the process to perform. Actions are performed in order.
type action struct {
	kind    actionKind
	child   *child
	pid     *actors.PID
	attempt int
	how     Shutdown
	after   time.Duration
	caller  any
	err     error
	event   Event
}

type actionKind uint8

const (
	doStart   actionKind = iota // child: start it and report evStarted or evFailed before any other event
	doStop                      // pid, how: report evDown, and evTimeout before it if it takes too long
	doAlarm                     // after: report evTimeout without a pid
	doKill                      // pid
	doRetry                     // child, attempt: report evRetry after this delay, and after everything already queued
	doReply                     // caller, pid, err
	doDisown                    // caller, pid: answer ErrNotFound if that process is alive, success if it is dead
	doPublish                   // event
	doExit                      // err: the supervisor ends
)

func newMachine(spec Spec) *machine {
	return &machine{
		spec:     spec,
		children: newRoster(spec.Strategy == SimpleOneForOne),
		window:   window{limit: spec.Intensity, period: spec.Period},
	}
}

// step feeds one event to the machine, and returns the actions that the caller must perform, in
// order. Some actions have a result that the caller must report at once as the next event, such as
// starting a child. Such an action is always the last in the slice.
//
// The slice is reused by the next step. The caller must zero the actions after performing them, so
// that they don't keep dead children in memory.
func (m *machine) step(ev *event, now time.Time) []action {
	m.now = now
	m.actions = m.actions[:0]
	if m.over {
		return nil
	}
	m.handle(ev)
	m.advance()
	return m.actions
}

// boot starts the job that starts all children for the first time.
func (m *machine) boot() {
	m.job = &job{kind: jobBoot}
	if m.isDynamic() {
		return
	}
	for _, spec := range m.spec.Children {
		c := &child{spec: spec, since: m.now}
		m.children.add(c)
		m.job.starts = append(m.job.starts, c)
	}
	m.spec.Children = nil // a temporary child's start function must not outlive the child
}

func (m *machine) handle(ev *event) {
	switch ev.kind {
	case evBoot:
		m.boot()
	case evStarted:
		m.handleStarted(ev.child, ev.pid)
	case evFailed:
		m.handleStartFailure(ev.child, ev.err)
	case evDown:
		if c := m.children.byPID[ev.pid]; c != nil && c.state == stopping {
			m.markDead(c, ev.err)
		}
	case evTimeout:
		if ev.pid == nil {
			m.killAll()
		} else if c := m.children.byPID[ev.pid]; c != nil && c.state == stopping {
			m.do(doKill).pid = ev.pid
		}
	case evStop:
		m.end(ev.err)
	case evExit:
		if c := m.children.byPID[ev.pid]; c != nil && c.stopQueued {
			m.markDead(c, ev.err)
			return
		}
		m.whenIdle(ev)
	default:
		m.whenIdle(ev)
	}
}

// whenIdle handles an event that must not interrupt a job, such as a request or a child's
// unexpected exit. If a job is running, it queues the event until that job has finished.
func (m *machine) whenIdle(ev *event) {
	if m.ending {
		return // the caller gets the supervisor's exit reason instead
	}
	if m.job != nil {
		m.backlog = append(m.backlog, *ev)
		return
	}
	switch ev.kind {
	case evExit:
		if c := m.children.byPID[ev.pid]; c != nil {
			m.handleDeath(c, ev.err)
		}
	case evRetry:
		if c := ev.child; c.member && c.state == restarting && c.attempt == ev.attempt {
			m.retry(c)
		}
	default:
		m.request(ev)
	}
}

// advance continues the current job as far as possible, then handles the events queued behind it.
func (m *machine) advance() {
	for {
		switch {
		case m.job != nil:
			if !m.work(m.job) {
				return
			}
		case len(m.backlog) > 0:
			ev := m.backlog[0]
			m.backlog[0] = event{} // it may refer to something that must not outlive a child
			m.backlog = m.backlog[1:]
			m.whenIdle(&ev)
		default:
			m.backlog = nil
			return
		}
	}
}

// work advances a job by stopping or starting its next child. It returns false if the job now has
// to wait for the outcome, and true if the job has finished.
func (m *machine) work(j *job) bool {
	if j.left > 0 {
		return false
	}
	for len(j.stops) > 0 {
		c := j.stops[0]
		switch c.state {
		case alive:
			m.setState(c, stopping)
			a := m.do(doStop)
			a.pid, a.how = c.pid, c.spec.Shutdown
			return false
		case stopping:
			return false
		}
		j.stops = j.stops[1:]
		c.stopQueued = false
		m.settle(c)
	}
	if len(j.starts) > 0 {
		m.do(doStart).child = j.starts[0]
		return false
	}
	m.job = nil
	switch j.kind {
	case jobAPI:
		m.reply(j.caller, j.pid, j.failed)
	case jobEnd:
		m.over = true
		m.do(doExit).err = m.reason
	}
	return true
}

// handleStarted handles the success of the current start.
func (m *machine) handleStarted(c *child, pid *actors.PID) {
	if m.children.byPID[pid] != nil {
		m.handleStartFailure(c, errSamePID)
		return
	}
	m.enter(c)
	c.incarnation++
	if m.job.kind == jobRestart {
		c.restarts++
	}
	m.children.hold(c, pid)
	m.setState(c, alive)
	m.publish(ChildStarted, c, nil)
	if c.spec.Restart == Temporary {
		// The child will never be started again, so release its start functions and argument.
		c.spec.Start = nil
		c.spec.StartWith = nil
		c.arg = nil
	}
	m.job.pid = pid
	m.job.starts = m.job.starts[1:]
}

// handleStartFailure handles the failure of the current start.
func (m *machine) handleStartFailure(c *child, err error) {
	j := m.job
	if (errors.Is(err, actors.ErrIgnore) && !errors.As(err, new(*actors.PanicError))) || m.isReplaced(err) {
		m.publish(ChildIgnored, c, nil)
		j.starts = j.starts[1:]
		m.enter(c)
		m.settle(c)
		return
	}
	if !m.isRunningAlready(err) { // otherwise the caller gets the running child, and nothing has failed
		m.publish(ChildStartFailed, c, err)
	}
	j.starts = nil
	switch j.kind {
	case jobBoot:
		m.end(actors.ShutdownWith(&StartError{Supervisor: m.spec.Name, ID: c.spec.ID, Err: err}))
	case jobAPI:
		j.failed = m.startFailure(c, err)
	case jobRestart:
		wait := m.backoff(c)
		if wait > 0 {
			m.stopGroup(c) // don't leave the siblings running without the failed child during the backoff
		}
		m.retryLater(c, err, wait)
	}
}

// isReplaced reports whether a dynamic child's restart has failed because another child has its
// registered name. A caller has then started the child anew while it was down, so the restart isn't
// needed, and could never succeed.
func (m *machine) isReplaced(err error) bool {
	return m.job.kind == jobRestart && m.isRunningAlready(err)
}

// isRunningAlready reports whether a dynamic child's start has failed because another child has its
// registered name.
func (m *machine) isRunningAlready(err error) bool {
	taken, ok := err.(*actors.AlreadyStartedError) //nolint:errorlint // as the start returned it, not as a part of another failure
	return ok && m.isDynamic() && m.children.byPID[taken.PID] != nil
}

// startFailure returns the error that StartChild, StartChildWith or RestartChild reports for a
// failed start. It normally wraps the cause in a *StartError. As in OTP, there are two exceptions:
// the child's registered name was already taken, or the supervisor is SimpleOneForOne.
func (m *machine) startFailure(c *child, err error) error {
	if _, taken := err.(*actors.AlreadyStartedError); taken || m.isDynamic() { //nolint:errorlint // as the start returned it, not as a part of another failure
		return err
	}
	return &StartError{Supervisor: m.spec.Name, ID: c.spec.ID, Err: err}
}

// enter adds c to the supervisor's list of children, unless it is already there. A child from
// StartChild or StartChildWith isn't on the list until this point.
func (m *machine) enter(c *child) {
	if !c.member {
		m.children.add(c)
	}
}

// settle marks a child as stopped, with no restart pending. If the child is temporary or the
// supervisor is SimpleOneForOne, it removes the child altogether.
func (m *machine) settle(c *child) {
	m.setState(c, stopped)
	if c.spec.Restart == Temporary || m.isDynamic() {
		m.children.remove(c)
	}
}

// markDead records that a child's process has exited, and publishes the exit. It doesn't decide
// whether the child is restarted.
func (m *machine) markDead(c *child, reason error) {
	if m.job != nil && m.job.left > 0 {
		m.job.left--
	}
	c.lastExit = reason
	m.setState(c, stopped)
	m.publish(ChildExited, c, reason)
	m.children.release(c)
}

// end begins the supervisor's shutdown: it stops all children, youngest first.
func (m *machine) end(reason error) {
	if m.ending {
		return
	}
	m.ending, m.reason = true, reason
	j := &job{kind: jobEnd}
	stopping := m.job.stopping()
	m.job = j
	if m.isDynamic() {
		m.stopTogether(j)
		return
	}
	if stopping != nil {
		m.queueStop(j, stopping) // already being stopped; the others follow
	}
	for c := range m.children.newest() {
		if c != stopping {
			m.queueStop(j, c)
		}
	}
}

// stopping returns the child that the job has told to stop and is now waiting for. It returns nil
// if there is none.
func (j *job) stopping() *child {
	if j != nil && len(j.stops) > 0 && j.stops[0].state == stopping {
		return j.stops[0]
	}
	return nil
}

// queueStop adds a child to the list of children that the job will stop. If the child dies before
// its turn, that death doesn't trigger a restart or an automatic shutdown.
func (m *machine) queueStop(j *job, c *child) {
	c.stopQueued = true
	j.stops = append(j.stops, c)
}

func (m *machine) setState(c *child, s state) {
	if c.state != s {
		c.state, c.since = s, m.now
	}
}

// do appends an action of the given kind to m.actions, and returns a pointer through which the
// caller sets the other fields. Passing the large action struct by value would force the
// goroutine's small stack to grow.
func (m *machine) do(kind actionKind) *action {
	n := len(m.actions)
	m.actions = slices.Grow(m.actions, 1)[:n+1]
	a := &m.actions[n]
	*a = action{kind: kind}
	return a
}

func (m *machine) reply(caller any, pid *actors.PID, err error) {
	a := m.do(doReply)
	a.caller = caller
	a.pid = pid
	a.err = err
}

func (m *machine) publish(kind EventKind, c *child, reason error) {
	e := &m.do(doPublish).event
	e.At = m.now
	e.Kind = kind
	e.Supervisor = m.spec.Name
	e.ID = c.spec.ID
	e.PID = c.pid
	e.Incarnation = c.incarnation
	e.Reason = reason
	e.Tag = c.spec.Tag
}

// request handles an API call that starts, stops, restarts or deletes a child. It must only be
// called while no job is running.
func (m *machine) request(ev *event) {
	var err error
	switch ev.kind {
	case evStart:
		err = m.startChild(ev)
	case evStartWith:
		err = m.startWith(ev)
	case evTerminate:
		err = m.terminate(ev)
	case evRestart:
		var c *child
		if c, err = m.idle(ev.key); err == nil {
			m.job = &job{kind: jobAPI, caller: ev.caller, starts: []*child{c}}
		}
	case evDelete:
		var c *child
		if c, err = m.idle(ev.key); err == nil {
			m.children.remove(c)
			m.reply(ev.caller, nil, nil)
		}
	}
	if err != nil {
		m.reply(ev.caller, nil, err)
	}
}

// startChild handles a call of [StartChild], by creating a job that starts the new child. The child
// doesn't join the supervisor's list of children if its start fails.
func (m *machine) startChild(ev *event) error {
	if m.isDynamic() {
		return ErrSimpleOneForOne
	}
	spec, err := ev.spec.validate(&m.spec)
	if err != nil {
		return err
	}
	if c := m.children.byID[spec.ID]; c != nil {
		if c.state == alive {
			return &AlreadyStartedError{ID: spec.ID, PID: c.pid}
		}
		return ErrAlreadyPresent
	}
	m.job = &job{kind: jobAPI, caller: ev.caller, starts: []*child{{spec: spec, since: m.now}}}
	return nil
}

// startWith starts a dynamic child.
func (m *machine) startWith(ev *event) error {
	if !m.isDynamic() {
		return ErrNotSimpleOneForOne
	}
	m.job = &job{kind: jobAPI, caller: ev.caller, starts: []*child{{spec: m.template(), arg: ev.arg, since: m.now}}}
	return nil
}

// terminate stops a child. A dynamic child may be dead and forgotten by now.
func (m *machine) terminate(ev *event) error {
	c, err := m.find(ev.key)
	switch {
	case err == nil:
		m.job = &job{kind: jobAPI, caller: ev.caller}
		m.queueStop(m.job, c)
		return nil
	case m.isDynamic() && ev.key.byPID:
		a := m.do(doDisown)
		a.caller, a.pid = ev.caller, ev.key.pid
		return nil
	default:
		return err
	}
}

// find returns the child with this id, or the dynamic child with this process.
func (m *machine) find(k key) (*child, error) {
	var c *child
	switch {
	case m.isDynamic() != k.byPID:
		if m.isDynamic() {
			return nil, ErrSimpleOneForOne
		}
	case k.byPID:
		c = m.findDynamic(k.pid)
	default:
		c = m.children.byID[k.id]
	}
	if c == nil {
		return nil, ErrNotFound
	}
	return c, nil
}

// idle looks up a child for RestartChild or DeleteChild, which both require it to be stopped. It
// returns an error if the child doesn't exist, is running, or is waiting for a restart.
func (m *machine) idle(k key) (*child, error) {
	c, err := m.find(k)
	if err != nil {
		return nil, err
	}
	switch c.state {
	case stopped:
		return c, nil
	case restarting:
		return nil, ErrRestarting
	default:
		return nil, ErrRunning
	}
}

// info describes a child.
func (m *machine) info(c *child) ChildInfo {
	i := ChildInfo{
		ID: c.spec.ID, PID: c.pid, Type: c.spec.Type, Restart: c.spec.Restart, State: c.state.String(),
		Since: c.since, Incarnation: c.incarnation, Restarts: c.restarts, LastExit: c.lastExit,
	}
	if m.isDynamic() {
		i.ID = ""
	}
	if c.state == restarting {
		i.RetryAt = c.retryAt
	}
	return i
}

// childSpec returns the spec of a child; dynamic children share the template.
func (m *machine) childSpec(k key) (ChildSpec, error) {
	c, err := m.find(k)
	switch {
	case err != nil:
		return ChildSpec{}, err
	case m.isDynamic():
		return m.template(), nil
	default:
		return c.spec, nil
	}
}

// count counts the children.
func (m *machine) count() Counts {
	n := Counts{Specs: m.children.n}
	if m.isDynamic() {
		n.Specs = 1
	}
	for c := range m.children.from(m.children.first) {
		if c.state == alive || c.state == stopping {
			n.Active++
		}
		if c.spec.Type == TypeSupervisor {
			n.Supervisors++
		} else {
			n.Workers++
		}
	}
	return n
}

// handleDeath handles the death of a child that was not told to stop.
func (m *machine) handleDeath(c *child, reason error) {
	lived := m.now.Sub(c.since)
	m.markDead(c, reason)
	if c.spec.Restart == Permanent || (c.spec.Restart == Transient && !actors.IsNormal(reason)) {
		if lived >= m.spec.Backoff.Max {
			c.row = 0
		}
		if !m.allowRestart(c, reason) {
			return
		}
		if wait := m.backoff(c); wait > 0 {
			m.stopGroup(c)
			m.retryLater(c, reason, wait)
			c.counted = true
			return
		}
		m.restart(c)
		return
	}
	m.settle(c)
	if c.spec.Significant && (m.spec.AutoShutdown == AnySignificant || !m.hasSignificantChild()) {
		m.publish(AutoShutdownBegun, c, reason)
		m.end(actors.Shutdown)
	}
}

// hasSignificantChild reports whether any child that is marked as Significant is running, or is
// waiting to be restarted after its own exit. As in OTP, a child that was stopped only to be
// restarted along with a sibling doesn't count.
func (m *machine) hasSignificantChild() bool {
	for c := range m.children.newest() {
		if c.spec.Significant && c.state != stopped {
			return true
		}
	}
	return false
}

// retry restarts a child whose delay has run out. If the previous attempt to start the child
// failed, this attempt counts as a further restart towards the supervisor's limit.
func (m *machine) retry(c *child) {
	if c.counted || m.allowRestart(c, c.why) {
		c.counted = false
		m.restart(c)
	}
}

// allowRestart counts a restart of c, and shuts the supervisor down if the restart exceeds its
// intensity.
func (m *machine) allowRestart(c *child, reason error) bool {
	if m.window.add(m.now) {
		m.publish(ChildRestarting, c, reason)
		return true
	}
	m.publish(GaveUp, c, reason)
	m.settle(c)
	m.end(actors.ShutdownWith(&GaveUpError{Supervisor: m.spec.Name, ID: c.spec.ID, Err: reason}))
	return false
}

// restart restarts c and the siblings that its strategy includes.
func (m *machine) restart(c *child) {
	first := m.stopGroup(c)
	if m.restartsAlone() {
		m.job.starts = append(m.job.starts, c)
		return
	}
	m.setState(c, stopped) // no longer restarting: an earlier child may fail before c's turn comes
	for sibling := range m.children.from(first) {
		if sibling.spec.Restart != Temporary {
			m.job.starts = append(m.job.starts, sibling)
		}
	}
}

// stopGroup begins a restart by creating a job that stops the siblings that must restart with c.
// Which siblings those are depends on the strategy. It returns the child from which the restart
// proceeds: the very first child under OneForAll, and otherwise c.
func (m *machine) stopGroup(c *child) (first *child) {
	m.job = &job{kind: jobRestart}
	if m.restartsAlone() {
		return c
	}
	first = c
	if m.spec.Strategy == OneForAll {
		first = m.children.first
	}
	for sibling := range m.children.newest() {
		// Include siblings that are already down and waiting for a restart of their own. That
		// cancels their own restart, so that they restart together with c.
		if sibling != c {
			m.queueStop(m.job, sibling)
		}
		if sibling == first {
			break
		}
	}
	return first
}

// restartsAlone reports whether a child is restarted without siblings.
func (m *machine) restartsAlone() bool { return m.spec.Strategy == OneForOne || m.isDynamic() }

// retryLater schedules another attempt to restart. Meanwhile the supervisor handles other events.
func (m *machine) retryLater(c *child, why error, after time.Duration) {
	c.attempt++
	c.why, c.counted = why, false
	c.retryAt = m.now.Add(after)
	m.setState(c, restarting)
	m.children.remember(c)
	a := m.do(doRetry)
	a.child = c
	a.attempt = c.attempt
	a.after = after
}

// backoff returns the delay before the next restart of c, and increments c's count of consecutive
// restarts.
func (m *machine) backoff(c *child) time.Duration {
	wait := m.spec.Backoff.delay(c.row)
	c.row++
	return wait
}

// Under SimpleOneForOne all children share one spec, the template, and have no ids. Each is
// identified by its process or, while restarting, by its last process. A child that is down and
// will not be restarted is forgotten. When the supervisor ends, all are stopped at once.

// isDynamic reports whether children are started from a template.
func (m *machine) isDynamic() bool { return m.children.dynamic }

func (m *machine) template() ChildSpec { return m.spec.Children[0] }

// findDynamic returns the dynamic child whose process is pid. A child whose restarts keep failing
// is found by its last process.
func (m *machine) findDynamic(pid *actors.PID) *child {
	if c := m.children.byPID[pid]; c != nil {
		return c
	}
	return m.children.byFormer[pid]
}

// stopTogether stops all children of a SimpleOneForOne supervisor in parallel. They all have the
// same shutdown timeout, so it sets one timer for all of them.
func (m *machine) stopTogether(j *job) {
	how := m.template().Shutdown
	alarm := how > 0
	if alarm {
		how = Infinity
	}
	for c := range m.children.newest() {
		switch c.state {
		case alive:
			m.setState(c, stopping)
			a := m.do(doStop)
			a.pid, a.how = c.pid, how
		case stopping: // already being stopped by a request, which has its own timeout
		default:
			continue
		}
		c.stopQueued = true
		j.left++
	}
	if alarm && j.left > 0 {
		m.do(doAlarm).after = time.Duration(m.template().Shutdown)
	}
}

// killAll kills the remaining dynamic children when their shutdown time is over.
func (m *machine) killAll() {
	for c := range m.children.newest() {
		if c.state == stopping {
			m.do(doKill).pid = c.pid
		}
	}
}

// Backoff delays restarts; OTP has no equivalent. The first restart of a child is delayed by Min.
// The delay then doubles with each restart, up to Max. It goes back to Min once the child has
// stayed up for as long as Max. The zero value means no delay.
//
// During the delay, the supervisor keeps serving requests. It lists the child as restarting, with
// the time of the next attempt. Under OneForAll and RestForOne, the siblings that restart with the
// child are stopped before the delay begins.
//
// TerminateChild cancels a delayed restart. Those siblings then stay down until you call
// RestartChild for them, or until another child's restart includes them.
//
// Delayed restarts count towards [Spec.Intensity] like any others. The delays have no jitter, so
// that runs are repeatable. Children that shouldn't all reconnect at once must add their own
// jitter.
type Backoff struct {
	// Min is the first delay. It must be positive if Max is.
	Min time.Duration
	// Max limits the delay. Zero means Min.
	Max time.Duration
}

// validate returns b with defaults filled in, or says what is wrong.
func (b Backoff) validate() (Backoff, string) {
	if b.Max == 0 {
		b.Max = b.Min
	}
	switch {
	case b.Min < 0:
		return b, "negative back-off"
	case b.Min == 0 && b.Max != 0:
		return b, "back-off without a first delay"
	case b.Max < b.Min:
		return b, "longest back-off is shorter than the first"
	}
	return b, ""
}

// delay returns the backoff after the given number of consecutive restarts.
func (b Backoff) delay(row int) time.Duration {
	d := b.Min
	for ; row > 0 && d < b.Max; row-- {
		d = min(2*d, b.Max)
	}
	return d
}

// window is the sliding window that enforces the supervisor's restart limit. It holds the times of
// the restarts within the last period. Old times are dropped from the front, so the cost per
// restart doesn't depend on how high the limit is.
type window struct {
	limit  int
	period time.Duration
	times  []time.Time // oldest first
}

// add records a restart and reports whether it is within the limit. A restart that exceeds the
// limit is recorded too.
func (w *window) add(now time.Time) bool {
	w.expire(now)
	w.times = append(w.times, now)
	return len(w.times) <= w.limit
}

// count returns the number of restarts within the last period.
func (w *window) count(now time.Time) int {
	w.expire(now)
	return len(w.times)
}

func (w *window) expire(now time.Time) {
	n := 0
	for n < len(w.times) && now.Sub(w.times[n]) > w.period {
		n++
	}
	if w.times = w.times[n:]; len(w.times) == 0 {
		w.times = nil
	}
}
