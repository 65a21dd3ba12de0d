package fault

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
)

// maxStrikes is how many records a script keeps; older ones are forgotten.
const maxStrikes = 4096

// Script is a set of rules for any number of nodes; pass it to each node as
// [kvnode.Options.Faults]. Rules can be added and removed at any time. A Script is safe for
// concurrent use, but a [Match.Where] function must not call its methods.
type Script struct {
	seed uint64
	// rules holds the faults that may still fire, in the order in which they were added.
	rules atomic.Pointer[ruleset]

	mu      sync.Mutex
	lastID  uint64
	taps    map[*tap]struct{}
	strikes []Strike
	lastSeq uint64
}

// ruleset is immutable; it is replaced as a whole.
type ruleset struct{ faults []*Fault }

var (
	_ kvnode.Faults     = (*Script)(nil)
	_ kvnode.DiskErrors = (*Script)(nil)
)

// NewScript returns a script without rules. The seed determines which frames trigger the rules that
// have a Probability.
func NewScript(seed uint64) *Script {
	s := &Script{seed: seed, taps: map[*tap]struct{}{}}
	s.rules.Store(&ruleset{})
	return s
}

// Fault is a rule in a script.
type Fault struct {
	script *Script
	id     uint64
	rule   Rule
	// match is the rule's Match, narrowed to the frames that its action can handle. For example,
	// [Garbage] only handles outgoing frames.
	match Match
	// removed is closed by Remove.
	removed chan struct{}

	// script.mu guards the fields below.
	random *rand.Rand
	seen   int
	// struck counts how many times the fault has fired.
	struck int
	// passed counts the frames that have matched [Hold].Until, if the rule's action is a Hold.
	passed int
	gone   bool
	// changed is closed and replaced whenever one of those two counts grows.
	changed chan struct{}
	// undo holds the functions that [Fault.Remove] calls to resume the nodes that this rule has
	// paused. It is keyed by node name.
	undo map[string]func()
}

// Add adds a rule to the script. If the rule is invalid, the error is a *[RuleError].
//
// At most one rule fires for a frame. The rules that match the frame are tried in the order in
// which they were added, until one fires according to its After, Times and Probability fields. The
// remaining rules don't count the frame towards their After field.
func (s *Script) Add(r Rule) (*Fault, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	r = r.clone()
	s.mu.Lock()
	s.lastID++
	f := &Fault{
		script: s, id: s.lastID, rule: r, removed: make(chan struct{}), changed: make(chan struct{}),
		undo:   map[string]func(){},
		random: rand.New(rand.NewPCG(s.seed, s.lastID)),
	}
	f.match = effectiveMatch(r)
	s.rules.Store(&ruleset{append(slices.Clone(s.rules.Load().faults), f)})
	var present []*tap
	if _, cuts := r.Do.(Cut); cuts {
		for t := range s.taps {
			present = append(present, t)
		}
	}
	s.mu.Unlock()
	for _, t := range present {
		f.cut(t)
	}
	return f, nil
}

// effectiveMatch is the rule's match, restricted to the frames that the action applies to.
func effectiveMatch(r Rule) Match {
	m := r.Match
	if d, ok := r.Do.(interface{ adapt(m *Match) }); ok {
		d.adapt(&m)
	}
	return m
}

// Remove removes the rule, so that it no longer fires. Everything that the rule was blocking
// continues, and nodes that it paused resume, unless they were resumed already. The rule's other
// effects are not undone. A second Remove does nothing.
func (f *Fault) Remove() {
	s := f.script
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.gone {
		return
	}
	f.gone = true
	close(f.removed)
	s.retire(f)
	for _, undo := range f.undo {
		undo()
	}
}

// Count returns how many times the fault has fired.
func (f *Fault) Count() int {
	f.script.mu.Lock()
	defer f.script.mu.Unlock()
	return f.struck
}

// Wait waits until the fault has fired the given number of times. It fails if the rule is removed
// first, or with an error that wraps the context's error if ctx ends.
func (f *Fault) Wait(ctx context.Context, times int) error {
	for {
		f.script.mu.Lock()
		struck := f.struck
		gone := f.gone
		changed := f.changed
		f.script.mu.Unlock()
		switch {
		case struck >= times:
			return nil
		case gone:
			return fmt.Errorf("fault: %s was removed; it struck %d times, not %d", f, struck, times)
		}
		select {
		case <-changed:
		case <-f.removed:
		case <-ctx.Done():
			return fmt.Errorf("fault: %s struck %d times, not %d: %w", f, struck, times, context.Cause(ctx))
		}
	}
}

// String is the rule's name or number, and its action.
func (f *Fault) String() string {
	name := f.rule.Name
	if name == "" {
		name = fmt.Sprintf("rule %d", f.id)
	}
	return fmt.Sprintf("%s (%v)", name, f.rule.Do)
}

// ID is the rule's number, from 1, in the order of Add.
func (f *Fault) ID() uint64 { return f.id }

// Rule returns the rule as it was added.
func (f *Fault) Rule() Rule { return f.rule.clone() }

func (r Rule) clone() Rule {
	r.Match = r.Match.clone()
	switch do := r.Do.(type) {
	case Hold:
		do.Until = do.Until.clone()
		r.Do = do
	case SlowDisk:
		do.Kinds = slices.Clone(do.Kinds)
		r.Do = do
	}
	return r
}

func (m Match) clone() Match {
	m.Opcodes = slices.Clone(m.Opcodes)
	m.VBuckets = slices.Clone(m.VBuckets)
	m.Statuses = slices.Clone(m.Statuses)
	return m
}

// retire removes a fault from all tables. The caller holds mu.
func (s *Script) retire(f *Fault) {
	kept := slices.DeleteFunc(slices.Clone(s.rules.Load().faults), func(other *Fault) bool { return other == f })
	s.rules.Store(&ruleset{kept})
}

// retireIfExhausted removes f from the script's active rules once it has fired as often as its
// Times field allows, so that it no longer adds overhead. A [Hold] must keep watching for the
// frames that release it, so it stays active until it has seen one for each time that it fired. The
// caller holds mu.
func (s *Script) retireIfExhausted(f *Fault) {
	_, watches := f.rule.Do.(Hold)
	if f.rule.Times > 0 && f.struck >= f.rule.Times && (!watches || f.passed >= f.struck) {
		s.retire(f)
	}
}

// recordStrike adds a record. The caller holds mu.
func (s *Script) recordStrike(r Strike) {
	s.lastSeq++
	r.Seq, r.At = s.lastSeq, time.Now()
	if len(s.strikes) == 2*maxStrikes {
		s.strikes = append(s.strikes[:0], s.strikes[maxStrikes:]...)
	}
	s.strikes = append(s.strikes, r)
}

// Strikes lists the injected faults, in order. If there were too many, the oldest are dropped, and
// the first Seq is greater than 1.
func (s *Script) Strikes() []Strike {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.strikes[max(0, len(s.strikes)-maxStrikes):])
}

// Accepted implements [kvnode.Faults].
func (s *Script) Accepted(session *kvnode.Session) kvnode.Tap {
	t := newTap(s, session)
	s.mu.Lock()
	s.taps[t] = struct{}{}
	rules := s.rules.Load() // excludes later rules, for which Add cuts this connection itself
	s.mu.Unlock()
	for _, f := range rules.faults {
		if _, cuts := f.rule.Do.(Cut); cuts && f.cut(t) {
			break
		}
	}
	return t
}

// strike is called when a frame, a connection or a disk access matches the rule. It decides whether
// the fault fires, according to the rule's After, Times and Probability fields. If so, it adds r to
// the script's list of injected faults, and returns how many times the fault has now fired.
// Otherwise it returns 0.
func (f *Fault) strike(r Strike) int {
	s := f.script
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.gone || (f.rule.Times > 0 && f.struck >= f.rule.Times) {
		return 0
	}
	f.seen++
	if f.seen <= f.rule.After || (f.rule.Probability > 0 && f.random.Float64() >= f.rule.Probability) {
		return 0
	}
	r.Rule = f.id
	r.Name = f.rule.Name
	r.Action = f.rule.Do
	s.recordStrike(r)
	f.struck++
	s.retireIfExhausted(f)
	f.notify()
	return f.struck
}

func (f *Fault) notify() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// wait waits for d, or indefinitely if d is 0. It returns early if the rule is removed
// or done is closed.
func (f *Fault) wait(d time.Duration, done <-chan struct{}) {
	var over <-chan time.Time
	if d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		over = timer.C
	}
	select {
	case <-over:
	case <-f.removed:
	case <-done:
	}
}

// Rule says what to do, to which frames, and how often. Only Do is required. Do not modify its
// slices after adding it.
type Rule struct {
	// Name identifies the rule in records.
	Name string
	// Match selects frames. The zero value matches every frame of every connection.
	Match Match
	// After is how many matching frames to let through before the rule starts firing.
	After int
	// Times is the maximum number of times that the rule fires; 0 means no limit.
	Times int
	// Probability is the chance that a matching frame triggers the rule; 0 means always. The
	// choices depend on the script's seed: the n-th matching frame of the n-th rule is treated the
	// same in every run.
	Probability float64
	Do          Action
}

// Match selects frames and connections. An unset field matches everything; an empty slice that is
// not nil matches nothing.
//
// Strings must match the whole name; * stands for any characters.
type Match struct {
	// Node is the name of the node at this end of the connection.
	Node string
	// Bucket is the bucket that the connection has selected.
	Bucket string
	// Connection is the connection's name. For a DCP connection, that is the name in its OPEN,
	// which both ends of a replication share. For other connections, it is the client's name from
	// HELLO.
	Connection string
	// Peer is the address of the other end, such as "127.0.0.1:40123".
	Peer string
	Role Role

	Direction Direction
	Frames    Frames
	Opcodes   []mcbp.Opcode
	// VBuckets matches frames that refer to one of these vbuckets. An answer refers to the vbucket
	// of its request. Frames without a vbucket, such as HELLO, do not match, and neither do answers
	// to requests sent before the rule was added.
	VBuckets []uint16
	// Statuses matches answers with one of these statuses; requests do not match.
	Statuses []mcbp.Status
	// Where, if set, is an additional condition, which is checked last. It must not block or keep
	// the frame, and must be safe for concurrent use.
	Where func(f mcbp.Frame) bool
}

// Role is the role of a connection.
type Role uint8

// The roles. A connection is a client until its OPEN.
const (
	AnyRole Role = iota
	Client
	Consumer
	Producer
)

var roleNames = [...]string{AnyRole: "any", Client: "client", Consumer: "consumer", Producer: "producer"}

// String is the role's name in rules and records.
func (r Role) String() string { return nameOf(roleNames[:], r) }

// Direction is the direction of a frame, as seen by the node.
type Direction uint8

const (
	Either Direction = iota
	Received
	Sent
)

var directionNames = [...]string{Either: "either", Received: "received", Sent: "sent"}

// String is the direction's name in rules and records.
func (d Direction) String() string { return nameOf(directionNames[:], d) }

// Frames is a kind of frame.
type Frames uint8

const (
	Any Frames = iota
	Requests
	Answers
)

var framesNames = [...]string{Any: "any", Requests: "requests", Answers: "answers"}

// String is the kind's name in rules.
func (f Frames) String() string { return nameOf(framesNames[:], f) }

func nameOf[T ~uint8](names []string, v T) string {
	if int(v) < len(names) {
		return names[v]
	}
	return fmt.Sprintf("unknown (%d)", uint8(v))
}

// RuleError reports an invalid rule.
type RuleError struct {
	// Field is the path of the field in [Rule], such as "Match.Direction".
	Field string
	Value any
	Why   string
}

func (e *RuleError) Error() string {
	return fmt.Sprintf("fault: rule: %s is %v: %s", e.Field, e.Value, e.Why)
}

// check returns the first validation error of a rule.
func (r *Rule) check() error {
	switch {
	case r.Do == nil:
		return &RuleError{"Do", "nil", "a rule needs an action"}
	case !(r.Probability >= 0 && r.Probability <= 1):
		return &RuleError{"Probability", r.Probability, "must be 0 to 1"}
	}
	return cmp.Or(notNegative("After", r.After), notNegative("Times", r.Times), r.Match.check("Match"), r.Do.check(r.Match))
}

func (m *Match) check(field string) error {
	switch {
	case int(m.Role) >= len(roleNames):
		return &RuleError{field + ".Role", m.Role, "unknown role"}
	case int(m.Direction) >= len(directionNames):
		return &RuleError{field + ".Direction", m.Direction, "unknown direction"}
	case int(m.Frames) >= len(framesNames):
		return &RuleError{field + ".Frames", m.Frames, "unknown kind"}
	case m.Statuses != nil && m.Frames == Requests:
		return &RuleError{field + ".Statuses", m.Statuses, "requests have no status"}
	}
	return nil
}

// checkNoFrames returns an error if m has any conditions on frames. It is for actions that do not
// apply to frames.
func (m *Match) checkNoFrames(why string) error {
	switch {
	case m.Direction != Either:
		return &RuleError{"Match.Direction", m.Direction, why}
	case m.Frames != Any:
		return &RuleError{"Match.Frames", m.Frames, why}
	case m.Opcodes != nil:
		return &RuleError{"Match.Opcodes", m.Opcodes, why}
	case m.VBuckets != nil:
		return &RuleError{"Match.VBuckets", m.VBuckets, why}
	case m.Statuses != nil:
		return &RuleError{"Match.Statuses", m.Statuses, why}
	case m.Where != nil:
		return &RuleError{"Match.Where", "set", why}
	}
	return nil
}

// fitsConnection reports whether c meets m's conditions on connections.
func (m *Match) fitsConnection(c *identity) bool {
	return (m.Role == AnyRole || m.Role == c.role) && matchesPattern(m.Node, c.node) && matchesPattern(m.Bucket, c.bucket) &&
		matchesPattern(m.Connection, c.name) && matchesPattern(m.Peer, c.peer)
}

// fitsKind reports whether m can match a frame with the given direction and opcode. The last
// argument says whether the frame is an answer or a request. The other conditions of m are not
// checked.
func (m *Match) fitsKind(way Direction, op mcbp.Opcode, answer bool) bool {
	switch {
	case m.Direction != Either && m.Direction != way,
		m.Frames == Requests && answer,
		(m.Frames == Answers || m.Statuses != nil) && !answer:
		return false
	}
	return m.Opcodes == nil || slices.Contains(m.Opcodes, op)
}

// fitsFrame reports whether a frame meets m's conditions on frames. It doesn't check the conditions
// on connections. If anyVB is set, it doesn't check the vbucket either; that is for answers that
// cover many vbuckets at once.
func (m *Match) fitsFrame(of *observedFrame, anyVB bool) bool {
	f := of.frame
	if !m.fitsKind(of.way, f.Opcode(), f.IsResponse()) {
		return false
	}
	if m.VBuckets != nil && !anyVB && (of.vb < 0 || !slices.Contains(m.VBuckets, uint16(of.vb))) {
		return false
	}
	if m.Statuses != nil && !slices.Contains(m.Statuses, f.Status()) {
		return false
	}
	return m.Where == nil || m.Where(f)
}

// matchesPattern reports whether a name matches a pattern. An empty pattern matches everything.
func matchesPattern(pattern, name string) bool {
	if pattern == "" || pattern == name {
		return true
	}
	parts := strings.Split(pattern, "*")
	if len(parts) == 1 || !strings.HasPrefix(name, parts[0]) {
		return false
	}
	name = name[len(parts[0]):]
	last := len(parts) - 1
	for _, part := range parts[1:last] {
		at := strings.Index(name, part)
		if at < 0 {
			return false
		}
		name = name[at+len(part):]
	}
	return strings.HasSuffix(name, parts[last])
}

// Strike is the record of one injected fault.
type Strike struct {
	// Seq numbers the faults of a script from 1.
	Seq uint64
	// At is the time just before the fault took effect. It includes a monotonic clock reading.
	At time.Time
	// Rule and Name are the rule's number and name.
	Rule   uint64
	Name   string
	Action Action

	// Node, Bucket, Connection and Peer identify the node and the connection on which the fault was
	// injected.
	Node, Bucket, Connection, Peer string
	Role                           Role

	// Direction, Opcode, Answer, VBucket and Opaque describe the affected frame. If the fault
	// affected a whole connection instead, Direction is [Either]. If it affected the disk, the Disk
	// field names the kind of access.
	Direction Direction
	Opcode    mcbp.Opcode
	Answer    bool
	// VBucket is -1 if the frame does not refer to a vbucket.
	VBucket int
	Opaque  mcbp.Opaque
	Disk    string
}

// String formats the record on one line.
func (r Strike) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d %v: node %s", r.Seq, r.Action, r.Node)
	if r.Disk != "" {
		fmt.Fprintf(&b, " disk %s", r.Disk)
		return b.String()
	}
	fmt.Fprintf(&b, " %v %s", r.Role, r.Peer)
	if r.Connection != "" {
		fmt.Fprintf(&b, " %q", r.Connection)
	}
	if r.Direction != Either {
		kind := "request"
		if r.Answer {
			kind = "answer"
		}
		fmt.Fprintf(&b, " %v %v %s opaque %v", r.Direction, r.Opcode, kind, r.Opaque)
	}
	if r.VBucket >= 0 {
		fmt.Fprintf(&b, " vb %d", r.VBucket)
	}
	return b.String()
}
