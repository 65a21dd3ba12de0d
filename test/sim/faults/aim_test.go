package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/store"
)

// Two steps of a failover or a move are only milliseconds apart, so a fault at a random time hardly
// ever falls between them. A trap holds the manager just after a step, and cuts the network there.

// The kinds of step after which a trap can spring.
const (
	afterWrite = "write" // to the store
	afterChain = "chain" // a chain has changed in the store
	afterState = "state" // an engine has got a state or a topology
	afterMove  = "move"  // a step of a move has begun
	// afterTakeover is the start of a move's takeover.
	afterTakeover = "takeover"
	// afterFirstChain is for stories about vbucket 0 of the first bucket. Buckets are failed over
	// concurrently, so a trap that counts the chains of all buckets may hold up another bucket
	// instead.
	afterFirstChain = "first-chain"
)

type trap struct {
	kind string
	// left counts down the steps of that kind.
	left atomic.Int64
	// fault is a step of a story. It must take no time, because the manager may hold locks
	// meanwhile.
	fault string
	// The manager sends on sprung, and then waits until over is closed.
	sprung, over chan struct{}
}

// aim sets a trap for the next failover by command, or for [world.spring].
func (w *world) aim(kind, count string, fault []string) {
	n, err := strconv.ParseInt(count, 10, 64)
	require.NoError(w.t, err)
	w.aimed = &trap{kind: kind, fault: strings.Join(fault, " "), sprung: make(chan struct{}, 1), over: make(chan struct{})}
	w.aimed.left.Store(n)
}

// handleStep is called by the manager's goroutines.
func (w *world) handleStep(kind string) {
	if t := w.armed.Load(); t != nil && t.kind == kind && t.left.Add(-1) == 0 {
		t.sprung <- struct{}{}
		<-t.over
	}
}

func (w *world) handleStepEvent(e rebalance.Event) {
	switch e := e.(type) {
	case cluster.ChainChanged:
		w.handleStep(afterChain)
		if e.Bucket == w.buckets[0].Name && e.VB == 0 {
			w.handleStep(afterFirstChain)
		}
	case cluster.VBucketStateSet:
		w.handleStep(afterState)
	case cluster.MoveStepped:
		w.handleStep(afterMove)
		if e.Step == cluster.StepTakeover {
			w.handleStep(afterTakeover)
		}
	}
}

// trappedStore reports its writes.
type trappedStore struct {
	store.Store
	w *world
}

func (s trappedStore) CompareAndSet(ctx context.Context, key string, value []byte, expected uint64) (uint64, error) {
	defer s.w.handleStep(afterWrite)
	return s.Store.CompareAndSet(ctx, key, value, expected)
}

// withTrap calls f with the trap armed, if one is set. f must not use the world.
func (w *world) withTrap(f func()) {
	t, done := w.aimed, make(chan struct{})
	if t == nil {
		f()
		return
	}
	w.armed.Store(t)
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-t.sprung:
		w.counts.aimed.Add(1)
		w.step(t.fault)
	case <-done:
	}
	w.aimed = nil
	w.armed.Store(nil)
	close(t.over)
	<-done
}

// spring waits until the manager runs into the trap by itself, for 20 s at most.
func (w *world) spring() {
	t := w.aimed
	w.withTrap(func() {
		select {
		case <-t.over:
		case <-time.After(20 * time.Second):
		}
	})
}

// randomAims is like [randomStory], but its second fault falls between two steps of an operation.
func randomAims(rng *rand.Rand) (s shape, story []string, single bool) {
	s = shape{nodes: 4 + rng.IntN(2), replicas: 1 + rng.IntN(3), agents: rng.IntN(6) > 0}
	pick := func(texts ...string) string { return texts[rng.IntN(len(texts))] }
	order, all := rng.Perm(s.nodes), strings.Join([]string{"n0", "n1", "n2", "n3", "n4"}[:s.nodes], " ")
	roles := strings.NewReplacer("A", fmt.Sprint("n", order[0]), "B", fmt.Sprint("n", order[1]), "EVERY", all)
	add := func(steps string) { story = append(story, strings.Split(roles.Replace(steps), ", ")...) }

	first, operation, kinds, most := pick("cut A", "cut A", "drop manager A",
		"kill A"), "spring", []string{afterWrite, afterChain, afterState}, 10
	switch rng.IntN(5) {
	case 0, 1:
		add(first + ", wait 8s")
		operation = "shearpin failover A"
	case 2: // the janitor excludes a replica, or a node is failed over automatically
		if s.agents && rng.IntN(3) > 0 {
			add("auto after_s=5 max_nodes=3 rebuild_after_s=2")
		}
		add(first + ", wait " + pick("4s", "9s"))
	case 3:
		add("start-rebalance A")
		kinds, most = append(kinds, afterMove), 30
	case 4: // a node returns
		add("kill A, wait 8s, shearpin failover A, start A, wait 3s, shearpin add-back A, start-rebalance")
		kinds, most = append(kinds, afterMove), 30
	}
	kind := pick(kinds...)
	if kind == afterChain {
		most = 4
	}
	// A cut at the trap hides a kill that follows it, so for the manager the kill happens at the
	// trap too.
	second := [][2]string{
		{"cut A B", "wait 3s"},
		{"cut A B", "wait 3s"},
		{"cut B", "wait 3s"},
		{"drop manager B", "wait 3s"},
		{"cut B", "kill B, join B"},
		{"cut B", "kill-agent B, join B"},
		{"cut EVERY", "stop-manager, mend-network, " + pick("wait 1ms", "cut A B", "kill B") + ", start-manager"},
	}[rng.IntN(7)]
	add(fmt.Sprintf("aim %s %d %s, %s, %s", kind, 1+rng.IntN(most), second[0], operation, second[1]))
	add("wait 8s, " + pick("advice", "shearpin failover B") + ", wait 8s, advice")
	return s, story, false
}
