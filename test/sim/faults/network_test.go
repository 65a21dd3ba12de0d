package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// managerHost is the machine of the manager. The other hosts have the names of their nodes.
const managerHost = "manager"

// route stands for the connections that one host opens to another.
type route struct{ from, to string }

// wiring has the faults of the network. Clients are not affected: they reach all sides of a partition.
type wiring struct {
	// side names the partition that a node is in. It is empty for the manager's side.
	side          map[string]string
	dropped, slow map[route]bool
}

func newWiring() wiring {
	return wiring{side: map[string]string{}, dropped: map[route]bool{}, slow: map[route]bool{}}
}

func (w wiring) passes(from, to string) bool {
	return from == to || w.side[from] == w.side[to] && !w.dropped[route{from, to}]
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

// impair begins or ends a fault on the routes from hosts[0] to the other hosts, or to all nodes if there are no others.
func (w *world) impair(fault map[route]bool, on bool, hosts []string) {
	targets := hosts[1:]
	if len(targets) == 0 {
		targets = w.names
	}
	for _, to := range targets {
		if at := (route{hosts[0], to}); !on {
			delete(fault, at)
		} else if at.from != at.to {
			fault[at] = true
		}
	}
	if on {
		w.counts.badLinks.Add(1)
	}
	w.rewire()
}

// rewire applies the wiring to the network, and tells the ledger which nodes are out of the manager's reach even through other nodes.
func (w *world) rewire() {
	for _, m := range w.machines {
		for _, from := range append([]string{managerHost}, w.names...) {
			dialers := []string{"agent-" + from, "engine-" + from}
			if from == managerHost {
				dialers = []string{managerHost}
			}
			for _, who := range dialers {
				for _, addr := range []string{m.addr(), m.agentAddr()} {
					w.net.Stall(who, addr, !w.wiring.passes(from, m.name))
					w.net.Slow(who, addr, w.wiring.slow[route{from, m.name}])
				}
			}
		}
		isolated := !w.wiring.passes(managerHost, m.name) && !slices.ContainsFunc(allVBuckets(), func(at vbucket) bool {
			chain := w.chainOf(at)
			return chain.Active() == m.name && slices.ContainsFunc(chain.Replicas(), func(replica string) bool {
				return w.agents && w.wiring.passes(managerHost, replica) && w.wiring.passes(replica, m.name)
			})
		})
		if isolated != m.isolated {
			m.isolated = isolated
			w.ledger.isolated(m.name, isolated)
		}
	}
}

// randomPartitions is like [randomStory], but most faults are in the network, and the cluster may be busy.
func randomPartitions(dice *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 4 + dice.IntN(2), replicas: 1 + dice.IntN(3), agents: true}
	pick := func(texts ...string) string { return texts[dice.IntN(len(texts))] }
	order := dice.Perm(s.nodes)
	add := func(steps string) { // A and B are two of the first three nodes in order, so that faults meet
		i := dice.IntN(3)
		names := strings.NewReplacer("A", fmt.Sprint("n", order[i]), "B", fmt.Sprint("n", order[(i+1+dice.IntN(2))%3]))
		story = append(story, strings.Split(names.Replace(steps), ", ")...)
	}
	add(pick("wait 1ms", "wait 1ms", "maintenance on", "paused-rebalance A, wait 2s", "start-rebalance A, wait 20ms"))
	for range 2 + dice.IntN(2) {
		add(pick("drop manager A", "drop manager A", "drop A B", "slow A B", "slow A", "cut A", "cut A B", "kill A, kill-agent A", "stop-manager"))
		add("wait " + pick("1s", "8s", "20s", "30s"))
		add(pick("wait 1ms", "advice", "advice", "shearpin failover A", "shearpin failover A B", "start-manager", "mend manager, join A B, wait 6s"))
	}
	return s, append(story, "start-manager", "wait 8s", "advice"), false
}
