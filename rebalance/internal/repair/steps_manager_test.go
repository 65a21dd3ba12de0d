package repair_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unique"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/rebalance/internal/diverged"
	"github.com/shearpin/shearpin/rebalance/internal/move"
	"github.com/shearpin/shearpin/rebalance/internal/repair"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
	"github.com/shearpin/shearpin/rebalance/vbmap"
)

// The manager of steps_test.go. Its operations call the production code in the order in which
// packages failover, rebalancer and healing do, and turn each of its requests into a command.

// operation is a task that the manager runs to completion, unless it dies.
type operation struct {
	// kind is one of the cases of [manager.run].
	kind string
	// nodes are the nodes concerned, or the chain that a move leads to.
	nodes string
}

func (o operation) String() string { return strings.TrimSpace(o.kind + " " + o.nodes) }

type manager struct {
	*repair.Repairer
	operation
	now time.Time
	// send waits for the reply to a command. An unanswered command is not a separate step: nothing
	// happens between it and the previous one.
	send func(to string, c command, silent bool) reply
	// epoch is the bucket's. It only grows with a rebalance, so that other operations can lead back
	// to a known state.
	epoch uint64
	// lastHealth saves asking again before the next step.
	lastHealth atomic.Pointer[health]
}

func (m *manager) health() *health {
	if m.lastHealth.Load() == nil {
		health := m.send(theHealthCheck, command{}, true).health
		m.lastHealth.Store(&health)
	}
	return m.lastHealth.Load()
}

func newManager(o operation, memory repair.Memory, w *world, send func(string, command, bool) reply) *manager {
	m := &manager{operation: o, now: timeAt(w.ticks), epoch: w.epoch}
	m.send = func(to string, c command, silent bool) reply {
		if !silent {
			m.lastHealth.Store(nil)
		}
		return send(to, c, silent)
	}
	env := repair.Env{Workers: workers{m}, Maps: maps{m}, Saver: saver{m}, Log: slog.New(slog.DiscardHandler)}
	m.Repairer = repair.Remembering(env, memory, m.now)
	return m
}

// run reports whether the operation has succeeded.
func (m *manager) run(ctx context.Context) bool {
	switch m.kind {
	case "poll":
		return m.Watch(ctx, m.doc()) == nil
	case "janitor":
		return m.janitor(ctx, repair.Options{OnlyIfNeeded: true})
	case "failover":
		return m.failOver(ctx)
	case "move", "aborted move":
		return m.move(ctx, listOf(m.nodes))
	case "graceful failover":
		return m.move(ctx, vbmap.GracefulFailover(m.doc().Map, m.nodes)[0]) && m.failOver(ctx)
	case "add back":
		return m.addBack(ctx)
	case "move back":
		target := listOf(m.nodes)
		m.Reserve("b", []string{"a"}, vbmap.Map{target})
		return m.rejoin(ctx, "a") && m.move(ctx, target)
	case "rejoin":
		return m.rejoin(ctx, m.nodes)
	}
	panic(m.kind)
}

func (m *manager) read() stored { return m.send(theStore, command{verb: "read bucket"}, true).store }

func (m *manager) doc() store.BucketDoc {
	stored := m.read()
	doc := store.BucketDoc{
		Name: "b", UUID: "u", VBuckets: 1, Epoch: stored.epoch, Servers: listOf(stored.servers), Map: vbmap.Map{listOf(stored.chain)},
	}
	if stored.target != "" {
		doc.Target = vbmap.Map{listOf(stored.target)}
	}
	return doc
}

var errFailed = errors.New("no answer")

func (m *manager) step(to string, c command) error {
	switch m.send(to, c, false).status {
	case failed:
		return errFailed
	case needsRollback:
		return &dcp.ApplyError{ByVB: map[uint16]error{0: &dcp.RollbackRefused{}}}
	default:
		return nil
	}
}

func (m *manager) janitor(ctx context.Context, o repair.Options) bool {
	result := m.Bucket(ctx, "b", o)
	return len(result.Problems)+len(result.Held)+len(result.Kept) == 0
}

func (m *manager) failOver(ctx context.Context) bool {
	doc, gone := m.doc(), lists.Union(listOf(m.read().failedOver), listOf(m.nodes))
	slices.Sort(gone)
	check := m.DryRun(ctx, doc, gone, repair.RiskNothing, m.Workers.Heard, false)
	if len(check.Problems)+len(check.Losses) > 0 || len(lists.Exclude(doc.Map[0], gone...)) == 0 {
		return false
	}
	if m.step(theStore, command{verb: "fail over", nodes: textOf(gone)}) != nil {
		return false
	}
	result := m.Failover(ctx, "b", gone, repair.RiskNothing)
	return len(result.Problems)+len(result.Held) == 0
}

// move is a rebalance with one move.
func (m *manager) move(ctx context.Context, target vbmap.Chain) bool {
	m.epoch++
	if m.Claim(ctx, "b", m.epoch) != nil {
		return false
	}
	doc := m.doc()
	for _, node := range doc.Servers {
		if m.step(node, command{verb: "prepare"}) != nil {
			return false
		}
	}
	setTarget := func(target vbmap.Chain) bool {
		return m.step(theStore, command{verb: "write bucket", nodes: textOf(doc.Servers), topology: textOf(target)}) == nil
	}
	plan, _ := move.NewPlan(0, doc.Map[0], target)
	if !setTarget(target) || !m.drive(ctx, plan) {
		return false
	}
	answers := map[string]workercmd.Copies{}
	for _, node := range doc.Servers {
		answer, err := m.Workers.Ask(ctx, 0, "b", node, workercmd.Query{})
		if err != nil {
			return false
		}
		answers[node] = answer.(workercmd.Copies)
	}
	return len(repair.Differences(m.doc().Map, answers, nil)) == 0 && setTarget(nil)
}

// drive carries out the effects of a move, and reports whether it has been completed or aborted. A
// timer only fires when nothing else is left.
func (m *manager) drive(ctx context.Context, plan move.Plan) bool {
	machine := move.New(plan, workercmd.Token{Epoch: m.epoch}, move.Limits{CaughtUp: 1}, move.VerifyNothing)
	for effects := machine.Begin(); len(effects) > 0; effects = effects[1:] {
		switch e := effects[0].(type) {
		case move.Ask:
			if _, barrier := e.Command.(workercmd.ReadSeqno); barrier && m.kind == "aborted move" && m.hasBothChains(plan.From) {
				undo, _ := machine.Abort()
				effects = append(effects, undo...)
				continue
			}
			value, err := m.Workers.Ask(ctx, 0, "b", e.Node, e.Command)
			effects = append(effects, machine.Answered(e.ID, value, err)...)
		case move.Ready:
			effects = append(effects, machine.Proceed()...)
		case move.Commit:
			effects = append(effects, machine.Answered(e.ID, nil, m.commit(ctx, plan))...)
		case move.Finished:
			return e.Failure == nil || e.Failure.Why == move.Aborted
		}
	}
	return false
}

func (m *manager) commit(ctx context.Context, plan move.Plan) error {
	change := store.ChainChange{New: plan.New}
	err := m.Maps.UpdateChains(ctx, "b", m.epoch, change)
	if err == nil {
		_ = m.Moved(ctx, "b", change) // the rebalancer only logs this error
	}
	return err
}

func (m *manager) hasBothChains(node string) bool {
	return strings.Contains(m.send(node, command{verb: "query"}, true).node.topology, " ")
}

func (m *manager) addBack(ctx context.Context) bool {
	if m.Workers.Demote(ctx, "b", m.nodes, []uint16{0}) != nil {
		return false
	}
	return errors.Join(m.Save(ctx, m.doc(), m.nodes), m.Workers.Stop(ctx, "b", m.nodes)) == nil &&
		m.step(theStore, command{verb: "add back", nodes: m.nodes}) == nil
}

// rejoin prepares the rebalance for a node that has been added back.
func (m *manager) rejoin(ctx context.Context, node string) bool {
	if doc := m.doc(); !slices.Contains(doc.Servers, node) {
		if m.Workers.Demote(ctx, "b", node, []uint16{0}) != nil {
			return false
		}
		changes, err := m.Readmit(ctx, doc, []string{node})
		for _, change := range changes {
			doc.Map[0] = change.New
		}
		if err != nil || m.step(theStore, command{verb: "join", nodes: textOf(doc.Servers) + node, topology: textOf(doc.Map[0])}) != nil {
			return false
		}
	}
	return m.janitor(ctx, repair.Options{Discard: []string{node}, MustSave: true})
}

// workers implements [repair.Workers].
type workers struct{ m *manager }

func topologyText(topology [][]string) string {
	var chains []string
	for _, chain := range topology {
		chains = append(chains, textOf(chain))
	}
	return strings.Join(chains, " ")
}

func (a workers) Ask(_ context.Context, _ time.Duration, _, node string, c workercmd.Command) (any, error) {
	switch c := c.(type) {
	case workercmd.Query, workercmd.ReadHistory, workercmd.ReadSeqno:
		return a.query(node, c)
	case workercmd.ReadBackfill:
		if !a.m.send(node, command{verb: "read backfill", nodes: c.Consumer}, true).flag {
			return nil, errFailed
		}
		return workercmd.Backfill{Status: "in-memory"}, nil
	case workercmd.AwaitPersisted:
		return workercmd.Persisted{}, a.m.step(node, command{verb: "persist", to: c.Seqno})
	case workercmd.Expel:
		return workercmd.Expelled{}, a.m.step(node, command{verb: "expel", nodes: textOf(c.Consumers)})
	case workercmd.Release: // the model's streams have no owners
		return struct{}{}, nil
	}
	return nil, a.m.step(node, changeOf(c))
}

func changeOf(c workercmd.Command) command {
	switch c := c.(type) {
	case workercmd.Prepare:
		return command{verb: "prepare"}
	case workercmd.EnableTraffic:
		return command{verb: "admit", incarnation: c.Load}
	case workercmd.EndStreams:
		return command{verb: "end streams", nodes: textOf(c.Producers)}
	case workercmd.OpenStreams:
		return command{verb: "stream", nodes: c.Streams[0], flag: !c.Resume}
	case workercmd.SetStream:
		return command{verb: "stream", nodes: c.Producer}
	case workercmd.SetState:
		return command{verb: "set", state: c.State, topology: topologyText(c.Topology)}
	case workercmd.Takeover:
		return command{verb: "take over", nodes: c.Producer}
	case workercmd.DeleteCopy:
		return command{verb: "delete"}
	case workercmd.ApplyStates:
		apply := command{verb: "apply", nodes: c.Retain[0], flag: len(c.Delete) > 0, incarnation: c.Load}
		for _, s := range c.States {
			apply.state, apply.topology = s.State, topologyText(s.Topology)
		}
		return apply
	}
	panic(fmt.Sprintf("the model has no command %T", c))
}

func (a workers) query(node string, c workercmd.Command) (any, error) {
	r := a.m.send(node, command{verb: "query"}, a.m.kind == "poll")
	if r.status != succeeded {
		return nil, errFailed
	}
	switch c.(type) {
	case workercmd.ReadSeqno:
		if !r.node.admits {
			return nil, errFailed
		}
		seqnos := workercmd.Seqnos{High: r.node.high()}
		if r.node.history != "" {
			seqnos.Durable = workercmd.DurablePosition{UUID: r.node.uuid(), Prepared: r.node.preparedSeqno()}
		}
		return seqnos, nil
	case workercmd.ReadHistory:
		history := workercmd.History{High: r.node.high(), HighPrepared: r.node.preparedSeqno(), Load: r.node.incarnationID()}
		for entry := range slices.Chunk([]byte(r.node.history), 2) {
			history.Entries = append(history.Entries, kv.FailoverEntry{UUID: uint64(entry[0]), Seqno: uint64(entry[1])})
		}
		return history, nil
	}
	return r.node.copies(a.m.now), nil
}

func (a workers) Start(_ context.Context, _, node string) error {
	if a.m.send(node, command{verb: "start worker"}, true).status != succeeded {
		return errFailed
	}
	return nil
}

func (a workers) Stop(_ context.Context, _, node string) error {
	return a.m.step(node, command{verb: "stop worker"})
}

func (a workers) Renew(_ context.Context, _, node string) (workercmd.Confirmed, error) {
	switch r := a.m.send(node, command{verb: "stop worker"}, false); {
	case r.status != succeeded:
		return nil, errFailed
	case r.number == 0:
		return workercmd.Confirmed{}, nil
	default:
		return workercmd.Confirmed{0: r.number - 1}, nil
	}
}

func (a workers) Demote(_ context.Context, _, node string, vbs []uint16) error {
	return a.m.step(node, command{verb: "demote", flag: len(vbs) > 0})
}

func (a workers) Quiesce(
	_ context.Context, _, node string, _ func(context.Context, map[uint16]kv.VBucketInfo) bool,
) (*workercmd.Block, error) {
	r := a.m.send(node, command{verb: "quiesce"}, false)
	if r.status != succeeded || !r.flag {
		return nil, errFailed
	}
	return &workercmd.Block{Load: r.node.incarnationID()}, nil
}

// Drain is never called, because Quiesce shows the failover no copies.
func (workers) Drain(context.Context, string, string, workercmd.Block, func(context.Context, map[uint16]kv.VBucketInfo) bool) error {
	return errFailed
}

func (a workers) Admit(_ context.Context, _, node string, block workercmd.Block) error {
	return a.m.step(node, command{verb: "admit", incarnation: block.Load})
}

func (a workers) Heard(node string) bool { return a.m.health()[node[0]-'a'].audible }

func (workers) WritesFail(string) bool { return false }

func (a workers) LastHeard(node string) time.Time {
	return timeAt(a.m.health()[node[0]-'a'].noticed)
}

func (a workers) Interrupted(node string) time.Time { return a.LastHeard(node) }

// Newest answers as engines 8.0 do after a restart.
func (a workers) PurgeSeqnos(_ context.Context, _, _ string, vbs []uint16) (map[uint16]uint64, error) {
	return map[uint16]uint64{vbs[0]: 0}, nil
}

func (a workers) LowerTTLs(context.Context, store.BucketDoc, string, []uint16) ([]uint16, error) {
	return nil, nil
}

func (a workers) Newest(context.Context, string, string) (time.Time, error) {
	return a.m.now.Add(1), nil
}

func (workers) Create(context.Context, string, string) error { return nil }
func (workers) Dropped(string, error) (time.Time, bool)      { return time.Time{}, true }

// maps implements [repair.Maps].
type maps struct{ m *manager }

func (a maps) Get(context.Context, string) (store.BucketDoc, error) { return a.m.doc(), nil }
func (a maps) NextEpoch(context.Context) (uint64, error)            { return a.m.epoch, nil }

func (a maps) Claim(_ context.Context, _ string, epoch uint64) error {
	return a.m.step(theStore, command{verb: "claim", to: epoch})
}

func (a maps) UpdateChains(_ context.Context, _ string, _ uint64, changes ...store.ChainChange) error {
	return a.m.step(theStore, command{verb: "write chain", nodes: textOf(changes[0].New)})
}

func (a maps) UpdateClaimed(_ context.Context, _ string, _ uint64, edit func(*store.BucketDoc) error) (store.BucketDoc, error) {
	doc := a.m.doc()
	if err := edit(&doc); err != nil {
		return doc, err
	}
	write := command{verb: "write bucket", nodes: textOf(doc.Servers)}
	if doc.Target != nil {
		write.topology = textOf(doc.Target[0])
	}
	return doc, a.m.step(theStore, write)
}

func contentOf(value unique.Handle[string]) []byte {
	if value == (unique.Handle[string]{}) {
		return nil
	}
	return []byte(value.Value())
}

func (a maps) Gaps(context.Context, string) ([]byte, error) {
	return contentOf(a.m.send(theStore, command{verb: "read record"}, true).store.record), nil
}

// KeepGaps marks the writes of a failover, whose warnings come too late to count.
func (a maps) KeepGaps(_ context.Context, _ string, value []byte) error {
	return a.m.step(theStore, command{
		verb: "write record", value: unique.Make(string(value)), flag: strings.HasSuffix(a.m.kind, "failover"),
	})
}

func (maps) Check(context.Context, store.BucketDoc, map[string]workercmd.Copies) error { return nil }

func (maps) PublishTo(context.Context, string, string) error { return nil }
func (maps) Changed(string)                                  {}
func (maps) Publish(context.Context, string)                 {}

// saver implements [diverged.Saver].
type saver struct{ m *manager }

func (a saver) Marks(context.Context, string) (marks []diverged.Mark, err error) {
	if value := contentOf(a.m.send(theStore, command{verb: "read marks"}, true).store.marks); value != nil {
		err = json.Unmarshal(value, &marks)
	}
	return marks, err
}

func (a saver) KeepMarks(_ context.Context, _ string, marks []diverged.Mark) error {
	value, err := json.Marshal(marks)
	if err != nil {
		return err
	}
	return a.m.step(theStore, command{verb: "write marks", value: unique.Make(string(value))})
}

func (a saver) Save(_ context.Context, node string, what workercmd.Save) error {
	save := command{verb: "save"}
	for _, tail := range what.Tails {
		save.from, save.to = tail.From, tail.To
	}
	return a.m.step(node, save)
}
