package repair

import (
	"context"
	"flag"
	"fmt"
	"hash/maphash"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/seeds"
)

// The exploration runs the real janitor and failover against a model of engines, in every order of writes, faults and commands. It knows all
// acknowledged writes, and so whether the in-sync rules have told the truth.

var (
	depth = flag.Int("sync.depth", 4, "explore all sequences of this many steps")
	walks = flag.Int("sync.walks", 200, "also try this many random sequences of 20 steps")
)

// The promises.
const (
	lostInSilence = "an acknowledged write is lost in silence"
	overcautious  = "a failover is refused after a single fault"
)

const (
	// modelWait is more than maxLag and than graceTime, for which plain writes may be lost without a warning.
	modelWait, graceTime = 6 * time.Second, 5 * time.Second
	mostFaults           = 4
)

// model is one state. Assigning it makes an independent copy, except for gaps.
type model struct {
	now      time.Time
	nodes    [3]engineNode
	branches uint64

	chain   vbmap.Chain
	servers []string
	stored  string
	// managed means that a manager runs. gaps are in its memory, nil until it has read them.
	managed      bool
	managerSince time.Time
	gaps         *Gaps
	// looked is when a janitor last saw the active serve clients.
	looked time.Time

	// promised are the acknowledged writes whose loss would need a warning.
	promised []modelChange
	faults   int
	// failures are the times at which engines went down.
	failures []time.Time
	// restored means that a node was given older files. With older files on all nodes, a loss can't be noticed.
	restored bool
	broken   string
}

type locked struct {
	sync.Mutex
	*model
}

func (m *model) doc() store.BucketDoc {
	return store.BucketDoc{Name: "b", UUID: "u", Servers: slices.Clone(m.servers), Map: vbmap.Map{m.chain.Clone()}}
}

// newModel returns a healthy cluster with some history. The backups are older than that.
func newModel(replicas int) model {
	m := model{now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC), chain: engineNames[:replicas+1], servers: engineNames[:replicas+1], managed: true}
	for i := range m.servers {
		m.nodes[i].up = true
	}
	m.janitor()
	for i := range 3 {
		m.write(true, m.chain.Replicas())
		m.wait()
		for j := range m.nodes {
			if i == 0 {
				m.nodes[j].backup = m.nodes[j].disk
			}
		}
	}
	return m
}

// manage calls f with the manager's repairer.
func (m *model) manage(f func(ctx context.Context, r *Repairer)) {
	shared := &locked{model: m}
	r := New(Env{Workers: modelWorkers{shared}, Maps: modelMaps{shared}, Log: slog.New(slog.DiscardHandler)})
	r.now = func() time.Time { return m.now }
	record := r.gaps.record("b")
	if m.gaps != nil {
		record.uuid, record.gaps = "u", m.gaps.clone()
	}
	f(context.Background(), r)
	m.gaps = record.gaps
}

func (m *model) janitor() {
	if m.serving() != nil {
		m.looked = m.now
	}
	m.manage(func(ctx context.Context, r *Repairer) {
		m.warned(r.Bucket(ctx, "b", Options{OnlyIfNeeded: true}).Losses)
	})
}

// warned releases the manager from the writes that warnings name.
func (m *model) warned(losses []cluster.PossibleLoss) {
	for _, loss := range losses {
		m.release(func(c modelChange) bool {
			if !loss.Since.IsZero() {
				return !c.at.Before(loss.Since)
			}
			return slices.ContainsFunc(m.failures, func(at time.Time) bool { return at.Sub(c.at).Abs() <= graceTime })
		})
	}
}

func (m *model) release(writes func(modelChange) bool) {
	m.promised = slices.DeleteFunc(slices.Clone(m.promised), writes)
}

// failOver does what the command does: it checks first, and tells what an unsafe failover would lose.
func (m *model) failOver(node string, unsafe bool) {
	up := func(node string) bool { return m.node(node).up }
	single := m.faults == 1
	m.manage(func(ctx context.Context, r *Repairer) {
		if unsafe {
			forecast := r.DryRun(ctx, m.doc(), []string{node}, RiskAll, up, true)
			if len(forecast.Held) > 0 {
				return
			}
			m.warned(forecast.Losses)
			if len(forecast.Lost)+len(forecast.Overruled)+len(forecast.HalfBuilt) > 0 {
				m.promised = nil
			}
		} else if check := r.DryRun(ctx, m.doc(), []string{node}, RiskNothing, up, false); len(check.Problems)+len(check.Losses) > 0 {
			return
		}
		r.Failover(ctx, "b", []string{node}, RiskOf(cluster.FailoverRequest{AllowUnsafe: unsafe}))
	})
	if single && m.chain.Contains(node) {
		m.broken = overcautious
	}
}

// serving returns the active if clients can use it.
func (m *model) serving() *engineNode {
	if name := m.chain.Active(); name != vbmap.Undefined {
		if n := m.node(name); n.up && n.admits && n.state == mcbp.VBucketActive {
			return n
		}
	}
	return nil
}

// write is acknowledged when only the active and the nodes in confirming have it, all in memory.
func (m *model) write(durable bool, confirming []string) {
	active, change := m.serving(), modelChange{m.now, durable}
	active.changes = append(slices.Clip(active.changes), change)
	for _, name := range confirming {
		m.node(name).receive(active.changes)
	}
	m.promised, m.now = append(slices.Clip(m.promised), change), m.now.Add(time.Millisecond)
}

// wait lets replications, disks and the janitor do their work.
func (m *model) wait() {
	m.now = m.now.Add(modelWait)
	for i := range m.nodes {
		n := &m.nodes[i]
		if m.connect(n, false) == nil {
			m.deliver(n)
		}
		if n.up {
			n.disk = n.engineCopy
		}
	}
	if m.managed {
		m.janitor()
	}
}

// deliver passes on everything that waits in a node's link, if that works.
func (m *model) deliver(n *engineNode) {
	if n.receives(n.wanted) {
		n.receive(m.node(n.wanted).changes)
		n.heard[slices.Index(engineNames, n.wanted)] = m.now
		if m.node(n.wanted).admits {
			n.polled, n.polledSeqno = m.now, n.high()
		}
	}
}

// mend ends the hang of a node's links. A link that has carried nothing yet can't be told from one that still hangs.
func (m *model) mend(n *engineNode) {
	n.hangs = false
	m.deliver(n)
}

func (m *model) stop(name string, cleanly bool) {
	n := m.node(name)
	if n == m.serving() {
		// If several links fall silent while no manager runs, and none is left, that is taken for the end of the active.
		isolated := !m.managed && len(m.chain.Replicas()) > 1 && all(m.chain.Replicas(), func(replica string) bool { return !m.node(replica).receives(name) })
		m.release(func(c modelChange) bool { return !c.durable && (isolated || m.now.Sub(c.at) <= graceTime) })
	}
	if cleanly {
		n.disk, n.disk.clean = n.engineCopy, true
	}
	n.up, n.admits, n.stopped = false, false, m.now
	m.cut(name)
	m.faults, m.failures = m.faults+1, append(slices.Clip(m.failures), m.now)
}

func (m *model) start(name string, files engineCopy) {
	n := m.node(name)
	n.engineCopy, n.clean, n.up = files, false, true
	if files.state == mcbp.VBucketActive && !files.clean {
		m.branch(n)
	}
	n.disk = n.engineCopy
	if files.clean {
		n.backup = files
	}
}

// restore starts a node with its backup. If that is from a clean stop, only a manager or another copy can show that there were later writes.
func (m *model) restore(name string) {
	backup := m.node(name).backup
	if later := m.node(name).changes[min(backup.high(), m.node(name).high()):]; backup.clean && len(later) > 0 && !m.looked.After(later[0].at) {
		m.release(func(c modelChange) bool {
			return !slices.ContainsFunc(lists.Exclude(m.servers, name), func(other string) bool { return slices.Contains(m.node(other).changes, c) })
		})
	}
	m.restored = true
	m.start(name, backup)
}

// step is something that can happen next.
type step struct {
	name string
	do   func(m *model)
}

func (m *model) steps() (all []step) {
	add := func(possible bool, name string, do func(m *model)) {
		if possible {
			all = append(all, step{name, do})
		}
	}
	fault, active := m.faults < mostFaults, m.serving()
	add(true, "wait", (*model).wait)
	add(m.managed, "janitor", (*model).janitor)
	add(m.managed && fault, "stop the manager", func(m *model) { m.managed, m.gaps, m.faults = false, nil, m.faults+1 })
	add(!m.managed, "start a manager", func(m *model) { m.managed, m.managerSince = true, m.now.Add(1) })
	add(active != nil, "plain write", func(m *model) { m.write(false, nil) })
	for _, name := range m.servers {
		n := m.node(name)
		add(active != nil && n.receives(m.chain.Active()) && slices.Contains(active.topology[0], name), "durable write, confirmed by "+name,
			func(m *model) { m.write(true, []string{name}) })
		add(n.up && fault, "kill "+name, func(m *model) { m.stop(name, false) })
		add(n == active && fault, "stop "+name, func(m *model) { m.stop(name, true) })
		add(n.live && !n.hangs && fault, "hang the links into "+name, func(m *model) { m.node(name).hangs, m.faults = true, m.faults+1 })
		add(n.hangs, "mend the links into "+name, func(m *model) { m.mend(m.node(name)) })
		if n.up || !m.managed { // an engine only gets its bucket from a manager
			continue
		}
		add(true, "start "+name, func(m *model) { m.start(name, n.disk) })
		add(true, "start "+name+" without files", func(m *model) { m.start(name, engineCopy{}) })
		add(!m.restored, "start "+name+" with older files", func(m *model) { m.restore(name) })
		if m.chain.Contains(name) && len(lists.Exclude(m.chain, name)) > 0 {
			add(true, "fail over "+name, func(m *model) { m.failOver(name, false) })
			add(m.faults > 1, "fail over "+name+" unsafely", func(m *model) { m.failOver(name, true) })
		}
	}
	return all
}

// after returns the next state. It has the promise that is broken, if any.
func (m model) after(s step) model { //nolint:gocritic // the copy is the point
	s.do(&m)
	if n := m.serving(); n != nil && slices.ContainsFunc(m.promised, func(c modelChange) bool { return !slices.Contains(n.changes, c) }) {
		m.broken = lostInSilence
	}
	return m
}

func (m model) key(seed maphash.Seed) uint64 { //nolint:gocritic // it changes its copy
	gaps := m.gaps
	m.gaps = nil
	return maphash.String(seed, fmt.Sprint(m, gaps))
}

// story is the steps that have led to a state.
type story struct {
	before *story
	step   string
	model
}

func (s *story) then(next step) *story { return &story{s, next.name, s.after(next)} }

// String has a line for each step, with the state after it.
func (s *story) String() string {
	if s.before == nil {
		return ""
	}
	line := fmt.Sprintf("%s\n%s %-32s %v", s.before, s.now.Format("04:05"), s.step, s.chain)
	for _, name := range s.servers {
		line += fmt.Sprintf(" %s: %v %d", name, s.node(name).state, s.node(name).high())
		if s.gaps != nil && s.gaps.of.state(copyKey{0, name}) != inSync {
			gap := s.gaps.of[copyKey{0, name}]
			line += fmt.Sprintf(" (since %s, forgot %v, fenced %v)", gap.Since.Format("04:05.000"), gap.Forgot, gap.Fenced)
		}
	}
	if s.gaps != nil && len(s.gaps.Losses) > 0 {
		line += fmt.Sprint(" ", s.gaps.Losses)
	}
	return line
}

func (s *story) check(t *testing.T) *story {
	t.Helper()
	if s.broken != "" {
		t.Fatalf("%s: %s", s.broken, s.shortened())
	}
	return s
}

// shortened leaves out the steps without which the promise is broken too.
func (s *story) shortened() *story {
	var names []string
	first := s
	for ; first.before != nil; first = first.before {
		names = append([]string{first.step}, names...)
	}
	for i := range names {
		at := first
		for _, name := range slices.Delete(slices.Clone(names), i, i+1) {
			steps := at.steps()
			if j := slices.IndexFunc(steps, func(s step) bool { return s.name == name }); j >= 0 && at.broken == "" {
				at = at.then(steps[j])
			}
		}
		if at.broken == s.broken {
			return at.shortened()
		}
	}
	return s
}

func TestInSyncRules(t *testing.T) {
	t.Parallel()
	for _, replicas := range []int{1, 2} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			t.Parallel()
			first := &story{model: newModel(replicas)}
			require.Empty(t, first.gaps.of)
			exploreAll(t, first)
			dice := seeds.Rand()
			for range *walks {
				for at, left := first, 20; left > 0; left-- {
					steps := at.steps()
					at = at.then(steps[dice.IntN(len(steps))]).check(t)
				}
			}
		})
	}
}

// exploreAll searches breadth first, so that the first story is a shortest one.
func exploreAll(t *testing.T, first *story) {
	seed, seen, level := maphash.MakeSeed(), map[uint64]bool{}, []*story{first}
	for left := *depth; left > 0; left-- {
		var next []*story
		for _, at := range level {
			for _, s := range at.steps() {
				if reached := at.then(s).check(t); left > 1 {
					if key := reached.key(seed); !seen[key] {
						seen[key], next = true, append(next, reached)
					}
				}
			}
		}
		level = next
	}
	t.Logf("all steps from %d states", len(seen)+1)
}
