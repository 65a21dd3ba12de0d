package health

import (
	"context"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/rebalance/internal/util/lists"
	"github.com/shearpin/shearpin/supervisor"
)

// Connection is a connection for health checks of a node.
type Connection interface {
	// Noop returns when the node has answered.
	Noop(ctx context.Context) error
	Version(ctx context.Context) (string, error)
	// Unready returns the buckets that the node does not serve, and whether it is loading them. If
	// one can't be loaded, the error is a *[Trouble].
	Unready(ctx context.Context, buckets []string) (loading map[string]bool, err error)
	// Usage returns the buckets' memory and disk usage.
	Usage(ctx context.Context, buckets []string) (map[string]Usage, error)
	// Machine returns the report of the node's agent, or nil if there is none.
	Machine(ctx context.Context) (*Report, error)
	// Done is closed when the connection has ended.
	Done() <-chan struct{}
	Close() error
}

// Options configure a [Monitor].
type Options struct {
	// Nodes returns the names of all current nodes. They may change between calls.
	Nodes func() []string
	// Buckets returns the buckets that a node should have.
	Buckets func(node string) []string
	// Former returns the buckets that a failed-over node may still have. The monitor keeps reading
	// their statistics, because disk failures only show in a bucket's statistics. Former may be
	// nil.
	Former func(node string) []string
	// Connect connects to a node, whose address may have changed since the last call. If Connect is
	// nil, no node is checked.
	Connect func(ctx context.Context, node string) (Connection, error)
	// Clock returns the time that a node's engine shows, or the zero time if it shows none. It asks
	// on a connection to the given bucket. Only [Monitor.CheckClocks] calls it.
	Clock func(ctx context.Context, node, bucket string) (time.Time, error)
	// LacksBucket reports whether an error of Clock means that the engine hasn't got the bucket.
	LacksBucket func(err error) bool
	// SlowClock is called after each check that finds a node's clock behind, and once more when
	// that clock is right again. Until that last call succeeds, the clock still counts as wrong.
	SlowClock func(ctx context.Context, node string) error
	// Lookups describes any problem with resolving a node's host name. It must not
	// block, and may be nil.
	Lookups func(ctx context.Context, node string) string
	// Heard returns when nodes last sent something over connections that do not go through
	// [Monitor.Listen]. It must not block.
	Heard func() map[string]time.Time
	// Frozen is how long a node may send nothing during a check before it counts as frozen.
	Frozen time.Duration
	// Silent returns the error for requests to a node that no longer answers.
	Silent func(Node) error
	// Changed is called for each change, in order. It must not block.
	Changed func(Change)
	// Measured is called when [Monitor.Node] shows the report that [MeasureNow] has asked for. It
	// must not block.
	Measured func()
	Log      *slog.Logger
}

// Monitor continuously checks the health of all nodes. Its methods never wait for a node, and may
// be called from any goroutine.
type Monitor struct {
	Options

	clocks engineClocks

	mu    sync.Mutex
	known map[string]Node
	// usage has each node's last reported usage, by bucket.
	usage    map[string]map[string]Usage
	heard    map[string]time.Time
	refusing map[string][]string
	backlogs map[string]backlogs
	// requests has the context that all requests to a node share, by node.
	requests map[string]requestScope
}

// New returns a monitor. All nodes are unknown until its [Monitor.Child] runs.
func New(o Options) *Monitor {
	return &Monitor{
		Options: o, known: map[string]Node{}, usage: map[string]map[string]Usage{},
		heard: map[string]time.Time{}, requests: map[string]requestScope{}, backlogs: map[string]backlogs{},
	}
}

// Node returns the state of a node. It is [cluster.NodeUnknown] if the node has not answered yet,
// or is not a member.
func (m *Monitor) Node(name string) Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, ok := m.known[name]; ok {
		return m.withClock(n)
	}
	return m.withClock(Node{Name: name, State: cluster.NodeUnknown})
}

// Pending reports whether the first check of a node is still in progress. A monitor without Connect
// makes no checks.
func (m *Monitor) Pending(name string) bool {
	node := m.Node(name)
	return m.Connect != nil && node.State == cluster.NodeUnknown && node.Problem == ""
}

// Documents returns how many documents the active copies of a bucket on a node have. It is nil if
// the node is not up, or has not reported the number.
func (m *Monitor) Documents(node, bucket string) *uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.known[node].State != cluster.NodeUp {
		return nil
	}
	return m.usage[node][bucket].Active
}

// Memory returns the last known memory usage of a bucket on a node, or the zero value.
func (m *Monitor) Memory(node, bucket string) Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.usage[node][bucket].Memory
}

// FreeDisk returns the free space for the files of a bucket on a node, or nil if it is unknown.
func (m *Monitor) FreeDisk(node, bucket string) *uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.usage[node][bucket].Disk.Free
}

// LastHeard returns when a node last sent something. The result is zero unless the node is up, or
// has gone directly from being up to being [Node.Gone].
func (m *Monitor) LastHeard(name string) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.known[name]; n.State != cluster.NodeUp {
		return n.LastHeard
	}
	return m.heard[name]
}

// Interrupted returns roughly when a node's most recent outage or loss of connection began, or zero
// if there was none. The time is that of the last data received beforehand.
func (m *Monitor) Interrupted(name string) time.Time { return m.Node(name).interrupted }

// Listen wraps a dialer to record when the node sends something.
func (m *Monitor) Listen(
	node string, dial func(ctx context.Context, network, addr string) (net.Conn, error),
) func(ctx context.Context, network, addr string) (net.Conn, error) {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil || conn == nil {
			return conn, err
		}
		return &heardConn{conn, m, node}, nil
	}
}

// heardConn records when its node sends something.
type heardConn struct {
	net.Conn
	monitor *Monitor
	node    string
}

func (c *heardConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.monitor.hear(c.node)
	}
	return n, err
}

func (m *Monitor) hear(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.heard[node] = time.Now()
}

const processName = "health"

// CheckNow checks nodes immediately. Their answers update [Monitor.LastHeard].
func CheckNow(system *actors.System, nodes []string) {
	system.Whereis(processName).Send(checkNow{nodes})
}

// MeasureNow fetches the report of a node's agent immediately, instead of with the next check of
// the node's buckets.
func MeasureNow(system *actors.System, node string) {
	system.Whereis(processName).Send(measureNow{node})
}

// Child describes the process that checks the nodes.
func (m *Monitor) Child() supervisor.ChildSpec {
	return supervisor.Worker(processName, func() actors.Process {
		return &process{
			Monitor: m, machine: newMachine(m.Frozen), connections: map[string]Connection{}, log: m.Log.With("part", processName),
		}
	}, actors.WithName(processName), actors.WithKind(processName))
}

// process runs the checks that its [machine] decides on.
type process struct {
	actors.Base
	*Monitor
	machine     *machine
	connections map[string]Connection
	log         *slog.Logger
}

// tickTime is the longest time between two ticks of the machine while there are nodes.
const tickTime = 200 * time.Millisecond

// The messages of the process.
type (
	tick       struct{}
	checkNow   struct{ names []string }
	answered   struct{ name string }
	measureNow struct{ name string }
	measured   struct {
		name    string
		machine *reading
	}
	// opened says that a node has accepted a connection.
	opened struct {
		name       string
		connection Connection
		version    string
	}
	inspected struct {
		name    string
		on      Connection
		unready map[string]bool
		usage   map[string]Usage
		machine *reading
		// unstalled lists the buckets whose stall has ended.
		unstalled []string
		err       error
	}
	// ended says that a connection has ended, or why connecting failed.
	ended struct {
		name       string
		connection Connection
		err        error
	}
)

func (p *process) Init(c *actors.Context) error {
	if p.Connect != nil {
		c.Send(c.Self(), tick{})
	}
	return nil
}

func (p *process) HandleInfo(c *actors.Context, msg any) error {
	now := c.Clock().Now()
	switch m := msg.(type) {
	case tick:
		defer func() { c.SendAfter(p.machine.untilTick(now), tick{}) }()
		names := p.Nodes()
		p.forget(names)
		if p.machine.needsLastHeard(now) {
			p.collectLastHeard()
		}
		p.perform(c, p.machine.tick(names, now))
	case checkNow:
		p.perform(c, p.machine.checkNow(m.names, now))
	case measureNow:
		if connection := p.connections[m.name]; connection != nil {
			c.Go(func(ctx context.Context) any {
				ctx, cancel := context.WithTimeout(ctx, inspectLimit)
				defer cancel()
				return measured{m.name, p.measure(ctx, m.name, connection)}
			})
		}
	case measured:
		if m.machine != nil {
			p.perform(c, p.machine.handleUrgentMeasurement(m.name, *m.machine, now))
			p.Measured()
		}
	case opened:
		if p.machine.nodes[m.name] == nil {
			_ = m.connection.Close()
			break
		}
		if old := p.connections[m.name]; old != nil { // the node was removed and added again
			_ = old.Close()
		}
		p.connections[m.name] = m.connection
		p.hear(m.name)
		p.perform(c, p.machine.handleOpened(m.name, m.version, now))
	case inspected:
		if p.connections[m.name] != m.on {
			break // the next connection gets its own check
		}
		if m.err != nil {
			p.log.Debug("buckets_not_seen", "node", m.name, "err", m.err)
		}
		if n := p.machine.nodes[m.name]; n != nil {
			n.Refuses = p.refusal(m.name)
			n.Stalled, n.stalledBuckets = p.updateStalls(m.name, m.unstalled, now)
			if p.Lookups != nil {
				n.lookups = p.Lookups(c.Ctx(), m.name)
			}
		}
		if m.machine != nil {
			p.machine.handleMeasurement(m.name, *m.machine)
		}
		if m.usage != nil {
			p.mu.Lock()
			p.usage[m.name] = m.usage
			p.mu.Unlock()
		}
		p.perform(c, p.machine.handleInspection(m.name, m.unready, m.usage, m.err, now))
	case answered:
		p.hear(m.name)
		p.perform(c, p.machine.handleAnswer(m.name, now))
	case ended:
		switch {
		case m.err != nil:
			p.log.Debug("node_not_reached", "node", m.name, "err", m.err)
			p.perform(c, p.machine.handleConnectFailure(m.name, Diagnose(m.err), now))
		case p.connections[m.name] == m.connection:
			delete(p.connections, m.name)
			p.machine.handleDisconnect(m.name, now)
			p.perform(c, p.machine.ask(now))
		}
	default:
		return p.Base.HandleInfo(c, msg)
	}
	return nil
}

// forget drops the state of nodes that are gone.
func (p *process) forget(names []string) {
	present := make(map[string]bool, len(names))
	for _, name := range names {
		present[name] = true
	}
	for name, connection := range p.connections {
		if !present[name] {
			_ = connection.Close()
			delete(p.connections, name)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.known, func(name string, _ Node) bool { return !present[name] })
	maps.DeleteFunc(p.usage, func(name string, _ map[string]Usage) bool { return !present[name] })
	maps.DeleteFunc(p.backlogs, func(name string, _ backlogs) bool { return !present[name] })
	maps.DeleteFunc(p.heard, func(name string, _ time.Time) bool { return !present[name] })
	maps.DeleteFunc(p.requests, func(name string, _ requestScope) bool { return !present[name] })
}

// collectLastHeard passes each node's last-heard time to the machine.
func (p *process) collectLastHeard() {
	for name, at := range p.Heard() {
		p.machine.recordTraffic(name, at)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, at := range p.heard {
		p.machine.recordTraffic(name, at)
	}
}

func (p *process) perform(c *actors.Context, effects []effect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case ask:
			p.ask(c, e.Name)
		case inspect:
			p.inspect(c, e)
		case show:
			p.show(e.Node)
		case changed:
			p.show(e.After)
			level := slog.LevelInfo
			if e.After.State == cluster.NodeDown {
				level = slog.LevelWarn
			}
			p.log.Log(context.Background(), level, "node_changed",
				"node", e.After.Name, "state", string(e.After.State), "problem", string(e.After.Problem), "reason", e.After.Reason)
			p.Changed(e.Change)
		}
	}
}

func (p *process) show(n Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.known[n.Name] = n
	p.noteSilence(n)
}

// ask checks a node, on its connection if there is one.
func (p *process) ask(c *actors.Context, name string) {
	connection, self := p.connections[name], c.Self()
	if connection == nil {
		c.Go(func(ctx context.Context) any { return p.runConnection(ctx, self, name) })
		return
	}
	c.Go(func(ctx context.Context) any {
		ctx, cancel := context.WithTimeout(ctx, 2*p.Frozen)
		defer cancel()
		if err := connection.Noop(ctx); err != nil {
			_ = connection.Close()
			return nil // closing the connection reports the failure
		}
		return answered{name}
	})
}

// inspectLimit is the timeout for checking the buckets of a node. It also bounds how long a
// reconnected node keeps its old state, because the state is only updated once the first check on
// the new connection has ended.
const inspectLimit = 3 * time.Second

func (p *process) inspect(c *actors.Context, e inspect) {
	connection, buckets := p.connections[e.Name], p.Buckets(e.Name)
	stalled := p.stalledBuckets(e.Name)
	var former []string
	if len(buckets) == 0 && p.Former != nil {
		former = p.Former(e.Name)
	}
	c.Go(func(ctx context.Context) any {
		ctx, cancel := context.WithTimeout(ctx, inspectLimit)
		defer cancel()
		found := inspected{name: e.Name, on: connection}
		found.unready, found.err = connection.Unready(ctx, buckets)
		if e.Usage && found.err == nil && len(found.unready) == 0 {
			found.usage, found.err = connection.Usage(ctx, buckets)
		}
		if e.Usage && found.err == nil && len(former) > 0 {
			found.usage, found.err = formerUsage(ctx, connection, former)
		}
		if found.err == nil && len(stalled) > 0 {
			found.unstalled, found.err = endedStalls(ctx, connection, stalled)
		}
		found.machine = p.measure(ctx, e.Name, connection)
		return found
	})
}

// formerUsage returns the usage of the buckets that a failed-over node still has.
//
// The result omits the memory limits, so that the node never counts as out of memory. Otherwise it
// wouldn't be added back, although only adding it back can free its memory.
func formerUsage(ctx context.Context, connection Connection, buckets []string) (map[string]Usage, error) {
	unready, err := connection.Unready(ctx, buckets)
	if err != nil {
		return nil, err
	}
	usage, err := connection.Usage(ctx, lists.Exclude(buckets, slices.Sorted(maps.Keys(unready))...))
	for bucket, current := range usage {
		current.Memory.Full = 0
		usage[bucket] = current
	}
	return usage, err
}

// measure fetches the agent's report about the node's machine, or returns nil if there is none. A
// node's health doesn't depend on getting a report.
func (p *process) measure(ctx context.Context, name string, connection Connection) *reading {
	asked := time.Now()
	report, err := connection.Machine(ctx)
	if err != nil {
		p.log.Debug("machine_not_measured", "node", name, "err", err)
	}
	if err != nil || report == nil {
		return nil
	}
	return &reading{*report, asked, time.Now()}
}

// runConnection connects to a node and blocks until the connection ends.
func (p *process) runConnection(ctx context.Context, self *actors.PID, name string) ended {
	connection, err := p.Connect(ctx, name)
	if err != nil {
		return ended{name: name, err: err}
	}
	defer func() { _ = connection.Close() }()
	asking, cancel := context.WithTimeout(ctx, 2*p.Frozen)
	defer cancel()
	version, err := connection.Version(asking)
	if err != nil {
		return ended{name: name, err: err}
	}
	self.Send(opened{name, connection, version})
	select {
	case <-connection.Done():
	case <-ctx.Done():
	}
	return ended{name: name, connection: connection}
}

// requestScope is a context that ends when its node stops responding.
type requestScope struct {
	context.Context
	end context.CancelCauseFunc
}

// While returns a context for a request to a node. The context is cancelled, with the error from
// [Options].Silent, as soon as the node counts as unresponsive, which may be immediately.
func (m *Monitor) While(ctx context.Context, node string) (context.Context, context.CancelFunc) {
	answering := m.requestsTo(node)
	ctx, cancel := context.WithCancelCause(ctx)
	giveUp := func() { cancel(context.Cause(answering)) }
	if answering.Err() != nil {
		giveUp()
	}
	stop := context.AfterFunc(answering, giveUp)
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

func (m *Monitor) requestsTo(node string) requestScope {
	m.mu.Lock()
	defer m.mu.Unlock()
	p, known := m.requests[node]
	if !known {
		p.Context, p.end = context.WithCancelCause(context.Background())
		m.requests[node] = p
		if nodeHealth := m.known[node]; nodeHealth.Silent() { // it became silent before the first request
			p.end(m.Silent(nodeHealth))
		}
	}
	return p
}

// noteSilence cancels the context that all requests to a node share, if the node has become
// unresponsive. Once the node is back, it discards that context, so that later requests get a new
// one. m.mu must be held.
func (m *Monitor) noteSilence(n Node) {
	p, waited := m.requests[n.Name]
	switch {
	case !waited:
	case n.Silent():
		p.end(m.Silent(n))
	case p.Err() != nil:
		delete(m.requests, n.Name)
	}
}
