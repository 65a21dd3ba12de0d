package rebalance

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/test/long"
)

// kill is the end of a node's engine without a word, and its next start: it has lost the last documents of some vbuckets, and takes itself
// for the active of those that its disk calls so.
func (w *fakeWorld) kill(node string, lost map[uint16]uint64, active ...uint16) {
	w.mu.Lock()
	for vb, c := range w.nodes[node].copies {
		c.high -= lost[vb]
		if slices.Contains(active, vb) {
			c.state = mcbp.VBucketActive
		}
		if c.state == mcbp.VBucketActive {
			c.log = slices.DeleteFunc(c.log, func(e kv.FailoverEntry) bool { return e.Seqno > c.high })
			w.branch(c)
		}
	}
	w.mu.Unlock()
	w.restart(node)
}

// writeTo is a client that has found the new active of a vbucket before the map names it.
func (w *fakeWorld) writeTo(node string, vb uint16, documents uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[node].copies[vb].high += documents
}

// A client has written to the new active before the map was switched, and one of the two nodes is killed and comes back. One active is
// left, which has everything that any of them has.
func TestANodeIsKilledInATakeover(t *testing.T) {
	long.Only(t)
	for _, test := range []struct {
		name string
		// old says that the old active is killed, which comes back as active, else the new one is; lost is what it has lost.
		old  bool
		lost uint64
		want uint64
	}{
		{"the old active", true, 0, 110},
		{"the old active, which has lost its last writes", true, 5, 110},
		{"the new active", false, 0, 110},
		{"the new active, which has lost some that only it had", false, 5, 105},
		{"the new active, which has lost what the old one has too", false, 15, 100},
	} {
		t.Run(test.name, func(t *testing.T) {
			inFakeCluster(t, func(t *testing.T, i *interrupted) {
				before := i.chains()
				var vb uint16
				killed := ""
				i.once(func(op fakeOp) bool { return op.What == "takeover that has happened" }, func(_ context.Context, op fakeOp) error {
					vb = op.VB
					i.world.writeTo(op.Node, vb, 10)
					killed = op.Node
					if test.old {
						killed = before[vb].Active()
					}
					i.world.kill(killed, map[uint16]uint64{vb: test.lost}, vb)
					return errInjected
				})
				report, err := i.start().Wait(t.Context())
				require.NoError(t, err)
				require.Error(t, report.Err)
				require.NotEmpty(t, killed)
				i.settle(killed)
				require.NoError(t, i.janitor().Problem())
				i.before[vb] = test.want
				i.requireServed()
				i.world.setGate(nil)
				report, err = i.start().Wait(t.Context())
				require.NoError(t, err)
				require.NoError(t, report.Err, "the next one needs nobody's help")
				i.requireServed()
			})
		})
	}
}

// A replica comes back as an active, and a client deletes on it before it is admitted.
func TestAnUnadmittedSecondActiveMakesNoConflict(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		chain := i.chains()[0]
		i.world.kill(chain[1], nil, 0)
		i.world.writeTo(chain[0], 0, 10)
		i.world.writeTo(chain[1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		require.NoError(t, i.janitor().Problem())
		i.before[0] += 10
		i.requireServed()
		i.requireStreams()
	})
}

// Both were written to: nobody can decide that but the operator, and the error says how.
func TestAConflictIsSettledAsItsErrorSays(t *testing.T) {
	long.Only(t)
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		m := i.chains()
		i.world.mu.Lock()
		second := i.world.nodes[m[0][1]].copies[0] // on a node that admits clients
		second.state = mcbp.VBucketActive
		i.world.branch(second)
		i.world.mu.Unlock()
		i.world.writeTo(m[0][0], 0, 10)
		i.world.writeTo(m[0][1], 0, 20)
		require.NoError(t, after(t.Context(), time.Minute))
		held := i.janitor().Buckets[0].Held[0]
		var conflict *Conflict
		require.ErrorAs(t, held, &conflict)
		require.ErrorContains(t, held, ": shearpin promote "+conflict.Bucket+" 0 "+m[0][1]+", or shearpin promote "+conflict.Bucket+" 0 "+m[0][0])
		require.NoError(t, i.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]))
		var none *NoConflictError
		require.ErrorAs(t, i.cluster.Promote(t.Context(), conflict.Bucket, 0, m[0][0]), &none)
		i.before[0] += 10
		i.requireServed()
		assert.Equal(t, mcbp.VBucketDead, i.world.nodes[m[0][1]].copies[0].state)
		assert.Equal(t, uint64(120), i.world.nodes[m[0][1]].copies[0].high, "its data stays")
	})
}

// The copies are compared, an active is killed and comes back with less, and only then the streams are opened.
func TestAnActiveIsKilledBetweenTheComparisonAndTheStreams(t *testing.T) {
	inFakeCluster(t, func(t *testing.T, i *interrupted) {
		chain := i.chains()[0]
		i.world.replications[chain[1]].set(0, "")
		i.once(func(op fakeOp) bool { return op.What == "open" }, func(context.Context, fakeOp) error {
			i.world.kill(chain[0], map[uint16]uint64{0: 5})
			return nil
		})
		i.janitor()
		i.settle(chain[0])
		require.NoError(t, i.janitor().Problem())
		i.requireServed()
		i.requireStreams()
	})
}

// activeOf is the node whose copy is active, empty if there is none or if there are several.
func (w *fakeWorld) activeOf(vb uint16) (active string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, n := range w.nodes {
		if c := n.copies[vb]; c != nil && c.state == mcbp.VBucketActive {
			if active != "" {
				return ""
			}
			active = name
		}
	}
	return active
}

// The active of a vbucket is killed, and is back at once without its last writes, whatever is being done with the vbucket. Its replicas
// have them, and keep them.
func TestAnActiveIsKilledAtAnyPoint(t *testing.T) {
	killed := 0
	everyPoint(t, func(t *testing.T, i *interrupted, at int) {
		var active string
		i.world.setGate(func(_ context.Context, op fakeOp) error {
			if op.Number == at {
				if active = i.world.activeOf(op.VB); active != "" {
					i.world.kill(active, map[uint16]uint64{op.VB: 5})
				}
			}
			return nil
		})
		_, err := i.start().Wait(t.Context())
		require.NoError(t, err)
		if active != "" {
			killed++
		}
		if slices.Contains(i.chains().Nodes(), active) {
			i.settle(active)
		}
		i.repaired()
	})
	assertOften(t, killed)
}
