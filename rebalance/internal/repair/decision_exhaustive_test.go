package repair

import (
	"errors"
	"flag"
	"fmt"
	"iter"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/insync"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/vbmap"
	"github.com/shearpin/shearpin/test/long"
	"github.com/shearpin/shearpin/test/race"
	"github.com/shearpin/shearpin/test/seeds"
)

// Decisions must be right in states that nobody has thought of. So all states of three nodes can be
// tried, and with fewer histories those of four: every chain, every fast-forward chain, every state
// and a few histories for each copy, every set of silent nodes. The decisions are carried out on a
// model of the nodes, completely and in part, and the tests check the invariants.

// modelCopy is a node's copy in the model. The model knows every single write.
type modelCopy struct {
	Copy
	writes writes
	// excluded means that other copies have every write that this one has confirmed.
	excluded bool
}

// writes is a set of (branch, seqno), one bit each.
type writes uint64

func (w writes) with(uuid, seqno uint64) writes { return w | 1<<(uuid*8+seqno) }

// modelCopies returns every copy that a node may have at the beginning, the missing one first.
// Pending copies belong to takeovers, and have no branch of their own.
func modelCopies() []modelCopy {
	histories := []struct {
		high uint64
		log  []kv.FailoverEntry
	}{
		{0, []kv.FailoverEntry{{UUID: 1, Seqno: 0}}},
		{2, []kv.FailoverEntry{{UUID: 1, Seqno: 0}}},
		{4, []kv.FailoverEntry{{UUID: 1, Seqno: 0}}},
		{3, []kv.FailoverEntry{{UUID: 2, Seqno: 2}, {UUID: 1, Seqno: 0}}},
		{2, []kv.FailoverEntry{{UUID: 3, Seqno: 2}, {UUID: 1, Seqno: 0}}},
	}
	copies := []modelCopy{{}}
	for _, state := range []mcbp.VBucketState{mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead} {
		for i, h := range histories {
			if state == mcbp.VBucketPending && i > 2 {
				continue
			}
			c := copyOf(state, h.high, h.log)
			copies = append(copies, modelCopy{Copy: c, writes: allWritesOf(c)})
		}
	}
	return copies
}

// damagedCopies are what a killed engine, an old disk and a broken stream leave behind: copies
// inside a snapshot, durable writes that other copies have lost, and actives that went on without
// them. Some usual ones come after them.
func damagedCopies() []modelCopy {
	log := first
	killed := []kv.FailoverEntry{{UUID: 2, Seqno: 2}, {UUID: 1, Seqno: 0}}
	copies := []modelCopy{
		{Copy: unfinished(copyOf(mcbp.VBucketReplica, 4, log), 0), writes: writes(0).with(1, 3)},
		{Copy: unfinished(copyOf(mcbp.VBucketReplica, 4, log), 2), writes: writes(0).with(1, 1).with(1, 2).with(1, 4)},
	}
	for _, c := range []Copy{
		copyOf(mcbp.VBucketReplica, 4, log), copyOf(mcbp.VBucketDead, 4, log), copyOf(mcbp.VBucketActive, 3, killed),
		copyOf(mcbp.VBucketReplica, 3, killed),
	} {
		c.HighPrepared = c.HighSeqno
		copies = append(copies, modelCopy{Copy: c, writes: allWritesOf(c)})
	}
	usual := modelCopies()
	for _, i := range []int{0, 1, 2, 5, 7, 8, 15, 16, 18} {
		copies = append(copies, usual[i])
	}
	return copies
}

// allWritesOf returns the writes of a copy that has its complete history.
func allWritesOf(c Copy) (all writes) {
	upper := c.HighSeqno
	for _, branch := range c.FailoverLog {
		for seqno := branch.Seqno + 1; seqno <= upper; seqno++ {
			all = all.with(branch.UUID, seqno)
		}
		upper = branch.Seqno
	}
	return all
}

// upTo returns the writes up to seqno.
func (w writes) upTo(seqno uint64) (kept writes) {
	for bit := range 64 {
		if uint64(bit%8) <= seqno {
			kept |= w & (1 << bit)
		}
	}
	return kept
}

// counting returns the writes that the copy is certain to have. It may lack any write of an
// incomplete snapshot.
func (c modelCopy) counting() writes { return c.writes.upTo(c.completeSeqno()) }

// durable returns the writes that were acknowledged as durable, as far as the copy can know.
func (c modelCopy) durable() writes {
	if c.excluded {
		return 0
	}
	return c.writes.upTo(c.HighPrepared)
}

// chainsOf returns every chain of a length, undefined members last.
func chainsOf(nodes []string, length int) []vbmap.Chain {
	chains := []vbmap.Chain{vbmap.Chain{}.Aligned(length)}
	var extend func(vbmap.Chain)
	extend = func(c vbmap.Chain) {
		if len(c) == length {
			return
		}
		for _, node := range nodes {
			if !c.Contains(node) {
				longer := append(c.Clone(), node)
				chains = append(chains, longer.Aligned(length))
				extend(longer)
			}
		}
	}
	extend(nil)
	return chains
}

// chainsInForce has every chain of up to three members. Names are symmetric, so one
// order covers all.
func chainsInForce() []vbmap.Chain {
	return []vbmap.Chain{
		{"A"},
		{""},
		{"A", "B"},
		{"A", ""},
		{"", ""},
		{"A", "B", "C"},
		{"A", "B", ""},
		{"A", "", ""},
		{"", "", ""},
	}
}

// allStates makes the tests complete, which takes minutes.
var allStates = flag.Bool("janitor.all", false, "try the janitor's decisions in every state of a vbucket's copies, not in a sample of them")

// janitorCases returns the numbers of the cases to try: all, or a random sample. A failure prints
// its case. The stride is a prime above the number of copies that a node may have, so that every
// copy comes up on every node.
func janitorCases(number int) iter.Seq[int] {
	stride := long.Choose(307, 47)
	if *allStates {
		stride = 1
	}
	return func(yield func(int) bool) {
		for i := seeds.Rand().IntN(stride); i < number; i += stride {
			if !yield(i) {
				return
			}
		}
	}
}

func TestJanitorDecisionExhaustively(t *testing.T) {
	race.Never(t)
	t.Parallel()
	checkDecisions(t, modelCopies(), modelCopies(), modelCopies())
}

// checkDecisions has the janitor decide on nodes with any of their candidates, for each chain and
// fast-forward chain. Nodes without candidates have no copy.
func checkDecisions(t *testing.T, candidates ...[]modelCopy) {
	t.Helper()
	number := 1
	for _, copies := range candidates {
		number *= len(copies)
	}
	for _, chain := range chainsInForce() {
		for _, fast := range append(chainsOf(modelNodes[:len(candidates)], len(chain)), nil) {
			if len(candidates) == len(modelNodes) && !namesInOrder(chain, fast) {
				continue
			}
			t.Run(fmt.Sprintf("%v to %v", chain, fast), func(t *testing.T) {
				t.Parallel()
				for i := range janitorCases(number) {
					m := janitorModel{chain: chain, fast: fast}
					for node, copies := range candidates {
						m.copies[node] = copies[i%len(copies)]
						m.copies[node].excluded = m.copies[node].excluded && chain.Contains(modelNodes[node])
						i /= len(copies)
					}
					if err := m.check(); err != nil {
						require.NoErrorf(t, err, "%v", &m)
					}
				}
			})
		}
	}
}

// Whatever killed engines, old disks and broken streams have left behind: no decision loses a
// durable write, and there are never two actives.
func TestNoDecisionLosesDurableWrites(t *testing.T) {
	t.Parallel()
	checkDecisions(t, damagedCopies(), damagedCopies(), damagedCopies())
}

// The same holds if other copies have every write that the second node has confirmed. Its other
// data blocks no repair.
func TestNoDecisionLosesDurableWritesForAnExcludedCopy(t *testing.T) {
	t.Parallel()
	second := damagedCopies()
	for i := range second {
		second[i].excluded = second[i].isReplicatedOnly()
	}
	checkDecisions(t, damagedCopies(), second, damagedCopies())
}

// After an interrupted move, the map and the states of the copies are from different times. For any
// of them, in the end exactly one copy is active, no acknowledged write is lost, the chain is as
// long as before, and another run changes nothing.
func TestHistory_22_TheJanitorRepairsEveryInterruptedMove(t *testing.T) {
	race.Never(t)
	t.Parallel()
	var candidates []modelCopy
	for i, c := range modelCopies() {
		// For each state except pending: an empty copy, one with the whole first branch, and one
		// with its own branch.
		if kept := [...]int{0, 1, 3, 4, 6, 8, 9, 13, 14, 16, 17}; slices.Contains(kept[:], i) {
			candidates = append(candidates, c)
		}
	}
	checkDecisions(t, candidates, candidates, candidates, candidates)
}

// namesInOrder reports whether the members of fast that are not in chain are sorted by name. Other
// orders are equivalent.
func namesInOrder(chain, fast vbmap.Chain) bool {
	others := lists.Exclude(fast, chain...)
	for i, node := range others {
		if node != lists.Exclude(modelNodes[:], chain...)[i] {
			return false
		}
	}
	return true
}

// modelNodes are the servers.
var modelNodes = [4]string{"A", "B", "C", "D"}

// janitorModel is one vbucket of a cluster.
type janitorModel struct {
	chain, fast vbmap.Chain
	copies      [4]modelCopy // of modelNodes
	// branches numbers the failover entries that the model makes.
	branches uint64
}

func (m *janitorModel) String() string {
	text := fmt.Sprintf("chain %v, fast-forward %v:", m.chain, m.fast)
	for i, node := range modelNodes {
		c := m.copies[i]
		text += fmt.Sprintf(" %s %v %d of %d, durable %d, %v;",
			node, c.State, c.completeSeqno(), c.HighSeqno, c.HighPrepared, c.FailoverLog)
	}
	return text
}

// on returns a node's copy. The undefined node has none.
func (m *janitorModel) on(node string) *modelCopy {
	for i := range modelNodes {
		if modelNodes[i] == node {
			return &m.copies[i]
		}
	}
	return &modelCopy{}
}

// decide lets all nodes answer but the silent ones.
func (m *janitorModel) decide(silent ...string) Decision {
	c := Case{Chain: m.chain, FastForward: m.fast, Servers: modelNodes[:], Copies: make(map[string]Copy,
		len(modelNodes)), Gaps: map[string]insync.Gap{}}
	for i, node := range modelNodes {
		if m.copies[i].excluded && m.chain.Contains(node) {
			c.Gaps[node] = insync.Gap{Excluded: true}
		}
		if !slices.Contains(silent, node) {
			c.Copies[node] = m.copies[i].Copy
		}
	}
	return Decide(c)
}

// check decides, carries out the decision, and returns what went wrong.
func (m *janitorModel) check() error {
	decision := m.decide()
	if err := m.checkWithoutLogs(decision); err != nil {
		return err
	}
	if decision.Hold != nil {
		return m.checkHold(decision)
	}
	after := *m
	for round := 0; ; round++ {
		if err := after.checkParts(decision); err != nil {
			return err
		}
		after = after.carryOut(decision)
		if !decision.Again {
			break
		}
		if round == 3 {
			return errors.New("no end")
		}
		decision = after.decide()
		if decision.Hold != nil {
			return fmt.Errorf("then held: %v", decision.Hold)
		}
	}
	if err := m.checkOutcome(&after); err != nil {
		return err
	}
	again := after.decide()
	if again.Hold != nil || again.Again || len(again.Actions) > 0 ||
		!again.Chain.Equal(decision.Chain) || !slices.Equal(again.Streams, decision.Streams) {
		return fmt.Errorf("not idempotent: %+v, then %+v", decision, again)
	}
	return nil
}

// checkWithoutLogs decides without failover logs. The result must be the same, or a hold that asks
// for them.
func (m *janitorModel) checkWithoutLogs(want Decision) error {
	bare := *m
	for i := range bare.copies {
		bare.copies[i].FailoverLog = nil
	}
	got := bare.decide()
	switch {
	case want.Hold.NeedsHistory():
		return errors.New("logs asked for that were read")
	case got.Hold.NeedsHistory():
		if len(got.Hold.Nodes) == 0 || slices.ContainsFunc(got.Hold.Nodes, func(node string) bool {
			return !m.on(node).hasData() && m.on(node).State != mcbp.VBucketActive
		}) {
			return fmt.Errorf("useless question for logs of %v", got.Hold.Nodes)
		}
		return nil
	case (got.Hold == nil) != (want.Hold == nil), !got.Chain.Equal(want.Chain), !slices.Equal(got.Streams, want.Streams),
		!slices.EqualFunc(got.Actions, want.Actions, equalActions), !slices.Equal(got.Kept, want.Kept), got.Again != want.Again:
		return fmt.Errorf("with logs %+v, without %+v", want, got)
	}
	return nil
}

func equalActions(a, b Action) bool {
	return a.Node == b.Node && a.State == b.State && slices.EqualFunc(a.Topology, b.Topology, slices.Equal)
}

func (m *janitorModel) checkHold(d Decision) error {
	if len(d.Actions) > 0 || len(d.Streams) > 0 || d.Again || !d.Chain.Equal(m.chain) {
		return fmt.Errorf("held and changed: %+v", d)
	}
	// If all nodes have answered, only conflicting data may prevent a repair.
	var all writes
	for _, c := range m.copies {
		all |= c.writes
	}
	if d.Hold.Why == Conflict {
		for i, node := range modelNodes {
			c := m.copies[i]
			if c.writes == all && c.State == mcbp.VBucketActive && node == m.chain.Active() {
				return fmt.Errorf("%s is active, is the map's and has everything, yet: %v", node, d.Hold)
			}
		}
	}
	return nil
}

// checkParts carries out every subset of the actions.
func (m *janitorModel) checkParts(d Decision) error {
	if len(d.Chain) != len(m.chain) {
		return fmt.Errorf("chain length changed: %v", d.Chain)
	}
	if err := vbmap.Validate(vbmap.Map{d.Chain}, vbmap.Rules{Nodes: modelNodes[:]}); err != nil {
		return err
	}
	before := m.actives()
	for subset := range 1 << len(d.Actions) {
		part := *m
		part.chain = d.Chain
		for i, action := range d.Actions {
			if subset&(1<<i) != 0 {
				part.act(action)
			}
		}
		if part.actives() > max(1, before) {
			return fmt.Errorf("%d actives after part %b of %+v", part.actives(), subset, d.Actions)
		}
		if lost := m.all() &^ part.all() &^ m.lostTails(d.Chain.Active()); lost != 0 {
			return fmt.Errorf("writes %b lost after part %b of %+v", lost, subset, d.Actions)
		}
	}
	return nil
}

// lostTails returns the plain writes that the active has sent to others and then lost, because its
// engine was killed.
func (m *janitorModel) lostTails(active string) (tails writes) {
	a := m.on(active)
	if !a.hasData() {
		return 0
	}
	for _, entry := range a.FailoverLog {
		for _, c := range m.copies {
			if c.isReplicatedOnly() {
				tails |= c.counting() &^ c.durable() & (0xff << (8 * entry.UUID))
			}
		}
	}
	return tails
}

// checkOutcome compares the beginning with the end.
func (m *janitorModel) checkOutcome(after *janitorModel) error {
	node := after.chain.Active()
	active := after.on(node)
	if after.actives() != 1 || active.State != mcbp.VBucketActive {
		return fmt.Errorf("%d actives at the end, %q is %v", after.actives(), node, active.State)
	}
	excluded := insync.Topology(after.chain, func(node string) bool { return m.on(node).excluded })
	if len(active.Topology) != 1 || (!slices.Equal(active.Topology[0], after.chain) && !slices.Equal(active.Topology[0], excluded)) {
		return fmt.Errorf("topology %v of chain %v", active.Topology, after.chain)
	}
	members := lists.Union(m.chain.Members(), m.fast.Members())
	for i, member := range modelNodes {
		c := m.copies[i]
		if active.writes == 0 && c.writes != 0 && slices.Contains(members, member) {
			return fmt.Errorf("%s is active and empty, %s had data", node, member)
		}
		if lost := c.durable() &^ after.all(); lost != 0 {
			return fmt.Errorf("durable writes %b of %s are lost", lost, member)
		}
		if lost := c.durable() &^ active.writes; lost != 0 && c.isReplicatedOnly() && slices.Contains(members, member) {
			return fmt.Errorf("%s serves without durable writes %b of %s", node, lost, member)
		}
		if c.State != mcbp.VBucketActive && c.State != mcbp.VBucketDead {
			continue
		}
		if lost := c.writes &^ after.all(); lost != 0 {
			return fmt.Errorf("writes %b of %s, which was or may have been active, are lost", lost, member)
		}
	}
	return nil
}

func (m *janitorModel) actives() int {
	n := 0
	for _, c := range m.copies {
		if c.State == mcbp.VBucketActive {
			n++
		}
	}
	return n
}

// all returns every write that some copy can be relied on for.
func (m *janitorModel) all() writes {
	var all writes
	for _, c := range m.copies {
		all |= c.counting()
	}
	return all
}

// carryOut returns the cluster after all actions and streams.
func (m *janitorModel) carryOut(d Decision) janitorModel {
	after := *m
	after.chain = d.Chain
	for _, action := range d.Actions {
		after.act(action)
	}
	for _, stream := range d.Streams {
		source, consumer := after.on(stream.Producer), after.on(stream.Consumer)
		consumer.HighSeqno, consumer.UUID, consumer.FailoverLog = source.HighSeqno, source.UUID, source.FailoverLog
		consumer.HighPrepared, consumer.Unfinished = source.HighPrepared, false
		consumer.writes = source.writes
	}
	return after
}

// act is SET_VBUCKET or DEL_VBUCKET.
func (m *janitorModel) act(a Action) {
	c := m.on(a.Node)
	if a.State == mcbp.VBucketMissing {
		*c = modelCopy{}
		return
	}
	if !c.exists() || (a.State == mcbp.VBucketActive && c.State != mcbp.VBucketActive) {
		m.branches++
		c.UUID = 100 + m.branches
		c.FailoverLog = append([]kv.FailoverEntry{{UUID: c.UUID, Seqno: c.completeSeqno()}}, c.FailoverLog...)
		c.Unfinished = false
	}
	c.State, c.Topology = a.State, a.Topology
}

// The members of both chains must have answered. If none of them is active, all servers must have.
func TestJanitorDecisionWaits(t *testing.T) {
	race.Never(t)
	states := []mcbp.VBucketState{mcbp.VBucketMissing, mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead}
	for _, chain := range chainsOf(modelNodes[:3], 2) {
		for _, fast := range append(chainsOf(modelNodes[:3], 2), nil) {
			members := lists.Union(chain.Members(), fast.Members())
			for i := 0; i < 5*5*5; i += long.Choose(11, 1) {
				m := janitorModel{chain: chain, fast: fast}
				for node, state := range []mcbp.VBucketState{states[i%5], states[i/5%5], states[i/25]} {
					m.copies[node] = modelCopy{Copy: copyOf(state, 5, first)}
				}
				for silent := range 1 << len(modelNodes) {
					m.checkSilence(t, members, silent)
				}
			}
		}
	}
}

func (m *janitorModel) checkSilence(t *testing.T, members []string, mask int) {
	t.Helper()
	var silent, missed []string
	memberActive := false
	for i, node := range modelNodes {
		switch {
		case mask&(1<<i) != 0:
			silent = append(silent, node)
			if slices.Contains(members, node) {
				missed = append(missed, node)
			}
		case slices.Contains(members, node) && m.copies[i].State == mcbp.VBucketActive:
			memberActive = true
		}
	}
	if len(missed) == 0 && !memberActive {
		missed = silent
	}
	decision := m.decide(silent...)
	waits := decision.Hold != nil && decision.Hold.Why == NoAnswer
	if waits != (len(missed) > 0) || (waits && !slices.Equal(decision.Hold.Nodes, missed)) {
		require.Failf(t, "wrong nodes waited for", "%v: %v silent: %+v", m, silent, decision)
	}
	for _, action := range decision.Actions {
		if slices.Contains(silent, action.Node) {
			require.Failf(t, "a silent node is to change", "%v: %v silent: %+v", m, silent, decision)
		}
	}
}

// A node that was failed over counts as gone, whether it answers or not.
func TestJanitorDecisionWithoutAFailedOverNode(t *testing.T) {
	race.Never(t)
	states := []mcbp.VBucketState{mcbp.VBucketMissing, mcbp.VBucketActive, mcbp.VBucketReplica, mcbp.VBucketPending, mcbp.VBucketDead}
	nodes := modelNodes[:3]
	for _, chain := range chainsOf(nodes, 2) {
		for _, fast := range append(chainsOf(nodes, 2), nil) {
			for i := 0; i < 5*5*5; i += long.Choose(11, 1) {
				copies := map[string]Copy{}
				for node, state := range []mcbp.VBucketState{states[i%5], states[i/5%5], states[i/25]} {
					copies[nodes[node]] = copyOf(state, uint64(5-node), first)
				}
				for _, gone := range nodes {
					answers := Case{Chain: chain, FastForward: fast, Servers: nodes, FailedOver: []string{gone}, Copies: copies}
					silent := answers
					silent.Copies = maps.Clone(copies)
					delete(silent.Copies, gone)
					reduced := Case{
						Chain: chain.Without(gone), FastForward: fast.Without(gone),
						Servers: lists.Exclude(nodes, gone), Copies: silent.Copies,
					}
					want := Decide(reduced)
					if want.Hold != nil {
						want.Chain = chain // the current chain is not changed
					}
					if !assert.ObjectsAreEqual(want, Decide(answers)) || !assert.ObjectsAreEqual(want, Decide(silent)) {
						require.Failf(t, "it counts", "%+v: %+v, not %+v", answers, Decide(answers), want)
					}
					for _, action := range want.Actions {
						require.NotEqual(t, gone, action.Node)
					}
				}
			}
		}
	}
}
