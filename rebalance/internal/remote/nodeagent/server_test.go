package nodeagent

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/shearpin/shearpin/actors"
	"github.com/shearpin/shearpin/actors/actortest"
	"github.com/shearpin/shearpin/dcp"
	"github.com/shearpin/shearpin/dcp/mcbp"
	"github.com/shearpin/shearpin/rebalance/internal/bucketworker"
	"github.com/shearpin/shearpin/rebalance/internal/engineconn"
	"github.com/shearpin/shearpin/rebalance/internal/remote/engine"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/errdata"
	"github.com/shearpin/shearpin/rebalance/internal/workercmd"
	"github.com/shearpin/shearpin/supervisor"
)

var errs = &errdata.Codecs{
	Known: append(wire.Refusals(), errdata.Common()...),
	Unknown: func(text string, causes []error) error {
		return errors.Join(append([]error{errors.New(text)}, causes...)...)
	},
}

// fakeEngine is a KV node that records its requests, and can delay its answers.
type fakeEngine struct {
	engineconn.KV
	mu       sync.Mutex
	reported []string
	// slow holds back the answers for a vbucket until it is closed. away is closed when the node
	// can be connected to.
	slow map[uint16]chan struct{}
	away chan struct{}
	// hears is called for each request.
	hears func(vb uint16)
}

// leave makes the node unreachable until it comes back.
func (e *fakeEngine) leave() {
	e.mu.Lock()
	defer e.mu.Unlock()
	select {
	case <-e.away:
		e.away = make(chan struct{})
	default:
	}
}

func (e *fakeEngine) come() {
	e.mu.Lock()
	defer e.mu.Unlock()
	select {
	case <-e.away:
	default:
		close(e.away)
	}
}

func (e *fakeEngine) Connected(ctx context.Context) (<-chan struct{}, error) {
	e.mu.Lock()
	away := e.away
	e.mu.Unlock()
	select {
	case <-away:
		return nil, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (e *fakeEngine) Pin(ctx context.Context) (engineconn.KV, string, error) {
	_, err := e.Connected(ctx)
	return e, "", err
}

func (*fakeEngine) Admits(context.Context) (bool, error) { return true, nil }

func (e *fakeEngine) SetVBucket(_ context.Context, vb uint16, state mcbp.VBucketState, _ [][]string) error {
	e.mu.Lock()
	e.reported = append(e.reported, fmt.Sprintf("%d %v", vb, state))
	slow := e.slow[vb]
	if e.hears != nil {
		e.hears(vb)
	}
	e.mu.Unlock()
	if slow != nil {
		<-slow
	}
	return nil
}

func (e *fakeEngine) receivedCommands() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return append([]string{}, e.reported...)
}

func (e *fakeEngine) Close() error { return nil }
func (e *fakeEngine) Reset()       {}

// replications is a stub for an agent that only gets commands about states.
type replications struct {
	bucketworker.Replications
	prepared *atomic.Int64
}

func (r replications) Prepare(context.Context, uint64) error { r.prepared.Add(1); return nil }
func (replications) Status(context.Context) (dcp.Status, error) {
	return dcp.Status{Orphaned: []uint16{7}}, nil
}
func (replications) TrackTraffic([]uint16)       {}
func (replications) Seal() map[uint16]uint64     { return nil }
func (replications) TrafficBytes() uint64        { return 0 }
func (replications) Heard() map[string]time.Time { return map[string]time.Time{"n2": time.Now()} }
func (replications) Suspend()                    {}
func (replications) Continue()                   {}

// testAgent is an agent in virtual time, with its server and its engine.
type testAgent struct {
	t      *testing.T
	server *server
	engine *fakeEngine
	events *actors.Bus[dcp.Event]
	// prepared counts how often the replications were prepared.
	prepared atomic.Int64
	system   *actors.System
	path     string
	ids      int
	// busy holds up the start of the bucket "slow" until it is closed, and so all later
	// starts and stops.
	busy chan struct{}
}

func withAgent(t *testing.T, path string, f func(t *testing.T, a *testAgent)) {
	synctest.Test(t, func(t *testing.T) {
		a := &testAgent{
			t: t, engine: &fakeEngine{slow: map[uint16]chan struct{}{}, away: make(chan struct{})},
			events: actors.NewBus[dcp.Event](), path: path, busy: make(chan struct{}),
		}
		a.engine.come()
		log := slog.New(slog.DiscardHandler)
		a.system = actors.NewSystem(actors.Options{Logger: log})
		pool := bucketworker.New(bucketworker.Options{
			System: a.system, Log: log, Dial: func(string, string) (engineconn.KV, error) { return a.engine, nil },
			Replicate: func(bucket, _ string, _ bucketworker.Settings) (supervisor.ChildSpec, bucketworker.Replications, error) {
				return supervisor.Worker("replications", func() actors.Process {
					if bucket == "slow" {
						<-a.busy
					}
					return &actors.Base{}
				}), replications{prepared: &a.prepared}, nil
			},
			StateSet: func(bucket, node string, c workercmd.CopyState) { a.server.StateSet(bucket, node, c) },
		})
		_, err := a.system.Start(t.Context(),
			supervisor.New(supervisor.Spec{Name: "top", Log: log, Children: []supervisor.ChildSpec{pool.Child()}}))
		require.NoError(t, err)
		a.open(pool)
		defer func() {
			assert.NoError(t, a.server.Close())
			assert.NoError(t, a.system.Close(context.Background()))
		}()
		f(t, a)
	})
}

func (a *testAgent) open(pool *bucketworker.Pool) {
	var err error
	a.server, err = newServer(serverOptions{
		Node: "n1", Workers: pool, State: a.path, Errors: errs, Events: a.events,
		Log: slog.New(slog.DiscardHandler), Clock: actors.RealClock{},
		User: func() string { return "" }, Fence: &fence{file: openFenceFile("", nil)},
		Requests: map[string]engine.Handler{
			"wait": {Changes: true, Do: func(ctx context.Context, _ string, _ json.RawMessage) (any, error) {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			}},
			"panic": {Do: func(context.Context, string, json.RawMessage) (any, error) { panic("a mistake") }},
		},
	})
	require.NoError(a.t, err)
}

// manager is one incarnation of a manager.
type manager struct {
	*testAgent
	request wire.Request
}

func (a *testAgent) manager(name string, revision uint64) *manager {
	return &manager{a, wire.Request{Cluster: "c", Manager: name, Term: wire.Term{Revision: revision}}}
}

// post sends a request and returns its answer.
func (a *testAgent) post(ctx context.Context, name string, r wire.Request) (wire.Answer, error) {
	body, err := json.Marshal(r)
	require.NoError(a.t, err)
	w := httptest.NewRecorder()
	a.server.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/"+name, strings.NewReader(string(body))))
	if w.Code != http.StatusOK {
		return wire.Answer{}, fmt.Errorf("status %d: %s", w.Code, w.Body)
	}
	var answer wire.Answer
	require.NoError(a.t, json.NewDecoder(w.Body).Decode(&answer))
	return answer, errs.Decode(answer.Error)
}

// ask sends a request with an ID of its own.
func (m *manager) ask(name string, args any) (wire.Answer, error) {
	m.ids++
	return m.send(fmt.Sprint(m.ids), name, args)
}

func (m *manager) send(id, name string, args any) (wire.Answer, error) {
	r := m.request
	r.ID, r.Bucket = id, "orders"
	var err error
	r.Args, err = json.Marshal(args)
	require.NoError(m.t, err)
	return m.post(m.t.Context(), name, r)
}

func (m *manager) hello() error {
	answer, err := m.ask(wire.HelloRequest, wire.Hello{Node: "n1", Protocols: []int{wire.Protocol}, LeaseMS: 5000})
	if err != nil {
		return err
	}
	var welcome wire.Welcome
	require.NoError(m.t, json.Unmarshal(answer.Value, &welcome))
	m.request.Session, m.request.Instance = welcome.Session, welcome.Instance
	return nil
}

// leads opens a session and prepares an epoch.
func (m *manager) leads(epoch uint64) {
	require.NoError(m.t, m.hello())
	_, err := m.ask(wire.StartRequest, wire.Start{Connections: 1, State: time.Minute, Query: time.Second, Grace: time.Second})
	require.NoError(m.t, err)
	require.NoError(m.t, m.command(workercmd.Prepare{Epoch: epoch}))
}

func (m *manager) command(c workercmd.Command) error {
	m.ids++
	return m.commandAs(fmt.Sprint(m.ids), c)
}

func (m *manager) commandAs(id string, c workercmd.Command) error {
	name, _, err := wire.EncodeCommand(c)
	require.NoError(m.t, err)
	_, err = m.send(id, name, c)
	return err
}

// later gives a command and returns its outcome.
func (m *manager) later(id string, c workercmd.Command) <-chan error {
	return begun(func() error { return m.commandAs(id, c) })
}

// begun calls f in a goroutine, waits until all goroutines block, and returns a channel
// for its result.
func begun(f func() error) <-chan error {
	outcome := make(chan error, 1)
	go func() { outcome <- f() }()
	synctest.Wait()
	return outcome
}

func activate(epoch uint64, vb uint16) workercmd.Command {
	return workercmd.SetState{Epoch: epoch, VB: vb, State: mcbp.VBucketActive}
}

func TestAManagerCommandsAnAgent(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		require.NoError(t, m.command(activate(3, 7)))
		assert.Equal(t, []string{"7 active"}, a.engine.receivedCommands())
		require.ErrorAs(t, m.command(activate(2, 7)), new(*dcp.StaleEpoch))
		_, err := m.ask("unheard_of", nil)
		require.ErrorAs(t, err, new(*wire.UnknownRequest))
		_, err = m.ask("panic", nil)
		require.ErrorContains(t, err, "a mistake")
		answer, err := m.ask(wire.BeatRequest, wire.Beat{LeaseMS: 5000})
		require.NoError(t, err)
		assert.JSONEq(t, `{"heard_ms": {"n2": 0}, "carried": 0, "buckets": ["orders"], "clock_ms": 1}`, string(answer.Value))
	})
}

func TestARepeatedRequestIsExecutedOnce(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		slow := make(chan struct{})
		a.engine.slow[7] = slow
		first := m.later("x", activate(3, 7))
		again := m.later("x", activate(3, 7))
		require.NoError(t, m.hello(), "the connection broke")
		third := m.later("x", activate(3, 7))
		close(slow)
		for _, outcome := range []<-chan error{first, again, third} {
			require.NoError(t, <-outcome)
		}
		require.NoError(t, m.commandAs("x", activate(3, 7)))
		assert.Equal(t, []string{"7 active"}, a.engine.receivedCommands())
	})
}

func TestCommandsOfAReplacedManagerAreRefused(t *testing.T) {
	withAgent(t, filepath.Join(t.TempDir(), "agent.state"), func(t *testing.T, a *testAgent) {
		old, next := a.manager("m1", 1), a.manager("m2", 2)
		old.leads(3)
		require.NoError(t, next.hello())
		require.ErrorAs(t, old.command(activate(3, 7)), new(*wire.OldTerm))
		require.ErrorAs(t, old.hello(), new(*wire.OldTerm))
		assert.Empty(t, a.engine.receivedCommands())

		require.NoError(t, a.server.Close())
		a.open(a.server.Workers)
		require.ErrorAs(t, old.hello(), new(*wire.OldTerm), "a restart of the agent does not help")
		require.ErrorAs(t, next.command(activate(3, 7)), new(*wire.AgentRestarted))
		require.NoError(t, next.hello())
	})
}

// A manager may reuse an epoch of its predecessor.
func TestEachManagerHasToPrepareTheWorkers(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		a.manager("m1", 1).leads(3)
		next := a.manager("m2", 2)
		require.NoError(t, next.hello())
		require.ErrorAs(t, next.command(activate(3, 7)), new(*dcp.StaleEpoch))
		prepared := a.prepared.Load()
		require.NoError(t, next.command(workercmd.Prepare{Epoch: 3}))
		assert.Equal(t, prepared+1, a.prepared.Load(), "the replications hear of it too")
		require.NoError(t, next.command(activate(3, 7)))
		require.NoError(t, next.command(workercmd.Prepare{Epoch: 3}))
		assert.Equal(t, prepared+1, a.prepared.Load())
	})
}

// A manager that was frozen for a minute wakes up with orders in its sockets.
func TestASessionEndsWithoutHeartbeats(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		waits := begun(func() error {
			_, err := m.ask("wait", nil)
			return err
		})
		actortest.Elapse(4 * time.Second)
		_, err := m.ask(wire.BeatRequest, wire.Beat{LeaseMS: 5000})
		require.NoError(t, err)
		actortest.Elapse(4 * time.Second)
		require.NoError(t, m.command(activate(3, 6)))
		assert.Zero(t, a.server.Status().Silence)
		actortest.Elapse(time.Minute)
		require.ErrorAs(t, <-waits, new(*wire.NoSession))
		require.ErrorAs(t, m.command(activate(3, 7)), new(*wire.NoSession))
		assert.Equal(t, []string{"6 active"}, a.engine.receivedCommands())
		status := a.server.Status()
		assert.Equal(t, 59*time.Second, status.Silence)
		assert.Equal(t, map[string][]uint16{"orders": {7}}, status.Orphaned)

		require.NoError(t, m.hello(), "only its network was away")
		require.NoError(t, m.command(activate(3, 7)))
	})
}

func TestUnsentCommandsEndWithTheSession(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		slow := make(chan struct{})
		a.engine.slow[7] = slow
		heard, queued := m.later("1st", activate(3, 7)), m.later("2nd", activate(3, 7))
		a.engine.leave()
		unsent := m.later("3rd", activate(3, 8))
		actortest.Elapse(6 * time.Second)
		require.ErrorAs(t, <-queued, new(*wire.NoSession))
		require.ErrorAs(t, <-unsent, new(*wire.NoSession))
		a.engine.come()
		close(slow)
		require.NoError(t, <-heard, "it comes to its end")
		assert.Equal(t, []string{"7 active"}, a.engine.receivedCommands())

		require.NoError(t, m.hello())
		require.NoError(t, m.commandAs("3rd", activate(3, 8)), "it is sent again, and begins only now")
		assert.Equal(t, []string{"7 active", "8 active"}, a.engine.receivedCommands())
	})
}

// The answer to a hello may get lost. A failover counts from the last heartbeat that was answered.
func TestAHelloDoesNotExtendTheLeaseOfEarlierCommands(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		a.engine.leave()
		unsent := m.later("1st", activate(3, 7))
		actortest.Elapse(4 * time.Second)
		require.NoError(t, m.hello())
		actortest.Elapse(2 * time.Second)
		a.engine.come()
		require.ErrorAs(t, <-unsent, new(*wire.NoSession))
		assert.Empty(t, a.engine.receivedCommands())
		require.NoError(t, m.hello())
		actortest.Elapse(4 * time.Second)
		require.NoError(t, m.commandAs("1st", activate(3, 7)), "a session that continues none has its whole time")
	})
}

// A manager whose first session was interrupted has not prepared anything yet. The predecessor's
// commands may still be in flight.
func TestAManagerWhoseFirstSessionExpiredStillHasToPrepare(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		old, next := a.manager("m1", 1), a.manager("m2", 2)
		old.leads(3)
		slow := make(chan struct{})
		a.engine.slow[7] = slow
		heard := old.later("1st", activate(3, 7))
		require.NoError(t, next.hello())
		actortest.Elapse(6 * time.Second)
		require.NoError(t, next.hello())
		require.ErrorAs(t, next.command(activate(3, 8)), new(*dcp.StaleEpoch))
		prepared := next.later("2nd", workercmd.Prepare{Epoch: 3})
		select {
		case err := <-prepared:
			assert.Fail(t, "an order of the last manager is under way", "%v", err)
		default:
		}
		close(slow)
		require.NoError(t, <-heard)
		require.NoError(t, <-prepared)
		require.NoError(t, next.command(activate(3, 8)))
	})
}

// After an end request, the agent of a failed-over node must start no command, even if the request
// has to wait for another bucket.
func TestStoppingBucketStartsNoCommands(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		a.engine.leave()
		unsent := m.later("1st", activate(3, 7))
		begun(func() error { return a.server.Workers.Start(context.Background(), "slow", "n1") })
		ended := begun(func() error {
			_, err := m.ask(wire.EndRequest, wire.End{})
			return err
		})
		a.engine.come()
		synctest.Wait()
		assert.Empty(t, a.engine.receivedCommands())
		close(a.busy)
		require.NoError(t, <-ended)
		require.Error(t, <-unsent)
	})
}

func TestARequestThatCannotStartInTimeIsRefused(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		m.request.BeginMS = 100
		r, w := m.request, work{changes: true}
		_, err := a.server.order("takeover", &r, w, time.Now().Add(-time.Second))
		assert.Equal(t, &wire.TooLate{Request: "takeover"}, err)
	})
}

// reader reads a stream of events.
type reader struct {
	http.ResponseWriter
	*io.PipeWriter
}

func (r reader) Write(text []byte) (int, error) { return r.PipeWriter.Write(text) }
func (r reader) Flush()                         {}

// events reads the events after a number, line by line. The channel is closed at their end.
func (m *manager) events(ctx context.Context, after uint64) <-chan string {
	noOrders, _ := io.Pipe()
	return m.exchange(ctx, after, noOrders)
}

// exchange is like events, but also sends orders.
func (m *manager) exchange(ctx context.Context, after uint64, orders io.ReadCloser) <-chan string {
	args, err := json.Marshal(wire.Events{After: after})
	require.NoError(m.t, err)
	r := m.request
	r.Args = args
	body, err := json.Marshal(r)
	require.NoError(m.t, err)
	out, in := io.Pipe()
	go func() {
		request := httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/"+wire.ExchangeRequest,
			io.MultiReader(strings.NewReader(string(body)+"\n"), orders))
		request.Body = struct {
			io.Reader
			io.Closer
		}{request.Body, orders}
		m.server.ServeHTTP(reader{httptest.NewRecorder(), in}, request)
		_ = in.Close()
	}()
	lines := make(chan string)
	go func() {
		defer close(lines)
		for text := bufio.NewScanner(out); text.Scan(); {
			if text.Text() != "" {
				lines <- text.Text()
			}
		}
	}()
	return lines
}

func TestEventsPrecedeRelatedResponses(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		ctx, leave := context.WithCancel(t.Context())
		lines := m.events(ctx, 0)
		a.events.Publish(dcp.StreamEnded{VB: 1})
		assert.Contains(t, <-lines, `"number":1,"kind":"stream_ended"`)
		actortest.Elapse(time.Minute)
		answer, err := m.ask("set_state", activate(3, 7))
		require.ErrorAs(t, err, new(*wire.NoSession))
		assert.EqualValues(t, 1, answer.Event)
		require.NoError(t, m.hello())
		answer, err = m.ask("set_state", activate(3, 7))
		require.NoError(t, err)
		assert.EqualValues(t, 2, answer.Event)
		assert.Contains(t, <-lines, `"number":2,"kind":"state_set"`)
		leave()
		_, open := <-lines
		assert.False(t, open)

		last := m.events(t.Context(), 1)
		assert.Contains(t, <-last, `"number":2`)
		require.NoError(t, a.manager("m2", 2).hello())
		assert.Contains(t, <-last, "old_term")
		_, open = <-last
		assert.False(t, open)
	})
}

func TestCommandsAreAnsweredInTheEventStream(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		m := a.manager("m1", 1)
		m.leads(3)
		slow := make(chan struct{})
		a.engine.slow[7] = slow
		orders, in := io.Pipe()
		lines := m.exchange(t.Context(), 0, orders)
		for vb := range uint16(3) {
			name, args, err := wire.EncodeCommand(activate(3, 7+vb))
			require.NoError(t, err)
			order := wire.Order{Name: name, ID: fmt.Sprint("x", vb), Bucket: "orders", Args: args}
			if vb == 2 {
				order.Session = "another"
			}
			text, err := json.Marshal(order)
			require.NoError(t, err)
			_, err = in.Write(append(text, '\n'))
			require.NoError(t, err)
			synctest.Wait()
		}
		var answers []string
		for len(answers) < 3 {
			if line := <-lines; line[0] == 'x' {
				answers = append(answers, line)
			} else if strings.Contains(line, `"vb":8`) {
				close(slow) // others need not wait for the first
			}
		}
		slices.Sort(answers)
		assert.Regexp(t, `^x0 {"event":\d}$`, answers[0])
		assert.Regexp(t, `^x1 {"event":\d}$`, answers[1])
		assert.Contains(t, answers[2], "no_session")
		_, err := in.Write([]byte("nonsense\n"))
		require.NoError(t, err)
		_, open := <-lines
		assert.False(t, open)
	})
}

func TestTheEventLogIsBounded(t *testing.T) {
	l := newEventLog()
	l.max = 1000
	for range 3 {
		l.add(wire.Event{Kind: strings.Repeat("x", l.max/2)})
	}
	assert.Len(t, l.lines, 1)
	_, _, err := l.after(1)
	assert.Equal(t, &wire.Gap{First: 3}, err)
	_, _, err = l.after(4)
	assert.Error(t, err, "that is somebody else's number")
	lines, _, err := l.after(2)
	require.NoError(t, err)
	assert.Len(t, lines, 1)
	lines, more, err := l.after(3)
	require.NoError(t, err)
	assert.Empty(t, lines)
	l.add(wire.Event{})
	<-more
}

func TestStoredAnswersExpire(t *testing.T) {
	o := newOrders()
	for i := range 3 {
		one, err := o.begin(orderID{"m1", fmt.Sprint(i)})
		require.NoError(t, err)
		o.end(one, make([]byte, maxAnswers/2), true, start)
	}
	assert.Nil(t, o.find(orderID{"m1", "0"}), "too much")
	assert.NotNil(t, o.find(orderID{"m1", "2"}))
	o.forget(start.Add(answerLifetime))
	assert.Empty(t, o.byID)
	assert.Zero(t, o.size)

	var err error
	for begun := 0; err == nil; begun++ {
		if begun > maxOrders {
			t.Fatal("there is no limit")
		}
		_, err = o.begin(orderID{"m1", ""})
	}
	assert.Equal(t, &dcp.OverloadedError{What: "requests", Limit: maxOrders}, err)
}

func TestMalformedHTTPRequestsAreRefused(t *testing.T) {
	withAgent(t, "", func(t *testing.T, a *testAgent) {
		for _, c := range []struct {
			method, path, body string
			length             int64
			status             int
		}{
			{http.MethodPost, "/", "{}", 2, http.StatusNotFound},
			{http.MethodGet, "/v1/query", "", 0, http.StatusMethodNotAllowed},
			{http.MethodPost, "/v1/query", "nonsense", 8, http.StatusBadRequest},
			{http.MethodPost, "/v1/query", "{}", 3, http.StatusBadRequest},
			{http.MethodPost, "/v1/query", "{}", -1, http.StatusLengthRequired},
			{http.MethodPost, "/v1/exchange", "nonsense", -1, http.StatusBadRequest},
			{http.MethodPost, "/v1/exchange", "", -1, http.StatusBadRequest},
			{http.MethodPost, "/v1/query", "{}", maxBody + 1, http.StatusRequestEntityTooLarge},
			{http.MethodPost, "/v1/query", `{"id": "` + strings.Repeat("x", maxID+1) + `"}`, maxID + 11, http.StatusBadRequest},
		} {
			r := httptest.NewRequestWithContext(t.Context(), c.method, c.path, strings.NewReader(c.body))
			r.ContentLength = c.length
			w := httptest.NewRecorder()
			a.server.ServeHTTP(w, r)
			assert.Equal(t, c.status, w.Code, "%s: %s", c.path, w.Body)
		}
	})
}

func TestChangesAreRejectedUntilTermIsPersisted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state")
	withAgent(t, path, func(t *testing.T, a *testAgent) {
		first, second := a.manager("first", 1), a.manager("second", 2)
		first.leads(1)
		require.NoError(t, os.Rename(path, path+".aside"))
		require.NoError(t, os.Mkdir(path, 0o700)) // permissions wouldn't stop root
		beat := func() {
			_, err := second.ask(wire.BeatRequest, wire.Beat{LeaseMS: 5000})
			require.NoError(t, err)
		}
		require.NoError(t, second.hello())
		beat()
		require.ErrorAs(t, second.command(workercmd.Prepare{Epoch: 2}), new(*wire.Unrecorded))
		require.ErrorAs(t, first.command(workercmd.Prepare{Epoch: 3}), new(*wire.OldTerm))
		assert.EqualValues(t, 1, a.prepared.Load())

		require.NoError(t, os.Remove(path))
		require.NoError(t, os.Rename(path+".aside", path))
		beat()
		require.NoError(t, second.command(workercmd.Prepare{Epoch: 2}))
		require.NoError(t, a.server.Close())
		a.open(a.server.Workers)
		require.ErrorAs(t, first.hello(), new(*wire.OldTerm))
	})
}
