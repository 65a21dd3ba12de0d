package remote

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shearpin/shearpin/rebalance/internal/clocks"
	"github.com/shearpin/shearpin/rebalance/internal/remote/transport"
	"github.com/shearpin/shearpin/rebalance/internal/remote/wire"
	"github.com/shearpin/shearpin/rebalance/internal/util/timing"
)

const (
	// retryTimeout is how long a request is repeated if its answer got lost, and how long it waits
	// for an agent that can't be reached.
	retryTimeout = 30 * time.Second
	// minBackoff is the initial delay between two attempts. The delay doubles up to maxBackoff.
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
	// maxAnswer limits the size of an answer. The limit is several times the size of an answer that
	// lists the states of 65,536 vbuckets.
	maxAnswer = 64 << 20
	// maxShortValue is the largest list of copies that the agent may send over the [exchange], the
	// shared stream on which heartbeats and events may have to wait behind it. It is enough for the
	// state of 1,024 vbucket copies.
	maxShortValue = 64 << 10
	// maxShortBatch is the largest batch of commands that is sent over the [exchange]. It leaves
	// room for the rest of the request within the agent's limit.
	maxShortBatch = 48 << 10
)

// peer is a node's agent. Its [connection] maintains the session in which all requests are sent.
type peer struct {
	*Options
	node string
	// control is the connection for the session and the events. orders is a separate connection for
	// everything else, so that a large answer does not delay a heartbeat.
	control, orders *http.Client
	events          *eventStream
	updates         updates
	// recheck triggers an immediate check whether the agent can be reached.
	recheck chan struct{}
	// series makes request IDs unique even if the node is removed and added again.
	series string
	lastID atomic.Uint64
	// left means that the agent was told to leave the cluster. It may belong to another cluster by
	// now, so the manager opens no new session with it.
	left atomic.Bool
	// closed means that the [connection] process has ended. From then on [peer.dial] fails.
	// Otherwise a late request could open a network connection that nobody would ever close.
	closed atomic.Bool
	// running is a semaphore that lets only one goroutine execute [peer.run] at a time. If the
	// [connection] process is killed and restarted, its old goroutine lives on for a moment, and
	// could otherwise shut down the new process's session.
	running chan struct{}

	mu sync.Mutex
	// changed is closed and replaced when something changes that requests may be waiting for.
	changed chan struct{}
	info    Peer
	// reportedInstance is the ID of the agent process that was last passed to the callback
	// [Options].Changed.
	reportedInstance string
	session          *session // nil if there is none
	// p.expires is the time by which the agent will certainly have ended the session, unless it is
	// renewed.
	//
	// p.released is the time before which no session may be opened or renewed. [Agents.Release]
	// sets it, to make the current session expire.
	expires, released time.Time
	buckets           map[string]*bucket
	report            report
	// armed is the result of [Agents.Armed].
	armed uint64
}

// nextID returns a new ID for a request to the agent.
func (p *peer) nextID() string { return p.series + "/" + strconv.FormatUint(p.lastID.Add(1), 36) }

// session is the manager's side of a lease from an agent. The agent only accepts this manager's
// changes while heartbeats keep renewing the lease.
type session struct {
	wire.Welcome
	// cluster is the cluster's UUID at the time the session was opened. If the UUID changes, this
	// session is replaced by a new one.
	cluster string
	// clock estimates the time on the agent's clock. It needs no lock, because only the process
	// that opens the session and sends its heartbeats uses it.
	clock clocks.Peer
	// The field orders is the open [exchange], the stream over which small requests are sent to the
	// agent in batches. It is nil if no exchange is open.
	orders atomic.Pointer[exchange]
	// life is cancelled when the session ends. Calling end ends the session on the manager's side,
	// without notifying the agent.
	life context.Context
	end  context.CancelFunc
}

func (s *session) hasEnded() bool { return s.life.Err() != nil }

// currentSession returns the current session, or nil if there is none.
func (p *peer) currentSession() *session {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.session
}

func newPeer(o *Options, node string) *peer {
	p := &peer{
		Options: o, node: node, recheck: make(chan struct{}, 1), series: rand.Text(),
		changed: make(chan struct{}), buckets: map[string]*bucket{},
		info: Peer{Node: node, Since: time.Now()},
	}
	p.updates.due = make(chan struct{}, 1)
	p.events = &eventStream{peer: p}
	p.running = make(chan struct{}, 1)
	p.control, p.orders = transport.Client(p.Name(p.node), p.dial, o.TLS), transport.Client(p.Name(p.node), p.dial, o.TLS)
	return p
}

// publicError converts an error for the callers.
func (p *peer) publicError(err error) error { return p.Public(p.node, err) }

// status returns the agent's state for the callers. p.mu must be held.
func (p *peer) status() Peer {
	now := p.info
	now.Err = p.publicError(now.Err)
	return now
}

func (p *peer) dial(ctx context.Context) (net.Conn, error) {
	if p.closed.Load() {
		return nil, net.ErrClosed
	}
	addr, ok := p.Peer(p.node)
	if !ok {
		return nil, ErrNoAgent
	}
	p.mu.Lock()
	p.info.Addr = addr
	p.mu.Unlock()
	return transport.Dial(ctx, p.Dial, addr)
}

// request is a request to an agent.
type request struct {
	name, bucket string
	args         any
	// startWithin is how long the request may wait at the agent before it starts; 0 means no limit.
	startWithin time.Duration
	// awaitTimeout limits how long the request waits for an unreachable agent to come back. The
	// wait never exceeds retryTimeout, which is also the default.
	awaitTimeout time.Duration
	// instance is the ID of the agent process that the request is for. The request fails if the
	// agent has restarted, and so has another ID. If instance is empty, the first attempt to send
	// the request sets it.
	instance string
	// needsBucket makes the request wait until the bucket runs at the agent.
	needsBucket bool
	// onlyStops means that the request only stops something at the agent. If the connection is
	// refused, no agent is running, and there is nothing to stop. The request then fails at once,
	// instead of waiting for the agent.
	onlyStops bool
	// short means that both the request and its reply are small. Such a request may be sent over
	// the shared [exchange], where it won't hold up the requests behind it.
	short bool
	// The field known caches the last reply to this kind of request. Its digest is sent along, so
	// that the agent can omit the value if it hasn't changed. [peer.do] updates the cache. The
	// field is nil if replies aren't cached.
	known *knownAnswer
	// steady means that the reply will probably equal the cached one in r.known. The agent omits an
	// unchanged value, so the reply is likely to be small, and the request may be sent over the
	// shared [exchange].
	steady bool
	// id is the request's ID, which [peer.do] assigns.
	id string
}

// knownAnswer is an agent's last answer to a query that the manager repeats. The manager sends the
// digest with the next query, so that the agent needn't resend an unchanged value.
type knownAnswer struct {
	digest string
	value  json.RawMessage
	// decoded is the decoded form of the field value. It is set before other goroutines can see
	// this struct, so it needs no lock.
	decoded any
}

// do repeats a request until there is an answer. The agent executes the request only once, however
// often it arrives.
func (p *peer) do(ctx context.Context, r *request) (json.RawMessage, error) {
	r.id = p.nextID()
	var broken time.Time
	for pause := minBackoff; ; pause = min(2*pause, maxBackoff) {
		s, err := p.await(ctx, r)
		if err != nil {
			return nil, err
		}
		if r.instance == "" {
			r.instance = s.Instance
		}
		if r.instance != s.Instance {
			return nil, &wire.AgentRestarted{Node: p.node, Was: r.instance, Is: s.Instance}
		}
		began := time.Now()
		answer, err := p.post(ctx, s, r)
		if err == nil {
			err = p.Errors.Decode(answer.Error)
			if !sessionEnded(err) && !p.isOutdated(s, err) {
				p.mu.Lock()
				p.report.count(s.Instance, answer.Carried)
				p.mu.Unlock()
				if missing := p.events.awaitEvent(ctx, s.Instance, answer.Event); missing != nil {
					return nil, missing
				}
				if r.known != nil && !answer.Unchanged {
					r.known = &knownAnswer{digest: answer.Digest, value: answer.Value}
				}
				if answer.Unchanged && r.known != nil {
					return r.known.value, err
				}
				return answer.Value, err
			}
			s.end()
		}
		if ctx.Err() != nil {
			return nil, interruptionError(ctx, p.node, p.snapshot().Err)
		}
		p.checkNow()
		now := time.Now()
		if broken.IsZero() || now.Sub(began) > retryTimeout {
			broken = now
		}
		if now.Sub(broken) > retryTimeout || (r.onlyStops && errors.Is(err, syscall.ECONNREFUSED)) {
			return nil, &UnreachableError{p.node, err}
		}
		var changed chan struct{}
		if !sessionEnded(err) { // otherwise a new session may not help, so it must not cut the pause short
			p.mu.Lock()
			changed = p.changed
			p.mu.Unlock()
		}
		timing.SleepOrWake(ctx, pause, changed)
	}
}

// await waits until the request can be sent, and returns the session to send it in. It gives up
// after retryTimeout. If the agent is already unreachable, that timeout counts from when it became
// so.
func (p *peer) await(ctx context.Context, r *request) (*session, error) {
	var limit <-chan time.Time
	for {
		p.mu.Lock()
		s, final, why := p.ready(r)
		changed, known := p.changed, p.info
		p.mu.Unlock()
		switch {
		case final:
			return s, why
		case r.onlyStops && errors.Is(why, syscall.ECONNREFUSED):
			return nil, &UnreachableError{p.node, why}
		}
		if limit == nil {
			timeout := retryTimeout
			if known.State == Connecting {
				timeout -= time.Since(known.Since)
			}
			if r.awaitTimeout > 0 {
				timeout = min(timeout, r.awaitTimeout)
			}
			limit = time.After(timeout)
		}
		select {
		case <-changed:
		case <-limit:
			return nil, &UnreachableError{p.node, why}
		case <-ctx.Done():
			return nil, interruptionError(ctx, p.node, why)
		}
	}
}

// ready checks whether a request can be sent now. There are three outcomes:
//
//   - It can be sent: ready returns the session, and final is true.
//   - It can't, and waiting won't help: ready returns an error, and final is true.
//   - The caller should wait: final is false, and the error, if any, says what is in the way.
//
// p.mu must be held.
func (p *peer) ready(r *request) (s *session, final bool, why error) {
	switch s = p.session; {
	case p.info.State == Refused:
		return nil, true, p.info.Err
	case s != nil && s.cluster != p.Cluster():
		s.end()
		return nil, false, nil
	case s == nil || s.hasEnded():
		return nil, false, p.info.Err
	case !r.needsBucket:
		return s, true, nil
	}
	b := p.buckets[r.bucket]
	switch {
	case b == nil || b.startRequested || b.instance != s.Instance:
		return nil, false, nil
	case b.err != nil:
		return nil, true, b.err
	}
	return s, true, nil
}

// snapshot returns the known state of the agent.
func (p *peer) snapshot() Peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.info
}

// call sends a request with [peer.do], and decodes the JSON reply into the last argument, unless
// that is nil.
func (p *peer) call(ctx context.Context, name, bucket string, args, answer any) error {
	value, err := p.do(ctx, &request{name: name, bucket: bucket, args: args})
	if err != nil || answer == nil {
		return err
	}
	return json.Unmarshal(value, answer)
}

// post makes one attempt to send a request. It only returns an error if the transport fails. An
// error from the agent is returned inside the [wire.Answer].
func (p *peer) post(ctx context.Context, s *session, r *request) (wire.Answer, error) {
	request := wire.Request{ID: r.id, BeginMS: r.startWithin.Milliseconds(), Bucket: r.bucket}
	if r.known != nil {
		request.Known = r.known.digest
	}
	orders := s.orders.Load()
	if r.short && orders != nil {
		return orders.ask(ctx, outgoing{r.name, request, r.args})
	}
	request.Packed = true
	if r.steady && orders != nil { // so the polls of all idle buckets share a write
		limited := request
		limited.MaxValue = maxShortValue
		answer, err := orders.ask(ctx, outgoing{r.name, limited, r.args})
		if leftOut := err == nil && answer.Error == nil && answer.Value == nil && !answer.Unchanged; !leftOut {
			return answer, err
		}
	}
	args := r.args
	if large, ok := args.(wire.Detachable); ok {
		args, request.Attachment = large.Detach()
	}
	return p.roundTrip(ctx, p.orders, r.name, outgoing{Request: p.withSender(s, request), Args: args})
}

// withSender adds the sender's identity and session to a request.
func (p *peer) withSender(s *session, r wire.Request) wire.Request {
	r.Cluster = s.cluster
	r.Term = p.Term()
	r.Manager = p.Manager
	r.Session = s.Session
	r.Instance = s.Instance
	return r
}

// isOutdated reports whether the agent has refused a request because the cluster has got a new UUID
// since the session was opened.
func (p *peer) isOutdated(s *session, err error) bool {
	_, wrong := err.(*wire.WrongCluster) //nolint:errorlint // the refusal itself
	return wrong && s.cluster != p.Cluster()
}

// outgoing is a request as the manager encodes it. Its JSON is that of a [wire.Order], or that of a
// [wire.Request] if Name is empty.
//
// Unlike those types, it holds the arguments as a Go value, and not as finished JSON. So the
// arguments are only processed once, together with the rest of the request. That matters because
// arguments that contain a vbucket map are large.
type outgoing struct {
	Name string `json:"name,omitempty"`
	wire.Request
	Args any `json:"args,omitempty"`
}

// roundTrip sends a request and reads the answer.
func (p *peer) roundTrip(ctx context.Context, client *http.Client, name string, r outgoing) (answer wire.Answer, err error) {
	text, err := json.Marshal(r)
	if err != nil {
		return answer, err
	}
	if r.Attachment != nil {
		text = slices.Concat(text, []byte{wire.AttachmentMark}, r.Attachment)
	}
	body, err := p.open(ctx, client, name, bytes.NewReader(text))
	if err != nil {
		return answer, err
	}
	defer func() { _ = body.Close() }()
	err = json.NewDecoder(io.LimitReader(body, maxAnswer)).Decode(&answer)
	return answer, err
}

// open sends a request and returns the answer's body.
func (p *peer) open(ctx context.Context, client *http.Client, name string, sent io.Reader) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, transport.URL(name), sent)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		if outer, ok := errors.AsType[*url.Error](err); ok {
			err = outer.Err // drop the URL, which is always the same
		}
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer func() { _ = response.Body.Close() }()
		text, _ := io.ReadAll(io.LimitReader(response.Body, 200))
		return nil, fmt.Errorf("HTTP status %s: %q", response.Status, text) // not from an agent, or the agent could not read the request
	}
	return response.Body, nil
}

// callControl sends a request that manages the session, such as a heartbeat. It makes only one
// attempt.
func (p *peer) callControl(ctx context.Context, s *session, limit time.Duration, name string, args, value any) error {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	answer, err := p.roundTrip(limited, p.control, name, outgoing{Request: p.withSender(s, wire.Request{}), Args: args})
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("no answer within %v", limit)
	}
	if err != nil {
		return err
	}
	if err := p.Errors.Decode(answer.Error); err != nil || value == nil {
		return err
	}
	return json.Unmarshal(answer.Value, value)
}

// checkNow triggers a check of the connection.
func (p *peer) checkNow() {
	select {
	case p.recheck <- struct{}{}:
	default: // one is already pending
	}
}

// broadcast wakes all waiting requests. p.mu must be held.
func (p *peer) broadcast() {
	close(p.changed)
	p.changed = make(chan struct{})
}
