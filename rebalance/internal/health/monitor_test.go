package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/dcp/kv"
	"github.com/shearpin/shearpin/dcp/kvnode"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/cluster"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/long"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// watch runs a monitor until the test ends.
func watch(t *testing.T, o Options) *Monitor {
	t.Helper()
	system := actors.NewSystem(actors.Options{})
	o.Log = slog.New(slog.DiscardHandler)
	if o.Changed == nil {
		o.Changed = func(Change) {}
	}
	if o.Buckets == nil {
		o.Buckets = func(string) []string { return nil }
	}
	if o.Heard == nil {
		o.Heard = func() map[string]time.Time { return nil }
	}
	m := New(o)
	_, err := system.Start(t.Context(), supervisor.New(supervisor.Spec{Name: "test", Children: []supervisor.ChildSpec{m.Child()}}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, system.Close(context.Background())) })
	return m
}

// fakeNode is a node that can be frozen or away.
type fakeNode struct {
	mu    sync.Mutex
	awake chan struct{} // closed while the node answers
	away  bool
}

func (n *fakeNode) connect() (Connection, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.away {
		return nil, errors.New("away")
	}
	return &fakeConnection{fakeNode: n, done: make(chan struct{})}, nil
}

type fakeConnection struct {
	*fakeNode
	once sync.Once
	done chan struct{}
}

func (c *fakeConnection) Noop(ctx context.Context) error {
	c.mu.Lock()
	awake := c.awake
	c.mu.Unlock()
	select {
	case <-awake:
		return nil
	case <-c.done:
		return errors.New("closed")
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *fakeConnection) Version(ctx context.Context) (string, error) { return "1", c.Noop(ctx) }
func (c *fakeConnection) Unready(context.Context, []string) (map[string]bool, error) {
	return nil, nil
}

func (c *fakeConnection) Usage(context.Context, []string) (map[string]Usage, error) {
	return map[string]Usage{}, nil
}

func (c *fakeConnection) Machine(context.Context) (*Report, error) {
	return &Report{Time: time.Now()}, nil
}
func (c *fakeConnection) Done() <-chan struct{} { return c.done }
func (c *fakeConnection) Close() error {
	c.once.Do(func() { close(c.done) })
	return nil
}

func TestAThousandNodesTakeAConstantNumberOfGoroutines(t *testing.T) {
	long.Only(t)
	synctest.Test(t, func(t *testing.T) {
		awake := make(chan struct{})
		close(awake)
		nodes, names := map[string]*fakeNode{}, []string(nil)
		for i := range 1000 {
			name := fmt.Sprintf("n%d", i)
			nodes[name] = &fakeNode{awake: awake, away: i%10 == 1}
			if i%10 == 2 {
				nodes[name].awake = make(chan struct{})
			}
			names = append(names, name)
		}
		before := runtime.NumGoroutine()
		m := watch(t, Options{
			Frozen: 5 * time.Second, Nodes: func() []string { return names },
			Connect: func(_ context.Context, name string) (Connection, error) { return nodes[name].connect() },
		})
		for range 2 {
			<-time.After(10 * time.Second)
			synctest.Wait()
			assert.Less(t, runtime.NumGoroutine()-before, 2*len(names))
		}
		count := map[cluster.NodeState]int{}
		for _, name := range names {
			count[m.Node(name).State]++
		}
		assert.Equal(t, map[cluster.NodeState]int{cluster.NodeUp: 800, cluster.NodeDown: 200}, count)
	})
}

func TestReplicationsShowThatANodeIsNotFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &fakeNode{awake: make(chan struct{})}
		close(node.awake)
		var replicating atomic.Bool
		replicating.Store(true)
		var last atomic.Pointer[time.Time]
		m := watch(t, Options{
			Frozen: 5 * time.Second, Nodes: func() []string { return []string{"n"} },
			Connect: func(context.Context, string) (Connection, error) { return node.connect() },
			Heard: func() map[string]time.Time {
				if replicating.Load() {
					last.Store(new(time.Now()))
				}
				return map[string]time.Time{"n": *last.Load()}
			},
		})
		<-time.After(10 * time.Second)
		node.mu.Lock()
		node.awake = make(chan struct{})
		node.mu.Unlock()
		<-time.After(time.Minute)
		synctest.Wait()
		assert.Equal(t, []any{cluster.NodeUp, cluster.NodeSlow}, []any{m.Node("n").State, m.Node("n").Problem})
		replicating.Store(false)
		<-time.After(6 * time.Second)
		synctest.Wait()
		assert.Equal(t, []any{cluster.NodeDown, cluster.NodeFrozen}, []any{m.Node("n").State, m.Node("n").Problem})
	})
}

// listener accepts connections and sends a greeting to each.
func listener(t *testing.T, greeting string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { _ = conn.Close() })
			_, _ = conn.Write([]byte(greeting))
		}
	}()
	return l.Addr().String()
}

func TestFailuresOfRealConnectionsAreDiagnosed(t *testing.T) {
	long.Only(t)
	node, err := kvnode.Start(kvnode.Options{Name: "n", User: "u", Password: "right", Dir: t.TempDir()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = node.Close() })
	right := kv.Credentials{User: "u", Password: "right"}
	client, err := kv.Connect(t.Context(), kv.Endpoint{Addr: node.Addr(), Credentials: right}, "")
	require.NoError(t, err)
	require.NoError(t, client.CreateBucket(t.Context(), "b", "max_size=1000000"))
	require.NoError(t, client.Close())

	endpoints := map[string]kv.Endpoint{
		"fine":     {Addr: node.Addr(), Credentials: right},
		"password": {Addr: node.Addr(), Credentials: kv.Credentials{User: "u", Password: "wrong"}},
		"gone":     {Addr: "127.0.0.1:1", Credentials: right},
		"silent":   {Addr: listener(t, ""), Credentials: right},
		"ssh":      {Addr: listener(t, "SSH-2.0-OpenSSH_9.9p1 and so on\r\n"), Credentials: right},
		"unknown":  {Addr: "no-such-host.invalid:11210", Credentials: right},
	}
	var names []string
	for name := range endpoints {
		names = append(names, name)
	}
	changes := make(chan Change, 100)
	frozen := time.Second
	m := watch(t, Options{
		Frozen: frozen, Nodes: func() []string { return names }, Changed: func(c Change) { changes <- c },
		Buckets: func(string) []string { return []string{"b"} },
		Connect: Connector(func(name string) (kv.Endpoint, bool) { e, ok := endpoints[name]; return e, ok }, frozen, nil),
	})
	// On a busy machine even a node that is fine takes a second to answer, and counts as frozen
	// until then.
	want := map[string]cluster.NodeProblem{
		"fine": "", "password": cluster.NodeLogin, "gone": cluster.NodeRefused,
		"silent": cluster.NodeFrozen, "ssh": cluster.NodeForeign, "unknown": cluster.NodeUnreachable,
	}
	current, problems := map[string]Node{}, map[string]cluster.NodeProblem{}
	late := time.After(time.Minute)
	for !maps.Equal(want, problems) {
		select {
		case c := <-changes:
			current[c.After.Name], problems[c.After.Name] = c.After, c.After.Problem
			assert.NotContains(t, c.After.Reason, "wrong")
		case <-late:
			require.Fail(t, "nothing more changes", "%+v", current)
		}
	}
	assert.Contains(t, current["ssh"].Reason, `it sent "SSH-2.0-OpenSSH`)
	for m.Node("fine").MemoryQuota == 0 {
		<-time.After(time.Millisecond)
	}
	assert.True(t, strings.HasPrefix(m.Node("fine").Version, "8."), m.Node("fine").Version)
	assert.NotZero(t, m.Node("fine").DiskFree)
}

func TestDisconnectDuringLoginIsNotReportedAsLoginFailure(t *testing.T) {
	for _, cause := range []error{syscall.EPIPE, syscall.ECONNRESET} {
		assert.Equal(t, cluster.NodeRefused, Diagnose(&kv.ConnectError{Step: kv.StepSASL, Err: cause}).Problem, cause)
	}
}

func TestDiagnosisNeedsNoConnectError(t *testing.T) {
	assert.Equal(t, Trouble{Problem: cluster.NodeOther, Reason: "x"}, Diagnose(errors.New("x")))
	assert.Equal(t, cluster.NodeOther, Diagnose(&kv.ConnectError{Step: kv.StepHello, Err: mcbp.StatusNoAccess}).Problem)
}
