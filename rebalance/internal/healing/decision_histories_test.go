package healing

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/catalog"
	"github.com/shearpin/shearpin/rebalance/internal/handover"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
)

// This file runs [decide] through all short histories of three machines, and checks the manual's
// section on permission against what is really the case. The leader learns that late, or never.

// The rules. Each is a sentence of the manual, or follows from one.
const (
	ruleSettled     = "permission needs a settled cluster, without a problem on another machine"
	ruleOneAtATime  = "no machine gets permission while another is stopping, off or not back yet"
	ruleComplete    = "permission needs a complete handover"
	ruleOnDisk      = "permission needs all of the node's writes on the remaining disks"
	ruleNoMoves     = "no handover begins while there is a reason to refuse"
	ruleNoFailover  = "no node is failed over while a reason to refuse is known"
	ruleCallerGone  = "a call ends with its caller"
	ruleNoDelay     = "a waiting call delays nothing, and doesn't show in the status"
	ruleNoInterrupt = "a call for permission stops no rebalance"
	ruleAnswer      = "every call is answered by its deadline"
	ruleWayOut      = "every refusal names a way out"
	ruleReturn      = "the node gets everything back, also after a refusal"
	ruleGranted     = "a whole cluster gives permission, whatever is wrong with the caller's machine"
)

// A trouble is something that is wrong with a machine, or with the whole cluster.
type trouble struct {
	name string
	// isHarmless means that it must never block. isFatal means that it also blocks its own machine,
	// and isShared that it belongs to no machine. A handover that has begun ignores an imbalance.
	isHarmless, isFatal, isShared, isImbalance bool
	// stallsDisk means that the machine persists nothing.
	stallsDisk bool
	// The leader sees the trouble at once in a node or in the facts, or a second later in a survey.
	node   func(*node)
	facts  func(*facts)
	survey func(s *survey, machine string)
}

// problem doesn't replace that of a dead engine, which can't report anything.
func problem(p cluster.NodeProblem) func(*node) {
	return func(n *node) {
		if n.State == cluster.NodeUp {
			n.Problem, n.Reason = p, string(p)
		}
	}
}

func warning(kind cluster.WarningKind) func(*survey, string) {
	return func(s *survey, machine string) {
		s.Status.Warnings = append(s.Status.Warnings, cluster.NodeWarning{Node: machine, Kind: kind, Text: string(kind)})
	}
}

func engineDown(n *node) { n.State, n.Problem = cluster.NodeDown, cluster.NodeRefused }

func managerDown(s *survey, machine string) {
	s.Managers = append(s.Managers, ManagerProblem{Host: machine, Reason: "a manager is not running"})
}

func voterDown(s *survey, machine string) { s.Voters[machine[0]-'a'].Works = false }

const silence, operatorsRebalance = "silence", "a rebalance"

var troubles = []trouble{
	{name: "a dead engine", isFatal: true, stallsDisk: true, node: engineDown},
	{name: "a dead agent", isFatal: true, node: func(n *node) { n.Connected = false }},
	{name: silence, isFatal: true, stallsDisk: true},
	{name: "a hanging disk", stallsDisk: true, node: problem(cluster.NodeFull)},
	{name: "a slow disk", stallsDisk: true},
	{name: "failing reads", node: problem(cluster.NodeDiskFailing)},
	{name: "a new kind of problem", node: problem("new")},
	{name: "a new kind of warning", survey: warning("new")},
	{name: "a wrong clock", isHarmless: true, survey: warning(cluster.WarningClock)},
	{name: "a dead manager", survey: managerDown},
	{name: "a dead member of etcd", survey: voterDown},
	{name: "a maintenance window", isShared: true, facts: func(f *facts) { f.Maintenance = true }},
	{name: "a replacement", isShared: true, facts: func(f *facts) { f.Replacing = true }},
	{name: "a rolling restart", isShared: true, facts: func(f *facts) { f.Restarting = true }},
	{name: operatorsRebalance, isShared: true, facts: func(f *facts) { f.State, f.Run = cluster.Rebalancing, rebalancer.Rebalance }},
	{name: "an empty replica", isShared: true, facts: func(f *facts) { f.Refilling = map[string][]string{"orders": {"b", "c"}} }},
	{name: "a conflict", isShared: true, facts: func(f *facts) { f.Conflicts = []string{"orders"} }},
	{name: "a bucket without replicas", isShared: true, facts: func(f *facts) {
		f.Buckets = append(f.Buckets, store.BucketDoc{Name: "carts", Map: vbmap.Map{{"a"}, {"b"}, {"c"}}})
	}},
	{name: "an imbalance", isShared: true, isImbalance: true, survey: func(s *survey, _ string) { s.Status.Buckets[0].Map.Moving = 1 }},
	{name: "a new bucket problem", isShared: true, survey: func(s *survey, _ string) {
		s.Status.Buckets[0].ProblemDetails = []cluster.HealthProblem{{Kind: "new"}}
	}},
}

// fault is a trouble that has begun.
type fault struct {
	trouble
	machine string
	since   time.Time
}

// call is a machine's request, until the agent drops its mark.
type call struct {
	handover.Stop
	began, vanished time.Time
	isAnswered      bool
	hasBegun        bool
}

type host struct {
	call *call
	// stops is when the machine goes down, or has done so. It is zero once the machine is back.
	stops time.Time
	// isPersisted means that the other disks have all writes that the node has acknowledged.
	isPersisted bool
}

const (
	rebootTime  = 10 * time.Second
	noticeTime  = 5 * time.Second
	ampleCall   = 100 * time.Second
	movesTime   = 4 * time.Second
	longestTale = 10 * time.Minute
)

var (
	hostNames = []string{"a", "b", "c"}
	wholeMap  = vbmap.Map{{"a", "b"}, {"b", "c"}, {"c", "a"}}
)

type world struct {
	now        time.Time
	hosts      map[string]*host
	faults     []fault
	chains     vbmap.Map
	failedOver []string
	stored     catalog.Healing
	// wasHindered means that something has happened that may cost a call its permission.
	wasHindered bool
	broken      map[string]bool

	// The leader's state. step is running since stepBegan, and the last one ended at stepEnded.
	memory               *memory
	last                 *decision
	survey               survey
	step                 *step
	stepBegan, stepEnded time.Time
}

func newWorld() *world {
	w := &world{now: origin, hosts: map[string]*host{"a": {}, "b": {}, "c": {}}, chains: wholeMap, broken: map[string]bool{}}
	w.elect()
	return w
}

func (w *world) elect() {
	w.memory, w.last, w.survey, w.step = newMemory(), &decision{facts: &facts{}}, survey{}, nil
}

func (w *world) require(rule string, holds bool) {
	if !holds {
		w.broken[rule] = true
	}
}

func (w *world) isOff(name string) bool {
	return !w.hosts[name].stops.IsZero() && !w.now.Before(w.hosts[name].stops)
}

func (w *world) node(name string) node {
	n := node{Name: name, State: cluster.NodeUp, Heard: w.now, HasAgent: true, Connected: true}
	n.Machine.Reported = true
	if c := w.hosts[name].call; c != nil {
		n.Machine.Stop = c.Stop
	}
	for _, f := range w.faults {
		switch {
		case f.machine != name:
		case f.node != nil:
			f.node(&n)
		case f.name == silence && w.now.Sub(f.since) < noticeTime:
			n.Heard = slices.MinFunc([]time.Time{n.Heard, f.since.Add(-time.Second)}, time.Time.Compare)
		case f.name == silence:
			engineDown(&n)
		}
	}
	if w.isOff(name) {
		engineDown(&n)
		n.Connected = false
	}
	return n
}

// isVisible is false for an operator's rebalance that has to wait for a step.
func (w *world) isVisible(f fault) bool { return f.name != operatorsRebalance || w.step == nil }

func (w *world) facts() *facts {
	f := &facts{
		At: w.now, State: cluster.Idle, KnowsDamage: true, Healing: w.stored, InSync: []string{"orders"}, Survey: w.survey,
		Dates:   w.last.Dates.next(&w.stored, w.now),
		Buckets: []store.BucketDoc{{Name: "orders", Replicas: 1, Map: w.chains, Servers: w.chains.Nodes()}},
		Settings: cluster.AutoFailoverSettings{
			Mode: cluster.AutoFailoverOn, MaxNodes: 1, AddBackAfter: 5, RebuildAfter: cluster.Never,
			HandOver: new(true), StopRebalance: new(true),
		},
	}
	if w.step != nil && w.step.order.Kind.Automatic() {
		f.State, f.Run = cluster.Rebalancing, w.step.order.Kind
	}
	for _, name := range hostNames {
		f.Members = append(f.Members, cluster.Node{Name: name, Addr: name + ":11210"})
		f.add(w.node(name), !slices.Contains(w.failedOver, name), w.last)
	}
	for _, t := range w.faults {
		if t.facts != nil && w.isVisible(t) {
			t.facts(f)
		}
	}
	return f
}

// takeSurvey returns what the status, the managers and etcd say now.
func (w *world) takeSurvey(f *facts) survey {
	s := survey{At: w.now, Voters: voters("a b c"), Status: cluster.Status{State: f.State}}
	bucket := cluster.BucketStatus{Name: "orders", Replicas: 1, Checked: origin}
	if len(w.failedOver) > 0 {
		bucket.Map.Short, bucket.Map.NotDurable = 2, 2
	}
	bucket.Map.Moving = len(vbmap.Diff(w.chains, wholeMap))
	s.Status.Buckets = []cluster.BucketStatus{bucket}
	for _, name := range hostNames {
		n, member := w.node(name), cluster.Member{Name: name, Membership: cluster.Active}
		if slices.Contains(w.failedOver, name) {
			member.Membership = cluster.FailedOver
		}
		s.Status.Members = append(s.Status.Members, member)
		s.Status.Nodes = append(s.Status.Nodes, cluster.NodeStatus{Node: name, State: n.State, Problem: n.Problem, Reason: n.Reason})
		if f.member(name).Machine.Stop.ID != "" {
			s.Status.Stopping = append(s.Status.Stopping, name)
		}
		if w.isOff(name) {
			managerDown(&s, name)
			voterDown(&s, name)
		}
	}
	for _, t := range w.faults {
		if t.survey != nil {
			t.survey(&s, t.machine)
		}
	}
	return s
}

// hasReason reports whether a fault forbids the stop of a machine, and is either known to the
// leader, or had begun by a time since which the leader must have looked.
func (w *world) hasReason(name string, lookedSince time.Time) bool {
	return slices.ContainsFunc(w.faults, func(f fault) bool {
		isOld := !f.since.After(lookedSince)
		switch {
		case f.isHarmless, f.machine == name && !f.isFatal, !w.isVisible(f):
			return false
		case f.machine == name:
			return f.node != nil
		case f.isImbalance:
			return isOld && !w.hosts[name].call.hasBegun && slices.EqualFunc(w.chains, wholeMap, slices.Equal)
		case f.name == silence:
			return isOld || w.now.Sub(f.since) >= noticeTime
		case f.survey != nil:
			return isOld || !f.since.After(w.survey.At)
		}
		return f.node != nil || f.facts != nil
	})
}

func (w *world) isAnotherAway(name string) bool {
	return slices.ContainsFunc(hostNames, func(other string) bool {
		return other != name && (!w.hosts[other].stops.IsZero() || !slices.Contains(w.chains.Nodes(), other))
	})
}

// asker returns a machine's call if it asks for permission, or nil.
func (w *world) asker(name string) *call {
	if c := w.hosts[name].call; c != nil && c.Kind == handover.Permission {
		return c
	}
	return nil
}

func (w *world) begin(s *step) {
	if s.kind.isForStop() {
		name := s.nodes[0]
		if c := w.asker(name); c != nil {
			rule, since := ruleNoMoves, c.began
			if s.kind == leaveStep {
				rule, since = ruleNoFailover, latest(since, w.stepEnded)
			}
			w.require(rule, !w.hasReason(name, since) && !w.isAnotherAway(name))
			w.require(ruleCallerGone, c.vanished.IsZero())
		}
		w.hosts[name].call.hasBegun = true
		w.stored.SetStop(name, w.now)
		if s.kind == handoverStep {
			w.stored.AddFailback(catalog.Failback{Node: name, Bucket: "orders", VBuckets: activesOn(s.basis.Buckets[0], name)})
		}
	}
	w.memory.handleBegin(s)
	w.step, w.stepBegan = s, w.now
}

// work lets the running step go on for a second. Moves even end on a disk that persists nothing.
func (w *world) work() {
	s := w.step
	if s == nil {
		return
	}
	var err error
	isStalled := slices.ContainsFunc(w.faults, func(f fault) bool { return f.stallsDisk && !slices.Contains(s.nodes, f.machine) })
	switch {
	case w.last.stopsRun() && s.order.Kind.Automatic(), s.kind == persistStep && w.last.stopsHealing:
		err = errPreempted
	case s.kind == handoverStep && w.now.Sub(w.stepBegan) < movesTime:
		return
	case s.kind == handoverStep:
		c := w.asker(s.nodes[0])
		w.require(ruleCallerGone, c == nil || c.vanished.IsZero() || w.now.Equal(c.vanished))
		w.chains = vbmap.GracefulFailover(w.chains, s.nodes[0])
	case s.kind == persistStep && isStalled:
		if w.now.Before(s.basis.member(s.nodes[0]).Machine.Stop.Deadline.Add(-windDownTime / 2)) {
			return
		}
		err = errors.New("a disk has not caught up")
	case s.kind == persistStep:
		w.hosts[s.nodes[0]].isPersisted = true
	case s.kind == leaveStep:
		w.chains, w.failedOver = vbmap.Failover(w.chains, s.nodes[0]), append(w.failedOver, s.nodes[0])
		w.stored.SetReturn(catalog.PendingReturn{Node: s.nodes[0], Since: w.now, Planned: true})
	case s.kind == returnStep:
		w.failedOver = lists.Exclude(w.failedOver, s.nodes[0])
		w.stored.EndReturn(s.nodes[0])
		fallthrough
	default:
		w.chains, w.stored.Failbacks = wholeMap, nil
		for _, name := range w.failedOver {
			w.chains = vbmap.Failover(w.chains, name)
		}
		for name, h := range w.hosts {
			h.isPersisted = h.isPersisted && slices.Contains(w.failedOver, name)
		}
	}
	w.memory.handleEnd(s, err, true, w.now)
	w.step, w.stepEnded = nil, w.now
}

func (w *world) answer(r release) {
	name := r.node.Name
	h, progress := w.hosts[name], w.memory.stops[name]
	progress.handleRelease(r, w.now)
	progress.handle(answerEnded)
	r.record(&w.stored, w.now)
	c := h.call
	if c.isAnswered || !c.vanished.IsZero() {
		return
	}
	w.require(ruleAnswer, !w.now.After(c.Deadline))
	c.isAnswered, c.Deadline = true, w.now
	switch {
	case c.Kind == handover.Permission && r.problem == nil:
		w.require(ruleSettled, !w.hasReason(name, latest(c.began, w.stepEnded)))
		w.require(ruleOneAtATime, !w.isAnotherAway(name))
		w.require(ruleComplete, !slices.Contains(w.chains.Nodes(), name))
		w.require(ruleOnDisk, h.isPersisted)
	case c.Kind == handover.Permission:
		w.require(ruleGranted, w.wasHindered)
		w.require(ruleWayOut, strings.Contains(r.problem.Error(), ". "))
	case c.Kind == handover.Advisory && r.problem == nil:
		w.require(ruleOneAtATime, !w.isAnotherAway(name))
	}
	if r.problem == nil || c.Kind == handover.Certain {
		h.stops = w.now.Add(time.Second)
	}
}

// tick does what the machines and the leader's process do in one poll.
func (w *world) tick() {
	for _, h := range w.hosts {
		switch c := h.call; {
		case !h.stops.IsZero() && w.now.Sub(h.stops) >= rebootTime:
			h.call, h.stops = nil, time.Time{}
		case c != nil && w.now.Sub(c.Deadline) > handover.Expiry:
			w.require(ruleAnswer, c.isAnswered || !c.vanished.IsZero())
			h.call = nil
		}
	}
	w.work()
	f := w.facts()
	w.memory.observe(f)
	d := decide(f, w.memory)
	w.checkWaiting(d)
	w.last = d
	if d.stopsRun() {
		w.faults = slices.DeleteFunc(w.faults, func(f fault) bool { return f.name == operatorsRebalance && w.step == nil })
	}
	_, over := f.stopChanges()
	for _, name := range over {
		w.stored.EndStop(name)
	}
	w.stored.EndFailbacks(f.isObsolete)
	for _, r := range d.releases {
		w.answer(r)
	}
	if d.step != nil && w.step == nil {
		w.begin(d.step)
	}
	if len(f.Marked) > 0 {
		w.survey = w.takeSurvey(f)
	}
}

func (w *world) checkWaiting(d *decision) {
	onlyAsk, onlyWait := true, d.step == nil && len(w.stored.Stops) == 0
	for name, h := range w.hosts {
		onlyAsk = onlyAsk && (h.call == nil || w.asker(name) != nil)
		onlyWait = onlyWait && (h.call == nil || (!h.call.hasBegun && d.queued[name] != nil))
	}
	w.require(ruleNoInterrupt, !onlyAsk || d.Run != rebalancer.Rebalance || !d.stopsRun())
	w.require(ruleNoDelay, !onlyAsk || !onlyWait || (!d.awaitsStop && !d.stopsRun() && !slices.ContainsFunc(d.Nodes, node.isStopping)))
}

// isQuiet reports whether nothing can happen in the next few seconds.
func (w *world) isQuiet() bool {
	for name, h := range w.hosts {
		if c := h.call; c != nil && !c.isAnswered && c.vanished.IsZero() {
			isWaiting := w.last.queued[name] != nil || (w.step != nil && w.now.Sub(w.stepBegan) > movesTime)
			if !isWaiting || c.Deadline.Sub(w.now) < 2*windDownTime {
				return false
			}
		}
	}
	return w.step == nil || w.now.Sub(w.stepBegan) > movesTime
}

// An event happens in some second of a history.
type event struct {
	name   string
	second int
	happen func(*world)
}

func calling(name string, kind handover.Kind, timeout time.Duration) event {
	return event{name: fmt.Sprintf("%s calls (%s, %v)", name, cmp.Or(kind, "certain"), timeout), happen: func(w *world) {
		h := w.hosts[name]
		isOpen := h.call != nil && w.now.Before(h.call.Deadline)
		if w.isOff(name) || (kind == handover.Permission && isOpen && h.call.Kind != kind) {
			return
		}
		hasBegun := h.call != nil && h.call.hasBegun
		h.call = &call{ID: fmt.Sprint(w.now, kind, timeout), Deadline: w.now.Add(timeout), Kind: kind}
		h.call.began, h.call.hasBegun = w.now, hasBegun
		w.wasHindered = w.wasHindered || kind != handover.Permission || timeout < ampleCall
	}}
}

func firstCalls() []event {
	return []event{
		calling("a", handover.Permission, ampleCall), calling("a", handover.Permission, 12*time.Second),
		calling("a", handover.Advisory, ampleCall), calling("a", handover.Certain, 30*time.Second),
	}
}

func laterEvents() []event {
	events := append(firstCalls(),
		calling("b", handover.Permission, ampleCall), calling("c", handover.Permission, ampleCall),
		calling("b", handover.Advisory, ampleCall), calling("b", handover.Certain, 30*time.Second),
		event{name: "a new leader", happen: (*world).elect},
		event{name: "a repair", happen: func(w *world) { w.faults = nil }},
		event{name: "the caller on a dies", happen: func(w *world) {
			if c := w.asker("a"); c != nil && !c.isAnswered && c.vanished.IsZero() {
				c.vanished, c.Deadline = w.now, w.now
			}
		}},
	)
	for _, t := range troubles {
		machines := []string{"a", "b"}
		if t.isShared {
			machines = []string{""}
		}
		for _, machine := range machines {
			events = append(events, event{name: strings.TrimSuffix(t.name+" on "+machine, " on "), happen: func(w *world) {
				w.faults = append(w.faults, fault{t, machine, w.now})
				isExcused := machine == "a" && !t.isFatal && w.hosts["b"].call == nil && w.hosts["c"].call == nil
				w.wasHindered = w.wasHindered || !(t.isHarmless || isExcused)
			}})
		}
	}
	return events
}

// tell runs a history until all calls have ended, repairs all faults, and waits for the cluster.
func tell(history []event) (broken map[string]bool) {
	w, last := newWorld(), history[len(history)-1].second
	for ; w.now.Sub(origin) < longestTale; w.now = w.now.Add(time.Second) {
		second := int(w.now.Sub(origin) / time.Second)
		for _, e := range history {
			if e.second == second {
				e.happen(w)
			}
		}
		w.wasHindered = w.wasHindered || slices.ContainsFunc(w.faults, func(f fault) bool {
			return !f.isHarmless && (w.hosts["b"].call != nil || w.hosts["c"].call != nil)
		})
		w.tick()
		if second < last {
			continue
		}
		hosts := slices.Collect(maps.Values(w.hosts))
		if !slices.ContainsFunc(hosts, func(h *host) bool { return h.call != nil && w.now.Before(h.call.Deadline) }) {
			w.faults = nil
			isBack := !slices.ContainsFunc(hosts, func(h *host) bool { return !h.stops.IsZero() })
			if isBack && w.step == nil && w.last.Marked == nil && slices.EqualFunc(w.chains, wholeMap, slices.Equal) {
				return w.broken
			}
		}
		if w.isQuiet() {
			w.now = w.now.Add(suspendGap - time.Second)
		}
	}
	w.require(ruleReturn, false)
	return w.broken
}

// checkHistories tells each history that begins with first, and has up to depth more events, in the
// given seconds.
func checkHistories(t *testing.T, first event, depth int, seconds ...int) {
	t.Helper()
	events, told := laterEvents(), 0
	failures, shortest := map[string]int{}, map[string][]event{}
	var extend func(history []event)
	extend = func(history []event) {
		told++
		for rule := range tell(history) {
			if failures[rule]++; shortest[rule] == nil || len(history) < len(shortest[rule]) {
				shortest[rule] = history
			}
		}
		for _, second := range seconds {
			if len(history) > depth || second < history[len(history)-1].second {
				continue
			}
			for _, e := range events {
				e.second = second
				extend(append(slices.Clip(history), e))
			}
		}
	}
	extend([]event{first})
	t.Logf("%d histories", told)
	for _, rule := range slices.Sorted(maps.Keys(failures)) {
		var steps []string
		for _, e := range shortest[rule] {
			steps = append(steps, fmt.Sprintf("%ds: %s", e.second, e.name))
		}
		assert.Failf(t, rule, "%d of %d histories, such as %s", failures[rule], told, strings.Join(steps, "; "))
	}
}

// An undisturbed call gets its answer within these seconds.
var everySecond = []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13}

func TestStopsKeepTheRulesWithOneMoreEvent(t *testing.T) {
	for _, first := range firstCalls() {
		t.Run(first.name, func(t *testing.T) { checkHistories(t, first, 1, everySecond...) })
	}
}

func TestStopsKeepTheRulesWithTwoMoreEvents(t *testing.T) {
	long.Only(t)
	t.Parallel()
	for i, first := range firstCalls() {
		t.Run(first.name, func(t *testing.T) {
			t.Parallel()
			seconds := []int{0, 6}
			if i == 0 { // before, during and after the moves, and after the failover
				seconds = []int{0, 3, 6, 10}
			}
			checkHistories(t, first, 2, seconds...)
		})
	}
}
