package rebalancetest

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/kvnode/fault"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
	"github.com/shearpin/shearpin/test/support/testbed"
)

// Kill crashes a node's engine, which loses the data that is not on disk yet, and stops the node's
// agent. Their connections are closed. To simulate a machine that just stops responding, call
// [Kit.Partition] first.
func (k *Kit) Kill(name string) {
	k.t.Helper()
	m := k.machine(name)
	m.engine.Kill()
	if m.agent == nil {
		return
	}
	if err := testbed.Close(m.agent); err != nil {
		k.t.Fatalf("rebalancetest: stopping the agent of %s: %v", name, err)
	}
}

// Restart starts a node's engine and agent again, with the same addresses and files. At least one
// of the two must be down. If the other is still running, it is left alone. Restart doesn't wait
// for the manager to check the node's copies and let clients in.
func (k *Kit) Restart(name string) {
	k.t.Helper()
	m := k.machine(name)
	err := m.engine.Restart()
	if m.isAgentDown() && (err == nil || errors.Is(err, kvnode.ErrRunning)) {
		k.startAgent(m)
	} else if err != nil {
		k.t.Fatalf("rebalancetest: restarting %s: %v", name, err)
	}
}

// Relocate starts a node's engine and agent again with the same files, but at new addresses, like a
// pod that is rescheduled. If they still run, it kills them first. Pass the result to
// [rebalance.Cluster.Reconcile], or its addresses to [rebalance.Cluster.EditNode].
//
// If the node was cut off by [Kit.Partition], it is reachable again at its new addresses. Its old
// addresses stay cut off, so attempts to connect to them hang. If it was not cut off, its old
// addresses refuse connections. [Kit.Engine] returns a new engine afterwards.
func (k *Kit) Relocate(name string) rebalance.Node {
	k.t.Helper()
	k.Kill(name)
	old := k.machine(name)
	if err := old.engine.Close(); err != nil {
		k.t.Fatalf("rebalancetest: closing the engine of %s: %v", name, err)
	}
	node := k.startMachine(name, old.host+".new", old.dir)
	if i := slices.IndexFunc(k.initial, func(n rebalance.Node) bool { return n.Name == name }); i >= 0 {
		k.initial[i] = node
	}
	return node
}

func (m *machine) isAgentDown() bool {
	if m.agent == nil {
		return false
	}
	select {
	case <-m.agent.Done():
		return true
	default:
		return false
	}
}

// Partition cuts a group of machines off from all others, until [Kit.Heal]. Each argument is a
// node's name or [Manager]. Packets are dropped silently: connections stall, and attempts to
// connect hang.
//
// The named machines can still reach each other, but the kit's clients can't reach them. Each call
// makes a separate group. If an earlier call has named one of the machines, that machine leaves the
// earlier group and joins the new one.
func (k *Kit) Partition(names ...string) {
	k.t.Helper()
	if len(names) == 0 {
		k.t.Fatalf("rebalancetest: a partition needs at least one name")
	}
	hosts := slices.Clone(names)
	for i, name := range names {
		if name != Manager {
			hosts[i] = k.machine(name).host
		}
	}
	k.bed.Partition(hosts...)
}

// Heal ends all partitions. Stalled connections that are still open deliver their data.
func (k *Kit) Heal() { k.bed.Heal() }

// Inject breaks the next stream that is set up between any two nodes, so call it just before a
// rebalance. [fault.EarlyStreamEnd] and [fault.UnknownOpaque] crash the stream's consumer
// connection. The test fails unless the fault fires before the next call of Inject, and before the
// test ends.
func (k *Kit) Inject(kind fault.Kind) {
	k.t.Helper()
	plan := fault.New(fault.Options{Kind: kind, VB: fault.AnyVBucket, Log: k.options.Log})
	plan.Arm()
	k.plan.Store(plan)
	k.t.Cleanup(func() {
		k.t.Helper()
		if _, fired := plan.Record(); !fired {
			k.t.Errorf("rebalancetest: the injected fault %v never fired", kind)
		}
	})
}

// hooks forwards a node's frames to the most recently injected fault, because the hooks of a
// running node can't be replaced.
type hooks struct {
	plan *atomic.Pointer[fault.Plan]
	node string
}

func (h hooks) Received(c kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	if plan := h.plan.Load(); plan != nil {
		return plan.For(h.node).Received(c, vb, f)
	}
	return kvnode.Action{}
}

func (h hooks) Sending(c kvnode.Connection, vb uint16, f mcbp.Frame) kvnode.Action {
	if plan := h.plan.Load(); plan != nil {
		return plan.For(h.node).Sending(c, vb, f)
	}
	return kvnode.Action{}
}
