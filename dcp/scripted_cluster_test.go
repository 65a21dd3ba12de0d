package dcp

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/supervisor"
)

// scriptedCluster is a manager with all its processes between scripted nodes.
type scriptedCluster struct {
	t       *testing.T
	limit   time.Duration
	ctx     context.Context
	limits  Limits
	log     *slog.Logger
	dial    func() (near, far net.Conn)
	tls     *tls.Config
	conns   int
	jitter  func(time.Duration) time.Duration
	metrics prometheus.Registerer
	nodes   map[string]*scriptedNode
	manager *Manager
	system  *actors.System
	events  *actors.Subscription[Event]
	tree    *actors.Subscription[supervisor.Event]
	started map[string]*actors.PID
	// c and p are the nodes' ends of the two connections once the replication is up.
	c, p *peer

	requireTraffic bool
}

// withScriptedCluster runs a test in virtual time, over pipes. prepare may change the cluster
// before the manager starts.
func withScriptedCluster(t *testing.T, prepare func(*scriptedCluster), story func(*scriptedCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &scriptedCluster{t: t, limit: time.Hour, dial: net.Pipe}
		s.open(prepare)
		story(s)
	})
}

// onTCP is withScriptedCluster in real time over loopback, for what pipes can't do.
func onTCP(t *testing.T, story func(*scriptedCluster)) {
	t.Helper()
	s := &scriptedCluster{t: t, limit: 20 * time.Second}
	s.dial = func() (near, far net.Conn) {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer listener.Close()
		near, err = net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		far, err = listener.Accept()
		require.NoError(t, err)
		return near, far
	}
	s.open(nil)
	story(s)
}

func (s *scriptedCluster) open(prepare func(*scriptedCluster)) {
	s.nodes, s.started = map[string]*scriptedNode{}, map[string]*actors.PID{}
	for _, name := range []string{"n0", "n1", "n2"} {
		s.nodes[name] = &scriptedNode{
			t: s.t, cluster: s, opened: make(chan *peer, 64), conns: map[net.Conn]bool{},
			replies: map[mcbp.Opcode]reply{},
		}
	}
	if prepare != nil {
		prepare(s)
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.limit)
	s.ctx, s.system = ctx, actors.NewSystem(actors.Options{})
	events, tree := actors.NewBus[Event](), actors.NewBus[supervisor.Event]()
	s.events, s.tree = events.Subscribe(1024), tree.Subscribe(1024)
	var err error
	s.manager, err = Start(ctx, Options{
		System: s.system, Bucket: "orders", Consumer: "n1", Connections: s.conns,
		Limits: s.limits, Log: s.log, Events: events, SupervisorEvents: tree,
		Metrics: s.metrics, Jitter: s.jitter, RequireTraffic: s.requireTraffic,
		Endpoints: func(node string) (kv.Endpoint, bool) {
			n, ok := s.nodes[node]
			return kv.Endpoint{
				Node: node, Addr: node + ".example:11210", Dial: n.connect, TLS: s.tls,
				Credentials: kv.Credentials{User: "manager", Password: "secret"}, AllowPlainAuth: true,
			}, ok
		},
	})
	require.NoError(s.t, err)
	s.t.Cleanup(func() {
		if err := s.manager.Stop(context.WithoutCancel(ctx)); !errors.Is(err, actors.NoProcess) { // the test may have stopped it
			assert.NoError(s.t, err)
		}
		assert.NoError(s.t, s.system.Close(context.WithoutCancel(ctx)))
		s.events.Close()
		s.tree.Close()
		cancel()
		for _, n := range s.nodes {
			n.close()
		}
	})
	require.NoError(s.t, s.manager.Prepare(ctx, 1))
	n := s.nodes["n1"]
	n.mu.Lock()
	n.requests = nil // these come from the search for an earlier manager's connections
	n.mu.Unlock()
}

// apply asks for streams from n0. -vb-1 asks for the end of a stream.
func (s *scriptedCluster) apply(vbs ...int) <-chan error {
	changes := map[uint16]string{}
	for _, vb := range vbs {
		if vb < 0 {
			changes[uint16(-vb-1)] = ""
			continue
		}
		changes[uint16(vb)] = "n0"
	}
	return s.in(func() error { return s.manager.Apply(s.ctx, 1, "", changes) })
}

func (s *scriptedCluster) takeover(vb uint16) <-chan error {
	return s.in(func() error { return s.manager.Takeover(s.ctx, 1, "move", vb, "n0") })
}

func (s *scriptedCluster) in(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

// replication waits until both connections are open.
func (s *scriptedCluster) replication() {
	s.c, s.p = s.nodes["n1"].open(), s.nodes["n0"].open()
}

// up opens streams. Their opaques count from 1.
func (s *scriptedCluster) up(vbs ...int) {
	done := s.apply(vbs...)
	if s.c == nil {
		s.replication()
	}
	var adds []mcbp.Frame
	for range vbs {
		adds = append(adds, s.c.read())
		assert.Equal(s.t, mcbp.OpDCPAddStream, adds[len(adds)-1].Opcode())
	}
	for i, add := range adds {
		s.request(add.VBucket(), uint32(i)+1)
		s.c.write(answerTo(add, mcbp.StatusSuccess))
	}
	require.NoError(s.t, next(s, done))
}

// request is a vbucket's STREAM_REQ and its answer, through the relay.
func (s *scriptedCluster) request(vb uint16, n uint32) {
	req := &mcbp.Packet{Opcode: mcbp.OpDCPStreamReq, VBucket: vb, Opaque: streamOpaque(n), Extras: make([]byte, 48)}
	s.c.write(req)
	assert.Equal(s.t, req.Frame(), s.p.read())
	ok := &mcbp.Packet{Magic: mcbp.MagicResponse, Opcode: mcbp.OpDCPStreamReq, Opaque: streamOpaque(n)}
	s.p.write(ok)
	assert.Equal(s.t, ok.Frame(), s.c.read())
}

func endOf(vb uint16, n uint32, reason mcbp.EndReason) *mcbp.Packet {
	return &mcbp.Packet{Opcode: mcbp.OpDCPStreamEnd, VBucket: vb, Opaque: streamOpaque(n), Extras: []byte{0, 0, 0, byte(reason)}}
}

// crash waits for the next crash to be published.
func (s *scriptedCluster) crash() ReplicationCrashed {
	for {
		if crash, ok := next(s, s.events.C()).(ReplicationCrashed); ok {
			return crash
		}
	}
}

// exit waits for the next exit that a supervisor sees.
func (s *scriptedCluster) exit() supervisor.Event {
	for {
		if e := s.event(); e.Kind == supervisor.ChildExited {
			return e
		}
	}
}

func (s *scriptedCluster) event() supervisor.Event {
	e := next(s, s.tree.C())
	if e.Kind == supervisor.ChildStarted {
		s.started[e.ID] = e.PID
	}
	return e
}

// process waits until a child with that name has started.
func (s *scriptedCluster) process(id string) *actors.PID {
	for s.started[id] == nil {
		s.event()
	}
	return s.started[id]
}

// quiet requires that nothing has died since the last check.
func (s *scriptedCluster) quiet() {
	s.t.Helper()
	synctest.Wait()
	for len(s.tree.C()) > 0 {
		e := s.event()
		assert.NotEqual(s.t, supervisor.ChildExited, e.Kind, "%s: %v", e.ID, e.Reason)
	}
}

// bothClosed requires that both sockets get closed, and returns the last frames on them.
func (s *scriptedCluster) bothClosed() (c, p []mcbp.Frame) { return s.c.rest(), s.p.rest() }

func (s *scriptedCluster) status() ReplicationStatus {
	status, err := s.manager.Status(s.ctx)
	require.NoError(s.t, err)
	require.Len(s.t, status.Links, 1)
	return status.Links[0]
}

// next waits for an expected value.
func next[T any](s *scriptedCluster, c <-chan T) T {
	s.t.Helper()
	var zero T
	select {
	case v, ok := <-c:
		require.True(s.t, ok, "the connection was closed")
		return v
	case <-time.After(s.limit):
		require.Fail(s.t, "nothing came")
		return zero
	}
}

// scriptedNode is a node that answers handshakes and statistics, and leaves everything after the
// DCP_OPEN to the test.
type scriptedNode struct {
	t       *testing.T
	cluster *scriptedCluster
	opened  chan *peer

	mu sync.Mutex
	// replies override the answer to an opcode.
	replies map[mcbp.Opcode]reply
	// stats are the keys and values for every STAT.
	stats   []string
	hanging bool
	deaf    bool
	// mute accepts connections and does nothing. trickle is the pause after each byte of an answer.
	mute     bool
	trickle  time.Duration
	requests []mcbp.Frame
	conns    map[net.Conn]bool
	wg       sync.WaitGroup
}

// peer is the node's end of an open DCP connection.
type peer struct {
	s      *scriptedCluster
	conn   net.Conn
	raw    net.Conn
	open   mcbp.Frame
	frames chan mcbp.Frame
	// gone is closed when the manager has closed the connection.
	gone chan struct{}
}

// reply returns the answer to a request. nil means silence, hangUp closes the connection.
type reply func(mcbp.Frame) *mcbp.Packet

func silent(mcbp.Frame) *mcbp.Packet { return nil }

func hangUp(mcbp.Frame) *mcbp.Packet { return &mcbp.Packet{Magic: noAnswer} }

// noAnswer is not a magic of the protocol.
const noAnswer mcbp.Magic = 1

func refuse(status mcbp.Status) reply {
	return func(f mcbp.Frame) *mcbp.Packet { return answerTo(f, status) }
}

// on overrides the answer to an opcode; nil restores it.
func (n *scriptedNode) on(op mcbp.Opcode, r reply) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.replies[op] = r
}

// open waits for a connection that is open. Earlier ones were closed because the other
// node refused theirs.
func (n *scriptedNode) open() *peer {
	n.cluster.t.Helper()
	for {
		p := next(n.cluster, n.opened)
		select {
		case <-p.gone:
		default:
			return p
		}
	}
}

func (n *scriptedNode) connect(ctx context.Context, _, _ string) (net.Conn, error) {
	n.mu.Lock()
	hanging := n.hanging
	n.mu.Unlock()
	if hanging {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	near, far := n.cluster.dial()
	n.mu.Lock()
	n.conns[far] = true
	n.mu.Unlock()
	n.wg.Go(func() { n.serve(far) })
	return near, nil
}

func (n *scriptedNode) close() {
	n.mu.Lock()
	for conn := range n.conns {
		_ = conn.Close()
	}
	n.mu.Unlock()
	n.wg.Wait()
}

// forsaken requires that nobody holds a connection to the node any more.
func (n *scriptedNode) forsaken() {
	n.cluster.t.Helper()
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	for conn := range n.conns {
		assert.ErrorIs(n.cluster.t, conn.SetDeadline(time.Time{}), io.ErrClosedPipe, "a connection is open")
	}
}

func (n *scriptedNode) receivedFrames() []mcbp.Frame {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.requests)
}

// serve answers until a DCP_OPEN succeeds. Then it only reads.
func (n *scriptedNode) serve(raw net.Conn) {
	defer raw.Close()
	n.mu.Lock()
	mute, trickle := n.mute, n.trickle
	n.mu.Unlock()
	if mute {
		<-n.cluster.ctx.Done()
		return
	}
	conn := raw
	if n.cluster.tls != nil {
		conn = tls.Server(raw, n.cluster.tls)
	}
	for {
		f, err := readOne(conn)
		if err != nil {
			return
		}
		n.mu.Lock()
		n.requests = append(n.requests, f)
		n.mu.Unlock()
		answer := n.answer(f)
		switch {
		case answer == nil:
			continue
		case answer.Magic == noAnswer:
			return
		}
		if _, err := writeSlowly(conn, append(n.statistics(f), answer.Frame()...), trickle); err != nil {
			return
		}
		if f.Opcode() == mcbp.OpDCPOpen && answer.Status == mcbp.StatusSuccess {
			p := &peer{s: n.cluster, conn: conn, raw: raw, open: f, frames: make(chan mcbp.Frame, 4096), gone: make(chan struct{})}
			n.opened <- p
			defer close(p.gone)
			defer close(p.frames)
			if n.deaf {
				<-n.cluster.ctx.Done()
				return
			}
			for {
				f, err := readOne(conn)
				if err != nil {
					return
				}
				p.frames <- f
			}
		}
	}
}

// virtually lets a puppet take some time.
func virtually(d time.Duration) { <-time.After(d) }

// writeSlowly pauses after each byte, in virtual time only.
func writeSlowly(w io.Writer, b []byte, pause time.Duration) (n int, err error) {
	if pause == 0 {
		return w.Write(b)
	}
	for ; n < len(b) && err == nil; n++ {
		_, err = w.Write(b[n : n+1])
		virtually(pause)
	}
	return n, err
}

func (n *scriptedNode) answer(f mcbp.Frame) *mcbp.Packet {
	n.mu.Lock()
	r := n.replies[f.Opcode()]
	n.mu.Unlock()
	if r != nil {
		return r(f)
	}
	answer := answerTo(f, mcbp.StatusSuccess)
	switch f.Opcode() {
	case mcbp.OpHello:
		answer.Value = f.Value()
	case mcbp.OpSASLListMechs:
		answer.Value = []byte("PLAIN")
	}
	return answer
}

// statistics are the answers before the empty one.
func (n *scriptedNode) statistics(f mcbp.Frame) (all []byte) {
	if f.Opcode() != mcbp.OpStat {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := 0; i < len(n.stats); i += 2 {
		answer := answerTo(f, mcbp.StatusSuccess)
		answer.Key, answer.Value = []byte(n.stats[i]), []byte(n.stats[i+1])
		all = answer.Append(all)
	}
	return all
}

func readOne(r io.Reader) (mcbp.Frame, error) {
	header := make([]byte, mcbp.HeaderLen)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, err
	}
	n, err := mcbp.FrameLen(header, mcbp.DefaultMaxBody)
	if err != nil {
		return nil, err
	}
	f := append(mcbp.Frame(header), make([]byte, n-mcbp.HeaderLen)...)
	_, err = io.ReadFull(r, f[mcbp.HeaderLen:])
	return f, err
}

// read returns the next frame that arrives at the node.
func (p *peer) read() mcbp.Frame {
	p.s.t.Helper()
	return next(p.s, p.frames)
}

// write sends frames in one write. The connection may close before everything is taken.
func (p *peer) write(frames ...*mcbp.Packet) {
	var b []byte
	for _, f := range frames {
		b = f.Append(b)
	}
	p.bytes(b)
}

func (p *peer) bytes(b []byte) { _, _ = p.conn.Write(b) }

// rest waits until the connection is closed, and returns what came before.
func (p *peer) rest() []mcbp.Frame {
	var all []mcbp.Frame
	late := time.After(p.s.limit)
	for {
		select {
		case f, ok := <-p.frames:
			if !ok {
				return all
			}
			all = append(all, f)
		case <-late:
			require.Fail(p.s.t, "the connection stayed open")
		}
	}
}

// receivedFrames waits until everything is idle, and returns the received frames.
func (p *peer) receivedFrames() []mcbp.Frame {
	synctest.Wait()
	var all []mcbp.Frame
	for {
		select {
		case f, ok := <-p.frames:
			if !ok {
				return all
			}
			all = append(all, f)
		default:
			return all
		}
	}
}
