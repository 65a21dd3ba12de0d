package repair

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/rebalance/store"
)

// The model of engines for explore_test.go. There is one vbucket, and each change takes one seqno.
// Agents never fail, but the manager may be unable to reach them.

// modelChange is an acknowledged write. No two have the same time.
type modelChange struct {
	at      time.Time
	durable bool
}

// engineCopy is a copy, in memory or on disk. Its slices are shared between states, and never
// changed in place.
type engineCopy struct {
	state    mcbp.VBucketState
	topology [][]string
	changes  []modelChange
	history  []kv.FailoverEntry
	// clean means that these files are from a clean stop.
	clean bool
}

func (c engineCopy) high() uint64 { return uint64(len(c.changes)) }

func (c engineCopy) preparedSeqno() (seqno uint64) {
	for i, change := range c.changes {
		if change.durable {
			seqno = uint64(i + 1)
		}
	}
	return seqno
}

// engineNode is an engine and its agent.
type engineNode struct {
	engineCopy
	disk, backup engineCopy
	up, admits   bool
	// incarnation counts the engine's starts.
	incarnation int
	// unreachable means that the manager can't reach the node's agent.
	unreachable bool
	// noticed is when a manager last heard from the engine, directly or through other agents.
	// stopped is the same, before it last went down.
	noticed, stopped time.Time
	// wanted is the producer that the agent keeps a stream from, and live means that
	// the stream is up.
	wanted string
	live   bool
	// confirmed is the most that the agent has seen the node confirm, nil if it has had no stream
	// since it was started.
	confirmed workercmd.Confirmed
	// hangs means that the links into the node carry nothing. heard is when each last did, by
	// producer. Slow links stay alive, but only deliver changes that a durable write waits for.
	hangs, slow bool
	heard       [4]time.Time
	// polled is when the agent last found that the node had all of its producer's changes, up to
	// polledSeqno.
	polled      time.Time
	polledSeqno uint64
}

var engineNames = []string{"a", "b", "c", "d"}

func (m *model) node(name string) *engineNode { return &m.nodes[slices.Index(engineNames, name)] }

// receives reports whether changes can get from a producer to a node.
func (n *engineNode) receives(producer string) bool {
	return n.live && !n.hangs && n.wanted == producer
}

func (n *engineNode) receive(changes []modelChange) {
	n.changes = changes
	n.confirmed = workercmd.Confirmed{0: max(n.confirmed[0], n.preparedSeqno())}
}

// branch begins a new branch of a copy's history.
func (m *model) branch(n *engineNode) {
	m.branches++
	n.history = slices.Concat([]kv.FailoverEntry{{UUID: m.branches, Seqno: n.high()}}, n.history)
}

var errModelDown = errors.New("the engine is down")

// connect opens the stream that a node wants.
func (m *model) connect(n *engineNode, rollBack bool) error {
	if n.live || n.wanted == "" {
		return nil
	}
	from := m.node(n.wanted)
	if !n.up || !from.up || n.hangs || from.state != mcbp.VBucketActive || n.state != mcbp.VBucketReplica {
		return errModelDown
	}
	if !m.oldAgents && (!n.admits || !from.admits) {
		return errModelDown
	}
	shared := 0
	for shared < min(len(n.changes), len(from.changes)) && n.changes[shared] == from.changes[shared] {
		shared++
	}
	if shared < len(n.changes) && !rollBack {
		return &dcp.ApplyError{ByVB: map[uint16]error{0: &dcp.RollbackRefused{}}}
	}
	n.receive(n.changes)
	n.live, n.history, n.changes = true, from.history, n.changes[:shared]
	n.disk.changes, n.disk.history = n.disk.changes[:min(shared, len(n.disk.changes))], n.history
	n.heard[slices.Index(engineNames, n.wanted)] = m.now
	return nil
}

// cut ends the streams from and into a node.
func (m *model) cut(name string) {
	m.node(name).live = false
	for i := range m.nodes {
		if m.nodes[i].wanted == name {
			m.nodes[i].live = false
		}
	}
}

// setState is on disk at once.
func (m *model) setState(name string, s workercmd.CopyState) {
	n := m.node(name)
	if n.state != s.State {
		m.cut(name)
		if s.State == mcbp.VBucketActive || n.history == nil {
			m.branch(n)
		}
	}
	n.state, n.topology = s.State, s.Topology
	n.disk = n.engineCopy
}

func (m *model) incarnationID(n *engineNode) string {
	if m.oldAgents {
		return ""
	}
	return strconv.Itoa(n.incarnation)
}

func (m *model) answer(n *engineNode) workercmd.Copies {
	answer := workercmd.Copies{
		Admits: n.admits, Copies: map[uint16]workercmd.Copy{}, Streams: map[uint16]string{}, Wanted: map[uint16]string{},
		Heard: map[string]time.Duration{}, Silent: map[string]time.Duration{},
	}
	answer.Load = m.incarnationID(n)
	lag := time.Duration(0)
	if n.state == mcbp.VBucketReplica && !n.polled.IsZero() && n.high() >= n.polledSeqno {
		lag = max(time.Millisecond, m.now.Sub(n.polled))
	}
	if n.state != mcbp.VBucketMissing {
		answer.Copies[0] = workercmd.Copy{
			State: n.state, Topology: n.topology, HighSeqno: n.high(), Complete: n.high(),
			HighPrepared: n.preparedSeqno(), Persisted: n.disk.high(), UUID: n.history[0].UUID,
			Lag: lag,
		}
	}
	if n.wanted != "" {
		answer.Wanted[0] = n.wanted
	}
	if n.live {
		answer.Streams[0] = n.wanted
	}
	for i, at := range n.heard {
		if silence := m.now.Sub(at); !at.IsZero() {
			answer.Heard[engineNames[i]] = silence.Truncate(time.Minute) + time.Minute
			if silence >= 2*time.Second {
				answer.Silent[engineNames[i]] = silence
			}
		}
	}
	return answer
}

// modelWorkers implements [Workers] and modelMaps [Maps].
type (
	modelWorkers struct{ *locked }
	modelMaps    struct{ *locked }
)

func (a modelWorkers) Ask(_ context.Context, _ time.Duration, _, node string, c workercmd.Command) (any, error) {
	a.Lock()
	defer a.Unlock()
	n := a.node(node)
	if !n.up || n.unreachable {
		return nil, errModelDown
	}
	switch c := c.(type) {
	case workercmd.Query:
		return a.answer(n), nil
	case workercmd.ReadHistory:
		return workercmd.History{Entries: n.history, High: n.high(), HighPrepared: n.preparedSeqno(), Load: a.incarnationID(n)}, nil
	case workercmd.EnableTraffic:
		n.admits = true
	case workercmd.EndStreams:
		if slices.Contains(c.Producers, n.wanted) {
			n.wanted, n.live = "", false
		}
	case workercmd.ApplyStates:
		if c.Retain[0] != n.wanted {
			n.wanted, n.live = "", false
		}
		for _, s := range c.States {
			a.setState(node, s)
		}
		if len(c.Delete) > 0 {
			n.engineCopy, n.disk = engineCopy{}, engineCopy{}
		}
	case workercmd.OpenStreams:
		n.wanted, n.live = c.Streams[0], n.live && n.wanted == c.Streams[0]
		return nil, a.connect(n, !c.Resume)
	}
	return nil, nil // the other commands have no answer
}

func (a modelWorkers) Stop(ctx context.Context, bucket, node string) error {
	_, err := a.Renew(ctx, bucket, node)
	return err
}

func (a modelWorkers) Renew(_ context.Context, _, node string) (confirmed workercmd.Confirmed, _ error) {
	a.Lock()
	defer a.Unlock()
	n := a.node(node)
	if n.unreachable {
		return nil, errModelDown
	}
	confirmed, n.confirmed, n.wanted = n.confirmed, nil, ""
	return confirmed, nil
}

func (a modelWorkers) LastHeard(node string) time.Time   { return a.ifKnown(a.node(node).noticed) }
func (a modelWorkers) Interrupted(node string) time.Time { return a.ifKnown(a.node(node).stopped) }

// ifKnown returns zero for a time before the manager started.
func (m *model) ifKnown(at time.Time) time.Time {
	if at.Before(m.managerSince) {
		return time.Time{}
	}
	return at
}

// Newest answers as engines 8.0 do after a restart.
func (a modelWorkers) PurgeSeqnos(_ context.Context, _, _ string, vbs []uint16) (map[uint16]uint64, error) {
	return map[uint16]uint64{vbs[0]: 0}, nil
}

func (a modelWorkers) LowerTTLs(context.Context, store.BucketDoc, string, []uint16) ([]uint16, error) {
	return nil, nil
}

func (a modelWorkers) Newest(context.Context, string, string) (time.Time, error) {
	return a.now.Add(1), nil
}

func (a modelWorkers) Heard(node string) bool                     { return a.audible(node) }
func (modelWorkers) WritesFail(string) bool                       { return false }
func (modelWorkers) Start(context.Context, string, string) error  { return nil }
func (modelWorkers) Create(context.Context, string, string) error { return nil }
func (modelWorkers) Admit(context.Context, string, string, workercmd.Block) error {
	return errModelDown
}
func (modelWorkers) Demote(context.Context, string, string, []uint16) error { return errModelDown }
func (modelWorkers) Dropped(string, error) (time.Time, bool)                { return time.Time{}, true }

func (modelWorkers) Quiesce(
	context.Context, string, string, func(context.Context, map[uint16]kv.VBucketInfo) bool,
) (*workercmd.Block, error) {
	return nil, errModelDown
}

func (modelWorkers) Drain(context.Context, string, string, workercmd.Block, func(context.Context, map[uint16]kv.VBucketInfo) bool) error {
	return errModelDown
}

func (m modelMaps) Get(context.Context, string) (store.BucketDoc, error) { return m.doc(), nil }

func (m modelMaps) UpdateChains(_ context.Context, _ string, _ uint64, changes ...store.ChainChange) error {
	m.chain = changes[0].New
	return nil
}

func (m modelMaps) UpdateClaimed(_ context.Context, _ string, _ uint64, edit func(*store.BucketDoc) error) (store.BucketDoc, error) {
	doc := m.doc()
	err := edit(&doc)
	m.servers = doc.Servers
	return doc, err
}

func (m modelMaps) KeepGaps(_ context.Context, _ string, value []byte) error {
	m.stored = string(value)
	return nil
}

func (m modelMaps) Gaps(context.Context, string) ([]byte, error) {
	if m.stored == "" {
		return nil, nil
	}
	return []byte(m.stored), nil
}

func (modelMaps) Check(context.Context, store.BucketDoc, map[string]workercmd.Copies) error {
	return nil
}
func (m modelMaps) NextEpoch(context.Context) (uint64, error)     { return m.epoch, nil }
func (modelMaps) Claim(context.Context, string, uint64) error     { return nil }
func (modelMaps) PublishTo(context.Context, string, string) error { return nil }
func (modelMaps) Changed(string)                                  {}
func (modelMaps) Publish(context.Context, string)                 {}
