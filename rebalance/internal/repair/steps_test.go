package repair_test

import (
	"flag"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// This exploration runs the production code of the janitor, the failover, moves and a node's return
// one step at a time. A step is a write to the store, or a command to an engine or agent. Between
// any two steps, a client may write, replicas may catch up, and there may be a fault:
//
//   - A machine is cut off. Such machines can still reach each other, and clients reach all
//     machines.
//   - The manager can't reach a machine, or the replications into a machine hang.
//   - An engine, an agent or the manager dies. The next manager only has the store.
//   - A read or a step fails, or a step takes effect although its answer is lost, or
//     takes effect later.
//
// An active that refuses clients may still change, by a touch, a delete or an expiry. Between two
// operations, any of them may begin, time may pass, and faults may end. The promises are in
// steps_world_test.go.

var (
	mostFaults     = flag.Int("steps.faults", 1, "explore all stories with this many faults")
	mostReplicas   = flag.Int("steps.replicas", 2, "for chains with up to this many replicas")
	mostOperations = flag.Int("steps.operations", 2, "and with this many operations")
	ask            = flag.String("steps.ask", "", "check one promise only, given by its sentence")
	walks          = flag.Int("steps.walks", long.Choose(10, 20), "try this many random stories with up to five faults in each scene")
)

// scenario is a cluster and the operation that it is about to run.
type scenario struct {
	name string
	// chain is the vbucket's, and spare a node without a copy.
	chain, spare string
	// before are names of events that lead to the first state. first is the operation that is then
	// in progress, if any.
	before []string
	first  operation
	// faults counts the faults that are already present.
	faults uint8
	// returns means that nodes that were failed over may be added back.
	returns bool
}

func scenes() (all []scenario) {
	for replicas := 1; replicas <= 3; replicas++ {
		chain := nodeNames[:replicas+1]
		last, stay := chain[replicas:], chain[:replicas]
		add := func(name string, s scenario) {
			s.name, s.chain = fmt.Sprintf("%s/%d", name, replicas), chain
			all = append(all, s)
		}
		add("failover", scenario{})
		add("failover of a replica", scenario{before: []string{last + " is cut off"}, first: operation{"failover", last}})
		add("failover of a live node", scenario{first: operation{"failover", "a"}})
		add("graceful failover", scenario{first: operation{"graceful failover", "a"}})
		add("takeover", scenario{spare: "e", first: operation{"move", "e" + chain[1:]}})
		add("new replica", scenario{spare: "e", first: operation{"move", stay + "e"}})
		add("rebuild", scenario{
			spare: "e", before: []string{last + " is cut off", "begin failover " + last}, first: operation{"move", stay + "e"},
		})
		// These chains have no majority, so the write has to come first.
		alone := []string{"all confirm a write"}
		for _, node := range listOf(chain[(replicas+1)/2:]) {
			alone = append(alone, node+" is cut off", "begin failover "+node)
		}
		rebuilt := (chain[:(replicas+1)/2] + "e--")[:replicas+1]
		add("rebuild without a majority", scenario{spare: "e", before: alone, first: operation{"move", rebuilt}})
		add("aborted move", scenario{spare: "e", first: operation{"aborted move", "e" + chain[1:]}})
		add("fewer replicas", scenario{first: operation{"move", stay}})

		janitor, silence := operation{kind: "janitor"}, []string{"the manager can't reach b", "begin janitor", "time passes"}
		add("silent replica", scenario{faults: 1, before: silence, first: janitor})
		add("silent successor", scenario{
			faults: 2, before: append([]string{"graceful failover of a", "b: take over a is delayed"}, silence...), first: janitor,
		})
		add("replica that answers again", scenario{
			before: []string{"the agent of b dies", "begin janitor", "time passes", "begin janitor", "all faults end"}, first: janitor,
		})
		add("new manager after a departure", scenario{faults: 1, before: []string{
			last + " is cut off", "begin failover " + last, "a: apply active " + stay + "- is delayed",
			"another manager takes over", "time passes",
		}})

		add("crashed active", scenario{before: crashAndTouch, first: janitor})
		add("clean stop", scenario{before: []string{
			"all confirm a write", "a restarts cleanly", "the manager can't reach " + last,
		}, first: janitor})
		if replicas > 1 {
			add("crash with a silent replica", scenario{faults: 1, first: janitor, before: []string{
				"all but b confirm a write", "the engine of a dies", "all faults end", "the manager can't reach " + last,
			}})
		}
		add("older files", scenario{before: olderFilesFound, first: janitor})

		diverged := []string{"a is cut off", "a diverges", "begin failover a", "all faults end"}
		add("return of an active", scenario{returns: true, before: diverged})
		add("return by command", scenario{returns: true, before: append(diverged, "a is added back by command")})
		add("return after a rebuild", scenario{spare: "e", first: operation{"move back", chain}, before: []string{
			"a is cut off", "begin failover a", "rebuild on e", "all faults end", "a is added back by command",
		}})
		add("return of a replica", scenario{
			returns: true, before: []string{last + " is cut off", "begin failover " + last, "all faults end"},
		})
	}
	return append(all, scenario{name: "takeover/0", chain: "a", spare: "e", first: operation{"move", "e"}})
}

// In each case a comes back without a durable write, and then takes a change with the same seqno.
// Older files can only be detected from seqnos that the manager or a replica has seen, and only
// until the engine restarts again. So the manager has noticed them before any further fault.
var (
	crashAndTouch      = []string{"all confirm a write", "the engine of a dies", "all faults end", "a document is touched on a"}
	olderFilesAndTouch = []string{"all confirm a write", "a starts with older files", "a document is touched on a"}
	withoutB           = []string{"the manager can't reach b", "begin janitor", "all faults end"}
	olderFilesFound    = slices.Concat(olderFilesAndTouch[:1], []string{"time passes", "begin janitor"}, olderFilesAndTouch[1:], withoutB)
)

// budget limits the events that may still happen in a story. Without it, the state space would be
// infinite.
type budget struct{ faults, writes, touches, waits, operations uint8 }

// state is a world and its manager.
type state struct {
	world
	manager *point
	left    budget
	// lost is the node that the only fault since the last complete failover has struck. faultFree
	// means that there has been no such fault.
	lost      string
	faultFree bool
	// lagged means that a write has been acknowledged before all replicas had it.
	lagged bool
}

// event leads from one state to the next.
type event struct {
	// what is a format for the node and the command.
	what, node string
	command    command
	operation  operation
	fault      bool
	// write has the copies that acknowledge a write just before the event, if any do.
	write string
}

func (e event) String() string {
	return strings.NewReplacer("NODE", e.node, "COMMAND", e.command.String(), "OPERATION", e.operation.String()).Replace(e.what)
}

type explorer struct {
	*replayer
	scenario
	// free lifts the restrictions of the search, which are:
	//
	//   - Concurrent commands take effect in the order of their nodes' names.
	//   - A node has a fault, or gets a late command, just before a command that involves it, or
	//     between two operations. Faults only end between two operations.
	//   - A write is acknowledged at the last moment at which its copies can do that, and the other
	//     replicas get it as late as possible. So the manager knows as little of it as it can.
	free bool
}

// successors calls visit for all that can happen next, except for writes.
func (x *explorer) successors(s *state, visit func(e event, change func(s *state))) {
	try := func(possible bool, e event, change func(s *state)) {
		if possible && (!e.fault || s.left.faults > 0) {
			visit(e, change)
		}
	}
	for i, r := range s.manager.pending {
		if i == 0 || x.free {
			x.steps(s, r, try)
		}
	}
	idle := len(s.manager.pending) == 0
	if idle && s.left.operations == 0 {
		return
	}
	if idle {
		x.operations(s, try)
	}
	x.traffic(s, try)
	x.faults(s, try)
	if idle || x.free {
		x.recoveries(s, try)
	}
}

type attempt func(possible bool, e event, change func(s *state))

func (x *explorer) after(before *state, e event, change func(s *state)) state {
	s := *before
	if e.write != "" {
		s.acknowledge(e.write)
	}
	if e.fault {
		s.left.faults--
		s.lost, s.faultFree = "", false
	}
	change(&s)
	for {
		i := slices.IndexFunc(s.manager.pending, func(r request) bool { return r.silent })
		if i < 0 {
			break
		}
		x.execute(&s, s.manager.pending[i])
	}
	if s.failedOver != before.failedOver { // a chain is about to change, which is as good as a fault
		s.faultFree = false
	}
	if s.manager != before.manager && len(s.manager.pending) == 0 && s.manager.beginning != nil && s.manager.kind == "failover" {
		s.failoverEnded()
	}
	if s.judge(); *ask != "" && s.broken != *ask {
		s.broken = ""
	}
	return s
}

// failoverEnded checks that the manager isn't too careful: it has to fail over a node that is the
// only one lost.
func (s *state) failoverEnded() {
	if s.lost == "" || s.lost != s.manager.nodes || strings.ContainsAny(s.chain, without(s.failedOver, s.lost)) {
		return
	}
	// A diverged copy on a server is a conflict if the active is lost.
	conflict := slices.ContainsFunc(listOf(s.servers), func(node string) bool {
		return strings.ContainsAny(s.node(node).changes, s.diverged)
	})
	if !conflict && strings.Contains(s.chain, s.lost) && len(without(s.chain, "-")) > 1 {
		s.broken = overcautious
	}
	s.lost, s.faultFree = "", s.manager.succeeded && !s.lagged && s.target == ""
}

func (x *explorer) execute(s *state, r request) {
	answer := s.execute(r.to, r.command)
	s.manager = x.answer(s.manager, r, &answer)
}

// steps tries the ways in which a request can end.
func (x *explorer) steps(s *state, r request, try attempt) {
	of := func(what string, fault bool) event {
		return event{what: what, node: r.to, command: r.command, fault: fault}
	}
	fail := func(s *state) { s.manager = x.answer(s.manager, r, &reply{status: failed}) }
	try(true, of("NODE: COMMAND", false), func(s *state) { x.execute(s, r) })
	// The orchestrator stops a rebalance for a failover.
	try(s.target != "" && s.lost != "" && s.manager.kind == x.first.kind && s.failedOver == "", of("the rebalance is stopped", false), fail)
	if s.left.faults == 0 {
		return
	}
	done := s.world
	if done.execute(r.to, r.command).status == failed {
		return
	}
	mayBeLate := slices.Contains([]verb{"apply", "set", "delete", "stream", "take over", "admit"}, r.verb)
	// a late command may also never arrive
	try((done != s.world && !mayBeLate) || r.verb == "query" || x.free, of("NODE: COMMAND fails", true), fail)
	try(done != s.world, of("NODE: COMMAND, but the answer is lost", true), func(s *state) { s.execute(r.to, r.command); fail(s) })
	try(done != s.world && mayBeLate, of("NODE: COMMAND is delayed", true), func(s *state) {
		s.arrive(r.to)
		s.node(r.to).late = r.command
		fail(s)
	})
}

// operations explores the operations that the manager may start.
func (x *explorer) operations(s *state, try attempt) {
	begin := func(possible bool, kind, nodes string) {
		o := operation{kind, nodes}
		try(possible && s.left.operations > 0, event{what: "begin OPERATION", operation: o}, func(s *state) {
			s.left.operations--
			s.manager = x.begin(s.manager, o, &s.world)
		})
	}
	begin(true, "janitor", "")
	try(s.left.waits > 0, event{what: "time passes"}, func(s *state) {
		s.left.waits--
		s.wait()
		s.manager = x.begin(s.manager, operation{kind: "poll"}, &s.world)
	})
	var down []string
	for _, node := range listOf(s.servers) {
		if !s.audible(node) || strings.Contains(s.failedOver, node) {
			down = append(down, node)
		}
	}
	for bits := 1; bits < 1<<len(down); bits++ {
		nodes := ""
		for i, node := range down {
			if bits&(1<<i) != 0 {
				nodes += node
			}
		}
		begin(true, "failover", nodes)
	}
	for i := range s.nodes {
		node := nodeNames[i : i+1]
		out, failedOver := !strings.Contains(s.servers, node), strings.Contains(s.failedOver, node)
		if x.returns && strings.Contains(x.chain, node) && s.node(node).answers() && !strings.Contains(s.chain, node) {
			begin(failedOver && out, "add back", node)
			begin(!failedOver, "rejoin", node)
		}
	}
}

// involves reports whether something that happens to a node now could have another effect than
// after the next step.
func (x *explorer) involves(s *state, node string) bool {
	if x.free || len(s.manager.pending) == 0 {
		return true
	}
	next := s.manager.pending[0]
	return next.to == node || (next.nodes == node && (next.verb == "stream" || next.verb == "take over"))
}

// traffic explores fault-free network events.
func (x *explorer) traffic(s *state, try attempt) {
	behind := false
	for i := range s.nodes {
		node, n := nodeNames[i:i+1], &s.nodes[i]
		behind = behind || (n.live && s.receives(node, n.wanted) && n.high() < s.node(n.wanted).high())
		mayArrive := n.late.verb != "" && (x.involves(s, node) || (n.late.verb == "take over" && x.involves(s, n.late.nodes)))
		try(mayArrive, event{what: "NODE: COMMAND arrives", node: node, command: n.late}, func(s *state) { s.arrive(node) })
		mayTouch := s.left.touches > 0 && n.up && !n.admits && n.state == mcbp.VBucketActive && !s.anyHas(touch)
		try(mayTouch && x.involves(s, node), event{what: "a document is touched on NODE", node: node}, func(s *state) {
			s.left.touches--
			s.node(node).changes += touch
		})
		try(n.handedOver && x.involves(s, node), event{what: "NODE takes over", node: node}, func(s *state) { s.takeOver(node) })
	}
	try(behind && x.free, event{what: "replicas catch up"}, func(s *state) { s.replicate() })
}

// writes returns the durable writes that can be acknowledged now, each as the copies that have it
// then, the active first.
func (x *explorer) writes(s *state) (writes []string) {
	for i := range s.nodes {
		if node := nodeNames[i : i+1]; s.left.writes > 0 && s.acknowledges(node) {
			writes = append(writes, s.quorums(node, x.free)...)
		}
	}
	return writes
}

func (s *state) acknowledge(copies string) {
	s.left.writes--
	s.write(copies, durableWrite(s.ticks, s.left.writes))
	s.lagged = s.lagged || without(s.chain, "-"+copies) != ""
}

func (x *explorer) faults(s *state, try attempt) {
	if s.left.faults == 0 {
		return
	}
	faultFree := s.faultFree
	try(true, event{what: "another manager takes over", fault: true}, func(s *state) { s.manager = &point{} })
	for _, node := range listOf(x.chain + x.spare) {
		n := s.node(node)
		if !x.involves(s, node) {
			continue
		}
		strike := func(possible bool, what string, loses bool, change func(s *state, n *machine)) {
			try(possible, event{what: what, node: node, fault: true}, func(s *state) {
				if change(s, s.node(node)); loses && faultFree {
					s.lost = node
				}
			})
		}
		strike(!n.far, "NODE is cut off", true, func(_ *state, n *machine) { n.far = true })
		strike(n.reachable(), "the manager can't reach NODE", false, func(_ *state, n *machine) { n.unheard = true })
		strike(!n.hangs && n.up, "the links into NODE hang", false, func(_ *state, n *machine) { n.hangs = true })
		strike(n.up, "the engine of NODE dies", true, func(s *state, _ *machine) { s.kill(node) })
		strike(n.up && n.disk != n.vbucket, "the engine of NODE dies just after writing to disk", true, func(s *state, n *machine) {
			n.disk = n.vbucket
			s.kill(node)
		})
		strike(n.agent, "the agent of NODE dies", false, func(s *state, n *machine) { n.agent = false; s.stopWorker(node) })
	}
}

// recoveries explores the end of all faults at once and, in a random walk, of one node's faults.
func (x *explorer) recoveries(s *state, try attempt) {
	end := func(nodes string, e event) {
		faulty := func(node rune) bool { n := s.node(string(node)); return !n.answers() || n.hangs }
		try(strings.ContainsFunc(nodes, faulty), e, func(s *state) {
			for _, node := range listOf(nodes) {
				s.heal(node)
			}
			s.lost = ""
		})
	}
	end(x.chain+x.spare, event{what: "all faults end"})
	for _, node := range listOf(x.chain + x.spare) {
		if x.free {
			end(node, event{what: "the faults of NODE end", node: node})
		}
	}
}

// finish lets an operation run to its end without a fault.
func (x *explorer) finish(s *state) {
	for len(s.manager.pending) > 0 {
		x.execute(s, s.manager.pending[0])
	}
}

// follow makes the events with some names happen. An operation runs to its end in between, unless
// the next event is one of its steps.
func (x *explorer) follow(t *testing.T, s *state, names ...string) {
	t.Helper()
	for _, name := range names {
		if !strings.Contains(name, ":") {
			x.finish(s)
		}
		s.left = budget{1, 1, 1, 1, 1}
		switch name { // these only happen before a story
		case "a diverges":
			a := s.node("a")
			a.changes += "x"
			a.disk, s.diverged = a.vbucket, "x"
		case "all confirm a write":
			s.write(x.chain, durableWrite(s.ticks, 3))
		case "all but b confirm a write":
			s.write(without(x.chain, "b"), durableWrite(s.ticks, 3))
		case "a starts with older files": // those of a clean stop
			s.kill("a")
			a := s.node("a")
			a.changes = a.changes[:1]
			a.disk, a.up, a.incarnation, a.loaded = a.vbucket, true, a.incarnation+1, 1
		case "a restarts cleanly":
			a := s.node("a")
			a.disk = a.vbucket
			s.kill("a")
			a.up, a.incarnation, a.loaded = true, a.incarnation+1, uint8(a.high())
		case "a is added back by command":
			s.execute("a", command{verb: "demote", flag: true})
			s.failedOver = ""
		case "rebuild on e":
			*s = x.after(s, event{}, func(s *state) { s.manager = x.begin(s.manager, operation{"move", x.chain[1:] + "e"}, &s.world) })
		case "graceful failover of a":
			*s = x.after(s, event{}, func(s *state) { s.manager = x.begin(s.manager, operation{"graceful failover", "a"}, &s.world) })
		default:
			for !x.happens(s, name) {
				require.NotEmpty(t, s.manager.pending, "%q is impossible in %v", name, &s.world)
				x.execute(s, s.manager.pending[0])
			}
		}
	}
	x.finish(s)
}

func (x *explorer) happens(s *state, name string) (possible bool) {
	before := *s
	x.successors(&before, func(e event, change func(*state)) {
		if e.String() == name {
			*s, possible = x.after(&before, e, change), true
		}
	})
	return possible
}

// firstState returns the beginning of the scene's stories, in a healthy cluster with some history.
func (x *explorer) firstState(t *testing.T, left budget) state {
	t.Helper()
	s := state{chain: x.chain, servers: x.chain + x.spare, epoch: 1, manager: &point{}}
	for _, node := range listOf(s.servers) {
		*s.node(node) = machine{up: true, agent: true}
	}
	x.follow(t, &s, "begin janitor")
	s.write(x.chain, durableWrite(0, 3))
	x.follow(t, &s, "time passes", "begin janitor")
	x.follow(t, &s, x.before...)
	s.left, s.lost = left, ""
	// the other scenes begin with a node that is or was in trouble
	s.faultFree = x.scenario.faults == 0 && x.first.kind != "janitor" && x.first.kind != "failover"
	if x.first.kind != "" {
		s.left.operations--
		s = x.after(&s, event{}, func(s *state) { s.manager = x.begin(s.manager, x.first, &s.world) })
	}
	return s
}

func (x *explorer) key(s *state) uint64 {
	plain := *s
	plain.manager, plain.left.operations = nil, 0
	return maphash.Comparable(x.seed, plain) + s.manager.id
}

// transition is an event, and the state after it.
type transition struct {
	event
	after *state
}

// formatStory returns a story as text. It leaves out the steps that have gone well without changing
// anything.
func formatStory(story []transition) string {
	var text strings.Builder
	for i, p := range story {
		if p.write != "" {
			fmt.Fprintf(&text, "\n%s acknowledge a durable write", p.write)
		}
		if p.fault || p.operation.kind != "" || i == 0 || p.after.world != story[i-1].after.world {
			fmt.Fprintf(&text, "\n%-48v %v", p.event, &p.after.world)
		}
	}
	return text.String()
}

// search visits all states depth first, because the next step of an operation that is running is
// the cheapest. It returns their number.
func (x *explorer) search(t *testing.T, first *state) int {
	t.Helper()
	seen := map[uint64]uint8{} // the highest remaining number of operations seen in each state, plus 1
	var story []transition
	var visit func(e event, s *state)
	visit = func(e event, s *state) {
		key := x.key(s)
		if seen[key] > s.left.operations {
			return
		}
		seen[key], story = s.left.operations+1, append(story, transition{e, s})
		if s.broken != "" {
			t.Fatalf("%s: %s", s.broken, formatStory(story))
		}
		writes := x.writes(s)
		x.successors(s, func(e event, change func(*state)) {
			next := x.after(s, e, change)
			visit(e, &next)
			possible := x.writes(&next)
			for _, e.write = range writes {
				if !slices.Contains(possible, e.write) {
					next = x.after(s, e, change)
					visit(e, &next)
				}
			}
		})
		story = story[:len(story)-1]
	}
	visit(event{}, first)
	return len(seen)
}

func inEachScene(t *testing.T, explore func(t *testing.T, x *explorer)) {
	t.Parallel()
	for _, s := range scenes() {
		if len(s.chain) > 1+*mostReplicas || !long.Runs(s.name, "failover of a replica/2", "fewer replicas/1", "return of an active/1") {
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				x := &explorer{replayer: newReplayer(), scenario: s}
				defer x.stop()
				explore(t, x)
			})
		})
	}
}

// This test, TestRandomStepsWithManyFaults and TestInSyncRules run the janitor, failovers, moves
// and a node's return against simulated engines with one vbucket. They fail if an acknowledged
// write is lost without a warning, if a vbucket has two actives, or if a failover is refused after
// a single fault.
//
// This test tries every story with one durable write, one touch before an admission, two operations
// and up to two faults, from 21 scenes with up to three replicas (-steps.faults 2 -steps.replicas
// 3). A fault may fall between any two commands or writes to the store. It takes concurrent
// commands in one order, and makes its write at the last moment at which the same copies can
// confirm it.
//
// The random stories (-steps.walks 1000) have neither limit. They have five faults, four writes,
// any number of operations, and passing time. TestInSyncRules tries every sequence of up to four
// (-sync.depth) whole operations, faults and writes, with plain writes, slow links and old files.
//
// No test lets a write to the store arrive late, or a poll run in the middle of an operation;
// test/sim/faults -aims does the latter with whole clusters. This command puts a deliberate bug
// into each step of the argument, and requires that it is found:
//
//	go test -tags long ./test/mistakes -mistakes 99
func TestBetweenAnyTwoSteps(t *testing.T) {
	race.Never(t)
	inEachScene(t, func(t *testing.T, x *explorer) {
		first := x.firstState(t, budget{
			faults: max(uint8(*mostFaults), x.scenario.faults) - x.scenario.faults,
			writes: 1, touches: 1, operations: uint8(*mostOperations),
		})
		states := x.search(t, &first)
		t.Logf("%d states, %d points of the manager", states, x.computed)
	})
}

// The walks go beyond the search: they have more faults, writes and waits, and concurrent commands
// take effect in any order.
func TestRandomStepsWithManyFaults(t *testing.T) {
	inEachScene(t, func(t *testing.T, x *explorer) {
		rng, first := seeds.Rand(), x.firstState(t, budget{faults: 5, writes: 4, touches: 1, waits: 3, operations: 255})
		x.free = true
		for range *walks {
			var story []transition
			for s := &first; len(story) < 300; {
				var chosen event
				var next func(*state)
				total := 0
				x.successors(s, func(e event, after func(*state)) {
					weight := weightOf(e)
					if total += weight; rng.IntN(total) < weight {
						chosen, next = e, after
					}
				})
				if writes := x.writes(s); len(writes) > 0 && rng.IntN(20) == 0 {
					chosen.write = writes[rng.IntN(len(writes))]
				}
				s = new(x.after(s, chosen, next))
				if story = append(story, transition{chosen, s}); s.broken != "" {
					t.Fatalf("%s: %s", s.broken, formatStory(story))
				}
			}
		}
	})
}

// The failover blocks writes on a, and can't promote b. Meanwhile a is restarted, and loses a write
// that only b has now.
func TestAFailoverAdmitsNoClientsToAnEngineThatHasRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := &explorer{replayer: newReplayer(), chain: "ab", first: operation{"failover", "a"}, free: true}
		defer x.stop()
		s := x.firstState(t, budget{faults: 2, writes: 1, operations: 1})
		s.acknowledge("ab")
		for s.node("a").admits {
			x.execute(&s, s.manager.pending[0])
		}
		for _, name := range []string{"the manager can't reach b", "the engine of a dies", "the faults of a end"} {
			require.True(t, x.happens(&s, name), name)
		}
		x.finish(&s)
		s.judge()
		require.Empty(t, s.broken, &s.world)
	})
}

func TestOneJanitorRunRepairsAnActiveThatChangedBeforeItsAdmission(t *testing.T) {
	for _, chain := range []string{"ab", "abc", "abcd"} {
		for _, before := range [][]string{crashAndTouch, olderFilesAndTouch, slices.Concat(olderFilesAndTouch, withoutB)} {
			synctest.Test(t, func(t *testing.T) {
				x := &explorer{
					replayer: newReplayer(), chain: chain, before: append(slices.Clone(before), "begin janitor"),
				}
				defer x.stop()
				s := x.firstState(t, budget{})
				s.replicate()
				s.judge()
				require.Empty(t, s.broken, &s.world)
				require.True(t, s.manager.succeeded, &s.world)
				require.Len(t, s.promised, 2, "no loss may be reported")
				require.Equal(t, touch, s.saved)
				require.True(t, s.acknowledges("b"), &s.world)
				require.ElementsMatch(t, listOf(chain), listOf(s.chain))
				for _, node := range listOf(chain) {
					require.Equal(t, s.promised, s.node(node).changes, node)
				}
			})
		}
	}
}

func TestOnlyAnActiveThatHasStoppedCleanlyServesWithoutASilentReplica(t *testing.T) {
	serves := func(restart ...string) (serves bool) {
		synctest.Test(t, func(t *testing.T) {
			x := &explorer{replayer: newReplayer(), chain: "abc", before: slices.Concat(
				[]string{"all but b confirm a write"}, restart, []string{"the manager can't reach c", "begin janitor"},
			)}
			defer x.stop()
			s := x.firstState(t, budget{})
			serves = s.node("a").serves()
		})
		return serves
	}
	require.True(t, serves("a restarts cleanly"))
	require.False(t, serves("the engine of a dies", "all faults end"), "a crashed active serves: only c has its last write")
}

// After its crash, a has its outdated active copy again. Each request of the janitor fails in turn.
func TestTheJanitorAdmitsNoClientsToANodeThatItCouldNotCompare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := &explorer{replayer: newReplayer(), chain: "abc", returns: true, before: []string{
			"a is cut off", "a diverges", "begin failover a", "all faults end", "a is added back by command",
		}}
		defer x.stop()
		s := x.firstState(t, budget{})
		s.servers = "abc" // a has just joined
		x.follow(t, &s, "the engine of a dies", "all faults end")
		require.True(t, x.happens(&s, "begin janitor"))
		for len(s.manager.pending) > 0 {
			next, branch := s.manager.pending[0], s
			branch.manager = x.answer(s.manager, next, &reply{status: failed})
			for len(branch.manager.pending) > 0 {
				x.execute(&branch, branch.manager.pending[0])
				branch.judge()
				require.Empty(t, branch.broken, "if %s: %v fails: %v", next.to, next.command, &branch.world)
			}
			x.execute(&s, next)
		}
		require.True(t, s.node("a").admits, "without a failure")
	})
}

// weightOf makes faults rare enough to be spread over a story.
func weightOf(e event) int {
	switch {
	case e.fault:
		return 1
	case e.what == "NODE: COMMAND", e.operation.kind != "":
		return 400
	case e.what == "time passes":
		return 200
	}
	return 12
}
