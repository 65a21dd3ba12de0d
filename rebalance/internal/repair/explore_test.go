package repair

import (
	"context"
	"flag"
	"fmt"
	"hash/maphash"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// The exploration runs the real janitor and failover against a model of engines, in every order of
// writes, faults and commands. It knows all acknowledged writes, and so whether the in-sync rules
// are right.

var (
	depth = flag.Int("sync.depth", long.Choose(3, 4), "explore all sequences of this many steps, or one fewer with faults of the network")
	walks = flag.Int("sync.walks", long.Choose(20, 200), "also try this many random sequences of 20 steps")
)

// The promises.
const (
	lostInSilence = "an acknowledged write is lost in silence"
	overcautious  = "a failover is refused after a single fault"
	twoActives    = "a node that was failed over can acknowledge durable writes"
	falselyWell   = "no problem is reported, but durable writes are impossible"
)

const (
	// modelWait is more than maxLag and than graceTime, for which plain writes may be lost without
	// a warning.
	modelWait, graceTime = 6 * time.Second, 5 * time.Second
	mostFaults           = 4
)

// model is one state. Assigning it makes an independent copy, except for gaps.
type model struct {
	now      time.Time
	nodes    [4]engineNode
	branches uint64
	// oldAgents are those of release 0.6: they report no incarnation IDs, and restore streams
	// before their nodes admit clients.
	oldAgents bool

	chain   vbmap.Chain
	servers []string
	stored  string
	// epoch only changes when something other than this package claims the bucket.
	epoch uint64
	// busy means that the manager only polls the copies, as during a rebalance or a
	// maintenance window.
	busy bool
	// managed means that a manager runs. gaps are in its memory, nil until it has read them.
	managed      bool
	managerSince time.Time
	gaps         *insync.Tracker
	// polledAt is when a janitor last saw the active serve clients.
	polledAt time.Time

	// promised are the acknowledged writes whose loss would need a warning.
	promised []modelChange
	faults   int
	// restored means that a node was given older files. With older files on all nodes, a loss can't
	// be noticed.
	restored bool
	// unsafe means that an operator has allowed a loss, and with it two actives.
	unsafe bool
	broken string
}

type locked struct {
	sync.Mutex
	*model
}

func (m *model) doc() store.BucketDoc {
	return store.BucketDoc{Name: "b", UUID: "u", Epoch: m.epoch, Servers: slices.Clone(m.servers), Map: vbmap.Map{m.chain.Clone()}}
}

// emptyModel returns a cluster whose bucket has just been created.
func emptyModel(replicas int) model {
	m := model{
		now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC), chain: engineNames[:replicas+1], servers: engineNames[:replicas+1], managed: true,
	}
	for i := range m.servers {
		m.nodes[i].up = true
	}
	m.janitor()
	m.wait()
	return m
}

// newModel returns a healthy cluster with some history. The backups are older than that.
func newModel(replicas int) model {
	m := emptyModel(replicas)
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

func withOldAgents(m model) model {
	m.oldAgents = true
	m.janitor()
	return m
}

// manage calls f with the manager's repairer.
func (m *model) manage(f func(ctx context.Context, r *Repairer)) {
	shared := &locked{model: m}
	r := Remembering(Env{Workers: modelWorkers{shared}, Maps: modelMaps{shared}, Saver: noMarks{}, Log: slog.New(slog.DiscardHandler)},
		m.gaps, m.now)
	f(context.Background(), r)
	m.gaps = MemoryOf(r)
}

func (m *model) janitor() {
	if m.isServing() != nil {
		m.polledAt = m.now
	}
	m.manage(func(ctx context.Context, r *Repairer) {
		m.recordWarnings(r.Bucket(ctx, "b", Options{OnlyIfNeeded: true}).Losses)
	})
}

// recordWarnings releases the manager from the writes that warnings name.
func (m *model) recordWarnings(losses []cluster.PossibleLoss) {
	for _, loss := range losses {
		m.release(func(c modelChange) bool { return !loss.Since.IsZero() && !c.at.Before(loss.Since) })
	}
}

func (m *model) release(writes func(modelChange) bool) {
	m.promised = slices.DeleteFunc(slices.Clone(m.promised), writes)
}

// failOver simulates the command: it checks first, and reports what an unsafe failover would lose.
func (m *model) failOver(nodes []string, unsafe bool) {
	single := m.faults == 1
	m.manage(func(ctx context.Context, r *Repairer) {
		if unsafe {
			forecast := r.DryRun(ctx, m.doc(), nodes, RiskAll, m.audible, true)
			if len(forecast.Held) > 0 {
				return
			}
			m.unsafe = true
			m.recordWarnings(forecast.Losses)
			if len(forecast.Lost)+len(forecast.Overruled)+len(forecast.HalfBuilt) > 0 {
				m.promised = nil
			}
		} else if check := r.DryRun(ctx, m.doc(), nodes, RiskNothing, m.audible, false); len(check.Problems)+len(check.Losses) > 0 {
			return
		}
		r.Failover(ctx, "b", nodes, RiskOf(cluster.FailoverRequest{AllowUnsafe: unsafe}))
	})
	if single && m.chain.Contains(nodes[0]) {
		m.broken = overcautious
	}
}

// audible reports whether a manager can hear from an engine, directly or through the
// agent of a replica.
func (m *model) audible(name string) bool {
	n := m.node(name)
	return n.up && (!n.unreachable ||
		slices.ContainsFunc(m.nodes[:], func(other engineNode) bool { return !other.unreachable && other.receives(name) }))
}

// listen records which engines are heard now. An active that isn't counts as gone, so its last
// plain writes may be lost without a warning.
func (m *model) listen() {
	for _, name := range m.servers {
		if n := m.node(name); m.managed && m.audible(name) {
			n.noticed = m.now
		} else if n == m.isServing() && !m.audible(name) {
			m.release(func(c modelChange) bool { return !c.durable && m.now.Sub(c.at) <= graceTime })
		}
	}
}

// majorities returns the smallest sets of replicas with which a node can acknowledge a durable
// write now.
func (m *model) majorities(name string) [][]string {
	n := m.node(name)
	if !n.up || !n.admits || n.state != mcbp.VBucketActive {
		return nil
	}
	topology := vbmap.Chain(n.topology[0])
	return subsets(lists.Keep(topology.Replicas(), func(replica string) bool { return m.node(replica).receives(name) }), len(topology)/2)
}

func allOf(nodes []string, has func(node string) bool) bool {
	return len(lists.Keep(nodes, has)) == len(nodes)
}

func subsets(names []string, size int) (all [][]string) {
	if size == 0 {
		return [][]string{nil}
	}
	for i, name := range names {
		for _, rest := range subsets(names[i+1:], size-1) {
			all = append(all, append([]string{name}, rest...))
		}
	}
	return all
}

// isServing returns the active if clients can use it.
func (m *model) isServing() *engineNode {
	if name := m.chain.Active(); name != vbmap.Undefined {
		if n := m.node(name); n.up && n.admits && n.state == mcbp.VBucketActive {
			return n
		}
	}
	return nil
}

// write is acknowledged when only the active and the nodes in confirming have it, all in memory.
func (m *model) write(durable bool, confirming []string) {
	active, change := m.isServing(), modelChange{m.now, durable}
	active.changes = append(slices.Clip(active.changes), change)
	for _, name := range confirming {
		m.node(name).receive(active.changes)
	}
	m.promised, m.now = append(slices.Clip(m.promised), change), m.now.Add(time.Millisecond)
}

// wait lets replications, disks, polls and the janitor do their work.
func (m *model) wait() {
	for range modelWait / insync.WatchInterval {
		m.now = m.now.Add(insync.WatchInterval)
		for i := range m.nodes {
			n := &m.nodes[i]
			if m.connect(n, false) == nil {
				m.deliver(n)
			}
			if n.up {
				n.disk = n.engineCopy
			}
		}
		m.listen()
		if m.managed {
			m.manage(func(ctx context.Context, r *Repairer) { _ = r.Watch(ctx, m.doc()) }) // the model's store doesn't fail
		}
	}
	if m.managed && !m.busy {
		m.janitor()
	}
	if m.managed && m.seemsWell() && len(m.majorities(m.chain.Active())) == 0 {
		m.broken = falselyWell
	}
}

// seemsWell reports whether the status would show no problem.
func (m *model) seemsWell() (well bool) {
	if !allOf(m.chain, func(name string) bool {
		return name != vbmap.Undefined && m.node(name).admits && !m.node(name).unreachable
	}) {
		return false
	}
	m.manage(func(ctx context.Context, r *Repairer) {
		safety, err := r.Safety(ctx, m.doc(), m.audible)
		well = err == nil && safety.OutOfSync+safety.Dead+safety.NotDurable == 0
	})
	return well
}

// deliver delivers the data that is queued in a node's link, unless the link is broken.
func (m *model) deliver(n *engineNode) {
	if !n.receives(n.wanted) {
		return
	}
	from := m.node(n.wanted)
	if !n.slow {
		n.receive(from.changes)
	}
	n.heard[slices.Index(engineNames, n.wanted)] = m.now
	if from.admits && n.high() == from.high() {
		n.polled, n.polledSeqno = m.now, n.high()
	}
}

// heal ends the faults of a node's links. A link that has carried nothing yet can't be
// distinguished from one that still hangs.
func (m *model) heal(n *engineNode) {
	n.hangs, n.slow = false, false
	m.deliver(n)
}

// intrude simulates the effect of a rebalance or an older manager on exclusions.
func (m *model) intrude() {
	m.epoch++
	m.isServing().topology = [][]string{m.chain.Clone()}
}

func (m *model) stop(name string, cleanly bool) {
	n := m.node(name)
	if n == m.isServing() {
		// If several links fall silent while no manager runs, and none is left, that is taken for
		// the end of the active.
		isolated := !m.managed && len(m.chain.Replicas()) > 1 &&
			allOf(m.chain.Replicas(), func(replica string) bool { return !m.node(replica).receives(name) })
		m.release(func(c modelChange) bool { return !c.durable && (isolated || m.now.Sub(c.at) <= graceTime) })
	}
	if cleanly {
		n.disk, n.disk.clean = n.engineCopy, true
	}
	n.up, n.admits, n.stopped = false, false, n.noticed
	m.cut(name)
	m.faults++
}

func (m *model) start(name string, files engineCopy) {
	n := m.node(name)
	n.engineCopy, n.clean, n.up, n.incarnation = files, false, true, n.incarnation+1
	if files.state == mcbp.VBucketActive && !files.clean {
		m.branch(n)
	}
	n.disk = n.engineCopy
	if files.clean {
		n.backup = files
	}
}

// restore starts a node with its backup. If that is from a clean stop, only a manager or another
// copy can show that there were later writes.
func (m *model) restore(name string) {
	backup := m.node(name).backup
	if later := m.node(name).changes[min(backup.high(), m.node(name).high()):]; backup.clean &&
		len(later) > 0 && !m.polledAt.After(later[0].at) {
		m.release(func(c modelChange) bool {
			return !slices.ContainsFunc(lists.Exclude(m.servers, name), func(other string) bool {
				return slices.Contains(m.node(other).changes, c)
			})
		})
	}
	m.restored = true
	m.start(name, backup)
}

// step is a possible next event.
type step struct {
	name string
	kind stepKind
	do   func(m *model)
}

// stepKind divides the steps, because there are too many for one exhaustive search.
type stepKind uint8

const (
	basic stepKind = iota
	ofRestarts
	ofNetwork
)

func (m *model) steps() (all []step) {
	add := func(kind stepKind, possible bool, name string, do func(m *model)) {
		if possible {
			all = append(all, step{name, kind, do})
		}
	}
	fault, active := m.faults < mostFaults, m.isServing()
	add(basic, true, "wait", (*model).wait)
	add(basic, m.managed, "janitor", (*model).janitor)
	add(basic, m.managed && fault, "stop the manager", func(m *model) { m.managed, m.gaps, m.faults = false, nil, m.faults+1 })
	add(basic, !m.managed, "start a manager", func(m *model) { m.managed, m.managerSince = true, m.now.Add(1) })
	add(ofNetwork, m.managed, "begin or end a maintenance window", func(m *model) { m.busy = !m.busy })
	add(basic, active != nil, "plain write", func(m *model) { m.write(false, nil) })
	if active != nil {
		add(ofNetwork, !active.unreachable && !slices.Equal(active.topology[0], m.chain), "restore the topology", (*model).intrude)
		for _, confirming := range m.majorities(m.chain.Active()) {
			add(basic, true, fmt.Sprint("durable write, confirmed by ", confirming), func(m *model) { m.write(true, confirming) })
		}
	}
	for _, name := range m.servers {
		n := m.node(name)
		add(basic, n.up && fault, "kill "+name, func(m *model) { m.stop(name, false) })
		add(ofRestarts, n == active && fault, "stop "+name, func(m *model) { m.stop(name, true) })
		add(basic, n.live && !n.hangs && fault, "hang the links into "+name, func(m *model) {
			m.node(name).hangs, m.faults = true, m.faults+1
		})
		add(ofNetwork, n.live && !n.slow && fault, "slow the links into "+name, func(m *model) {
			m.node(name).slow, m.faults = true, m.faults+1
		})
		add(basic, n.hangs || n.slow, "mend the links into "+name, func(m *model) { m.heal(m.node(name)) })
		add(ofNetwork, !n.unreachable && fault, "cut the manager off from "+name, func(m *model) {
			m.node(name).unreachable, m.faults = true, m.faults+1
		})
		add(ofNetwork, n.unreachable, "let the manager reach "+name, func(m *model) { m.node(name).unreachable = false })
		if n.up || n.unreachable || !m.managed { // an engine only gets its bucket from a manager
			continue
		}
		add(ofRestarts, true, "start "+name, func(m *model) { m.start(name, n.disk) })
		add(ofRestarts, true, "start "+name+" without files", func(m *model) { m.start(name, engineCopy{}) })
		add(ofRestarts, !m.restored, "start "+name+" with older files", func(m *model) { m.restore(name) })
	}
	down := lists.Keep(m.chain.Members(), func(name string) bool { return m.managed && !m.audible(name) })
	for size := 1; size < len(m.chain.Members()); size++ {
		for _, nodes := range subsets(down, size) {
			add(basic, true, fmt.Sprint("fail over ", nodes), func(m *model) { m.failOver(nodes, false) })
			add(basic, m.faults > 1, fmt.Sprint("fail over ", nodes, " unsafely"), func(m *model) { m.failOver(nodes, true) })
		}
	}
	return all
}

// after returns the next state. It includes the violated invariant, if any.
func (m model) after(s step) model {
	s.do(&m)
	m.listen()
	if n := m.isServing(); n != nil && slices.ContainsFunc(m.promised, func(c modelChange) bool { return !slices.Contains(n.changes, c) }) {
		m.broken = lostInSilence
	}
	if !m.unsafe &&
		slices.ContainsFunc(lists.Exclude(engineNames, m.chain...), func(name string) bool { return len(m.majorities(name)) > 0 }) {
		m.broken = twoActives
	}
	return m
}

func (m model) key(seed maphash.Seed) uint64 {
	gaps := m.gaps
	m.gaps = nil
	return maphash.String(seed, fmt.Sprint(m)) + Fingerprint(seed, gaps)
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
	line := fmt.Sprintf("%s\n%s %-36s %v", s.before, s.now.Format("04:05"), s.step, s.chain)
	for _, name := range s.servers {
		line += fmt.Sprintf(" %s: %v %d", name, s.node(name).state, s.node(name).high())
		if s.gaps == nil {
			continue
		}
		if gap, behind := s.gaps.Gaps(0, s.chain)[name]; behind {
			line += fmt.Sprintf(" (since %s, forgot %v, excluded %v)", gap.Since.Format("04:05.000"), gap.Forgot, gap.Excluded)
		}
	}
	return line
}

func (s *story) check(t *testing.T) *story {
	t.Helper()
	if s.broken != "" {
		t.Fatalf("%s: %s", s.broken, s.shrink())
	}
	return s
}

// follow takes the given steps, skipping impossible ones, until an invariant is violated.
func (s *story) follow(names ...string) *story {
	for _, name := range names {
		steps := s.steps()
		if i := slices.IndexFunc(steps, func(next step) bool { return next.name == name }); i >= 0 && s.broken == "" {
			s = s.then(steps[i])
		}
	}
	return s
}

// shrink leaves out the steps without which the promise is broken too.
func (s *story) shrink() *story {
	var names []string
	first := s
	for ; first.before != nil; first = first.before {
		names = append([]string{first.step}, names...)
	}
	for i := range names {
		if at := first.follow(slices.Delete(slices.Clone(names), i, i+1)...); at.broken == s.broken {
			return at.shrink()
		}
	}
	return s
}

// inVirtualTime runs a subtest in which the manager's pauses between polls take no time.
func inVirtualTime(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, test)
	})
}

func TestInSyncRules(t *testing.T) {
	race.Never(t)
	t.Parallel()
	for _, replicas := range []int{1, 2, 3} {
		inVirtualTime(t, fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			healthy := &story{model: newModel(replicas)}
			require.Empty(t, healthy.gaps.Gaps(0, healthy.chain))
			starts := []*story{healthy, {model: emptyModel(replicas)}}
			starts = append(starts, &story{model: withOldAgents(newModel(replicas))})
			if replicas > 1 { // an exclusion takes too many steps to be found in the search
				excluded := healthy.follow("cut the manager off from c", "wait", "wait", "wait", "wait")
				require.True(t, excluded.gaps.Gaps(0, excluded.chain)["c"].Excluded)
				starts = append(starts, excluded)
			}
			if replicas < 3 {
				exploreAll(t, healthy, *depth, ofRestarts)
			}
			rng := seeds.Rand()
			for _, first := range starts {
				exploreAll(t, first, *depth-1, ofNetwork)
				for range *walks {
					for at, left := first, 20; left > 0; left-- {
						steps := at.steps()
						at = at.then(steps[rng.IntN(len(steps))]).check(t)
					}
				}
			}
		})
	}
}

// These sequences are too long for the search, and too rare for a few random walks.
func TestInSyncRulesInLongSequences(t *testing.T) {
	race.Never(t)
	t.Parallel()
	for name, c := range map[string]struct {
		replicas int
		steps    []string
	}{
		"a chain is shortened while its active is only demoted": {3, []string{
			"durable write, confirmed by [b d]", "kill d", "kill a", "start a with older files",
			"fail over [d] unsafely", "kill b", "start b", "janitor",
		}},
		"a majority that is cut off goes on acknowledging": {2, []string{
			"cut the manager off from a", "cut the manager off from b",
			"hang the links into c", "durable write, confirmed by [b]", "wait", "wait",
			"durable write, confirmed by [b]", "fail over [a b] unsafely",
		}},
		"a replica on a slow link has no proof that it kept up": {1, []string{
			"cut the manager off from a", "plain write", "slow the links into b", "wait", "kill a", "fail over [a] unsafely",
		}},
		"a new manager finds a replica with older files": {1, []string{
			"stop a", "kill b", "fail over [a]", "stop the manager", "start a manager",
			"start a without files", "start b with older files", "wait",
		}},
		"only silent replicas have confirmed a write": {
			3, []string{"durable write, confirmed by [b d]", "kill d", "stop a", "kill b", "fail over [a]"},
		},
		"an active without its files waits for a replica": {2, []string{
			"kill a", "start a without files", "begin or end a maintenance window",
			"cut the manager off from b", "janitor", "let the manager reach b", "wait",
		}},
	} {
		inVirtualTime(t, name, func(t *testing.T) {
			(&story{model: newModel(c.replicas)}).checkAll(t, c.steps)
			(&story{model: withOldAgents(newModel(c.replicas))}).checkAll(t, c.steps)
		})
	}
}

// Only an old agent lets a replica confirm a write before its node admits clients.
func TestAReplicaCrashesAgainBeforeItsNodeAdmitsClients(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		restart := []string{"begin or end a maintenance window", "kill b", "start b", "wait"}
		require.Empty(t, (&story{model: newModel(1)}).follow(restart...).majorities("a"))
		(&story{model: withOldAgents(newModel(1))}).checkAll(t, append(restart,
			"durable write, confirmed by [b]", "kill b", "kill a", "start b", "fail over [a]", "start a", "janitor",
		))
	})
}

// A bucket that was empty at the last poll needn't be empty now.
func TestTheFirstWritesToABucketAreNotLostWithoutAWarning(t *testing.T) {
	t.Parallel()
	for _, steps := range [][]string{
		{"durable write, confirmed by [b]", "kill a", "kill b", "start a", "start b", "janitor"},
		{"stop the manager", "hang the links into b", "plain write", "wait", "kill a", "start a manager", "fail over [a]"},
	} {
		t.Run(strings.Join(steps, "; "), func(t *testing.T) {
			t.Parallel()
			(&story{model: emptyModel(1)}).checkAll(t, steps)
		})
	}
}

// Without durable writes to recommit, the janitor has no other reason to query the streams again.
func TestMissingStreamIsReportedOnceClientsAreAdmitted(t *testing.T) {
	t.Parallel()
	(&story{model: emptyModel(1)}).checkAll(t, []string{"hang the links into b", "kill a", "start a", "wait"})
}

// checkAll requires that all steps are possible, and break no promise.
func (s *story) checkAll(t *testing.T, steps []string) {
	t.Helper()
	end := s.follow(steps...).check(t)
	require.Equal(t, len(steps), strings.Count(end.String(), "\n"), "a step is impossible: %s", end)
}

// exploreAll searches breadth first, so that the first story is a shortest one. It takes the basic
// steps and those of one other kind.
func exploreAll(t *testing.T, first *story, depth int, kind stepKind) {
	seed, seen, level := maphash.MakeSeed(), map[uint64]bool{}, []*story{first}
	for left := depth; left > 0; left-- {
		var next []*story
		for _, at := range level {
			for _, s := range at.steps() {
				if s.kind != basic && s.kind != kind {
					continue
				}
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
