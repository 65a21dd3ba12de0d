package supervisor

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shearpin/shearpin/actors"
)

// naiveWorld tells a story to simple supervisors, written straight from the behaviour of OTP's,
// with functions that return when all is done. They share nothing with the machine: no jobs, no
// actions, nothing kept for later but the mailbox. They only understand plain stories, in which one
// supervisor at a time has something to do.
type naiveWorld struct {
	now   time.Time
	plans *plans
	root  *naiveProc
	alive map[string]*naiveProc
	left  map[string]bool // supervisors without a supervisor; what they still do is not shown here
	lost  map[string]bool // calls to those
	vague map[string]bool // children whose time of death depends on when it was recorded
	early map[string]bool // processes that were already dead when they were to be stopped
	// together are the processes that were stopped all at once.
	together map[string]bool
	at       []naiveTimer // timers
	trace    []string
	answers  []callResult
}

type naiveProc struct {
	w       *naiveWorld
	serial  int
	label   string
	node    *node
	b       behaviour
	parent  *naiveSup
	sup     *naiveSup
	dead    bool
	reason  error
	cut     bool // its link to the supervisor
	waiting []op // calls of Stop
}

type naiveSup struct {
	w        *naiveWorld
	p        *naiveProc
	since    time.Time
	kids     []*naiveChild // in the order of their start
	mailbox  []any
	restarts []time.Time
}

type naiveChild struct {
	n           *node
	state       string
	since       time.Time
	p           *naiveProc // nil unless it runs, or is thought to
	incarnation int
	restarts    int
	last        error
	why         error // it is restarting
	attempt     int
	due         time.Time // the restart
	row         int       // of restarts
	former      *naiveProc
}

// naiveTimer is a message to be delivered later.
type naiveTimer struct {
	at  time.Time
	to  *naiveSup
	msg any
}

// These are the messages in a supervisor's mailbox.
type (
	naiveExit  struct{ p *naiveProc }
	naiveRetry struct {
		k       *naiveChild
		attempt int
		counted bool
	}
	naiveStop struct{ reason error }
	naiveCall struct{ o op }
)

func newNaiveWorld() *naiveWorld {
	return &naiveWorld{
		now: epoch, plans: newPlans(), alive: map[string]*naiveProc{},
		left: map[string]bool{}, early: map[string]bool{}, vague: map[string]bool{}, lost: map[string]bool{}, together: map[string]bool{},
	}
}

func (w *naiveWorld) answer(call int, p *naiveProc, err error) {
	label := "-"
	if p != nil {
		label = p.label
	}
	w.answers = append(w.answers, callResult{call, answerText(call, w.now, label, err)})
}

func (w *naiveWorld) do(o op) {
	p := w.alive[o.target]
	if p == nil && o.target != "" {
		if o.call > 0 {
			w.answer(o.call, nil, actors.NoProcess)
		}
		return
	}
	switch o.kind {
	case opBoot:
		p, err := w.start(nil, o.node)
		if err == nil {
			w.root = p
		}
		w.answer(o.call, w.root, err)
	case opDie:
		reason := o.reason
		if errors.Is(reason, errPanics) {
			reason = &actors.PanicError{Value: panicText}
		}
		p.die(reason)
	case opKill:
		p.die(actors.Killed)
	case opExit:
		switch {
		case p == w.root:
			p.sup.mailbox = append(p.sup.mailbox, naiveStop{o.reason})
		case p.sup == nil && !p.b.trap && !errors.Is(o.reason, actors.Normal):
			p.die(o.reason)
		}
	case opStop:
		p.waiting = append(p.waiting, o)
		if p.sup != nil {
			p.sup.mailbox = append(p.sup.mailbox, naiveStop{o.reason})
		} else {
			p.requestStop(o.reason, Infinity)
		}
	case opUnlink:
		p.cut = true
	case opStart, opStartWith, opFaulty, opTerm, opTermPID, opRestart, opDelete, opWhich, opWhichPID, opSpec, opSpecPID:
		p.sup.mailbox = append(p.sup.mailbox, naiveCall{o})
	}
}

// settle runs all processes until the given time. False means that they are busy beyond it.
func (w *naiveWorld) settle(until time.Time) bool {
	for w.root != nil && !w.now.After(until) {
		w.ring()
		if s := w.root.sup.busy(); s != nil {
			msg := s.mailbox[0]
			s.mailbox = s.mailbox[1:]
			s.handle(msg)
			continue
		}
		if len(w.at) == 0 || w.at[0].at.After(until) {
			break
		}
		w.now = w.at[0].at
	}
	return !w.now.After(until)
}

// ring delivers the messages that are due.
func (w *naiveWorld) ring() {
	slices.SortStableFunc(w.at, func(a, b naiveTimer) int { return a.at.Compare(b.at) })
	for len(w.at) > 0 && !w.at[0].at.After(w.now) {
		t := w.at[0]
		w.at = w.at[1:]
		t.to.mailbox = append(t.to.mailbox, t.msg)
	}
	w.at = slices.DeleteFunc(w.at, func(t naiveTimer) bool { return t.to.p.dead })
}

func (s *naiveSup) busy() *naiveSup {
	if s.p.dead {
		return nil
	}
	if len(s.mailbox) > 0 {
		return s
	}
	for _, nc := range s.kids {
		if nc.p != nil && nc.p.sup != nil {
			if b := nc.p.sup.busy(); b != nil {
				return b
			}
		}
	}
	return nil
}

// start runs a start function. A process that comes with an error is killed.
func (w *naiveWorld) start(parent *naiveSup, n *node) (*naiveProc, error) {
	p, err := w.startProcess(parent, n)
	if err == nil && p.b.start == funcBoth {
		p.cut = true
		p.die(actors.Killed)
		return nil, errFunc
	}
	return p, err
}

// startProcess starts a process and returns when its Init has.
func (w *naiveWorld) startProcess(parent *naiveSup, n *node) (*naiveProc, error) {
	serial, label, b := w.plans.next(n)
	switch b.start {
	case funcFails:
		return nil, errFunc
	case funcIgnores:
		return nil, actors.ErrIgnore
	case funcPanics:
		return nil, &actors.PanicError{Value: funcPanicText}
	case funcNil:
		return nil, errNoPID
	case funcTaken:
		return nil, &actors.AlreadyStartedError{Name: n.path}
	case funcOwn:
		return nil, errOwnPID
	case funcOther:
		return nil, parent.takeOther()
	}
	p := &naiveProc{w: w, serial: serial, label: label, node: n, b: b, parent: parent}
	if n.sup != nil {
		if err := naiveOutcome(b); err != nil {
			return nil, err
		}
		p.sup = &naiveSup{w: w, p: p, since: w.now}
		if err := p.sup.boot(); err != nil {
			return nil, err
		}
		w.alive[label] = p
		return p, nil
	}
	if b.initDelay > 0 {
		if b.initLimit > 0 && b.initLimit < b.initDelay {
			w.now = w.now.Add(b.initLimit)
			return nil, actors.ErrInitTimeout
		}
		w.now = w.now.Add(b.initDelay)
	}
	if err := naiveOutcome(b); err != nil {
		return nil, err
	}
	w.alive[label] = p
	return p, nil
}

func naiveOutcome(b behaviour) error {
	switch b.start {
	case initFails:
		return errInit
	case initIgnores:
		return actors.ErrIgnore
	case initPanics:
		return &actors.PanicError{Value: initPanicText}
	}
	return nil
}

// die ends a process. Its supervisor and its children get a signal; those children are
// no longer traced.
func (p *naiveProc) die(reason error) {
	p.dead, p.reason = true, reason
	delete(p.w.alive, p.label)
	for _, o := range p.waiting {
		if errors.Is(reason, o.reason) {
			p.w.answer(o.call, nil, nil)
		} else {
			p.w.answer(o.call, nil, reason)
		}
	}
	if p.parent != nil && !p.cut && !p.parent.p.dead {
		p.parent.mailbox = append(p.parent.mailbox, naiveExit{p})
	}
	if p.sup != nil {
		for _, msg := range p.sup.mailbox {
			if call, ok := msg.(naiveCall); ok {
				p.w.answer(call.o.call, nil, reason)
			}
		}
		p.sup.forget()
	}
}

// forget drops the children of a killed supervisor.
func (s *naiveSup) forget() {
	for _, nc := range s.kids {
		if nc.p != nil {
			delete(s.w.alive, nc.p.label)
			for _, o := range nc.p.waiting {
				s.w.lost[strconv.Itoa(o.call)] = true
			}
			if nc.p.sup != nil {
				s.w.left[nc.p.label] = true
				nc.p.sup.forget()
			}
		}
	}
}

// requestStop tells a process to end and waits for it: up to the shutdown timeout, after which it
// is killed.
func (p *naiveProc) requestStop(reason error, how Shutdown) {
	w := p.w
	if how == 0 {
		how = Shutdown(5 * time.Second)
		if p.sup != nil {
			how = Infinity
		}
	}
	switch {
	case p.dead:
	case how == BrutalKill:
		p.die(actors.Killed)
	case p.sup != nil:
		p.sup.end(reason)
	case p.b.stop == stopOther:
		p.die(errOther)
	case p.b.stop == stopNever && how == Infinity:
	case p.b.stop == stopNever,
		(p.b.stop == stopLate || p.b.stop == stopStuck) && how != Infinity && p.b.stopDelay > time.Duration(how):
		w.now = w.now.Add(time.Duration(how))
		p.die(actors.Killed)
	case p.b.stop == stopLate || p.b.stop == stopStuck:
		w.now = w.now.Add(p.b.stopDelay)
		p.die(reason)
	default:
		p.die(reason)
	}
}

func (s *naiveSup) event(kind EventKind, nc *naiveChild, reason error) {
	pid := "-"
	if (kind == ChildStarted || kind == ChildExited) && nc.p != nil {
		pid = nc.p.label
	}
	s.w.trace = append(s.w.trace, eventText(s.p.label, Event{
		At: s.w.now, Kind: kind, ID: nc.n.child.ID, Incarnation: nc.incarnation, Reason: reason,
	}, pid))
}

func (nc *naiveChild) enter(state string, now time.Time) {
	if nc.state != state {
		nc.state, nc.since = state, now
	}
}

// boot starts the children. The first failure ends the start, and those already started are stopped
// in reverse order.
func (s *naiveSup) boot() error {
	if s.p.node.isDynamic() {
		return nil
	}
	for _, n := range s.p.node.children {
		s.kids = append(s.kids, &naiveChild{n: n, state: "stopped", since: s.w.now})
	}
	for _, nc := range slices.Clone(s.kids) {
		if err := s.start(nc, false); err != nil {
			s.terminate(s.kids)
			return actors.ShutdownWith(&StartError{Supervisor: s.p.node.path, ID: nc.n.child.ID, Err: err})
		}
	}
	return nil
}

// start starts one child. A start that was ignored is a success without a process.
func (s *naiveSup) start(nc *naiveChild, again bool) error {
	p, err := s.w.start(s, nc.n)
	switch {
	case errors.Is(err, actors.ErrIgnore):
		s.event(ChildIgnored, nc, nil)
		s.rest(nc)
		return nil
	case err != nil:
		s.event(ChildStartFailed, nc, err)
		return err
	}
	nc.p = p
	delete(s.w.vague, s.key(nc))
	nc.incarnation++
	if again {
		nc.restarts++
	}
	nc.enter("running", s.w.now)
	s.event(ChildStarted, nc, nil)
	return nil
}

// rest puts a child that is not restarted into its final state. Temporary and dynamic ones are
// forgotten.
func (s *naiveSup) rest(nc *naiveChild) {
	nc.enter("stopped", s.w.now)
	if nc.n.child.Restart == Temporary || s.p.node.isDynamic() {
		s.drop(nc)
	}
}

// key names a child as listings do.
func (s *naiveSup) key(nc *naiveChild) string {
	i, _ := nc.info(s)
	return fmt.Sprintf("%s%q", s.p.label, i.ID)
}

// takeOther is a start function that returns the oldest child. That child is linked again if
// necessary, and the start fails.
func (s *naiveSup) takeOther() error {
	var oldest *naiveProc
	for _, nc := range s.kids {
		if nc.p != nil && !nc.p.dead && (oldest == nil || nc.p.serial < oldest.serial) {
			oldest = nc.p
		}
	}
	if oldest == nil {
		return errNoPID
	}
	oldest.cut = false
	return errSamePID
}

func (s *naiveSup) drop(nc *naiveChild) {
	s.kids = slices.DeleteFunc(s.kids, func(other *naiveChild) bool { return nc == other })
}

// terminate stops children one at a time, the youngest first, and forgets temporary ones.
func (s *naiveSup) terminate(kids []*naiveChild) {
	for _, nc := range slices.Backward(slices.Clone(kids)) {
		if nc.p != nil {
			if nc.p.dead {
				s.w.early[nc.p.label] = true
				s.w.vague[s.key(nc)] = true
			}
			nc.p.cut = true
			nc.enter("stopping", s.w.now)
			nc.p.requestStop(actors.Shutdown, nc.n.child.Shutdown)
			s.recordExit(nc)
		}
		s.rest(nc)
	}
}

// recordExit records the end of a child's process, and removes its signal from the mailbox.
func (s *naiveSup) recordExit(nc *naiveChild) {
	p := nc.p
	s.mailbox = slices.DeleteFunc(s.mailbox, func(msg any) bool { return msg == naiveExit{p} })
	nc.last = p.reason
	nc.enter("stopped", s.w.now)
	s.event(ChildExited, nc, p.reason)
	nc.p, nc.former = nil, p
}

// end ends the supervisor. Dynamic children are all stopped at the same time.
func (s *naiveSup) end(reason error) {
	if s.p.node.isDynamic() {
		begin, last := s.w.now, s.w.now
		for _, nc := range slices.Clone(s.kids) {
			s.w.now = begin
			if nc.p != nil && !nc.p.dead {
				s.w.together[nc.p.label] = true
			}
			s.terminate([]*naiveChild{nc})
			if s.w.now.After(last) {
				last = s.w.now
			}
		}
		s.w.now = last
	} else {
		s.terminate(s.kids)
	}
	s.p.die(reason)
}

func (s *naiveSup) handle(msg any) {
	switch msg := msg.(type) {
	case naiveExit:
		for _, nc := range s.kids {
			if nc.p == msg.p {
				s.handleExit(nc)
				return
			}
		}
		// A signal from an unknown or already replaced process is ignored.
	case naiveRetry:
		switch nc := msg.k; {
		case nc.state != "restarting" || nc.attempt != msg.attempt:
			// The child has been dealt with in the meantime.
		case msg.counted || s.allowRestart(nc, nc.why):
			s.restart(nc)
		}
	case naiveStop:
		s.end(msg.reason)
	case naiveCall:
		s.call(msg.o)
	}
}

// handleExit handles the death of a child.
func (s *naiveSup) handleExit(nc *naiveChild) {
	reason := nc.p.reason
	lived := s.w.now.Sub(nc.since)
	s.recordExit(nc)
	orderly := errors.Is(reason, actors.Normal) || errors.Is(reason, actors.Shutdown)
	switch nc.n.child.Restart {
	case Permanent:
		s.handleDeath(nc, reason, lived)
		return
	case Transient:
		if !orderly {
			s.handleDeath(nc, reason, lived)
			return
		}
	}
	s.rest(nc)
	// Only a child that is not restarted can end the supervisor by auto-shutdown.
	if !nc.n.child.Significant {
		return
	}
	others := slices.ContainsFunc(s.kids, func(o *naiveChild) bool { return o.n.child.Significant && o.state != "stopped" })
	if s.p.node.sup.AutoShutdown == AnySignificant || !others {
		s.event(AutoShutdownBegun, nc, reason)
		s.end(actors.Shutdown)
	}
}

// handleDeath handles the death of a child that is to be restarted, at once or after a back-off.
func (s *naiveSup) handleDeath(nc *naiveChild, reason error, lived time.Duration) {
	backoff := s.p.node.sup.Backoff
	if lived >= max(backoff.Min, backoff.Max) {
		nc.row = 0
	}
	switch {
	case !s.allowRestart(nc, reason):
	case backoff.Min > 0:
		s.again(nc, reason, true) // the delay begins with the death
		s.terminate(slices.DeleteFunc(s.group(nc), func(o *naiveChild) bool { return o == nc }))
	default:
		s.restart(nc)
	}
}

// again delays a restart, by a back-off or, as in OTP, by a message to itself, so that other
// requests come in between.
func (s *naiveSup) again(nc *naiveChild, why error, counted bool) {
	backoff := s.p.node.sup.Backoff
	wait := backoff.Min
	for i := 0; i < nc.row && wait < backoff.Max; i++ {
		wait = min(2*wait, backoff.Max)
	}
	nc.row++
	nc.attempt++
	nc.why, nc.due = why, s.w.now.Add(wait)
	nc.enter("restarting", s.w.now)
	retry := naiveRetry{nc, nc.attempt, counted}
	if wait > 0 {
		s.w.at = append(s.w.at, naiveTimer{nc.due, s, retry})
	} else {
		s.w.ring()
		s.mailbox = append(s.mailbox, retry)
	}
}

// recent counts the restarts within the period.
func (s *naiveSup) recent() (n, intensity int, period time.Duration) {
	flags := *s.p.node.sup
	intensity, period = flags.Intensity, flags.Period
	switch intensity {
	case 0:
		intensity = 1
	case Never:
		intensity = 0
	}
	if period == 0 {
		period = 5 * time.Second
	}
	for _, at := range s.restarts {
		if !at.Before(s.w.now.Add(-period)) {
			n++
		}
	}
	return n, intensity, period
}

// allowRestart counts a restart, which may be a failed attempt, and ends the supervisor if it is
// one too many.
func (s *naiveSup) allowRestart(nc *naiveChild, reason error) bool {
	s.restarts = append(s.restarts, s.w.now)
	if n, intensity, _ := s.recent(); n > intensity {
		s.event(GaveUp, nc, reason)
		s.rest(nc)
		s.end(actors.ShutdownWith(&GaveUpError{Supervisor: s.p.node.path, ID: nc.n.child.ID, Err: reason}))
		return false
	}
	s.event(ChildRestarting, nc, reason)
	return true
}

// group returns the children that are restarted together with nc, including nc.
func (s *naiveSup) group(nc *naiveChild) []*naiveChild {
	switch s.p.node.sup.Strategy {
	case OneForAll:
		return slices.Clone(s.kids)
	case RestForOne:
		return slices.Clone(s.kids[slices.Index(s.kids, nc):])
	default:
		return []*naiveChild{nc}
	}
}

// restart does a restart that has been counted. If a start fails, it is tried again from that
// child, with the same strategy.
func (s *naiveSup) restart(nc *naiveChild) {
	group := s.group(nc)
	if strategy := s.p.node.sup.Strategy; strategy == OneForAll || strategy == RestForOne {
		nc.enter("stopped", s.w.now)
		s.terminate(group)
	}
	for _, member := range group {
		if member.n.child.Restart == Temporary {
			continue
		}
		if err := s.start(member, true); err != nil {
			s.again(member, err, false)
			if s.p.node.sup.Backoff.Min > 0 {
				s.terminate(slices.DeleteFunc(s.group(member), func(o *naiveChild) bool { return o == member }))
			}
			return
		}
	}
}

func (s *naiveSup) call(o op) {
	switch o.kind {
	case opStart, opFaulty:
		s.add(o)
		return
	case opStartWith:
		s.addWith(o)
		return
	}
	nc, err := s.find(o)
	if err != nil {
		s.w.answer(o.call, nil, err)
		return
	}
	switch o.kind {
	case opTerm, opTermPID:
		if nc != nil {
			s.terminate([]*naiveChild{nc})
		}
		s.w.answer(o.call, nil, nil)
		return
	case opWhich, opWhichPID:
		info, label := nc.info(s)
		s.w.answers = append(s.w.answers, callResult{o.call, answerText(o.call, s.w.now, infoText(info, label), nil)})
		return
	case opSpec, opSpecPID:
		s.w.answers = append(s.w.answers, callResult{o.call, answerText(o.call, s.w.now, specText(nc.spec(s)), nil)})
		return
	}
	switch nc.state {
	case "running":
		s.w.answer(o.call, nil, ErrRunning)
	case "restarting":
		s.w.answer(o.call, nil, ErrRestarting)
	default:
		if o.kind == opDelete {
			s.drop(nc)
			s.w.answer(o.call, nil, nil)
			return
		}
		s.w.answer(o.call, nc.p, s.failure(nc, s.start(nc, false)))
	}
}

// find returns the child that a request is about, or neither child nor error for one that is dead
// and forgotten.
func (s *naiveSup) find(o op) (*naiveChild, error) {
	byPID := o.kind == opTermPID || o.kind == opWhichPID || o.kind == opSpecPID
	switch {
	case byPID && !s.p.node.isDynamic():
		return nil, ErrNotFound
	case !byPID && s.p.node.isDynamic():
		return nil, ErrSimpleOneForOne
	}
	for _, nc := range s.kids {
		if (!byPID && nc.n.child.ID == o.id) || (byPID && nc.p != nil && nc.p.label == o.child) ||
			(byPID && nc.state == "restarting" && nc.former.label == o.child) {
			return nc, nil
		}
	}
	if o.kind == opTermPID && s.w.alive[o.child] == nil {
		return nil, nil
	}
	return nil, ErrNotFound
}

// addWith is StartChildWith.
func (s *naiveSup) addWith(o op) {
	if !s.p.node.isDynamic() {
		s.w.answer(o.call, nil, ErrNotSimpleOneForOne)
		return
	}
	nc := &naiveChild{n: s.p.node.children[0].as(o.id), state: "stopped", since: s.w.now}
	s.kids = append(s.kids, nc)
	err := s.start(nc, false)
	if err != nil {
		s.drop(nc)
	}
	s.w.answer(o.call, nc.p, err)
}

// add is StartChild.
func (s *naiveSup) add(o op) {
	if s.p.node.isDynamic() {
		s.w.answer(o.call, nil, ErrSimpleOneForOne)
		return
	}
	spec := o.node.child
	if o.kind == opStart {
		spec.Start = func(*actors.Context) (*actors.PID, error) { return nil, nil }
	}
	if _, err := spec.validate(&Spec{Name: s.p.node.path, AutoShutdown: s.p.node.sup.AutoShutdown}); err != nil {
		s.w.answer(o.call, nil, err)
		return
	}
	for _, nc := range s.kids {
		if nc.n.child.ID == spec.ID {
			if nc.p != nil {
				s.w.answer(o.call, nil, &AlreadyStartedError{ID: spec.ID})
			} else {
				s.w.answer(o.call, nil, ErrAlreadyPresent)
			}
			return
		}
	}
	nc := &naiveChild{n: o.node, state: "stopped", since: s.w.now}
	s.kids = append(s.kids, nc)
	err := s.start(nc, false)
	if err != nil {
		s.drop(nc)
	}
	s.w.answer(o.call, nc.p, s.failure(nc, err))
}

// failure is the answer to a failed start request. If an unrelated process has the name, it is the
// bare error, as in OTP's case already_started_outside_supervisor.
func (s *naiveSup) failure(nc *naiveChild, err error) error {
	if _, taken := any(err).(*actors.AlreadyStartedError); taken || err == nil {
		return err
	}
	return &StartError{Supervisor: s.p.node.path, ID: nc.n.child.ID, Err: err}
}

var sinces = regexp.MustCompile(" since=[^ ]*")

// plainly returns a trace without the events that this world doesn't model, and sorts the events by
// supervisor. Some orders are left to chance and do not matter: when a death is recorded if the
// child died before it was to be stopped, and which of several children that stop together is
// recorded first.
func (w *naiveWorld) plainly(trace []string) (plain []string) {
	events := map[string][]string{}
	var exits, counts []string
	for _, line := range trace {
		f := strings.Fields(line)
		switch f[0] {
		case "start", "turn", "dead":
			continue
		case "counts":
			if !w.left[strings.TrimSuffix(f[2], ":")] {
				counts = append(counts, line)
			}
			continue
		case "event":
		case "answer":
			if !w.lost[f[1]] {
				plain = append(plain, sinces.ReplaceAllString(line, ""))
			}
			continue
		default:
			if len(f) > 1 && w.vague[f[0]+f[1]] {
				line = sinces.ReplaceAllString(line, "")
			}
			plain = append(plain, line)
			continue
		}
		pid := strings.TrimPrefix(f[5], "pid=")
		switch exited := f[3] == ChildExited.String(); {
		case exited && w.left[f[1]]:
		case exited && w.early[pid]:
			exits = append(exits, strings.Join(slices.Delete(f, 2, 3), " "))
		case exited && w.together[pid]:
			exits = append(exits, line)
		default:
			events[f[1]] = append(events[f[1]], line)
		}
	}
	slices.Sort(exits)
	slices.Sort(counts)
	for _, sup := range slices.Sorted(maps.Keys(events)) {
		exits = append(exits, events[sup]...)
	}
	return slices.Concat(exits, plain, counts)
}

// take returns what happened since the last take, the answers, and the tree.
func (w *naiveWorld) take() []string {
	slices.SortFunc(w.answers, func(a, b callResult) int { return a.call - b.call })
	for _, a := range w.answers {
		w.trace = append(w.trace, a.text)
	}
	w.answers = nil
	if w.root == nil || w.root.dead {
		w.trace = append(w.trace, fmt.Sprintf("no tree: %v", actors.NoProcess))
	} else {
		w.trace = append(w.trace, fmt.Sprintf("tree of %s since %v%s", w.root.node.path, w.root.sup.since.Sub(epoch), w.root.sup.text()))
		w.root.sup.list(1)
	}
	t := w.plainly(w.trace)
	w.trace = nil
	return t
}

func (s *naiveSup) list(depth int) {
	n := Counts{Specs: len(s.kids)}
	if s.p.node.isDynamic() {
		n.Specs = 1
	}
	for _, nc := range s.kids {
		if nc.p != nil {
			n.Active++
		}
		if nc.n.sup != nil {
			n.Supervisors++
		} else {
			n.Workers++
		}
	}
	s.w.trace = append(s.w.trace, countsText(s.p.label, n, nil))
	for _, nc := range s.kids {
		info, label := nc.info(s)
		line := listText(depth, s.p.label, info, label)
		if nc.p == nil || nc.p.sup == nil {
			s.w.trace = append(s.w.trace, line)
			continue
		}
		s.w.trace = append(s.w.trace, line+nc.p.sup.text())
		nc.p.sup.list(depth + 1)
	}
}

// text describes the supervisor itself.
func (s *naiveSup) text() string {
	n, intensity, period := s.recent()
	return supText(SupervisorInfo{
		Strategy: s.p.node.sup.Strategy, AutoShutdown: s.p.node.sup.AutoShutdown, Restarts: n, Intensity: intensity, Period: period,
	})
}

// spec returns the part of a child's spec that a supervisor keeps; a template is kept whole.
func (nc *naiveChild) spec(s *naiveSup) ChildSpec {
	spec := nc.n.child
	switch {
	case spec.Shutdown != 0:
	case nc.n.sup != nil:
		spec.Shutdown = Infinity
	default:
		spec.Shutdown = After(5 * time.Second)
	}
	start := func(*actors.Context) (*actors.PID, error) { return nil, nil }
	switch {
	case s.p.node.isDynamic():
		spec.StartWith = func(c *actors.Context, _ any) (*actors.PID, error) { return start(c) }
	case spec.Restart != Temporary:
		spec.Start = start
	}
	return spec
}

// info describes a child, and names its process.
func (nc *naiveChild) info(s *naiveSup) (i ChildInfo, label string) {
	i = ChildInfo{
		ID: nc.n.child.ID, Type: nc.n.child.Type, Restart: nc.n.child.Restart, State: nc.state, Since: nc.since,
		Incarnation: nc.incarnation, Restarts: nc.restarts, LastExit: nc.last,
	}
	if s.p.node.isDynamic() {
		i.ID = ""
	}
	if nc.state == "restarting" {
		i.RetryAt = nc.due
	}
	if nc.p == nil {
		return i, "-"
	}
	return i, nc.p.label
}

// childrenOf returns the living children of a supervisor.
func (w *naiveWorld) childrenOf(sup string) (labels []string) {
	for _, nc := range w.alive[sup].sup.kids {
		if nc.p != nil && !nc.p.dead {
			labels = append(labels, nc.p.label)
		}
	}
	return labels
}
