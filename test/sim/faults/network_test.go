package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// managerHost is the machine of the manager. The other hosts have the names of their nodes.
const managerHost = "manager"

// route stands for the connections that one host opens to another.
type route struct{ from, to string }

// wiring has the faults of the network. Clients are not affected: they reach all sides of a
// partition.
type wiring struct {
	// side names the partition that a node is in. It is empty for the manager's side.
	side map[string]string
	// slow is for what the host receives, and slowOut for what it sends.
	dropped, slow, slowOut map[route]bool
	// rejection is how the routes that don't pass answer a new connection. Nil means not at all.
	rejection error
}

// rejections are the kinds of cut, with the errors that Linux reports for them.
var rejections = map[string]error{
	"dropped": nil, "refused": syscall.ECONNREFUSED, "prohibited": syscall.EACCES, "no-route": syscall.EHOSTUNREACH,
}

func newWiring() wiring {
	return wiring{side: map[string]string{}, dropped: map[route]bool{}, slow: map[route]bool{}, slowOut: map[route]bool{}}
}

func (w wiring) passes(from, to string) bool {
	return w.side[from] == w.side[to] && !w.dropped[route{from, to}]
}

// sound reports whether a route has no fault at all.
func (w wiring) sound(from, to string) bool {
	return w.passes(from, to) && !w.slow[route{from, to}] && !w.slowOut[route{from, to}]
}

// reaches reports whether the manager can query a node's engine, if that runs.
func (w *world) reaches(node string) bool {
	if !w.around.knows(managerHost, node) || (w.agents && !w.around.knows(node, node)) {
		return false
	}
	return w.wiring.sound(managerHost, node) && (!w.agents || (w.machines[node].agent != nil && w.wiring.sound(node, node)))
}

// wellConnected reports whether the manager reaches all nodes of a chain, and the replicas reach
// their active.
func (w *world) wellConnected(chain vbmap.Chain) bool {
	return !slices.ContainsFunc(chain.Members(), func(node string) bool {
		return !w.reaches(node) || !w.wiring.sound(node, chain.Active()) || (w.agents && !w.around.knows(node, chain.Active()))
	})
}

// split cuts some machines off from all others, but not from each other.
func (w *world) split(names []string) {
	for _, name := range names {
		w.wiring.side[name] = strings.Join(names, " ")
	}
	w.counts.partitions.Add(1)
	w.rewire()
}

func (w *world) join(names []string) {
	for _, name := range names {
		delete(w.wiring.side, name)
	}
	w.rewire()
}

func (w *world) healNetwork() {
	w.wiring = newWiring()
	w.rewire()
}

// impair begins or ends a fault on the routes from hosts[0] to the other hosts, or to all other
// nodes if none are named.
func (w *world) impair(fault map[route]bool, on bool, hosts []string) {
	targets := hosts[1:]
	if len(targets) == 0 {
		targets = w.names
	}
	for _, to := range targets {
		if at := (route{hosts[0], to}); !on {
			delete(fault, at)
		} else if at.from != at.to || len(hosts) > 1 {
			fault[at] = true
		}
	}
	if on {
		w.counts.badLinks.Add(1)
	}
	w.rewire()
}

// rewire applies the wiring to the network.
func (w *world) rewire() {
	w.rewired = time.Now()
	for _, m := range w.machines {
		for _, from := range append([]string{managerHost}, w.names...) {
			dialers := []string{"agent-" + from, "engine-" + from}
			if from == managerHost {
				dialers = []string{managerHost}
			}
			for _, who := range dialers {
				for _, addr := range []string{m.addr(), m.agentAddr()} {
					w.obstruct(who, addr, !w.wiring.passes(from, m.name))
					w.net.Slow(who, addr, w.wiring.slow[route{from, m.name}])
					w.net.SlowSending(who, addr, w.wiring.slowOut[route{from, m.name}])
				}
			}
		}
		w.updateIsolation(m)
	}
}

func (w *world) obstruct(who, addr string, isCut bool) {
	w.net.Stall(who, addr, isCut)
	if !isCut {
		w.net.Reject(who, addr, nil)
		return
	}
	w.net.Reject(who, addr, w.wiring.rejection)
	if errors.Is(w.wiring.rejection, syscall.ECONNREFUSED) { // TCP ignores the other errors once it is connected
		w.net.Reset(who, addr)
	}
}

// updateIsolation tells the ledger whether a node is out of the manager's reach, even
// through other nodes.
func (w *world) updateIsolation(m *machine) {
	works := w.wiring.passes
	if w.agents { // an agent that takes seconds to answer counts as gone
		works = w.wiring.sound
	}
	unreachable := !works(managerHost, m.name) || !works(m.name, m.name) || (w.agents && m.agent == nil)
	isolated := unreachable && !slices.ContainsFunc(w.allVBuckets(), func(at vbucket) bool {
		chain := w.chainOf(at)
		return chain.Active() == m.name && slices.ContainsFunc(chain.Replicas(), func(replica string) bool {
			return w.agents && w.wiring.passes(managerHost, replica) && w.wiring.passes(replica, m.name)
		})
	})
	m.abandoned = m.abandoned && !w.reaches(m.name)
	w.isolate(m, isolated || m.abandoned, time.Now())
}

func (w *world) isolate(m *machine, isolated bool, since time.Time) {
	if isolated != m.isolated {
		m.isolated = isolated
		w.ledger.recordIsolation(m.name, isolated, since)
	}
}

// randomPartitions is like [randomStory], but most faults are in the network, and the
// cluster may be busy.
func randomPartitions(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 4 + rng.IntN(2), replicas: 1 + rng.IntN(3), agents: rng.IntN(6) > 0}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	order := rng.Perm(s.nodes)
	last := fmt.Sprint("n", s.nodes-1)
	add := func(steps string) { // A, B and C are the first three nodes in order, in any role, so that faults meet
		roles := rng.Perm(3)
		name := func(role int) string { return fmt.Sprint("n", order[roles[role]]) }
		story = append(story, strings.Split(strings.NewReplacer("A", name(0), "B", name(1), "C", name(2)).Replace(steps), ", ")...)
	}
	moment := fmt.Sprintf("wait %dms", 1+rng.IntN(300))
	switch rng.IntN(8) {
	case 0:
		add("maintenance on")
	case 1, 2: // a node leaves
		add(pick("paused-rebalance A, wait 2s", "start-rebalance A, "+moment))
	case 3, 4: // a node joins
		s.spares, s.replicas = 1, min(s.replicas, s.nodes-2)
		add("shearpin nodes add " + last + ", " + pick("paused-rebalance, wait 2s", "start-rebalance, "+moment))
	case 5:
		s.agents, s.replicas = true, min(s.replicas, s.nodes-2)
		add("auto after_s=1 max_nodes=3 rebuild_after_s=2, kill A, await-rebuild, " + moment)
	}
	automatic := len(story) > 0 && strings.HasPrefix(story[0], "auto")
	switch {
	case automatic:
	case rng.IntN(4) == 0:
		losses := []string{"cut A", "freeze A", "kill A", "kill A, kill-agent A"}
		if s.agents && s.replicas > 1 { // otherwise no third node hears the active
			losses = append(losses, "stop-manager, cut A, kill A, kill-agent A, wait 6s, start-manager")
		}
		add(pick(losses...) + ", wait 8s, shearpin failover A")
		// A manager that stops during a move may leave a new active without streams, so that its
		// replicas are not in sync. The manual says so.
		moving := slices.ContainsFunc(story, func(step string) bool { return strings.HasPrefix(step, "start-rebalance") })
		single = !moving || !slices.Contains(story, "stop-manager")
	case s.agents && rng.IntN(3) == 0:
		add("auto after_s=5 max_nodes=3 rebuild_after_s=5")
	}
	faults := []string{
		"drop manager A", "drop manager A", "slow manager A", "slow-sending manager A",
		"cut A", "cut A B", "kill A, kill-agent A", "stop-manager",
	}
	if s.agents {
		faults = append(faults, "drop A B", "drop A B, drop C B", "drop A A",
			"slow A B", "slow A B, slow C B", "slow A", "slow-sending A B")
	}
	for range 2 + rng.IntN(2) {
		if rng.IntN(4) == 0 {
			add(randomLinks(rng, s))
		} else {
			add(pick(faults...))
		}
		add("wait " + pick("1s", "4s", "8s", "20s", "30s", fmt.Sprint(1+rng.IntN(40_000), "ms")))
		add(pick("wait 1ms", "wait 1ms", "advice", "advice", "shearpin failover A", "shearpin failover A B", "start-manager",
			"mend manager, fast manager, join A B, wait 6s", "mend-network, wait 6s"))
	}
	return s, append(story, "start-manager", "wait 8s", "advice"), single
}

// randomLinks returns steps that cut or slow down any two to six routes.
func randomLinks(rng *rand.Rand, s shape) string {
	steps := make([]string, 2+rng.IntN(5))
	for i := range steps {
		from := managerHost
		if n := rng.IntN(s.nodes + 1); s.agents && n < s.nodes {
			from = fmt.Sprint("n", n)
		}
		steps[i] = fmt.Sprintf("%s %s n%d", []string{"drop", "drop", "slow", "slow-sending"}[rng.IntN(4)], from, rng.IntN(s.nodes))
	}
	return strings.Join(steps, ", ")
}
