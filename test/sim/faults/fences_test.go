package faults

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance"
)

// This file judges whether a node that is cut off stops serving.

const (
	// fenceTime is how long a node may go on serving after it has been cut off.
	fenceTime = 10 * time.Second
	// armTime is how long a manager may take to tell an agent that its node could be failed over.
	armTime = 3 * time.Second
)

// fenceWatch has the times from which a machine's fence is judged. Both are zero if there is no
// such time.
type fenceWatch struct {
	// armable is since when a manager has been able to arm the fence, and cut is when the machine
	// was cut off with its fence armed.
	armable, cut time.Time
}

// countFences sees every attribute in the log, and leaves it as it is. A fence may be lifted before
// any client notices it.
func (w *world) countFences(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.MessageKey && a.Value.String() == "node_fenced" {
		w.fences.Add(1)
	}
	return a
}

// checkFences is called after each step. It requires that a node whose agent has been cut off from
// the manager and from most nodes for [fenceTime] takes no writes in a bucket with replicas.
func (w *world) checkFences() {
	for _, m := range w.machines {
		isCut := w.wiring.side[m.name] != "" && w.isInMinority(m)
		switch f := &m.fence; {
		case m.agent == nil || m.engine == nil || m.frozen || w.hasResolverFault(m):
			*f = fenceWatch{}
		case !isCut && !w.mayArm(m):
			*f = fenceWatch{}
		case !isCut:
			if f.cut = (time.Time{}); f.armable.IsZero() {
				f.armable = time.Now()
			}
		case f.cut.IsZero():
			if !f.armable.IsZero() && time.Since(f.armable) >= armTime {
				f.cut = time.Now()
			}
			f.armable = time.Time{}
		case time.Since(f.cut) >= fenceTime:
			w.counts.claims.add("a node that is cut off is fenced")
			for _, at := range w.servedBy(m.name) {
				if len(w.chainOf(at)) > 1 {
					w.t.Errorf("%s still takes writes to %v, %v after it was cut off", m.name, at, time.Since(f.cut))
					f.cut = time.Time{} // once is enough
					break
				}
			}
		}
	}
}

func (w *world) hasResolverFault(m *machine) bool {
	return slices.ContainsFunc(w.names, func(other string) bool { return !w.around.knows(m.name, other) })
}

// isInMinority reports whether a machine's side of a partition has no other node, or else fewer
// than half of the nodes, all of which serve.
func (w *world) isInMinority(m *machine) bool {
	beside := slices.DeleteFunc(slices.Clone(w.names), func(name string) bool { return w.wiring.side[name] != w.wiring.side[m.name] })
	return len(beside) == 1 || (2*len(beside) < w.nodes-w.spares && len(w.serversOf(w.buckets[0].Name)) == w.nodes)
}

// mayArm reports whether a manager reaches a machine, and could fail its node over automatically.
func (w *world) mayArm(m *machine) bool {
	servers := w.serversOf(w.buckets[0].Name)
	return w.manager != nil && !w.halted && w.reaches(m.name) && w.manager.Maintenance() == nil &&
		w.manager.AutoFailover().Mode == rebalance.AutoFailoverOn && slices.Contains(servers, m.name) && len(servers) > 2
}

// servedBy returns the vbuckets for which a node would take a write, whatever the map says.
func (w *world) servedBy(node string) []vbucket {
	c := w.newClient()
	defer c.close()
	c.only = node
	return slices.DeleteFunc(w.allVBuckets(), func(at vbucket) bool {
		_, err := c.do(at, &mcbp.Packet{Opcode: mcbp.OpReplace, VBucket: at.vb, Extras: make([]byte, 8), Key: []byte("no such key")})
		return !errors.Is(err, mcbp.StatusKeyNotFound)
	})
}
