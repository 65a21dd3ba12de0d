package remote

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
	"github.com/shearpin/shearpin/test/memnet"
)

var codecs = &errdata.Codecs{
	Known:   append(wire.Refusals(), errdata.Common()...),
	Unknown: func(text string, _ []error) error { return errors.New(text) },
}

// fakeAgent answers as the test configures it, and records the requests.
type fakeAgent struct {
	node, instance string

	mu      sync.Mutex
	network *memnet.Network
	server  *http.Server
	session string
	// answers has the answers to requests that are not about the session itself, by name. Other
	// requests get an empty answer.
	answers map[string]func(r wire.Request) (any, error)
	asked   []string
	events  []wire.Event
	// confused means that it answers every request for events with the same gap.
	confused bool
	// forgotten is how many of the first events are gone.
	forgotten int
	more      chan struct{}
	refuse    error
	carried   uint64
	agentState
}

// agentState is the state that tests inspect.
type agentState struct {
	sessions int
	cluster  string
	hello    wire.Hello
	// until is when the session ends.
	until   time.Time
	buckets []string
}

func (a *fakeAgent) now() agentState {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.agentState
	now.buckets = slices.Clone(now.buckets)
	return now
}

// start accepts connections. A restarted agent is a new process, without state.
func (a *fakeAgent) start(instance string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.instance, a.session, a.buckets, a.events, a.forgotten = instance, "", nil, nil, 0
	a.more = make(chan struct{})
	a.listen()
}

func (a *fakeAgent) listen() {
	if a.network == nil {
		a.network = memnet.New(1, 0)
	}
	a.server = transport.Server(a, nil)
	go func(server *http.Server, listener net.Listener) { _ = server.Serve(listener) }(a.server, a.network.Listen(a.node))
}

// stop kills the agent, or cuts it off.
func (a *fakeAgent) stop() {
	a.mu.Lock()
	server := a.server
	a.mu.Unlock()
	server.Close()
}

// cut breaks all connections.
func (a *fakeAgent) cut() {
	a.stop()
	a.mu.Lock()
	defer a.mu.Unlock()
	a.listen()
}

func (a *fakeAgent) dial(ctx context.Context) (net.Conn, error) {
	return a.network.Dialer("manager")(ctx, "tcp", a.node)
}

func (a *fakeAgent) publish(event any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	line, _ := wire.EncodeEvent(event, codecs)
	line.Number = uint64(len(a.events)) + 1
	a.events = append(a.events, line)
	close(a.more)
	a.more = make(chan struct{})
}

// log returns the requests since the last call, without heartbeats and updates.
func (a *fakeAgent) log() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	asked := a.asked
	a.asked = nil
	return asked
}

func (a *fakeAgent) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	name := strings.TrimPrefix(request.URL.Path, "/v1/")
	var r wire.Request
	orders := json.NewDecoder(request.Body)
	if err := orders.Decode(&r); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	answers := make(chan []byte)
	if name == wire.ExchangeRequest {
		go func() {
			for order := (wire.Order{Request: r}); orders.Decode(&order) == nil; order = (wire.Order{Request: r}) {
				go func() {
					select {
					case answers <- slices.Concat([]byte(order.ID+" "), a.answer(order.Name, order.Request), []byte("\n")):
					case <-request.Context().Done():
					}
				}()
			}
		}()
		a.serveEvents(w, request, r, answers)
		return
	}
	_, _ = w.Write(a.answer(name, r))
}

// answer returns the answer to a request.
func (a *fakeAgent) answer(name string, r wire.Request) []byte {
	value, err := a.handle(name, r)
	a.mu.Lock()
	answer := wire.Answer{Error: codecs.Encode(err), Event: uint64(len(a.events)), Carried: a.carried}
	a.mu.Unlock()
	if value != nil {
		answer.Value = text(value)
	}
	if answer.Digest = string(answer.Value); answer.Digest != "" && answer.Digest == r.Known {
		answer.Value, answer.Unchanged = nil, true
	} else if r.MaxValue > 0 && len(answer.Value) > r.MaxValue {
		answer.Value = nil
	}
	return text(answer)
}

func text(value any) []byte {
	encoded, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	return encoded
}

func (a *fakeAgent) handle(name string, r wire.Request) (any, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.refuse != nil {
		return nil, a.refuse
	}
	if name == wire.HelloRequest {
		if err := json.Unmarshal(r.Args, &a.hello); err != nil {
			return nil, err
		}
		a.sessions++
		a.session = a.instance + string(rune('a'+a.sessions))
		a.until, a.cluster = time.Now().Add(lease), r.Cluster
		return wire.Welcome{
			ClockMS: clock(), Node: a.node, Instance: a.instance, Session: a.session, Protocol: 1,
			Buckets: a.buckets, Event: uint64(len(a.events)),
		}, nil
	}
	if r.Cluster != a.cluster {
		return nil, &wire.WrongCluster{Node: a.node, Cluster: a.cluster}
	}
	if r.Instance != a.instance {
		return nil, &wire.AgentRestarted{Node: a.node, Was: r.Instance, Is: a.instance}
	}
	if r.Session != a.session || time.Now().After(a.until) {
		return nil, &wire.NoSession{Session: r.Session}
	}
	switch name {
	case wire.BeatRequest:
		var b wire.Beat
		_ = json.Unmarshal(r.Args, &b)
		a.until = time.Now().Add(time.Duration(min(b.LeaseMS, b.UntilMS-clock())) * time.Millisecond)
		return wire.Report{ClockMS: clock(), Heard: map[string]int64{"n0": 5}, Buckets: a.buckets, Carried: a.carried}, nil
	case wire.DirectoryRequest:
		return nil, nil
	case wire.StartRequest:
		if !slices.Contains(a.buckets, r.Bucket) {
			a.buckets = append(a.buckets, r.Bucket)
		}
	case wire.EndRequest:
		a.buckets = slices.DeleteFunc(a.buckets, func(b string) bool { return b == r.Bucket })
	}
	words := []string{name, r.Bucket, string(r.Args)}
	if name == wire.StartRequest {
		words = words[:2]
	}
	a.asked = append(a.asked, strings.Join(slices.DeleteFunc(words, func(s string) bool { return s == "" }), " "))
	answer := a.answers[name]
	if answer == nil {
		return nil, nil
	}
	a.mu.Unlock()
	defer a.mu.Lock()
	return answer(r)
}

// on sets the answer to a request.
func (a *fakeAgent) on(name string, answer func(r wire.Request) (any, error)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.answers == nil {
		a.answers = map[string]func(r wire.Request) (any, error){}
	}
	a.answers[name] = answer
}

// clock is the agents' clock.
func clock() int64 { return time.Now().UnixMilli() }

func (a *fakeAgent) serveEvents(w http.ResponseWriter, request *http.Request, r wire.Request, answers <-chan []byte) {
	var args wire.Events
	_ = json.Unmarshal(r.Args, &args)
	for next := int(args.After); ; {
		a.mu.Lock()
		events, more, forgotten, confused := a.events, a.more, a.forgotten, a.confused
		a.mu.Unlock()
		if next < forgotten || confused {
			_, _ = w.Write(append(text(wire.Answer{Error: codecs.Encode(&wire.Gap{First: uint64(forgotten) + 1})}), '\n'))
			return
		}
		for ; next < len(events); next++ {
			_, _ = w.Write(append(text(events[next]), '\n'))
		}
		_, _ = io.WriteString(w, "\n")
		_ = http.NewResponseController(w).Flush()
		select {
		case <-more:
		case answer := <-answers:
			_, _ = w.Write(answer)
		case <-request.Context().Done():
			return
		}
	}
}

// world is a client of the agents of n1 and n2.
type world struct {
	*Agents

	agents map[string]*fakeAgent
	events *actors.Subscription[dcp.Event]
	peers  []Peer
	mu     sync.Mutex
	uuid   atomic.Pointer[string]
}

// within runs a test in virtual time. All goroutines must have ended afterwards.
func within(t *testing.T, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		system := actors.NewSystem(actors.Options{Logger: slog.New(slog.DiscardHandler)})
		w := &world{agents: map[string]*fakeAgent{
			"n1": {node: "n1", carried: 100}, "n2": {node: "n2", carried: 100},
		}}
		w.uuid.Store(new("uuid"))
		bus := actors.NewBus[dcp.Event]()
		w.events = bus.Subscribe(100)
		w.Agents = New(Options{
			System: system,
			Peer: func(node string) (string, bool) {
				w.mu.Lock()
				defer w.mu.Unlock()
				_, ok := w.agents[node]
				return node, ok
			},
			Dial: func(ctx context.Context, _, addr string) (net.Conn, error) {
				w.mu.Lock()
				a := w.agents[addr]
				w.mu.Unlock()
				if a == nil {
					return nil, syscall.ECONNREFUSED
				}
				return a.dial(ctx)
			},
			Cluster: func() string { return *w.uuid.Load() }, Term: func() wire.Term { return wire.Term{Revision: 1} }, Manager: "m1",
			Directory: func() wire.Directory {
				return wire.Directory{Revision: 1, Nodes: []wire.DirectoryNode{{Name: "n0"}, {Name: "n1"}, {Name: "n2"}}}
			},
			Name: func(node string) string { return node }, Former: func(string) []string { return nil },
			Serves: func(context.Context, string, string) (bool, error) { return true, nil },
			Public: func(_ string, err error) error { return err }, StateSet: func(string, string, workercmd.CopyState) {},
			Start: wire.Start{Connections: 1},
			Limit: func(c workercmd.Command) time.Duration {
				return map[bool]time.Duration{true: 3 * time.Second}[c == workercmd.Query{}]
			},
			Errors: codecs, Events: bus, SupervisorEvents: actors.NewBus[supervisor.Event](),
			Changed: func(p Peer) {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.peers = append(w.peers, p)
			},
			Log: slog.New(slog.DiscardHandler),
		})
		for _, a := range w.agents {
			a.start("1")
		}
		spec := supervisor.Spec{Name: "top", Children: []supervisor.ChildSpec{w.Child()}}
		top, err := system.Start(t.Context(), supervisor.New(spec))
		require.NoError(t, err)
		test(t, w)
		require.NoError(t, top.Stop(context.Background(), actors.Shutdown))
		require.NoError(t, system.Close(context.Background()))
		for _, a := range w.agents {
			a.stop()
		}
	})
}

// give passes a command to the worker's proxy, and returns a channel for its answer.
func (w *world) give(bucket, node string, c workercmd.Command) <-chan workercmd.Answer {
	answered := make(chan workercmd.Answer, 1)
	pid := w.Worker(bucket, node)
	go func() {
		answer, err := actors.Call[workercmd.Answer](context.Background(), pid, c)
		if err != nil {
			answer.Err = err
		}
		answered <- answer
	}()
	synctest.Wait()
	return answered
}

// ask is like give, but also waits until the command has been sent.
func (w *world) ask(bucket, node string, c workercmd.Command) <-chan workercmd.Answer {
	defer awaitOrders()
	return w.give(bucket, node, c)
}

// awaitOrders advances the virtual clock until the pending orders have been sent.
func awaitOrders() { actortest.Elapse(linger) }

// crashes returns the reasons of the crashes that were announced since the last time.
func (w *world) crashes() (reasons []string) {
	for {
		select {
		case event := <-w.events.C():
			if crash, ok := event.(dcp.ReplicationCrashed); ok {
				reasons = append(reasons, crash.Producer+"→"+crash.Consumer+": "+crash.Reason.Error())
			}
		default:
			return reasons
		}
	}
}
