package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
)

// The rules for outages hold whoever drives the healing: the manager, a program that calls
// Reconcile, or an operator with the runbook. Unlike other commands, theirs excuse no outage.

// driver is the state of that program or operator.
type driver struct {
	// wanted is nil unless a program calls Reconcile. stopLoop is nil while it has no manager.
	wanted   []rebalance.Node
	stopLoop func()
	// unwanted are the nodes that the driver has decided to replace.
	unwanted []string
}

// drive carries out the steps of drivers.
//
//	want NODE...     call Reconcile with these nodes every second from now on
//	converge         wait until it has reached them
//	runbook NODE     type the runbook for a node that is down, up to where it needs the new machine
//
// [world.stopCleanly] has further steps.
func (w *world) drive(words []string) (outcome string) {
	switch words[0] {
	case "want":
		w.dismissDriver()
		for _, name := range w.names {
			if slices.Contains(words[1:], name) {
				w.wanted = append(w.wanted, w.node(name))
			} else if !w.isSpare(name) {
				w.unwanted = append(w.unwanted, name)
			}
		}
		w.startReconciling()
	case "converge":
		w.converge()
	case "runbook":
		return w.typeRunbook(words[1])
	default:
		return w.stopCleanly(words)
	}
	return ""
}

func (w *world) startReconciling() {
	if w.wanted == nil || w.manager == nil {
		return
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctx.Err() == nil {
			if _, err := w.manager.Reconcile(ctx, w.wanted); ctx.Err() == nil {
				assert.NoError(w.t, err)
			}
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	})
	w.stopLoop = func() {
		cancel()
		loop.Wait()
	}
}

func (w *world) stopReconciling() {
	if w.stopLoop != nil {
		w.stopLoop()
		w.stopLoop = nil
	}
}

func (w *world) dismissDriver() {
	w.stopReconciling()
	w.driver = driver{}
}

// converge needs all wanted nodes to work. Reconcile may only ask for consent instead if a failover
// has an obstacle, or data is lost already.
func (w *world) converge() {
	var result rebalance.Reconciliation
	mayLose := func(b bucket) bool {
		return len(statusOf(w.status(), b.Name).Losses) > 0 || w.missingCopies(b) != ""
	}
	if !within(healTime, func() bool {
		var err error
		result, err = w.manager.Reconcile(w.t.Context(), w.wanted)
		require.NoError(w.t, err)
		return result.Converged || (result.Loss != nil && slices.ContainsFunc(w.buckets, mayLose))
	}) {
		require.FailNowf(w.t, "Reconcile does not converge", "%+v\n%s", result, w.statusJSON())
	}
	w.counts.claims.add("Reconcile converges")
}

var deadNodeRunbook = regexp.MustCompile("(?s)### Replace a node that is down\n.*?```sh\nnode=[^\n]*\n(.*?)shearpin machines replace")

func (w *world) typeRunbook(node string) string {
	manual, err := os.ReadFile("../../../docs/runbooks.md")
	require.NoError(w.t, err)
	block := deadNodeRunbook.FindSubmatch(manual)
	require.NotNil(w.t, block, "the runbook has changed its form")
	intervened := w.intervened
	var outcomes []string
	for line := range strings.Lines(string(block[1])) {
		command, _, _ := strings.Cut(strings.ReplaceAll(line, "$node", node), "#")
		outcomes = append(outcomes, w.step(strings.TrimSpace(command)))
	}
	w.intervened = intervened
	w.unwanted = append(w.unwanted, node)
	return strings.Join(outcomes, "\n")
}

// isDriven reports whether a driver is replacing nodes, among them all that are down. The settings
// of automatic failover then excuse nothing.
func (w *world) isDriven(down []string) bool {
	isWanted := func(node string) bool { return !slices.Contains(w.unwanted, node) }
	return len(w.unwanted) > 0 && !slices.ContainsFunc(down, isWanted)
}

func (w *world) isSpare(node string) bool { return slices.Contains(w.names[w.nodes-w.spares:], node) }

// isLate reports whether Reconcile wants a new node that hasn't started. It must not count against
// a majority.
func (w *world) isLate(node string) bool {
	return w.wanted != nil && w.isSpare(node) && w.machines[node].engine == nil
}

// randomDrivers loses a node, and draws who deals with that. The replacement comes at once, late or
// never, or the lost node returns instead.
func randomDrivers(rng *rand.Rand) (s shape, story []string, single bool) {
	a := newAuthor(rng, shape{nodes: oneOf(rng, 4, 4, 5), spares: 1, replicas: 1, agents: true})
	a.features = []func(){a.limitBucket, a.limitCollection, a.backUp}
	a.away = fmt.Sprint("n", rng.IntN(a.nodes-1))
	var survivors []string
	for i := range a.nodes - 1 {
		if node := fmt.Sprint("n", i); node != a.away {
			survivors = append(survivors, node)
		}
	}
	who := a.pick("manager", "reconcile", "reconcile", "operator")
	names := strings.NewReplacer("SPARE", fmt.Sprint("n", a.nodes-1), "REST", strings.Join(survivors, " "))
	add := func(steps string) { a.add(names.Replace(steps)) }
	isAutomatic := who == "manager" || rng.IntN(3) > 0
	if isAutomatic {
		add("auto after_s=5 rebuild_after_s=1 max_nodes=1 add_back_after_s=3")
	}
	if isAutomatic && who != "operator" && rng.IntN(4) == 0 { // it has to wait, but must not hold up the others
		a.declared = append(a.declared, a.pick("logs:replicas=0", "cache:ephemeral:replicas=0"))
	}
	add("stop SPARE, kill-agent SPARE, write")
	if who == "reconcile" {
		add(a.pick("want REST N", "want REST N SPARE"))
	}
	add("wait 4s, " + a.pick("kill N", "kill N, kill-agent N", "kill N, kill-agent N", "freeze N", "cut N"))
	switch {
	case who == "operator":
		add("wait " + a.pick("6s", "12s") + ", runbook N")
	case who == "reconcile" && rng.IntN(4) > 0:
		add("wait " + a.pick("1ms", "1ms", "6s") + ", want REST SPARE")
	}
	if rng.IntN(4) == 0 {
		add(fmt.Sprintf("wait %dms, stop-manager, start-manager", 1+rng.IntN(9000)))
	}
	add(a.pick("settle", "settle", "settle", "wait 4s"))
	a.useFeatures()
	const arrival, comeback = "start SPARE, start-agent SPARE, wait 2s, ", "join N, start N, thaw N, start-agent N, wait 2s, "
	switch who {
	case "manager":
		add(a.pick("settle, obey N", comeback+"settle"))
	case "reconcile":
		add(a.pick("settle", arrival+"want REST SPARE, converge", comeback+"want REST N, converge", comeback+"settle"))
	case "operator":
		const rest = ", shearpin rebalance, obey N"
		add(a.pick("obey N", arrival+"shearpin nodes add SPARE"+rest, comeback+"shearpin add-back N"+rest))
	}
	return a.shape, a.story, false
}
