package rebalance

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/planner"
	"github.com/shearpin/shearpin/rebalance/internal/rebalancer"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// moveWorld is one vbucket on fake nodes, which the production code moves from any chain to any
// other, as a rebalance would. Its nodes are A (n0), B (n1), C (n2) and a new one, N (n3).
type moveWorld struct {
	*fakeCluster
}

const (
	nodeA = "n0"
	nodeB = "n1"
	nodeC = "n2"
	nodeN = "n3"
)

// allNodes returns the servers of the bucket.
func allNodes() []string { return []string{nodeA, nodeB, nodeC, nodeN} }

// inMoveWorld runs a test on a vbucket with a chain and, where that has an active, 100 documents.
// The last one is written durably during the move. Nothing may go wrong, and no data may be lost.
func inMoveWorld(t *testing.T, chain vbmap.Chain, test func(t *testing.T, w *moveWorld)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &moveWorld{&fakeCluster{t: t, world: newFakeWorld(4), store: store.NewMemory()}}
		w.open(4)
		defer func() { w.close() }()
		w.begin(chain)
		w.world.hasDurableWrites.Store(true)
		test(t, w)
		assert.Empty(t, w.world.violations)
	})
}

// begin creates the bucket, gives its vbucket the chain, and has the janitor create the copies.
func (w *moveWorld) begin(chain vbmap.Chain) {
	require.NoError(w.t, w.cluster.CreateBucket(w.t.Context(), BucketConfig{
		Name: "orders", VBuckets: 1, Replicas: len(chain) - 1, NoReplicas: len(chain) == 1,
	}))
	w.world.mu.Lock()
	for _, node := range w.world.nodes {
		clear(node.copies)
	}
	w.world.mu.Unlock()
	for _, node := range allNodes() {
		w.world.replications[node].set(0, "")
	}
	w.edit(func(doc *store.BucketDoc) { doc.Servers, doc.Map = allNodes(), vbmap.Map{chain} })
	require.NoError(w.t, w.cluster.janitor.Repairer.Forget(w.t.Context(), "orders")) // or the copies would count as lost
	if chain.Active() != "" {
		require.NoError(w.t, w.janitor().Problem())
		w.world.write(100)
	}
	synctest.Wait() // the agents may still be finding out whether their nodes are ready
	w.before = w.world.data()
}

func (w *moveWorld) edit(change func(doc *store.BucketDoc)) {
	_, err := w.cluster.buckets.Update(w.t.Context(), "orders", func(doc *store.BucketDoc) error {
		change(doc)
		return nil
	})
	require.NoError(w.t, err)
}

// move takes the vbucket to another chain, and returns the move's outcome.
func (w *moveWorld) move(wanted vbmap.Chain) error {
	ended := w.startMove(wanted)
	return (<-ended).err
}

// startMove does what a rebalance does before its moves, and starts the mover.
func (w *moveWorld) startMove(wanted vbmap.Chain) (ended chan movesEnd) {
	ctx, env := w.t.Context(), w.cluster
	epoch, err := env.buckets.NextEpoch(ctx)
	require.NoError(w.t, err)
	require.NoError(w.t, env.buckets.Claim(ctx, "orders", epoch))
	w.edit(func(doc *store.BucketDoc) { doc.Target = vbmap.Map{wanted} })
	_, err = env.nodes.Workers.Prepare(ctx, "orders", allNodes(), epoch)
	require.NoError(w.t, err)
	doc, err := env.buckets.Get(ctx, "orders")
	require.NoError(w.t, err)
	plans, err := planner.Moves(doc.Map, doc.Target)
	require.NoError(w.t, err)
	tracker := rebalancer.NewTracker(env.control.Rebalances, "r1", rebalancer.NewRunState())
	mover := rebalancer.NewMover(tracker, "orders", doc.Servers, workercmd.Token{Epoch: epoch, Owner: "rebalance r1"}, plans)
	ended = make(chan movesEnd, 1)
	_, err = env.system.Start(ctx, &moverHost{tracker: tracker, mover: mover, ended: ended})
	require.NoError(w.t, err)
	return ended
}

// moverHost takes the rebalancer's place as the process of a mover. It neither prepares nor
// finishes the bucket, so that a test sees exactly what the moves do and leave behind.
type moverHost struct {
	actors.Base
	tracker *rebalancer.Tracker
	mover   *rebalancer.Mover
	ended   chan<- movesEnd
}

type beginMoves struct{}

func (h *moverHost) Init(c *actors.Context) error {
	c.TrapExits()
	h.tracker.Begin(c)
	h.tracker.BeginBucket(c, "orders")
	c.Continue(beginMoves{})
	return nil
}

func (h *moverHost) HandleInfo(c *actors.Context, msg any) error {
	if _, begin := msg.(beginMoves); begin {
		h.mover.Begin(c, false)
	} else {
		h.mover.Handle(c, msg)
	}
	if !h.mover.Over {
		return nil
	}
	h.ended <- movesEnd{h.mover.Leftovers, h.mover.Err}
	return actors.Normal
}

func (h *moverHost) Terminate(c *actors.Context, _ error) { h.mover.End(c) }

// movesEnd is the outcome of the moves.
type movesEnd struct {
	leftovers []string
	err       error
}

// states returns the state of each existing copy, by node.
func (w *moveWorld) states() map[string]mcbp.VBucketState {
	w.world.mu.Lock()
	defer w.world.mu.Unlock()
	states := map[string]mcbp.VBucketState{}
	for name, node := range w.world.nodes {
		if c := node.copies[0]; c != nil {
			states[name] = c.state
		}
	}
	return states
}

// topology is that of a node's copy.
func (w *moveWorld) topology(node string) [][]string {
	w.world.mu.Lock()
	defer w.world.mu.Unlock()
	return w.world.nodes[node].copies[0].topology
}

// streams is consumer to producer.
func (w *moveWorld) streams() map[string]string {
	streams := map[string]string{}
	for _, node := range allNodes() {
		if producer := w.world.replications[node].stream(0); producer != "" {
			streams[node] = producer
		}
	}
	return streams
}

func (w *moveWorld) chain() vbmap.Chain { return w.chains()[0] }

// requireChain checks that map, copies, topology and streams are those of a chain, and
// that nothing is lost.
func (w *moveWorld) requireChain(chain vbmap.Chain) {
	w.t.Helper()
	states, streams := map[string]mcbp.VBucketState{}, map[string]string{}
	for _, replica := range chain.Replicas() {
		states[replica], streams[replica] = mcbp.VBucketReplica, chain.Active()
	}
	states[chain.Active()] = mcbp.VBucketActive
	require.Equal(w.t, chain, w.chain())
	require.Equal(w.t, states, w.states())
	require.Equal(w.t, streams, w.streams())
	require.Equal(w.t, [][]string{chain}, w.topology(chain.Active()))
	if len(w.before) > 0 {
		require.Equal(w.t, w.before, w.world.data())
	}
}

// journalOf lists the operations on the vbucket: changes, queries of the moves, and
// commits of its chain.
func journalOf(ops []fakeOp) []string {
	var done []string
	for _, op := range ops {
		switch op.What {
		case "prepare", "release", "query", "configuration", "node list", "history", "look":
		default:
			done = append(done, op.What+" "+op.Node)
		}
	}
	return done
}

// changesOf lists the changes that were made to the vbucket.
func changesOf(ops []fakeOp) []string {
	return slices.DeleteFunc(journalOf(ops), func(op string) bool { return strings.HasPrefix(op, "seqno ") })
}

// refuseAt refuses the nth occurrence of an operation on a node.
func (w *moveWorld) refuseAt(what, node string, nth int) {
	w.breakAt(what, node, nth, func(context.Context) error { return errInjected })
}

// breakAt injects a fault into the nth occurrence of an operation on a node, and no other.
func (w *moveWorld) breakAt(what, node string, nth int, with func(ctx context.Context) error) {
	seen := 0
	w.world.setGate(func(ctx context.Context, op fakeOp) error {
		w.world.mu.Lock()
		mine := op.What == what && op.Node == node
		if mine {
			seen++
		}
		mine = mine && seen == nth
		w.world.mu.Unlock()
		if mine {
			return with(ctx)
		}
		return nil
	})
}
